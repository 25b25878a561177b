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
    (HostKill(DeflateOnOom), [1, 14]),
    (HostKill(ReclaimHindered), [0, 12]),
    (HostKill(StartAfterMakeRoom), [0, 1]),
    (HostKill(WindowsBoots), [0, 23]),
    (HostKill(NodeBoots), [0, 8]),
    (HostKill(Arrival), [0, 18]),
    (HostKill(ProgramRises), [0, 2]),
    (HostKill(CachesGrow), [0, 6]),
    (GuestKill(AboveConfiguredSize), [91, 91]),
    (GuestKill(AutoBallooning), [6, 17]),
    (GuestKill(AgentStopped), [1, 8]),
    (GuestKill(Paused), [2, 14]),
    (GuestKill(PendingSmallerMemory), [0, 3]),
    (GuestKill(GrownNeighbour), [0, 8]),
    (GuestKill(NodeAtReserve), [0, 72]),
    (GuestKill(FastRise), [1, 121]),
    (LossOnlyWithAgent, [2, 0]),
    (WorseDay, [1, 0]),
    (ShrinksAndGrows, [1, 26]),
    (GuestKill(SlowRiseInTrouble), [0, 1]),
    (KeepsDeflatedMemory, [1, 0]),
    (HostKill(NothingManaged), [0, 0]), // seed 100004
    (HostKill(GrownGuest), [0, 0]),     // seed 100375
    (HostKill(AfterCommand), [0, 0]),   // seed 100152
    (GuestKill(NodeShutdown), [0, 0]),  // seed 100134
    (GuestKill(Migration), [0, 0]),     // seed 100509
    (GuestKill(ModerateRise), [0, 0]),  // seed 100070
    (GuestKill(SlowRise), [0, 0]),      // seed 100108
    (OwnShrink, [0, 0]),                // seed 100009
    (FileNotRestored, [0, 0]),          // seed 100224
    (GuestNotRestored, [0, 0]),         // seed 100108
    (GuestKeepsMore, [0, 0]),           // seed 100386
    (UnmanagedKeepsCeiling, [0, 0]),    // seed 100296
];

/// The failures after the loss of a node: with slow page caches, and with fast ones.
pub(crate) const FAILOVERS: List = &[
    (GuestKill(FastRise), [0, 2]),
    (HostKill(Arrival), [0, 0]),    // seed 701059
    (HostKill(CachesGrow), [0, 0]), // seed 100042
    (ShrinksAndGrows, [0, 0]),      // seed 100631
];

/// The failures on nodes at their stated limit of overcommit: without swap space, and with it.
pub(crate) const AT_THE_LIMIT: List = &[
    (GuestKill(AboveConfiguredSize), [81, 171]),
    (GuestKill(AutoBallooning), [3, 27]),
    (GuestKill(AgentStopped), [2, 3]),
    (GuestKill(Paused), [0, 2]),
    (GuestKill(PendingSmallerMemory), [1, 0]),
    (GuestKill(GrownNeighbour), [0, 2]),
    (GuestKill(NodeAtReserve), [0, 3]),
    (GuestKill(FastRise), [4, 21]),
    (WorseDay, [0, 7]),
    (ShrinksAndGrows, [0, 18]),
    (HostKill(AgentAbsent), [0, 0]),     // seed 100065
    (HostKill(NothingManaged), [0, 0]),  // seed 100038
    (HostKill(NeedsExceedNode), [0, 0]), // seed 100016
    (HostKill(DeflateOnOom), [0, 0]),    // seed 100268
    (HostKill(ReclaimHindered), [0, 0]), // seed 100710
    (HostKill(WindowsBoots), [0, 0]),    // seed 100032
    (HostKill(NodeBoots), [0, 0]),       // seed 100545
    (HostKill(Arrival), [0, 0]),         // seed 100467
    (HostKill(ProgramRises), [0, 0]),    // seed 100899
    (HostKill(CachesGrow), [0, 0]),      // no known seed; the cause is that of DAYS
    (GuestKill(ModerateRise), [0, 0]),   // seed 100053
    (GuestKill(SlowRise), [0, 0]),       // seed 100366
    (OwnShrink, [0, 0]),                 // seed 100069
    (FileNotRestored, [0, 0]),           // seed 100472
    (GuestNotRestored, [0, 0]),          // seed 100214
    (GuestKeepsMore, [0, 0]),            // seed 100230
];
