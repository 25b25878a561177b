//! A virtio-mem device in `args`, and the driver of Linux for it. All figures are those of real guests in QEMU 10.

use anyhow::{Context, Result, ensure};

use super::machine::{Config, MIB};
use super::reaction::Delays;
use super::scenario::GuestSpec;
use super::start::{cpu_type, extra_arguments};

const GIB: u64 = 1024 * MIB;
/// The unit of the device.
pub(crate) const BLOCK: u64 = 2 * MIB;
/// The speeds of the driver, in MiB per second.
const PLUGS: f64 = 6000.0;
const UNPLUGS: f64 = 1000.0;
/// The driver stops plugging when this much is offline.
const MOST_OFFLINE: u64 = GIB;
/// The blocks with data of the kernel that stay after an unplug, once the guest has had more than [`USED_FROM`].
const REMAINDER: u64 = 8 * MIB;
const USED_FROM: u64 = 128 * MIB;
/// The usable region ends this far above the highest request (QEMU: virtio-mem.c: virtio_mem_resize_usable_region).
const BEYOND_REQUEST: u64 = 256 * MIB;
/// The seconds after which the driver repeats what QEMU has refused.
const RETRIES_AFTER_S: f64 = 50.0;

/// The device with its driver. Sizes in bytes.
#[derive(Debug, Clone, Default)]
pub(crate) struct VirtioMem {
    /// The device id, and that of its backend.
    pub(crate) id: String,
    pub(crate) memdev: String,
    /// The address in the guest, and the most that can be plugged.
    pub(crate) addr: u64,
    pub(crate) size: u64,
    pub(crate) requested: u64,
    pub(crate) plugged: u64,
    /// The part of `plugged` that the guest does not use.
    pub(crate) offline: u64,
    /// Whether somebody has written `online` to `auto_online_blocks` since the boot.
    pub(crate) is_told_to_online: bool,
    /// Whether somebody has written `auto-movable` to `online_policy` since the boot. No slab then lies in plugged memory.
    pub(crate) is_movable: bool,
    /// The memory blocks of Linux, and the region in which it uses whole ones.
    memory_block: u64,
    usable: u64,
    /// Whether a migration or a save is running.
    pub(crate) is_busy: bool,
    /// The seconds until the driver begins, or tries again.
    rests_s: f64,
    delays: Delays,
    has_remainder: bool,
}

/// The value of `key` in the first argument that starts with `name`.
fn property<'a>(config: &'a Config, name: &str, key: &str) -> Option<&'a str> {
    let argument = extra_arguments(config).find(|word| word.starts_with(name))?;
    argument.split(',').find_map(|part| part.strip_prefix(key)?.strip_prefix('='))
}

fn bytes(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = [("M", MIB), ("G", GIB)].into_iter().find(|(name, _)| *name == unit)?.1;
    Some(number.parse::<u64>().ok()? * unit)
}

/// The memory block of a Linux whose boot memory ends at `end` (arch/x86/mm/init_64.c: probe_memory_block_size).
fn memory_block(end: u64) -> u64 {
    if end < 64 * GIB { 128 * MIB } else { (1 << end.trailing_zeros()).clamp(128 * MIB, 2 * GIB) }
}

impl VirtioMem {
    /// The device of a QEMU that starts with `config` and `memory`, if it has one. The errors are those of QEMU.
    pub(crate) fn start(config: &Config, memory: u64) -> Result<Option<Self>> {
        let of_device = |key| property(config, "virtio-mem-pci,", key);
        let Some((id, memdev)) = of_device("id").zip(of_device("memdev")) else {
            return Ok(None);
        };
        let maxmem = property(config, "maxmem=", "maxmem").and_then(bytes);
        let maxmem = maxmem.context("the configuration is not prepared for memory devices")?;
        let size = property(config, "memory-backend-ram,", "size").and_then(bytes);
        let size = size.context("property 'size' of the backend is not set")?;
        ensure!(
            maxmem >= memory,
            "invalid value of maxmem: maximum memory size must be at least the initial memory size"
        );
        ensure!(maxmem - memory >= size, "not enough space for memory devices");

        // hw/i386/pc.c: pc_get_device_memory_range. The range for PCI devices follows.
        let is_q35 = config.get("machine").is_some_and(|it| it.contains("q35"));
        let (split_at, low) = if is_q35 { (2816 * MIB, 2 * GIB) } else { (3584 * MIB, 3 * GIB) };
        let high = if memory < split_at { 0 } else { memory - low };
        let start = (4 * GIB + high).next_multiple_of(GIB);
        let end = start + maxmem - memory;
        let cpu = config.get("cpu").map_or("", String::as_str);
        let bits = cpu.split(',').find_map(|part| part.strip_prefix("phys-bits=")?.parse().ok());
        // With KVM, the model `host` has the node's address bits, whatever `phys-bits` says.
        let bits = bits.filter(|_| cpu_type(config) != "host-x86_64-cpu");
        ensure!(end + 32 * GIB <= 1 << bits.unwrap_or(40_u32), "phys-bits too low");
        let addr = of_device("memaddr")
            .and_then(|text| u64::from_str_radix(text.strip_prefix("0x")?, 16).ok());
        let addr = addr.unwrap_or(start);
        ensure!(
            start <= addr && addr + size <= end,
            "can't add memory device, usable range for memory devices is exceeded"
        );
        Ok(Some(Self {
            id: id.to_owned(),
            memdev: memdev.to_owned(),
            addr,
            size,
            memory_block: memory_block(4 * GIB + high),
            ..Self::default()
        }))
    }

