//! The slots for vCPUs that QEMU makes of the `-smp` of Proxmox VE and of those in `args`.
//!
//! Source: `qemu-server: QemuServer.pm: config_to_command (3383-3395)`; QEMU: `hw/core/machine-smp.c`, `hw/i386/x86-common.c:
//! x86_cpu_pre_plug`. Errors have the text of QEMU.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use super::refusals::plugs_one_by_one;
use super::{Config, extra_arguments, number};

#[derive(Debug, Clone)]
pub(crate) struct Topology {
    /// The `-smp` of Proxmox VE.
    pub(crate) option: String,
    /// The `sockets` and `cores` in the file, which make up the NUMA nodes.
    pub(crate) configured: (u32, u32),
    pub(crate) sockets: u32,
    /// The slots of each socket.
    pub(crate) cores: u32,
    /// The vCPUs that `-smp` creates.
    pub(crate) at_boot: u32,
    /// The slots of the vCPUs that Proxmox VE adds as devices.
    pub(crate) devices: Vec<u32>,
}

impl Topology {
    pub(crate) fn of(config: &Config) -> Result<Self> {
        let count = |key| number(config, key).unwrap_or(1).max(1) as u32;
        let configured @ (sockets, cores) = (count("sockets"), count("cores"));
        let all = sockets.saturating_mul(cores);
        let vcpus = number(config, "vcpus").map_or(all, |vcpus| vcpus as u32);
        let first = if plugs_one_by_one(config) { 1 } else { vcpus };
        let option = format!("{first},sockets={sockets},cores={cores},maxcpus={all}");

        // QEMU merges the options, and the last value of a key counts.
        let words: Vec<&str> = extra_arguments(config).collect();
        let further = words.windows(2).filter(|pair| pair[0] == "-smp").map(|pair| pair[1]);
        let mut values = BTreeMap::new();
        for part in
            [option.as_str()].into_iter().chain(further).flat_map(|option| option.split(','))
        {
            let (key, value) = part.split_once('=').unwrap_or(("cpus", part));
            values.insert(key, value.parse::<u32>()?);
        }
        let slots = values["maxcpus"];
        ensure!(
            slots.is_multiple_of(values["sockets"] * values["cores"]),
            "Invalid CPU topology: product of the hierarchy must match maxcpus"
        );
        ensure!(
            (1..=slots).contains(&values["cpus"]),
            "Invalid CPU topology: maxcpus must be equal to or greater than smp"
        );
        ensure!(
            number(config, "numa") != Some(1) || all <= slots,
            "CPU index ({slots}) should be smaller than maxcpus ({slots})"
        );
        let mut topology = Self {
            configured,
            sockets: values["sockets"],
            cores: slots / values["sockets"],
            at_boot: values["cpus"],
            devices: Vec::new(),
            option: option.clone(),
        };
        for index in first..vcpus {
            let slot = topology.slot(index / cores, index % cores)?;
            ensure!(slot >= topology.at_boot, "CPU[{slot}] with APIC ID {slot} exists");
            topology.devices.push(slot);
        }
        Ok(topology)
    }

    pub(crate) fn slots(&self) -> u32 {
        self.sockets * self.cores
    }

    /// The index of a slot.
    pub(crate) fn slot(&self, socket: u32, core: u32) -> Result<u32> {
        for (name, value, limit) in
            [("socket-id", socket, self.sockets), ("core-id", core, self.cores)]
        {
            ensure!(value < limit, "Invalid CPU {name}: {value} must be in range 0:{}", limit - 1);
        }
        Ok(socket * self.cores + core)
    }

    /// The NUMA node of a slot, unless it is a spare one.
    pub(crate) fn node(&self, slot: u32) -> Option<u32> {
        let (sockets, cores) = self.configured;
        (slot < sockets * cores).then_some(slot / cores)
    }
}
