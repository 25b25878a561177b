//! Tells a guest from an earlier one with the same VMID.

use crate::{UserSettings, VmView};

/// The identifiers of a guest. Each can be missing.
#[derive(Debug, Clone, Copy)]
pub struct Identity<'a> {
    /// The UUID of a VM's firmware, or the hardware address of a container. An admin can change it.
    uuid: Option<&'a str>,
    /// The `uid` in `meta`. Proxmox VE 9.3 adds it when it writes a configuration, and an older node drops it
    /// (pve-guest-common: GuestIdentity.pm).
    uid: Option<&'a str>,
}

impl<'a> Identity<'a> {
    pub fn new(uuid: &'a Option<String>, uid: &'a Option<String>) -> Self {
        Self { uuid: uuid.as_deref(), uid: uid.as_deref() }
    }

    /// Whether the guest has any identifier.
    pub fn is_known(self) -> bool {
        self.uuid.or(self.uid).is_some()
    }

    /// Whether `other` is the same guest: by `uid` if both have one, otherwise by `uuid`. `None` if that is unknown.
    pub fn is_same(self, other: Self) -> Option<bool> {
        let (own, other) = self.uid.zip(other.uid).or(self.uuid.zip(other.uuid))?;
        Some(own == other)
    }

    /// Whether nothing shows that `other` is another guest.
    pub fn can_be(self, other: Self) -> bool {
        self.is_same(other) != Some(false)
    }
}

impl VmView {
    pub fn identity(&self) -> Identity<'_> {
        Identity::new(&self.uuid, &self.uid)
    }
}

impl UserSettings {
    /// The identifiers of the guest for which the settings were made.
    pub fn identity(&self) -> Identity<'_> {
        Identity::new(&self.uuid, &self.uid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_uid_decides_only_if_both_have_one() {
        let of = |uuid, uid| Identity { uuid, uid };
        let (a, b) = (Some("a"), Some("b"));
        assert_eq!(of(a, a).is_same(of(b, a)), Some(true));
        assert_eq!(of(a, a).is_same(of(a, b)), Some(false));
        assert_eq!(of(a, None).is_same(of(a, b)), Some(true));
        assert_eq!(of(a, a).is_same(of(b, None)), Some(false));
        assert_eq!(of(a, None).is_same(of(None, b)), None);
    }
}
