//! Divides an amount of CPU or memory among the scale-ups that ask for it.

use vm_autoscale_model::{Amount, Cores, Reason, Resource, Size};

use super::request::{Portion, Request};
use crate::tuning::TUNING;

/// The largest hysteresis, for large nodes. For CPU, this is also the least capacity that a refused request waits for,
/// unless it requests less.
const HYSTERESIS_CPU: Cores = Cores::whole(1);
/// Smaller differences are rounding errors.
const ROUNDING: f64 = 1e-9;

/// The capacity for one kind of scale-up.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Capacity {
    resource: Resource,
    /// The free amount; negative if more is used than allowed.
    pub(super) left: Size,
    /// The amount that is not free because guests may use it. For CPU, all allocated vCPUs if `cpu_overcommit` limits
    /// the capacity.
    pub(super) committed: Size,
    /// The amount that must be free beyond one step before a request that was refused recently is granted.
    pub(super) hysteresis: Size,
    /// The capacity that refused requests wait for; zero if none waits. Until it is free, guests of a lower priority get
    /// only urgent memory.
    reserved: Size,
}

impl Capacity {
    /// An empty capacity on a node that has `whole` of `resource`.
    pub(super) fn new(resource: Resource, whole: Size) -> Self {
        let largest = match resource {
            Resource::Cpu => HYSTERESIS_CPU.into(),
            Resource::Memory => TUNING.most_hysteresis.into(),
        };
        Self {
            resource,
            left: Size::ZERO,
            committed: Size::ZERO,
            hysteresis: (whole * TUNING.hysteresis).min(largest),
            reserved: Size::ZERO,
        }
    }

    /// A copy for the same node, in which `left` is free.
    pub(super) fn with_only(&self, left: Size) -> Self {
        Self { left, committed: Size::ZERO, reserved: Size::ZERO, ..*self }
    }

    /// Divides the capacity among `requests` of equal priority, in whole steps: each request gets its amount or an equal
    /// part, whichever is less. Urgent requests for memory come first, and do not wait for a larger capacity.
    pub(super) fn share(&mut self, requests: &[Request]) -> Vec<Portion> {
        let resource = self.resource;
        let is_urgent = |request: &Request| request.urgent && resource == Resource::Memory;
        let (urgent, others): (Vec<_>, Vec<_>) = requests.iter().copied().partition(is_urgent);
        let granted = self.grant(resource, &urgent);
        let others = self.share_or_wait(resource, &others);
        merge(requests, is_urgent, [granted, others])
    }

    /// Divides the capacity among requests that can wait. All requests for CPU can: a shortage only slows a VM down, and each
    /// step costs a call of `qm`.
    fn share_or_wait(&mut self, resource: Resource, requests: &[Request]) -> Vec<Portion> {
        let is_behind_higher_priority = self.reserved > Size::ZERO;
        let refused = requests.iter().filter(|request| request.was_refused);
        self.reserved = refused
            .map(|request| self.required_capacity(resource, request))
            .filter(|required| self.left < *required)
            .fold(self.reserved, Size::max);
        if self.reserved == Size::ZERO {
            return self.grant(resource, requests);
        }

        // A large DIMM may never fit, so it must not keep memory from the other guests of its priority.
        let before = self.clone();
        let awaited = |request: &Request| match resource {
            Resource::Memory if !is_behind_higher_priority => {
                before.required_capacity(resource, request)
            }
            _ => before.reserved,
        };
        let fits = |request: &Request| before.left >= awaited(request);
        let (fitting, waiting): (Vec<_>, Vec<_>) = requests.iter().copied().partition(fits);
        let granted = self.grant(resource, &fitting);
        let refusal = |request: &Request| {
            if self.left < request.grain {
                return self.host_full(resource, request);
            }
            Reason::WaitsForCapacity {
                resource,
                wanted: resource.amount(awaited(request)),
                free: resource.amount(self.left),
                committed: self.committed_amount(resource, request),
            }
        };
        let refusals = waiting.iter().map(refusal).map(Err).collect();
        merge(requests, fits, [granted, refusals])
    }

