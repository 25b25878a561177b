//! The changes that the agent recommends for a VM whose mode is not `auto`.

use serde::{Deserialize, Serialize};

use super::{ResourceState, VmState};
use vm_autoscale_model::{Amount, Change, GuestKind};

/// A change that an admin must apply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Recommendation {
    #[serde(default)]
    pub kind: GuestKind,
    #[serde(flatten)]
    pub change: Change,
    /// The reason as text.
    pub why: String,
    /// Whether the size is only a first step: the guest used its whole allocation, so its need is unknown.
    #[serde(default)]
    pub first_step: bool,
    /// See [`Outlook::lower`](vm_autoscale_model::Outlook::lower).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lower: Option<Amount>,
    /// See [`Outlook::upper`](vm_autoscale_model::Outlook::upper).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upper: Option<Amount>,
}

impl VmState {
    /// The changes that an admin must apply, at most one for each resource.
    pub fn recommendations(&self) -> impl Iterator<Item = Recommendation> {
        let change = |state: &ResourceState| {
            let outlook = state.outlook.as_ref();
            Some(Recommendation {
                kind: self.kind,
                change: Change {
                    vm: self.vmid,
                    name: self.name.clone(),
                    method: state.method?,
                    from: state.allocation.get()?,
                    to: state.recommended?,
                    reason: state.reason.clone(),
                },
                why: state.why.clone(),
                first_step: state.is_first_step(),
                lower: outlook.and_then(|outlook| outlook.lower),
                upper: outlook.and_then(|outlook| outlook.upper),
            })
        };
        [&self.cpu, &self.memory].into_iter().filter_map(change)
    }
}
