//! The wall clock of the node.

use vm_autoscale_model::Moment;

/// The present time. Pure crates cannot import this function; they get the time as an argument.
#[allow(clippy::disallowed_methods, reason = "the only place that reads the clock")]
pub fn now() -> Moment {
    Moment::from_millis(jiff::Timestamp::now().as_millisecond())
}
