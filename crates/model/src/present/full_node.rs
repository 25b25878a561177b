//! The sentences about a full node: what it lacks, and when the agent reclaims memory.

use std::fmt;

use crate::{Amount, FullNode, Migration, Reason};

impl fmt::Display for FullNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the node lacks {}; ", self.lacks)?;
        match &self.migration {
            Some(Migration { vm, name, frees, to }) => write!(
                f,
                "VM {vm} ({name}) occupies {frees} and would fit on {to}: `qm migrate {vm} {to} --online`"
            ),
            None => f.write_str("stop or migrate a guest, or let the agent manage more VMs"),
        }
    }
}

/// The rule of `shrink: when_needed`, if it is behind `reason`.
pub fn resting_rule(reason: &Reason) -> Option<&'static str> {
    match reason {
        Reason::KeepsSize { free: Some(_), .. }
        | Reason::Reclaimable { original: Amount::Memory(_) }
        | Reason::GetsBack { original: Amount::Memory(_) } => Some(
            "The agent reclaims memory from a VM only while the node is low on memory. The VM then keeps its peak of the last \
             three hours plus headroom, and more if memory is left, in order of priority. \
             With `shrink: always`, it shrinks whenever it needs less.",
        ),
        Reason::KeepsSize { .. } | Reason::Reclaimable { .. } | Reason::GetsBack { .. } => Some(
            "The guest grows when it needs more, and comes back to its configured size. With `shrink: always`, it also \
             goes below that size.",
        ),
        _ => None,
    }
}
