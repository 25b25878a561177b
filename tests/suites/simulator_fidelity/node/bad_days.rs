//! The OOM killer and swap of the node, and the ways in which VMs come to it.

use std::time::Instant;

use super::*;
use support::command::HaState;
use support::scenario::{OtherSpec, Scenario};

/// A VM as the web interface creates it, whose programs use `uses` MiB.
fn plain(id: u32, uses: f64) -> Vm {
    let vm = Vm::new(id).without_hotplug().without("balloon");
    vm.memory(8192).uses_memory(uses)
}

/// 10 GiB for guests, beside the node pve2.
fn small(scenario: &mut Scenario) {
    scenario.node.memory_mib = 12 * 1024;
    scenario.node.cluster = Some("lab".to_owned());
    let other = ("pve2".to_owned(), OtherSpec::default());
    scenario.others.extend([other]);
}

/// The number after `name` in a file of the kernel.
fn number(node: &Node, file: &str, name: &str) -> u64 {
    let text = node.read(file);
    let mut words = text.split_whitespace().skip_while(|word| *word != name);
    words.nth(1).unwrap().parse().unwrap()
}

fn kills(node: &Node) -> [u64; 2] {
    ["proc/vmstat", "sys/fs/cgroup/qemu.slice/memory.events"]
        .map(|file| number(node, file, "oom_kill"))
}

fn service(node: &Node, vm: u32) -> Value {
    let status: Value = serde_json::from_str(&node.read("etc/pve/ha/manager_status")).unwrap();
    status["service_status"][format!("vm:{vm}")].clone()
}

#[test]
fn the_oom_killer_ends_the_largest_qemu_and_counts_it() {
    let node = Node::shaped(small, [plain(101, 7000.0), plain(102, 1000.0)]);
    assert_eq!((node.killed(), kills(&node)), (vec![], [0, 0]));
    node.set_load(102, |load| load.memory_mib = 4000.0.into());
    assert_eq!((node.killed(), kills(&node)), (vec![101], [1, 1]));
    assert!(!node.path("sys/fs/cgroup/qemu.slice/101.scope").exists());
    assert_eq!(node.vm(102).oom_kills, 0);
    node.power_cycle();
    assert_eq!((node.killed(), kills(&node)), (vec![101], [0, 0]));
}

#[test]
fn a_raised_oom_score_outweighs_a_larger_qemu() {
    let node = Node::shaped(small, [plain(101, 7000.0), plain(102, 1000.0)]);
    let pid = node.read("run/qemu-server/102.pid");
    node.write(&format!("proc/{}/oom_score_adj", pid.trim()), "990");
    node.set_load(102, |load| load.memory_mib = 4000.0.into());
    assert_eq!(node.killed(), [102]);
}

#[test]
fn without_the_killer_the_node_overflows_and_has_nothing_available() {
    let shape = |scenario: &mut Scenario| {
        small(scenario);
        scenario.node.oom_killer = false;
    };
    let node = Node::shaped(shape, [plain(101, 7000.0), plain(102, 4000.0)]);
    node.write("proc/vmstat", "oom_kill 7\n");
    let truth = node.truth_now();
    assert!(truth.vms.len() == 2 && truth.node.overflow_mib > 1000);
    assert_eq!(number(&node, "proc/meminfo", "MemAvailable:"), 0);
    assert_eq!(kills(&node), [7, 0], "a test can set a counter itself");
}

#[test]
fn a_node_with_swap_stalls_instead() {
    let shape = |scenario: &mut Scenario| {
        small(scenario);
        scenario.node.swap_mib = 4096;
    };
    let node = Node::shaped(shape, [plain(101, 7000.0), plain(102, 4000.0)]);
    eventually("the node swaps in both directions and stalls", || {
        let swaps = |name| number(&node, "proc/vmstat", name) > 1000;
        let is_calm = node.read("proc/pressure/memory").contains("avg10=0.00");
        swaps("pswpin") && swaps("pswpout") && !is_calm
    });
    let size = |name| number(&node, "proc/meminfo", name) / 1024;
    let used = size("SwapTotal:") - size("SwapFree:");
    assert!((1000..1500).contains(&used), "{used}");
    let of_vm = node.read("sys/fs/cgroup/qemu.slice/101.scope/memory.swap.current");
    assert!(of_vm.trim().parse::<u64>().unwrap() > 600 << 20);
    assert!(node.killed().is_empty());
}

