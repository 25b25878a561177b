//! The virtio-mem device, through which a VM grows above its `memory`.
//!
//! The balloon and the device form one range of sizes. Up to `memory`, the balloon moves and nothing is plugged. Above it, the balloon
//! is empty and the device has the rest. The two never offset each other: plugged memory is gone after a reset, while the balloon
//! stays, so the guest would boot with too little.
//!
//! The guest's kernel can keep a *rest* plugged. A rest is no part of the size, so the balloon alone leaves the guest all that it needs.
//! The request [`VirtioMem::REST`] marks it, so that it is known after a restart of the agent and after a migration.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Mib;

/// The state of the device in a running QEMU (`query-memory-devices`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct VirtioMem {
    /// The most that can be plugged.
    pub most: Mib,
    /// The memory that QEMU asks the guest to plug.
    pub requested: Mib,
    /// The memory that the guest has plugged.
    pub plugged: Mib,
}

impl VirtioMem {
    /// The request that tests the guest after each boot.
    pub const TEST: Mib = Mib(32);
    /// The request of a device whose plugged memory is a rest.
    pub const REST: Mib = Mib(Self::BLOCK);
    /// Linux has memory blocks of up to [`Self::LARGE_BLOCK`] if its addresses reach 64 GiB (arch/x86/mm/init_64.c:
    /// probe_memory_block_size).
    pub const LARGE_GUEST: Mib = Mib::gib(60);
    /// The largest memory block of Linux.
    pub const LARGE_BLOCK: Mib = Mib::gib(2);
    /// The unit of a request: the size of a transparent huge page (QEMU: hw/virtio/virtio-mem.c: virtio_mem_default_block_size).
    const BLOCK: u64 = 2;
    /// A few blocks with data of the kernel usually stay after a complete unplug.
    pub const REMAINDER: Mib = Mib(64);

    /// The request that gives the guest `growth`.
    pub fn request_for(self, growth: Mib) -> Mib {
        let request = Mib(growth.0.next_multiple_of(Self::BLOCK));
        let request = if Self::is_mark(request) { request + Mib(Self::BLOCK) } else { request };
        request.min(self.most)
    }

    fn is_mark(request: Mib) -> bool {
        request == Self::TEST || request == Self::REST
    }

    /// The higher request that must precede `request` in a VM that has booted with `memory`.
    ///
    /// Linux uses only memory blocks that lie wholly in the usable region (virtio_mem.c: virtio_mem_refresh_config). That ends 256 MiB
    /// above the highest request since the last reset (QEMU: virtio-mem.c: virtio_mem_resize_usable_region).
    pub fn opening_request(self, request: Mib, memory: Mib) -> Option<Mib> {
        let end_of_block = Mib(request.0.next_multiple_of(Self::LARGE_BLOCK.0)).min(self.most);
        let is_needed = memory >= Self::LARGE_GUEST && request > self.plugged;
        (is_needed && end_of_block > request).then_some(end_of_block)
    }

    /// Whether QEMU refuses to plug and unplug under this `lock` of the VM, which stands for a migration or a save.
    pub fn is_busy_under(lock: &str) -> bool {
        ["migrate", "snapshot", "suspending"].contains(&lock)
    }

    /// The plugged memory that the guest has beyond its size, because its kernel does not give it up.
    pub fn rest(self) -> Mib {
        if self.requested == Self::REST { self.plugged } else { Mib::ZERO }
    }

    /// The requested memory, unless it only marks the test or a rest.
    pub fn requested_growth(self) -> Mib {
        if Self::is_mark(self.requested) { Mib::ZERO } else { self.requested }
    }

    /// The plugged memory that counts as a part of the guest's size. The test, a rest and the remainder of an unplug do not.
    pub fn growth(self) -> Mib {
        if self.requested_growth() == Mib::ZERO && self.plugged < Self::REMAINDER {
            Mib::ZERO
        } else {
            self.plugged.saturating_sub(self.rest())
        }
    }

