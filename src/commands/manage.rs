//! Opts a VM in: adds the tag that the configuration selects, and keeps the VM's other tags. A released guest of
//! `select.vms` needs no tag: it only loses its mark.

use super::release::requests::note_managed;
use super::{
    Context, Daemon, PrepareOrder, Users, admin_limits, prepare, queue, records, tag_rights,
};
use vm_autoscale_api::{ApiProblem, CallerRights, CommandResult, Managed, ProblemCode, Request};
use vm_autoscale_cluster::released_path;
use vm_autoscale_cluster::restore::SetCommand;
use vm_autoscale_host::clock;
use vm_autoscale_model::{
    Actor, Candidate, Chosen, Exclusion, GuestKind, OutcomeCause, Selection, Settings, VmId, order,
};
use vm_autoscale_plans::without_opt_in;
use vm_autoscale_pve::Datacenter;

pub(super) fn start(daemon: &mut dyn Daemon, request: Request, vm: VmId, order: order::Manage) {
    let is_root = request.by == Actor::Root;
    let dry_run = order.dry_run;
    if let Err(problem) = admin_limits::check(&order.limits, &request.rights) {
        return queue::finish(daemon, request, Err(problem));
    }
    let context = daemon.context();
    let rights = request.rights.clone();
    let users = daemon.users().clone();
    let leaves_vcpus_offline = order.limits.cpu_method.is_none()
        && daemon.state().is_some_and(|state| state.leaves_vcpus_offline(vm));
    let is_windows = daemon.guests().config(vm).is_some_and(|config| config.is_windows());
    let work = async move {
        let mut managed = manage(&context, &rights, &users, vm, &order).await?;
        if !dry_run {
            // A user who may not cancel a release must not do it by repeating an opt-in.
            if managed.command.is_some() || rights == CallerRights::Admin {
                note_managed(&context.layout, vm).await;
            }
            managed.earlier_limits = admin_limits::store(users, vm, order.limits).await?;
        }
        Ok(add_reach(&context, &order, is_root, managed).await)
    };
    let answer = move |mut managed: Managed| {
        if leaves_vcpus_offline {
            for range in &mut managed.reach.ranges {
                range.note_offline_vcpus(vm, is_windows);
            }
        }
        CommandResult::Managed(managed.into())
    };
    if dry_run {
        return queue::spawn(daemon, work, move |daemon, result: Result<_, ApiProblem>| {
            queue::finish(daemon, request, result.flatten().map(answer))
        });
    }
    let Some(request) = queue::when_free(daemon, request, vm) else {
        return;
    };
    records::record_start(daemon, &request);
    queue::spawn_setting_options(daemon, vm, work, move |daemon, result| {
        // The guest is also managed if only its preparation has failed.
        if result.is_ok() {
            daemon.activity_mut().note_managed(vm);
        }
        queue::finish_after_decision(daemon, request, result.flatten().map(answer), is_shown);
    });
}

/// Adds how far the guest can grow, and prepares it if the `order` asks for that.
async fn add_reach(
    context: &Context,
    order: &order::Manage,
    is_root: bool,
    mut managed: Managed,
) -> Result<Managed, ApiProblem> {
    let needed =
        PrepareOrder { limits: order.limits, is_root, ..PrepareOrder::for_limits(managed.vmid) };
    match prepare::prepare(context, needed, !order.prepare || order.dry_run).await {
        Ok(prepared) => {
            managed.reach = prepared.reach.clone();
            managed.preparation = order.prepare.then_some(prepared);
        }
        Err(problem) if order.dry_run => return Err(problem),
        Err(ApiProblem { message: why, .. }) if order.prepare => {
            let why = format!("the guest is managed, but not prepared ({why}); repeat the command");
            return Err(ApiProblem::new(ProblemCode::Failed, why));
        }
        // `doctor` reports a guest that cannot be examined.
        Err(_) => {}
    }
    Ok(managed)
}

/// What the command has changed, for the history.
pub(super) fn changes(managed: &Managed) -> Vec<String> {
    let limits = managed.earlier_limits.map(|_| "set the limits".to_owned());
    let prepared = managed.preparation.iter().filter(|prepared| prepared.done);
    let opt_in_or_limits = managed.command.clone().or(limits);
    opt_in_or_limits.into_iter().chain(prepared.map(prepare::detail)).collect()
}

