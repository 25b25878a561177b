//! Follows each kind of remedy on a node whose screens show it. Afterwards, the gap is closed or the next step differs.

use std::time::{Duration, Instant};

use vm_autoscale_model::{Amount, GuestKind, Mib, Remedy, Resource};

use crate::support::container::Ct;
use crate::support::{Daemon, Node, Vm, eventually};

const SHOWN_WITHIN: Duration = Duration::from_secs(90);
const BOTH: &str = "cpu: {max: 200%}, memory: {max: 200%}";
const MEMORY: &str = "prepare: true, memory: {max: 200%}";

/// A node whose guest 101 is managed.
struct Scene {
    daemon: Daemon,
    node: Node,
    kind: GuestKind,
    /// What an admin does about a remedy that is not just its command.
    by_hand: Option<fn(&Scene)>,
}

impl Scene {
    fn new(vm: Vm, section: &str) -> Self {
        Self::on(64, [vm], section)
    }

    fn on(gib: u64, vms: impl IntoIterator<Item = Vm>, section: &str) -> Self {
        let node = Node::shaped(|scenario| scenario.node.memory_mib = gib * 1024, vms);
        Self::start(node, GuestKind::Qemu, section)
    }

    fn start(node: Node, kind: GuestKind, section: &str) -> Self {
        node.write_config(&file(section));
        let daemon = node.daemon();
        daemon.await_decisions(2);
        Self { daemon, node, kind, by_hand: None }
    }

    fn run(self, line: &str) -> Self {
        self.shell(line);
        self
    }

    /// Waits for the preparation, and applies it.
    fn power_cycled(self) -> Self {
        eventually("the VM is prepared", || self.node.conf(101).contains("args:"));
        self.run("qm reboot 101")
    }

    fn by_hand(self, by_hand: fn(&Self)) -> Self {
        Self { by_hand: Some(by_hand), ..self }
    }

    fn shell(&self, line: &str) {
        let (program, words) = line.split_once(' ').unwrap();
        let words = words.split(' ');
        let run = if program == "qm" { self.node.qm(words) } else { self.node.agent(words) };
        // 3 says that there is a further step.
        assert!(matches!(run.code, Some(0 | 3)), "{line}: {run:?}");
    }

    fn reload(&self, text: &str) {
        self.node.write_config(text);
        self.daemon.signal(nix::sys::signal::Signal::SIGHUP);
    }

