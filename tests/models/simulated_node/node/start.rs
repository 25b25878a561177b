//! The QEMU that Proxmox VE starts with a configuration file, or the error with which it refuses the start.
//!
//! Source: `qemu-server: src/PVE/QemuServer.pm: config_to_command`, `QemuServer/Memory.pm: config`.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use super::machine::{Balloon, Config, MIB, Machine};
use super::monitor::save::Save;
use super::virtio_mem::VirtioMem;

#[cfg(test)]
mod advised;
mod refusals;
pub(crate) mod topology;

use refusals::{check_cpu_devices, check_numa, check_reach, uses_vhost};
use topology::Topology;

/// The boot memory of a VM with memory hotplug (`Mem.pm: $STATICMEM`).
const STATIC_MIB: u64 = 1024;
/// The file with the number of memory regions of a vhost device. A test can change it before a VM starts.
pub(crate) const VHOST_REGIONS_FILE: &str = "sys/module/vhost/parameters/max_mem_regions";
/// The default of that number (Linux: `drivers/vhost/vhost.c`).
pub(crate) const VHOST_REGIONS: usize = 64;
/// The regions that the pieces of the first mebibyte take. This is an estimate.
const LOW_REGIONS: usize = 5;
/// The error of QEMU for a DIMM without a region (`hw/mem/memory-device.c: memory_device_check_addable`).
pub(crate) const NO_REGION: &str = "a used vhost backend has not enough free memory slots left";

/// The sizes of DIMMs in the order of Proxmox VE: 8 groups of 32 DIMMs, which double from 512 MiB.
fn dimm_ladder() -> impl Iterator<Item = u64> {
    (0..8u32).flat_map(|group| std::iter::repeat_n(512u64 << group, 32))
}

fn number(config: &Config, key: &str) -> Option<u64> {
    config.get(key).and_then(|value| value.parse().ok())
}

/// Reads `memory` in either form.
pub(crate) fn memory_mib(config: &Config) -> u64 {
    let text = config.get("memory").map_or("512", String::as_str);
    let text = text.strip_prefix("current=").unwrap_or(text);
    text.parse().unwrap_or(512)
}

/// The words of `args`, which end the command line of QEMU. Quotes are not interpreted.
pub(crate) fn extra_arguments(config: &Config) -> impl Iterator<Item = &str> {
    let parts = config.get("args").map_or("", String::as_str).split('\'');
    // Every second part is in quotes.
    parts.enumerate().flat_map(|(position, part)| match position % 2 {
        0 => part.split_whitespace().collect(),
        _ => vec![part],
    })
}

/// Whether `hotplug` contains `feature`. `1` means the default, which contains neither CPU nor memory.
fn hotplugs(config: &Config, feature: &str) -> bool {
    config
        .get("hotplug")
        .is_some_and(|list| list.split([',', ';', ' ']).any(|entry| entry.trim() == feature))
}

impl Machine {
    /// The QEMU that Proxmox VE starts with `config`. The errors are those of `qm start`.
    pub(crate) fn start(config: &Config, pid: u32, host_cpus: u32) -> Result<Self> {
        let sockets = number(config, "sockets").unwrap_or(1).max(1) as u32;
        let cores = number(config, "cores").unwrap_or(1).max(1) as u32;
        let most = sockets.saturating_mul(cores);
        ensure!(most <= host_cpus, "MAX {host_cpus} vcpus allowed per VM on this node");
        let vcpus = number(config, "vcpus").map_or(most, |n| n as u32);
        check_cpu_devices(config, vcpus)?;
        let topology = Topology::of(config)?;
        let memory_hotplug = hotplugs(config, "memory");
        let numa = number(config, "numa") == Some(1);
        if memory_hotplug {
            check_memory_hotplug(config, numa)?;
            check_reach(config)?;
        }
        check_numa(config)?;
        let mut machine = Self {
            topology: topology.clone(),
            cpu_type: cpu_type(config),
            numa,
            memory_hotplug,
            hugepages: config.contains_key("hugepages"),
            vcpus: Vec::new(),
            boot_memory: memory_mib(config) * MIB,
            dimms: Vec::new(),
            most_dimms: None,
            backends: BTreeMap::new(),
            balloon: None,
            virtio_mem: None,
            save: Save::Done,
            throttles_at_once: false,
            running: true,
            prelaunch: false,
            incoming: None,
            requests: Vec::new(),
            next_tid: pid + 1,
        };
        for index in 0..topology.at_boot {
            machine.add_vcpu(None, index, true);
        }
        for (number, index) in (2..).zip(topology.devices) {
            machine.add_vcpu(Some(format!("cpu{number}")), index, true);
        }
        if memory_hotplug {
            machine.lay_out_dimms(config)?;
        }
        machine.virtio_mem = VirtioMem::start(config, machine.boot_memory)?;
        // QEMU: hw/virtio/virtio-balloon.c: virtio_balloon_device_realize.
        let has_own_balloon =
            config.get("args").is_some_and(|args| args.contains("-device virtio-balloon"));
        ensure!(
            !has_own_balloon || number(config, "balloon") == Some(0),
            "Only one balloon device is supported"
        );
        machine.add_balloon(config);
        Ok(machine)
    }

