//! Any sequence of edits, copies, moves and starts is played on a prepared VM and on a plain twin. Whenever the twin starts, the prepared
//! VM starts, with the same vCPUs, memory and arguments.
//!
//! There are three exceptions, which the manual names too:
//!
//! 1. The start comes before the agent has seen an edit that needs a repair, as through the API or while the agent is stopped. So the agent
//!    has its turn after each event here.
//! 2. `cores` is set to the ceiling of the running VM or of its next start, which looks like no edit or like Revert. The twin does not get that edit here.
//! 3. A copy is made while the VM runs without our `vcpus`, which the dialog has deleted, or waits for the undo of its CPU options. The
//!    copy can then have other vCPUs. No such copy is made here.

use proptest::prelude::*;

use super::starts::quick_start;
use super::*;
use vm_autoscale_pve::{Hotplug, VmConfig};

const ARGS: [Option<&str>; 5] = [
    None,
    Some("-rtc base=utc"),
    Some("-cpu host,kvm=off"),
    Some("-spice port=1"),
    Some("-machine accel=kvm"),
];
const CPUS: [&str; 4] = ["host", "kvm64", "host,phys-bits=39", "kvm32"];

#[derive(Debug, Clone, Copy)]
enum Event {
    Cores(u32),
    /// The dialog deletes `vcpus` if it equals the cores.
    CoresInTheDialog(u32),
    MemoryGib(u64),
    Args(Option<&'static str>),
    Cpu(&'static str),
    Grow,
    Snapshot,
    Rollback,
    Backup,
    Restore,
    Clone,
    Move {
        cpus: u32,
        address_bits: u32,
    },
    Start,
}

fn event() -> impl Strategy<Value = Event> {
    use proptest::sample::select;
    prop_oneof![
        2 => (1..=12_u32).prop_map(Event::Cores),
        1 => (1..=12_u32).prop_map(Event::CoresInTheDialog),
        2 => select(&[1, 2, 4, 8, 48, 130][..]).prop_map(Event::MemoryGib),
        1 => select(&ARGS[..]).prop_map(Event::Args),
        1 => select(&CPUS[..]).prop_map(Event::Cpu),
        2 => Just(Event::Grow),
        3 => select(&[Event::Snapshot, Event::Rollback, Event::Backup, Event::Restore, Event::Clone][..]),
        2 => (select(&[4, 8, 16][..]), select(&[39, 46][..])).prop_map(|(cpus, address_bits)| Event::Move { cpus, address_bits }),
        4 => Just(Event::Start),
    ]
}

/// One of the two VMs.
struct Played {
    node: Node,
    snapshots: u32,
    backup: Option<String>,
}

impl Played {
    fn new(node: Node) -> Self {
        Self {
            node,
            snapshots: 0,
            backup: None,
        }
    }

    fn play(&mut self, event: Event) {
        let node = &mut self.node;
        match event {
            Event::Cores(cores) => assert!(node.qm(&format!("cores={cores}"))),
            Event::CoresInTheDialog(cores) => assert!(node.qm(&format!("cores={cores} vcpus="))),
            Event::MemoryGib(gib) => assert!(node.qm(&format!("memory={}", gib * 1024))),
            Event::Args(args) => node.set_args(args),
            Event::Cpu(cpu) => {
                let mut lines = node.guest().lines;
                lines.set_pending("cpu", Some(cpu));
                node.put(&lines.text());
            }
            Event::Snapshot => {
                self.snapshots += 1;
                node.snapshot(&format!("s{}", self.snapshots));
            }
            Event::Rollback if self.snapshots > 0 => {
                node.roll_back(&format!("s{}", self.snapshots))
            }
            Event::Backup => self.backup = Some(node.backup()),
            Event::Restore if let Some(backup) = &self.backup => {
                node.restore(backup);
                self.snapshots = 0;
            }
            Event::Clone => {
                node.clone_elsewhere();
                self.snapshots = 0;
            }
            Event::Move { cpus, address_bits } => node.move_to(cpus, address_bits),
            Event::Grow | Event::Rollback | Event::Restore | Event::Start => {}
        }
    }
}

fn hardware(config: &VmConfig) -> (u32, Mib, &[String]) {
    (config.plugged_vcpus(), config.memory, config.args.words())
}

fn check(events: &[Event]) -> Result<(), TestCaseError> {
    let mut ours = Played::new(quick_start(""));
    let mut twin = Played::new(quick_start(""));
    ours.node.settle();
    for event in events.iter().copied().chain([Event::Start]) {
        let config = ours.node.guest().config;
        let next = config.next();
        let is_ceiling = |cores| {
            [&config, next]
                .iter()
                .any(|it| it.hotplug.contains(&Hotplug::Cpu) && it.cores == cores)
        };
        if matches!(event, Event::Cores(cores) if is_ceiling(cores)) {
            continue;
        }
        let is_copy = matches!(event, Event::Snapshot | Event::Backup | Event::Clone);
        let is_undone =
            config.hotplug.contains(&Hotplug::Cpu) && !next.hotplug.contains(&Hotplug::Cpu);
        let lacks_vcpus = config.hotplug.contains(&Hotplug::Cpu) && config.vcpus.is_none();
        if is_copy && (is_undone || lacks_vcpus) {
            continue;
        }
        match event {
            Event::Grow if config.plugged_vcpus() < config.cores.min(next.cores) => {
                ours.node
                    .scale(&format!("vcpus={}", config.cores.min(next.cores)));
            }
            Event::Start if twin.node.starts() => {
                let text = ours.node.guest().text;
                prop_assert!(ours.node.starts(), "{text}");
                ours.node.power_cycle();
                twin.node.power_cycle();
                let [has, wanted] = [&ours, &twin].map(|it| it.node.guest().config);
                prop_assert_eq!(hardware(&has), hardware(&wanted), "{}", text);
            }
            _ => {}
        }
        ours.play(event);
        twin.play(event);
        ours.node.settle();
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn whenever_the_plain_twin_starts_the_prepared_vm_starts_with_its_hardware(events in prop::collection::vec(event(), 1..12)) {
        check(&events)?;
    }
}
