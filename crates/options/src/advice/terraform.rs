//! The lines that keep Terraform from reverting a preparation or the changes of the agent. The attributes are those of
//! `docs/resources` in bpg/terraform-provider-proxmox and in version 3 of Telmate/terraform-provider-proxmox.

use super::hotplug_words;
use crate::{Hotplug, OwnArgs, VmConfig};
use vm_autoscale_model::{GuestKind, TerraformLines};

/// The lines for a guest with these `notes` that has `config` once it is prepared.
pub fn lines(config: &VmConfig, notes: &str) -> TerraformLines {
    // The provider of Telmate writes "Managed by Terraform." into the notes by default.
    let marks = format!("{} {notes}", config.tags.join(" ")).to_lowercase();
    let resources = match config.kind() {
        GuestKind::Qemu => of_vm(config),
        GuestKind::Lxc => vec![
            (
                "proxmox_virtual_environment_container",
                ignoring("cpu[0].cores, cpu[0].limit, memory[0].dedicated"),
            ),
            ("proxmox_lxc", ignoring("cores, cpulimit, memory")),
            ("proxmox_lxc_guest", ignoring("cpu[0].cores, cpu[0].limit, memory")),
        ],
    };
    TerraformLines {
        detected: marks.contains("terraform") || marks.contains("opentofu"),
        resources: resources.into_iter().map(|(name, lines)| (name.to_owned(), lines)).collect(),
    }
}

fn of_vm(config: &VmConfig) -> Vec<(&'static str, String)> {
    let VmConfig { cores, numa, .. } = config;
    let vcpus = config.vcpus.unwrap_or(0);
    let memory = config.memory.0;
    // Both providers remove the balloon device unless it has a size.
    let balloon = config.balloon.unwrap_or(config.memory).0;
    let hotplug = hotplug_words(&config.hotplug);
    // The value of `args` can hold secrets, so it is ignored and not printed.
    let has_args = config.deflate_on_oom == Some(true) || config.own_args() != OwnArgs::default();
    let args = if has_args { ", kvm_arguments" } else { "" };
    // With virtio-mem, Terraform can go on setting the memory, but the agent deletes the minimum of auto-ballooning.
    let sizes = |memory: &str, balloon: &str| {
        if config.virtio_mem.is_none() {
            format!("{memory}{balloon}")
        } else if config.auto_ballooning().can_lower() {
            balloon.to_owned()
        } else {
            String::new()
        }
    };
    // The provider of bpg rejects the word `cloudinit`.
    let (bpg_hotplug, ignored) = if config.hotplug.contains(&Hotplug::CloudInit) {
        (String::new(), ", hotplug")
    } else {
        (format!("hotplug = \"{hotplug}\"\n"), "")
    };
    let bpg = format!(
        "{bpg_hotplug}\
         cpu {{\n  cores      = {cores}\n  hotplugged = {vcpus}\n  numa       = {numa}\n}}\n\
         memory {{\n  dedicated = {memory}\n  floating  = {balloon}\n}}\n"
    ) + &ignoring(&format!(
        "cpu[0].hotplugged, cpu[0].limit{}{ignored}{args}",
        sizes(",\n    memory[0].dedicated", ", memory[0].floating"),
    ));
    // Telmate's provider would send an ignored `args` with each update (proxmox-api-go: config__qemu.go: mapToAPI), which Proxmox VE
    // refuses from an API token even if it is unchanged (API2/Qemu.pm: check_vm_modify_config_perm). It never clears the option.
    let telmate =
        format!(
            "hotplug = \"{hotplug}\"\nmemory  = {memory}\nballoon = {balloon}\n\
         cpu {{\n  cores  = {cores}\n  vcores = {vcpus}\n  numa   = {numa}\n}}\n"
        ) + &ignoring(&format!("cpu[0].vcores, cpu[0].limit{}", sizes(", memory", ", balloon")));
    vec![("proxmox_virtual_environment_vm", bpg), ("proxmox_vm_qemu", telmate)]
}

fn ignoring(sizes: &str) -> String {
    format!("lifecycle {{\n  ignore_changes = [\n    description, tags,\n    {sizes},\n  ]\n}}\n")
}
