//! How an admin gives a guest a range. Each screen teaches it as the README does.

use std::fmt::Display;

use crate::{Amount, GuestKind, Mib, Resource};

/// The file that the package installs, and that all screens name.
pub const CONFIG_FILE: &str = "/etc/vm-autoscale/config.yaml";

/// The sentence for a guest `vm` that is not managed, or for any guest.
pub fn how_to_begin(vm: impl Display) -> String {
    format!(
        "To let a guest grow, add `select: {{vms: [{vm}]}}` and `vms: {{{vm}: {{prepare: true, cpu: {{max: 200%}}, memory: {{max: 200%}}}}}}` \
         to {CONFIG_FILE}"
    )
}

/// The section that lets a guest grow to `maximums`: `vms: {117: {prepare: true, cpu: {max: 4}, memory: {max: 6GiB}}}`.
pub fn range_section(kind: GuestKind, vm: impl Display, maximums: &[Amount]) -> String {
    let prepare = needs_preparation(kind, maximums).then(|| "prepare: true".to_owned());
    let limit = |maximum: &Amount| {
        format!("{}: {{max: {}}}", maximum.resource().key(), as_written(*maximum))
    };
    let keys: Vec<_> = prepare.into_iter().chain(maximums.iter().map(limit)).collect();
    format!("vms: {{{vm}: {{{}}}}}", keys.join(", "))
}

/// The command that does the same without the file: `vm-autoscale manage 117 --max-cpu 4 --max-memory 6GiB --prepare`.
pub fn range_command(kind: GuestKind, vm: impl Display, maximums: &[Amount]) -> String {
    let flag =
        |maximum: &Amount| format!(" --max-{} {}", maximum.resource().key(), as_written(*maximum));
    let flags: String = maximums.iter().map(flag).collect();
    let prepare = if needs_preparation(kind, maximums) { " --prepare" } else { "" };
    format!("vm-autoscale manage {vm}{flags}{prepare}")
}

/// The memory of a container grows without a preparation.
fn needs_preparation(kind: GuestKind, maximums: &[Amount]) -> bool {
    kind == GuestKind::Qemu || maximums.iter().any(|it| it.resource() == Resource::Cpu)
}

fn as_written(maximum: Amount) -> String {
    match maximum {
        Amount::Cpu(cores) => cores.ceil().to_string(),
        Amount::Memory(Mib(mib)) if mib.is_multiple_of(1024) => format!("{}GiB", mib / 1024),
        Amount::Memory(Mib(mib)) => format!("{mib}MiB"),
    }
}
