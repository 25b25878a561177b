//! A running QEMU and its guest, second by second. The guest has no swap.

use vm_autoscale_model::Mib;
use vm_autoscale_options::{Hotplug, VmConfig};

use super::programs::{Programs, Victim};
use super::virtio_mem::{Device, Obstacles};
use super::{Harm, Load, Part};
use crate::day::{Guest, QEMU, Quirk};

/// The memory of a QEMU that has never executed its guest, as recorded.
const PRELAUNCH: i64 = 40;
/// The speed at which Windows writes zeroes to its memory at boot.
const ZEROES: i64 = 1024;
/// The speed at which QEMU pins the memory for a passed-through device. It is an estimate.
const PINS: i64 = 3000;
/// The memory of a VM with memory hotplug beside its DIMMs (Memory.pm: STATICMEM).
const WITHOUT_DIMMS: i64 = 1024;
/// The memory that the kernel keeps free; an allocation that needs it starts the OOM killer.
pub(super) const MIN_FREE: i64 = 16;
/// The free memory that MemAvailable does not count, and that the page cache leaves.
pub(crate) const WATERMARK: i64 = 74;

/// The seconds between two polls of the statistics (QemuServer.pm: vm_start_nolock).
const POLLS_EVERY: u32 = 2;
/// A boot takes at least as much CPU time as touching this many MiB.
const WORK_OF_BOOT: i64 = 4096;

/// The percentage of a page cache that stays in transparent huge pages after the balloon has taken it. The kernel frees that under
/// pressure, so it counts as available until khugepaged has refilled it, which a real one did at 0.83 MiB a second.
const STAYS_IN_HUGE_PAGES: i64 = 70;

/// The report of the balloon driver.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Statistics {
    pub(crate) at: u32,
    pub(crate) need: i64,
    /// MemTotal. It includes the balloon in Windows and with `deflate-on-oom`.
    pub(crate) total: i64,
    pub(crate) cache: i64,
    pub(crate) available: i64,
    /// The page cache that was reclaimed since the boot, for programs or for the balloon.
    pub(crate) reclaimed: i64,
    pub(crate) kills: u64,
}

#[derive(Debug, Clone)]
pub(crate) struct Qemu {
    pub(crate) started: u32,
    /// The second at which the last boot began.
    pub(crate) booted: u32,
    /// Whether the guest ran on another node before.
    pub(crate) is_resumed: bool,
    /// Whether `vzdump` has started the process to read the disks of a stopped VM. The guest does not execute.
    pub(crate) is_prelaunch: bool,
    /// The memory with all DIMMs.
    pub(crate) memory: i64,
    pub(crate) vcpus: u32,
    /// The vCPUs that the guest uses.
    pub(crate) online: u32,
    pub(crate) has_dimms: bool,
    pub(crate) virtio_mem: Option<Device>,
    pub(crate) deflates_on_oom: bool,
    /// The size that QEMU asks of the balloon.
    pub(crate) target: i64,
    /// The size that the balloon has reached.
    pub(crate) actual: i64,
    /// Whether the driver rests after a deflation, until it gets a new target (virtio_balloon.c).
    rests: bool,
    /// The second at which the balloon driver loads.
    driver_at: u32,
    pub(crate) programs: Programs,
    /// The memory of the kernel and all programs.
    pub(crate) used: i64,
    pub(crate) cache: i64,
    /// The memory of the node that the process occupies.
    pub(crate) resident: i64,
    /// The discarded parts of huge pages, and the part of `resident` that khugepaged has refilled.
    discarded: i64,
    refilled: i64,
    reclaimed: i64,
    kills: u64,
    /// The second at which an edit has last lowered the target in this boot, and the memory that the guest used then.
    pub(super) lowered_by_edit: Option<(u32, i64)>,
    /// The memory that the programs and the balloon have worked on. It takes vCPU time.
    pub(crate) touched: i64,
    /// The milliseconds of the next second that were simulated already.
    ahead: u32,
    /// The statistics that Windows has collected for its next answer.
    collected: Option<Statistics>,
    /// The state of the guest in the last second. The statistics of a poll are that old.
    measured: Option<Statistics>,
    pub(crate) statistics: Option<Statistics>,
}

