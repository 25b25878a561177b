//! What a command says about one guest. The command line prints it, and the API sends it to the page, so both say the same.

pub mod managed;
pub mod prepared;
pub mod released;
pub mod sizes;

use serde::Serialize;

use crate::{CommandResult, Managed};
use vm_autoscale_model::{Hindrance, Prepared, ScalingRange};

/// The preview or the result of a command, for people.
#[derive(Debug, Serialize, schemars::JsonSchema)]
pub(crate) struct Printout {
    /// The lines that the command prints.
    text: String,
    /// Whether there is a warning. A power cycle that is due is none.
    has_warning: bool,
    /// Whether the command changes the guest, or would without `dry_run`.
    has_changes: bool,
}

impl Printout {
    /// `None` for a command whose answer needs no text.
    pub(crate) fn of(result: &CommandResult, is_dry_run: bool) -> Option<Self> {
        Some(match result {
            CommandResult::Prepared(prepared) => Self::of_preparation(prepared),
            CommandResult::Managed(managed) => Self::of_opt_in(managed, is_dry_run),
            CommandResult::Released(released) => Self {
                text: if is_dry_run {
                    released::remarks(released)
                } else {
                    released::text(released, true)
                },
                has_warning: !released.attention.is_empty(),
                has_changes: true,
            },
            CommandResult::SizesSet(set) => Self {
                text: sizes::text(set),
                has_warning: !set.left_out.is_empty() || !set.warnings.is_empty(),
                has_changes: set.changes().next().is_some(),
            },
            _ => return None,
        })
    }

    fn of_preparation(prepared: &Prepared) -> Self {
        // The page has no field for the flags that a preview would offer.
        let flags = prepared::Flags { yes: true, terraform: false };
        Self {
            text: prepared::text(flags, prepared),
            has_warning: prepared::has_fault(prepared),
            has_changes: prepared.has_changes() || prepared.done,
        }
    }

    /// The preview of `manage --prepare` is that of `prepare`, with the new limits.
    fn of_opt_in(managed: &Managed, is_dry_run: bool) -> Self {
        let preparation = managed.preparation.as_ref().map(Self::of_preparation);
        let mut ranges = managed.reach.ranges.iter();
        if is_dry_run && let Some(mut preview) = preparation {
            for range in ranges.filter(|it| it.hindrance == Some(Hindrance::MaxBelowSize)) {
                preview.text += &format!("Warning: {}\n", range.text);
                preview.has_warning = true;
            }
            return preview;
        }
        let is_hindered =
            |range: &ScalingRange| range.needs_attention && !range.waits_for_power_cycle();
        Self {
            text: managed::text(managed),
            has_warning: ranges.any(is_hindered)
                || managed.preparation.as_ref().is_some_and(prepared::has_fault),
            has_changes: true,
        }
    }
}
