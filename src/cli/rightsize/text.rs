//! The text of `rightsize`: one table of the changes, the reasons for the guests that are left out, and the next step.

use super::{Args, RightsizedGuest, RightsizedGuests, gains_nothing};
use crate::cli::table::{Table, terminal_width};
use crate::cli::words::number;
use vm_autoscale_api::text::sizes;
use vm_autoscale_model::report::{GuestNeed, Resized};
use vm_autoscale_model::{GuestKind, Mib, Resource, counted};
use vm_autoscale_present::power_cycle_due;
use vm_autoscale_report::words;

/// `notes` are those of the report.
pub(super) fn text(args: &Args, result: &RightsizedGuests, notes: &[String]) -> String {
    let has_change = |guest: &&RightsizedGuest| guest.set.changes().next().is_some();
    let changed: Vec<_> = result.guests.iter().filter(has_change).collect();
    let parts =
        [table(args, &changed), remarks(&result.guests, notes), summary(args, result, &changed)];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n")
}

fn table(args: &Args, guests: &[&RightsizedGuest]) -> String {
    if guests.is_empty() {
        return String::new();
    }
    // A column without width is left out.
    let of_report = |width| if args.undo { 0 } else { width };
    let columns = [
        ("GUEST", 12),
        ("NAME", 12),
        ("CORES", usize::MAX),
        ("GiB", usize::MAX),
        ("FREES", of_report(usize::MAX)),
        ("WHEN", 22),
        ("REASON", of_report(usize::MAX)),
    ];
    let mut table = Table::new(&columns).keep_last();
    for guest in guests {
        let set = &guest.set;
        let need = guest.need.as_ref();
        let freed = match guest.freed_mib {
            Mib::ZERO => "-".to_owned(),
            freed => words::number(Resource::Memory, freed.as_f64()),
        };
        let reasons = need.map(|need| set.changes().map(|(resource, _)| reason(resource, need)));
        table.row(vec![
            format!("{} {}", set.kind, set.vmid).into(),
            guest.name.as_str().into(),
            size(Resource::Cpu, set.cpu, need).into(),
            size(Resource::Memory, set.memory, need).into(),
            freed.into(),
            when(set.cpu, set.memory).into(),
            reasons.into_iter().flatten().collect::<Vec<_>>().join("; ").into(),
        ]);
    }
    table.render(terminal_width())
}

/// `8 → 2.5`, or `8` for a size that stays.
fn size(resource: Resource, change: Option<Resized>, need: Option<&GuestNeed>) -> String {
    let shown = |size: f64| number(resource.amount(size));
    let stays = need.and_then(|need| need.resource(resource).configured);
    match change {
        Some(change) => format!("{} → {}", shown(change.from), shown(change.to)),
        None => stays.map_or("-".to_owned(), shown),
    }
}

fn when(cpu: Option<Resized>, memory: Option<Resized>) -> &'static str {
    match [cpu, memory].map(|change| change.map(|it| it.pending)) {
        [Some(true), Some(false)] => "cores at power cycle",
        [Some(false), Some(true)] => "memory at power cycle",
        [Some(true), _] | [_, Some(true)] => "power cycle",
        _ => "now",
    }
}

/// `peak 1.4 GiB in 14 days`, or `starved of CPU`.
fn reason(resource: Resource, guest: &GuestNeed) -> String {
    let need = guest.resource(resource);
    let peak = need.peak.unwrap_or_default();
    let peak = match resource {
        _ if need.is_starved() => return format!("starved of {resource}"),
        Resource::Cpu => format!("{} cores", words::number(resource, peak)),
        Resource::Memory => words::gib(Mib::from_f64(peak)),
    };
    if let Some(earlier) = need.earlier_peak {
        return format!("peak {peak} on {}", words::day(earlier.at));
    }
    match need.days as usize {
        0 => format!("peak {peak} in less than a day"),
        days => format!("peak {peak} in {}", counted(days, "day")),
    }
}

fn remarks(guests: &[RightsizedGuest], notes: &[String]) -> String {
    let notes = notes.iter().map(|note| format!("{note}\n"));
    sizes::remarks(guests.iter().map(|guest| &guest.set)) + &notes.collect::<String>()
}

fn summary(args: &Args, result: &RightsizedGuests, changed: &[&RightsizedGuest]) -> String {
    let verb = match (args.undo, args.yes) {
        (true, _) => "undone",
        (_, true) => "resized",
        _ => "to resize",
    };
    let mut text = format!(
        "{} {verb}, {} unchanged",
        counted(changed.len(), "guest"),
        result.guests.len() - changed.len()
    );
    if !result.failures.is_empty() {
        text += &format!(", {} failed", result.failures.len());
    }
    text += ".\n";
    let freed: Mib = changed.iter().map(|guest| guest.freed_mib).sum();
    if freed > Mib::ZERO {
        text += &format!(
            "That will free {} of occupied memory, after the power cycles.\n",
            words::gib(freed)
        );
    }
    let is_cut = |guest: &&RightsizedGuest| guest.set.memory.is_some_and(|it| it.to < it.from);
    if !args.undo && changed.iter().any(|guest| guest.set.kind == GuestKind::Qemu && is_cut(guest))
    {
        text += "Java, Node.js and databases size their heaps and buffers by the total memory, and \
                 may not start with less. To protect such a VM, give it the tag no-autoscale, or set memory.min with shrink: when_needed.\n";
    }
    let needs = result.guests.iter().filter_map(|guest| guest.need.as_ref());
    let idle =
        needs.filter(|need| need.kind == GuestKind::Qemu && gains_nothing(&need.cpu)).count();
    if idle > 0 && !args.idle_cores && !args.yes {
        text += &format!(
            "Idle cores cost the node nothing; --idle-cores takes them from {}.\n",
            counted(idle, "guest")
        );
    }
    let waits = |guest: &&&RightsizedGuest| guest.set.changes().any(|(_, it)| it.pending);
    let waiting: Vec<_> = changed.iter().filter(waits).map(|it| it.set.vmid).collect();
    if !changed.is_empty() && !args.undo {
        text += if args.yes {
            "The option --undo brings the earlier sizes back.\n"
        } else {
            "Nothing was changed. Add --yes to set these sizes.\n"
        };
    }
    if args.writes() && !waiting.is_empty() {
        text += &power_cycle_due(&waiting);
    }
    text
}
