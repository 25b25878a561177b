//! The sentences of a [`Capability`] and of its causes.

use std::fmt;

use crate::{Capability, CapabilityCause};

impl fmt::Display for Capability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Now { least, most, shrinks } => {
                write!(f, "can change now, {least} to {most}")?;
                if *shrinks { Ok(()) } else { f.write_str(", upwards only") }
            }
            Self::AfterPowerCycle { why, .. } => {
                write!(f, "needs other options and a power cycle: {why}")
            }
            Self::No { why } => write!(f, "no: {why}"),
        }
    }
}

impl fmt::Display for CapabilityCause {
    // One line for each cause keeps the table readable.
    #[rustfmt::skip]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotRunning => f.write_str("the VM is not running"),
            Self::NotRead => f.write_str("the container was not read yet"),
            Self::OnlyForVms => f.write_str("containers do not support this method"),
            Self::VcpusNeedX86 => f.write_str("Proxmox VE plugs vCPUs on x86_64 only"),
            Self::NoCpuHotplug => f.write_str("the VM was started without CPU hotplug"),
            Self::OneCore => f.write_str("the VM has only one core"),
            Self::BalloonOff => f.write_str("the VM has no balloon device (balloon: 0)"),
            Self::NoBalloonDevice => f.write_str("QEMU has no balloon device"),
            Self::NoDriver => f.write_str("the guest's balloon driver does not answer"),
            Self::NoMemoryStatistics => f.write_str("the guest's balloon driver does not report the guest's memory"),
            Self::NoBalloonService => f.write_str("Windows reports its memory only while the balloon driver of virtio-win is installed and its service BalloonService runs (`blnsvr.exe -i` installs it)"),
            Self::HugePages => f.write_str("the VM's memory is in huge pages, which a balloon cannot give back"),
            Self::Passthrough => f.write_str("a device is passed through to the VM, which pins the VM's memory"),
            Self::PinnedByArgs => f.write_str("the VM's args keep all of its memory on the node (locked, preallocated or in huge pages)"),
            Self::Encrypted => f.write_str("the VM's memory is encrypted (amd-sev, intel-tdx), so the node cannot reclaim any memory"),
            Self::Virtiofs => f.write_str("memory hotplug does not work together with virtiofs"),
            Self::CustomNuma => f.write_str("memory hotplug does not work with a custom NUMA topology (numa0 to numa7)"),
            Self::DimmsNeedX86 => f.write_str("DIMMs are plugged on x86_64 only"),
            Self::NoMemoryHotplug => f.write_str("the VM was started without memory hotplug"),
            Self::StartedWithoutSlots => f.write_str("QEMU was started before memory hotplug was switched on"),
            Self::VirtioMemConflict => f.write_str("the VM runs with options that do not go with its virtio-mem device"),
            Self::DriverSilent { seconds } => write!(f, "the guest's balloon driver has been silent for {seconds} s"),
            Self::VcpusDiffer { configured, plugged } => write!(f, "vCPUs are {configured} in the configuration and {plugged} in QEMU: power cycle the VM, or write `vcpus: {plugged}` into its configuration file"),
            Self::MemoryDiffers { configured, plugged } => write!(f, "the configuration says {configured} of memory, QEMU has {plugged}: a power cycle makes them agree"),
            Self::RawLimit { line } => write!(f, "the line {line} in the container's configuration sets the same limit: remove that line"),
            Self::Text(text) => f.write_str(text),
        }
    }
}