impl Qemu {
    /// A cold start, which sets the balloon to `balloon` (QemuServer.pm: vm_start_nolock).
    pub(crate) fn start(guest: &Guest, config: &VmConfig, now: u32) -> Self {
        let memory = config.memory.0 as i64;
        let mut qemu = Self {
            started: now,
            booted: now,
            is_resumed: false,
            is_prelaunch: false,
            memory,
            vcpus: config.plugged_vcpus(),
            online: 0,
            has_dimms: config.hotplug.contains(&Hotplug::Memory),
            virtio_mem: config
                .virtio_mem
                .zip(guest.plugs)
                .map(|(device, plugs)| Device::new(device.size, plugs)),
            deflates_on_oom: config.deflate_on_oom == Some(true) && !guest.is_windows(),
            target: config.balloon.map_or(memory, |size| size.0 as i64),
            actual: memory,
            rests: false,
            driver_at: 0,
            programs: Programs::default(),
            used: 0,
            cache: 0,
            resident: QEMU,
            discarded: 0,
            refilled: 0,
            measured: None,
            reclaimed: 0,
            kills: 0,
            lowered_by_edit: None,
            touched: 0,
            ahead: 0,
            collected: None,
            statistics: None,
        };
        qemu.reset(guest, now);
        qemu
    }

    /// The process for the backup of a stopped VM.
    pub(crate) fn prelaunch(guest: &Guest, config: &VmConfig, now: u32) -> Self {
        Self { is_prelaunch: true, resident: PRELAUNCH, ..Self::start(guest, config, now) }
    }

    /// Begins a boot. The guest has all memory until its balloon driver loads.
    pub(crate) fn reset(&mut self, guest: &Guest, now: u32) {
        self.booted = now;
        self.driver_at = now
            + match guest.quirk {
                _ if guest.is_windows() => 30,
                Some(Quirk::ClearsMemory) => 8 + (self.memory / ZEROES) as u32,
                _ => 8,
            };
        (self.online, self.lowered_by_edit) = (self.vcpus, None);
        (self.actual, self.rests, self.programs) = (self.memory, false, Programs::default());
        (self.measured, self.collected, self.statistics) = (None, None, None);
        self.touched += WORK_OF_BOOT;
        self.virtio_mem.iter_mut().for_each(Device::reset);
        (self.cache, self.reclaimed, self.kills) = (0, 0, 0);
    }

    /// Skips the boot of a guest that has run for a while, and has up to `cache` in its page cache.
    pub(crate) fn settle(&mut self, guest: &Guest, cache: i64) {
        (self.driver_at, self.programs, self.actual) = (0, Programs::up(guest), self.target);
        self.used = Guest::kernel(self.memory) + guest.base;
        self.cache = cache.min(self.actual - self.used - WATERMARK).max(0);
        self.resident =
            QEMU + if guest.is_windows() { self.actual } else { self.used + self.cache };
    }

    pub(crate) fn set_balloon(&mut self, target: i64) {
        (self.target, self.rests) = (target.min(self.memory), false);
    }

    /// Leads the guest towards `size` with the commands of the agent.
    pub(crate) fn set_size(&mut self, size: i64) {
        let Some(device) = &mut self.virtio_mem else {
            return self.set_balloon(size);
        };
        let [size, actual, memory] = [size, self.actual, self.memory].map(|size| Mib(size as u64));
        let commands = device.reported().commands_for(size, actual, memory);
        if let Some(request) = commands.request {
            device.request(request);
        }
        if let Some(target) = commands.balloon {
            self.set_balloon(target.0 as i64);
        }
    }

    pub(crate) fn requested_growth(&self) -> i64 {
        self.virtio_mem.map_or(0, |device| device.reported().requested_growth().0 as i64)
    }

