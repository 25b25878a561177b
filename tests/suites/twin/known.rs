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
    (HostKill(AgentAbsent), [0, 12]),
    (HostKill(DeflateOnOom), [0, 11]),
    (HostKill(GrownGuest), [1, 0]),
    (HostKill(ReclaimHindered), [0, 21]),
    (HostKill(StartAfterMakeRoom), [0, 1]),
    (HostKill(WindowsBoots), [0, 22]),
    (HostKill(AfterCommand), [0, 1]),
    (HostKill(NodeBoots), [0, 7]),
    (HostKill(Arrival), [0, 45]),
    (HostKill(ProgramRises), [0, 5]),
    (HostKill(CachesGrow), [0, 35]),
    (GuestKill(AboveConfiguredSize), [90, 85]),
    (GuestKill(AutoBallooning), [5, 10]),
    (GuestKill(NodeShutdown), [0, 14]),
    (GuestKill(AgentStopped), [2, 9]),
    (GuestKill(Paused), [2, 19]),
    (GuestKill(PendingSmallerMemory), [0, 1]),
    (GuestKill(GrownNeighbour), [0, 12]),
    (GuestKill(NodeAtReserve), [0, 73]),
    (GuestKill(ReducedContainer), [5, 0]),
    (GuestKill(FastRise), [8, 143]),
    (GuestKill(ModerateRise), [0, 4]),
    (GuestKill(SlowRise), [0, 1]),
    (LossOnlyWithAgent, [13, 0]),
    (WorseDay, [6, 3]),
    (ShrinksAndGrows, [1, 30]),
    (GuestKill(Unmanaged), [0, 0]),         // seed 100327
    (GuestKill(Migration), [0, 0]),         // seed 100056
    (GuestKill(SlowRiseInTrouble), [0, 0]), // seed 100239
    (OwnShrink, [0, 0]),                    // seed 100434
    (CommandOvercommits, [0, 0]),           // seed 100687
    (MakeRoomInVain, [0, 0]),               // seed 100929
    (FileNotRestored, [0, 0]),              // seed 100224
    (GuestNotRestored, [0, 0]),             // seed 100146
    (KeepsDeflatedMemory, [0, 0]),          // seed 100761
    (GuestKeepsMore, [0, 0]),               // seed 100386
];

/// The failures after the loss of a node: with page caches as slow as the answer about failover assumes, and with fast ones.
pub(crate) const FAILOVERS: List = &[
    (HostKill(WindowsBoots), [0, 21]),
    (HostKill(Arrival), [0, 26]),
    (HostKill(CachesGrow), [0, 21]),
    (GuestKill(TooSmallAtRest), [0, 0]), // seed 100243
    (GuestKill(FastRise), [7, 4]),
    (GuestKill(ModerateRise), [0, 0]), // seed 100582
    (OwnShrink, [0, 1]),
    (ShrinksAndGrows, [0, 0]), // seed 100165
];