    /// The commands that lead a VM to `size`, as far as they can be given now. Its balloon leaves `actual` of its `memory`.
    ///
    /// A move from one side of `memory` to the other takes two steps, so the caller asks again until the VM has that size.
    pub fn commands_for(self, size: Mib, actual: Mib, memory: Mib) -> SizeCommands {
        let balloon = size.min(memory);
        let request = if size <= memory && self.rest() > Mib::ZERO {
            Self::REST
        } else {
            self.request_for(size.saturating_sub(memory))
        };
        // The guest repeats a refused plug only after 50 s, but at once for a new request.
        let is_due = request != self.requested || request > self.plugged;
        let may_request = actual >= memory || request < self.requested;
        let is_unplugged = Self { requested: request, ..self }.growth() == Mib::ZERO;
        SizeCommands {
            balloon: (balloon >= actual || is_unplugged).then_some(balloon),
            request: (is_due && may_request).then_some(request),
        }
    }
}

/// The commands to QEMU for a new size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SizeCommands {
    /// The new target of the balloon.
    pub balloon: Option<Mib>,
    /// The new request of the device.
    pub request: Option<Mib>,
}

/// Work on the device that leaves the guest its size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VirtioMemStep {
    /// Replace the request, unless it has changed since the decision.
    Request {
        /// The request at the decision.
        from: Mib,
        to: Mib,
    },
    /// Let the guest agent bring plugged memory online, now and for the rest of the boot.
    BringOnline,
}

/// The reason why a guest does not use plugged memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlugFault {
    /// The guest plugs nothing.
    NoDriver,
    /// The guest leaves the memory offline.
    Offline,
    /// The guest has plugged memory before, but does not follow the request.
    Stalled,
    /// The test of this boot has no result yet.
    Untested,
}

/// A doubt that the guest uses the device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailedPlug {
    pub fault: PlugFault,
    /// Whether the fault has outlasted a real attempt, by more than a slow start of the guest agent explains.
    pub is_lasting: bool,
}

/// What `prepare` does with the device. It is never part of the printed settings, since `args` can hold secrets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum VirtioMemChange {
    /// The command adds the device to `args`, or replaces it by a larger one.
    Added,
    /// The command takes the device out of `args`.
    Removed,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands(size: u64, actual: u64, [requested, plugged]: [u64; 2]) -> [Option<u64>; 2] {
        let device =
            VirtioMem { most: Mib(4096), requested: Mib(requested), plugged: Mib(plugged) };
        let commands = device.commands_for(Mib(size), Mib(actual), Mib(4096));
        [commands.balloon, commands.request].map(|it| it.map(|size| size.0))
    }

    #[test]
    fn the_balloon_is_empty_before_anything_is_plugged() {
        assert_eq!(commands(6144, 3000, [0, 0]), [Some(4096), None]);
        assert_eq!(commands(6144, 4096, [0, 0]), [Some(4096), Some(2048)]);
    }

    #[test]
    fn the_balloon_never_makes_up_for_memory_that_stays_plugged() {
        assert_eq!(commands(3072, 4096, [2048, 2048]), [None, Some(0)]);
        assert_eq!(commands(3072, 4096, [0, 1066]), [None, None]);
        assert_eq!(commands(3072, 4096, [0, 8]), [Some(3072), None]);
    }

    #[test]
    fn a_rest_counts_as_nothing_and_the_balloon_moves_beside_it() {
        assert_eq!(commands(3072, 4096, [2, 1066]), [Some(3072), None]);
        assert_eq!(commands(4096, 3072, [2, 1066]), [Some(4096), None]);
        assert_eq!(commands(6144, 3072, [2, 1066]), [Some(4096), None]);
        assert_eq!(commands(6144, 4096, [2, 1066]), [Some(4096), Some(2048)]);
        assert_eq!(commands(4097, 4096, [0, 0]), [Some(4096), Some(4)]);
    }

    #[test]
    fn a_refused_plug_is_repeated_and_no_growth_looks_like_the_test() {
        assert_eq!(commands(6144, 4096, [2048, 1024]), [Some(4096), Some(2048)]);
        assert_eq!(commands(4127, 4096, [0, 0]), [Some(4096), Some(34)]);
        assert_eq!(commands(99_999, 4096, [0, 0]), [Some(4096), Some(4096)]);
    }
}
