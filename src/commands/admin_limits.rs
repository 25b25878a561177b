//! Checks and stores the limits that `manage` gives a guest.

use std::ops::RangeInclusive;

use super::Users;
use vm_autoscale_api::{ApiProblem, CallerRights, ProblemCode};
use vm_autoscale_config::{CORES, MEMORY, Scalar};
use vm_autoscale_host::{clock, pools};
use vm_autoscale_model::{AdminLimits, Chosen, LimitValue, RequestedLimits, VmId};

/// Checks `limits` as the configuration would. They replace it, so they need the same right.
pub(super) fn check(limits: &AdminLimits, rights: &CallerRights) -> Result<(), ApiProblem> {
    if !limits.is_empty() && *rights != CallerRights::Admin {
        let why = "limits in `manage` need Sys.Modify on /; users set limits with `limits`, within the allowed range";
        return Err(ApiProblem::new(ProblemCode::Forbidden, why));
    }
    match fault("cpu", limits.cpu, CORES).or(fault("memory", limits.memory, MEMORY)) {
        Some(why) => Err(ApiProblem::new(ProblemCode::BadRequest, why)),
        None => Ok(()),
    }
}

fn fault<T: Scalar + Copy + Ord>(
    key: &str,
    limits: Option<RequestedLimits<LimitValue<T>>>,
    range: RangeInclusive<T>,
) -> Option<String> {
    let RequestedLimits { min, max } = limits?;
    if let Some((min, max)) = min.zip(max)
        && min.is_above(max)
    {
        return Some(format!("{key}.min {} is above {key}.max {}", min.show(), max.show()));
    }
    let mut sizes = [min, max].into_iter().filter_map(|bound| bound?.split().0);
    let wrong = sizes.find(|size| !range.contains(size))?.show();
    Some(format!("{key}: expected {} to {}, got {wrong}", range.start().show(), range.end().show()))
}

/// Stores `limits` for `vm`, which is opted in. Returns the earlier ones, unless `limits` are empty.
pub(super) async fn store(
    users: Users,
    vm: VmId,
    limits: AdminLimits,
) -> Result<Option<AdminLimits>, ApiProblem> {
    if limits.is_empty() {
        return Ok(None);
    }
    let stored = pools::USER_SETTINGS.run(move || {
        let mut earlier = None;
        let changed = users.change(vm, clock::now(), |settings| {
            earlier = Some(settings.limits.admin);
            settings.limits.admin.update(limits);
            Ok(())
        });
        changed.map(|()| earlier)
    });
    let (code, why) = match stored.await {
        Ok(Ok(earlier)) => return Ok(earlier),
        Ok(Err(problem)) => (problem.code, problem.message),
        Err(why) => (ProblemCode::Unavailable, why.to_string()),
    };
    Err(ApiProblem::new(
        code,
        format!("the guest is managed, but its limits are not stored ({why}); repeat the command"),
    ))
}

/// Stores how `vm` is `chosen`; `None` if its selection shows that.
pub(super) async fn store_choice(
    users: Users,
    vm: VmId,
    chosen: Option<Chosen>,
) -> Result<(), ApiProblem> {
    let stored = pools::USER_SETTINGS.run(move || {
        users.change(vm, clock::now(), |settings| {
            settings.limits.chosen = chosen;
            Ok(())
        })
    });
    let stored = stored.await;
    stored.map_err(|why| ApiProblem::new(ProblemCode::Unavailable, why.to_string()))?
}
