//! Tests of containers on a real kernel: the agent runs inside a Linux guest, on control groups of that kernel.
//!
//! `pct` is the simulated one, which writes the same files in the same order. All else is real: the effect of a limit, the
//! shortage of programs, and the counters of the kernel.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::{PATIENCE, support};
use support::guest::{Serial, Turn, turn};
use support::{Node, Vm, eventually_within, pause};

/// The agent decides every second and gives back without watching first.
const CONFIG: &str = "check_interval: 1s
profiles:
  default:
    watch_first: 0s
    hand_hold: 0s
    cooldown: {up: 1s, down: 3s}
    policy: threshold
    threshold: {stabilization: {down: 3s}}
    memory: {min: 128MiB, max: 2GiB, low: 50%}
vms:
  202: {policy: adaptive, memory: {min: 256MiB}}
  203: {cpu: {method: cpulimit, min: 0.5}}
  207: {mode: recommend, policy: adaptive, cpu: {max: 2}, memory: {method: off}}
host: {reserve_memory: 64MiB, max_memory: 100%, max_cpu: 100%}
";

/// A guest with the agent in it.
struct Testbed {
    _node: Node,
    serial: Serial,
    _turn: Turn,
    _dir: support::Scratch,
}

impl Testbed {
    /// Boots it, with containers of these sizes in MiB.
    fn with(containers: &[(u32, u64)]) -> Self {
        let dir = support::Scratch::new();
        let mut turn = turn();
        turn.spec.initrd = with_agent(&turn.spec.initrd, dir.path());
        let vm = Vm::new(101).cores(2).vcpus(2).memory(3072);
        let vm = vm.without("hotplug").without("numa").without("balloon");
        let node = Node::with([vm.real(&turn)]);
        let mut serial = Serial::connect(&node.path("run/qemu-server/101.serial0"));
        let list = containers.iter().map(|(id, mib)| format!(" {id}:{mib}"));
        serial.run(&format!("node-up{}", list.collect::<String>()));
        Self { _node: node, serial, _turn: turn, _dir: dir }
    }

    /// Starts the agent.
    fn agent(&mut self) {
        let config = CONFIG.replace('\n', "\\n");
        let file = "/node/etc/vm-autoscale/config.yaml";
        self.serial.run(&format!("printf %b '{config}' > {file}; chmod 640 {file}"));
        self.serial.run("vm-autoscale --root /node run > /tmp/agent 2>&1 &");
    }

    /// A number in a file of a container's control group; the first of the line that begins with `key`, if one is given.
    fn number(&mut self, ct: u32, file: &str, key: &str) -> u64 {
        let path = format!("/node/sys/fs/cgroup/lxc/{ct}/{file}");
        match key {
            "" => self.serial.number(&format!("cat {path}")),
            key => self.serial.number(&format!("awk '$1 == \"{key}\" {{print $2}}' {path}")),
        }
    }

    /// The size to which the soft limit belongs, in MiB.
    fn limit(&mut self, ct: u32) -> u64 {
        self.number(ct, "memory.high", "") / (1016 << 10)
    }

    fn oom_kills(&mut self, ct: u32) -> u64 {
        self.number(ct, "memory.events", "oom_kill")
    }

    #[track_caller]
    fn eventually(&mut self, what: &str, mut is_so: impl FnMut(&mut Self) -> bool) {
        let until = Instant::now() + PATIENCE;
        while !is_so(self) {
            assert!(Instant::now() < until, "not yet: {what}\n{}", self.log());
            pause(Duration::from_secs(1));
        }
    }

    /// Lets a container read so many MiB of the disk again and again.
    fn reads(&mut self, ct: u32, mib: u32) {
        // The kernel drops the cache of a disk that no process holds open.
        let reads = format!(
            "exec 3</dev/vda; while :; do dd if=/dev/vda of=/dev/null bs=1M count={mib}; done"
        );
        self.serial.run(&format!("inside {ct} sh -c '{reads}' >/dev/null 2>&1 &"));
    }

    /// The end of the agent's log, for a test that failed.
    fn log(&mut self) -> String {
        self.serial.run("tail -n 30 /tmp/agent")
    }
}