/// Whether the last decision knew the opt-in. A decision can have used old tags if /etc/pve was slow.
fn is_shown(daemon: &dyn Daemon, answer: &CommandResult) -> bool {
    let CommandResult::Managed(managed) = answer else {
        return true;
    };
    let settings = daemon.context().settings;
    let guest = daemon.guests().candidate(managed.vmid);
    let selection = guest.map(|guest| settings.selection(&guest));
    matches!(selection, Some(Selection::Managed(own)) if own.profile == managed.profile)
}

/// Opts the guest in, with the profile of `order` if it has one. Changes nothing in a dry run, or if the guest is already
/// managed with this profile.
async fn manage(
    context: &Context,
    rights: &CallerRights,
    users: &Users,
    vm: VmId,
    order: &order::Manage,
) -> Result<Managed, ApiProblem> {
    let profile = order.profile.as_deref();
    let Context { executor, layout, settings, .. } = context;
    let refused = |why: String| ApiProblem::new(ProblemCode::Conflict, why);
    let failed = |why: OutcomeCause| ApiProblem::new(ProblemCode::Failed, why.to_string());
    let config = executor.config(vm).await;
    let config = config.map_err(|why| refused(why.into()))?;
    if let Some(fault) = config.fault(vm) {
        return Err(refused(fault));
    }

    let managed = |profile: String, command| Managed {
        vmid: vm,
        kind: config.kind(),
        profile,
        command,
        reach: Default::default(),
        preparation: None,
        earlier_limits: None,
    };

    // The choice is stored first, because the agent acts on a guest as soon as it is selected.
    let store_choice = async |by_selection: Chosen, is_new: bool| {
        let is_admin = *rights == CallerRights::Admin;
        if order.dry_run || !is_new && (order.in_group || !is_admin) {
            return Ok(());
        }
        let chosen = match (order.in_group, by_selection) {
            (true, Chosen::ByTag) => Some(Chosen::InGroup),
            (false, Chosen::InGroup) => Some(Chosen::ByName),
            _ => None,
        };
        if !is_new && users.settings_of(vm, clock::now()).limits.chosen == chosen {
            return Ok(());
        }
        admin_limits::store_choice(users.clone(), vm, chosen).await
    };

    let datacenter = &tag_rights::read_datacenter(layout, vm).await?;
    let now = datacenter.candidate(vm, &config);
    if let Selection::Managed(own) = settings.selection(&now)
        && profile.is_none_or(|profile| profile == own.profile)
    {
        store_choice(own.chosen, false).await?;
        return Ok(managed(own.profile.clone(), None));
    }

    // The excluding tag is ignored on some managed guests, such as billed ones, so an opt-in could override it.
    if let Some(why @ Exclusion::Tag) = settings.exclusion(&now) {
        return Err(refused(format!("{why}: {vm} is never managed")));
    }

    let mut unmarked = now.clone();
    unmarked.member.is_released = false;
    if *rights == CallerRights::Admin
        && let Selection::Managed(own) = settings.selection(&unmarked)
        && profile.is_none_or(|profile| profile == own.profile)
    {
        store_choice(own.chosen, true).await?;
        if !order.dry_run {
            let removed = executor.mark_released(vm, false).await;
            removed.map_err(failed)?;
        }
        let command = format!("rm /etc/pve/{}", released_path(vm));
        return Ok(managed(own.profile.clone(), Some(command)));
    }

    // `qm` writes the tags only if the configuration is still the one that is checked here.
    let tag = tag(settings, profile)?;
    let mut tags = without_opt_in(&config, settings);
    tags.push(&tag);
    tag_rights::check_change(layout, datacenter, rights, &config, &tags).await?;

    let lower: Vec<String> = tags.iter().map(|tag| tag.to_ascii_lowercase()).collect();
    let then = Candidate { tags: &lower, ..now.clone() };
    let profile = profile_with(settings, datacenter, then, &tag, profile)
        .map_err(|why| refusal(why, rights, &tag, config.kind(), vm))?;
    let step = SetCommand::Set(vec![("tags".to_owned(), tags.join(";"))]);
    let command = step.command(config.kind(), vm);
    if order.dry_run {
        return Ok(managed(profile, Some(command)));
    }
    // A guest that has opted in already only gets another profile.
    let has_own_tag = settings.tagged_profile(&now).is_some();
    store_choice(Chosen::ByTag, !has_own_tag).await?;
    let set = executor.set_configured_options(vm, &config, &step.qm_options()).await;
    set.map_err(failed)?;
    if *rights == CallerRights::Admin && now.member.is_released {
        let removed = executor.mark_released(vm, false).await;
        removed.map_err(failed)?;
    }
    Ok(managed(profile, Some(command)))
}

