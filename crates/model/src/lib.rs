//! The types that pass between the crates: identifiers, quantities with units, guests, snapshots, settings, plans,
//! reasons, outcomes and events.
//!
//! Quantities have their unit in the type. A failed reading is [`Reading::Unknown`], never zero. This crate
//! imports no other crate and has no I/O.

mod base;
mod commands;
mod decision;
mod display;
mod events;
pub mod failover;
mod methods;
mod observed;
pub mod report;
mod settings;
pub mod weekly;

pub use base::amount::{Amount, Resource, memory_margin, pressure_margin};
pub use base::format::{DecodeError, Format, Stored, UnknownFormat};
pub use base::guest_kind::GuestKind;
pub use base::identity::Identity;
pub use base::ids::{InvalidId, NodeName, VmId, VmName, sanitize, with_causes};
pub use base::moment::{Moment, milliseconds};
pub use base::mutex::lock;
pub use base::numbers::numbers;
pub use base::quantity::{Cores, Mib, Percent, QuantityError, Ratio};
pub use base::reading::{LONGEST_INTERRUPTION, Reading, Source};
pub use base::schema;
pub use base::seconds;
pub use base::size::Size;
pub use commands::command::{
    Actor, Command, CommandOutcome, CommandRecord, ExpectedChange, PauseScope, REASON_MAX,
};
pub use commands::correction::DimmsUndone;
pub use commands::order;
pub use commands::preparation::{
    BeforePrepare, CEILING_PER_OVERHEAD, DEFLATION_ARGUMENT, DeflateOnOom, GrowthRange, Prepared,
    TerraformLines, Undone,
};
pub use commands::release_warning::{ReleaseWarning, Released};
pub use commands::remedy::Remedy;
pub use commands::resizing::{GuestReach, LeftOut, Reach, SizesSet};
pub use commands::scaling_range::{Hindrance, ScalingRange};
pub use decision::cause::{
    BudgetUnit, FixedBy, GrowthLimit, HandOverObstacle, MemoryLimit, MethodObstacle, Missing,
    NoAnswer, Per, ReclaimCause,
};
pub use decision::learned_state::LearnedState;
pub use decision::live_sizes::{
    FileUpdate, LiveSize, LiveSizes, MemoryTarget, Safeguards, SetBy, Upkeep,
};
pub use decision::memory_account::{CountsOn, MemoryAccount, NodeObstacle};
pub use decision::outcome::{ChangeResult, Outcome};
pub use decision::outcome_cause::{OutcomeCause, PendingOption};
pub use decision::outlook::{NextShrink, Outlook};
pub use decision::overcommit::Overcommit;
pub use decision::peak::KnownPeak;
pub use decision::plan::{
    ByHand, Change, FullNode, HeldByHand, MemoryCapacity, Migration, OpenWindow, Plan, Verdict,
};
pub use decision::reason::{Reason, RecentNeed};
pub use decision::size_bound::{BoundCause, BoundSide, SizeBound};
pub use decision::small_cache::{CacheObstacle, SmallCache};
pub use display::*;
pub use events::cluster_warning::ClusterWarning;
pub use events::event::{Day, Event, EventKind, Severity, VmRef};
pub use events::figures::{
    Ages, Boundary, Failures, Figures, Slots, TICK_LIMITS, TickTimes, UnresponsiveParts,
};
pub use events::finding::{Finding, Subject, Viewer};
pub use events::problem::{Problem, ProblemEnd};
pub use events::topic::Topic;
pub use methods::hard_limit::{ContainerLimits, gap_above};
pub use methods::method::{Method, QEMU_THREADS};
pub use methods::method_state::{MethodState, Stops};
pub use methods::virtio_mem::{
    FailedPlug, PlugFault, SizeCommands, VirtioMem, VirtioMemChange, VirtioMemStep,
};
pub use observed::auto_ballooning::AutoBallooning;
pub use observed::capability::{Capabilities, Capability, Setting, Start};
pub use observed::capability_cause::CapabilityCause;
pub use observed::cluster::{ClusterFindings, VmPresence};
pub use observed::configured::{ConfiguredOptions, SizeOption, SizeValue};
pub use observed::memory_demand::{
    AutoBallooned, LastBoot, MakeRoomRequest, MemoryDemand, NextStart, RunPhase,
};
pub use observed::pressure::{MemoryActivity, PressureGauge, is_little_available};
pub use observed::snapshot::{
    Balloon, ClusterView, ContainerView, CpuSample, CpuUsage, CpuView, Hold, HostView, MemoryNeed,
    MemoryView, OtherNode, Pause, Power, RunningChange, Snapshot, Unselected, VmView,
};
pub use report::sizing::{is_worth_a_cut, least_after_one_cut, sufficient_size};
pub use settings::ambiguous_limit::{AmbiguousLimit, AmbiguousLimits};
pub use settings::exclusion::{EXCLUDING_TAG, Exclusion, GuestSize, IgnoredTag, has_excluding_tag};
pub use settings::hint::{Hint, KEY_LIFETIME, LONGEST_HINT, RequestKey};
pub use settings::hook::Hook;
pub use settings::ledger::{
    Budget, BudgetUse, Consumption, Hours, LedgerSettings, Period, PeriodConsumption, Price, Prices,
};
pub use settings::limit_value::{AdminLimits, LimitValue, Percentage, RelativeLimits};
pub use settings::limits::Limits;
pub use settings::program::{Argv, ProgramAnswer, ProgramQuestion, command_line};
pub use settings::schedule::{CurrentSettings, Days, Overrides, TimeOfDay, Window, Zone};
pub use settings::select::{Candidate, Chosen, Membership, Select, Selector, TrustTags, VmPattern};
pub use settings::user_settings::{
    Allow, AllowedLimits, RequestedLimits, Span, UserLimit, UserLimits, UserSettings,
};
pub use settings::{
    Budgets, Caps, Cooldown, CpuMethod, CpuSettings, Damping, FailoverFit, GuestAgentUse,
    HostLimits, MOST_CHANGES, MemoryMethod, MemoryOvercommit, MemorySettings, MetricsSettings,
    Mode, PolicyKind, Rate, ResourceSettings, Selection, Settings, Shrink, VmEntry, VmSettings,
};
