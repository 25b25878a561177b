//! Records of Proxmox VE for a simulated node: for its `pvesh`, or in real files behind Debian's rrdcached.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

use crate::{Daemon, Node, Run, eventually};

/// The directory, the minutes of a row of each archive, and the number of rows (pve-cluster: status.c).
pub type Format = (&'static str, &'static [u32], u32);
pub const PVE_9: Format = ("pve-vm-9.0", &[1, 30, 360], 1440);
const BASE: &str = "var/lib/rrdcached/db";
/// The minutes of a day.
pub const DAY: i64 = 1440;

fn this_minute() -> i64 {
    vm_autoscale_host::clock::now().minute()
}

/// Records `days` with the same usage for the simulated `pvesh`.
pub fn simulate(node: &Node, vm: u32, cpus: f64, cores: f64, days: i64) {
    let (now, cpu) = (this_minute(), (cores / cpus).min(1.0));
    let line = |ago| format!("{{\"time\":{},\"cpu\":{cpu},\"maxcpu\":{cpus}}}\n", (now - ago) * 60);
    node.write(
        &format!("{BASE}/pve-vm-9.0/{vm}"),
        &String::from_iter((0..days * DAY).step_by(30).map(line)),
    );
}

/// Creates the real file of a guest with four vCPUs. `cores` gives its usage for each number of minutes `ago`.
pub fn create(
    node: &Node,
    vm: u32,
    (directory, steps, rows): Format,
    ago: Range<i64>,
    cores: impl Fn(i64) -> f64,
) {
    let directory = node.path(BASE).join(directory);
    fs::create_dir_all(&directory).unwrap();
    let (file, now) = (directory.join(vm.to_string()), this_minute());
    let mut definition = vec!["--step=60".to_owned(), format!("--start={}", (now - ago.end) * 60)];
    definition
        .extend(["maxcpu", "cpu", "maxmem", "mem"].map(|name| format!("DS:{name}:GAUGE:120:0:U")));
    for how in ["AVERAGE", "MAX"] {
        definition.extend(steps.iter().map(|step| format!("RRA:{how}:0.5:{step}:{rows}")));
    }
    rrdtool("create", &file, &definition);
    let values = ago
        .rev()
        .map(|ago| format!("{}:4:{}:4294967296:4294967296", (now - ago) * 60, cores(ago) / 4.0));
    for part in Vec::from_iter(values).chunks(5000) {
        rrdtool("update", &file, part);
    }
}

fn rrdtool(command: &str, file: &Path, arguments: &[String]) {
    let mut rrdtool = Command::new("rrdtool");
    rrdtool.arg(command).arg(file).args(arguments);
    Run::execute(rrdtool, "rrdtool").succeeded();
}

/// Starts rrdcached below the root of `node`, restricted to its base directory as in Debian.
pub fn rrdcached(node: &Node) -> Daemon {
    let socket = node.path("run/rrdcached.sock");
    let mut command = Command::new("rrdcached");
    command.args(["-g", "-B", "-b"]).arg(node.path(BASE).canonicalize().unwrap());
    command.arg("-p").arg(node.path("run/rrdcached.pid"));
    command.arg("-l").arg(format!("unix:{}", socket.display()));
    let daemon = Daemon::start(command, node.root());
    eventually("rrdcached listens", || std::os::unix::net::UnixStream::connect(&socket).is_ok());
    daemon
}
