//! The node itself fails: its disks, descriptors, processes and clock, `/etc/pve` as a whole, systemd.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command as Process;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::files::{Damage, Damaged};
use super::*;
use crate::support::library;
use crate::support::scenario::MonitorState;

pub(super) const TITLE: &str = "The node";
/// Sets the clock of one process. In Debian's package `faketime`.
const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";
/// While this file exists, `tests/suites/end_to_end/no_memory.c` refuses new processes.
const NO_MEMORY: &str = "no-memory";
/// While these files exist, `tests/suites/end_to_end/hanging.c` blocks writes.
const DISK_HANGS: &str = "disk-hangs";
const LOG_HANGS: &str = "log-hangs";

/// Ends a fault.
type Repair<'a> = Box<dyn FnOnce() + 'a>;
/// Begins a fault; gets the process id of the agent.
type Strike = for<'a> fn(&'a System, &Daemon) -> Repair<'a>;

/// The faults, in the words of the page.
const FAULTS: [(&str, Strike); 21] = [
    ("the disk with `/var/lib` is full", |system, _| system.disks[0].fill()),
    ("the disk with `/run` is full", |system, _| system.disks[1].fill()),
    ("each write to `/var/lib` hangs", |system, _| system.create(DISK_HANGS)),
    ("each write to the log hangs", |system, _| system.create(LOG_HANGS)),
    ("the agent can open no more files", take_descriptors),
    ("no `qm` can be started", |system, _| damage(system, "usr/sbin/qm", Damage::Directory)),
    ("the node has no memory for a new process", |system, _| system.create(NO_MEMORY)),
    ("the clock goes back by an hour", |system, _| system.set_clock(-3600)),
    ("the clock goes forward by a day", |system, _| system.set_clock(86_400)),
    ("the agent is stopped (`SIGSTOP`)", stop),
    ("the agent is stopped for two minutes", |system, daemon| {
        let repair = stop(system, daemon);
        pause(Duration::from_secs(120));
        repair
    }),
    ("the monitor of VM 101 hangs", |system, daemon| {
        break_monitor(system, daemon, MonitorState::Hangs)
    }),
    ("the monitor of VM 101 refuses connections", |system, daemon| {
        break_monitor(system, daemon, MonitorState::Refuses)
    }),
    ("the monitor of VM 101 sends no JSON", |system, daemon| {
        break_monitor(system, daemon, MonitorState::Garbage)
    }),
    ("the monitor of VM 101 answers with errors", |system, daemon| {
        break_monitor(system, daemon, MonitorState::Fails)
    }),
    ("the monitor of VM 101 cuts its answers off", |system, daemon| {
        break_monitor(system, daemon, MonitorState::CutOff)
    }),
    ("the monitor of VM 101 never ends its answer", |system, daemon| {
        break_monitor(system, daemon, MonitorState::Endless)
    }),
    ("`/etc/pve` hangs", |system, daemon| {
        let repair = damage(system, "etc/pve/.version", Damage::Pipe);
        outlast_last_answer(daemon);
        repair
    }),
    ("`/etc/pve` is not mounted", |system, _| damage(system, "etc/pve/.version", Damage::Missing)),
    ("`/etc/pve` refuses writes", |system, _| {
        let writable = move |writable| system.testbed.control(&Command::Writable { writable });
        writable(false);
        Box::new(move || writable(true))
    }),
    ("systemd reads no messages", |system, _| system.fill_systemd()),
];

/// A directory of the agent on a small disk of its own.
struct Disk(PathBuf);

impl Disk {
    fn mount(path: PathBuf) -> Self {
        fs::create_dir_all(&path).unwrap();
        let (kind, options) = (Some("tmpfs"), Some("size=16m,mode=700"));
        mount(kind, &path, kind, MsFlags::empty(), options).expect("the right to mount");
        Self(path)
    }

    fn fill(&self) -> Repair<'_> {
        let filler = self.0.join("filler");
        let mut file = File::create(&filler).unwrap();
        while file.write_all(&[0; 4096]).is_ok() {}
        Box::new(move || fs::remove_file(filler).unwrap())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        umount2(&self.0, MntFlags::MNT_DETACH).ok();
    }
}

/// A node whose parts can be broken.
struct System {
    /// Before the testbed, whose directory they are in.
    disks: [Disk; 2],
    systemd: UnixDatagram,
    testbed: Testbed,
}

impl System {
    fn new() -> Self {
        let testbed = testbed(VM);
        let disks = ["var/lib/vm-autoscale", "run/vm-autoscale"];
        let system = Self {
            disks: disks.map(|path| Disk::mount(testbed.path(path))),
            systemd: UnixDatagram::bind(testbed.path("notify")).unwrap(),
            testbed,
        };
        system.testbed.write("clock", "+0\n");
        system
    }

