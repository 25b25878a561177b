//! Each file that the agent reads, damaged in each way, while it runs and when it starts.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileTypeExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use super::*;
use crate::support::kept_open::is_kept_open;

/// The ways in which a file can be damaged, in the order of the page's columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Damage {
    Missing,
    Empty,
    /// Its first half.
    Torn,
    /// Bytes that are no text.
    Binary,
    /// Text of another kind.
    Words,
    /// Each digit is a nine.
    Nines,
    /// Each number is negative.
    Negative,
    /// 8 GiB of zeros.
    Endless,
    Forbidden,
    Directory,
    /// A pipe without a writer, so that `open` blocks.
    Pipe,
    /// A link to itself.
    Circle,
    /// It keeps its content, although things change.
    Frozen,
}

const DAMAGES: [Damage; 13] = [
    Damage::Missing,
    Damage::Empty,
    Damage::Torn,
    Damage::Binary,
    Damage::Words,
    Damage::Nines,
    Damage::Negative,
    Damage::Endless,
    Damage::Forbidden,
    Damage::Directory,
    Damage::Pipe,
    Damage::Circle,
    Damage::Frozen,
];

const OWN_CONFIG: &str = "etc/vm-autoscale/config.yaml";
const SECRET: &str = "etc/pve/priv/vm-autoscale/heartbeat";
const LOCK: &str = "run/vm-autoscale/lock";

/// The files, under the root. `PID` and `TID` are those of VM 101 and of its first vCPU.
const FILES: &[&str] = &[
    // The node, from the kernel.
    "proc/stat",
    "proc/meminfo",
    "proc/cpuinfo",
    "proc/pressure/cpu",
    "proc/pressure/memory",
    "proc/spl/kstat/zfs/arcstats",
    "proc/uptime",
    // The cluster, from pmxcfs.
    "etc/pve/.vmlist",
    "etc/pve/.members",
    "etc/pve/.rrd",
    "etc/pve/.version",
    "etc/pve/datacenter.cfg",
    "etc/pve/user.cfg",
    "etc/pve/status.cfg",
    "etc/pve/priv/lock",
    SECRET,
    "etc/pve/ha/resources.cfg",
    "etc/pve/ha/manager_status",
    // VM 101, and VM 103, which never opted in.
    "etc/pve/nodes/pve1/qemu-server/101.conf",
    "etc/pve/nodes/pve1/qemu-server/103.conf",
    "run/qemu-server/101.pid",
    "run/qemu-server/101.qmp",
    "proc/PID/cmdline",
    "proc/PID/ksm_merging_pages",
    "proc/PID/stat",
    "proc/PID/task/TID/stat",
    "proc/PID/task/TID/comm",
    "proc/PID/task/TID/schedstat",
    "sys/fs/cgroup/qemu.slice/101.scope/cpu.stat",
    "sys/fs/cgroup/qemu.slice/101.scope/cpu.max",
    "sys/fs/cgroup/qemu.slice/101.scope/cpu.pressure",
    "sys/fs/cgroup/qemu.slice/101.scope/memory.current",
    "sys/fs/cgroup/qemu.slice/101.scope/memory.peak",
    "sys/fs/cgroup/qemu.slice/101.scope/memory.stat",
    "sys/fs/cgroup/qemu.slice/101.scope/memory.swap.current",
    // Container 200, in place of VM 101.
    "etc/pve/nodes/pve1/lxc/200.conf",
    "sys/fs/cgroup/lxc/200/cgroup.events",
    "sys/fs/cgroup/lxc/200/cpu.stat",
    "sys/fs/cgroup/lxc/200/cpuset.cpus.effective",
    "sys/fs/cgroup/lxc/200/memory.current",
    "sys/fs/cgroup/lxc/200/memory.events.local",
    "sys/fs/cgroup/lxc/200/memory.high",
    "sys/fs/cgroup/lxc/200/memory.pressure",
    "sys/fs/cgroup/lxc/200/memory.stat",
    "sys/fs/cgroup/lxc/200/memory.swap.current",
    // The shared files of the agents.
    "etc/pve/vm-autoscale/vms/101.json",
    "etc/pve/vm-autoscale/users/101.json",
    "etc/pve/vm-autoscale/prepared/101.json",
    "etc/pve/vm-autoscale/released",
    "etc/pve/vm-autoscale/nodes/pve1.json",
    "etc/pve/vm-autoscale/sweep.json",
    "etc/pve/vm-autoscale/config.yaml",
    "etc/pve/vm-autoscale/pause",
    "etc/pve/vm-autoscale/vms",
    // The agent's own.
    OWN_CONFIG,
    "run/vm-autoscale/api.sock",
    LOCK,
    "run/vm-autoscale/qm",
    "run/vm-autoscale/state.json",
    "run/vm-autoscale/web.sock",
    "var/lib/vm-autoscale",
    "var/lib/vm-autoscale/history.db",
    "var/lib/vm-autoscale/history.jsonl",
    "var/lib/vm-autoscale/lowered",
    "var/lib/vm-autoscale/memory.json",
    "var/lib/vm-autoscale/memory.log",
    "var/lib/vm-autoscale/cluster-config.json",
    "var/lib/vm-autoscale/pause.json",
    "var/lib/vm-autoscale/releases",
    "var/lib/vm-autoscale/releases/101.json",
    "var/lib/vm-autoscale/spool/notify.jsonl",
];