/// The answer if `tag` would not opt the guest in. The reason `why` quotes the configuration and the registered tags.
fn refusal(why: String, rights: &CallerRights, tag: &str, kind: GuestKind, vm: VmId) -> ApiProblem {
    let why = match rights {
        CallerRights::Admin => why,
        CallerRights::User { .. } => format!(
            "the agent's configuration does not let the tag {tag} opt {kind} {vm} in; ask an administrator"
        ),
    };
    ApiProblem::new(ProblemCode::Conflict, why)
}

/// The tag that selects `profile`.
fn tag(settings: &Settings, profile: Option<&str>) -> Result<String, ApiProblem> {
    let Some(tag) = settings.select.tags.first() else {
        let why = "select.tags in the configuration is empty: add the guest to select.vms";
        return Err(ApiProblem::new(ProblemCode::Conflict, why));
    };
    match profile {
        None | Some("default") => Ok(tag.clone()),
        Some(profile) if settings.profiles.contains_key(profile) => Ok(format!("{tag}-{profile}")),
        Some(profile) => {
            let message = format!("there is no profile {profile:?}");
            Err(ApiProblem {
                errors: [("profile".to_owned(), message.clone())].into(),
                ..ApiProblem::new(ProblemCode::Conflict, message)
            })
        }
    }
}

/// The profile that the configuration selects for the VM `then`, which has the new `tag`. The error explains why the
/// configuration does not manage the VM or selects another profile.
fn profile_with(
    settings: &Settings,
    datacenter: &Datacenter,
    mut then: Candidate<'_>,
    tag: &str,
    profile: Option<&str>,
) -> Result<String, String> {
    let vm = then.id;
    if datacenter.is_registered(tag) {
        then.member.registered_tags.push(tag.to_owned());
    }
    match settings.selection(&then) {
        Selection::Managed(own) if profile.is_none_or(|profile| profile == own.profile) => {
            Ok(own.profile.clone())
        }
        Selection::Managed(own) => Err(format!(
            "vms.{vm}.profile in the configuration selects the profile {} for {vm}, regardless of its tags",
            own.profile
        )),
        Selection::Unusable(why) => Err(why),
        Selection::No => Err(match settings.exclusion(&then) {
            Some(why) => format!("{why}: {vm} is never managed"),
            None => format!(
                "select.trust_tags is registered, and the tag {tag} is not: {}",
                datacenter.register(&[tag.to_owned()])
            ),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_model::{TrustTags, VmSettings};
    use vm_autoscale_options::VmConfig;

    /// The profile that VM 101 would have after `manage` with `profile`, if it had no tags before.
    fn outcome(settings: &Settings, profile: Option<&str>) -> Result<String, String> {
        let tag = tag(settings, profile).map_err(|problem| problem.message)?;
        let config = VmConfig::parse(&format!("tags: {tag}\n"));
        let datacenter = Datacenter::default();
        let then = datacenter.candidate(VmId::try_from(101).unwrap(), &config);
        profile_with(settings, &datacenter, then, &tag, profile)
    }

    #[test]
    fn manage_refuses_a_vm_that_the_configuration_would_not_select_and_names_the_remedy() {
        let mut settings = Settings::default();
        let fast = VmSettings { profile: "fast".to_owned(), ..VmSettings::default() };
        settings.profiles.insert("fast".to_owned(), fast);
        assert_eq!(outcome(&settings, None).unwrap(), "default");
        assert_eq!(outcome(&settings, Some("fast")).unwrap(), "fast");
        let unknown = outcome(&settings, Some("fats")).unwrap_err();
        assert_eq!(unknown, "there is no profile \"fats\"");
        let mut excluded = settings.clone();
        excluded.select.exclude = vec![VmId::try_from(101).unwrap().into()];
        assert!(outcome(&excluded, None).unwrap_err().contains("select.exclude"));
        let mut trusting = settings.clone();
        trusting.select.trust_tags = TrustTags::Registered;
        let why = outcome(&trusting, None).unwrap_err();
        assert!(why.contains("--registered-tags 'autoscale'"), "{why}");
        settings.select.tags.clear();
        assert!(outcome(&settings, None).unwrap_err().contains("select.vms"));
    }
}
