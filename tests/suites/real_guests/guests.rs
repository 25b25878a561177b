//! Tests of VMs: the changes of the agent show in the guest's own /proc.

use crate::{PATIENCE, support};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::guest::{Serial, turn};
use support::{Daemon, Node, Vm, eventually_within, pause};

/// A guest that is asked all the time is never idle: each question starts programs there.
const ASK_AGAIN: std::time::Duration = std::time::Duration::from_secs(1);

#[track_caller]
pub(crate) fn eventually(what: &str, mut is_so: impl FnMut() -> bool) {
    eventually_within(PATIENCE, what, || {
        pause(ASK_AGAIN);
        is_so()
    });
}

/// The most vCPUs of a VM whose vCPUs are plugged. Far more than are used: with software emulation, QEMU 7.2 crashes when
/// more vCPU threads have been started in its life than it may have at a time.
const CORES: u32 = 16;

/// For tests of CPU. The policy that gives back at once, where the other one would first watch for minutes. Low
/// thresholds: on a busy machine an emulated guest gets few of the cycles that it wants.
const CPU: &str = "check_interval: 1s
profiles:
  default:
    watch_first: 0s
    hand_hold: 0s
    cooldown: {up: 1s, down: 3s}
    policy: threshold
    threshold: {stabilization: {down: 5s}}
    cpu: {max: 4, high: 30%, low: 20%}
    memory: {method: off}
";

/// For tests of memory, by the same policy.
const MEMORY: &str = "check_interval: 1s
profiles:
  default:
    watch_first: 0s
    hand_hold: 0s
    cooldown: {up: 1s, down: 3s}
    policy: threshold
    threshold: {stabilization: {down: 5s}}
    cpu: {method: off}
    memory: {min: 512MiB, max: 16GiB, high: 90%, low: 70%}
";

/// A running node with one real VM that has booted, and its serial line.
pub(crate) fn booted(vm: Vm) -> (Node, Serial) {
    let node = Node::with([vm]);
    // The commands wait as long as PVE's do: so does the guest.
    node.speed(1.0);
    let serial = Serial::connect(&node.path("run/qemu-server/101.serial0"));
    (node, serial)
}

fn resource_state(daemon: &Daemon, resource: &str) -> Value {
    let state = daemon.state().unwrap_or_default();
    state["vms"][0][resource].clone()
}

/// The guest's need, as the agent knows it, in MiB.
fn need(daemon: &Daemon) -> Option<f64> {
    resource_state(daemon, "memory")["need"].as_f64()
}

