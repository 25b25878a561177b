//! The text of `manage`: what each guest can reach, and what is left to do.

use crate::Managed;
use vm_autoscale_model::{Hindrance, Remedy, ScalingRange, VmId};
use vm_autoscale_present::ranges;

pub fn text(managed: &Managed) -> String {
    let vm = managed.vmid;
    let mut text =
        format!("{} {vm} {} with the profile {}.\n", managed.kind, state(managed), managed.profile);
    text += &findings(managed, |_| true);
    let notes = managed.preparation.iter().flat_map(|prepared| &prepared.notes);
    text.extend(notes.map(|note| format!("  {note}\n")));
    let names_reboot = managed.reach.ranges.iter().any(ScalingRange::waits_for_power_cycle);
    if is_pending(managed) && !names_reboot {
        text += &format!(
            "  The new options wait for a power cycle. {step}.\n",
            step = Remedy::PowerCycle.sentence(managed.kind, vm)
        );
    }
    text + &undo(std::slice::from_ref(managed))
}

/// The lines about one of several guests, which is called `name`. They leave out a resource without a higher maximum.
pub fn among_many(name: &str, managed: &Managed) -> String {
    let lines = findings(managed, |range| range.needs_attention || range.max > range.size);
    format!("{name} {}.\n{lines}", state(managed))
}

fn state(managed: &Managed) -> &'static str {
    if managed.command.is_some() { "is now managed" } else { "was already managed" }
}

/// The indented lines about the ranges that are `shown`, and about the risks of a preparation.
fn findings(managed: &Managed, shown: fn(&ScalingRange) -> bool) -> String {
    let mut lines = Vec::new();
    for range in managed.reach.ranges.iter().filter(|range| shown(range)) {
        let label = if range.hindrance == Some(Hindrance::MaxBelowSize) { "Warning: " } else { "" };
        lines.push(format!("{label}{}", range.text));
    }
    if let Some(prepared) = &managed.preparation {
        lines.extend(prepared.warnings.iter().map(|why| format!("Warning: {why}.")));
        lines.extend(prepared.not_known.iter().map(|what| format!("Unknown: {what}.")));
        if prepared.done && prepared.terraform.detected {
            lines.push(format!("Terraform would revert the new options: see `vm-autoscale prepare {} --terraform`.", managed.vmid));
        }
    }
    lines.iter().map(|line| format!("  {line}\n")).collect()
}

fn is_prepared(managed: &Managed) -> bool {
    managed.preparation.as_ref().is_some_and(|prepared| prepared.done)
}

pub fn is_pending(managed: &Managed) -> bool {
    managed
        .preparation
        .as_ref()
        .is_some_and(|prepared| prepared.done && !prepared.pending.is_empty())
}

pub fn ids(guests: &[Managed], is: impl Fn(&Managed) -> bool) -> Vec<VmId> {
    guests.iter().filter(|guest| is(guest)).map(|guest| guest.vmid).collect()
}

/// The line with the commands that undo what this one has done to `guests`.
pub fn undo(guests: &[Managed]) -> String {
    let mut commands = Vec::new();
    let new = ids(guests, |guest| guest.command.is_some());
    let only_prepared = ids(guests, |guest| guest.command.is_none() && is_prepared(guest));
    let prepared = ids(guests, is_prepared);
    if !new.is_empty() {
        let flag = if prepared == only_prepared { "" } else { " --undo-prepare" };
        commands.push(format!("`vm-autoscale release {}{flag}`", ranges(&new)));
    }
    if !only_prepared.is_empty() {
        commands.push(format!("`vm-autoscale prepare {} --undo`", ranges(&only_prepared)));
    }
    if commands.is_empty() {
        return String::new();
    }
    let costs =
        if prepared.is_empty() { "" } else { " Side effects: `vm-autoscale prepare --help`." };
    format!("Undo with {}.{costs}\n", commands.join(" and "))
}
