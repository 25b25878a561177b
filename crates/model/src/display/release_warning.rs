//! The sentences of a [`ReleaseWarning`].

use std::fmt;

use crate::{GuestKind, ReleaseWarning, Remedy, VmId};

impl fmt::Display for ReleaseWarning {
    // One line for each warning keeps the table readable.
    #[rustfmt::skip]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BalloonNeeded { vm, configured, needs } => write!(f, "the running VM is not reduced to {configured}: the guest needs {needs} now, and keeps its memory until its next power cycle; {}", release_again(*vm)),
            Self::BalloonLimited(memory) => write!(f, "balloon is set to {memory}, the present or pending memory: the earlier value was larger"),
            Self::VcpusLimited { configured, most } => write!(f, "vcpus is set to {most} instead of {configured}: the present or pending sockets × cores allow no more"),
            Self::VcpusOffline { plugged, why } => write!(f, "the restored vCPUs may be offline: {why}; run `chcpu -e {}-{}` in the guest, or reboot it", plugged.start, plugged.end.saturating_sub(1)),
            Self::LimitKept { vm, has: Some(has), configured, why } => write!(f, "memory stays at {has} instead of {configured}: {why}; {}", release_again(*vm)),
            Self::LimitKept { vm, has: None, configured, why } => write!(f, "memory is not restored to {configured}: {why}; {}", release_again(*vm)),
            Self::DimmsKept { has, configured, needs: Some(needs) } => write!(f, "the guest needs {needs}, but has only {configured} after its next power cycle; until then, it keeps its {has}"),
            Self::DimmsKept { has, configured, needs: None } => write!(f, "memory stays at {has} (it was {configured}) until the next power cycle: a release unplugs no DIMMs of a running VM"),
            Self::AutoBallooning(vm, least) => write!(f, "balloon is now below memory, so Proxmox VE can shrink the guest to {least} when the node is low on memory; to prevent that: qm set {vm} --delete balloon"),
            Self::DimmsLost { has, configured } => write!(f, "the VM has {has} of memory, and gets the {configured} of its configuration only with a power cycle"),
            Self::DimmsMissing { configured, why, command } => write!(f, "memory is not restored to {configured}: {why}; to try again: {command}"),
            Self::Refused { command, why } => write!(f, "Proxmox VE refuses `{command}`: {why}"),
            Self::Pending(vm, option) => write!(f, "{option} waits for a power cycle ({}; a reboot inside the guest is not enough)", Remedy::PowerCycle.command(GuestKind::Qemu, vm).unwrap_or_default()),
            Self::Waits(why) => write!(f, "the release waits: {why}"),
            Self::NotUndone(why) => write!(f, "the preparation is not undone: {why}"),
            Self::LargerInNotes(command) => write!(f, "the notes of the guest record a larger configured size; if that is right, run `{command}`"),
            Self::UnknownLine(why) => f.write_str(why),
            Self::FaultyConfiguration(file) => write!(f, "{} cannot be used (see `vm-autoscale check-config`): the release does not remove a tag that only this file selects, and its select.vms can opt the guest in again", file.display()),
        }
    }
}

/// The remedy for memory that `vm` keeps after its release.
fn release_again(vm: VmId) -> String {
    format!("run `vm-autoscale release {vm}` again when the guest needs less")
}