/// A damaged file, which can be repaired.
pub(super) struct Damaged<'a> {
    node: &'a Node,
    path: PathBuf,
    /// The whole file, aside.
    aside: PathBuf,
    /// Whether there was a file.
    existed: bool,
    damage: Damage,
}

impl<'a> Damaged<'a> {
    pub(super) fn new(node: &'a Node, file: &str, damage: Damage) -> Self {
        node.control(&Command::LeaveAlone { files: vec![file.into()] });
        let state = node.path("var/lib/pve-sim/tmp");
        let (path, made, aside) = (node.path(file), state.join("made"), state.join("aside"));
        let existed = path.symlink_metadata().is_ok();
        let whole = fs::read(&path).unwrap_or_default();
        // An earlier exchange may have failed, since the agent had just written the file again.
        for left in [&made, &aside] {
            fs::remove_file(left).or_else(|_| fs::remove_dir_all(left)).ok();
        }
        if damage != Damage::Frozen {
            make(damage, &whole, &made);
            let old = kept_open(&path);
            fs::rename(&path, &aside).ok();
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::rename(&made, &path).ok();
            if old.is_some() {
                // The open file is emptied, so the repair needs a copy.
                fs::remove_file(&aside).unwrap();
                fs::write(&aside, &whole).unwrap();
            }
            end_reads(old);
        }
        Self { node, path, aside, existed, damage }
    }

    pub(super) fn repair(self) {
        // Readers that wait for the pipe go on, as after a file system that hung. The pipe stays open until it is
        // replaced: a reader that opened it again meanwhile would wait for ever.
        let is_pipe = |file: fs::Metadata| file.file_type().is_fifo();
        let _writer = (self.path.symlink_metadata().is_ok_and(is_pipe))
            .then(|| File::options().read(true).write(true).open(&self.path));
        let is_other = !self.existed
            || self.aside.exists()
            || self.path.symlink_metadata().is_ok_and(|it| !it.is_file());
        // A frozen file still exists, also a directory or a socket.
        if self.damage != Damage::Frozen && is_other {
            let damaged = kept_open(&self.path);
            fs::remove_file(&self.path).or_else(|_| fs::remove_dir_all(&self.path)).ok();
            fs::rename(&self.aside, &self.path).ok();
            end_reads(damaged);
        }
        self.node.control(&Command::LeaveAlone { files: Vec::new() });
    }
}

/// The file at `path`, if the agent can have it open.
fn kept_open(path: &Path) -> Option<File> {
    let is_file = path.symlink_metadata().is_ok_and(|it| it.is_file());
    (is_file && is_kept_open(path)).then(|| File::options().write(true).open(path).ok())?
}

/// Empties a file that has lost its path, so that the agent reads its successor.
fn end_reads(file: Option<File>) {
    if let Some(file) = file {
        file.set_len(0).unwrap();
    }
}

/// Makes the file that takes the place of one with the content `whole`.
fn make(damage: Damage, whole: &[u8], path: &Path) {
    let text = String::from_utf8_lossy(whole);
    let digits = |with: &dyn Fn(char, char) -> String| -> Vec<u8> {
        let mut before = ' ';
        let changed = text.chars().map(|c| {
            let made = with(before, c);
            before = c;
            made
        });
        changed.collect::<String>().into_bytes()
    };
    let content = match damage {
        Damage::Missing | Damage::Frozen => return,
        Damage::Directory => return fs::create_dir(path).unwrap(),
        Damage::Pipe => return mkfifo(path, Mode::S_IRWXU).unwrap(),
        Damage::Circle => return symlink("circle-to-itself/..", path).unwrap(),
        Damage::Endless => return File::create(path).unwrap().set_len(8 << 30).unwrap(),
        Damage::Empty => Vec::new(),
        Damage::Torn => whole[..whole.len() / 2].to_vec(),
        Damage::Binary => (0..4096_u32).map(|n| (n * 167 % 256) as u8).collect(),
        Damage::Words => b"this text belongs into another file\n".to_vec(),
        Damage::Nines => digits(&|_, c| if c.is_ascii_digit() { '9' } else { c }.to_string()),
        Damage::Negative => digits(&|before, c| {
            if c.is_ascii_digit() && !before.is_ascii_digit() {
                format!("-{c}")
            } else {
                c.to_string()
            }
        }),
        Damage::Forbidden => whole.to_vec(),
    };
    fs::write(path, content).unwrap();
    if damage == Damage::Forbidden {
        fs::set_permissions(path, Permissions::from_mode(0o000)).unwrap();
    }
}

