//! The promise of the answer about failover: after "yes" or "with the agent", a node fails and nothing is killed.
//!
//! All guests of the failed node come to this one, which has hardly more memory than the answer demands.

use fastrand::Rng;
use vm_autoscale_decide::failover::{failover, least_size};
use vm_autoscale_model::failover::{
    Boot, ClusterFacts, FailoverAnswer, GuestFacts, HaRules, NodeFacts, NodeSize, Usage,
};
use vm_autoscale_model::{GuestKind, Mib, VmSettings};
use vm_autoscale_pve::VmConfig;

use crate::agent::Agent;
use crate::day::{Begins, Command, Day, Event, Guest, OWN_USE, What, time};
use crate::generate::{RESERVE, STATED_SPEED};
use crate::world::{Vm, WATERMARK, World, node, other_node, vm_id};

/// The seconds after the failure in which the caches of the new guests fill, and all rises end.
const WATCHED: u32 = 2400;

/// A day on which the other node fails.
#[derive(Debug)]
pub struct Loss {
    pub day: Day,
    /// The answer before the failure.
    pub answer: FailoverAnswer,
    at: u32,
}

impl Loss {
    /// The day of `seed`.
    pub fn draw(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        // In the hour in which the agent only watches a new guest, or after it.
        let at = if rng.u32(..4) == 0 {
            rng.u32(900..3000)
        } else {
            rng.u32(4500..6000)
        };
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
            is_packed: true,
            memory: 0,
            guests,
            caches_fill_at: if at < 3600 { 0 } else { 3700 },
            cache_speed: rng.i64(20..=60),
            events,
            last_commands: [Command::Release, Command::Undo],
        };
        let wanted = if rng.u32(..5) == 0 {
            FailoverAnswer::Yes
        } else {
            FailoverAnswer::WithAgent
        };
        let at_midnight: i64 = World::new(&day).vms.iter().map(Vm::resident).sum();
        let mut sizes = (OWN_USE + RESERVE + at_midnight..).step_by(256);
        day.memory = sizes
            .find(|memory| answer(&day, *memory) <= wanted)
            .unwrap();
        Self {
            answer: answer(&day, day.memory),
            day,
            at,
        }
    }

    /// Whether a guest of the failed node has lent memory, which only an agent gives back.
    pub fn has_loans(&self) -> bool {
        self.day.guests.iter().any(has_lent)
    }

    /// Runs the day with the agent or without it. Returns the first damage, with the agent's actions since the failure.
    pub fn damage(&self, with_agent: bool) -> Option<String> {
        let (mut world, mut agent) = (World::new(&self.day), Agent::new());
        while world.now < self.at + WATCHED {
            world.step();
            let inside = world
                .harms
                .first()
                .map(|(vm, harm)| format!("VM {vm}: {harm:?}"));
            let by_host = world
                .kill_if_overfull()
                .map(|vm| format!("the host killed VM {vm}"));
            if let Some(damage) = inside.or(by_host) {
                let actions = agent.log.iter().filter(|(at, _)| at + 60 >= self.at);
                let actions = actions.map(|(at, action)| format!("  {} {action}\n", time(*at)));
                return Some(format!(
                    "{} {damage}\n{}",
                    time(world.now),
                    String::from_iter(actions)
                ));
            }
            if with_agent {
                agent.step(&mut world);
            }
        }
        assert!(world.vms.iter().all(|vm| vm.qemu.is_some()), "{}", self.day);
        None
    }
}

fn has_lent(guest: &Guest) -> bool {
    matches!(
        guest.begins,
        Begins::Elsewhere {
            reduced_to: Some(_)
        }
    )
}

/// A guest, and its rise around the failure `at`.
fn guest(rng: &mut Rng, id: u32, is_elsewhere: bool, at: u32) -> (Guest, Option<Event>) {
    let memory = rng.choice([4096, 8192, 8192, 8192, 16384]).unwrap();
    let (is_windows, is_managed) = (rng.u32(..10) == 0, rng.u32(..8) > 0);
    let base = rng.i64(500..=memory * 2 / 5);
    let rise = (rng.u32(..3) == 0).then(|| Event {
        at: match is_elsewhere {
            true => at + rng.u32(150..600),
            false => at - 200 + rng.u32(..600),
        },
        what: What::Rise {
            vm: id,
            mib: rng.i64(256..=memory * 2 / 5),
            speed: rng.i64(25..=STATED_SPEED),
            lasts: rng.u32(60..900),
        },
    });
    let lends = is_managed && rng.u32(..3) == 0;
    let guest = Guest {
        id,
        memory,
        balloon: None,
        cores: 2,
        tag: is_managed.then_some("autoscale"),
        is_windows,
        reports_stalls: !is_windows && rng.bool(),
        onlines_modules: true,
        has_ha: true,
        base,
        files: rng.choice([memory / 2, memory * 2, memory * 2]).unwrap(),
        begins: match is_elsewhere {
            true => Begins::Elsewhere {
                reduced_to: lends.then_some(base + Guest::kernel(memory) + 1024),
            },
            false => Begins::Running,
        },
    };
    (guest, rise)
}

/// The answer for the loss of the other node, if this one has `memory`. The peaks are those of the day.
fn answer(day: &Day, memory: i64) -> FailoverAnswer {
    let mib = |size: i64| Mib(size as u64);
    let node_facts = |name| NodeFacts {
        name,
        online: true,
        in_maintenance: false,
        votes: 1,
        size: Some(NodeSize {
            cpus: 64,
            memory: mib(memory),
            for_guests: mib(memory - OWN_USE - RESERVE),
            used: Usage::default(),
        }),
        agent: Ok(String::new()),
    };
    let guest_facts = |guest: &Guest| {
        let rises = day.events.iter().map(|event| match event.what {
            What::Rise { vm, mib, .. } if vm == guest.id => mib,
            _ => 0,
        });
        let peak = mib(Guest::kernel(guest.memory) + WATERMARK + guest.base + rises.sum::<i64>());
        let (size, owner) = (
            mib(guest.memory),
            VmConfig::parse(&guest.config()).owner_settings(),
        );
        GuestFacts {
            id: vm_id(guest.id),
            kind: GuestKind::Qemu,
            node: if guest.begins == Begins::Running {
                node()
            } else {
                other_node()
            },
            size,
            next_size: size,
            starts_reduced: has_lent(guest),
            boot: if guest.is_windows {
                Boot::Sudden(size)
            } else {
                Boot::Gradual
            },
            least_cpus: guest.cores,
            scheduled: Usage::default(),
            managed: guest.tag.is_some(),
            peak: Some(peak),
            least: least_size(&VmSettings::default(), &owner, peak),
            ha: Some(HaRules::default()),
        }
    };
    let facts = ClusterFacts {
        // A quorum device has the third vote.
        needed_votes: 1,
        nodes: [node(), other_node()].map(node_facts).into(),
        guests: day.guests.iter().map(guest_facts).collect(),
        ..ClusterFacts::default()
    };
    failover(&facts).nodes[1].ha.answer
}
