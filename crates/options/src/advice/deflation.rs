//! The argument of QEMU with which a Linux guest takes memory out of its balloon before it kills a program. Proxmox VE has
//! no option for it (QemuServer.pm: config_to_command).

use crate::VmConfig;

pub use vm_autoscale_model::DEFLATION_ARGUMENT as ARGUMENT;

/// The reason why a VM with `config` cannot get the argument, if there is one.
pub fn obstacle(config: &VmConfig) -> Option<String> {
    let why = if config.template {
        "the VM is a template"
    } else if !config.is_linux() {
        "only a Linux guest (ostype: l26) is known to use it"
    } else if !config.has_balloon() {
        "the VM has no balloon device"
    } else if config.deflate_on_oom.is_some() {
        "args already has a value for it"
    } else {
        return config.pinned_because().map(String::from);
    };
    Some(why.to_owned())
}

/// `args` with the argument. It comes first, so that no quote or option of the admin can change its meaning.
pub fn added_to(args: Option<&str>) -> String {
    args.map_or(ARGUMENT.to_owned(), |args| format!("{ARGUMENT} {args}"))
}

/// `args` without the argument, if they have it.
pub fn removed_from(args: &str) -> Option<String> {
    crate::args::without(args, ARGUMENT)
}