#[test]
fn a_guest_that_reboots_inside_loses_its_statistics_and_keeps_its_qemu() {
    let node = Node::with([Vm::new(101).set("shares", 0).balloon(2048)]);
    let pid = node.vm(101).pid;
    let updated = || node.monitor(101).get("qom-get", guest_stats())["last-update"].clone();
    assert_ne!(updated(), 0);
    node.behave(101, |guest| guest.boot_s = 1e6);
    node.reboot_inside(101);
    let vm = node.vm(101);
    assert_eq!((vm.booting, vm.pid, vm.balloon_mib), (true, pid, 2048));
    assert!(vm.total_mib > 3900.0);
    assert_eq!(updated(), 0);
    node.behave(101, |guest| guest.boot_s = 0.0);
    node.monitor(101).get("system_reset", json!({}));
    eventually("the new driver has filled the balloon", || {
        node.vm(101).total_mib < 2048.0 && updated() != 0
    });
}

#[test]
fn after_a_reboot_of_the_node_its_vms_start_in_turn_with_the_sizes_of_their_files() {
    let vm = |id| Vm::new(id).set("shares", 0).balloon(2048);
    let locked = vm(102).set("lock", "backup");
    let pending = vm(101).section("[PENDING]\ncores: 8");
    let node = Node::with([pending, locked, vm(103).stopped()]);
    node.monitor(101).get("balloon", json!({"value": 4096_u64 << 20}));
    node.write("run/vm-autoscale/state.json", "{}");
    // The node loses its power a second time before a guest has started.
    node.power_cycle();
    node.power_cycle();
    assert!(node.truth_now().vms.is_empty());
    assert!(!node.path("run/vm-autoscale/state.json").exists());
    let began = Instant::now();
    node.start_all();
    eventually("the second VM runs", || node.running_vm(102).is_some());
    assert!(began.elapsed().as_secs() >= 3);
    eventually("both have the balloons of their files", || {
        [101, 102].map(|id| node.vm(id).balloon_mib) == [2048; 2]
    });
    assert_eq!(node.vm(101).vcpus_max, 8);
    assert!(node.vm(101).pid < node.vm(102).pid && node.running_vm(103).is_none());
    let uptime = node.read("proc/uptime");
    assert!(uptime.split('.').next().unwrap().parse::<u32>().unwrap() < 1000);
}

#[test]
fn a_migration_shows_on_its_target_in_the_recorded_order() {
    let recorded = include_str!(
        "../../../data/recordings/bad-days/cluster-live-migration-as-both-nodes-see-it.txt"
    );
    let of_target = recorded.lines().filter_map(|line| {
        let (seen, _agents) = line.split_once(" pve1 ")?.1.split_once(" owner=")?;
        Some(seen.to_owned())
    });
    let mut recorded = Vec::from_iter(of_target);
    recorded.dedup();

    let node = Node::shaped(small, []);
    // The hookscript keeps the migration in its first stage.
    let script = "#!/bin/sh\ncd $PVE_SIM_ROOT && echo $* $PVE_MIGRATED_FROM >hooked\n\
                  while [ -e hooked ]; do sleep 0.05; done\n";
    let vm = plain(101, 3000.0).set("hookscript", node.snippet("wait", script));
    node.place_on("pve2", vm.set("shares", 0).balloon(4096));
    let look = || {
        node.truth_now();
        let list: Value = serde_json::from_str(&node.read("etc/pve/.vmlist")).unwrap();
        let owner = list["ids"]["101"]["node"].as_str().unwrap();
        let config = node.read(&format!("etc/pve/nodes/{owner}/qemu-server/101.conf"));
        let lock = config.lines().find_map(|line| line.strip_prefix("lock: "));
        let [pid, scope] = ["run/qemu-server/101.pid", "sys/fs/cgroup/qemu.slice/101.scope"]
            .map(|path| u8::from(node.path(path).exists()));
        let lock = lock.unwrap_or("-");
        format!("vmlist={owner} lock={lock} pidfile={pid} scope={scope}")
    };
    assert_eq!(look(), recorded[0]);
    node.control(&Command::Incoming {
        vm: 101,
        mib_per_s: 1000.0,
        balloon_mib: Some(6000),
        last_vcpu: 0,
    });
    eventually("the hookscript runs", || {
        let said = std::fs::read_to_string(node.path("hooked"));
        said.is_ok_and(|said| said == "101 pre-start pve2\n")
    });
    assert_eq!(look(), recorded[1]);
    std::fs::remove_file(node.path("hooked")).unwrap();
    eventually("QEMU runs", || look() == recorded[3]);
    // The stage between these two lasts only a second.
    let [scope, pid] = ["sys/fs/cgroup/qemu.slice/101.scope/cpu.max", "run/qemu-server/101.pid"]
        .map(|path| node.path(path).metadata().unwrap().modified().unwrap());
    assert!(pid.duration_since(scope).unwrap().as_millis() > 500);
    let status = node.monitor(101).get("query-status", json!({}));
    assert_eq!(status, json!({"status": "inmigrate", "running": false}));
    node.switch_over(101);
    assert_eq!(look(), recorded[4]);
    let vm = node.vm(101);
    assert!(vm.executing && vm.resident_mib > 3000 && vm.balloon_mib == 6000);
    node.qm(["unlock", "101"]).succeeded();
    assert_eq!([look()], recorded[5..]);
}

