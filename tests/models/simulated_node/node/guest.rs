//! The operating system in a VM: its reaction to plugged devices and to the balloon, its memory usage, its statistics,
//! and its OOM killer. The functions have no side effects; the time is an argument.
//!
//! The sizes are those of the recorded guest (Linux 6, 2 GiB): 100 MiB and 1.6 % of the boot memory never appear in
//! MemTotal, the idle system uses 60 MiB, and MemAvailable is MemFree minus the kernel's reserve of 74 MiB. Windows uses
//! its memory in the same way, but reports it as the balloon service of virtio-win does.

mod boot;

pub(crate) use boot::Phase;

use super::load::Demand;
use super::machine::{BOOT_S, GuestStatistics, MIB, Machine, Wish};
use super::scenario::GuestSpec;

/// The size of a page: 4 KiB.
const PAGE: f64 = 4096.0;
/// The memory that the kernel always keeps free. An allocation that needs it starts the OOM killer.
const MIN_FREE_MIB: f64 = 16.0;
/// What Linux reserves as soon as it can get memory above the address 4 GiB.
const BOUNCE_BUFFERS_MIB: f64 = 64.0;
/// The rate at which the page cache fills from a disk, in MiB per second.
const READ_MIB_PER_S: f64 = 300.0;
/// The rate at which a guest swaps out and in, in MiB per second.
const SWAP_MIB_PER_S: f64 = 100.0;
/// The fraction of its demand that a service still uses after the OOM killer ended it.
const AFTER_OOM: f64 = 0.3;
/// The most that Windows reports as cache, in MiB. The rest is on its standby list.
const CACHE_BYTES_MIB: f64 = 128.0;
/// The cache that the balloon takes for each allocation that stalls, in MiB. One recorded step caused 47 stalls.
const MIB_PER_STALL: f64 = 16.0;

/// The state of a guest's kernel. Sizes in MiB.
#[derive(Debug, Clone, Default)]
pub(crate) struct Guest {
    /// The behaviour of the guest.
    pub(crate) spec: GuestSpec,
    /// Whether the guest is Windows.
    pub(crate) is_windows: bool,
    /// The phase of its life.
    pub(crate) phase: Phase,
    /// The used anonymous memory.
    pub(crate) anonymous: f64,
    /// The used shared memory.
    pub(crate) shared: f64,
    /// The page cache.
    pub(crate) cache: f64,
    /// The swapped-out memory.
    pub(crate) swapped: f64,
    /// The number of OOM kills since the start of QEMU.
    pub(crate) oom_kills: u64,
    /// The most resident memory so far, in MiB.
    pub(crate) peak: f64,
    /// The time until which a killed service does not run, in seconds of the node.
    pub(crate) down_until: Option<f64>,
    /// The number of seconds with a shortage of memory: an OOM kill, swapping, or no free memory.
    pub(crate) short_s: f64,
    /// The seconds for which the balloon has wanted more than the guest can free.
    pressed_s: f64,
    /// Whether the balloon has done so since the scenario began. A scenario describes a guest that is alive.
    is_spared: bool,
    /// The counters of the kernel since its boot.
    counters: Counters,
    /// Whether the programs have allocated memory in the last step.
    allocates: bool,
    /// The statistics that the balloon service of Windows has collected for the next poll.
    collected: Option<GuestStatistics>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Counters {
    swap_in_mib: f64,
    swap_out_mib: f64,
    major_faults: f64,
    minor_faults: f64,
    stalls: f64,
    oom_kills: u64,
    reclaimed_pages: f64,
    disk_reads_mib: f64,
    disk_reads: f64,
}

/// The guest's reaction to the unplug of a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reaction {
    /// The guest released the device.
    Released(String),
    /// The guest refused to release the device.
    Refused(String),
}

/// A guest's memory at one moment, in MiB.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Memory {
    /// MemTotal.
    pub(crate) total: f64,
    /// MemFree.
    pub(crate) free: f64,
    /// MemAvailable.
    pub(crate) available: f64,
    /// The memory that the guest occupies on the node.
    pub(crate) resident: f64,
}

impl Guest {
    /// A guest that has run for a while: its memory is filled, and its balloon has reached its target.
    pub(crate) fn settled(spec: GuestSpec, machine: &mut Machine, demand: &Demand) -> Self {
        let mut guest = Self { spec, ..Self::default() };
        guest.anonymous = demand.memory_mib(0.0);
        guest.shared = demand.shmem_mib(0.0);
        guest.find_dimms(machine);
        guest.is_spared = guest.move_balloon(machine, f64::INFINITY);
        let capacity = guest.capacity(machine) - guest.anonymous - guest.shared;
        guest.cache = demand.files_mib.min(capacity).max(0.0);
        guest
    }

