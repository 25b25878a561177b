//! Combines the readings of `pve` and `host` into one [`Snapshot`](vm_autoscale_model::Snapshot), the input of a decision.
//!
//! This crate selects the best source for each reading. It does not decide or write.

mod arrivals;
mod assemble;
mod clock;
mod container;
mod files;
pub mod guest;
mod inspect;
mod late;
mod meter;
mod monitors;
mod node;
mod observer;
mod once;
mod other_guests;
mod other_nodes;
mod reader;
mod recent;
mod running;
mod strain;
mod survey;
mod unreadable_items;
mod vm;
mod workers;

pub use assemble::{DaemonInputs, Readings};
pub use container::read_container;
pub use files::ReadSizes;
pub use inspect::{ContainerReadings, VmReadings, moved_balloon, read_config, reduced_balloon};
pub use observer::Observer;
pub use once::snapshot_of_node;
pub use survey::{GuestReading, LocalGuest, Survey};
pub use unreadable_items::unreadable_items;
pub use workers::HANGING_READINGS;
