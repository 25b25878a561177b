//! The wall clock of the node.

use crate::model::Moment;

/// The present time. Pure rooms cannot import this function; they get the time as an argument.
#[allow(
    clippy::disallowed_methods,
    reason = "the only place that reads the clock"
)]
pub fn now() -> Moment {
    Moment::from_millis(jiff::Timestamp::now().as_millisecond())
}
