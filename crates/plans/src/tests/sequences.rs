//! Any sequence of edits, copies, moves and starts is played on a prepared VM and on a plain twin. Whenever the twin starts, the prepared
//! VM starts, with the same vCPUs, memory and arguments. That holds with the agent stopped too, and with each start right after its edit.
//!
//! In three cases, which the manual names too, the agent must have its turn before the start:
//!
//! 1. The VM has got more `cores` than it has slots.
//! 2. A scaled VM has lost the pending value of its `vcpus`, by Revert, a rollback, a clone or a restore.
//! 3. The virtio-mem device no longer fits: the VM has got more than ten times its memory, or a CPU with few address bits.

use proptest::prelude::*;

use super::starts::quick_start;
use super::*;
use vm_autoscale_options::VmConfig;

const ARGS: [Option<&str>; 5] = [
    None,
    Some("-rtc base=utc"),
    Some("-cpu host,kvm=off"),
    Some("-spice port=1"),
    Some("-machine accel=kvm"),
];
const CPUS: [&str; 5] = ["host", "kvm64", "host,hidden=1", "host,phys-bits=39", "kvm32"];

#[derive(Debug, Clone, Copy)]
enum Event {
    Cores(u32),
    /// The dialog deletes `vcpus` if it equals the cores.
    CoresInTheDialog(u32),
    Sockets(u32),
    MemoryGib(u64),
    Args(Option<&'static str>),
    Cpu(&'static str),
    /// The agent, while it still runs, gives the VM this many vCPUs.
    Scale(u32),
    Revert,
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
        2 => (1..=20_u32).prop_map(Event::Cores),
        1 => (1..=12_u32).prop_map(Event::CoresInTheDialog),
        1 => (1..=2_u32).prop_map(Event::Sockets),
        2 => select(&[1, 2, 4, 8, 32, 130][..]).prop_map(Event::MemoryGib),
        1 => select(&ARGS[..]).prop_map(Event::Args),
        1 => select(&CPUS[..]).prop_map(Event::Cpu),
        3 => (1..=6_u32).prop_map(Event::Scale),
        3 => select(&[Event::Revert, Event::Snapshot, Event::Rollback, Event::Backup, Event::Restore, Event::Clone][..]),
        2 => (select(&[4, 8, 32][..]), select(&[39, 46][..])).prop_map(|(cpus, address_bits)| Event::Move { cpus, address_bits }),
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
        Self { node, snapshots: 0, backup: None }
    }

    fn play(&mut self, event: Event) {
        let node = &mut self.node;
        match event {
            Event::Cores(cores) => assert!(node.qm(&format!("cores={cores}"))),
            Event::CoresInTheDialog(cores) => assert!(node.qm(&format!("cores={cores} vcpus="))),
            Event::Sockets(sockets) => assert!(node.qm(&format!("sockets={sockets}"))),
            Event::MemoryGib(gib) => assert!(node.qm(&format!("memory={}", gib * 1024))),
            Event::Args(args) => node.set_args(args),
            Event::Cpu(cpu) => {
                let mut lines = node.guest().lines;
                lines.set_pending("cpu", Some(cpu));
                node.put(&lines.text());
            }
            Event::Revert => node.revert(),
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
            Event::Scale(_) | Event::Rollback | Event::Restore | Event::Start => {}
        }
    }
}

fn hardware(config: &VmConfig) -> (u32, Mib, &[String]) {
    (config.plugged_vcpus(), config.memory, config.args.words())
}

/// Whether the next start of `node` is one of the three exceptions. No admin sets `vcpus` here.
fn needs_agent(node: &Node) -> bool {
    let next = node.next();
    let lacks_slots = next.vcpu_slots.is_some_and(|slots| next.all_cores() > slots.count());
    let is_unusual = next.memory > Mib::gib(40) || next.cpu_model.as_deref() == Some("kvm32");
    lacks_slots || next.vcpus.is_some() || next.virtio_mem.is_some() && is_unusual
}

/// Plays the `events`. The agent has its turn after those that are marked.
fn check(events: &[(Event, bool)]) -> Result<(), TestCaseError> {
    let mut ours = Played::new(quick_start(""));
    let mut twin = Played::new(quick_start(""));
    ours.node.settle();
    for (event, has_turn) in events.iter().copied().chain([(Event::Start, false)]) {
        let config = ours.node.guest().config;
        // Only its notes name the size of a reduced copy, and they raise nothing in a cluster that does not know its source.
        if matches!(event, Event::Clone | Event::Restore | Event::Rollback)
            && is_reduced_copy(&ours, event)
        {
            continue;
        }
        match event {
            Event::Scale(count)
                if config.has_vcpu_hotplug()
                    && count <= config.most_vcpus().min(config.next().most_vcpus()) =>
            {
                ours.node.settle();
                ours.node.scale(&format!("vcpus={count}"));
            }
            Event::Start if twin.node.starts() => {
                if needs_agent(&ours.node) {
                    ours.node.settle();
                }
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
        if has_turn {
            ours.node.settle();
        }
    }
    Ok(())
}

/// Whether `event` makes a copy with no more vCPUs than cores, in a cluster that has no record of that reduction.
fn is_reduced_copy(played: &Played, event: Event) -> bool {
    let copy = match event {
        Event::Clone => played.node.backup(),
        Event::Restore if played.node.guest().baseline.is_none() => {
            played.backup.clone().unwrap_or_default()
        }
        _ => return false,
    };
    let copy = VmConfig::parse(&copy);
    copy.vcpus.is_some_and(|vcpus| vcpus < copy.all_cores())
}

fn events(has_turn: impl Strategy<Value = bool>) -> impl Strategy<Value = Vec<(Event, bool)>> {
    prop::collection::vec((event(), has_turn), 1..12)
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn whenever_the_plain_twin_starts_the_prepared_vm_starts_with_its_hardware(events in events(any::<bool>())) {
        check(&events)?;
    }

    #[test]
    fn that_holds_with_the_agent_stopped(events in events(Just(false))) {
        check(&events)?;
    }

    #[test]
    fn that_holds_with_each_start_right_after_its_edit(edits in events(Just(false))) {
        let events: Vec<_> = edits.into_iter().flat_map(|edit| [edit, (Event::Start, true)]).collect();
        check(&events)?;
    }
}