#[test]
fn a_failover_boots_the_vms_here_and_can_cost_an_old_one_its_life() {
    let node = Node::shaped(small, [plain(101, 7000.0)]);
    for vm in [201, 202] {
        node.place_on("pve2", plain(vm, 2000.0));
    }
    node.take_over("pve2", &[201, 202]);
    eventually("the largest VM is killed", || node.killed() == [101]);
    for vm in [201, 202] {
        node.await_boot(vm);
        eventually("HA knows that it runs", || service(&node, vm)["running"] == 1);
        assert_eq!(service(&node, vm)["node"], "pve1");
        assert!(node.conf(vm).contains("memory: 8192"));
    }
    assert!(node.read("etc/pve/.members").contains(r#""id": 2, "online": 0"#));
}

#[test]
fn the_monitor_moves_the_balloon_whatever_holds_the_configuration() {
    let vm = Vm::new(101).set("shares", 0).balloon(1024);
    let node = Node::shaped(small, [vm.set("lock", "backup")]);
    let before = node.conf(101);
    node.set_ha(101, HaState::Freeze);
    assert_eq!(service(&node, 101)["state"], "freeze");
    node.control(&Command::Quorum { quorate: false });
    let _lock = node.lock_config(101);
    for (asked, reached) in [(3000_u64, 3000), (9000, 4096)] {
        node.monitor(101).get("balloon", json!({"value": asked << 20}));
        eventually("the balloon follows", || node.vm(101).balloon_mib == reached);
    }
    assert_eq!(node.conf(101), before);
}

#[test]
fn a_hookscript_runs_in_each_phase_and_refuses_only_a_start() {
    let node = Node::with([Vm::new(101)]);
    let script = "#!/bin/sh\necho $2 $(qm status $1) >&2\n[ -e $PVE_SIM_ROOT/allowed ]\n";
    let volume = node.snippet("hook", script);
    node.qm(["set", "101", "--hookscript", &volume]).succeeded();
    let stop = node.qm(["stop", "101"]).succeeded().stdout;
    assert!(stop.starts_with("pre-stop status: running\nhookscript error"), "{stop}");
    assert!(stop.contains("post-stop status: stopped\n"), "{stop}");
    let refused = node.qm(["start", "101"]);
    assert_eq!(refused.code, Some(255));
    assert_eq!(
        refused.stderr,
        "hookscript error for 101 on pre-start: command '/var/lib/vz/snippets/hook 101 pre-start' failed: exit code 1 \n"
    );
    assert!(node.running_vm(101).is_none());
    node.write("allowed", "");
    assert_eq!(
        node.qm(["start", "101"]).succeeded().stdout,
        "pre-start status: stopped\npost-start status: running\n"
    );
    std::fs::remove_file(node.path("var/lib/vz/snippets/hook")).unwrap();
    node.power_cycle();
    node.start_all();
    eventually("a missing script also refuses the start after a reboot", || {
        let failure = node.truth().node.failed_starts.remove(&101);
        failure.is_some_and(|why| why.contains("script 'local:snippets/hook' does not exist"))
    });
}

#[test]
fn on_an_overloaded_node_qm_takes_its_time_at_any_speed() {
    let node = Node::with([Vm::new(101)]);
    node.slow_commands(std::time::Duration::from_secs(2));
    let began = Instant::now();
    node.qm(["config", "101"]).succeeded();
    assert!(began.elapsed().as_millis() >= 1999);
}
