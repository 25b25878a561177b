//! Lines about several guests.

use vm_autoscale_model::{GuestKind, Remedy, VmId};

/// Ascending VMIDs as arguments of a command: `105 109-113`.
pub fn ranges(guests: &[VmId]) -> String {
    let runs = guests.chunk_by(|a, b| a.get() + 1 == b.get());
    let runs = runs.map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        single => single.iter().map(VmId::to_string).collect(),
    });
    runs.collect::<Vec<_>>().join(" ")
}

/// A shell line that runs the `command` for a VMID once for each of `vms`.
pub fn command_for_each(command: impl Fn(&str) -> String, vms: &[VmId]) -> String {
    let all = vms.iter().map(VmId::to_string).collect::<Vec<_>>().join(" ");
    match vms {
        [_] => command(&all),
        _ => format!("for vm in {all}; do {}; done", command("$vm")),
    }
}

fn power_cycle(vm: &str) -> String {
    Remedy::PowerCycle.command(GuestKind::Qemu, vm).unwrap_or_default()
}

/// The last lines of a command after which the ascending `vms` wait for a power cycle.
pub fn power_cycle_due(vms: &[VmId]) -> String {
    format!(
        "A shutdown or a crash applies pending settings too. The agent never reboots.\n\
         A power cycle is due for {}; a reboot inside the guest is not enough:\n  {}\n",
        ranges(vms),
        command_for_each(power_cycle, vms)
    )
}

/// The step that comes first on each screen while the ascending `vms` wait for a power cycle.
pub fn power_cycle_step(vms: &[VmId]) -> Option<String> {
    let command = command_for_each(power_cycle, vms);
    (!vms.is_empty()).then(|| {
        format!("Run `{command}`: new options wait for a power cycle. A crash applies them too.")
    })
}

/// Joins the guests whose texts are equal but for their own VMID. Returns the guests of each text, in the order of the first ones.
pub fn shared_texts(texts: impl IntoIterator<Item = (VmId, String)>) -> Vec<(Vec<VmId>, String)> {
    let mut shared: Vec<(Vec<VmId>, String)> = Vec::new();
    let mut places = std::collections::BTreeMap::new();
    for (vm, text) in texts {
        let general = without_vmid(&text, vm);
        let place = *places.entry(general.clone()).or_insert(shared.len());
        match shared.get_mut(place) {
            Some((vms, _)) if vms.contains(&vm) => {}
            Some((vms, text)) => {
                vms.push(vm);
                *text = general;
            }
            None => shared.push((vec![vm], text)),
        }
    }
    shared
}

fn without_vmid(text: &str, vm: VmId) -> String {
    let id = vm.to_string();
    let words = text.split_inclusive(|c: char| !c.is_ascii_alphanumeric());
    let general = words.map(|word| match word.strip_prefix(&id) {
        Some(end) if !end.starts_with(|c: char| c.is_ascii_alphanumeric()) => format!("VMID{end}"),
        _ => word.to_owned(),
    });
    general.collect()
}

/// `VM 117` for one guest of this `kind`, and `Guests 101-103 117` for several.
pub fn guests_named(kind: GuestKind, vms: &[VmId]) -> String {
    match vms {
        [vm] => format!("{kind} {vm}"),
        _ => format!("Guests {}", ranges(vms)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_reboots_each_vm_when_pasted_into_a_shell() {
        let vms = [105, 106, 107, 111].map(|id| VmId::try_from(id).unwrap());
        for (vms, line) in [
            (&vms[..1], "  qm reboot 105"),
            (&vms[..], "  for vm in 105 106 107 111; do qm reboot $vm; done"),
        ] {
            assert_eq!(power_cycle_due(vms).lines().last(), Some(line));
        }
    }

    #[test]
    fn texts_that_differ_only_in_their_vmid_are_shared() {
        let id = |id| VmId::try_from(id).unwrap();
        let texts = [
            (101, "run `qm start 101`"),
            (102, "has 1020 MiB"),
            (103, "run `qm start 103`"),
            (104, "has 1040 MiB"),
        ];
        let shared = shared_texts(texts.map(|(vm, text)| (id(vm), text.to_owned())));
        let lines = shared.iter().map(|(vms, text)| format!("{}: {text}", ranges(vms)));
        assert_eq!(
            Vec::from_iter(lines),
            ["101 103: run `qm start VMID`", "102: has 1020 MiB", "104: has 1040 MiB"]
        );
    }
}
