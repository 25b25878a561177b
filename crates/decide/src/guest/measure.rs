//! Prepares the measurements of a VM for its policy: the samples of a tick, a shortage, and the least size.

use std::time::Duration;

use vm_autoscale_model::{
    Amount, Cores, CpuUsage, Method, Mib, Missing, Moment, QEMU_THREADS, Reading, Reason, Resource,
    Size, VmView,
};

use vm_autoscale_model::report::is_full;

use super::methods::UsableMethod;
use crate::gates;
use crate::learned::ResourceLearned;
use crate::policy::Sample;
use crate::tuning::TUNING;
use crate::usage::Usage;

/// Whether a shrink that is running, or was `undone` at this time, explains the memory pressure of a container.
fn has_pressure_from_shrink(vm: &VmView, undone: Option<Moment>, now: Moment) -> bool {
    let mut changes = vm.running_changes.iter();
    changes.any(|change| change.method == Method::Limit && change.to.value() < change.from.value())
        || undone.is_some_and(|at| at <= now && now.since(at) < TUNING.cache_refill)
}

/// The measurements since the previous tick. With the learned `state`, pressure that a shrink has caused is ignored. An
/// error says which reading is missing.
pub(super) fn measure(
    vm: &VmView,
    method: Method,
    now: Moment,
    oldest: Duration,
    state: Option<&ResourceLearned>,
) -> Result<Usage, Missing> {
    match method.resource() {
        Resource::Cpu => {
            let usage = gates::fresh_value(&vm.cpu.usage, now, oldest)?;
            Ok(Usage {
                samples: samples(&usage, method, now),
                read: reading_time(&vm.cpu.usage, now),
                // If the VM is throttled in a tenth of the periods or more, the CPU limit limits its usage.
                under_pressure: usage.throttled.is_some_and(|fraction| fraction.fraction() >= 0.1),
                waiting: usage.waiting,
                more_can_wait: usage.more_can_wait || limit_covers_vcpus(vm),
                throttled: usage.throttled,
                spike: None,
                killed: None,
                was_full: false,
                least: Mib::ZERO,
                reported_need: None,
            })
        }
        Resource::Memory => {
            let mut need = gates::fresh_value(&vm.memory.need, now, oldest)?;
            let read = reading_time(&vm.memory.need, now);
            let by_shrink = has_pressure_from_shrink(vm, state.and_then(|it| it.undone), now);
            let by_balloon = vm.container.is_none()
                && state.is_some_and(|state| {
                    state.balloon.explains_reclaim(state.rise.read_before(read), read)
                });
            need.pressure &= !by_shrink && !by_balloon;
            if need.includes_cache {
                return Err(Missing::PageCache);
            }

            // The guest's report counts only as far as the node can confirm it.
            let reported_need = need.need;
            let most = max_plausible_need(vm)?;
            let believed = reported_need.min(most);
            let sample = Sample { at: now, span: Duration::ZERO, value: believed.into() };
            let was_full = believed == reported_need && has_used_all(vm, most);
            Ok(Usage {
                samples: vec![sample],
                read,
                under_pressure: gates::is_under_pressure(vm, &need) && was_full,
                was_full,
                waiting: None,
                more_can_wait: false,
                throttled: None,
                spike: vm.memory.spike,
                // A kill at the lowered limit is a shortage of this tick only.
                killed: vm.memory.killed.map(|_| need.out_of_memory && !by_shrink),
                least: believed + gates::least_free(vm, believed),
                reported_need: (believed < reported_need).then_some(reported_need),
            })
        }
    }
}

/// Whether the CPU limit covers all plugged vCPUs. The programs then wait inside the guest, where the node cannot see it.
fn limit_covers_vcpus(vm: &VmView) -> bool {
    let both = vm.cpu.limit.get().flatten().zip(vm.cpu.vcpus.get());
    both.is_some_and(|(limit, vcpus)| limit >= Cores::whole(vcpus))
}

/// The largest plausible memory need: the memory that the guest has written to, as the node sees it, plus the kernel's
/// reserve. A higher report does not enlarge the guest, so that no guest can take memory from others by a false report.
/// An error says why the node does not see it.
fn max_plausible_need(vm: &VmView) -> Result<Mib, Missing> {
    let original = vm.configured_options.most_memory();
    match &vm.memory.touched {
        // The node sees neither reserved huge pages nor, after a migration, pages of zeros (QEMU, `migration/ram.c`). Up to its
        // configured size, a guest only asks for what it would have without the agent, so it is believed.
        Reading::Known { value, .. } if usable_memory(vm) + Mib(1) < original => {
            Ok((*value + reserved(vm)).max(original))
        }
        Reading::Known { value, .. } => Ok(*value + reserved(vm)),
        // The node's kernel itself measures the need of a container, and a pinned guest occupies all of its memory.
        Reading::Unknown(_) if vm.container.is_some() || vm.memory.pinned => Ok(Mib(u64::MAX)),
        Reading::Unknown(_) if usable_memory(vm) + Mib(1) < original => Ok(original),
        Reading::Unknown(why) => Err(Missing::Occupied(why.clone())),
    }
}

/// Whether the node has seen that the guest used nearly all that it has, as one that is under memory pressure does. The peak
/// counts as well: after its kernel has killed a program, a guest can give that memory back at once (free page reporting).
fn has_used_all(vm: &VmView, max_plausible_need: Mib) -> bool {
    let peak = vm.memory.peak.unwrap_or_default() + reserved(vm);
    max_plausible_need.max(peak) >= usable_memory(vm)
}

