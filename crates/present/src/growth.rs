//! The step that lets a starved guest grow.

use vm_autoscale_model::report::GuestNeed;
use vm_autoscale_model::{
    Amount, GuestKind, MemoryLimit, Method, Reason, Remedy, Verdict, sufficient_size,
};

/// That step, or why there is none, as a clause. It is the step of `report`, if the guest is `assessed`.
pub fn way_to_grow(verdict: &Verdict, assessed: Option<&GuestNeed>) -> String {
    let kind = assessed.map(|guest| guest.kind);
    let kind = kind.or(verdict.method.map(Method::guest)).unwrap_or_default();
    let may_be_cache = assessed.is_some_and(|guest| guest.resource(verdict.resource).may_be_cache);
    match remedy(verdict, kind, assessed) {
        Some(remedy @ Remedy::Range { .. }) if may_be_cache => {
            format!(
                "{}; a cache in the guest, such as the ZFS ARC, fills any size, so limit that first",
                remedy.step(kind, verdict.vm)
            )
        }
        Some(remedy) => remedy.step(kind, verdict.vm),
        None if matches!(verdict.reason, Reason::VcpusFollowMemory { .. }) => {
            "give it more memory".to_owned()
        }
        None if has_whole_node(verdict) => "the node has no more capacity".to_owned(),
        None => {
            format!("`vm-autoscale report {}` shows why it gets no larger size now", verdict.vm)
        }
    }
}

fn is_at_ceiling(verdict: &Verdict) -> bool {
    matches!(verdict.reason, Reason::AtCeiling { .. } | Reason::AtMax { is_ceiling: true, .. })
}

/// Only the node limits a container.
fn has_whole_node(verdict: &Verdict) -> bool {
    is_at_ceiling(verdict) && matches!(verdict.method, Some(Method::Cores | Method::Limit))
}

fn remedy(verdict: &Verdict, kind: GuestKind, assessed: Option<&GuestNeed>) -> Option<Remedy> {
    match verdict.reason {
        Reason::VcpusFollowMemory { limit: MemoryLimit::Node, .. } => {
            return Some(Remedy::ShareMemory);
        }
        Reason::VcpusFollowMemory { limit: MemoryLimit::Guest, .. } => {
            let guest = assessed?;
            return guest.growth_step().or(guest.memory.advised.map(|_| Remedy::Rightsize));
        }
        _ if has_whole_node(verdict) => return None,
        _ => {}
    }
    let is_at_max = matches!(verdict.reason, Reason::AtMax { .. });
    let need = assessed.map(|guest| guest.resource(verdict.resource));
    // A higher ceiling gains nothing at a maximum that the admin has set.
    let gains_by_ceiling =
        !is_at_max || is_at_ceiling(verdict) && need.is_some_and(|need| need.maximum.is_none());
    match need {
        Some(need) if need.ceiling_is_pending && gains_by_ceiling => {
            return Some(Remedy::PowerCycle);
        }
        Some(need) if need.cannot_grow => return need.advised.map(|_| Remedy::Rightsize),
        Some(need) if need.grow_to.is_some() => return assessed?.growth_step(),
        _ => {}
    }
    let maximum = verdict.allocation.get().map(|has| sufficient_size(kind, has));
    // A guest that is not at its maximum needs only the preparation.
    let is_higher = |size: &Amount| match need.and_then(|need| need.maximum) {
        Some(maximum) => size.value() > maximum,
        None => need.is_some() || is_at_max,
    };
    Some(Remedy::Range { maximums: maximum.filter(is_higher).into_iter().collect() })
}
