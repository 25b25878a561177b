//! `vm-autoscale manage VMID`: the daemon opts a VM in by a tag. The VM keeps its other tags.

use hyper::Method;
use serde_json::json;

use super::output::OutputFormat;
use super::{CommandResult, agent, etc_pve, read_active_settings, show};
use crate::api::Managed;
use crate::model::{Settings, VmId};
use crate::paths::Layout;
use crate::pve::{VmConfig, VmList, pmxcfs};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The VM's number
    #[arg(value_name = "VMID")]
    pub(super) vm: VmId,
    /// The VM's profile; without this option, `default`
    #[arg(long, value_name = "PROFILE")]
    profile: Option<String>,
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let path = agent::path(layout, args.vm, "manage");
    let fields = json!({ "profile": args.profile });
    let managed: Managed = agent::send_command(layout, Method::POST, &path, fields)?;
    Ok(show(format, &managed, || text(&managed)))
}

/// The sentence about a tag that begins like an opt-in tag but names no profile, if one of `tags` does: it opts no VM in.
pub(super) fn unknown_profile(settings: &Settings, tags: &[String]) -> Option<String> {
    let begins = |tag: &String| {
        let mut own = settings.select.tags.iter();
        own.any(|own| {
            tag.strip_prefix(own.as_str())
                .is_some_and(|rest| rest.starts_with('-'))
        })
    };
    let is_unknown = |tag: &&String| begins(tag) && settings.profile_of_tag(tag).is_none();
    let tag = tags.iter().find(is_unknown)?;
    let profiles: Vec<&str> = settings.profiles.keys().map(String::as_str).collect();
    Some(format!(
        "the tag {tag} names no profile and does not opt in; profiles: {}",
        profiles.join(", ")
    ))
}

/// The message about a tag of `vm` that names an unknown profile; `None` without such a tag or a readable configuration.
pub(super) fn unknown_profile_of(layout: &Layout, vm: VmId) -> Option<String> {
    etc_pve::check_answers(layout).ok()?;
    let layout = layout.clone();
    let read = move || {
        let (settings, list) = (
            read_active_settings(&layout).ok()?,
            VmList::read(&layout).ok()?,
        );
        let text = pmxcfs::read_vm_config(&layout, &list.get(vm)?.node, vm).ok()??;
        unknown_profile(&settings, &VmConfig::parse(&text).tags)
    };
    etc_pve::with_deadline(read).ok()?
}

fn text(managed: &Managed) -> String {
    let (kind, vm, profile) = (managed.kind, managed.vmid, &managed.profile);
    match &managed.command {
        None => format!("{kind} {vm} was already managed with the profile {profile}.\n"),
        Some(command) => format!(
            "{kind} {vm} is now managed with the profile {profile}.\n  {command}\n\
             `vm-autoscale explain {vm}` shows what the agent does and why; `vm-autoscale release {vm}` undoes the \
             changes.\n"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_profile_is_reported_and_other_tags_are_not() {
        let reported = |tag: &str| unknown_profile(&Settings::default(), &[tag.to_owned()]);
        assert_eq!(
            reported("autoscale-databse").as_deref(),
            Some(
                "the tag autoscale-databse names no profile and does not opt in; profiles: default"
            )
        );
        for other in ["web", "autoscale", "autoscale-default", "autoscaler"] {
            assert_eq!(reported(other), None, "{other}");
        }
    }
}
