//! The methods: the ways to change the size of a running guest.
//!
//! No match here has a `_` arm, so the compiler asks for each property of a new method.

use serde::{Deserialize, Serialize};

use crate::{ConfiguredOptions, Cores, GuestKind, Mib, Resource, Size};

/// The part of a VM's CPU limit for QEMU's own threads, which the limit also covers. Without it, a guest that uses its
/// whole limit slows its own disks and network down.
pub const QEMU_THREADS: Cores = Cores::milli(200);

/// A way to change one resource of a running guest. VMs have the first five, containers the others.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    schemars::JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[derive(strum::Display)]
#[strum(serialize_all = "lowercase")]
#[schemars(rename = "Lever")]
pub enum Method {
    /// Virtual CPUs, which are plugged and unplugged one by one.
    Vcpus,
    /// The CPU limit of the VM's control group, in tenths of a core.
    Cpulimit,
    /// The memory that the balloon leaves to the guest, up to the ceiling.
    Balloon,
    /// DIMMs, in the sizes that Proxmox VE plugs.
    Dimm,
    /// The balloon up to `memory`, and a [virtio-mem device](crate::VirtioMem) above it.
    #[serde(rename = "virtio-mem")]
    #[strum(serialize = "virtio-mem")]
    VirtioMem,
    /// The CPU limit of a container (`cpulimit`), in tenths of a core.
    #[serde(rename = "quota")]
    #[strum(serialize = "quota")]
    ContainerCpuLimit,
    /// The memory limit of a container (`memory`).
    Limit,
    /// The CPUs of a container (`cores`), which its programs can see.
    Cores,
}

impl Method {
    /// The largest `cpulimit` of a VM (QemuServer.pm: $confdesc). That of a container is 8192, which no node reaches
    /// (pve-container: Config.pm: $confdesc).
    pub const CPULIMIT_MAX: Cores = Cores::whole(128);

    pub fn resource(self) -> Resource {
        match self {
            Self::Vcpus | Self::Cpulimit | Self::ContainerCpuLimit | Self::Cores => Resource::Cpu,
            Self::Balloon | Self::Dimm | Self::VirtioMem | Self::Limit => Resource::Memory,
        }
    }

    /// The kind of guest that has this method.
    pub fn guest(self) -> GuestKind {
        match self {
            Self::Vcpus | Self::Cpulimit | Self::Balloon | Self::Dimm | Self::VirtioMem => {
                GuestKind::Qemu
            }
            Self::ContainerCpuLimit | Self::Limit | Self::Cores => GuestKind::Lxc,
        }
    }

    /// Whether the method plugs and unplugs vCPUs, which do not help a single busy thread.
    pub fn plugs_vcpus(self) -> bool {
        match self {
            Self::Vcpus => true,
            Self::Cpulimit
            | Self::Balloon
            | Self::Dimm
            | Self::VirtioMem
            | Self::ContainerCpuLimit
            | Self::Limit
            | Self::Cores => false,
        }
    }

    /// Whether the method limits the CPU time of the guest and leaves the number of its CPUs unchanged.
    pub fn limits_cpu_time(self) -> bool {
        match self {
            Self::Cpulimit | Self::ContainerCpuLimit => true,
            Self::Vcpus
            | Self::Balloon
            | Self::Dimm
            | Self::VirtioMem
            | Self::Limit
            | Self::Cores => false,
        }
    }

    /// Whether the method moves the balloon, which the auto-ballooning of Proxmox VE also moves.
    pub fn moves_balloon(self) -> bool {
        match self {
            Self::Balloon | Self::VirtioMem => true,
            Self::Vcpus
            | Self::Cpulimit
            | Self::Dimm
            | Self::ContainerCpuLimit
            | Self::Limit
            | Self::Cores => false,
        }
    }

    /// Whether this method moves what `other` moves. virtio-mem includes the balloon.
    pub fn includes(self, other: Self) -> bool {
        self == other || self == Self::VirtioMem && other == Self::Balloon
    }

    pub fn plugs_dimms(self) -> bool {
        match self {
            Self::Dimm => true,
            Self::Vcpus
            | Self::Cpulimit
            | Self::Balloon
            | Self::VirtioMem
            | Self::ContainerCpuLimit
            | Self::Limit
            | Self::Cores => false,
        }
    }

    /// The most that this method lets a guest have with the configured options `own`; infinite if it sets no limit.
    pub fn configured_limit(self, own: &ConfiguredOptions) -> Size {
        match self {
            Self::Vcpus | Self::Cores => self.size_at_start(own),
            Self::Cpulimit | Self::ContainerCpuLimit => {
                own.cpulimit.map_or(Size::INFINITE, Size::from)
            }
            Self::Balloon | Self::VirtioMem if own.most_memory() < own.memory => {
                own.most_memory().into()
            }
            Self::Balloon | Self::VirtioMem => Size::INFINITE,
            Self::Dimm | Self::Limit => own.memory.into(),
        }
    }

    /// The size that the programs of a guest find if it starts with the configured options `own`.
    pub fn size_at_start(self, own: &ConfiguredOptions) -> Size {
        let vcpus = Cores::whole(own.vcpus.unwrap_or(own.max_vcpus));
        match self {
            Self::Vcpus => vcpus.into(),
            Self::Cpulimit => own.cpulimit.map_or(vcpus, |limit| limit.min(vcpus)).into(),
            Self::Balloon | Self::Dimm | Self::VirtioMem => {
                let balloon = own.balloon.filter(|balloon| *balloon > Mib::ZERO);
                balloon.unwrap_or(own.memory).min(own.memory).into()
            }
            Self::Limit => own.memory.into(),
            Self::Cores => own.cores.map_or(Size::INFINITE, |cores| Cores::whole(cores).into()),
            // Programs in a container do not see its CPU limit.
            Self::ContainerCpuLimit => Size::ZERO,
        }
    }
}