    /// The memory that QEMU gives the guest, with the balloon and virtio-mem.
    pub(crate) fn allocated(&self) -> i64 {
        self.actual + self.virtio_mem.map_or(0, |device| device.reported().growth().0 as i64)
    }

    /// The same once both have reached their targets.
    pub(crate) fn target_size(&self) -> i64 {
        self.target + self.requested_growth()
    }

    /// The most that the guest can use in this process.
    pub(crate) fn most_usable(&self) -> i64 {
        self.memory + self.virtio_mem.map_or(0, Device::most_usable)
    }

    /// The plugged memory of virtio-mem that the guest uses.
    fn plugged_online(&self) -> i64 {
        self.virtio_mem.map_or(0, |device| device.plugged - device.offline)
    }

    pub(crate) fn set_vcpus(&mut self, guest: &Guest, vcpus: u32) {
        let ignores = guest.quirk == Some(Quirk::LeavesVcpusOffline);
        (self.vcpus, self.online) = (vcpus, if ignores { self.online.min(vcpus) } else { vcpus });
    }

    /// The harm if `victim` ran before an edit lowered the balloon, and the guest now lacks memory that it used then.
    pub(super) fn squeeze_of(&self, victim: Victim) -> Option<Harm> {
        let (at, need) = self.lowered_by_edit?;
        let is_newer = matches!(victim, Victim::Rise { at: began, .. } if began >= at);
        (!is_newer && self.actual < need + MIN_FREE).then_some(Harm::Squeezed { at, need })
    }

    /// Lets khugepaged work for a second. Returns whether it has found anything to refill.
    pub(super) fn refill(&mut self) -> bool {
        let amount = self.discarded.min(1);
        self.discarded -= amount;
        self.refilled += amount;
        self.resident += amount;
        amount > 0
    }

    /// The memory in DIMMs that the guest has not brought online.
    pub(crate) fn offline(&self, guest: &Guest) -> i64 {
        if self.has_dimms && !guest.onlines_dimms { self.memory - WITHOUT_DIMMS } else { 0 }
    }

    /// The memory that the guest can use.
    pub(crate) fn usable(&self, guest: &Guest) -> i64 {
        self.actual - self.offline(guest) + self.plugged_online()
    }

    /// The memory that the balloon can take in this second. It takes the free pages of the guest first. Linux has reported
    /// those to the node already, so that frees nothing there.
    fn takes(&self, guest: &Guest, load: Load) -> i64 {
        let speed = load.balloon;
        let free =
            (self.usable(guest) - self.used - self.cache - WATERMARK).clamp(0, speed.takes_free);
        if load.is_overloaded {
            speed.takes_in_overload
        } else if guest.is_windows() {
            speed.takes_touched
        } else {
            free + speed.takes_touched * (speed.takes_free - free) / speed.takes_free
        }
    }

    /// The answer of the guest to a request in the second `now`. Windows sends what it has collected after its last answer.
    pub(crate) fn fetch(&mut self, guest: &Guest, now: u32) -> Option<Statistics> {
        if guest.quirk == Some(Quirk::NoBalloonDriver) {
            return None;
        }
        let present = self.measured?;
        let sent = if guest.is_windows() { self.collected.replace(present)? } else { present };
        Some(Statistics { at: now, ..sent })
    }

    /// Stores an `answer` of the guest, unless it has begun to boot since, or a poll was quicker.
    pub(crate) fn deliver(&mut self, answer: Option<Statistics>) {
        let is_newest =
            |answer: &Statistics| self.statistics.is_none_or(|last| last.at <= answer.at);
        if self.measured.is_some() && answer.as_ref().is_some_and(is_newest) {
            self.statistics = answer;
        }
    }

