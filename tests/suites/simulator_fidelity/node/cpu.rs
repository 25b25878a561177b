//! The CPU of simulated guests: plugged vCPUs, `cpulimit`, and the counters of the kernel.

use super::*;

#[test]
fn a_plugged_vcpu_is_there_at_once_and_runs_when_the_guest_takes_it() {
    let node = Node::with([Vm::new(101).cpu(4.0)]);
    let mut monitor = node.monitor(101);
    let add = "device_add kvm64-x86_64-cpu,id=cpu2,socket-id=0,core-id=1,thread-id=0";
    assert_eq!(monitor.human(add), "");
    let cpus = monitor.get("query-cpus-fast", json!({}));
    assert_eq!(cpus.as_array().unwrap().len(), 2);
    assert_eq!(cpus[1]["qom-path"], "/machine/peripheral/cpu2");
    eventually("both vCPUs are busy", || node.vm(101).cpu_used > 1.9);
    let thread = format!("proc/{}/task/{}/", node.vm(101).pid, cpus[1]["thread-id"]);
    assert_eq!(node.read(&(thread.clone() + "comm")), "CPU 1/KVM\n");
    assert_eq!(monitor.human(add), "Error: Duplicate device ID 'cpu2'\r\n");
    assert_eq!(monitor.human("device_del cpu2"), "");
    let event = monitor.next_event();
    assert_eq!(
        (&event["event"], &event["data"]["device"]),
        (&json!("DEVICE_DELETED"), &json!("cpu2"))
    );
    eventually("one is left, and its thread is gone", || {
        node.vm(101).vcpus == 1 && !node.path(&thread).exists()
    });
}

#[test]
fn kvm_counts_its_polling_in_the_threads_time_in_debugfs_and_in_qemus_answer() {
    let node = Node::with([Vm::new(101).cpu(0.03).load(|load| load.halt_polling = 0.77)]);
    let recording = crate::support::repository().join("tests/data/recordings/halt-polling.txt");
    let recording = std::fs::read_to_string(recording).unwrap();
    let exchange: Vec<serde_json::Value> =
        recording.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let mut monitor = node.monitor(101);
    let pid = node.vm(101).pid;
    let thread = monitor.get("query-cpus-fast", json!({}))[0]["thread-id"].clone();
    let seconds = |file: &str| {
        node.read(file).split_whitespace().next().unwrap().parse::<f64>().unwrap() / 1e9
    };
    let ran = || seconds(&format!("proc/{pid}/task/{thread}/schedstat"));
    let polled = || seconds(&format!("sys/kernel/debug/kvm/{pid}-12/halt_poll_success_ns"));

    let before = (ran(), polled());
    eventually("the thread has run", || ran() > before.0 + 3.0);
    // It was 75 of 82 %.
    let fraction = (polled() - before.1) / (ran() - before.0);
    assert!((0.85..1.05).contains(&fraction), "{fraction}");
    assert!(node.vm(101).cpu_used < 0.1);

    let mut answer = monitor.get("query-stats", exchange[0]["arguments"].clone());
    assert!(answer[0]["stats"][1]["value"].as_f64().unwrap() > 2e9, "{answer}");
    for counter in 0..2 {
        answer[0]["stats"][counter]["value"] =
            exchange[1]["return"][0]["stats"][counter]["value"].clone();
    }
    assert_eq!(answer, exchange[1]["return"]);
}

#[test]
fn a_guest_that_ignores_a_plugged_vcpu_never_runs_its_thread() {
    let vm = Vm::new(101).cpu(4.0).guest(|guest| guest.onlines_vcpus = false);
    let node = Node::with([vm]);
    let mut monitor = node.monitor(101);
    monitor.human("device_add kvm64-x86_64-cpu,id=cpu2,socket-id=0,core-id=1,thread-id=0");
    let usage = || cpu_stat(&node, 101, "usage_usec");
    let before = usage();
    eventually("a second of CPU was used", || usage() > before + 1_000_000);
    let vm = node.vm(101);
    assert_eq!((vm.vcpus, vm.vcpus_online), (2, 1));
    assert!(vm.cpu_used <= 1.0);
}

#[test]
fn a_paused_guest_lets_go_of_a_vcpu_only_after_it_goes_on() {
    let node = Node::with([Vm::new(101).vcpus(2)]);
    let mut monitor = node.monitor(101);
    monitor.get("stop", json!({}));
    monitor.human("device_del cpu2");
    // A paused guest does nothing, however long one waits: a command to the node takes at least one of its steps.
    node.behave(101, |guest| guest.vcpu_delay_s = 0.0);
    assert_eq!(node.vm(101).vcpus, 2);
    monitor.get("cont", json!({}));
    eventually("the request is answered late", || node.vm(101).vcpus == 1);
}

fn cpu_stat(node: &Node, vm: u32, key: &str) -> u64 {
    let [value] = cpu_stats(node, vm, [key]);
    value
}

/// Values of the same moment.
fn cpu_stats<const N: usize>(node: &Node, vm: u32, keys: [&str; N]) -> [u64; N] {
    let text = node.read(&format!("sys/fs/cgroup/qemu.slice/{vm}.scope/cpu.stat"));
    keys.map(|key| {
        let line = text.lines().find(|line| line.starts_with(key));
        line.unwrap().split(' ').nth(1).unwrap().parse().unwrap()
    })
}

#[test]
fn a_cpulimit_is_obeyed_and_throttling_is_counted() {
    let node = Node::with([Vm::new(101).vcpus(4).cpu(3.0)]);
    eventually("the guest uses what it wants", || node.vm(101).cpu_used > 2.9);
    assert_eq!(cpu_stat(&node, 101, "throttled_usec"), 0);
    node.write("sys/fs/cgroup/qemu.slice/101.scope/cpu.max", "150000 100000\n");
    eventually("the guest is held at 1.5 cores", || {
        let vm = node.vm(101);
        vm.cpu_limit == Some(1.5) && vm.cpu_used < 1.5
    });
    eventually("1.5 core-seconds were missed", || {
        cpu_stat(&node, 101, "throttled_usec") > 1_500_000
    });
    let [periods, throttled] = cpu_stats(&node, 101, ["nr_periods", "nr_throttled"]);
    assert_eq!(periods, throttled, "it ran into its quota in each period");
    let pressure = node.read("sys/fs/cgroup/qemu.slice/101.scope/cpu.pressure");
    assert!(!pressure.starts_with("some avg10=0.00"), "{pressure}");
}

#[test]
fn a_load_of_one_thread_fills_one_vcpu_only() {
    let vm = Vm::new(101).vcpus(4).cpu(3.0).load(|load| load.threads = Some(1));
    let node = Node::with([vm]);
    eventually("a second of CPU was used", || cpu_stat(&node, 101, "usage_usec") > 1_000_000);
    let cpus = node.monitor(101).get("query-cpus-fast", json!({}));
    let ticks: Vec<u64> = cpus
        .as_array()
        .unwrap()
        .iter()
        .map(|cpu| {
            let task = format!("proc/{}/task/{}/stat", node.vm(101).pid, cpu["thread-id"]);
            let stat = node.read(&task);
            let fields = stat.rsplit(')').next().unwrap().to_owned();
            let field =
                |at: usize| -> u64 { fields.split_whitespace().nth(at).unwrap().parse().unwrap() };
            field(11) + field(12)
        })
        .collect();
    assert!(ticks[0] >= 90, "{ticks:?}");
    // A vCPU that the guest has brought online has run for an instant; it does nothing since.
    assert_eq!(ticks[1..], [5, 5, 5]);
}
