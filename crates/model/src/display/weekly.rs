//! The words for the parts of the weekly summary.

use std::fmt;

use crate::weekly::{NoFigures, WeekGuest};

impl fmt::Display for WeekGuest {
    /// `VM 101 (web)`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.vmid)?;
        match self.name.as_str() {
            "" => Ok(()),
            name => write!(f, " ({name})"),
        }
    }
}

impl fmt::Display for NoFigures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Offline => "the node is offline",
            Self::NoAgent => "no agent runs there",
            Self::NotShared => "its agent has just started, or has an earlier version",
            Self::NotSampled => "its agent makes no report; see history.all_guests",
        })
    }
}
