//! The checks behind `doctor` and the warnings of `check-config`. This module reads the node and changes nothing.
//!
//! Its reads can hang, so only commands call it, never the daemon. The caller passes in the state of the daemon.

mod agent;
mod formats;
mod guest;
mod inspect;
mod leftovers;
mod maximums;
mod opt_in;
mod overcommit;
mod report;
mod restrict;
mod saved_state;
mod scaling;
mod secrets;
mod tagged;
mod unused;

pub(crate) use agent::{holds, inactivity_reason, starved_unmanaged, unread_edit};
pub(crate) use guest::{VmFindings, guest_ranges};
pub(crate) use maximums::{exceeded_maximums, measure};
pub(crate) use opt_in::unknown_profile;
pub(crate) use report::{DoctorReport, Summary};
pub(crate) use scaling::{Gain, Scaling};
pub(crate) use secrets::missing_secrets;
pub(crate) use tagged::TaggedGuest;
pub(crate) use unused::unused_vmids;

use vm_autoscale_model::{Finding, Subject};
use vm_autoscale_pve::health::Check;

fn failed(about: Subject, message: String) -> Check {
    Check { ok: false, about, message }
}

fn failure(finding: Finding) -> Check {
    failed(finding.about, finding.text)
}
