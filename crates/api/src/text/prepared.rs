//! The text of `prepare`.

use vm_autoscale_model::{
    Amount, DEFLATION_ARGUMENT, DeflateOnOom, GuestKind, Prepared, Span, Start, VIRTIO_MEM_COSTS,
    VirtioMemChange,
};
use vm_autoscale_present::power_cycle_due;

/// The options of the command that change its text.
#[derive(Debug, Clone, Copy)]
pub struct Flags {
    pub yes: bool,
    pub terraform: bool,
}

/// Whether something is wrong, beside a power cycle that is still due.
pub fn has_fault(prepared: &Prepared) -> bool {
    !prepared.warnings.is_empty() || matches!(prepared.start, Start::Refused | Start::Unknown)
}

/// The settings of one guest with their reasons.
pub fn text(flags: Flags, prepared: &Prepared) -> String {
    let vm = prepared.vmid;
    let mut text = headline(prepared) + "\n";
    for (setting, why) in prepared.set.iter().zip(&prepared.reasons) {
        text += &format!("  {} {}: {why}\n", setting.option, setting.value);
    }
    if let Some(count) = prepared.vcpu_slots {
        text += &format!("  args: {count} slots for vCPUs; `cores` stays as it is\n");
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
    text += &additions(flags, std::slice::from_ref(prepared));
    if waits(prepared) {
        text += &format!("Waits for a power cycle: {}\n", prepared.pending.join(", "));
    }
    if prepared.has_changes() && !prepared.done {
        return text;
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
        (Some(undone), _) if prepared.done => {
            format!("{guest} gets its earlier settings back: {}.", undone.restored.join(", "))
        }
        (Some(_), _) => format!("{guest} has nothing to undo: no change by prepare is recorded."),
        (_, Some(command)) if prepared.done => format!("done: {command}"),
        (_, Some(command)) => command.clone(),
        _ if prepared.virtio_mem.is_some() || prepared.vcpu_slots.is_some() => {
            format!("{guest} gets other args.")
        }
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

pub fn waits(prepared: &Prepared) -> bool {
    prepared.kind == GuestKind::Qemu && !prepared.pending.is_empty()
}

/// `4 GiB to 6 GiB`, if the guest can grow.
pub fn gain<T: Copy + Ord + Into<Amount>>(span: Option<Span<T>>) -> Option<String> {
    let Span { least, most } = span?;
    (most > least).then(|| format!("{} to {}", least.into(), most.into()))
}

/// The sentences about one guest, each with its label.
pub fn remarks(prepared: &Prepared) -> impl Iterator<Item = (&'static str, String)> {
    let not_advised = prepared.not_advised.iter().map(|why| ("Obstacle", why.clone()));
    let unknown = prepared.not_known.iter().map(|why| ("Unknown", why.clone()));
    let kept = prepared.undone.iter().flat_map(|undone| &undone.kept);
    let kept = kept.map(|option| ("Kept", format!("{option}, which was changed after prepare")));
    let costs = (!prepared.costs.is_empty())
        .then(|| ("Side effects", "see `vm-autoscale prepare --help`".to_owned()));
    let device = (prepared.virtio_mem == Some(VirtioMemChange::Added))
        .then(|| ("virtio-mem", VIRTIO_MEM_COSTS.join(". Also, ")));
    let warnings = prepared.warnings.iter().map(|why| ("Warning", why.clone()));
    warnings.chain(not_advised).chain(unknown).chain(costs).chain(device).chain(kept)
}

/// The paragraphs on deflate-on-oom and Terraform.
pub fn additions(flags: Flags, guests: &[Prepared]) -> String {
    let has = |state| guests.iter().any(|guest| guest.deflate_on_oom == state);
    let mut text = String::new();
    if has(DeflateOnOom::Added) {
        text += &format!(
            "deflate-on-oom adds `{DEFLATION_ARGUMENT}` to args. Clones and restored backups keep args, whoever makes them, and only \
             root@pam can change or remove it. A VM with args cannot migrate to another cluster. The guest can take up to its \
             whole `memory` without the agent.\n"
        );
    } else if has(DeflateOnOom::Offered) && !flags.yes {
        text += "With --deflate-on-oom, a Linux VM takes memory back from its balloon before its OOM killer ends a process.\n";
    }
    for guest in guests {
        let is_due =
            guest.terraform.detected && (guest.has_changes() || guest.kind == GuestKind::Lxc);
        if !flags.terraform && !is_due {
            continue;
        }
        for (resource, lines) in &guest.terraform.resources {
            text +=
                &format!("\n# {} {} in Terraform, as {resource}\n{lines}", guest.kind, guest.vmid);
        }
        if guest.kind == GuestKind::Qemu {
            text += "# The lines ignore tags: opt in with select.vms.\n";
        }
        text += "\n";
    }
    text
}
