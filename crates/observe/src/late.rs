//! Brings readings that ended after their tick to a later decision.
//!
//! On a busy node a reading can take longer than the tick waits. The next tick uses it if its own reading is late, too.
//! Each value keeps its time, so the decision rejects those that are too old.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use vm_autoscale_model::{Cores, CpuUsage, Reading, VmId, VmView};
use vm_autoscale_options::VmConfig;

use super::container::ContainerReport;
use super::reader::Numbers;

/// The readings that no decision has got yet. All times are since the observer began.
#[derive(Debug, Default)]
pub(super) struct Undelivered {
    /// The time of the last change of each guest, until a decision gets a reading that began after it.
    changed: BTreeMap<VmId, Duration>,
    /// The last numbers of each VM, with the start of their reading. They are counters, so newer ones replace them.
    numbers: BTreeMap<VmId, (Duration, Numbers)>,
    containers: BTreeMap<VmId, ContainerReports>,
}

#[derive(Debug, Default)]
struct ContainerReports {
    waiting: Option<ContainerReport>,
    /// The time of the last report whose need a decision has got.
    delivered: Option<Duration>,
}

impl Undelivered {
    /// Stores that `vm` was changed at `at`. Earlier readings can have its old sizes.
    pub(super) fn changed(&mut self, vm: VmId, at: Duration) {
        self.changed.insert(vm, at);
    }

    /// Whether no decision has got a reading of `vm` since its last change.
    pub(super) fn is_changed(&self, vm: VmId) -> bool {
        self.changed.contains_key(&vm)
    }

    pub(super) fn retain(&mut self, is_managed: impl Fn(&VmId) -> bool) {
        self.changed.retain(|vm, _| is_managed(vm));
        self.numbers.retain(|vm, _| is_managed(vm));
        self.containers.retain(|vm, _| is_managed(vm));
    }

    /// Adds the numbers of a VM from a reading that `began` after those that were added before.
    pub(super) fn add_numbers(&mut self, vm: VmId, began: Duration, numbers: Numbers) {
        self.numbers.insert(vm, (began, numbers));
    }

    /// The numbers for a decision, without those from before a change.
    pub(super) fn take_numbers(&mut self) -> BTreeMap<VmId, Numbers> {
        let all = std::mem::take(&mut self.numbers).into_iter();
        all.filter(|(vm, (began, _))| self.deliver(*vm, *began))
            .map(|(vm, (_, numbers))| (vm, numbers))
            .collect()
    }

    /// Adds a report that is newer than those that were added before. It takes over the CPU samples of the one that it
    /// replaces.
    pub(super) fn add_report(&mut self, vm: VmId, mut report: ContainerReport) {
        let waiting = &mut self.containers.entry(vm).or_default().waiting;
        let earlier = waiting.take().map(|earlier| earlier.view.cpu.usage);
        if let Reading::Known { value, .. } = &mut report.view.cpu.usage
            && let Some(Reading::Known { value: earlier, .. }) = earlier
        {
            prepend(value, earlier);
        }
        *waiting = Some(report);
    }

    /// The view of the container `vm` for a decision, with all pressure events that no decision has got. `None` without
    /// a report since the last change and with this `config`.
    pub(super) fn take_view(&mut self, vm: VmId, config: &Arc<VmConfig>) -> Option<VmView> {
        let waiting = self.containers.get(&vm)?.waiting.as_ref()?;
        let began = waiting.at;
        if !Arc::ptr_eq(&waiting.config, config) || !self.deliver(vm, began) {
            return None;
        }
        let reports = self.containers.get_mut(&vm)?;
        let mut report = reports.waiting.take()?;
        if let Reading::Known { value: need, .. } = &mut report.view.memory.need {
            let before = reports.delivered.replace(began);
            need.pressure |= report.last_pressure_events.under_pressure > before;
            need.out_of_memory |= report.last_pressure_events.out_of_memory > before;
        }
        Some(report.view)
    }

    /// Whether a reading of `vm` that `began` at this time shows its last change. The change then counts as read.
    fn deliver(&mut self, vm: VmId, began: Duration) -> bool {
        let is_current = self.changed.get(&vm).is_none_or(|at| *at <= began);
        if is_current {
            self.changed.remove(&vm);
        }
        is_current
    }
}

/// Extends `usage` by the samples of the `earlier` interval.
fn prepend(usage: &mut CpuUsage, earlier: CpuUsage) {
    usage.samples.splice(..0, earlier.samples);
    let samples = usage.samples.iter();
    let seconds: f64 = samples.clone().map(|it| it.span.as_secs_f64()).sum();
    let used: f64 = samples.map(|it| it.mean.as_f64() * it.span.as_secs_f64()).sum();
    usage.mean = Cores::from_f64(used / seconds);
}

#[cfg(test)]
mod tests {
    use super::super::reader::CpuTime;
    use super::*;

    #[test]
    fn a_change_is_read_only_by_numbers_that_began_after_it() {
        let (mut late, vm) = (Undelivered::default(), VmId::try_from(101).unwrap());
        late.changed(vm, Duration::from_secs(5));
        assert!(late.take_numbers().is_empty() && late.is_changed(vm), "the reading is late");
        for (second, is_current) in [(4, false), (6, true)] {
            let at = Duration::from_secs(second);
            let stat = Err("not read".to_owned());
            let (cpu, process) = (CpuTime { polled: None, worked: None, at, stat }, Ok(None));
            late.add_numbers(vm, at, Numbers { cpu, process });
            assert_eq!(late.take_numbers().contains_key(&vm), is_current);
            assert_eq!(late.is_changed(vm), !is_current);
        }
        assert!(late.take_numbers().is_empty(), "numbers are used once");
    }
}
