//! Joins the allowance for a guest's need with the rules that also apply without measurements, such as for a guest that boots or is
//! stopped. Each rule returns its own result, and [`Evaluation::allowance`] is the one place that says which of them wins.

use vm_autoscale_model::{Hold, MemoryOvercommit, Method, Outlook, Reason, Resource, Size, VmView};

use super::allowance::{Allowance, Reclaimable, ScaleUp};
use super::least_size::least_size;
use super::unplugging::{Shrinks, Vcpus};
use super::{Evaluation, live, measure};
use crate::learned::Learned;

impl Evaluation<'_> {
    /// What `vm` may have of `resource`. `usual` is what its need and its limits allow.
    pub(super) fn allowance(
        &self,
        vm: &VmView,
        resource: Resource,
        usual: Allowance,
        learned: &Learned,
    ) -> Allowance {
        let (offline, (vcpus, shrinks), at_boot) = match resource {
            Resource::Cpu => (
                self.for_offline_vcpus(vm, &usual, learned),
                self.guard_vcpus(vm, &usual, learned),
                None,
            ),
            Resource::Memory if usual.step.is_none() => {
                (None, Default::default(), self.growth_at_boot(vm, learned))
            }
            Resource::Memory => Default::default(),
        };
        let vcpus = Vcpus { are_left_offline: offline.is_some(), ..vcpus };
        let mut given = usual.reclaimable;
        let (method, step, reason) = if let Some((step, reason)) = at_boot {
            given.adjustment_if_refused = given.adjustment.take().map(Box::new);
            given.surplus = None;
            (Some(step.method.method), Some(step), reason)
        } else if let Some((step, reason)) = offline {
            given.adjustment = None;
            (usual.method, step, reason)
        } else {
            (usual.method, usual.step, usual.reason)
        };

        let is_on_node = self.is_memory_of_node(vm, resource);
        let for_growth = match &given.adjustment {
            Some(adjustment) if is_on_node && self.has_range => {
                adjustment.for_growth(vm.memory.resident.get().unwrap_or_default().into())
            }
            _ => Size::ZERO,
        };
        let gives_memory =
            is_on_node && method.is_some_and(Method::moves_balloon) && !self.has_opted_out;
        let least = || {
            least_size(
                self.own,
                &vm.configured_options,
                measure::current_usage(vm, Method::Balloon).to_mib(),
            )
        };
        // DIMMs could not be taken back.
        let may_get_idle_memory = is_on_node
            && self.host.memory_overcommit == MemoryOvercommit::Auto
            && method == Some(live::memory_method(vm));
        let (reason, adjustment) = match &vm.hold {
            Some(Hold::Release { why }) if step.is_none() && method.is_some() => {
                (Reason::Releasing { why: why.clone() }, None)
            }
            _ => (reason, given.adjustment.map(|it| it.shrinking_if(shrinks == Shrinks::Possible))),
        };
        Allowance {
            method,
            step,
            misses_own_size: !reason.fits() && self.misses_own_size(vm, resource),
            reason,
            outlook: match shrinks {
                Shrinks::Never => usual.outlook.map(|outlook| Outlook { shrink: None, ..outlook }),
                Shrinks::Possible | Shrinks::Later => usual.outlook,
            },
            scale_up: ScaleUp { may_get_idle_memory, ..usual.scale_up },
            reclaimable: Reclaimable {
                adjustment,
                for_growth,
                least_size: gives_memory.then(least).flatten(),
                ..given
            },
            vcpus,
            ..usual
        }
    }
}
