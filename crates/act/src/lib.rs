//! Makes the changes of a `Plan`, with limits on concurrency and time, and reads the real values back.
//!
//! This crate knows methods and outcomes. It does not judge whether a change is useful.

mod actuator;
mod blocking;
mod executor;
mod floors;
mod guest;
mod guest_lock;
mod judge;
mod lxc;
mod methods;
mod online;
mod oom_scores;
mod qemu;
mod repair;
mod restore;
mod save_guard;
mod setter;
mod slots;
mod vcpus;

pub use executor::{Executor, ExecutorUpdate, UpdatedFile};
pub use methods::unplug_time;
pub use save_guard::SaveGuard;
pub use setter::SetError;
pub use slots::Slot;
