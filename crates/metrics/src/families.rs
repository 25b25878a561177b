//! The metric families with their help texts, created from the state.

use std::collections::BTreeMap;
use std::fmt::Error;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use strum::{VariantArray, VariantNames};

use super::Changes;
use vm_autoscale_model::failover::{Failover, FailoverAnswer};
use vm_autoscale_model::report::{GuestNeed, NeedReport, ResourceNeed};
use vm_autoscale_model::{
    Amount, Boundary, Figures, GuestKind, Moment, Outcome, Reading, Resource, TICK_LIMITS,
    TickTimes, VmId,
};
use vm_autoscale_record::{ResourceState, State, VmState};

/// The data of one scrape.
#[derive(Debug)]
pub(super) struct Families {
    pub(super) state: Arc<State>,
    pub(super) changes: Changes,
}

type Labels = Vec<(&'static str, String)>;

impl Collector for Families {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let state = &*self.state;
        let out = &mut encoder;
        agent(state, out)?;
        figures(state, out)?;
        problems(state, out)?;
        node(state, out)?;
        let help = "Changes since the agent started";
        let mut family = out.encode_descriptor("changes", help, None, MetricType::Counter)?;
        // Every series starts at 0. `increase()` would miss the first change of a series that starts at 1.
        for resource in Resource::ALL.map(Resource::key) {
            for direction in ["up", "down"] {
                for outcome in Outcome::VARIANTS {
                    let count = self.changes.get(&[resource, direction, *outcome]);
                    let labels =
                        [("resource", resource), ("direction", direction), ("outcome", *outcome)];
                    ConstCounter::new(count.copied().unwrap_or(0))
                        .encode(family.encode_family(&labels)?)?;
                }
            }
        }
        guests(state, out)?;
        state.failover.iter().try_for_each(|answer| failover(answer, out))?;
        state.report.iter().try_for_each(|report| needs(report, out))
    }
}

fn agent(state: &State, out: &mut DescriptorEncoder<'_>) -> Result<(), Error> {
    let version = state.agent.version.clone();
    let node = state.node.to_string();
    let build = vec![("version", version), ("node", node)];
    out.encode_descriptor("build", "The agent and its node", None, MetricType::Info)?
        .encode_info(&build)?;
    let seconds = |at: Moment| at.as_millis() as f64 / 1000.0;
    let flag = |is: bool| f64::from(u8::from(is));
    let quorate = state.quorate.get().map(flag);
    let own = [
        ("start_time_seconds", "When the agent started", Some(seconds(state.agent.since))),
        ("last_tick_timestamp_seconds", "When the agent decided last", Some(seconds(state.at))),
        (
            "check_interval_seconds",
            "How often the agent decides",
            Some(state.agent.check_interval.as_secs_f64()),
        ),
        (
            "config_last_reload_successful",
            "Whether the current configuration file is active",
            Some(flag(state.agent.config_rejected.is_none())),
        ),
        ("paused", "Whether an admin has paused all changes", Some(flag(state.pause.is_some()))),
        ("quorate", "Whether the cluster has quorum", quorate),
        ("releases_open", "Releases that are not finished", Some(state.releases.len() as f64)),
    ];
    own.into_iter()
        .try_for_each(|(name, help, value)| gauge(out, name, help, [(Labels::new(), value)]))
}

/// The metrics about the agent itself.
fn figures(state: &State, out: &mut DescriptorEncoder<'_>) -> Result<(), Error> {
    let figures = &state.agent.figures;
    let Figures { ticks, slots, .. } = figures;
    let counters = [
        ("ticks", "Decisions since the agent started", ticks.count),
        (
            "ticks_missed",
            "Decisions that were skipped because an earlier one took too long",
            ticks.missed,
        ),
        (
            "history_samples_lost",
            "Minutes missing in the history because the disk was too slow or not writable",
            figures.history_samples_lost,
        ),
    ];
    for (name, help, count) in counters {
        let family = out.encode_descriptor(name, help, None, MetricType::Counter)?;
        ConstCounter::new(count).encode(family)?;
    }

    let help = "Failures of files and programs that the agent uses, since the start of the agent";
    let mut family = out.encode_descriptor("failures", help, None, MetricType::Counter)?;
    for boundary in Boundary::VARIANTS {
        let count = figures.failures.get(boundary).map_or(0, |f| f.count);
        let labels = [("boundary", <&str>::from(*boundary))];
        ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
    }
    let help = "CPU time that the agent has used, without qm";
    let family = out.encode_descriptor("cpu_seconds", help, None, MetricType::Counter)?;
    ConstCounter::new(figures.cpu.as_secs_f64()).encode(family)?;

    tick_durations(ticks, out)?;

    let slots = [("all", slots.all), ("taken", slots.taken), ("waiting", slots.waiting)];
    let slots = slots.map(|(kind, count)| (vec![("state", kind.to_owned())], Some(count as f64)));
    gauge(out, "qm_slots", "Slots for qm", slots)?;
    let resident = Some(figures.resident.bytes() as f64);
    let help = "Memory that the agent occupies";
    gauge(out, "resident_memory_bytes", help, [(Labels::new(), resident)])
}

