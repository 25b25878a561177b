//! The commands for hints and limits of users: they check and store them, and answer with the valid ones.

mod checks;

use std::mem::discriminant;

use super::{Context, Daemon, queue, records};
use checks::{check_here, check_hint, check_limits, on_other_node};
use vm_autoscale_api::{
    ApiProblem, CallerRights, CommandResult, Hinted, LimitsSet, ProblemCode, Request,
};
use vm_autoscale_host::{clock, pools};
use vm_autoscale_model::{
    Actor, Amount, Command, Hint, Moment, REASON_MAX, RequestKey, RequestedLimits, Resource,
    UserLimit, UserLimits, UserSettings, VmId, sanitize,
};
use vm_autoscale_present::detail;

/// The largest number of hints for one VM from each kind of sender: root, hooks and users.
const HINTS: usize = 8;
/// The largest number of remembered requests for one VM. They are in a small file in /etc/pve.
const REQUESTS: usize = 200;

/// Stores or removes hints or limits. The next decision follows them.
pub(super) fn start(daemon: &mut dyn Daemon, request: Request, vm: VmId) {
    let now = clock::now();
    let mut command = request.command.clone();
    let refused = match check_command(daemon, &mut command, vm, now) {
        Ok(refused) => refused,
        Err(problem) => return refuse(daemon, request, vm, problem),
    };
    records::record_start(daemon, &request);
    let users = daemon.users().clone();
    let by = request.by.clone();
    let key = request.key.clone();
    let rights = request.rights.clone();
    let work = pools::USER_SETTINGS.run(move || {
        let mut is_copy = false;
        let changed = users.change(vm, now, |settings| {
            // A client can repeat a request with the same Idempotency-Key. The agent applies the request once.
            is_copy = is_known(settings, key.as_ref())?;
            if !is_copy {
                apply_user_command(settings, command, &by, &rights, now)?;
                remember(settings, key, now);
            }
            Ok(())
        });
        changed.map(|()| is_copy)
    });
    queue::spawn(daemon, work, move |daemon, changed| {
        let unavailable = |why| {
            let why = format!(
                "/etc/pve has not confirmed the command, which can still take effect: {why}"
            );
            ApiProblem::new(ProblemCode::Unavailable, why)
        };
        finish(daemon, request, vm, changed.map_err(unavailable).flatten(), refused);
    });
}

/// Shows the settings that are valid now, and answers with them. `changed` is `Ok(true)` if the request was a copy of an
/// earlier one and so changed nothing.
fn finish(
    daemon: &mut dyn Daemon,
    request: Request,
    vm: VmId,
    changed: Result<bool, ApiProblem>,
    refused: Vec<String>,
) {
    let UserSettings { hints, limits, .. } = daemon.users().settings_of(vm, clock::now());
    daemon.change_state(&|state| {
        for shown in state.vms.iter_mut().filter(|shown| shown.vmid == vm) {
            shown.hints.clone_from(&hints);
            shown.limits = limits.allowed(&shown.allow);
        }
    });
    let answer = match request.command {
        Command::Limit { .. } | Command::Unlimit { .. } => {
            let known = daemon.state().and_then(|state| state.vm(vm));
            let allow = known.map(|vm| vm.allow).unwrap_or_default();
            let limits = limits.allowed(&allow);
            CommandResult::Limited(Box::new(LimitsSet { vmid: vm, limits, allow }))
        }
        _ => CommandResult::Hinted(Hinted { vmid: vm, hints, refused }),
    };
    daemon.queue().needs_decision |= changed.is_ok();
    match changed {
        Ok(true) => {
            // The events already have the first request.
            daemon.discard_command(request.id);
            queue::answer(request.reply, Ok(answer));
        }
        Ok(false) if matches!(answer, CommandResult::Limited(_)) => {
            queue::finish_after_decision(daemon, request, Ok(answer), |_, _| true);
        }
        // Hints are answered at once, because one request can have a hundred alerts.
        changed => queue::finish(daemon, request, changed.map(|_| answer)),
    }
}