/// The memory that QEMU leaves to the guest, in MiB.
fn actual(node: &Node) -> u64 {
    let balloon = node.monitor(101).get("query-balloon", json!({}));
    balloon["actual"].as_u64().expect("QEMU tells the balloon's size") >> 20
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn vcpus_come_and_go_in_the_guests_own_proc() {
    let turn = turn();
    let (node, mut guest) =
        booted(Vm::new(101).cores(CORES).vcpus(1).memory(1024).balloon(1024).real(&turn));
    node.write_config(CPU);
    assert_eq!(guest.cpus(), 1);
    let daemon = node.daemon();
    guest.run("for i in 1 2 3 4; do burn & done");
    eventually("the guest runs on more CPUs", || guest.cpus() >= 3);
    guest.run("killall -9 burn");
    // One is enough: QEMU 7.2 in software emulation tends to crash some time after a vCPU has left.
    let most = guest.cpus();
    eventually("one is given back", || guest.cpus() < most);
    daemon.stop();
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn the_default_policy_serves_a_real_guest_and_takes_nothing_at_first() {
    let turn = turn();
    let vm = Vm::new(101).cores(4).vcpus(1).set("hotplug", "cpu");
    let vm = vm.memory(3072).balloon(1024).set("shares", 0);
    let (node, mut guest) = booted(vm.real(&turn));
    node.qm(["set", "101", "--balloon", "1280"]).succeeded();
    eventually("the guest is small", || actual(&node) == 1280);
    node.write_config("");
    let daemon = node.daemon();
    eventually("the need is known", || need(&daemon).is_some());

    guest.run("burn &");
    eventually("the guest runs on more CPUs", || guest.cpus() > 1);
    guest.run("killall -9 burn; hog 1500 40 > /tmp/hog &");
    eventually("the hog has all it wants", || {
        assert_eq!(guest.oom_kills(), 0, "{}", daemon.log());
        guest.run("cat /tmp/hog") == "has 1500 MiB"
    });

    let grown = (guest.cpus(), actual(&node));
    guest.run("killall -9 hog");
    eventually("the agent sees the guest idle", || need(&daemon).is_some_and(|need| need < 700.0));
    assert!(guest.cpus() >= grown.0 && actual(&node) >= grown.1);
    daemon.stop();
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn a_program_that_is_killed_between_two_readings_is_found_in_the_peak_of_the_node() {
    let turn = turn();
    let vm = Vm::new(101).cores(1).vcpus(1).without("hotplug");
    let vm = vm.memory(3072).balloon(1024).set("shares", 0);
    let (node, mut guest) = booted(vm.real(&turn));
    eventually("the guest is small", || actual(&node) == 1024);
    node.write_config("");
    let daemon = node.daemon();
    eventually("the need is known", || need(&daemon).is_some());

    // An emulated guest needs seconds to fill up, so the agent must not read meanwhile.
    daemon.signal(Signal::SIGSTOP);
    guest.run("hog 3000 100000 > /dev/null &");
    eventually("the program is killed", || guest.oom_kills() == 1);
    let killed = guest.uptime();
    eventually("the statistics of the full guest are replaced", || guest.uptime() > killed + 5);
    daemon.signal(Signal::SIGCONT);

    daemon.says("as when the guest's OOM killer ends a process");
    assert_eq!(actual(&node), 1536);
    daemon.stop();
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn a_guest_that_deflates_its_balloon_loses_no_program_and_keeps_the_memory() {
    let turn = turn();
    let vm = Vm::new(101).cores(1).vcpus(1).without("hotplug");
    let vm = vm.memory(3072).balloon(1024).set("shares", 0);
    let vm = vm.set("args", "-global virtio-balloon-pci.deflate-on-oom=on");
    let (node, mut guest) = booted(vm.real(&turn));
    eventually("the guest is small", || actual(&node) == 1024);
    assert!(guest.meminfo("MemTotal") > 2800, "the total does not fall");
    node.write_config("");
    let daemon = node.daemon();
    eventually("the balloon is no need", || {
        need(&daemon).is_some_and(|need| (150.0..500.0).contains(&need))
    });
    println!("idle: need {:?} of {} MiB", need(&daemon), actual(&node));

    // An emulated guest fills up so slowly that the agent would be first. Under a backup's lock, it gives no more than the
    // configured size.
    node.set_conf(101, "lock", Some("backup"));
    guest.run("hog 1500 100000 > /tmp/hog &");
    eventually("the guest deflates its balloon", || actual(&node) > 1200);
    node.set_conf(101, "lock", None);
    eventually("the hog has all it wants", || {
        assert_eq!(guest.oom_kills(), 0, "{}", daemon.log());
        guest.run("cat /tmp/hog") == "has 1500 MiB"
    });
    eventually("the agent adds headroom above the deflation", || {
        let is_read = need(&daemon).is_some_and(|need| (1600.0..2100.0).contains(&need));
        is_read && guest.meminfo("MemAvailable") > 200
    });
    println!("full: need {:?} of {} MiB", need(&daemon), actual(&node));
    eventually("the file follows", || !node.conf(101).contains("balloon: 1024\n"));
    assert_eq!(guest.oom_kills(), 0);
    println!("{}", daemon.log());
    daemon.stop();
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn a_ceiling_above_the_balloon_costs_the_guest_only_its_page_structures() {
    let turn = turn();
    let [plain, prepared] = [4096, 6144].map(|memory| {
        let vm = Vm::new(101).cores(1).vcpus(1).without("hotplug");
        let vm = vm.memory(memory).balloon(4096).set("shares", 0);
        let (node, mut guest) = booted(vm.real(&turn));
        eventually("the guest has its size", || actual(&node) == 4096);
        let total = guest.meminfo("MemTotal");
        let scope = |file| node.read(&format!("sys/fs/cgroup/qemu.slice/101.scope/{file}"));
        let (peak, cpu) = (scope("memory.peak"), scope("cpu.stat"));
        println!("memory {memory}: MemTotal {total} MiB, peak in bytes {peak}{cpu}");
        total
    });
    assert!((16..64).contains(&(plain - prepared)), "{plain}, {prepared}");
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn vcpus_that_a_real_guest_ignores_are_found_out() {
    let turn = turn();
    let (node, mut guest) =
        booted(Vm::new(101).cores(CORES).vcpus(1).memory(1024).balloon(1024).real(&turn));
    guest.run("touch /tmp/ignore-vcpus");
    node.write_config(CPU);
    let daemon = node.daemon();
    guest.run("burn &");
    daemon.says("the guest uses 1");
    eventually("no more are given", || {
        resource_state(&daemon, "cpu")["reason"]["code"] == "guest_ignores"
    });
    assert_eq!(guest.cpus(), 1);
    daemon.stop();
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn memory_grows_by_dimms_in_the_guests_own_proc() {
    let turn = turn();
    let (node, mut guest) =
        booted(Vm::new(101).cores(2).vcpus(2).memory(1024).balloon(1024).real(&turn));
    node.write_config(MEMORY);
    let before = guest.meminfo("MemTotal");
    let daemon = node.daemon();
    guest.run("hog 1200 40 > /tmp/hog &");
    eventually("the guest has it", || guest.run("cat /tmp/hog") == "has 1200 MiB");
    eventually("and headroom besides", || guest.meminfo("MemAvailable") > 200);
    assert!(guest.meminfo("MemTotal") >= before + 500);
    assert_eq!(guest.oom_kills(), 0);
    daemon.stop();
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn the_balloon_shrinks_and_grows_and_a_hog_at_100_mb_a_second_is_never_killed() {
    let turn = turn();
    let vm = Vm::new(101)
        .without("hotplug")
        .without("numa")
        .vcpus(2)
        .cores(2)
        .memory(3072)
        .without("balloon");
    let (node, mut guest) = booted(vm.real(&turn));
    node.write_config(MEMORY);
    let full = guest.meminfo("MemTotal");
    let daemon = node.daemon();
    // The guest uses about 200 MiB, and the policy keeps 512 MiB free in steps of 512 MiB.
    eventually("the balloon takes what is idle", || actual(&node) < 1300);
    assert!(guest.meminfo("MemTotal") < full - 1000);
    guest.run("hog 1800 100 > /tmp/hog &");
    eventually("the hog has all it wants", || {
        assert_eq!(guest.oom_kills(), 0, "{}", daemon.log());
        guest.run("cat /tmp/hog") == "has 1800 MiB"
    });
    assert_eq!(guest.oom_kills(), 0);
    assert!(actual(&node) > 1800);
    daemon.stop();
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn page_cache_is_no_need_but_a_full_tmpfs_is_and_is_never_squeezed() {
    let turn = turn();
    let vm = Vm::new(101)
        .without("hotplug")
        .without("numa")
        .vcpus(2)
        .cores(2)
        .memory(2048)
        .without("balloon");
    let (node, mut guest) = booted(vm.real(&turn));
    node.write_config(MEMORY);
    let daemon = node.daemon();
    eventually("the balloon takes what is idle", || actual(&node) < 1100);
    let before = actual(&node);
    // Held open, since the cache of a device goes when it is closed for the last time.
    guest.run("sleep 100000 < /dev/vda & dd if=/dev/vda of=/dev/null bs=1M count=600");
    assert!(guest.meminfo("Cached") + guest.meminfo("Buffers") > 200, "the cache is full");
    // Statistics come every 2 s, and the agent looks every second: it has seen the full cache by then.
    let filled = guest.uptime();
    eventually("the agent has seen it", || guest.uptime() > filled + 8 && need(&daemon).is_some());
    assert!(actual(&node) <= before + 128, "page cache grew it from {before} to {}", actual(&node));
    // The reserve is sized for this rate. The kernel may kill a faster program before the VM grows.
    guest.run(
        "for i in 1 2 3 4 5 6 7 8 9; do dd if=/dev/zero of=/ram/$i bs=1M count=100; sleep 1; done",
    );
    eventually("a full tmpfs is need", || need(&daemon).is_some_and(|mib| mib > 900.0));
    eventually("the guest is given memory", || actual(&node) > 1400);
    // Ticks go by; nothing of it is taken away.
    for _ in 0..20 {
        assert!(guest.meminfo("MemAvailable") > 100);
        assert!(actual(&node) > 1200);
    }
    assert_eq!(guest.oom_kills(), 0);
    daemon.stop();
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn a_guest_gets_back_the_cache_that_it_reads_again_and_again() {
    let turn = turn();
    let vm = Vm::new(101).without("hotplug").without("numa");
    let vm = vm.vcpus(1).cores(1).memory(2048).without("balloon");
    let (node, mut guest) = booted(vm.real(&turn));
    node.write_config(MEMORY);
    let daemon = node.daemon();
    eventually("the disk does not fit into the guest", || actual(&node) < 1100);

    // The third field of `stat` counts the sectors that the guest has read.
    guest.run("sleep 100000 < /dev/vda &");
    let sectors = "awk '{print $3}' /sys/block/vda/stat";
    eventually("the guest reads its disk from the cache", || {
        let before: u64 = guest.run(sectors).parse().unwrap();
        guest.run("dd if=/dev/vda of=/dev/null bs=1M");
        guest.run(sectors).parse() == Ok(before)
    });
    daemon.says("while its page cache is full");
    eventually("the policy may not take the cache again", || {
        resource_state(&daemon, "memory")["reason"]["code"] == "keeps_cache"
    });
    daemon.stop();
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn statistics_are_read_while_other_clients_use_the_monitor() {
    let turn = turn();
    let (node, _guest) = booted(Vm::new(101).memory(1024).balloon(1024).real(&turn));
    node.write_config(MEMORY);
    let daemon = node.daemon();
    eventually("the need is known", || need(&daemon).is_some());
    for round in 0..60 {
        let status = node.monitor(101).get("query-status", json!({}));
        assert_eq!(status["running"], true, "round {round}: PVE's clients get their turn");
        assert!(need(&daemon).is_some(), "round {round}: {}", resource_state(&daemon, "memory"));
    }
    daemon.stop();
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn a_backup_job_in_qemu_is_no_need_of_the_guest() {
    let turn = turn();
    let vm = Vm::new(101).cores(4).vcpus(1).memory(1024).balloon(1024);
    let (node, _guest) = booted(vm.real(&turn));
    // The disks have no data, so the job uses all the CPU time that its thread gets. Without a latency, it would
    // block the monitor.
    for name in ["from", "to"] {
        let disk = json!({"driver": "null-co", "node-name": name, "size": 1_u64 << 44, "latency-ns": 1000});
        node.monitor(101).get("blockdev-add", disk);
    }
    let job = json!({"job-id": "backup", "device": "from", "target": "to", "sync": "full", "x-perf": {"max-chunk": 65536}});
    node.monitor(101).get("blockdev-backup", job);
    node.write_config("");
    let daemon = node.daemon();

    let counter = || {
        let stat = node.read("sys/fs/cgroup/qemu.slice/101.scope/cpu.stat");
        let microseconds: f64 = stat.split_whitespace().nth(1).unwrap().parse().unwrap();
        (std::time::Instant::now(), microseconds / 1e6)
    };
    let (mut needs, mut last, mut cores) = (Vec::new(), counter(), 0.0);
    eventually("QEMU was busy at seven readings", || {
        let need = resource_state(&daemon, "cpu")["need"].as_f64();
        let (then, before) = std::mem::replace(&mut last, counter());
        cores = (last.1 - before) / then.elapsed().as_secs_f64();
        needs.extend(need.filter(|_| cores > 0.5));
        needs.len() == 7
    });
    needs.sort_by(f64::total_cmp);
    println!("needs: {needs:?}; QEMU uses {cores:.2} cores");
    assert!(needs[3] < 0.5, "{needs:?}");
    assert!(node.conf(101).contains("vcpus: 1\n"), "{}", daemon.log());
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn a_reduced_guest_gets_its_memory_back_during_a_backup_and_the_file_follows() {
    let turn = turn();
    // Only the file of a VM with a ceiling follows its balloon.
    let vm = Vm::new(101).cores(1).without_hotplug().balloon(1984).set("shares", 0);
    let (node, mut guest) = booted(vm.memory(2048).real(&turn));
    node.write_config(&MEMORY.replace("min: 512MiB, max: 16GiB", "min: 1GiB, max: 1984MiB"));
    let daemon = node.daemon();
    eventually("the guest is small, also in its file", || {
        actual(&node) == 1024 && node.conf(101).contains("balloon: 1024\n")
    });
    node.qm(["set", "101", "--lock", "backup"]).succeeded();
    guest.run("hog 1200 40 > /tmp/hog &");
    eventually("the hog has all it wants", || {
        assert_eq!(guest.oom_kills(), 0, "{}", daemon.log());
        guest.run("cat /tmp/hog") == "has 1200 MiB"
    });
    assert!(node.conf(101).contains("balloon: 1024\n"));
    node.qm(["unlock", "101"]).succeeded();
    eventually("the file has the size", || {
        node.conf(101).contains(&format!("balloon: {}\n", actual(&node)))
    });
    assert!(!daemon.log().contains("by hand"), "{}", daemon.log());
    daemon.stop();
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn a_real_guest_gives_its_page_cache_before_another_one_starts() {
    let turn = turn();
    let vm =
        |id| Vm::new(id).cores(1).without_hotplug().without("balloon").memory(2048).real(&turn);
    let shape = |scenario: &mut support::scenario::Scenario| {
        (scenario.node.memory_mib, scenario.node.base_memory_mib) = (4200, 512);
    };
    let node = Node::shaped(shape, [vm(101), vm(102).tags("").stopped()]);
    let mut guest = Serial::connect(&node.path("run/qemu-server/101.serial0"));
    guest.run("sleep 100000 < /dev/vda & dd if=/dev/vda of=/dev/null bs=1M");
    node.write_config("host: {reserve_memory: 512MiB}\nprofiles: {default: {watch_first: 0s, cooldown: {down: 1s}}}\n");
    let daemon = node.daemon();
    eventually("the need is known", || need(&daemon).is_some());
    let occupied = || {
        let bytes = node.read("sys/fs/cgroup/qemu.slice/101.scope/memory.current");
        bytes.trim().parse::<u64>().unwrap() >> 20
    };
    let before = occupied();
    assert_eq!(actual(&node), 2048);

    let made = node.agent(["make-room", "102"]).succeeded().stdout;
    println!("{made}QEMU occupied {before} MiB, and now {} MiB", occupied());
    assert!(occupied() + 100 < before && actual(&node) < 2048);
    node.qm(["start", "102"]).succeeded();
    let mut newcomer = Serial::connect(&node.path("run/qemu-server/102.serial0"));
    assert!(newcomer.meminfo("MemTotal") > 1900);
    assert!(!node.conf(101).contains("balloon"));
    node.qm(["stop", "102"]).succeeded();
    eventually("the guest has its memory back", || guest.meminfo("MemTotal") > 1900);
    assert_eq!((guest.oom_kills(), node.killed()), (0, vec![]));
    daemon.stop();
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn memory_that_a_balloon_leaves_in_huge_pages_counts_as_free() {
    let modes = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    if modes.unwrap_or("[never]".to_owned()).contains("[never]") {
        return eprintln!("SKIPPED: this machine has no transparent huge pages");
    }
    let turn = turn();
    let vm = Vm::new(101).cores(1).without_hotplug().memory(2048).balloon(2048);
    let (node, mut guest) = booted(vm.real(&turn));
    guest.run("echo never > /sys/kernel/mm/transparent_hugepage/enabled; hog 1700 100000 scattered > /tmp/hog &");
    eventually("the memory is scattered", || guest.run("cat /tmp/hog") == "has 1700 MiB");

    // MemAvailable of this machine also depends on its other programs.
    let read = || vm_autoscale_host::NodeMemory::read("/proc".as_ref()).unwrap();
    let before = read();
    node.monitor(101).get("balloon", json!({"value": 1024_u64 << 20}));
    eventually("the balloon is full", || actual(&node) == 1024);
    let after = read();
    let discarded = after.discarded.saturating_sub(before.discarded).0;
    println!("available: {} → {}; discarded: {discarded} MiB", before.available, after.available);
    assert!((400..1100).contains(&discarded), "{discarded} MiB");
}
