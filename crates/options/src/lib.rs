//! The options of a guest, as pure functions: the format of its file, the rules by which Proxmox VE starts it, and the options that
//! `prepare` and `rightsize` set.

pub mod advice;
mod args;
pub mod config_file;
mod container_capability;
pub mod ladder;
pub mod launch;
mod notes;
pub mod start_rules;
pub mod vcpu_slots;
pub mod virtio_mem;

pub use advice::set_command;
pub use advice::{Advice, Methods, StartNodes, TargetSize, advice_for, advise};
pub use args::{Args, OwnArgs};
pub use config_file::{AddressBits, ContainerOptions, Hotplug, Hugepages, VmConfig};
pub use container_capability::container_capabilities;
pub use ladder::{Ladder, SMALLEST_DIMM};
pub use launch::Launch;
pub use notes::read_notes;
pub use start_rules::StartNode;
