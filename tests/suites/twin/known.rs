//! The kinds of failures that the agent still has.
//!
//! The default seeds must have exactly these numbers, so a known kind hides no regression. Other seeds fail only for a
//! kind without a row. A row of zeros is a kind that only other seeds have shown.

use vm_autoscale_twin::judge::GuestCause::*;
use vm_autoscale_twin::judge::HostCause::*;
use vm_autoscale_twin::judge::Kind::{self, *};

pub(crate) type List = &'static [(Kind, [usize; 2])];

/// The failures on the days whose configured sizes fit, and on the overcommitted days.
pub(crate) const DAYS: List = &[
    (HostKill(AgentAbsent), [0, 9]),
    (HostKill(DeflateOnOom), [0, 9]),
    (HostKill(GrownGuest), [1, 0]),
    (HostKill(ReclaimHindered), [0, 20]),
    (HostKill(StartAfterMakeRoom), [0, 1]),
    (HostKill(WindowsBoots), [0, 19]),
    (HostKill(AfterCommand), [0, 1]),
    (HostKill(NodeBoots), [0, 7]),
    (HostKill(Arrival), [0, 46]),
    (HostKill(ProgramRises), [0, 4]),
    (HostKill(CachesGrow), [0, 33]),
    (GuestKill(AboveConfiguredSize), [90, 81]),
    (GuestKill(AutoBallooning), [5, 12]),
    (GuestKill(NodeShutdown), [0, 15]),
    (GuestKill(AgentStopped), [2, 10]),
    (GuestKill(Paused), [2, 21]),
    (GuestKill(PendingSmallerMemory), [0, 1]),
    (GuestKill(GrownNeighbour), [0, 11]),
    (GuestKill(NodeAtReserve), [0, 76]),
    (GuestKill(ReducedContainer), [5, 0]),
    (GuestKill(FastRise), [9, 145]),
    (GuestKill(ModerateRise), [0, 4]),
    (GuestKill(SlowRise), [0, 1]),
    (LossOnlyWithAgent, [14, 0]),
    (WorseDay, [7, 3]),
    (ShrinksAndGrows, [1, 6]),
    (GuestKill(Unmanaged), [0, 0]), // seed 100327
    (GuestKill(Migration), [0, 0]), // seed 100056
    (GuestKill(SlowRiseInTrouble), [0, 1]),
    (OwnShrink, [0, 0]),           // seed 100434
    (MakeRoomInVain, [0, 0]),      // seed 100929
    (FileNotRestored, [0, 0]),     // seed 100224
    (GuestNotRestored, [0, 0]),    // seed 100146
    (KeepsDeflatedMemory, [0, 0]), // seed 100761
    (GuestKeepsMore, [0, 0]),      // seed 100386
];

/// The failures after the loss of a node: with page caches as slow as the answer about failover assumes, and with fast ones.
pub(crate) const FAILOVERS: List = &[
    (HostKill(WindowsBoots), [0, 20]),
    (HostKill(Arrival), [0, 25]),
    (HostKill(CachesGrow), [0, 21]),
    (GuestKill(TooSmallAtRest), [0, 0]), // seed 100243
    (GuestKill(FastRise), [8, 5]),
    (GuestKill(ModerateRise), [1, 0]),
    (OwnShrink, [0, 0]),
    (ShrinksAndGrows, [0, 0]), // seed 100165
];

/// The failures on nodes at their stated limit of overcommit: without swap space, and with it.
pub(crate) const AT_THE_LIMIT: List = &[];
