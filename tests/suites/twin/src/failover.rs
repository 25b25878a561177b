//! The promise of the answer about failover: after "yes" or "yes, with ballooning", a node fails and nothing is killed.
//!
//! All guests of the failed node come to this one, which has hardly more memory than the answer demands.

use fastrand::Rng;
use vm_autoscale_decide::least_size;
use vm_autoscale_failover::failover;
use vm_autoscale_model::failover::{
    Boot, ClusterFacts, FailoverAnswer, GuestFacts, HaRules, NodeFacts, NodeSize, Usage,
};
use vm_autoscale_model::{GuestKind, Mib, VmSettings};
use vm_autoscale_options::VmConfig;

use crate::day::{BalloonSpeed, Begins, Command, Day, Event, Guest, OWN_USE, System, What};
use crate::generate::{RESERVE, cache_speed, rise_speed};
use crate::judge::Findings;
use crate::play::Play;
use crate::world::{Vm, WATERMARK, World, node, other_node, vm_id};

/// The seconds after the failure in which the caches of the new guests fill, and all rises end.
const WATCHED: u32 = 2400;

/// A day on which the other node fails.
#[derive(Debug)]
pub struct Failover {
    pub day: Day,
    /// The answer before the failure.
    pub answer: FailoverAnswer,
    at: u32,
}

impl Failover {
    /// The day of `seed`.
    pub fn draw(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        // In the hour in which the agent only watches a new guest, or after it.
        let at = if rng.u32(..4) == 0 { rng.u32(900..3000) } else { rng.u32(4500..6000) };
        let (here, there) = (rng.u32(2..=8), rng.u32(1..=8));
        let (mut guests, mut events) = (Vec::new(), Vec::new());
        for index in 0..here + there {
            let (guest, rise) = guest(&mut rng, 101 + index, index >= here, at);
            if let Some(place) = index.checked_sub(here) {
                let (at, what) = (at + place, What::Failover { vm: guest.id });
                events.push(Event { at, what });
            }
            guests.push(guest);
            events.extend(rise);
        }
        events.sort_by_key(|event| event.at);
        let mut day = Day {
            seed,
            sizes_fit: false,
            memory: 0,
            swap: 0,
            max_memory: None,
            refills_huge_pages: false,
            balloon: BalloonSpeed::EMULATED,
            guests,
            caches_fill_at: if at < 3600 { 0 } else { 3700 },
            cache_speed: cache_speed(&mut rng),
            events,
            last_commands: [Command::Release, Command::Undo],
        };
        let wanted =
            if rng.u32(..5) == 0 { FailoverAnswer::Yes } else { FailoverAnswer::WithBallooning };
        let at_midnight: i64 = World::new(&day, true).vms.iter().map(Vm::resident).sum();
        let mut facts = facts(&day);
        let sizes = (OWN_USE + RESERVE + at_midnight..).step_by(256);
        let mut answers = sizes.map(|memory| (memory, answer(&mut facts, memory)));
        let (memory, answer) = answers.find(|(_, answer)| *answer <= wanted).unwrap();
        day.memory = memory;
        Self { day, answer, at }
    }

    /// Runs the day with the agent or without it.
    pub fn run(&self, with_agent: bool) -> Findings {
        let mut play = Play::new(&self.day, with_agent);
        play.until(self.at + WATCHED);
        let has_started = |vm: &Vm<'_>| vm.is_here() && vm.runs();
        let has_all = play.world.vms.iter().all(has_started);
        let findings = play.findings();
        assert!(has_all || findings.has_loss(), "{}", self.day);
        findings
    }
}

/// A guest, and its rise around the failure `at`.
fn guest(rng: &mut Rng, id: u32, is_elsewhere: bool, at: u32) -> (Guest, Option<Event>) {
    let memory = rng.choice([4096, 8192, 8192, 8192, 16384]).unwrap();
    let (is_windows, is_managed) = (rng.u32(..10) == 0, rng.u32(..8) > 0);
    let base = rng.i64(500..=memory * 2 / 5);
    let rise = (rng.u32(..3) == 0).then(|| Event {
        at: if is_elsewhere { at + rng.u32(150..600) } else { at - 200 + rng.u32(..600) },
        what: What::Rise {
            vm: id,
            mib: rng.i64(256..=memory * 2 / 5),
            speed: rise_speed(rng),
            lasts: rng.u32(60..900),
        },
    });
    let is_reduced = is_managed && rng.u32(..3) == 0;
    let guest = Guest {
        id,
        memory,
        balloon: None,
        cores: 2,
        tag: is_managed.then_some("autoscale"),
        system: if is_windows { System::Windows } else { System::Linux },
        reports_stalls: !is_windows && rng.bool(),
        onlines_dimms: true,
        deflates_on_oom: false,
        has_ha: true,
        quirk: None,
        plugs: None,
        has_ceiling: false,
        sibling: None,
        listing: None,
        cap: None,
        base,
        files: rng.choice([memory / 2, memory * 2, memory * 2]).unwrap(),
        begins: if is_elsewhere {
            Begins::Elsewhere {
                reduced_to: is_reduced.then_some(base + Guest::kernel(memory) + 1024),
            }
        } else {
            Begins::Running
        },
    };
    (guest, rise)
}

fn mib(size: i64) -> Mib {
    Mib(size as u64)
}

/// The answer for the loss of the other node, if each node has `memory`.
fn answer(facts: &mut ClusterFacts, memory: i64) -> FailoverAnswer {
    for node in &mut facts.nodes {
        node.size = Some(NodeSize {
            cpus: 64,
            memory: mib(memory),
            for_guests: mib(memory - OWN_USE - RESERVE),
            used: Usage::default(),
        });
    }
    failover(facts).nodes[1].ha.answer
}

/// The cluster without the sizes of its nodes. The peaks are those of the day.
fn facts(day: &Day) -> ClusterFacts {
    let node_facts = |name| NodeFacts {
        name,
        online: true,
        in_maintenance: false,
        votes: 1,
        size: None,
        agent: Ok(String::new()),
    };
    let guest_facts = |guest: &Guest| {
        let rises = day.events.iter().map(|event| match event.what {
            What::Rise { vm, mib, .. } if vm == guest.id => mib,
            _ => 0,
        });
        let peak = mib(Guest::kernel(guest.memory) + WATERMARK + guest.base + rises.sum::<i64>());
        let (size, configured) =
            (mib(guest.memory), VmConfig::parse(&guest.config()).configured_options());
        GuestFacts {
            unchecked_on: Default::default(),
            id: vm_id(guest.id),
            kind: GuestKind::Qemu,
            node: if guest.begins == Begins::Running { node() } else { other_node() },
            size,
            next_size: size,
            starts_reduced: guest.has_reduced_file(),
            boot: if guest.is_windows() { Boot::Sudden(size) } else { Boot::Gradual },
            least_cpus: guest.cores,
            resources: Vec::new(),
            makes_room_on: [].into(),
            occupied: None,
            recommended: None,
            scheduled: Usage::default(),
            managed: guest.tag.is_some(),
            peak: Some(peak),
            least: least_size(&VmSettings::default(), &configured, peak),
            ha: Some(HaRules::default()),
        }
    };
    ClusterFacts {
        // A quorum device has the third vote.
        needed_votes: 1,
        nodes: [node(), other_node()].map(node_facts).into(),
        guests: day.guests.iter().map(guest_facts).collect(),
        ..ClusterFacts::default()
    }
}
