//! Rewords the sentences about a VM for a container.

use crate::{GuestKind, VmId};

impl GuestKind {
    /// `text`, reworded for a guest of this kind. Sentences about a guest call it "the VM". The words of a user, which are
    /// in “quotes”, stay as they are.
    pub fn reword(self, text: &str) -> String {
        let reword = |part: &str| match part.ends_with('”') {
            true => part.to_owned(),
            false => self.replace_phrases(part),
        };
        text.split_inclusive(['“', '”']).map(reword).collect()
    }

    fn replace_phrases(self, text: &str) -> String {
        match self {
            Self::Qemu => text.to_owned(),
            Self::Lxc => {
                let singular = |part: &str| part.replace("the VM", "the container");
                let parts: Vec<String> = text.split("the VMs").map(singular).collect();
                let text = parts.join("the VMs");
                let of_vms = [
                    ("The VM ", "The container "),
                    (
                        "the guest reports a shortage of memory",
                        "the container waits for memory, or reads dropped files again",
                    ),
                    // The ceiling of a container's memory is the memory of the node.
                    (
                        "is configured with more memory and power cycled",
                        "moves to a node with more memory",
                    ),
                    // Each limit of a container changes while it runs, so these words do not apply.
                    (" before a power cycle", ""),
                    (" and power cycled", ""),
                    (" in QEMU", ""),
                    ("QEMU is ", ""),
                    ("QEMU ", ""),
                    ("a power cycle", "a restart"),
                    ("its vCPUs", "its programs"),
                ];
                of_vms
                    .iter()
                    .fold(text, |text, (words, instead)| text.replace(words, instead))
            }
        }
    }

    /// `text` about the guest `vm` of this kind, which sentences also call `VM 200`.
    pub fn reword_about(self, vm: VmId, text: &str) -> String {
        let named = format!("{self} {vm}");
        self.reword(text).replace(&format!("VM {vm}"), &named)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sentence_names_the_kind_of_its_guest() {
        let text = "the VM's configuration is locked; the VMs of the node wait for another VM";
        assert_eq!(GuestKind::Qemu.reword(text), text);
        assert_eq!(
            GuestKind::Lxc.reword(text),
            "the container's configuration is locked; the VMs of the node wait for another VM"
        );
        for (text, of_container) in [
            (
                "the guest does not execute: QEMU is frozen",
                "the guest does not execute: frozen",
            ),
            (
                "the VM (“QEMU build for the VM team”), the VM",
                "the container (“QEMU build for the VM team”), the container",
            ),
            ("hint: stop the containers", "hint: stop the containers"),
            ("Waits for a power cycle: arch", "Waits for a restart: arch"),
            (
                "at ceiling; the VM can have 2 cores before a power cycle",
                "at ceiling; the container can have 2 cores",
            ),
        ] {
            assert_eq!(GuestKind::Lxc.reword(text), of_container);
        }
        let vm = VmId::try_from(200).unwrap();
        assert_eq!(
            GuestKind::Lxc.reword_about(vm, "VM 200 is not managed: remove the VM"),
            "CT 200 is not managed: remove the container"
        );
    }
}
