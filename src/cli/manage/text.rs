//! The last lines of `manage` for many guests.

use super::ManagedGuests;
use crate::cli::prepare::text::shared_notes;
use vm_autoscale_api::text::managed::{ids, is_pending, undo};
use vm_autoscale_model::counted;
use vm_autoscale_present::power_cycle_due;

pub(super) fn summary(result: &ManagedGuests) -> String {
    let guests = &result.guests;
    let new = ids(guests, |guest| guest.command.is_some()).len();
    let mut text = format!("\n{} opted in", counted(new, "guest"));
    for (count, state) in
        [(guests.len() - new, "already managed"), (result.failures.len(), "failed")]
    {
        if count > 0 {
            text += &format!(", {count} {state}");
        }
    }
    text += ".\n";
    text += &shared_notes(guests.iter().flat_map(|guest| &guest.preparation));
    text += &undo(guests);
    let waiting = ids(guests, |guest| {
        is_pending(guest) || guest.reach.ranges.iter().any(|it| it.waits_for_power_cycle())
    });
    if !waiting.is_empty() {
        text += &power_cycle_due(&waiting);
    }
    text
}
