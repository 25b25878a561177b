//! The need of the VMs in the last minutes: from the agent's samples, and from the states that `top` has read since.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use vm_autoscale_history::{self as history, Reader};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Moment, Resource, VmId};
use vm_autoscale_record::State;

/// The number of minutes: the columns of the widest sparkline.
const KEPT: usize = 40;

/// The largest need of each VM's resources in each minute, oldest first.
#[derive(Debug, Default)]
pub(super) struct NeedHistory {
    /// The last minute, counted from 1970.
    minute: i64,
    needs: BTreeMap<(VmId, Resource), VecDeque<Option<f64>>>,
}

impl NeedHistory {
    /// Adds the samples of the minutes before `state`. Without samples the trail begins with `state`.
    pub(super) fn add_samples(&mut self, layout: &Layout, state: &State) {
        let Ok(reader) = Reader::open(&layout.data_dir().join(history::FILE)) else {
            return;
        };
        let minute = Duration::from_secs(60);
        let to = Moment::from_minute(self.minute);
        for vm in &state.vms {
            let Ok(series) = reader.series(vm.vmid, to - minute * KEPT as u32, to, Some(minute))
            else {
                continue;
            };
            for (resource, of) in [(Resource::Cpu, series.cpu), (Resource::Memory, series.memory)] {
                let needs = self.needs.entry((vm.vmid, resource)).or_default();
                for peak in of.peak.into_iter().rev() {
                    needs.push_front(peak);
                }
            }
        }
    }

    /// Adds the needs in `state` to the minute of `state`, and removes VMs that are gone.
    pub(super) fn add(&mut self, state: &State) {
        let minute = state.at.minute();
        let passed = usize::try_from(minute - self.minute).unwrap_or(0).min(KEPT);
        self.minute = minute;
        self.needs.retain(|(id, _), _| state.vms.iter().any(|vm| vm.vmid == *id));
        for vm in &state.vms {
            for resource in [&vm.cpu, &vm.memory] {
                let need = resource.need.get().map(|need| need.value());
                let needs = self.needs.entry((vm.vmid, resource.resource)).or_default();
                if needs.is_empty() {
                    needs.push_back(None);
                } else {
                    needs.extend(std::iter::repeat_n(None, passed));
                }
                if let Some(last) = needs.back_mut() {
                    *last = need.into_iter().chain(*last).reduce(f64::max);
                }
                while needs.len() > KEPT {
                    needs.pop_front();
                }
            }
        }
    }

    /// The last needs, newest first; `None` where the need was unknown.
    pub(super) fn needs(&self, vm: VmId, resource: Resource) -> impl Iterator<Item = Option<f64>> {
        let needs = self.needs.get(&(vm, resource));
        needs.into_iter().flat_map(|needs| needs.iter().rev().copied())
    }
}