/// `file` with the numbers that VM 101 has now.
fn present(node: &Node, file: &str) -> String {
    let pid = node.running_vm(VM).unwrap_or_default().pid.to_string();
    let tasks =
        fs::read_dir(node.path(&format!("proc/{pid}/task"))).into_iter().flatten().flatten();
    let mut tasks: Vec<String> =
        tasks.map(|task| task.file_name().to_string_lossy().into_owned()).collect();
    tasks.sort();
    let vcpu = tasks.get(1).cloned().unwrap_or_default();
    file.replace("PID", &pid).replace("TID", &vcpu)
}

/// A node whose agent uses `file`.
fn testbed_with(file: &str) -> Testbed {
    let of_container = file.contains("lxc") || file.ends_with("lowered");
    let node = testbed(if of_container { CONTAINER } else { VM });
    let more = match file.rsplit('/').next() {
        // No server listens there, so the events stay in the spool.
        Some("notify.jsonl") => {
            "notify: {channels: {notify: {type: webhook, url: 'http://127.0.0.1:9/'}}}\n"
        }
        Some("heartbeat") => {
            node.write(file, "http://127.0.0.1:9/\n");
            let url = format!("{{file: {}}}", node.path(file).display());
            &format!("notify: {{heartbeat: {{url: {url}, every: 10s}}}}\n")
        }
        Some("status.cfg") => {
            node.write(file, "influxdb: db\n\tserver 127.0.0.1\n\tport 9\n");
            "metrics: {pve_servers: true}\n"
        }
        _ => return node,
    };
    node.write_config(&(node.read(OWN_CONFIG) + more));
    node
}

/// Works through the cells of one file. `restart` has the agent start while the file is damaged.
fn work_through(file: &str, expected: &[String], damages: &[Damage], restart: bool) -> Vec<String> {
    let node = testbed_with(file);
    let mut daemon = node.daemon();
    knows_both(&daemon);
    if file.contains("spool") {
        // Only warnings and errors are stored.
        node.write("etc/pve/vm-autoscale/config.yaml", "no_such_key: 1\n");
        eventually("an event waits in the spool", || node.path(file).exists());
    }
    let cell = |(damage, expected): (&Damage, Option<&String>)| {
        if let Some(known) = expected.filter(|_| updates()) {
            return known.clone();
        }
        let name = format!(
            "{file} {damage:?}, {}",
            if restart { "at the start" } else { "while it runs" }
        );
        end_need(&node, &daemon);
        calm(&node);
        let damaged = Damaged::new(&node, &present(&node, file), *damage);
        if !restart && file == "etc/pve/.vmlist" {
            // The agent reads this list only after the configuration of a guest has changed.
            node.set_conf(103, "name", Some(&format!("{damage:?}")));
            outlast_ticks(&daemon, 3);
        }
        if restart {
            daemon.signal(Signal::SIGKILL);
            eventually("the agent is dead", || !daemon.is_alive());
            daemon = node.daemon();
        } else if *damage == Damage::Pipe && file.starts_with("etc/pve") {
            outlast_last_answer(&daemon);
        }
        rise(&node);
        let outcome = outcome(&node, &daemon, expected);
        // The agent does not start without its settings or its lock.
        if !(restart && [OWN_CONFIG, LOCK].contains(&file)) {
            check_promises(&node, &mut daemon, &name);
        }
        damaged.repair();
        if !daemon.is_alive() {
            daemon = node.daemon();
        }
        check_recovery(&node, &name);
        count_cell(&name, outcome);
        outcome.as_cell(expected)
    };
    let expected = (0..damages.len()).map(|at| expected.get(at));
    let cells = damages.iter().zip(expected);
    cells.take_while(|_| !time_is_over()).map(cell).collect()
}

/// All cells of the table `title`.
fn whole_table(title: &str, restart: bool) {
    let only = std::env::var("ONLY").unwrap_or_default();
    let rows = FILES.iter().filter(|file| file.contains(&only));
    let expected = expected(title);
    let none = Vec::new();
    let rows: Vec<String> = missing(rows.map(|file| (*file).to_owned()), &expected, DAMAGES.len());
    let found = in_parallel(&rows, |file| {
        let expected = expected.get(file).unwrap_or(&none);
        if !restart || file != OWN_CONFIG {
            return work_through(file, expected, &DAMAGES, restart);
        }
        // Each cell has a new node: without its settings, the agent would keep the sizes that `calm` sets for an hour.
        let cell = |at| {
            let expected = expected.get(at..).unwrap_or_default();
            work_through(file, expected, &DAMAGES[at..=at], restart)
        };
        (0..DAMAGES.len()).flat_map(cell).collect()
    });
    if updates() {
        return update(title, &rows, expected, found);
    }
    check_page(&found, &expected, &format!("{DAMAGES:?}"));
}

#[test]
#[ignore = "takes minutes: tests/suites/campaign runs it"]
fn each_file_damaged_in_each_way_while_the_agent_runs() {
    whole_table("Files, while the agent runs", false);
}

#[test]
#[ignore = "takes minutes: tests/suites/campaign runs it"]
fn each_file_damaged_in_each_way_when_the_agent_starts() {
    whole_table("Files, when the agent starts", true);
}