/// The guest's initial file system with the agent, the simulated `pct` and their libraries.
#[allow(clippy::disallowed_methods, reason = "a test waits for a program that ends at once")]
fn with_agent(initrd: &Path, dir: &Path) -> PathBuf {
    let root = dir.join("root");
    fs::create_dir_all(root.join("bin")).unwrap();
    let programs = [crate::support::programs::agent(), crate::support::programs::simulator()];
    let mut libraries = BTreeSet::new();
    for program in &programs {
        let name = program.file_name().unwrap();
        run(Command::new("strip").args(["-o"]).arg(root.join("bin").join(name)).arg(program));
        let text = Command::new("ldd").arg(program).output().unwrap();
        let text = String::from_utf8(text.stdout).unwrap();
        let paths = text.split_whitespace().filter(|word| word.starts_with('/'));
        libraries.extend(paths.map(str::to_owned));
    }
    for library in libraries {
        let copy = root.join(&library[1..]);
        fs::create_dir_all(copy.parent().unwrap()).unwrap();
        fs::copy(&library, copy).unwrap();
    }
    for script in ["node-up", "inside"] {
        let source = crate::support::repository().join("tests/models/guest_image");
        let copy = root.join("bin").join(script);
        fs::copy(source.join(script), &copy).unwrap();
        fs::set_permissions(copy, fs::Permissions::from_mode(0o755)).unwrap();
    }
    // The kernel unpacks archives that follow each other one by one.
    let both = dir.join("initrd");
    fs::copy(initrd, &both).unwrap();
    let archive = format!("find . | cpio -o -H newc --quiet >> '{}'", both.display());
    run(Command::new("sh").arg("-c").arg(archive).current_dir(&root));
    both
}

fn run(command: &mut Command) {
    let status = command.stdin(Stdio::null()).status().unwrap();
    assert!(status.success(), "{command:?}");
}

/// Ends all programs of a container.
fn end(testbed: &mut Testbed, ct: u32) {
    let kill = format!("echo 1 >/node/sys/fs/cgroup/lxc/{ct}/ns/cgroup.kill");
    testbed.serial.run(&kill);
}

/// A program takes 25 MB a second. The agent decides each second, and a container of 512 MiB has 50 MiB above the threshold:
/// a program that takes them faster waits in the gap below the hard limit.
fn memory_grows_ahead_of_a_program_that_takes_it(testbed: &mut Testbed) {
    // As a container of Docker in this one.
    let nested = "ns/docker/x";
    testbed.serial.run(&format!("mkdir -p /node/sys/fs/cgroup/lxc/200/{nested}"));
    testbed.serial.run(&format!("GROUP={nested} inside 200 hog 700 25 >/tmp/hog 2>&1 &"));
    testbed.eventually("the program has all that it wants", |s| {
        assert_eq!(s.oom_kills(200), 0, "{}", s.log());
        s.serial.run("cat /tmp/hog") == "has 700 MiB"
    });
    testbed.eventually("the configuration says what the kernel has", |s| {
        let conf = s.serial.run("cat /node/etc/pve/local/lxc/200.conf");
        let limit = s.limit(200);
        limit > 700 && conf.contains(&format!("memory: {limit}"))
    });
    testbed.eventually("the hard limit has its gap", |s| {
        s.number(200, "memory.max", "") >> 20 == s.limit(200) + 128
    });
    end(testbed, 200);
}

/// Idle memory is taken in steps. A tmpfs is need, although Proxmox VE counts it as cache.
fn a_full_tmpfs_stays_with_its_container(testbed: &mut Testbed) {
    testbed.eventually("memory was taken", |s| s.limit(201) < 1300);
    for _ in 0..10 {
        pause(Duration::from_secs(1));
        assert!(testbed.limit(201) > 400 + 500, "{}", testbed.log());
    }
    testbed.eventually("the hard limit is the configured size", |s| {
        s.number(201, "memory.max", "") == 1600 << 20
    });
    assert_eq!(testbed.oom_kills(201), 0, "{}", testbed.log());
    end(testbed, 201);
}

/// A container that reads 400 MiB again and again waits for memory, but its programs need 2 MiB.
fn a_container_that_waits_for_its_files_keeps_its_size(testbed: &mut Testbed) {
    let scanned = "awk '$1 == \"pgscan_kswapd\" {print $2}' /proc/vmstat";
    let before = testbed.serial.number(scanned);
    testbed.reads(202, 400);
    testbed.eventually("the kernel reads dropped files again", |s| {
        s.number(202, "memory.stat", "workingset_refault_file") > 1000
    });
    // The gauge reports pressure after five seconds of paging.
    pause(Duration::from_secs(10));
    assert_eq!(testbed.limit(202), 256);
    assert_eq!(testbed.serial.number(scanned), before, "kswapd works only for the node");
    end(testbed, 202);
}

