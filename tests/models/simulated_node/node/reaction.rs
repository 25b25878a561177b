//! The time that a guest takes to react to QEMU, and the vCPU time that its work on memory takes.

/// The milliseconds until a busy guest reacts, in steps of a twentieth of all cases. A Debian 12 in emulation that was running out of memory
/// sent its statistics after 35 ms in the median, 74 ms in nine of ten cases, and 165 ms at most.
const DELAYS_MS: [u32; 20] =
    [35, 16, 52, 24, 74, 32, 20, 165, 28, 44, 12, 60, 30, 40, 22, 118, 26, 48, 34, 66];

/// The MiB that a vCPU touches in a second, as on KVM. A slower guest would only get more visits from the agent.
pub(crate) const TOUCHES_MIB_PER_S: f64 = 2048.0;

/// The delays of one driver.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Delays(pub(crate) usize);

impl Delays {
    /// The delay of the next reaction, in seconds.
    pub(crate) fn next_s(&mut self) -> f64 {
        self.0 += 1;
        f64::from(DELAYS_MS[self.0 % DELAYS_MS.len()]) / 1000.0
    }
}