    /// Sets the request, which wakes the driver even if the value is the same.
    pub(crate) fn request(&mut self, size: u64) {
        if self.requested == self.plugged || self.rests_s > 0.0 {
            self.rests_s = self.delays.next_s();
        }
        self.requested = size;
        self.usable = self.usable.max(size + BEYOND_REQUEST).min(self.size);
    }

    /// A reset unplugs everything, and keeps the request.
    pub(crate) fn reset(&mut self) {
        (self.plugged, self.offline, self.rests_s) = (0, 0, 0.0);
        (self.is_told_to_online, self.has_remainder) = (false, false);
        (self.is_movable, self.usable) = (false, 0);
        self.request(self.requested);
    }

    /// Lets the driver work for `dt` seconds. It unplugs memory that programs use, too. In a guest that `has_run_out`, it finds no memory
    /// for the page structures of new blocks ("adding memory failed: -12").
    pub(crate) fn advance(&mut self, spec: &GuestSpec, dt: f64, has_run_out: bool) {
        self.rests_s -= dt;
        let dt = dt.min(-self.rests_s);
        if !spec.virtio_mem_driver || self.requested == self.plugged || self.rests_s > 0.0 {
            return;
        }
        let step = |speed: f64| ((speed * dt * MIB as f64) as u64).next_multiple_of(BLOCK);
        if self.is_busy || (has_run_out && self.requested > self.plugged) {
            self.rests_s = RETRIES_AFTER_S;
        } else if self.requested > self.plugged {
            let reachable = self.requested.min(self.usable - self.usable % self.memory_block);
            let mut more = reachable.saturating_sub(self.plugged).min(step(PLUGS));
            if !spec.onlines_virtio_mem && !self.is_told_to_online {
                more = more.min(MOST_OFFLINE - self.offline);
                self.offline += more;
            }
            self.plugged += more;
        } else {
            let online = self.plugged - self.offline;
            self.has_remainder |= online > USED_FROM && !self.is_movable;
            let stays =
                if self.has_remainder { REMAINDER.max(spec.slab_mib * MIB).min(online) } else { 0 };
            let less = self.plugged.saturating_sub(self.requested.max(stays)).min(step(UNPLUGS));
            self.plugged -= less;
            self.offline = self.offline.saturating_sub(less);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plug_takes_time_and_fails_in_a_guest_that_has_run_out() {
        let args = "-m maxmem=512G -object memory-backend-ram,id=mem,size=8G -device virtio-mem-pci,id=vmas,memdev=mem";
        let config = Config::from_iter([("args".into(), args.into())]);
        let mut device = VirtioMem::start(&config, 4 * GIB).unwrap().unwrap();
        let spec = GuestSpec { onlines_virtio_mem: true, ..GuestSpec::default() };
        device.request(2 * GIB);
        device.advance(&spec, 0.2, true);
        device.advance(&spec, 10.0, false);
        assert_eq!(device.plugged, 0, "the driver rests after its failure");
        device.request(2 * GIB);
        device.advance(&spec, 0.19, false);
        assert!((1..2 * GIB).contains(&device.plugged));
        device.advance(&spec, 0.5, false);
        assert_eq!(device.plugged, 2 * GIB);
    }

    /// As QEMU 10 does on KVM.
    #[test]
    fn the_model_host_ignores_phys_bits() {
        let args = "-m maxmem=128G -object memory-backend-ram,id=mem,size=1G -device virtio-mem-pci,id=vmas,memdev=mem";
        for (cpu, starts) in [("host,phys-bits=36", true), ("kvm64,phys-bits=36", false)] {
            let lines = [("args", args), ("cpu", cpu)];
            let config = Config::from_iter(lines.map(|(key, value)| (key.into(), value.into())));
            assert_eq!(VirtioMem::start(&config, GIB).is_ok(), starts, "{cpu}");
        }
    }

    /// The sizes in MiB are those of Debian 13 in QEMU.
    #[test]
    fn a_large_guest_plugs_only_whole_blocks_of_the_usable_region() {
        let args = "-m maxmem=512G -object memory-backend-ram,id=mem,size=8G -device virtio-mem-pci,id=vmas,memdev=mem";
        let spec = GuestSpec { onlines_virtio_mem: true, ..GuestSpec::default() };
        for (gib, machine, requests, plugged) in [
            (60, "pc", &[32][..], 32),
            (64, "pc", &[512], 0),
            (64, "pc", &[1536], 1024),
            (64, "q35", &[1024], 0),
            (64, "q35", &[3072], 2048),
            (64, "q35", &[2048, 32], 32),
            (64, "q35", &[4096, 3072], 3072),
        ] {
            let lines = [("args", args), ("machine", machine)];
            let config = Config::from_iter(lines.map(|(key, value)| (key.into(), value.into())));
            let mut device = VirtioMem::start(&config, gib * GIB).unwrap().unwrap();
            for mib in requests {
                device.request(mib * MIB);
            }
            device.advance(&spec, 10.0, false);
            assert_eq!(device.plugged / MIB, plugged, "{gib} {machine} {requests:?}");
        }
    }
}
