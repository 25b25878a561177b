//! Turns a snapshot into a plan: [`guest`] makes a proposal for each guest and resource, and [`crate::node`] grants them.

use std::collections::BTreeMap;

use vm_autoscale_model::{Mib, Moment, Plan, Reason, Reclaimed, Resource, Settings, Snapshot};

use crate::guest::learn::hold_methods_moved_by_hand;
use crate::guest::proposal;
use crate::learned::Learned;
use crate::node::full_node::{full_node, memory_capacity};
use crate::node::gaps::gaps;
use crate::node::growth::short_ranges;
use crate::node::live_sizes::live_sizes;
use crate::node::memory::NodeMemory;
use crate::node::{cpu_capacity, memory_rule, vcpus_for_memory};
use crate::{gates, guest};

/// Decides what to change at `now`.
///
/// Returns one verdict for every managed VM and resource. `learned` is updated from the measurements even if nothing is
/// changed. The caller reports the outcome of each change with [`Learned::record_outcome`].
pub fn plan(snapshot: &Snapshot, learned: &mut Learned, settings: &Settings, now: Moment) -> Plan {
    learned.begin(now);
    learned.note_arrivals(snapshot);
    let by_hand = hold_methods_moved_by_hand(snapshot, learned, settings, now);
    let mut memory = NodeMemory::new(snapshot, &settings.host, learned, now);
    let pressure = memory
        .as_ref()
        .map(NodeMemory::pressure)
        .unwrap_or_default();
    let mut proposals = guest::proposals(snapshot, learned, settings, pressure, now);

    let (mut of_cpu, mut of_memory): (Vec<_>, Vec<_>) =
        (proposals.iter_mut()).partition(|p| p.verdict.resource == Resource::Cpu);
    match &mut memory {
        Ok(memory) => memory_rule::apply(&mut of_memory, memory),
        Err(why) => proposal::refuse_all(&mut of_memory, &Reason::Unmeasured { why: why.clone() }),
    }
    let gaps = gaps(&of_memory, memory.as_mut().ok(), snapshot);
    let known = memory.as_ref().ok();
    let capacity = known.map(|memory| memory_capacity(&of_memory, memory, snapshot));
    let short_ranges = known.map_or_else(BTreeMap::new, |memory| {
        short_ranges(&of_memory, memory, snapshot)
    });
    let full = known.and_then(|memory| full_node(&of_memory, memory, snapshot, &settings.host));

    vcpus_for_memory::apply(&mut of_cpu, &of_memory, &short_ranges, snapshot);
    cpu_capacity::apply(&mut of_cpu, snapshot, &settings.host);
    for proposal in &mut of_cpu {
        proposal.test_before_unplugging();
    }

    for proposal in &mut proposals {
        proposal.verdict.target = (proposal.target.as_ref()).map(|(method, to)| method.amount(*to));
        proposal.record_in(learned, now);
    }
    let changes = proposal::changes(&proposals, learned, now);
    let reclaimed = live_sizes(
        (&proposals, &changes),
        known,
        snapshot,
        learned,
        (now, gates::oldest_reading(settings)),
    );
    Plan {
        at: now,
        changes,
        recommended: (proposals.iter_mut())
            .filter_map(|p| Some(*p.recommended.take()?))
            .collect(),
        urgent: proposal::urgent(&proposals, learned, now),
        reclaimed: Reclaimed { gaps, ..reclaimed },
        by_hand,
        memory_committed: known.map_or(Mib::ZERO, |memory| memory.untouched.to_mib()),
        capacity,
        account: memory.and_then(|memory| memory.into_account(short_ranges)),
        full,
        questions: (proposals.iter_mut())
            .filter_map(|p| p.question.take())
            .collect(),
        verdicts: proposals
            .into_iter()
            .filter(|p| p.is_selected)
            .map(|p| p.verdict)
            .collect(),
    }
}
