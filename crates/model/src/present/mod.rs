//! The texts of reasons, changes, outcomes, events and release warnings. They quote the errors of other crates.

mod advice;
mod capability;
mod cause;
mod change;
mod cluster_warning;
pub mod detail;
mod event;
mod failover;
mod full_node;
mod guests;
mod next_change;
mod outcome_cause;
mod problem;
mod reason;
mod release_warning;
mod rule;
mod scaling_range;
mod shortage;
mod size_bound;
mod small_cache;
mod text;
mod vcpus;
mod virtio_mem;
mod way_to_a_range;

pub use advice::advice;
pub use full_node::resting_rule;
pub use guests::{
    command_for_each, guests_named, power_cycle_due, power_cycle_step, ranges, shared_texts,
};
pub use next_change::{CHANGE_IN_PROGRESS, outlook, sufficient_sizes};
pub use problem::{
    FREE_MEMORY_ON_NODE, blocked_change, failed_channel, failed_heartbeat, failed_program,
    kept_small, killed_in_container, killed_process, killed_vm, outdated_shared_files,
    possible_pause, quorum_problem, selected_only_here, selected_only_there, silent_pve_api,
    slow_program, starved_below_maximum, unchanged, unguarded_saves, unknown_guest,
    verdict_problem,
};
pub use reason::Tone;
pub use rule::{adaptive_rule, cache_rule};
pub use scaling_range::{overridden_by_manage, stay_released, stays_released};
pub use shortage::{Loss, Shortage, ShortageCause};
pub use text::{counted, span};
pub use vcpus::{ADD_UDEV_RULE, CPU_LIMIT_COSTS, VCPU_SLOTS_COST, cpu_limit_offer, offline_vcpus};
pub use virtio_mem::VIRTIO_MEM_COSTS;
pub use way_to_a_range::{CONFIG_FILE, how_to_begin, range_command, range_section};