fn tick_durations(ticks: &TickTimes, out: &mut DescriptorEncoder<'_>) -> Result<(), Error> {
    let help = "How long decisions took since the agent started";
    let mut family =
        out.encode_descriptor("tick_duration_seconds", help, None, MetricType::Histogram)?;
    let limits = TICK_LIMITS.iter().map(Duration::as_secs_f64);
    let buckets = limits.chain([f64::INFINITY]).zip(ticks.within);
    family.encode_histogram::<Labels>(
        ticks.total.as_secs_f64(),
        ticks.count,
        &buckets.collect::<Vec<_>>(),
        None,
    )
}

/// One sample for each problem that has not ended.
fn problems(state: &State, out: &mut DescriptorEncoder<'_>) -> Result<(), Error> {
    let kinds: BTreeMap<VmId, GuestKind> = state.vms.iter().map(|vm| (vm.vmid, vm.kind)).collect();
    let problems = state.problems.iter().map(|problem| {
        let mut labels = vec![("what", problem.what.clone())];
        labels.extend(problem.vm.map(|vm| id(kinds.get(&vm).copied().unwrap_or_default(), vm)));
        (labels, Some(1.0))
    });
    let help = "Problems that were reported and have not ended";
    gauge(out, "problem", help, problems)
}

fn node(state: &State, out: &mut DescriptorEncoder<'_>) -> Result<(), Error> {
    let host = &state.host;
    let bytes = |mib: vm_autoscale_model::Mib| mib.bytes() as f64;
    let used = host.cpu_used.get().map(|cores| cores.as_f64());
    let all = [
        ("host_cpus", "Logical CPUs of the node", Some(host.cpus.as_f64())),
        ("host_cpu_used_cores", "CPU usage of the whole node", used),
        ("host_memory_bytes", "Memory of the node", Some(bytes(host.memory_total))),
        (
            "host_memory_available_bytes",
            "Memory of the node that is available",
            host.memory_available.get().map(bytes),
        ),
    ];
    all.into_iter()
        .try_for_each(|(name, help, value)| gauge(out, name, help, [(Labels::new(), value)]))
}

fn guests(state: &State, out: &mut DescriptorEncoder<'_>) -> Result<(), Error> {
    let id = |vm: &VmState| id(vm.kind, vm.vmid);
    // The agents of other nodes export their own VMs.
    let here = || state.vms.iter().filter(|vm| vm.node == state.node);
    let mut family = out.encode_descriptor("guest", "A managed VM", None, MetricType::Info)?;
    for vm in here() {
        let labels = vec![id(vm), ("name", vm.name.to_string()), ("node", vm.node.to_string())];
        // The labels of an info metric belong to its sample, not to a family.
        family.encode_info(&labels)?;
    }

    // CPU and memory have the same gauges, each in its base unit.
    for (resource, unit) in [(Resource::Cpu, "cores"), (Resource::Memory, "bytes")] {
        let states: Vec<_> = here().map(|vm| (id(vm), vm.resource(resource))).collect();
        let key = resource.key();
        amounts(&states, (key, unit), out)?;
        let ages =
            states.iter().map(|(id, resource)| (vec![id.clone()], age(&resource.need, state.at)));
        gauge(
            out,
            &format!("{key}_reading_age_seconds"),
            "How old the reading of the need was at the last decision",
            ages,
        )?;
        let waits = states.iter().map(|(id, state)| {
            let reason = <&str>::from(&state.reason).to_owned();
            (vec![id.clone(), ("reason", reason)], Some(1.0))
        });
        gauge(
            out,
            &format!("{key}_verdict"),
            "Reason of the last decision about the resource",
            waits,
        )?;
    }
    Ok(())
}