/// Checks that the agent can follow the command. Removes the sizes of a hint that the guest cannot get, and returns the
/// reasons.
fn check_command(
    daemon: &dyn Daemon,
    command: &mut Command,
    vm: VmId,
    now: Moment,
) -> Result<Vec<String>, ApiProblem> {
    let kind = daemon.kind_of(vm);
    let state = daemon.state();
    let is_removal = matches!(command, Command::Withdraw { .. } | Command::Unlimit { .. });
    if daemon.activity().releases.holds(vm) && !is_removal {
        let why = detail::being_released(kind, vm);
        return Err(ApiProblem::new(ProblemCode::Conflict, why));
    }
    match command {
        Command::Hint { at_least, lasts, .. } => check_hint(kind, vm, at_least, *lasts, state),
        Command::Limit { cpu, memory, until, .. } => {
            check_limits(kind, vm, (*cpu, *memory), *until, state, now).map(|()| Vec::new())
        }
        _ => check_here(vm, state).map(|()| Vec::new()),
    }
}

/// Answers a command that the agent cannot follow. A guest that it does not know can be on another node.
fn refuse(daemon: &mut dyn Daemon, request: Request, vm: VmId, problem: ApiProblem) {
    if problem.code != ProblemCode::NotFound {
        return queue::finish(daemon, request, Err(problem));
    }
    let Context { layout, node, .. } = daemon.context();
    let work = pools::USER_SETTINGS.run(move || on_other_node(&layout, &node, vm));
    queue::spawn(daemon, work, |daemon, other_node| {
        let problem = other_node.ok().flatten().unwrap_or(problem);
        queue::finish(daemon, request, Err(problem));
    });
}

/// Whether the request with `key` was applied already.
fn is_known(settings: &UserSettings, key: Option<&RequestKey>) -> Result<bool, ApiProblem> {
    let Some(key) = key else { return Ok(false) };
    let mut requests = settings.requests.iter();
    match requests.find(|(_, known)| known.key == key.key) {
        Some((_, known)) if known.content != key.content => {
            let why = "this Idempotency-Key was used for another request within a day";
            Err(ApiProblem::new(ProblemCode::Conflict, why))
        }
        known => Ok(known.is_some()),
    }
}

/// Remembers the request with `key`, which was applied at `now`.
fn remember(settings: &mut UserSettings, key: Option<RequestKey>, now: Moment) {
    let requests = &mut settings.requests;
    requests.extend(key.map(|key| (now, key)));
    requests.drain(..requests.len().saturating_sub(REQUESTS));
}

