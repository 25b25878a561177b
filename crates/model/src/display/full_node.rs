//! The sentence about a full node.

use std::fmt;

use crate::{FullNode, Migration};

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
