//! Gets the memory need of VMs without balloon statistics from their guest agents.

use std::collections::{BTreeMap, BTreeSet};

use tokio::task::JoinSet;

use vm_autoscale_model::{Candidate, Mib, Power, Settings, Snapshot, VmId};
use vm_autoscale_observe::{GuestReading, LocalGuest};
use vm_autoscale_pve::Datacenter;
use vm_autoscale_pve::guest_agent::GuestAgents;

/// The number of guest agents that are asked at the same time.
const AT_A_TIME: usize = 16;

/// Whether the settings of `guest` allow reading through its guest agent. The guest need not be managed.
pub fn reads_guest_agent(guest: &LocalGuest, settings: &Settings, datacenter: &Datacenter) -> bool {
    let config = guest.config.as_ref();
    config.is_ok_and(|config| is_allowed(&datacenter.candidate(guest.id, config), settings))
}

/// Whether the daemon may ask the guest agent of `guest` for samples, and the ticks do not know the need already.
pub(crate) fn is_sampled(guest: &LocalGuest, snapshot: &Snapshot, settings: &Settings) -> bool {
    match snapshot.vms.get(&guest.id) {
        Some(view) => {
            is_allowed(&view.candidate(), settings)
                && lacks_need(&GuestReading::of_view(guest.clone(), view))
        }
        // Neither a pool nor a tag has selected a profile.
        None => reads_guest_agent(guest, settings, &Datacenter::default()),
    }
}

fn is_allowed(guest: &Candidate<'_>, settings: &Settings) -> bool {
    settings.after_opt_in(guest).is_ok_and(|own| own.guest_agent.reads())
}

/// Whether only the guest agent can tell the need in `reading`.
fn lacks_need(reading: &GuestReading) -> bool {
    let config = reading.guest.valid_config();
    reading.power == Power::Running
        && reading.memory_need.is_err()
        && config.is_ok_and(|config| config.has_guest_agent())
}

/// The readings of the `allowed` VMs that lack a need. The others that lack one get a hint.
fn to_ask<'a>(
    allowed: &BTreeSet<VmId>,
    readings: &'a mut [GuestReading],
) -> Vec<&'a mut GuestReading> {
    let mut asked = Vec::new();
    for reading in readings.iter_mut().filter(|reading| lacks_need(reading)) {
        if allowed.contains(&reading.guest.id) {
            asked.push(reading);
        } else if let Err(why) = &mut reading.memory_need {
            *why += "; `vm-autoscale report --guest-agent` asks the guest agent";
        }
    }
    asked
}

/// Adds the needs that are `known` from the last calls to the `readings` of the `allowed` VMs.
pub(crate) fn add_known_needs(
    known: &BTreeMap<VmId, Mib>,
    allowed: &BTreeSet<VmId>,
    readings: &mut [GuestReading],
) {
    for reading in to_ask(allowed, readings) {
        if let Some(need) = known.get(&reading.guest.id) {
            reading.memory_need = Ok(*need);
        }
    }
}

/// Adds the missing needs of the `allowed` VMs to `readings`, and returns these needs.
pub(crate) async fn add_needs(
    agents: &GuestAgents,
    allowed: &BTreeSet<VmId>,
    readings: &mut [GuestReading],
) -> BTreeMap<VmId, Mib> {
    let mut asked = to_ask(allowed, readings);
    for group in asked.chunks_mut(AT_A_TIME) {
        let mut calls = JoinSet::new();
        for (index, reading) in group.iter().enumerate() {
            let agents = agents.clone();
            let vm = reading.guest.id;
            calls.spawn(async move { (index, agents.memory_need(vm).await) });
        }
        while let Some(ended) = calls.join_next().await {
            if let Ok((index, need)) = ended {
                group[index].memory_need = need.map_err(|why| why.to_string());
            }
        }
    }
    let need =
        |reading: &&mut GuestReading| Some((reading.guest.id, *reading.memory_need.as_ref().ok()?));
    asked.iter().filter_map(need).collect()
}
