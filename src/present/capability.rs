//! The sentence of a [`Capability`].

use std::fmt;

use crate::model::Capability;

impl fmt::Display for Capability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Now {
                least,
                most,
                shrinks,
            } => {
                write!(f, "can change now, {least} to {most}")?;
                if *shrinks {
                    Ok(())
                } else {
                    f.write_str(", upwards only")
                }
            }
            Self::AfterPowerCycle { why, .. } => write!(f, "after a power cycle: {why}"),
            Self::No { why } => write!(f, "no: {why}"),
        }
    }
}
