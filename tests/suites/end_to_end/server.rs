//! Servers that a test starts as processes, and their ports.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpStream, UdpSocket};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use crate::support::{Scratch, eventually};

/// A server that ends with the test.
pub(crate) struct Server(Child);

impl Server {
    /// Starts `program` and waits until it listens on `port`. The folder `home` gets its log and its temporary files.
    /// If the program ends first, the test fails with that log.
    #[track_caller]
    pub(crate) fn start(
        program: &str,
        arguments: &[impl AsRef<str>],
        port: u16,
        home: &Path,
    ) -> Self {
        let log = home.join(format!("{port}.log"));
        let output = fs::File::create(&log).unwrap();
        let process = Command::new("setpriv")
            .args(["--pdeathsig=KILL", "--", program])
            .args(arguments.iter().map(AsRef::as_ref))
            .env("HOME", home)
            .env("TMPDIR", home)
            .stdin(Stdio::null())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .spawn();
        let mut server = Self(process.unwrap());
        eventually(&format!("{program} listens on port {port}"), || {
            if let Some(status) = server.0.try_wait().unwrap() {
                let log = fs::read_to_string(&log).unwrap();
                panic!("{program} ended with {status}: {log}");
            }
            TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok()
        });
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The server may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A free TCP port that no other test gets while this process runs.
///
/// The port is below the range that the kernel assigns, because any connection can take a port of that range before the
/// server does. Port 0 does not help with chromedriver: it gets a port for IPv6, and ends if that is in use for IPv4.
pub(crate) fn reserve_port() -> u16 {
    /// The UDP port with the same number is the lock between the processes of the tests.
    static LOCKS: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());

    let range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap();
    let first_assigned: u16 = range.split_whitespace().next().unwrap().parse().unwrap();
    // A machine can assign all ports; the lock then still separates the servers.
    let candidates = (1024..first_assigned).rev().chain(first_assigned..=u16::MAX);
    for port in candidates {
        if let Ok(lock) = UdpSocket::bind((Ipv4Addr::LOCALHOST, port))
            && !has_listener(port)
        {
            LOCKS.lock().unwrap().push(lock);
            return port;
        }
    }
    panic!("no port is free");
}

fn has_listener(port: u16) -> bool {
    let addresses: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    let is_taken = |address| TcpStream::connect((address, port)).is_ok();
    addresses.into_iter().any(is_taken)
}

#[test]
fn a_reserved_port_is_not_reserved_again_before_its_server_starts() {
    assert_ne!(reserve_port(), reserve_port());
}

#[test]
#[should_panic(expected = "port not available")]
fn a_server_that_ends_at_its_start_fails_the_test_with_its_log() {
    let home = Scratch::new();
    Server::start("echo", &["port not available"], reserve_port(), home.path());
}
