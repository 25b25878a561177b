//! The checks behind `doctor` and the warnings of `check-config`. This module reads the node and changes nothing.
//!
//! Its reads can hang, so only commands call it, never the daemon. The caller passes in the state of the daemon.

mod agent;
mod formats;
mod guest;
mod leftovers;
mod maximums;
mod opt_in;
mod report;
mod secrets;
mod tagged;
mod unused;

pub(crate) use agent::{holds, inactivity_reason};
pub(crate) use maximums::exceeded_maximums;
pub(crate) use opt_in::unknown_profile;
pub(crate) use report::{Report, Summary};
pub(crate) use secrets::missing_secrets;
pub(crate) use tagged::TaggedGuest;
pub(crate) use unused::unused_vmids;

use vm_autoscale_pve::health::Check;

fn failed(message: String) -> Check {
    Check { ok: false, message }
}