    /// Simulates `dt` seconds until `now`. `age` is the time since the load was set.
    pub(crate) fn advance(
        &mut self,
        machine: &mut Machine,
        demand: &Demand,
        (now, dt, age): (f64, f64, f64),
    ) -> Vec<Reaction> {
        if !machine.running {
            return Vec::new();
        }
        if !self.is_awake() {
            self.boot(machine, dt);
            // udev applies its rules to the devices that were plugged during the boot before any service starts.
            return if self.is_awake() { self.react(machine, now) } else { Vec::new() };
        }
        let reactions = self.react(machine, now);
        let has_run_out =
            self.allocates && self.memory(machine).available <= 0.0 && self.free_swap() < 1.0;
        if let Some(device) = &mut machine.virtio_mem {
            device.advance(&self.spec, dt, has_run_out);
        }
        let presses = self.move_balloon(machine, dt);
        self.use_memory(machine, demand, (now, dt, age));
        self.endure(machine, presses, (now, dt));
        reactions
    }

    /// Reacts to the requests that are due.
    fn react(&mut self, machine: &mut Machine, now: f64) -> Vec<Reaction> {
        let (due, later) = std::mem::take(&mut machine.requests)
            .into_iter()
            .partition(|request| request.due <= now);
        machine.requests = later;
        let mut reactions = Vec::new();
        let due: Vec<super::machine::Request> = due;
        for request in due {
            let id = request.device;
            let is_dimm = machine.dimms.iter().any(|dimm| dimm.id == id);
            let (onlines, releases) = if is_dimm {
                (self.spec.onlines_memory, self.spec.releases_memory)
            } else {
                (self.spec.onlines_vcpus, self.spec.releases_vcpus)
            };
            match request.wish {
                Wish::Online if onlines => set_online(machine, &id),
                Wish::Online => {}
                Wish::Release if releases => {
                    machine.remove_device(&id);
                    reactions.push(Reaction::Released(id));
                }
                Wish::Release => reactions.push(Reaction::Refused(id)),
            }
        }
        reactions
    }

    /// Inflates or deflates the balloon for `dt` seconds. The guest releases its free memory; beyond that, it must
    /// swap. Returns whether the balloon wants more than that.
    fn move_balloon(&mut self, machine: &mut Machine, dt: f64) -> bool {
        let memory = self.memory(machine);
        let ram = machine.ram() as f64;
        let Some(balloon) = machine.balloon.as_mut() else {
            return false;
        };
        if !self.spec.balloon_driver {
            return false;
        }
        let step = (self.spec.balloon_mib_per_s * dt).min(1e9) * MIB as f64;
        let (wanted, inflated) = (balloon.wanted as f64, balloon.inflated as f64);
        let reclaimable = (memory.free + self.cache - MIN_FREE_MIB).max(0.0);
        let by_swapping = self.free_swap().min(SWAP_MIB_PER_S * dt);
        let most = inflated + (reclaimable + by_swapping) * MIB as f64;
        let next = if wanted > inflated {
            wanted.min(inflated + step).min(most).max(inflated)
        } else {
            wanted.max(inflated - step)
        };
        balloon.inflated = next.min(ram) as u64;
        let reclaimed = (next - inflated) / MIB as f64 - (memory.free - MIN_FREE_MIB).max(0.0);
        self.counters.stalls += reclaimed.max(0.0) / MIB_PER_STALL;
        wanted > most + MIB as f64 && next >= most && self.free_swap() < 1.0
    }