    /// The screens about the guest, without their line breaks.
    fn screens(&self) -> String {
        let screens = ["status", "doctor 101", "explain 101", "report 101"];
        let all = screens.map(|line| self.node.agent(line.split(' ')).stdout).join(" ");
        all.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}

fn file(section: &str) -> String {
    format!("select: {{vms: [101]}}\nvms: {{101: {{{section}}}}}\n")
}

/// A VM of 8 GiB that fills its page cache.
fn neighbour(id: u32) -> Vm {
    Vm::stock(id).memory(8192).load(|load| load.files_mib = 16384.0)
}

fn scene(remedy: &Remedy) -> Scene {
    let vm = Vm::stock(101);
    let busy = Vm::new(101).tags("").cpu(3.0);
    match remedy {
        Remedy::PowerCycle => Scene::new(vm, &format!("prepare: true, {BOTH}")),
        Remedy::AllowPreparation => Scene::new(vm, BOTH)
            .by_hand(|scene| scene.reload(&file(&format!("prepare: true, {BOTH}")))),
        Remedy::Prepare => Scene::new(vm, &format!("mode: recommend, prepare: true, {BOTH}")),
        Remedy::Repair => Scene::new(vm, "cpu: {method: vcpus}"),
        Remedy::Range { .. } => Scene::new(vm.uses_memory(3800.0), "memory: {max: 100%}"),
        Remedy::RaiseMaximum { .. } => {
            Scene::new(vm, "memory: {max: 3GiB}").by_hand(|scene| scene.reload(&file(MEMORY)))
        }
        Remedy::UseCpuLimit => {
            Scene::new(vm.set("ostype", "win11"), "prepare: true, cpu: {max: 4}")
        }
        Remedy::AddUdevRule => {
            let vm = vm.without("agent").cores(4).vcpus(2).set("hotplug", "cpu").cpu(3.0);
            Scene::new(vm, "cpu: {max: 4}").by_hand(|scene| {
                scene.node.behave(101, |guest| guest.onlines_vcpus = true);
                eventually("the guest uses more", || scene.node.vm(101).cpu_used > 2.5);
            })
        }
        Remedy::UseBalloon => Scene::new(vm.guest(|guest| guest.virtio_mem_driver = false), MEMORY)
            .power_cycled()
            .by_hand(|scene| scene.reload(&file("memory: {max: 200%, method: balloon}"))),
        Remedy::LowerCeiling => {
            let vm = vm.memory(32768).balloon(4096).set("shares", 0);
            let vm = vm.set("args", "-global virtio-balloon-pci.deflate-on-oom=on");
            Scene::on(16, [vm], "memory: {max: 32GiB}").by_hand(|scene| {
                scene.shell("qm set 101 --memory 8192");
                scene.shell("qm reboot 101");
            })
        }
        Remedy::ShareMemory => {
            let scene = Scene::on(24, [vm.memory(8192), neighbour(102)], MEMORY).power_cycled();
            scene.reload(&file(MEMORY).replace("[101]", "[101, 102]"));
            scene.by_hand(|scene| {
                let both = file(MEMORY).replace("[101]", "[101, 102]");
                scene.reload(&format!("{both}profiles: {{default: {{memory: {{min: 50%}}}}}}\n"));
            })
        }
        Remedy::EndAutoBallooning { .. } => {
            Scene::on(24, [vm.memory(8192), neighbour(102).balloon(2048)], MEMORY).power_cycled()
        }
        Remedy::FreeMemory => {
            let node = Node::shaped(
                |scenario| {
                    scenario.node.memory_mib = 24 * 1024;
                    Ct::new(201)
                        .set("tags", "")
                        .set("memory", 12288)
                        .uses(0.1, 9000.0)
                        .on(scenario);
                },
                [vm.memory(8192)],
            );
            let scene = Scene::start(node, GuestKind::Qemu, MEMORY).power_cycled();
            scene.by_hand(|scene| scene.node.load_ct(201, |load| load.memory_mib = 100.0.into()))
        }
        Remedy::Apply => Scene::new(busy, "mode: recommend").by_hand(|scene| {
            // The range keeps its remark for as long as the mode stays.
            eventually("the change is made", || scene.node.agent(["apply", "101"]).code == Some(0));
            assert!(scene.node.vm(101).vcpus > 1);
            scene.reload(&file("mode: auto"));
        }),
        Remedy::Resume { .. } => Scene::new(vm, "mode: auto").run("vm-autoscale pause"),
        Remedy::Release => {
            let scene = Scene::new(busy, "mode: auto");
            eventually("the VM grows", || scene.node.vm(101).vcpus > 1);
            scene.reload("select: {vms: []}");
            scene
        }
        Remedy::Manage => Scene::new(vm, "mode: auto").run("vm-autoscale release 101"),
        Remedy::Rightsize => {
            let vm = vm.set("hostpci0", "0000:01:00").set("ostype", "win11").cpu(4.0);
            Scene::new(vm, "cpu: {method: vcpus}")
                .by_hand(|scene| scene.shell("vm-autoscale rightsize 101 --yes"))
        }
        Remedy::UndoRightsize => {
            let node = Node::with_containers([Ct::new(101).set("tags", "").uses(0.1, 100.0)]);
            let scene = Scene::start(node, GuestKind::Lxc, "memory: {method: off}");
            scene.daemon.post("guests/lxc/101/rightsize", &serde_json::json!({"memory": 1024}));
            scene.node.load_ct(101, |load| load.memory_mib = 1800.0.into());
            scene
        }
    }
}

fn follow(remedy: &Remedy) {
    let scene = scene(remedy);
    let command = remedy.command(scene.kind, 101);
    let words = command.clone().unwrap_or_else(|| remedy.sentence(scene.kind, 101)[1..].to_owned());
    // `doctor` and `report` offer other commands that begin with the same words.
    let is_shown = || {
        let screens = scene.screens();
        screens.match_indices(&words).any(|(at, _)| !screens[at + words.len()..].starts_with(" --"))
    };
    let began = Instant::now();
    eventually("a screen shows the remedy", || {
        // The screens of a failure tell more than its time limit.
        assert!(began.elapsed() < SHOWN_WITHIN, "no {words:?} in {}", scene.screens());
        is_shown()
    });
    match (scene.by_hand, command) {
        (Some(by_hand), _) => by_hand(&scene),
        (None, command) => scene.shell(&command.unwrap()),
    }
    eventually(&format!("no screen has {words:?} any more"), || !is_shown());
}

macro_rules! tests {
    ($($name:ident: $remedy:expr,)*) => {$(
        #[test]
        fn $name() {
            follow(&$remedy);
        }
    )*};
}

tests! {
    a_power_cycle: Remedy::PowerCycle,
    allowing_the_preparation: Remedy::AllowPreparation,
    a_preparation: Remedy::Prepare,
    a_repair: Remedy::Repair,
    a_higher_maximum: Remedy::Range { maximums: vec![Amount::Memory(Mib::gib(6))] },
    a_maximum_above_the_size: Remedy::RaiseMaximum { resource: Resource::Memory },
    a_cpu_limit: Remedy::UseCpuLimit,
    a_udev_rule: Remedy::AddUdevRule,
    the_balloon: Remedy::UseBalloon,
    a_lower_ceiling: Remedy::LowerCeiling,
    shared_memory: Remedy::ShareMemory,
    the_end_of_auto_ballooning: Remedy::EndAutoBallooning { vmid: "102".parse().unwrap() },
    less_load_on_the_node: Remedy::FreeMemory,
    applying_the_change: Remedy::Apply,
    resuming: Remedy::Resume { cluster: false },
    a_release: Remedy::Release,
    managing_again: Remedy::Manage,
    a_larger_fixed_size: Remedy::Rightsize,
    undoing_a_cut: Remedy::UndoRightsize,
}
