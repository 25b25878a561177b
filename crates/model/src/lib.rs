//! The types that pass between the crates: identifiers, quantities with units, guests, snapshots, settings, plans,
//! reasons, outcomes and events.
//!
//! Quantities have their unit in the type. A failed reading is [`Reading::Unknown`], never zero. This crate does not
//! know the commands of Proxmox VE, imports no other crate and has no I/O.

mod ambiguous_limit;
mod amount;
mod auto_ballooning;
mod bound;
mod capability;
mod capability_cause;
mod cause;
mod cluster;
mod cluster_warning;
mod command;
mod configured;
mod correction;
mod event;
mod exclusion;
pub mod failover;
mod figures;
mod finding;
mod format;
mod guest_kind;
mod hard_limit;
mod hint;
mod hook;
mod identity;
mod ids;
mod learned_state;
mod ledger;
mod limits;
mod live_sizes;
mod memory_account;
mod memory_demand;
mod method;
mod method_state;
mod moment;
mod mutex;
mod ordinary;
mod outcome;
mod outcome_cause;
mod outlook;
mod overcommit;
mod peak;
mod plan;
mod preparation;
pub mod present;
mod pressure;
mod problem;
mod program;
mod quantity;
mod reading;
mod reason;
mod release_warning;
pub mod report;
mod resizing;
mod scaling_range;
mod schedule;
pub mod schema;
pub mod seconds;
mod select;
mod settings;
mod size;
mod size_bound;
mod sizing;
mod small_cache;
mod snapshot;
pub mod ticks;
mod topic;
mod user_settings;
mod virtio_mem;
pub mod visits;
pub mod weekly;

pub use ambiguous_limit::{AmbiguousLimit, AmbiguousLimits};
pub use amount::{Amount, Resource, memory_margin, pressure_margin};
pub use auto_ballooning::AutoBallooning;
pub use bound::{AdminLimits, Bound, Percentage, RelativeLimits};
pub use capability::{Capabilities, Capability, Setting, Start};
pub use capability_cause::CapabilityCause;
pub use cause::{
    BudgetUnit, FixedBy, GrowthLimit, HandOverObstacle, MemoryLimit, MethodObstacle, Missing,
    NoAnswer, Per, ReclaimCause,
};
pub use cluster::{ClusterFindings, VmPresence};
pub use cluster_warning::ClusterWarning;
pub use command::{
    Actor, Command, CommandOutcome, CommandRecord, ExpectedChange, PauseScope, REASON_MAX,
};
pub use configured::{ConfiguredOptions, SizeOption, SizeValue};
pub use correction::DimmsUndone;
pub use event::{Day, Event, EventKind, Severity, VmRef};
pub use exclusion::{EXCLUDING_TAG, Exclusion, GuestSize, IgnoredTag, has_excluding_tag};
pub use figures::{
    Ages, Boundary, Failures, Figures, Slots, TICK_LIMITS, TickTimes, UnresponsiveParts,
};
pub use finding::{Finding, Subject, Viewer};
pub use format::{DecodeError, Format, Stored, UnknownFormat};
pub use guest_kind::GuestKind;
pub use hard_limit::{ContainerLimits, gap_above};
pub use hint::{Hint, KEY_LIFETIME, LONGEST_HINT, RequestKey};
pub use hook::Hook;
pub use identity::Identity;
pub use ids::{InvalidId, NodeName, VmId, VmName, sanitize, with_causes};
pub use learned_state::LearnedState;
pub use ledger::{
    Budget, BudgetUse, Consumption, Hours, LedgerSettings, Period, PeriodConsumption, Price, Prices,
};
pub use limits::Limits;
pub use live_sizes::{FileUpdate, LiveSize, LiveSizes, MemoryTarget, Safeguards, SetBy, Upkeep};
pub use memory_account::{CountsOn, MemoryAccount, NodeObstacle};
pub use memory_demand::{
    AutoBallooned, LastBoot, MakeRoomRequest, MemoryDemand, NextStart, RunPhase,
};
pub use method::{Method, QEMU_THREADS};
pub use method_state::{MethodState, Stops};
pub use moment::{Moment, milliseconds};
pub use mutex::lock;
pub use outcome::{ChangeResult, Outcome};
pub use outcome_cause::{OutcomeCause, PendingOption};
pub use outlook::{NextShrink, Outlook};
pub use overcommit::Overcommit;
pub use peak::KnownPeak;
pub use plan::{
    ByHand, Change, FullNode, HeldByHand, MemoryCapacity, Migration, OpenWindow, Plan, Verdict,
};
pub use preparation::{
    BeforePrepare, CEILING_PER_OVERHEAD, DEFLATION_ARGUMENT, DeflateOnOom, GrowthRange, Prepared,
    TerraformLines, Undone,
};
pub use pressure::{MemoryActivity, PressureGauge, is_little_available};
pub use problem::{Problem, ProblemEnd};
pub use program::{Argv, ProgramAnswer, ProgramQuestion, command_line};
pub use quantity::{Cores, Mib, Percent, QuantityError, Ratio};
pub use reading::{LONGEST_INTERRUPTION, Reading, Source};
pub use reason::{Reason, RecentNeed};
pub use release_warning::{ReleaseWarning, Released};
pub use resizing::{GuestReach, LeftOut, Reach, SizesSet};
pub use scaling_range::{Hindrance, ScalingRange};
pub use schedule::{CurrentSettings, Days, Overrides, TimeOfDay, Window, Zone};
pub use select::{Candidate, Chosen, Membership, Select, Selector, TrustTags, VmPattern};
pub use settings::{
    Budgets, Caps, Cooldown, CpuMethod, CpuSettings, Damping, FailoverFit, GuestAgentUse,
    HostLimits, MOST_CHANGES, MemoryMethod, MemoryOvercommit, MemorySettings, MetricsSettings,
    Mode, PolicyKind, Rate, ResourceSettings, Selection, Settings, Shrink, VmEntry, VmSettings,
};
pub use size::Size;
pub use size_bound::{BoundCause, BoundSide, SizeBound};
pub use sizing::{is_worth_a_cut, least_after_one_cut, sufficient_size};
pub use small_cache::{CacheObstacle, SmallCache};
pub use snapshot::{
    Balloon, ClusterView, ContainerView, CpuSample, CpuUsage, CpuView, Hold, HostView, MemoryNeed,
    MemoryView, OtherNode, Pause, Power, RunningChange, Snapshot, Unselected, VmView,
};
pub use topic::Topic;
pub use user_settings::{
    Allow, AllowedLimits, RequestedLimits, Span, UserLimit, UserLimits, UserSettings,
};
pub use virtio_mem::{
    FailedPlug, PlugFault, SizeCommands, VirtioMem, VirtioMemChange, VirtioMemStep,
};