    /// Changes the used memory according to the demand, as far as memory is free.
    fn use_memory(
        &mut self,
        machine: &mut Machine,
        demand: &Demand,
        (now, dt, age): (f64, f64, f64),
    ) {
        let struck = self.is_struck(now);
        let fraction = if struck { AFTER_OOM } else { 1.0 };
        let before = self.anonymous;
        let (anonymous, shared) = (demand.memory_mib(age), demand.shmem_mib(age));
        let started = self.start_programs(anonymous + shared, dt);
        self.anonymous = anonymous * started * fraction;
        self.shared = shared * started;
        let capacity = self.capacity(machine);
        let missing = self.anonymous + self.shared - capacity;
        self.swap(missing.max(0.0), dt);
        self.deflate(machine, missing - self.swapped);
        let capacity = self.capacity(machine);
        let deficit = self.anonymous + self.shared - self.swapped - capacity;
        if deficit > 0.5 {
            self.short_s += dt;
            self.counters.stalls += 50.0 * dt;
            if !struck {
                self.kill(machine, now);
            }
        } else if self.swapped > 0.0 {
            self.short_s += dt;
        }
        let left = (capacity - (self.anonymous + self.shared - self.swapped)).max(0.0);
        let evicted = (self.cache - left).max(0.0);
        self.cache = (self.cache - evicted).min(demand.files_mib);
        let read = (READ_MIB_PER_S * dt).min((demand.files_mib.min(left) - self.cache).max(0.0));
        self.cache += read;
        if demand.files_mib > self.cache {
            let missed = 1.0 - self.cache / demand.files_mib;
            let read = demand.reads_mib_per_s * missed * dt;
            self.counters.disk_reads_mib += read;
            self.counters.disk_reads += read * demand.reads_per_mib;
        }
        self.allocates = self.anonymous > before;
        self.count(evicted, (self.anonymous - before).max(0.0), left, dt);
        self.peak = self.peak.max(self.memory(machine).resident);
    }

    /// Whether a killed service does not run yet.
    pub(crate) fn is_struck(&self, now: f64) -> bool {
        self.down_until.is_some_and(|until| now < until)
    }

    /// The OOM killer ends the service.
    fn kill(&mut self, machine: &Machine, now: f64) {
        // At least one allocation stalls before each kill, however short the step is.
        self.counters.stalls += 1.0;
        self.counters.oom_kills += 1;
        self.oom_kills += 1;
        self.peak = self.peak.max(self.total(machine));
        self.down_until = Some(now + self.spec.recovers_from_oom_s);
        self.anonymous *= AFTER_OOM;
    }

    /// With `deflate-on-oom`, Linux takes `missing` MiB out of the balloon before it kills a program
    /// (`virtio_balloon.c: virtio_balloon_oom_notify`).
    fn deflate(&self, machine: &mut Machine, missing: f64) {
        if let Some(balloon) = machine.balloon.as_mut()
            && balloon.deflates_on_oom
            && !self.is_windows
        {
            // A driver that has reached its target rests until the next one. Any other keeps trying.
            let rests = balloon.wanted <= balloon.inflated;
            balloon.inflated = balloon.inflated.saturating_sub(bytes(missing.ceil()));
            if rests {
                balloon.wanted = balloon.wanted.min(balloon.inflated);
            }
        }
    }

    /// Swaps out until `missing` MiB are in swap, or swaps in.
    fn swap(&mut self, missing: f64, dt: f64) {
        let target = missing.min(self.spec.swap_mib as f64);
        let step = SWAP_MIB_PER_S * dt;
        if target > self.swapped {
            let out = (target - self.swapped).min(step);
            self.swapped += out;
            self.counters.swap_out_mib += out;
        } else {
            let back = (self.swapped - target).min(step);
            self.swapped -= back;
            self.read_from_swap(back);
        }
        if self.swapped > 0.0 {
            self.read_from_swap((self.swapped * 0.1 * dt).min(step));
        }
    }

    fn read_from_swap(&mut self, mib: f64) {
        self.counters.swap_in_mib += mib;
        self.counters.major_faults += mib * MIB as f64 / PAGE;
    }

    /// Counts faults and reclaim. If the cache is smaller than the files of the programs, these are read again and
    /// again.
    fn count(&mut self, evicted: f64, grown: f64, left: f64, dt: f64) {
        self.counters.minor_faults += grown * MIB as f64 / PAGE + 100.0 * dt;
        self.counters.reclaimed_pages += evicted * MIB as f64 / PAGE;
        if left < MIN_FREE_MIB {
            self.counters.major_faults += 300.0 * dt;
            self.counters.stalls += 20.0 * dt;
            self.counters.reclaimed_pages += 2000.0 * dt;
        }
    }

    fn free_swap(&self) -> f64 {
        (self.spec.swap_mib as f64 - self.swapped).max(0.0)
    }

    /// MemTotal in MiB: the online memory without the balloon, minus the memory that the kernel reserved at boot.
    fn total(&self, machine: &Machine) -> f64 {
        let dimms: u64 =
            machine.dimms.iter().filter(|dimm| dimm.online).map(|dimm| dimm.size).sum();
        let inflated = machine
            .balloon
            .as_ref()
            .filter(|_| !self.is_booting())
            .map_or(0, |balloon| balloon.inflated);
        let boot = machine.boot_memory as f64;
        let is_low = machine.virtio_mem.is_some() && machine.boot_memory < 3584 * MIB;
        let bounce_buffers = if is_low { BOUNCE_BUFFERS_MIB } else { 0.0 };
        let crash_kernel = self.spec.crash_kernel_mib as f64;
        let reserved = (100.0 + bounce_buffers + crash_kernel) * MIB as f64 + 0.016 * boot;
        ((boot + (dimms + machine.plugged().1) as f64 - inflated as f64 - reserved) / MIB as f64)
            .max(0.0)
    }

