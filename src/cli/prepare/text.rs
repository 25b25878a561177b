//! The text of `prepare`: the settings of one guest with their reasons, or one table for many guests.

use std::collections::BTreeMap;

use super::{Args, PreparedGuests};
use crate::cli::selection::SelectedGuest;
use crate::cli::table::{Table, terminal_width};
use crate::cli::words::{number, ranges};
use vm_autoscale_api::Prepared;
use vm_autoscale_api::text::prepared::{self, additions, gain, remarks, waits};
use vm_autoscale_model::{Amount, Span, Start, VmId, counted, how_to_begin};
use vm_autoscale_present::power_cycle_due;

pub(super) fn of_one(args: &Args, prepared: &Prepared) -> String {
    let mut text = prepared::text(args.flags(), prepared);
    if prepared.has_changes() && !prepared.done {
        let flag = if args.deflate_on_oom { " --deflate-on-oom" } else { "" };
        text += &format!(
            "Nothing was changed. `vm-autoscale prepare {}{flag} --yes` changes these settings.\n",
            prepared.vmid
        );
    }
    text
}

pub(super) fn of_many(args: &Args, selected: &[SelectedGuest], result: &PreparedGuests) -> String {
    let mut text = table(args, selected, result) + "\n";
    let mut by_remark: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for prepared in &result.guests {
        for remark in remarks(prepared) {
            by_remark.entry(remark).or_default().push(prepared.vmid.to_string());
        }
    }
    for ((label, remark), guests) in by_remark {
        text += &format!("{label} for {}: {remark}.\n", guests.join(", "));
    }
    text += &shared_notes(result.guests.iter());
    text += &additions(args.flags(), &result.guests);
    format!("{}\n\n{}", text.trim_end(), summary(args, result))
}

/// The main note of each guest. Equal notes appear once.
pub(in crate::cli) fn shared_notes<'a>(guests: impl Iterator<Item = &'a Prepared>) -> String {
    let mut by_note: BTreeMap<&String, Vec<VmId>> = BTreeMap::new();
    for (vm, note) in guests.filter_map(|guest| Some((guest.vmid, guest.notes.first()?))) {
        by_note.entry(note).or_default().push(vm);
    }
    by_note.iter().map(|(note, vms)| format!("For {}: {note}\n", ranges(vms))).collect()
}

fn table(args: &Args, selected: &[SelectedGuest], result: &PreparedGuests) -> String {
    // A column without width is left out.
    let sizes = if args.undo { 0 } else { usize::MAX };
    let columns =
        [("GUEST", 12), ("NAME", 12), ("CORES", sizes), ("GiB", sizes), ("STATE", usize::MAX)];
    let mut table = Table::new(&columns).keep_last();
    let results: BTreeMap<_, _> = result.guests.iter().map(|it| (it.vmid, it)).collect();
    for guest in selected {
        let prepared = results.get(&guest.id).copied();
        let growth = prepared.map(|prepared| prepared.growth).unwrap_or_default();
        table.row(vec![
            format!("{} {}", guest.kind, guest.id).into(),
            guest.name.as_str().into(),
            range(growth.cpu).into(),
            range(growth.memory).into(),
            prepared.map_or("failed".to_owned(), state).into(),
        ]);
    }
    table.render(terminal_width())
}

fn state(prepared: &Prepared) -> String {
    let is_undo = prepared.undone.is_some();
    match prepared.start {
        Start::Refused => "does not start".to_owned(),
        Start::Unknown => "may not start".to_owned(),
        _ if is_undo && !prepared.done => "nothing to undo".to_owned(),
        _ if prepared.has_changes() && !prepared.done => {
            let set = prepared.set.iter().map(|setting| setting.target().0);
            let args = prepared.changes_args().then_some("args");
            format!("to set: {}", main_options(set.chain(args).collect()))
        }
        _ if waits(prepared) => format!(
            "pending: {}",
            main_options(prepared.pending.iter().map(String::as_str).collect())
        ),
        _ if is_undo => "undone".to_owned(),
        _ if !prepared.warnings.is_empty() => "see the warning".to_owned(),
        _ if !prepared.done && !prepared.not_advised.is_empty() => "see the obstacle".to_owned(),
        _ => "its limits need no change".to_owned(),
    }
}

/// The `options` without those that only accompany another one.
fn main_options(mut options: Vec<&str>) -> String {
    for (minor, main) in
        [("shares", "balloon"), ("balloon", "memory"), ("vcpus", "cores"), ("vcpus", "hotplug")]
    {
        if options.contains(&main) {
            options.retain(|option| *option != minor);
        }
    }
    options.join(", ")
}

fn summary(args: &Args, result: &PreparedGuests) -> String {
    let count = |is: fn(&Prepared) -> bool| result.guests.iter().filter(|guest| is(guest)).count();
    let changed = count(|guest| guest.done || guest.has_changes());
    let verb = match (args.undo, args.yes) {
        (true, _) => "undone",
        (_, true) => "prepared",
        _ => "to prepare",
    };
    let mut text = format!(
        "{} {verb}, {} unchanged",
        counted(changed, "guest"),
        result.guests.len() - changed
    );
    if !result.failures.is_empty() {
        text += &format!(", {} failed", result.failures.len());
    }
    text += ".\n";
    let grows = count(|guest| gain(guest.growth.cpu).or(gain(guest.growth.memory)).is_some());
    if grows == 0 && !args.undo && !result.guests.is_empty() {
        text +=
            &format!("No guest can grow above its configured size. {}.\n", how_to_begin("VMID"));
    }
    if changed > 0 && !args.writes() {
        return text
            + "Nothing was changed. Add --yes to set these options for the next power cycle.\n";
    }
    if changed > 0 && !args.undo {
        text += "The option --undo takes the settings back.\n";
    }
    let waiting = result.guests.iter().filter(|guest| waits(guest));
    let waiting: Vec<_> = waiting.map(|guest| guest.vmid).collect();
    if !waiting.is_empty() {
        text += &power_cycle_due(&waiting);
    }
    text
}

/// `4 → 6`, or `4` if the guest cannot grow.
fn range<T: Copy + Ord + Into<Amount>>(span: Option<Span<T>>) -> String {
    match span {
        Some(Span { least, most }) if most > least => {
            format!("{} → {}", number(least.into()), number(most.into()))
        }
        Some(Span { least, .. }) => number(least.into()),
        None => "-".to_owned(),
    }
}
