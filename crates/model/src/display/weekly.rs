//! The weekly summary in one line.

use std::fmt;

use super::counted;
use crate::Mib;
use crate::failover::Failover;
use crate::weekly::{NoFigures, Week, WeekGuest};

impl Week {
    pub fn new_count(&self) -> usize {
        self.newly_starved.len() + self.more_newly_starved.len()
    }
}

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

impl fmt::Display for Week {
    /// `2 newly starved, 28 GiB to free, 14 scale-ups, failover: yes`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        match (self.new_count(), self.still_starved.len()) {
            _ if self.nodes.is_empty() => {}
            (0, 0) => parts.push("no starved guest".to_owned()),
            (0, still) => parts.push(format!("{still} still starved")),
            (new, _) => parts.push(format!("{new} newly starved")),
        }
        if self.memory.freed_mib > Mib::ZERO {
            parts.push(format!("{} to free", rounded_memory(self.memory.freed_mib)));
        }
        if self.scale_ups.count > 0 {
            parts.push(counted(self.scale_ups.count, "scale-up"));
        }
        if let Some((_, worst)) = self.failover.as_ref().and_then(Failover::worst) {
            parts.push(format!("failover: {}", worst.words()));
        }
        if !self.missing.is_empty() {
            parts.push(format!("{} missing", counted(self.missing.len(), "node")));
        }
        f.write_str(&parts.join(", "))
    }
}

/// A sum in the precision of the report: `28.3 GiB`, `768 MiB`.
pub fn rounded_memory(sum: Mib) -> String {
    match sum {
        Mib(..1024) => sum.to_string(),
        _ => format!("{} GiB", (sum.as_f64() / 102.4).round() / 10.0),
    }
}