    /// The memory of the kernel: an idle system, and the page structures of each DIMM, which are 1.6 % of it.
    fn kernel(machine: &Machine) -> f64 {
        let plugged: u64 = machine.dimms.iter().map(|dimm| dimm.size).sum();
        60.0 + 0.016 * (plugged + machine.plugged().0) as f64 / MIB as f64
    }

    /// The memory that is available for processes and page cache.
    fn capacity(&self, machine: &Machine) -> f64 {
        (self.total(machine) - Self::kernel(machine) - MIN_FREE_MIB).max(0.0)
    }

    /// The present memory.
    pub(crate) fn memory(&self, machine: &Machine) -> Memory {
        let total = self.total(machine);
        let used = Self::kernel(machine) + self.anonymous + self.shared - self.swapped;
        let free = (total - used - self.cache).max(0.0);
        let reserve = 64.0 + 0.005 * machine.ram() as f64 / MIB as f64;
        Memory {
            total,
            free,
            available: (free + self.cache - reserve).max(0.0).min(total),
            resident: match self.phase {
                Phase::Booting { touched, .. } => touched.max(used),
                // Windows writes zeroes to its free pages.
                _ if self.is_windows => total,
                _ => (used + self.cache).min(total).max(0.0),
            },
        }
    }

    /// Sends statistics if the device requests them and they are due.
    pub(crate) fn report(&mut self, machine: &mut Machine, now: f64, unix_s: u64) {
        let present = self.statistics(machine);
        let Some(balloon) = machine.balloon.as_mut() else {
            return;
        };
        let is_awake = machine.running && self.is_awake();
        let talks = is_awake && self.spec.balloon_driver && self.spec.fresh_statistics;
        if balloon.polling_s == 0 || !talks || now < balloon.reports_at {
            return;
        }
        balloon.reports_at = now + balloon.polling_s as f64;
        let sent = match (self.is_windows, self.spec.balloon_service) {
            (false, _) => present,
            // The service collects statistics when the last ones are taken (Balloon/app/device.cpp: WriteLoop).
            (true, true) => self.collected.replace(present).unwrap_or(present),
            // The driver itself sends one buffer without values (Balloon/sys/balloon.c: BalloonInit).
            (true, false) => {
                (balloon.statistics).get_or_insert(GuestStatistics::empty(unix_s));
                return;
            }
        };
        balloon.statistics = Some(GuestStatistics { at: unix_s, ..sent });
    }

    /// The present statistics, without their time.
    fn statistics(&self, machine: &Machine) -> GuestStatistics {
        let mut memory = self.memory(machine);
        if let Some(reports) = self.spec.reports_mib {
            memory.available = (memory.total - reports).max(0.0);
            memory.free = memory.free.min(memory.available);
        }
        let counters = self.counters;
        // With `deflate-on-oom`, the pages of the balloon stay in MemTotal.
        let counted = machine.balloon.as_ref().filter(|it| it.deflates_on_oom);
        let linux = GuestStatistics {
            at: 0,
            total: bytes(memory.total) + counted.map_or(0, |balloon| balloon.inflated),
            free: bytes(memory.free),
            available: bytes(memory.available),
            caches: bytes(self.cache + self.shared),
            swap_in: bytes(counters.swap_in_mib),
            swap_out: bytes(counters.swap_out_mib),
            major_faults: counters.major_faults as u64,
            minor_faults: counters.minor_faults as u64,
            oom_kills: counters.oom_kills,
            alloc_stalls: counters.stalls as u64,
            direct_reclaims: (counters.reclaimed_pages * PAGE) as u64,
        };
        if !self.is_windows {
            return linux;
        }
        // As in Balloon/app/memstat.cpp: `ullTotalPhys` includes the balloon, `ullAvailPhys` the standby list, and the
        // pages that were read in include those of files.
        let offline = machine.dimms.iter().filter(|dimm| !dimm.online);
        let caches = bytes(self.cache.min(CACHE_BYTES_MIB));
        let free = linux.available.saturating_sub(caches);
        GuestStatistics {
            total: machine.ram() - offline.map(|dimm| dimm.size).sum::<u64>() - MIB,
            free,
            available: free + caches / 2,
            caches,
            swap_in: linux.swap_in + self.bytes_read(),
            swap_out: linux.swap_out,
            major_faults: linux.major_faults + self.reads(),
            minor_faults: linux.minor_faults,
            ..GuestStatistics::empty(0)
        }
    }

