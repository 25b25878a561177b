//! Finds out whether a VM boots with a working balloon driver, and how much memory it touches until its balloon is in place.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use vm_autoscale_model::{CapabilityCause, LastBoot, MemoryDemand, Mib, Moment, VmView};

/// The time after which a driver that has never answered counts as missing. One that has worked gets [`VmView::LONGEST_BOOT`].
const SILENT: Duration = Duration::from_secs(120);
/// A working driver sends its statistics within this time after the agent has first asked for them.
const FIRST_STATISTICS: Duration = Duration::from_secs(5);
/// A boot that fills its page cache ends once it has touched less than [`NOTABLE`] for this long, or after [`MemoryDemand::BOOT`].
const STEADY: Duration = Duration::from_secs(10);
const NOTABLE: Mib = Mib(64);

/// The boots of one VM.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Boots {
    pub(crate) last: LastBoot,
    /// The uptime of the present QEMU process at the last reading, once its boot is in `last`.
    #[serde(skip)]
    measured: Option<Duration>,
    /// The last notable peak of a boot that has not ended, and its uptime.
    #[serde(skip)]
    growing: Option<(Mib, Duration)>,
    /// The beginning of the driver's silence.
    #[serde(skip)]
    silent_since: Option<Moment>,
}

impl Boots {
    pub(crate) fn is_empty(&self) -> bool {
        self.last.is_unknown()
    }

    /// Follows the reading of `vm` at `now`, whose balloon `is_moving` or not.
    pub(crate) fn record_reading(&mut self, vm: &VmView, is_moving: bool, now: Moment) {
        if vm.container.is_some() {
            return;
        }
        let Some(uptime) = vm.uptime.get() else {
            return;
        };
        self.measured = self.measured.filter(|before| *before <= uptime).map(|_| uptime);
        match vm.can.balloon.obstacle() {
            None => {
                self.silent_since = None;
                if self.last == LastBoot::NoDriver {
                    self.last = LastBoot::Unknown;
                }
                if self.measured.is_none()
                    && self.is_steady(vm, uptime)
                    && !vm.cpu.is_booting
                    && !is_moving
                {
                    self.measured = Some(uptime);
                    self.growing = None;
                    self.measure(vm, uptime);
                }
            }
            Some(CapabilityCause::NoDriver | CapabilityCause::NoMemoryStatistics) => {
                // A reboot inside the guest keeps the process, so a driver can be silent at any uptime. A wrong verdict costs a VM its ceiling.
                let silence = now.since(*self.silent_since.get_or_insert(now)).min(uptime);
                let longest = if self.last.has_driver() || self.measured.is_some() {
                    VmView::LONGEST_BOOT
                } else if vm.configured_options.most_memory() < vm.memory.configured {
                    SILENT
                } else {
                    FIRST_STATISTICS
                };
                if silence >= longest && uptime >= SILENT {
                    self.last = LastBoot::NoDriver;
                }
            }
            Some(_) => {}
        }
    }

    fn is_steady(&mut self, vm: &VmView, uptime: Duration) -> bool {
        let peak = vm.memory.peak.unwrap_or_default();
        self.growing.take_if(|(last, at)| *at > uptime || peak >= *last + NOTABLE);
        let (_, since) = *self.growing.get_or_insert((peak, uptime));
        vm.resumed || uptime >= MemoryDemand::BOOT.min(since + STEADY)
    }

    fn measure(&mut self, vm: &VmView, uptime: Duration) {
        let memory = vm.memory.configured;
        match vm.memory.peak {
            Some(touched) if uptime < VmView::LONGEST_BOOT && !vm.resumed => {
                self.last = LastBoot::Measured { touched, memory }
            }
            _ if self.last.is_unknown() && vm.configured_options.most_memory() < memory => {
                self.last = LastBoot::Missed
            }
            _ => {}
        }
    }
}