    fn daemon(&self) -> Daemon {
        let path = |path: &str| self.testbed.path(path);
        let [no_memory, hanging] =
            ["no_memory", "hanging"].map(|name| library(name, self.testbed.root()));
        let libraries = format!("{FAKETIME} {} {}", no_memory.display(), hanging.display());
        self.testbed.daemon_where([
            ("NOTIFY_SOCKET", path("notify")),
            ("LD_PRELOAD", libraries.into()),
            ("NO_MEMORY", path(NO_MEMORY)),
            ("DISK_HANGS", path(DISK_HANGS)),
            ("LOG_HANGS", path(LOG_HANGS)),
            ("FAKETIME_TIMESTAMP_FILE", path("clock")),
            ("FAKETIME_NO_CACHE", "1".into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
            ("NO_FAKE_STAT", "1".into()),
        ])
    }

    /// Creates a file that makes a preloaded library fail.
    fn create(&self, flag: &'static str) -> Repair<'_> {
        self.testbed.write(flag, "");
        Box::new(move || fs::remove_file(self.testbed.path(flag)).unwrap())
    }

    /// Sets the clock of the node by so many seconds.
    fn set_clock(&self, ahead_s: i64) -> Repair<'_> {
        assert!(Path::new(FAKETIME).exists(), "install the package faketime");
        let set = move |ahead_s| {
            self.testbed.write("clock", &format!("{ahead_s:+}\n"));
            self.testbed.control(&Command::Clock { ahead_s });
        };
        set(ahead_s);
        Box::new(move || set(0))
    }

    fn fill_systemd(&self) -> Repair<'_> {
        let sender = UnixDatagram::unbound().unwrap();
        sender.connect(self.testbed.path("notify")).unwrap();
        sender.set_nonblocking(true).unwrap();
        while sender.send(b"STATUS=full").is_ok() {}
        Box::new(move || {
            self.systemd.set_nonblocking(true).unwrap();
            while self.systemd.recv(&mut [0; 64]).is_ok() {}
        })
    }
}

fn damage<'a>(system: &'a System, file: &str, damage: Damage) -> Repair<'a> {
    let damaged = Damaged::new(&system.testbed, file, damage);
    Box::new(move || damaged.repair())
}

fn break_monitor<'a>(system: &'a System, daemon: &Daemon, state: MonitorState) -> Repair<'a> {
    let set = move |state| system.testbed.control(&Command::Monitor { vm: VM, state });
    set(state);
    outlast_last_answer(daemon);
    Box::new(move || set(MonitorState::Answers))
}

fn take_descriptors<'a>(_: &'a System, daemon: &Daemon) -> Repair<'a> {
    let pid = daemon.pid().to_string();
    let open = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
    let limit = move |most: usize| {
        let most = format!("--nofile={most}:");
        let limited = Process::new("prlimit").args(["--pid", &pid, &most]).status();
        assert!(limited.unwrap().success());
    };
    limit(open);
    Box::new(move || limit(1024))
}

fn stop<'a>(_: &'a System, daemon: &Daemon) -> Repair<'a> {
    let pid = Pid::from_raw(daemon.pid() as i32);
    kill(pid, Signal::SIGSTOP).unwrap();
    Box::new(move || kill(pid, Signal::SIGCONT).unwrap())
}

fn work_through(name: &str, expected: Option<&String>) -> String {
    let (_, strike) = FAULTS.iter().find(|(known, _)| *known == name).unwrap();
    let system = System::new();
    // Before the agent starts, so that no scale-up has begun when the fault strikes.
    calm(&system.testbed);
    let mut daemon = system.daemon();
    knows_both(&daemon);
    // libfaketime removes these files only if the agent ends by itself.
    for name in ["faketime_shm", "sem.faketime_sem"] {
        fs::remove_file(format!("/dev/shm/{name}_{}", daemon.pid())).ok();
    }
    let repair = strike(&system, &daemon);
    rise(&system.testbed);
    let outcome = outcome(&system.testbed, &daemon, expected);
    check_promises(&system.testbed, &mut daemon, name);
    repair();
    check_recovery(&system.testbed, name);
    count_cell(name, outcome);
    outcome.to_string()
}

#[test]
#[ignore = "takes minutes, and needs the right to mount and the package faketime: tests/suites/campaign runs it"]
fn each_part_of_the_node_broken_while_the_agent_runs() {
    let only = std::env::var("ONLY").unwrap_or_default();
    let rows = FAULTS.iter().map(|(name, _)| (*name).to_owned());
    let expected = expected(TITLE);
    let rows = missing(rows.filter(|name| name.contains(&only)), &expected, 1);
    let known = |name: &str| expected.get(name).and_then(|cells| cells.first());
    let found = in_parallel(&rows, |name| vec![work_through(name, known(name))]);
    if updates() {
        return update(TITLE, &rows, expected, found);
    }
    check_page(&found, &expected, "the only one");
}
