//! A running QEMU and its guest, second by second. The guest has no swap.

use vm_autoscale_pve::{Hotplug, VmConfig};

use crate::day::{Event, Guest, QEMU, What};

/// The speeds of a balloon that takes memory and that returns it, in MiB a second.
const INFLATES: i64 = 300;
const DEFLATES: i64 = 2000;
/// The speed at which Windows writes zeroes to its memory at boot.
const ZEROES: i64 = 1024;
/// The speed at which the programs allocate their memory after a boot.
const PROGRAMS_START: i64 = 100;
/// The memory of a VM with memory hotplug beside its modules (Memory.pm: STATICMEM).
const WITHOUT_MODULES: i64 = 1024;
/// The memory that the kernel keeps free; an allocation that needs it starts the OOM killer.
const MIN_FREE: i64 = 16;
/// The free memory that MemAvailable does not count, and that the page cache leaves.
pub(crate) const WATERMARK: i64 = 74;

/// The report of the balloon driver.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Statistics {
    pub(crate) at: u32,
    pub(crate) need: i64,
    pub(crate) available: i64,
    /// The page cache that was reclaimed since the boot, for programs or for the balloon.
    pub(crate) reclaimed: i64,
    pub(crate) kills: u64,
}

/// The victim of a guest's OOM killer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Victim {
    /// The program of the rise at this second.
    Rise(u32),
    /// The programs that always run. The guest is dead.
    System,
}

#[derive(Debug, Clone)]
pub(crate) struct Qemu {
    pub(crate) started: u32,
    /// Whether the guest ran on another node before.
    pub(crate) is_resumed: bool,
    /// The memory with all modules.
    pub(crate) memory: i64,
    pub(crate) vcpus: u32,
    pub(crate) has_modules: bool,
    pub(crate) deflates_on_oom: bool,
    /// The size that QEMU asks of the balloon.
    pub(crate) target: i64,
    /// The size that the balloon has reached.
    pub(crate) actual: i64,
    /// Whether the driver rests after a deflation, until it gets a new target (virtio_balloon.c).
    rests: bool,
    /// The second at which the balloon driver loads.
    driver_at: u32,
    /// The memory of the programs that always run, as far as they have started.
    base: i64,
    pub(crate) rise: Option<Event>,
    /// The memory of the kernel and all programs.
    pub(crate) used: i64,
    pub(crate) cache: i64,
    /// The memory of the node that the process occupies.
    pub(crate) resident: i64,
    pub(crate) busy_until: u32,
    reclaimed: i64,
    kills: u64,
    /// The seconds between two polls of the statistics.
    pub(crate) polls_every: u32,
    pub(crate) statistics: Option<Statistics>,
}

impl Qemu {
    /// A cold start, which sets the balloon to `balloon` (QemuServer.pm: vm_start_nolock).
    pub(crate) fn start(guest: &Guest, config: &VmConfig, now: u32) -> Self {
        let memory = config.memory.0 as i64;
        let mut qemu = Self {
            started: now,
            is_resumed: false,
            memory,
            vcpus: config.plugged_vcpus(),
            has_modules: config.hotplug.contains(&Hotplug::Memory),
            deflates_on_oom: config.deflate_on_oom == Some(true) && !guest.is_windows,
            target: config.balloon.map_or(memory, |size| size.0 as i64),
            actual: memory,
            rests: false,
            driver_at: 0,
            base: 0,
            rise: None,
            used: 0,
            cache: 0,
            resident: QEMU,
            busy_until: 0,
            reclaimed: 0,
            kills: 0,
            polls_every: 2,
            statistics: None,
        };
        qemu.reset(guest, now);
        qemu
    }

    /// Begins a boot. The guest has all memory until its balloon driver loads.
    pub(crate) fn reset(&mut self, guest: &Guest, now: u32) {
        self.driver_at = now + if guest.is_windows { 30 } else { 8 };
        (self.actual, self.rests, self.rise, self.statistics) = (self.memory, false, None, None);
        (self.base, self.cache, self.reclaimed, self.kills) = (0, 0, 0, 0);
    }

    /// Skips the boot of a guest that has run for a while, and has up to `cache` in its page cache.
    pub(crate) fn settle(&mut self, guest: &Guest, cache: i64) {
        (self.driver_at, self.base, self.actual) = (0, guest.base, self.target);
        self.used = Guest::kernel(self.memory) + self.base;
        self.cache = cache.min(self.actual - self.used - WATERMARK).max(0);
        self.resident = QEMU
            + if guest.is_windows {
                self.actual
            } else {
                self.used + self.cache
            };
    }

    pub(crate) fn is_up(&self, guest: &Guest) -> bool {
        self.base == guest.base
    }

    pub(crate) fn set_balloon(&mut self, target: i64) {
        (self.target, self.rests) = (target.min(self.memory), false);
    }

    /// The memory in modules that the guest has not brought online.
    pub(crate) fn offline(&self, guest: &Guest) -> i64 {
        match self.has_modules && !guest.onlines_modules {
            true => self.memory - WITHOUT_MODULES,
            false => 0,
        }
    }

    /// The memory that the guest can use.
    pub(crate) fn usable(&self, guest: &Guest) -> i64 {
        self.actual - self.offline(guest)
    }

    /// Simulates the second `now`, in which the page cache can grow by `reads`.
    pub(crate) fn step(&mut self, guest: &Guest, now: u32, reads: i64) -> Option<Victim> {
        let kernel = Guest::kernel(self.memory - self.offline(guest));
        if now < self.driver_at {
            // The pages of an earlier boot stay on the node until the driver reports them as free.
            self.used = kernel;
            self.resident = match guest.is_windows {
                true => (self.resident + ZEROES).min(QEMU + self.usable(guest)),
                false => self.resident.max(QEMU + kernel),
            };
            return None;
        }
        if !self.rests {
            self.actual = self
                .target
                .clamp(self.actual - INFLATES, self.actual + DEFLATES);
        }
        self.base = (self.base + PROGRAMS_START).min(guest.base);
        self.rise.take_if(|rise| now >= rise.end());
        self.used = kernel + self.base;
        if let Some(Event {
            at,
            what: What::Rise { mib, speed, .. },
        }) = self.rise
        {
            self.used += mib.min(speed * i64::from(now - at));
        }

        let lacks = self.used + MIN_FREE - self.usable(guest);
        if lacks > 0 && self.deflates_on_oom {
            self.rests |= self.actual <= self.target;
            self.actual = (self.actual + lacks).min(self.memory);
        }
        let usable = self.usable(guest);
        let victim = (self.used + MIN_FREE > usable).then(|| {
            self.kills += 1;
            self.rise
                .take()
                .map_or(Victim::System, |rise| Victim::Rise(rise.at))
        });

        let available = (usable - self.used - WATERMARK).max(0);
        self.reclaimed += (self.cache - available).max(0);
        self.cache = (self.cache + reads).min(guest.files).min(available);
        // Linux reports its free pages to the node, and Windows does not.
        self.resident = QEMU
            + if guest.is_windows {
                usable
            } else {
                usable.min(self.used + self.cache)
            };
        if (now + guest.id).is_multiple_of(self.polls_every) {
            self.statistics = Some(Statistics {
                at: now,
                need: usable - available,
                available,
                reclaimed: self.reclaimed,
                kills: self.kills,
            });
        }
        victim
    }
}
