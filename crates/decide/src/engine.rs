//! Turns a snapshot into a plan: runs [the five stages](crate) for each guest and resource.

use std::collections::BTreeSet;

use vm_autoscale_model::{
    FileUpdate, Mib, Moment, Plan, Reason, Resource, Settings, Snapshot, VmId,
};

use crate::action::{self, Report};
use crate::guest::learn::hold_methods_moved_by_hand;
use crate::learned::Learned;
use crate::node::full_node::{full_node, memory_capacity};
use crate::node::gaps::gaps;
use crate::node::grant::{self, Grant};
use crate::node::growth::counts_on;
use crate::node::live_sizes::{live_guests, live_sizes, watched};
use crate::node::memory::NodeMemory;
use crate::node::safeguards::safeguards;
use crate::node::upkeep::upkeep;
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
    let pressure = memory.as_ref().map(NodeMemory::pressure).unwrap_or_default();

    // What was measured, what each guest needs, and what it may have.
    let proposals = guest::proposals(snapshot, learned, settings, pressure, now);

    // What the node grants. Memory comes first, because the vCPUs of a guest can follow it.
    let mut grants: Vec<_> = proposals.into_iter().map(Grant::new).collect();
    let (mut of_cpu, mut of_memory): (Vec<_>, Vec<_>) =
        grants.iter_mut().partition(|g| g.standing().resource == Resource::Cpu);
    match &mut memory {
        Ok(memory) => memory_rule::apply(&mut of_memory, memory),
        Err(why) => grant::refuse_all(&mut of_memory, &Reason::Unmeasured { why: why.clone() }),
    }
    let gaps = gaps(&of_memory, memory.as_mut().ok(), snapshot);
    let known = memory.as_ref().ok();
    let capacity = known.map(|memory| memory_capacity(&of_memory, memory, snapshot));
    let counts_on = known
        .map(|memory| counts_on(&of_memory, memory, snapshot, &settings.host))
        .unwrap_or_default();
    let full = known.and_then(|memory| full_node(&of_memory, memory, snapshot, &settings.host));

    vcpus_for_memory::apply(&mut of_cpu, &of_memory, &counts_on.managed, snapshot, learned);
    cpu_capacity::apply(&mut of_cpu, snapshot, &settings.host);
    for grant in &mut of_cpu {
        grant.test_before_unplugging();
    }

    // What is done.
    for grant in &grants {
        action::remember(grant, learned, now);
    }
    let mut changes = Vec::new();
    let mut urgent = BTreeSet::new();
    for action in action::actions(&grants, learned, now) {
        if action.is_urgent {
            urgent.insert((action.change.vm, action.change.method.resource()));
        }
        changes.push(action.change);
    }
    let guests = live_guests(&grants, snapshot, gates::oldest_reading(settings), now);
    let live = live_sizes(&guests, learned, now);
    let watched = watched(&guests);
    let safeguards = safeguards(&grants, &guests, &live, known, snapshot, learned, now);
    let is_running_out = known.is_some_and(|memory| memory.pressure().is_running_out);
    let mut upkeep = upkeep(&grants, &guests, &changes, is_running_out, snapshot, learned, now);
    if snapshot.cluster.pause.is_some() {
        let restore = |vm: &VmId| (*vm, FileUpdate::RestoreBalloon);
        upkeep.file_updates.extend(safeguards.needs_auto_ballooning.iter().map(restore));
    }
    let report = Report::new(grants);
    Plan {
        at: now,
        changes,
        recommended: report.recommended,
        urgent,
        live,
        watched,
        gaps,
        upkeep,
        safeguards,
        by_hand,
        memory_committed: known.map_or(Mib::ZERO, |memory| memory.untouched.to_mib()),
        capacity,
        account: memory.and_then(|memory| memory.into_account(counts_on)),
        full,
        questions: report.questions,
        verdicts: report.verdicts,
    }
}