/// The memory that the guest's kernel can reserve without writing to it.
fn reserved(vm: &VmView) -> Mib {
    Mib(usable_memory(vm).0 / 8).max(TUNING.least_kernel_reserve)
}

/// The memory that the guest can use now.
fn usable_memory(vm: &VmView) -> Mib {
    let has = vm.memory.allocated().get().or(vm.memory.total.get());
    vm.memory.usable(has.unwrap_or_default())
}

/// The reason for a guest that does not grow because the node cannot confirm the reported need.
pub(super) fn unconfirmed_need(vm: &VmView, method: &UsableMethod) -> Option<Reason> {
    let seen = vm.memory.touched.get()?;
    let most = max_plausible_need(vm).ok()?;
    let need = vm.memory.need.value();
    let need =
        need.filter(|need| method.method.resource() == Resource::Memory && need.need > most)?;
    let wanted = need.need + gates::margin(vm, need.need);
    (Size::from(wanted) > method.allocation).then_some(Reason::UnconfirmedNeed {
        reports: Amount::Memory(need.need),
        seen: Amount::Memory(seen),
    })
}

/// The part of `usage` for which `method` does not help. QEMU's own threads and KVM's polling need no vCPU, but a CPU limit covers them.
/// Up to [`QEMU_THREADS`] always count, so that small errors of the counters do not hide a full vCPU.
fn beside_method(usage: &CpuUsage, method: Method) -> Cores {
    if method.limits_cpu_time() {
        return Cores::ZERO;
    }
    usage.qemu_threads.unwrap_or_default().saturating_sub(QEMU_THREADS) + usage.polled
}

/// The mean of `usage` that `method` must serve.
pub(super) fn cpu_need(usage: &CpuUsage, method: Method) -> Cores {
    usage.mean.saturating_sub(beside_method(usage, method))
}

/// The present usage that `method` must serve; zero if it is unknown.
pub(super) fn current_usage(vm: &VmView, method: Method) -> Size {
    let usage = vm.cpu.usage.value();
    let need = vm.memory.need.value();
    match method.resource() {
        Resource::Cpu => usage.map_or(Size::ZERO, |usage| cpu_need(usage, method).into()),
        Resource::Memory => need.map_or(Size::ZERO, |need| need.need.into()),
    }
}

/// The method by which the usage of a VM without a method for CPU is measured: its vCPUs are its limit.
pub(super) const WITHOUT_CPU_METHOD: Method = Method::Vcpus;

/// Usage of this fraction of the allocation counts as full.
const NEARLY_FULL: f64 = 0.98;
/// The factor for the need of a VM that is under pressure, if the need is not measured.
const UNMEASURED_NEED_FACTOR: f64 = 1.25;

/// The size that would end the shortage of a VM with the allocation `has`; `None` if it is not under pressure.
pub(super) fn ends_shortage(vm: &VmView, usage: &Usage, method: Method, has: Size) -> Option<Size> {
    let need = current_usage(vm, method) + Size::from(usage.waiting.unwrap_or_default());
    let uses_all = method.resource() == Resource::Cpu && need >= has * NEARLY_FULL;
    // A guest that only lacks a part of its margin grows at once, but has no shortage.
    let lacks_only_margin = method.resource() == Resource::Memory
        && vm.memory.need.value().is_some_and(|memory| {
            !gates::has_pressure(vm, memory)
                && !memory.out_of_memory
                && !is_full(Resource::Memory, need.0, has.0)
        });
    (usage.under_pressure && !lacks_only_margin || uses_all)
        .then(|| need.max(usage.least.into()).max(has * UNMEASURED_NEED_FACTOR))
}

/// Whether each plugged vCPU runs or waits. The node cannot see how much more the guest needs then.
pub(super) fn fills_all_vcpus(vm: &VmView, usage: &Usage, method: Method) -> bool {
    let both = usage.waiting.zip(vm.cpu.vcpus.get());
    both.is_some_and(|(waiting, vcpus)| {
        current_usage(vm, method) + waiting.into() >= Size::from(Cores::whole(vcpus)) * NEARLY_FULL
    })
}

/// The samples with their times; the last one ends now.
fn samples(usage: &CpuUsage, method: Method, now: Moment) -> Vec<Sample> {
    let beside = beside_method(usage, method);
    let mut at = now;
    let from_the_last = usage.samples.iter().rev().map(|sample| {
        let end = at;
        at = at - sample.span;
        Sample { at: end, span: sample.span, value: sample.mean.saturating_sub(beside).into() }
    });
    let mut samples: Vec<Sample> = from_the_last.collect();
    samples.reverse();
    samples
}

/// The time of a reading; `now` if it failed.
fn reading_time<T>(reading: &Reading<T>, now: Moment) -> Moment {
    match reading {
        Reading::Known { at, .. } => *at,
        Reading::Unknown(_) => now,
    }
}

/// The usage at which a vCPU counts as busy.
const BUSY: f64 = 0.9;

/// The reason for a VM in which one thread uses a whole vCPU while others are idle: more vCPUs do not help it.
pub(super) fn one_busy_thread(vm: &VmView, method: &UsableMethod) -> Option<Reason> {
    if !method.method.plugs_vcpus() {
        return None;
    }
    let usage = vm.cpu.usage.value()?;
    let busiest = usage.busiest_vcpu.filter(|busiest| busiest.fraction() >= BUSY)?;
    let others = method.allocation - Cores::whole(1).into();
    let others_use = current_usage(vm, method.method) - Size(busiest.fraction());
    let others_have_capacity = others > Size::ZERO && others_use < others * 0.5;
    others_have_capacity.then_some(Reason::OneThread { busiest })
}
