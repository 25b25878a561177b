//! How the types print themselves. Rust allows `Display` only in the crate of a type, and some of these texts are also the stored form.
//! The sentences of reasons, changes and events are in the crate `present`.

mod capability;
mod cause;
mod change;
mod cluster_warning;
mod event;
mod failover;
mod full_node;
mod outcome_cause;
mod release_warning;
mod scaling_range;
mod size_bound;
mod small_cache;
mod text;
mod vcpus;
mod virtio_mem;
mod way_to_a_range;
mod weekly;

pub use text::{counted, remaining, span};
pub use vcpus::{ADD_UDEV_RULE, CPU_LIMIT_COSTS, VCPU_SLOTS_COST, offline_vcpus};
pub use virtio_mem::VIRTIO_MEM_COSTS;
pub use way_to_a_range::{CONFIG_FILE, how_to_begin, range_command, range_section};