/// Applies `command` of the user `by` to `settings`. Only an administrator can replace or remove what root has set.
fn apply_user_command(
    settings: &mut UserSettings,
    command: Command,
    by: &Actor,
    rights: &CallerRights,
    now: Moment,
) -> Result<(), ApiProblem> {
    let UserSettings { hints, limits, .. } = settings;
    let is_protected = |owner: &Actor| *owner == Actor::Root && *rights != CallerRights::Admin;
    let check_owner = |owner: Option<&Actor>, what: &str| match owner {
        Some(owner) if is_protected(owner) => {
            let why = format!("needs Sys.Modify on /, because {owner} has set {what}");
            Err(ApiProblem::new(ProblemCode::Forbidden, why))
        }
        _ => Ok(()),
    };
    let check_limit_owners = |limits: &UserLimits, cpu: bool, memory: bool| {
        let of_cpu = if cpu { limits.cpu.as_ref() } else { None };
        check_owner(of_cpu.map(|limit| &limit.by), "the limits of the CPU")?;
        let of_memory = if memory { limits.memory.as_ref() } else { None };
        check_owner(of_memory.map(|limit| &limit.by), "the limits of the memory")
    };
    match command {
        Command::Hint { vmid, at_least, lasts, reason, name } => {
            let hint = |at_least: Amount| Hint {
                vm: vmid,
                at_least,
                until: now + lasts,
                by: by.clone(),
                reason: sanitize(&reason, REASON_MAX),
                name: sanitize(&name, REASON_MAX),
            };
            let new: Vec<Hint> = at_least.into_iter().map(hint).collect();

            // Replaced hints are removed first, so that they do not count against the maximum.
            hints.retain(|old| !new.iter().any(|new| new.replaces(old)));
            hints.extend(new);
            let is_alike = |hint: &&Hint| discriminant(&hint.by) == discriminant(by);
            if hints.iter().filter(is_alike).count() > HINTS {
                let why = format!("guest {vmid} has {HINTS} hints already; withdraw one first");
                return Err(ApiProblem::new(ProblemCode::Conflict, why));
            }
        }
        Command::Withdraw { resource, name, by, .. } => {
            check_owner(by.as_ref(), "these hints")?;
            hints.retain(|hint| {
                let is_meant = resource.is_none_or(|resource| hint.at_least.resource() == resource)
                    && name.as_ref().is_none_or(|name| hint.name == *name)
                    && by.as_ref().is_none_or(|by| hint.by == *by);
                !is_meant || is_protected(&hint.by)
            });
        }
        Command::Limit { cpu, memory, until, .. } => {
            // A resource that the command does not name keeps its limit.
            check_limit_owners(limits, cpu.is_some(), memory.is_some())?;
            limits.cpu = cpu.map(|cpu| limit(cpu, until, by)).or(limits.cpu.take());
            let memory = memory.map(|memory| limit(memory, until, by));
            limits.memory = memory.or(limits.memory.take());
        }
        Command::Unlimit { resource, .. } => {
            // A command without a resource removes both limits.
            let cpu = resource != Some(Resource::Memory);
            let memory = resource != Some(Resource::Cpu);
            check_limit_owners(limits, cpu, memory)?;
            limits.cpu.take_if(|_| cpu);
            limits.memory.take_if(|_| memory);
        }
        _ => {}
    }
    Ok(())
}

fn limit<T>(asked: RequestedLimits<T>, until: Option<Moment>, by: &Actor) -> UserLimit<T> {
    UserLimit { min: asked.min, max: asked.max, until, by: by.clone() }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use vm_autoscale_model::KEY_LIFETIME;

    const NOW: Moment = Moment::from_millis(1_800_000_000_000);

    fn key(key: &str, content: &str) -> Option<RequestKey> {
        let [key, content] = [key, content].map(str::to_owned);
        Some(RequestKey { key, content })
    }

    /// The settings that the agent of another node reads from /etc/pve.
    fn elsewhere(settings: &UserSettings) -> UserSettings {
        serde_json::from_str(&serde_json::to_string(settings).unwrap()).unwrap()
    }

    #[test]
    fn a_request_is_known_for_a_day_also_on_another_node() {
        let mut settings = UserSettings::default();
        let first = key("build 7", "{}");
        assert_eq!(is_known(&settings, first.as_ref()), Ok(false));
        remember(&mut settings, first.clone(), NOW);
        remember(&mut settings, None, NOW);
        let there = elsewhere(&settings);
        assert!(!there.is_empty(), "the file stays without a valid hint");
        let known = |at| is_known(&there.valid_at(at), first.as_ref());
        assert_eq!(known(NOW + KEY_LIFETIME), Ok(true));
        assert_eq!(known(NOW + KEY_LIFETIME + Duration::from_secs(1)), Ok(false));
        let other = is_known(&there, key("build 7", "[]").as_ref());
        assert_eq!(other.unwrap_err().code, ProblemCode::Conflict);
    }

    #[test]
    fn only_the_last_requests_are_kept() {
        let mut settings = UserSettings::default();
        for number in 0..=REQUESTS {
            remember(&mut settings, key(&number.to_string(), ""), NOW);
        }
        assert_eq!(settings.requests.len(), REQUESTS);
        assert_eq!(settings.requests[0].1.key, "1");
    }
}
