//! The programs that survive their rise in a real Debian 12.
//!
//! Emulation is many times slower than KVM, so the guest gets only as much available memory as lasts [`LASTS_S`]. The VM must be small for
//! that, because the agent keeps a quarter of a small VM available.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;
use vm_autoscale_support::guest::{Serial, turn_of_debian};
use vm_autoscale_support::{Node, Vm, eventually_within, pause};

use crate::{FILE, LIMIT};

const VM: u32 = 101;
const MIB: u64 = 512;
const RISES: u32 = 10;
/// The time in which the program uses up the available memory.
const LASTS_S: f64 = 0.6;
/// The agent would enlarge a guest with less available memory before its rise. On a busy machine, this lasts longer.
const LEAST_LEFT: u64 = MIB / 4 + 16;
/// A statement of Perl, which is the only language in a minimal Debian.
const TAKES_A_MIB: &str = "vec($kept[@kept], 2**20 - 8192, 8) = 1";
/// The memory that the program takes beyond that.
const BEYOND: u64 = 300;

pub(super) fn run(agents: &[PathBuf]) {
    for agent in agents {
        println!("{}: {} of {RISES} survive", agent.display(), survivors(agent));
    }
}

fn survivors(agent: &Path) -> u32 {
    let turn = turn_of_debian();
    let vm = Vm::stock(VM).cores(1).memory(MIB).real(&turn);
    let node = Node::shaped(
        |scenario| scenario.node.update_ms = 25,
        [vm.set("cpu", "x86-64-v2-AES").without("kvm").stopped()],
    );
    node.speed(1.0);
    let file = FILE.replace("200%", "400%");
    node.write_config(&file);
    let daemon = node.daemon_of(agent);
    eventually_within(LIMIT, "the VM is prepared", || node.conf(VM).contains("virtio-mem-pci"));
    node.qm(["start", &VM.to_string()]).succeeded();
    let mut guest = Serial::connect_to_shell(&node.path(&format!("run/qemu-server/{VM}.serial0")));
    eventually_within(LIMIT, "the guest brings memory online", || {
        guest.run("cat /sys/devices/system/memory/auto_online_blocks") == "online"
    });
    assert!(daemon.stop().success());

    let mut survivors = 0;
    for round in 0..RISES {
        // Each rise meets the configured size, and an agent that has learned nothing.
        let unplug = json!({"path": "vmas", "property": "requested-size", "value": 0});
        node.monitor(VM).get("qom-set", unplug);
        std::fs::remove_dir_all(node.path("var/lib/vm-autoscale")).unwrap();
        pause(Duration::from_secs(3));
        let speed = speed(&mut guest);
        let leave = LEAST_LEFT.max((speed * LASTS_S) as u64);
        guest.run(&format!("rm -f /run/go /run/done; mkfifo /run/go; {} &", program(leave)));
        pause(Duration::from_secs(3));
        let daemon = node.daemon_of(agent);
        pause(Duration::from_secs(12) + Duration::from_secs(1) * round / RISES);

        let (total, available) = (guest.meminfo("MemTotal"), guest.meminfo("MemAvailable"));
        pause(Duration::from_secs(2));
        guest.run("echo >/run/go; wait");
        let has_survived = guest.run("ls /run/done") == "/run/done";
        survivors += u32::from(has_survived);
        println!(
            "{available} of {total} MiB available, {speed:.0} MiB a second, lasts {:.2} s: survived: {has_survived}",
            available as f64 / speed
        );
        assert!(daemon.stop().success());
    }
    survivors
}

/// A program that takes all available memory but `leave` MiB, waits for a line in /run/go, and then rises as fast as it can.
fn program(leave: u64) -> String {
    let available =
        "sub free { open M, q(/proc/meminfo); (map /MemAvailable:\\s+(\\d+)/, <M>)[0] >> 10 }";
    format!(
        "perl -e '{available} {TAKES_A_MIB} while free > {leave}; open GO, q(/run/go); <GO>; \
         {TAKES_A_MIB} for 1..{}; open DONE, q(>/run/done)'",
        leave + BEYOND
    )
}

/// The MiB a second at which that program allocates.
fn speed(guest: &mut Serial) -> f64 {
    let now = "sub now { open U, q(/proc/uptime); <U> + 0 }";
    let program = format!(
        "{now} $began = now; {TAKES_A_MIB} for 1..150; print int(150 / (now() - $began)), qq(\\n)"
    );
    guest.number(&format!("perl -e '{program}'")) as f64
}