    /// The bytes that the programs have read from the disk.
    pub(crate) fn bytes_read(&self) -> u64 {
        bytes(self.counters.disk_reads_mib)
    }

    /// The number of their reads.
    pub(crate) fn reads(&self) -> u64 {
        self.counters.disk_reads as u64
    }

    /// The number of major faults.
    pub(crate) fn major_faults(&self) -> u64 {
        self.counters.major_faults as u64
    }
}

/// `mib` in bytes of whole pages.
fn bytes(mib: f64) -> u64 {
    (mib.max(0.0) * MIB as f64) as u64 / 4096 * 4096
}

fn set_online(machine: &mut Machine, id: &str) {
    for vcpu in &mut machine.vcpus {
        if vcpu.id.as_deref() == Some(id) {
            vcpu.online = true;
            vcpu.used_s = vcpu.used_s.max(BOOT_S);
        }
    }
    for dimm in &mut machine.dimms {
        dimm.online |= dimm.id == id;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::machine::Config;
    use crate::node::scenario::Load;

    pub(super) fn machine(lines: &[(&str, &str)]) -> Machine {
        let config: Config =
            lines.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        Machine::start(&config, 20_000, 16).unwrap()
    }

    pub(super) fn demand(memory_mib: f64) -> Demand {
        Demand::new(&Load { memory_mib: memory_mib.into(), files_mib: 0.0, ..Load::default() })
            .unwrap()
    }

    #[test]
    fn an_idle_guests_memory_is_that_of_the_recorded_one() {
        let mut machine = machine(&[("memory", "2048"), ("numa", "1"), ("hotplug", "memory")]);
        let guest = Guest::settled(GuestSpec::default(), &mut machine, &demand(0.0));
        let memory = guest.memory(&machine);
        // recordings/qmp-balloon-and-guest-stats.json, in MiB. The programs of the recorded guest used 10 MiB more.
        let recorded = [2_025_594_880.0, 1_951_756_288.0, 1_875_140_608.0].map(|b| b / 1_048_576.0);
        for (ours, theirs) in
            [memory.total, memory.free, memory.available].into_iter().zip(recorded)
        {
            assert!((ours - theirs).abs() < 16.0, "{ours} {theirs}");
        }
    }

    #[test]
    fn a_guest_that_a_scenario_describes_keeps_its_programs_beside_its_balloon() {
        let mut machine = machine(&[("memory", "4096"), ("balloon", "512")]);
        let mut guest = Guest::settled(GuestSpec::default(), &mut machine, &demand(1500.0));
        for step in 0..100 {
            let now = f64::from(step) * 0.1;
            guest.advance(&mut machine, &demand(1500.0), (now, 0.1, now));
        }
        assert!(machine.actual() > 1500 * MIB, "{}", machine.actual() / MIB);
        assert_eq!(guest.oom_kills, 0);
    }

    #[test]
    fn windows_reports_its_balloon_as_used_its_cache_as_free_and_all_one_poll_late() {
        let mut machine = machine(&[("memory", "8192"), ("balloon", "4096")]);
        let mut guest = Guest::settled(GuestSpec::default(), &mut machine, &demand(1000.0));
        (guest.is_windows, guest.cache) = (true, 2500.0);
        let mut poll = |guest: &mut Guest, second: u32| {
            guest.report(&mut machine, second.into(), second.into());
            machine.balloon.as_ref().unwrap().statistics.unwrap()
        };
        let first = poll(&mut guest, 0);
        assert_eq!(first.total / MIB, 8191);
        assert!((2500..3096).contains(&(first.free / MIB)), "{first:?}");
        guest.counters.disk_reads_mib = 10.0;
        assert_eq!(poll(&mut guest, 2), GuestStatistics { at: 2, ..first });
        assert_eq!(poll(&mut guest, 4).swap_in, 10 * MIB);
    }

    #[test]
    fn a_guest_without_a_driver_keeps_its_memory_and_reports_nothing() {
        let mut machine = machine(&[("memory", "4096"), ("balloon", "512")]);
        let spec = GuestSpec { balloon_driver: false, ..GuestSpec::default() };
        let mut guest = Guest::settled(spec, &mut machine, &demand(100.0));
        guest.report(&mut machine, 10.0, 1_800_000_000);
        assert_eq!(machine.actual(), 4096 * MIB);
        assert_eq!(machine.balloon.unwrap().statistics, None);
    }
}
