//! `vm-autoscale manage VMID`: the daemon opts a VM in by a tag. The VM keeps its other tags.

use hyper::Method;
use serde_json::json;

use super::output::OutputFormat;
use super::{CommandResult, agent, etc_pve, read_active_settings, show};
use crate::diagnose::unknown_profile;
use vm_autoscale_api::Managed;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::VmId;
use vm_autoscale_pve::{VmConfig, VmList, pmxcfs};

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