/// The need, the allocation, the wanted size and the limits of the resource `key`, in `unit`.
fn amounts(
    states: &[((&'static str, String), &ResourceState)],
    (key, unit): (&str, &str),
    out: &mut DescriptorEncoder<'_>,
) -> Result<(), Error> {
    let mut family = |what: &str, help: &str, value: fn(&ResourceState) -> Option<Amount>| {
        let values = states.iter().map(|(id, state)| (vec![id.clone()], value(state).map(base)));
        gauge(out, &format!("{key}_{what}_{unit}"), help, values)
    };
    family("need", "Need of the VM", |state| state.need.get())?;
    family("allocation", "Allocation of the VM, as read back", |state| state.allocation.get())?;
    family("wanted", "Size that the policy asks for, before limits", |state| state.wanted)?;
    let bounds = states.iter().flat_map(|(id, state)| {
        [("min", state.min), ("max", state.max)]
            .map(|(bound, value)| (vec![id.clone(), ("bound", bound.to_owned())], value.map(base)))
    });
    gauge(out, &format!("{key}_limit_{unit}"), "Minimum and maximum allocation of the VM", bounds)
}

/// The results of `vm-autoscale report` for all guests of the node.
fn needs(report: &NeedReport, out: &mut DescriptorEncoder<'_>) -> Result<(), Error> {
    let help = "When the agent compared the guests with their needs";
    let at = report.at.as_millis() as f64 / 1000.0;
    gauge(out, "report_timestamp_seconds", help, [(Labels::new(), Some(at))])?;
    let verdicts = report.guests.iter().map(|guest| {
        let verdict = ("verdict", guest.verdict.to_string());
        (vec![id(guest.kind, guest.vmid), verdict], Some(1.0))
    });
    gauge(out, "report_verdict", "How the size of the guest compares with its need", verdicts)?;

    let mut family = |name: &str, help: &str, value: &dyn Fn(&GuestNeed) -> Option<f64>| {
        let values =
            report.guests.iter().map(|guest| (vec![id(guest.kind, guest.vmid)], value(guest)));
        gauge(out, &format!("report_{name}"), help, values)
    };
    let help = "Memory that the node would get back at the recommended size";
    family("freeable_bytes", help, &|guest| Some(guest.freed_mib.bytes() as f64))?;
    let help = "Memory that the node would get back without a power cycle";
    family("freeable_live_bytes", help, &|guest| Some(guest.freed_live_mib.bytes() as f64))?;
    for (resource, unit) in [(Resource::Cpu, "cores"), (Resource::Memory, "bytes")] {
        let key = resource.key();
        let mut amount = |what: &str, help: &str, value: fn(&ResourceNeed) -> Option<f64>| {
            family(&format!("{key}_{what}_{unit}"), help, &|guest| {
                Some(base(resource.amount(value(guest.resource(resource))?)))
            })
        };
        amount("allocation", "Present size of the guest", |need| need.has)?;
        amount("peak", "Need of the busiest minute of up to 30 days", |need| need.peak)?;
        amount("sufficient", "Recommended size", |need| need.size)?;
        family(
            &format!("{key}_evidence_seconds"),
            "Length of the data from which the peak is taken",
            &|guest| Some((guest.resource(resource).days * 86_400.0).round()),
        )?;
    }
    Ok(())
}

/// The answers for the loss of any node. Each agent exports all of them, so that they outlast a node.
fn failover(failover: &Failover, out: &mut DescriptorEncoder<'_>) -> Result<(), Error> {
    let takeovers = || {
        failover.nodes.iter().flat_map(|loss| {
            [("ha", &loss.ha), ("all", &loss.all)].map(|(guests, takeover)| {
                let labels =
                    vec![("lost_node", loss.node.to_string()), ("guests", guests.to_owned())];
                (labels, takeover)
            })
        })
    };
    let answers = takeovers().flat_map(|(labels, takeover)| {
        FailoverAnswer::VARIANTS.iter().map(move |answer| {
            let labels = [labels.clone(), vec![("answer", answer.to_string())]].concat();
            (labels, Some(f64::from(u8::from(*answer == takeover.answer && !takeover.unknown))))
        })
    });
    let help = "Whether the other nodes can take the guests of a lost node";
    gauge(out, "failover_answer", help, answers)?;
    let lacks = takeovers()
        .map(|(labels, it)| (labels, (!it.unknown).then(|| it.lacks_mib.bytes() as f64)));
    let help = "Memory that the other nodes lack for the guests of a lost node";
    gauge(out, "failover_lacking_bytes", help, lacks)
}

/// The label `id` of the guest, as in prometheus-pve-exporter.
fn id(kind: GuestKind, vm: VmId) -> (&'static str, String) {
    ("id", format!("{}/{vm}", kind.key()))
}

/// A family of gauges. An unknown value has no sample, because an outdated value or zero would be misleading.
fn gauge(
    out: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    samples: impl IntoIterator<Item = (Labels, Option<f64>)>,
) -> Result<(), Error> {
    let mut family = out.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (labels, value) in samples {
        if let Some(value) = value {
            family.encode_family(&labels)?.encode_gauge(&value)?;
        }
    }
    Ok(())
}

/// The value in cores or bytes.
fn base(amount: Amount) -> f64 {
    match amount {
        Amount::Cpu(cores) => cores.as_f64(),
        Amount::Memory(mib) => mib.bytes() as f64,
    }
}

fn age(reading: &Reading<Amount>, now: Moment) -> Option<f64> {
    reading.age(now).map(|age| age.as_secs_f64())
}
