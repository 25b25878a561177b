//! Loans: memory below the owner's size, which a guest gets back without `qm` or `pct`.

use std::collections::BTreeMap;

use crate::{Amount, Change, Lever, Mib, VmId};

/// The loans of the node's guests at one tick.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Loans {
    /// The guests below their owner's size, each with the position of its balloon or memory limit at that size.
    pub lent: BTreeMap<VmId, Mib>,
    /// The repayments that the configuration files lack, and can get now.
    pub unrecorded: Vec<Repayment>,
    /// The balloons whose running shrink would take memory that the guest has come to need, each with the size that it keeps.
    pub outdated_shrinks: Vec<Repayment>,
}

/// A size of a running guest, up to its owner's size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Repayment {
    /// The guest.
    pub vm: VmId,
    /// The balloon of a VM, or the memory limit of a container.
    pub lever: Lever,
    /// The position of the lever.
    pub size: Mib,
}

impl Loans {
    /// The repayment that `change` is, if it only returns lent memory.
    pub fn repayment(&self, change: &Change) -> Option<Repayment> {
        let (Lever::Balloon | Lever::Limit, Amount::Memory(size)) = (change.lever, change.to)
        else {
            return None;
        };
        let Change { vm, lever, .. } = *change;
        (change.grows() && size <= *self.lent.get(&vm)?).then_some(Repayment { vm, lever, size })
    }
}
