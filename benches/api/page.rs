//! Requests that come through the process of the web page: over TLS, and then over the agent's socket.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::mpsc::channel;
use std::thread;

use openssl::ssl::{SslConnector, SslMethod, SslStream, SslVerifyMode};
use tokio::runtime::Builder;
use vm_autoscale_web::{self as web, Options};

use pve_sim::certificate;

/// The number of requests of one address. The page limits them.
const OF_ONE: usize = 50;

/// An open connection to the web page.
pub(crate) struct Connection {
    stream: BufReader<SslStream<TcpStream>>,
    asked: usize,
}

impl Connection {
    /// Starts the page for the agent on `socket`, and connects to it.
    pub(crate) fn open(directory: &Path, socket: &Path) -> Self {
        let address = serve(directory, socket);
        let mut connector = SslConnector::builder(SslMethod::tls()).expect("TLS");
        connector.set_verify(SslVerifyMode::NONE);
        let stream = TcpStream::connect(address).expect("the page listens");
        stream.set_nodelay(true).expect("a socket");
        let stream = connector.build().connect("localhost", stream);
        Self { stream: BufReader::new(stream.expect("a handshake")), asked: 0 }
    }

    /// Sends a request and returns the body of the response.
    pub(crate) fn ask(&mut self, path: &str, cookie: &str) -> String {
        let from = self.asked / OF_ONE;
        self.asked += 1;
        let from = format!("198.51.{}.{}", from / 250, from % 250 + 1);
        let head = format!(
            "GET /api/v1/{path} HTTP/1.1\r\nHost: localhost\r\nX-Forwarded-For: {from}\r\n{cookie}\r\n\r\n"
        );
        let sent = self.stream.get_mut().write_all(head.as_bytes());
        sent.expect("the page reads");
        let (mut length, mut line) = (0, String::new());
        while line != "\r\n" {
            line.clear();
            let read = self.stream.read_line(&mut line).expect("the page answers");
            assert!(read > 0, "the page has closed the connection");
            assert!(!line.starts_with("HTTP") || line.contains(" 200 "), "{line}");
            if let Some(text) = line.strip_prefix("content-length: ") {
                length = text.trim().parse().expect("a length");
            }
        }
        let mut body = vec![0; length];
        self.stream.read_exact(&mut body).expect("the whole body");
        String::from_utf8(body).expect("text")
    }
}

/// Serves the page in a thread of its own, as its process does, and returns its address.
fn serve(directory: &Path, socket: &Path) -> SocketAddr {
    let (certificate, key) = certificate::made("pve1").expect("a certificate");
    let handed = directory.join("web.sock");
    let listener = UnixListener::bind(&handed).expect("a socket");
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // The page asks again if it did not get the whole text.
            let _ = write!(stream, "# benchmark\n{certificate}{key}");
        }
    });
    let options = Options {
        socket: socket.to_owned(),
        certificate: handed,
        listen: SocketAddr::from(([127, 0, 0, 1], 0)),
        login_url: None,
        proxies: vec![[127, 0, 0, 1].into()],
        base_path: vm_autoscale_web::BasePath::default(),
    };
    let (ready, address) = channel();
    thread::spawn(move || {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime");
        let served = web::serve(options, |address| {
            ready.send(address).expect("the benchmark waits");
        });
        // It ends with the benchmark.
        let _ = runtime.block_on(served);
    });
    address.recv().expect("the page listens")
}
