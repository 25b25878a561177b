//! The text of `release`.

use vm_autoscale_model::{Prepared, ReleaseWarning, Released, Remedy};

/// Adds the result of the undo of `prepare` that has followed the release.
pub fn add_undo(released: &mut Released, undo: Result<Prepared, String>) {
    match undo {
        Ok(prepared) => {
            released.prepared.clear();
            released.notes.clear();
            if prepared.done && !prepared.pending.is_empty() {
                let vm = released.vmid;
                released.notes.push(format!(
                    "the VM runs with its prepared options until a power cycle: {step}",
                    step = Remedy::PowerCycle.step(released.kind, vm)
                ));
            }
            released.attention.extend(prepared.warnings);
            released.undone = prepared.undone;
        }
        Err(why) => released.warn([ReleaseWarning::NotUndone(why)]),
    }
}

/// The lines about one guest. They explain the end of the opt-in only if the guest `is_alone` in the output.
pub fn text(released: &Released, is_alone: bool) -> String {
    let mut text = format!("{} {} is no longer managed.\n", released.kind, released.vmid);
    for command in &released.commands {
        text += &format!("  ran: {command}\n");
    }
    if is_alone && let Some(line) = released.tags_line() {
        text += &format!("  {line}\n");
    }
    if is_alone && released.listed {
        text += &format!(
            "  select.vms has the guest; it stays released until `vm-autoscale manage {}`\n",
            released.vmid
        );
    }
    if !released.prepared.is_empty() {
        text += &format!("  stays as prepared: {}\n", released.prepared.join(", "));
        if is_alone {
            text += &format!("  `vm-autoscale prepare {} --undo` takes that back\n", released.vmid);
        }
    }
    if let Some(undone) = &released.undone {
        for (label, options) in [
            ("gets back from before prepare", &undone.restored),
            ("keeps what was changed after prepare", &undone.kept),
        ] {
            if !options.is_empty() {
                text += &format!("  {label}: {}\n", options.join(", "));
            }
        }
    }
    text + &remarks(released)
}

/// The notes and warnings, which are all that a preview has.
pub(super) fn remarks(released: &Released) -> String {
    let mut text = String::new();
    for note in &released.notes {
        text += &format!("  note {note}\n");
    }
    for warning in &released.attention {
        text += &format!("  WARN {warning}\n");
    }
    text
}
