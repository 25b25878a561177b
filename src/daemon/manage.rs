//! Opts a VM in: adds the tag that the configuration selects, and keeps the VM's other tags.

use super::release::without_opt_in;
use super::tag_rights;
use vm_autoscale_act::Executor;
use vm_autoscale_api::{ApiProblem, CallerRights, Managed, ProblemCode};
use vm_autoscale_cluster::restore::Step;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Candidate, Selection, Settings, VmId};
use vm_autoscale_pve::Datacenter;

/// Opts `vm` in, with `profile` if it is set. Changes nothing if the VM is already managed with this profile.
///
/// # Errors
/// The caller may not change these tags, the configuration would not manage the VM with them or would select another
/// profile, or `qm` failed. Nothing was changed.
pub(super) async fn manage(
    executor: &Executor,
    layout: &Layout,
    settings: &Settings,
    rights: &CallerRights,
    vm: VmId,
    profile: Option<&str>,
) -> Result<Managed, ApiProblem> {
    let refused = |why: String| ApiProblem::new(ProblemCode::Conflict, why);
    let config = executor.config(vm).await;
    let config = config.map_err(|why| refused(why.into()))?;
    if let Some(fault) = config.fault(vm) {
        return Err(refused(fault));
    }

    let datacenter = &tag_rights::read_datacenter(layout).await?;
    let now = datacenter.candidate(vm, &config);
    if let Selection::Managed(own) = settings.selection(&now)
        && profile.is_none_or(|profile| profile == own.profile)
    {
        return Ok(Managed {
            vmid: vm,
            kind: config.kind(),
            profile: own.profile.clone(),
            command: None,
        });
    }

    // `qm` writes the tags only if the configuration is still the one that is checked here.
    let tag = tag(settings, profile)?;
    let mut tags = without_opt_in(&config, settings);
    tags.push(&tag);
    tag_rights::check_change(layout, datacenter, rights, &config, &tags).await?;

    // Before writing the new tags, check that they would select the VM with the requested profile.
    let lower: Vec<String> = tags.iter().map(|tag| tag.to_ascii_lowercase()).collect();
    let mut then = Candidate {
        tags: &lower,
        ..now
    };
    if datacenter.is_registered(&tag) {
        then.member.registered_tags.push(tag.clone());
    }
    let profile = profile_with(settings, datacenter, &then, &tag, profile);
    let profile = profile.map_err(|why| match rights {
        CallerRights::Admin => refused(why),
        // The reason quotes the configuration and the registered tags.
        CallerRights::User { .. } => refused(format!(
            "the agent's configuration does not let the tag {tag} opt VM {vm} in; ask an administrator"
        )),
    })?;

    let step = Step::Set(vec![("tags".to_owned(), tags.join(";"))]);
    let command = step.command(config.kind(), vm);
    let set = executor
        .set_owner_options(vm, &config, &step.qm_options())
        .await;
    set.map_err(|e| ApiProblem::new(ProblemCode::Failed, e.to_string()))?;
    Ok(Managed {
        vmid: vm,
        kind: config.kind(),
        profile,
        command: Some(command),
    })
}

/// The tag that selects `profile`.
fn tag(settings: &Settings, profile: Option<&str>) -> Result<String, ApiProblem> {
    let Some(tag) = settings.select.tags.first() else {
        let why = "select.tags in the configuration is empty: add the VM to select.vms";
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
    then: &Candidate<'_>,
    tag: &str,
    profile: Option<&str>,
) -> Result<String, String> {
    let vm = then.id;
    match settings.selection(then) {
        Selection::Managed(own) if profile.is_none_or(|profile| profile == own.profile) => {
            Ok(own.profile.clone())
        }
        Selection::Managed(own) => Err(format!(
            "vms.{vm}.profile in the configuration selects the profile {} for {vm}, regardless of its tags",
            own.profile
        )),
        Selection::Unusable(why) => Err(why),
        Selection::No => Err(match settings.select.excluded(then) {
            Some(entry) => {
                format!("select.exclude in the configuration has {entry}: {vm} is never managed")
            }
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
    use vm_autoscale_pve::VmConfig;

    /// The profile that VM 101 would have after `manage` with `profile`, if it had no tags before.
    fn outcome(settings: &Settings, profile: Option<&str>) -> Result<String, String> {
        let tag = tag(settings, profile).map_err(|problem| problem.message)?;
        let config = VmConfig::parse(&format!("tags: {tag}\n"));
        let datacenter = Datacenter::default();
        let then = datacenter.candidate(VmId::try_from(101).unwrap(), &config);
        profile_with(settings, &datacenter, &then, &tag, profile)
    }

    #[test]
    fn manage_refuses_a_vm_that_the_configuration_would_not_select_and_names_the_remedy() {
        let mut settings = Settings::default();
        let fast = VmSettings {
            profile: "fast".to_owned(),
            ..VmSettings::default()
        };
        settings.profiles.insert("fast".to_owned(), fast);
        assert_eq!(outcome(&settings, None).unwrap(), "default");
        assert_eq!(outcome(&settings, Some("fast")).unwrap(), "fast");
        let unknown = outcome(&settings, Some("fats")).unwrap_err();
        assert_eq!(unknown, "there is no profile \"fats\"");
        let mut excluded = settings.clone();
        excluded.select.exclude = vec![VmId::try_from(101).unwrap().into()];
        assert!(
            outcome(&excluded, None)
                .unwrap_err()
                .contains("select.exclude")
        );
        let mut trusting = settings.clone();
        trusting.select.trust_tags = TrustTags::Registered;
        let why = outcome(&trusting, None).unwrap_err();
        assert!(why.contains("--registered-tags 'autoscale'"), "{why}");
        settings.select.tags.clear();
        assert!(outcome(&settings, None).unwrap_err().contains("select.vms"));
    }
}