    /// Simulates the second `now` `until` this millisecond. Returns the victim of the guest's OOM killer.
    pub(super) fn step(
        &mut self,
        guest: &Guest,
        (now, until): (u32, u32),
        load: Load,
        is_migrating: bool,
    ) -> Option<Victim> {
        let part = Part { from: self.ahead, to: until };
        self.ahead = until % Part::WHOLE.to;
        if self.is_prelaunch {
            return None;
        }
        if guest.pins_memory() && self.resident < QEMU + self.memory {
            self.resident = (self.resident + part.of(PINS)).min(QEMU + self.memory);
            return None;
        }
        let obstacles = Obstacles {
            is_migrating,
            is_overloaded: load.is_overloaded,
            has_run_out: self.programs.is_rising() && self.used + WATERMARK >= self.usable(guest),
        };
        if let Some(device) = self.virtio_mem.as_mut().filter(|_| now >= self.driver_at) {
            device.step(now, part, obstacles);
        }
        let plugged = self.virtio_mem.map_or(0, |device| device.plugged);
        let kernel = Guest::kernel(self.memory + plugged - self.offline(guest));
        if now < self.driver_at {
            // The pages of an earlier boot stay on the node until the driver reports them as free.
            self.used = kernel;
            self.resident = if guest.is_windows() || guest.quirk == Some(Quirk::ClearsMemory) {
                (self.resident + part.of(ZEROES)).min(QEMU + self.usable(guest))
            } else {
                self.resident.max(QEMU + kernel)
            };
            return None;
        }
        let had = self.actual;
        let most = (self.actual + part.of(load.balloon.returns)).min(self.memory);
        let has_driver = guest.quirk != Some(Quirk::NoBalloonDriver);
        if has_driver && !self.rests && self.actual != self.target {
            self.actual = self.target.max(self.actual - part.of(self.takes(guest, load))).min(most);
        }
        let programs_had = self.programs.size();
        self.programs.step(guest, now, part);

        let lacks = kernel + self.programs.size() + MIN_FREE - self.usable(guest);
        if lacks > 0 && self.deflates_on_oom {
            self.rests |= self.actual <= self.target;
            let gets = lacks.min(most - self.actual);
            self.actual += gets;
            if self.actual < self.memory {
                self.programs.hold_back(lacks - gets);
            }
        }
        self.touched += (self.programs.size() - programs_had).max(0) + (self.actual - had).abs();
        self.used = kernel + self.programs.size();
        let usable = self.usable(guest);
        let victim = (self.used + MIN_FREE > usable).then(|| {
            self.kills += 1;
            self.programs.kill()
        });

        let available = (usable - self.used - WATERMARK).max(0);
        self.reclaimed += (self.cache - available).max(0);
        let read = self.programs.disk_reads(self.cache).unwrap_or(0);
        self.cache = (load.fill(guest, self.cache, part) + part.of(read)).min(available);
        // Linux reports its free pages to the node, and Windows does not.
        let own = QEMU
            + if guest.is_windows() || guest.pins_memory() {
                usable
            } else if !has_driver {
                (self.resident - QEMU).max(self.used + self.cache)
            } else {
                usable.min(self.used + self.cache)
            };
        let touched = own - (self.resident - self.refilled);
        if touched > 0 {
            self.discarded = (self.discarded - (touched - self.refilled).max(0)).max(0);
            self.refilled = (self.refilled - touched).max(0);
        } else if self.actual < had {
            self.discarded -= touched * STAYS_IN_HUGE_PAGES / 100;
        }
        self.resident = own + self.refilled;
        let is_whole = self.ahead == 0;
        if has_driver && is_whole && (now + guest.id).is_multiple_of(POLLS_EVERY) {
            self.statistics = self.measured;
            self.collected = self.measured;
        }
        let boot_memory = if self.has_dimms { WITHOUT_DIMMS } else { self.memory };
        let total = if guest.is_windows() {
            self.memory
        } else if self.deflates_on_oom {
            self.memory + self.plugged_online() - self.offline(guest) - boot_memory / 64
        } else {
            usable - boot_memory / 64
        };
        self.measured = Some(Statistics {
            at: if is_whole { now } else { now - 1 },
            total,
            cache: self.cache,
            need: usable - available,
            available,
            reclaimed: self.reclaimed,
            kills: self.kills,
        });
        victim
    }
}
