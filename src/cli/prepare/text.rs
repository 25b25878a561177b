//! The text of `prepare`: the settings of one guest with their reasons, or one table for many guests.

use std::collections::BTreeMap;

use super::{Args, PreparedGuests};
use crate::cli::selection::SelectedGuest;
use crate::cli::table::{Table, terminal_width};
use crate::cli::words::{number, ranges};
use vm_autoscale_api::Prepared;
use vm_autoscale_model::present::{VIRTIO_MEM_COSTS, counted};
use vm_autoscale_model::{Amount, DeflateOnOom, GuestKind, Span, Start, VirtioMemChange, VmId};
use vm_autoscale_pve::advice::deflation::ARGUMENT;

/// A shell line that runs `command` once for each of `vms`.
pub(in crate::cli) fn command_for_each(command: &str, vms: &[VmId]) -> String {
    let all = Vec::from_iter(vms.iter().map(VmId::to_string)).join(" ");
    match vms {
        [vm] => format!("{command} {vm}"),
        _ => format!("for vm in {all}; do {command} $vm; done"),
    }
}

/// The last lines of a command after which the ascending `vms` wait for a power cycle.
pub(in crate::cli) fn power_cycle_due(vms: &[VmId]) -> String {
    format!(
        "A shutdown or a crash applies pending settings too. The agent never reboots.\n\
         A power cycle is due for {}; a reboot inside the guest is not enough:\n  {}\n",
        ranges(vms),
        command_for_each("qm reboot", vms)
    )
}

pub(super) fn of_one(args: &Args, prepared: &Prepared) -> String {
    let vm = prepared.vmid;
    let mut text = headline(prepared) + "\n";
    for (setting, why) in prepared.set.iter().zip(&prepared.reasons) {
        text += &format!("  {} {}: {why}\n", setting.option, setting.value);
    }
    match prepared.virtio_mem {
        Some(VirtioMemChange::Added) => {
            text += "  args: a virtio-mem device, which adds memory while the VM runs\n"
        }
        Some(VirtioMemChange::Removed) => text += "  args: without the virtio-mem device\n",
        None => {}
    }
    let gains = [gain(prepared.growth.cpu), gain(prepared.growth.memory)];
    let gains: Vec<String> = gains.into_iter().flatten().collect();
    if !gains.is_empty() {
        text += &format!("Can grow while running: {}.\n", gains.join(", "));
    }
    for (label, remark) in remarks(prepared) {
        text += &format!("{label}: {remark}.\n");
    }
    text.extend(prepared.notes.iter().map(|note| format!("{note}\n")));
    text += &additions(args, std::slice::from_ref(prepared));
    if waits(prepared) {
        text += &format!("Waits for a power cycle: {}\n", prepared.pending.join(", "));
    }
    if prepared.has_changes() && !prepared.done {
        let flag = if args.deflate_on_oom {
            " --deflate-on-oom"
        } else {
            ""
        };
        return text
            + &format!(
                "Nothing was changed. `vm-autoscale prepare {vm}{flag} --yes` changes these settings.\n"
            );
    }
    if prepared.has_changes() {
        text += &format!("`vm-autoscale prepare {vm} --undo` takes the settings back.\n");
    }
    if waits(prepared) {
        text += &power_cycle_due(&[vm]);
    }
    text
}

fn headline(prepared: &Prepared) -> String {
    let guest = format!("{} {}", prepared.kind, prepared.vmid);
    match (&prepared.undone, &prepared.command) {
        (Some(undone), _) if prepared.done => format!(
            "{guest} gets its earlier settings back: {}.",
            undone.restored.join(", ")
        ),
        (Some(_), _) => format!("{guest} has nothing to undo: no change by prepare is recorded."),
        (_, Some(command)) if prepared.done => format!("done: {command}"),
        (_, Some(command)) => command.clone(),
        _ if prepared.virtio_mem.is_some() => format!("{guest} gets other args."),
        _ if prepared.has_changes() => format!("{guest} gets deflate-on-oom."),
        _ if prepared.kind == GuestKind::Lxc => {
            format!("{guest} is a container; its limits can change without preparation.")
        }
        _ if !prepared.not_advised.is_empty() || !prepared.warnings.is_empty() => {
            format!("{guest}: no setting can be advised.")
        }
        _ => format!("{guest} is ready: no setting has to be changed."),
    }
}

