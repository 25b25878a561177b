//! Makes the report of this node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::assess::Assessor;
use super::guest_agents::add_needs;
use super::node::NodeFacts;
use super::past::Sources;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{clock, pools};
use vm_autoscale_model::report::{GuestNeed, NeedReport};
use vm_autoscale_model::{NodeName, Power, Settings, VmId};
use vm_autoscale_observe::{GuestReading, LocalGuest, Survey};
use vm_autoscale_pve::guest_agent::GuestAgents;
use vm_autoscale_pve::{CommandLimits, Pvesh, VmList, node_name};

/// The time over which the present CPU usage is measured.
const PRESENT: Duration = Duration::from_secs(1);
/// The number of guests whose past a command reads at the same time. Each can need a `pvesh` process.
const AT_A_TIME: usize = 8;

/// Reads `guests` and their past. It needs no daemon. `progress` gets the number of finished guests. The guest agents of
/// `by_guest_agent` may be asked.
pub async fn this_node(
    layout: &Layout,
    node: &NodeName,
    settings: Arc<Settings>,
    guests: Vec<LocalGuest>,
    managed: &BTreeSet<VmId>,
    by_guest_agent: &BTreeSet<VmId>,
    progress: impl Fn(usize),
) -> NeedReport {
    let mut survey = Survey::default();
    let mut readings = survey.read(layout, guests.clone()).await;
    if readings.iter().any(|reading| reading.power == Power::Running) {
        sleep(PRESENT).await;
        let first = std::mem::replace(&mut readings, survey.read(layout, guests).await);
        // On a busy node, a monitor can miss one of the two exchanges.
        for failed in readings.iter_mut().filter(|it| it.memory_need.is_err()) {
            let same = first.iter().find(|it| it.guest.id == failed.guest.id);
            if let Some(known) = same.filter(|it| it.memory_need.is_ok()) {
                failed.memory = known.memory;
                failed.memory_need = known.memory_need.clone();
            }
        }
    }
    let agents = GuestAgents::new(layout.clone(), node.clone());
    add_needs(&agents, by_guest_agent, &mut readings).await;
    agents.finish().await;
    let pvesh = Pvesh::new(layout, CommandLimits::default());
    let sources = Sources::new(layout.clone(), node.clone(), clock::now(), Some(pvesh));
    from_readings(sources, settings, readings, managed, AT_A_TIME, progress).await
}

/// The guest `vm` as the report shows it; `None` if it is not on this node.
pub async fn one_guest(
    layout: &Layout,
    settings: Arc<Settings>,
    vm: VmId,
    is_managed: bool,
) -> Option<GuestNeed> {
    let node = node_name(layout).ok()?;
    let list = VmList::read(layout).ok()?;
    let kind = list.get(vm).filter(|listed| listed.node == node)?.kind?;
    let guests = vec![LocalGuest::read(layout, &node, vm, kind)];
    let managed: BTreeSet<_> = is_managed.then_some(vm).into_iter().collect();
    let mut report =
        this_node(layout, &node, settings, guests, &managed, &BTreeSet::new(), drop).await;
    report.guests.pop()
}

/// Adds the past to `readings`, for `at_a_time` guests at once.
pub(crate) async fn from_readings(
    sources: Sources,
    settings: Arc<Settings>,
    readings: Vec<GuestReading>,
    managed: &BTreeSet<VmId>,
    at_a_time: usize,
    progress: impl Fn(usize),
) -> NeedReport {
    let layout = sources.layout.clone();
    let node = sources.node.clone();
    let ids = managed.clone();
    let all: Vec<_> = readings.iter().map(|reading| reading.guest.id).collect();
    let assessor = Assessor {
        at: sources.now,
        node: sources.node.clone(),
        facts: pools::NEEDS
            .run(move || NodeFacts::read(&layout, &node, &all, &ids))
            .await
            .unwrap_or_default(),
        settings,
    };
    let sources = Arc::new(sources);
    let mut waiting = readings.into_iter();
    let mut running = JoinSet::new();
    let mut guests = Vec::new();
    loop {
        for reading in waiting.by_ref().take(at_a_time - running.len()) {
            let sources = Arc::clone(&sources);
            let destroyed = assessor.facts.destroyed.get(&reading.guest.id).copied();
            running.spawn(async move { (sources.read(&reading, destroyed).await, reading) });
        }
        let Some(ended) = running.join_next().await else {
            break;
        };
        if let Ok((past, reading)) = ended {
            guests.push(assessor.assess(&reading, managed.contains(&reading.guest.id), past));
            progress(guests.len());
        }
    }
    NeedReport {
        notes: sources.note().into_iter().collect(),
        ..NeedReport::new(assessor.at, assessor.node, guests)
    }
}