    /// Connects the VM's network cards to a vhost with this number of memory regions. Each DIMM needs one.
    pub(crate) fn connect_vhost(&mut self, config: &Config, regions: usize) -> Result<()> {
        if uses_vhost(config) {
            let most = regions.saturating_sub(LOW_REGIONS + self.topology.configured.0 as usize);
            ensure!(self.dimms.len() <= most, "{NO_REGION}");
            self.most_dimms = Some(most);
        }
        Ok(())
    }

    /// Distributes the memory of a VM with memory hotplug among boot memory and DIMMs.
    fn lay_out_dimms(&mut self, config: &Config) -> Result<()> {
        let memory = memory_mib(config);
        let gigantic = config.get("hugepages").is_some_and(|size| size == "1024");
        let sockets = u64::from(self.topology.configured.0);
        let boot = STATIC_MIB * if gigantic { sockets } else { 1 };
        ensure!(memory >= boot, "minimum memory must be {boot}MB");
        self.boot_memory = boot * MIB;
        let mut reached = boot;
        for (slot, size) in dimm_ladder().enumerate() {
            if reached >= memory {
                break;
            }
            let size = if gigantic { size * 2 } else { size };
            ensure!(
                reached + size <= memory,
                "memory size ({memory}) must be aligned to {size} for hotplugging"
            );
            let (id, memdev) = (format!("dimm{slot}"), format!("mem-dimm{slot}"));
            self.backends.insert(memdev.clone(), size * MIB);
            self.add_dimm(id, memdev, (slot as u64 % 32) % sockets)?;
            reached += size;
        }
        for dimm in &mut self.dimms {
            (dimm.hotplugged, dimm.online) = (false, true);
        }
        Ok(())
    }

    /// Adds the balloon device with the configured minimum as its target, as Proxmox VE does at a cold start.
    fn add_balloon(&mut self, config: &Config) {
        let target = number(config, "balloon");
        if target == Some(0) {
            return;
        }
        self.balloon = Some(Balloon {
            polling_s: 2,
            deflates_on_oom: extra_arguments(config)
                .any(|word| word == "virtio-balloon-pci.deflate-on-oom=on"),
            ..Balloon::default()
        });
        if let Some(mib) = target {
            self.set_balloon(mib * MIB);
        }
    }
}

/// Checks the settings that memory hotplug excludes (`Mem.pm: config`).
fn check_memory_hotplug(config: &Config, numa: bool) -> Result<()> {
    let has = |prefix: &str| {
        config
            .keys()
            .any(|key| key.strip_prefix(prefix).is_some_and(|rest| rest.parse::<u32>().is_ok()))
    };
    ensure!(numa, "NUMA needs to be enabled for memory hotplug");
    ensure!(!has("numa"), "cannot enable memory hotplugging with custom NUMA topology");
    ensure!(!has("virtiofs"), "Memory hotplug does not work in combination with virtio-fs.");
    Ok(())
}