pub(super) fn of_many(args: &Args, selected: &[SelectedGuest], result: &PreparedGuests) -> String {
    let mut text = table(args, selected, result) + "\n";
    let mut by_remark: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for prepared in &result.guests {
        for remark in remarks(prepared) {
            by_remark
                .entry(remark)
                .or_default()
                .push(prepared.vmid.to_string());
        }
    }
    for ((label, remark), guests) in by_remark {
        text += &format!("{label} for {}: {remark}.\n", guests.join(", "));
    }
    text += &shared_notes(result.guests.iter());
    text += &additions(args, &result.guests);
    format!("{}\n\n{}", text.trim_end(), summary(args, result))
}

/// The main note of each guest. Equal notes appear once.
pub(in crate::cli) fn shared_notes<'a>(guests: impl Iterator<Item = &'a Prepared>) -> String {
    let mut by_note: BTreeMap<&String, Vec<VmId>> = BTreeMap::new();
    for (vm, note) in guests.filter_map(|guest| Some((guest.vmid, guest.notes.first()?))) {
        by_note.entry(note).or_default().push(vm);
    }
    by_note
        .iter()
        .map(|(note, vms)| format!("For {}: {note}\n", ranges(vms)))
        .collect()
}

fn table(args: &Args, selected: &[SelectedGuest], result: &PreparedGuests) -> String {
    // A column without width is left out.
    let sizes = if args.undo { 0 } else { usize::MAX };
    let columns = [
        ("GUEST", 12),
        ("NAME", 12),
        ("CORES", sizes),
        ("GiB", sizes),
        ("STATE", usize::MAX),
    ];
    let mut table = Table::new(&columns).keep_last();
    for guest in selected {
        let prepared = result
            .guests
            .iter()
            .find(|prepared| prepared.vmid == guest.id);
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
            let set = prepared.set.iter().map(|setting| setting.option.as_str());
            let args = (prepared.deflate_on_oom == DeflateOnOom::Added
                || prepared.virtio_mem.is_some())
            .then_some("args");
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
    for (minor, main) in [
        ("shares", "balloon"),
        ("balloon", "memory"),
        ("vcpus", "cores"),
        ("vcpus", "hotplug"),
    ] {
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
    let grows = count(|guest| {
        gain(guest.growth.cpu)
            .or(gain(guest.growth.memory))
            .is_some()
    });
    if grows == 0 && !args.undo && !result.guests.is_empty() {
        text += "No guest can grow above its configured size. To allow it:\n  \
                 vm-autoscale manage GUEST --max-cpu 200% --max-memory 150% --prepare\n";
    }
    if changed > 0 && !args.writes() {
        return text
            + "Nothing was changed. Add --yes to set these options for the next power cycle.\n";
    }
    if changed > 0 && !args.undo {
        text += "The option --undo takes the settings back.\n";
    }
    let waiting = result.guests.iter().filter(|guest| waits(guest));
    let waiting = Vec::from_iter(waiting.map(|guest| guest.vmid));
    if !waiting.is_empty() {
        text += &power_cycle_due(&waiting);
    }
    text
}

fn waits(prepared: &Prepared) -> bool {
    prepared.kind == GuestKind::Qemu && !prepared.pending.is_empty()
}

/// `4 GiB to 6 GiB`, if the guest can grow.
fn gain<T: Copy + Ord + Into<Amount>>(span: Option<Span<T>>) -> Option<String> {
    let Span { least, most } = span?;
    (most > least).then(|| format!("{} to {}", least.into(), most.into()))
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

/// The sentences about one guest, each with its label.
fn remarks(prepared: &Prepared) -> impl Iterator<Item = (&'static str, String)> {
    let not_advised = prepared
        .not_advised
        .iter()
        .map(|why| ("Obstacle", why.clone()));
    let unknown = prepared
        .not_known
        .iter()
        .map(|why| ("Unknown", why.clone()));
    let kept = prepared.undone.iter().flat_map(|undone| &undone.kept);
    let kept = kept.map(|option| ("Kept", format!("{option}, which was changed after prepare")));
    let costs = (!prepared.costs.is_empty()).then(|| {
        (
            "Side effects",
            "see `vm-autoscale prepare --help`".to_owned(),
        )
    });
    let self_sizing = raises_memory_ceiling(prepared).then(|| {
        let recipe = "see \"Programs that size themselves\" in `man vm-autoscale-ceiling`";
        ("Java and databases", recipe.to_owned())
    });
    let device = (prepared.virtio_mem == Some(VirtioMemChange::Added))
        .then(|| ("virtio-mem", VIRTIO_MEM_COSTS.join(". Also, ")));
    let warnings = prepared.warnings.iter().map(|why| ("Warning", why.clone()));
    warnings
        .chain(not_advised)
        .chain(unknown)
        .chain(costs)
        .chain(device)
        .chain(self_sizing)
        .chain(kept)
}

/// Whether the VM will start with a balloon below a new `memory`. Memory hotplug sets no `balloon`, or sets it to `memory`.
fn raises_memory_ceiling(prepared: &Prepared) -> bool {
    let value = |option: &str| {
        let mut set = prepared.set.iter();
        set.find(|setting| setting.option.as_str() == option)
            .map(|setting| &setting.value)
    };
    let both = value("memory").zip(value("balloon"));
    both.is_some_and(|(memory, balloon)| memory != balloon)
}

/// The paragraphs on deflate-on-oom and Terraform.
fn additions(args: &Args, guests: &[Prepared]) -> String {
    let has = |state| guests.iter().any(|guest| guest.deflate_on_oom == state);
    let mut text = String::new();
    if has(DeflateOnOom::Added) {
        text += &format!(
            "deflate-on-oom adds `{ARGUMENT}` to args. Clones and restored backups keep args, whoever makes them, and only \
             root@pam can change or remove it. A VM with args cannot migrate to another cluster. The guest can take up to its \
             whole `memory` without the agent.\n"
        );
    } else if has(DeflateOnOom::Offered) && !args.yes {
        text += "With --deflate-on-oom, a Linux VM takes memory back from its balloon before its OOM killer ends a process.\n";
    }
    for guest in guests {
        let is_due =
            guest.terraform.detected && (guest.has_changes() || guest.kind == GuestKind::Lxc);
        if !args.terraform && !is_due {
            continue;
        }
        let (vm, is_unprepared) = (guest.vmid, guest.has_changes() && !guest.done);
        if guest.kind == GuestKind::Qemu && (is_unprepared || waits(guest)) {
            let prepare = if is_unprepared {
                format!("`vm-autoscale prepare {vm} --yes`, ")
            } else {
                String::new()
            };
            text += &format!(
                "\n# In this order: {prepare}`qm reboot {vm}`, and only then\n\
                 # apply these lines. An earlier apply gives the VM all cores and no more memory.\n"
            );
        }
        for (resource, lines) in &guest.terraform.resources {
            text += &format!(
                "\n# {} {} in Terraform, as {resource}\n{lines}",
                guest.kind, guest.vmid
            );
        }
        if guest.kind == GuestKind::Qemu {
            text += "# Telmate's provider deletes `shares: 0` with each update; the agent of a managed\n# VM sets it again. The lines ignore tags: opt in with `vm-autoscale manage`.\n";
        }
        text += "\n";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_reboots_each_vm_when_pasted_into_a_shell() {
        let vms = [105, 106, 107, 111].map(|id| VmId::try_from(id).unwrap());
        for (vms, line) in [
            (&vms[..1], "  qm reboot 105"),
            (
                &vms[..],
                "  for vm in 105 106 107 111; do qm reboot $vm; done",
            ),
        ] {
            assert_eq!(power_cycle_due(vms).lines().last(), Some(line));
        }
    }
}
