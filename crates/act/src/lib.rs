//! Makes the changes of a `Plan`, with limits on concurrency and time, and reads the real values back.
//!
//! This crate knows levers and outcomes. It does not judge whether a change is useful.

mod actuator;
mod blocking;
mod executor;
mod floors;
mod guest;
mod guest_lock;
mod judge;
mod levers;
mod lxc;
mod online;
mod qemu;
mod repair;
mod restore;
mod setter;
mod slots;

pub use executor::{Executor, Report, UpdatedFile};
pub use levers::unplug_time;
pub use setter::SetError;
pub use slots::Slot;