    /// Divides the capacity at once, whether it is reserved or not.
    fn grant(&mut self, resource: Resource, requests: &[Request]) -> Vec<Portion> {
        let before = self.clone();
        let granted = divide(&mut self.left, requests);
        let grant = |(granted, request): (Size, &Request)| {
            if granted > Size::ZERO {
                Ok(granted)
            } else {
                Err(before.host_full(resource, request))
            }
        };
        granted.into_iter().zip(requests).map(grant).collect()
    }

    /// The amount that must be free for `request`, which was refused recently.
    fn required_capacity(&self, resource: Resource, request: &Request) -> Size {
        let clearly = request.grain + self.hysteresis;
        match resource {
            Resource::Cpu => clearly.max(HYSTERESIS_CPU.into()).min(request.extra),
            Resource::Memory => clearly,
        }
    }

    /// The reason for a `request` for which the capacity is too small.
    fn host_full(&self, resource: Resource, request: &Request) -> Reason {
        Reason::HostFull {
            resource,
            free: resource.amount(self.left.max(Size::ZERO)),
            committed: self.committed_amount(resource, request),
        }
    }

    /// The committed amount, if it is large enough to matter for `request`.
    fn committed_amount(&self, resource: Resource, request: &Request) -> Option<Amount> {
        (self.committed >= request.grain).then(|| resource.amount(self.committed))
    }
}

/// Puts the grants of two groups back into the order of `requests`.
pub(super) fn merge(
    requests: &[Request],
    is_first: impl Fn(&Request) -> bool,
    groups: [Vec<Portion>; 2],
) -> Vec<Portion> {
    let [mut first, mut second] = groups.map(Vec::into_iter);
    let grant = |request| {
        if is_first(request) { first.next() } else { second.next() }
    };
    requests.iter().filter_map(grant).collect()
}

/// Divides `left` fairly, the smallest request first. The remainder from rounding is distributed in single steps.
fn divide(left: &mut Size, requests: &[Request]) -> Vec<Size> {
    let mut granted = vec![Size::ZERO; requests.len()];
    let mut order: Vec<usize> = (0..requests.len()).collect();
    order.sort_by(|a, b| requests[*a].extra.0.total_cmp(&requests[*b].extra.0));
    for (place, &i) in order.iter().enumerate() {
        let Request { extra, grain, .. } = requests[i];
        let part = Size(left.0 / (order.len() - place) as f64);
        granted[i] = if extra <= part {
            extra
        } else {
            grain * (part.max(Size::ZERO) / grain + ROUNDING).floor()
        };
        *left -= granted[i];
    }
    for &i in &order {
        let Request { extra, grain, .. } = requests[i];
        if granted[i] + grain <= extra + Size(ROUNDING) && grain <= *left {
            granted[i] += grain;
            *left -= grain;
        }
    }
    granted
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::request::Demand;
    use vm_autoscale_model::GuestKind;

    /// The grants from `capacity` for requests, each with its amount and its step.
    fn grants<const N: usize>(capacity: f64, requests: [(f64, f64); N]) -> Vec<f64> {
        let requests = requests.map(|(extra, grain)| Request {
            demand: Demand::Extra,
            extra: Size(extra),
            grain: Size(grain),
            kind: GuestKind::Qemu,
            urgent: false,
            was_refused: false,
        });
        let mut left = Size(capacity);
        let granted = divide(&mut left, &requests);
        assert_eq!(left + granted.iter().copied().sum(), Size(capacity));
        granted.iter().map(|size| size.0).collect()
    }

    #[test]
    fn a_large_request_gets_the_part_that_a_small_one_does_not_need() {
        assert_eq!(grants(8.0, [(7.0, 1.0), (1.0, 1.0)]), [7.0, 1.0]);
    }

    #[test]
    fn a_balloon_gets_a_further_step_if_a_dimm_does_not_fit() {
        assert_eq!(grants(384.0, [(256.0, 64.0), (512.0, 512.0)]), [256.0, 0.0]);
    }
}