fn a_cpu_limit_follows_the_load_and_is_released(testbed: &mut Testbed) {
    let cpu_limit = |s: &mut Testbed| s.serial.run("cat /node/sys/fs/cgroup/lxc/203/cpu.max");
    testbed.eventually("an idle one gets little", |s| cpu_limit(s) == "50000 100000");
    testbed.serial.run("inside 203 burn &");
    testbed.serial.run("inside 203 burn &");
    testbed.eventually("a busy one gets more than a CPU", |s| {
        let cpu_limit = cpu_limit(s);
        let most = cpu_limit.split(' ').next().unwrap_or_default();
        most == "max" || most.parse().is_ok_and(|most: u64| most > 100_000)
    });
    end(testbed, 203);
    testbed.serial.run("vm-autoscale --root /node release 203");
    assert_eq!(cpu_limit(testbed), "max 100000", "it had none before");
}

/// One busy thread waits under a limit of 0.1 cores. Without its throttled time, the policy would guess 0.4 cores. The test
/// reads the wanted size, because the node can have less capacity than that.
fn the_throttled_time_shows_the_need_of_a_container(testbed: &mut Testbed) {
    let wanted = "vm-autoscale --root /node explain 207 --output-format json-pretty | grep -m1 '\"wanted\"' | tr -dc 0-9.; echo";
    testbed.eventually("the policy wants a whole CPU", |s| {
        let cores = s.serial.run(wanted).parse::<f64>();
        cores.is_ok_and(|cores| cores >= 1.0)
    });
    end(testbed, 207);
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn the_agent_gives_containers_of_a_real_kernel_what_they_need() {
    let containers = [(200, 512), (201, 1600), (202, 256), (203, 256), (207, 256)];
    let mut testbed = Testbed::with(&containers);
    testbed.serial.run("inside 201 dd if=/dev/zero of=/ram/file bs=1M count=400");
    testbed.serial.run("/node/usr/sbin/pct set 207 --cpulimit 0.1");
    testbed.serial.run("inside 207 burn &");
    testbed.agent();
    testbed.eventually("the agent watches", |s| !s.log().is_empty());
    the_throttled_time_shows_the_need_of_a_container(&mut testbed);
    a_full_tmpfs_stays_with_its_container(&mut testbed);
    memory_grows_ahead_of_a_program_that_takes_it(&mut testbed);
    a_container_that_waits_for_its_files_keeps_its_size(&mut testbed);
    a_cpu_limit_follows_the_load_and_is_released(&mut testbed);
}

#[test]
#[ignore = "needs QEMU, busybox, cpio and a kernel in target/guest"]
fn random_shrinks_kill_no_process() {
    let seed = support::seed();
    let times: u32 = std::env::var("VM_AUTOSCALE_SHRINKS").map_or(10, |text| text.parse().unwrap());
    let containers: Vec<(u32, u64)> = (200..250).map(|id| (id, 96)).collect();
    let mut testbed = Testbed::with(&containers);
    for (id, _) in &containers {
        // Between 10 and 34 MiB of processes, every third with a tmpfs and every fourth with files besides.
        let mib = 10 + id % 25;
        testbed.serial.run(&format!("inside {id} hog {mib} 100 >/tmp/hog{id} &"));
        if id % 3 == 0 {
            let file = format!("of=/ram/{id} bs=1M count=20");
            testbed.serial.run(&format!("inside {id} dd if=/dev/zero {file}"));
        }
        if id % 4 == 0 {
            let reads = "exec 3</dev/vda; while :; do dd if=/dev/vda of=/dev/null bs=1M count=15; sleep 5; done";
            testbed.serial.run(&format!("inside {id} sh -c '{reads}' >/dev/null 2>&1 &"));
        }
    }
    testbed.eventually("all programs have their memory", |s| {
        s.serial.number("cat /tmp/hog* | grep -c has") == containers.len() as u64
    });
    let random = format!("--containers 200-249 --times {times} --seed {seed}");
    testbed.serial.run(&format!("pve-sim shrinks --root /node {random} >/tmp/shrinks 2>&1 &"));
    let all = format!("shrinks {}", times as usize * containers.len());
    // The limit only ends a test that hangs. In a campaign, the emulated guest shares the machine with many nodes.
    let time_limit = Duration::from_secs(450) * times;
    eventually_within(time_limit, "all shrinks are done", || {
        pause(Duration::from_secs(2));
        testbed.serial.run("cat /tmp/shrinks").contains(&all)
    });
    let output = testbed.serial.run("cat /tmp/shrinks");
    eprintln!("{output}");
    for (id, _) in &containers {
        assert_eq!(testbed.oom_kills(*id), 0, "CT {id}");
    }
    assert!(output.contains(" other 0"));
    assert!(!output.contains("applied 0") && !output.contains("undone 0"));
    // The same without the agent's care: the kernel kills within a second.
    let below = "echo 5M >/node/sys/fs/cgroup/lxc/200/memory.max; sleep 2";
    testbed.serial.run(below);
    assert!(testbed.oom_kills(200) > 0, "a shrink below the need kills");
}