/// The value of `-cpu`. Without KVM, Proxmox VE uses qemu64, on which its x86-64-v2 models are also based.
pub(super) fn cpu_type(config: &Config) -> &'static str {
    let emulated = config.get("kvm").is_some_and(|kvm| kvm == "0");
    let model = config.get("cpu").map_or("kvm64", String::as_str);
    let model = model.split(',').next().unwrap_or_default();
    let model = model.strip_prefix("cputype=").unwrap_or(model);
    match model {
        _ if emulated => "qemu64-x86_64-cpu",
        "host" => "host-x86_64-cpu",
        "max" => "max-x86_64-cpu",
        "kvm64" => "kvm64-x86_64-cpu",
        _ => "qemu64-x86_64-cpu",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(lines: &str) -> Config {
        let pair = |line: &str| {
            let (key, value) = line.split_once(": ").unwrap();
            (key.to_owned(), value.to_owned())
        };
        lines.lines().map(pair).collect()
    }

    fn start(lines: &str) -> Result<Machine> {
        Machine::start(&config(lines), 20_000, 16)
    }

    #[test]
    fn memory_is_laid_out_in_dimms_as_pve_does_it() {
        // The values are from qemu-server's own tests, memory-hotplug.conf.
        let lines = "sockets: 2\ncores: 1\nmemory: 66560\nnuma: 1\nhotplug: memory,cpu";
        let machine = start(lines).unwrap();
        let count = |mib: u64| {
            let sizes = machine.dimms.iter().map(|dimm| dimm.size / MIB);
            sizes.filter(|size| *size == mib).count()
        };
        assert_eq!(machine.boot_memory, 1024 * MIB);
        assert_eq!([count(512), count(1024), count(2048)], [32, 32, 8]);
        let nodes: Vec<u64> = machine.dimms.iter().map(|dimm| dimm.node).collect();
        assert_eq!(nodes[..4], [0, 1, 0, 1]);
    }

    #[test]
    fn a_vm_that_pve_cannot_start_is_refused_with_the_message_of_pve() {
        let hotplug = "numa: 1\nhotplug: memory,cpu\n";
        for (lines, error) in [
            (
                format!("{hotplug}memory: 2100"),
                "memory size (2100) must be aligned to 512 for hotplugging",
            ),
            (format!("{hotplug}memory: 512"), "minimum memory must be 1024MB"),
            (
                "hotplug: memory\nmemory: 2048".to_owned(),
                "NUMA needs to be enabled for memory hotplug",
            ),
            ("cores: 17".to_owned(), "MAX 16 vcpus allowed per VM on this node"),
        ] {
            assert_eq!(start(&lines).unwrap_err().to_string(), error);
        }
    }

    /// As QEMU 10.0 does with the command lines of qemu-server 8.4 and 9.2.
    #[test]
    fn smp_in_args_replaces_the_topology_and_keeps_the_number_of_vcpus() {
        let vcpus = |options: &str| {
            let machine = start(&format!("args: -smp sockets=1,cores=8,maxcpus=8\n{options}"));
            machine.map(|machine| (machine.vcpus.len(), machine.max_vcpus())).ok()
        };
        assert_eq!(vcpus("cores: 2"), Some((2, 8)));
        assert_eq!(vcpus("cores: 2\nsockets: 2"), Some((4, 8)));
        assert_eq!(vcpus("cores: 2\nvcpus: 6"), Some((6, 8)));
        assert_eq!(vcpus("cores: 2\nhotplug: cpu"), Some((2, 8)));
        assert_eq!(vcpus("cores: 2\nvcpus: 4\nhotplug: cpu"), None);
        assert_eq!(vcpus("cores: 9"), None);
        assert!(start("cores: 2\nvcpus: 6").is_err());
    }

    #[test]
    fn a_dimm_takes_the_gap_that_another_left() {
        let mut machine = start("numa: 1\nhotplug: memory\nmemory: 2560").unwrap();
        let gap = machine.dimms[1].clone();
        machine.remove_device("dimm1");
        machine.add_dimm("new".to_owned(), gap.memdev, 0).unwrap();
        let new = &machine.dimms[1];
        assert_eq!((new.addr, new.slot, new.hotplugged), (gap.addr, gap.slot, true));
    }

    #[test]
    fn hotplug_1_means_neither_cpu_nor_memory() {
        let machine = start("hotplug: 1\nnuma: 1\ncores: 4\nvcpus: 2\nmemory: 2100").unwrap();
        assert!(!machine.memory_hotplug);
        assert_eq!(machine.boot_memory, 2100 * MIB);
        assert!(machine.vcpus.iter().all(|vcpu| vcpu.id.is_none()));
    }
}
