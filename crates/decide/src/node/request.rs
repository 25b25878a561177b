//! What a scale-up asks of the node, and what it gets.

use vm_autoscale_model::{GuestKind, Reason, Size};

/// The kind of a scale-up, which decides the capacity that it can use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Demand {
    /// Memory up to the configured size that the guest needs now.
    Need,
    /// The rest of such a scale-up up to the configured size, with which the policy stays ahead of the need.
    Headroom,
    /// Memory up to the configured size for a hint, a daily peak or the minimum.
    Announced,
    /// Memory above the configured size that the guest needs, and may get from [the idle memory of others](crate::node::growth).
    Growth,
    /// Any other memory or CPU above the configured size. CPU up to that size needs no grant.
    Extra,
}

impl Demand {
    pub(crate) fn is_above_configured(self) -> bool {
        matches!(self, Self::Growth | Self::Extra)
    }
}

/// The request of one VM for more of a resource.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Request {
    pub(crate) demand: Demand,
    pub(crate) kind: GuestKind,
    pub(crate) extra: Size,
    /// The smallest step.
    pub(crate) grain: Size,
    /// Whether the VM lacks the resource, or is below its minimum.
    pub(crate) urgent: bool,
    /// Whether the node had no capacity for the VM recently.
    pub(crate) was_refused: bool,
}

/// The amount that a request gets, or the reason why it gets nothing.
pub(crate) type Portion = Result<Size, Reason>;
