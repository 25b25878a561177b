//! Checks that a user may make the change of tags that a command makes. `qm` and `pct` run as root, so Proxmox VE does not
//! apply its rules for tags to them.

use std::collections::BTreeSet;

use vm_autoscale_api::{ApiProblem, CallerRights, ProblemCode};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::pools;
use vm_autoscale_model::{Settings, VmId};
use vm_autoscale_options::VmConfig;
use vm_autoscale_plans::without_opt_in;
use vm_autoscale_pve::{Datacenter, VmList, pmxcfs};

/// The present rules for the tags of `vm`. The copy of the ticks is some seconds old, and empty if the file was never readable.
pub(super) async fn read_datacenter(layout: &Layout, vm: VmId) -> Result<Datacenter, ApiProblem> {
    let layout = layout.clone();
    read(move || vm_autoscale_report::read_datacenter(&layout, &[vm]).map_err(|e| e.to_string()))
        .await
}

/// Checks that a user may remove the tags by which `vm` opted in, and that no administrator has listed the guest.
pub(super) async fn check_opt_out(
    layout: &Layout,
    settings: &Settings,
    rights: &CallerRights,
    vm: VmId,
) -> Result<(), ApiProblem> {
    let datacenter = read_datacenter(layout, vm).await?;
    // A release follows its guest to another node, so the tags count wherever the guest is.
    for config in read_configs(layout, BTreeSet::from([vm])).await? {
        if settings.select.manages_by_list(&datacenter.candidate(vm, &config)) {
            let why = format!(
                "the configuration file manages {} {vm}, whatever its tags: its release needs Sys.Modify on /",
                config.kind()
            );
            return Err(ApiProblem::new(ProblemCode::Conflict, why));
        }
        let kept = without_opt_in(&config, settings);
        check_change(layout, &datacenter, rights, &config, &kept).await?;
    }
    Ok(())
}

/// Checks that the caller may replace the tags of `config` by `new`.
pub(super) async fn check_change(
    layout: &Layout,
    datacenter: &Datacenter,
    rights: &CallerRights,
    config: &VmConfig,
    new: &[&str],
) -> Result<(), ApiProblem> {
    let CallerRights::User { sees } = rights else {
        return Ok(());
    };
    let mut existing = BTreeSet::new();
    if datacenter.allows_existing_tags() {
        let seen = read_configs(layout, sees.clone()).await?;
        existing.extend(seen.into_iter().flat_map(|config| config.tags_as_written));
    }
    let old: Vec<&str> = config.tags_as_written.iter().map(String::as_str).collect();
    match datacenter.denied_tag(&old, new, &existing) {
        None => Ok(()),
        Some(tag) => Err(ApiProblem::new(
            ProblemCode::Forbidden,
            format!(
                "needs Sys.Modify on /, because the datacenter does not let users add or remove the tag {tag}"
            ),
        )),
    }
}

/// The configurations of those of `vms` that exist, on any node.
async fn read_configs(layout: &Layout, vms: BTreeSet<VmId>) -> Result<Vec<VmConfig>, ApiProblem> {
    let layout = layout.clone();
    read(move || {
        let list = VmList::read(&layout).map_err(|e| e.to_string())?;
        let mut configs = Vec::new();
        for vm in vms.into_iter().filter(|vm| list.has(*vm)) {
            let text = match list.get(vm) {
                Some(guest) => pmxcfs::read_vm_config(&layout, &guest.node, vm),
                None => Ok(None),
            };
            let text = text.map_err(|e| e.to_string())?;
            let text = text.ok_or_else(|| format!("the configuration of {vm} was not found"))?;
            configs.push(VmConfig::parse(&text));
        }
        Ok(configs)
    })
    .await
}

async fn read<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, ApiProblem> {
    let read = pools::SELECTION.run(work).await.map_err(|e| e.to_string());
    read.flatten().map_err(|why| {
        let why = format!("the tags cannot be checked, and nothing was changed: {why}");
        ApiProblem::new(ProblemCode::Unavailable, why)
    })
}
