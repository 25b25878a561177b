//! The guests that neither the agent nor a command changes.

use std::fmt;

use crate::{Candidate, Selection, Settings, VmPattern, VmSettings, Window};

/// The tag that excludes a guest without any configuration.
pub const EXCLUDING_TAG: &str = "no-autoscale";

/// The reason why a guest is excluded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exclusion<'a> {
    /// This entry of `select.exclude` selects the guest.
    Entry(&'a VmPattern),
    /// The guest has [`EXCLUDING_TAG`].
    Tag,
}

impl fmt::Display for Exclusion<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Entry(entry) => write!(f, "select.exclude in the configuration has {entry}"),
            Self::Tag => write!(f, "the guest has the tag {EXCLUDING_TAG}"),
        }
    }
}

impl Settings {
    /// The reason why `vm` is excluded, if it is.
    pub fn exclusion(&self, vm: &Candidate<'_>) -> Option<Exclusion<'_>> {
        let by_tag = || has_tag(vm.tags) && !self.ignores_excluding_tag(vm);
        let by_entry = self.select.excluded(vm).map(Exclusion::Entry);
        by_entry.or_else(|| by_tag().then_some(Exclusion::Tag))
    }

    /// The reason why `rightsize` and `prepare` leave the configured values of `vm` alone, if they do. That frees a guest from no limit,
    /// so the tag also counts for a guest that stays managed because of its limits.
    pub fn exclusion_from_commands(&self, vm: &Candidate<'_>) -> Option<Exclusion<'_>> {
        let is_billed =
            || matches!(self.opt_in(vm), Selection::Managed(own) if own.is_billed(&self.ledger));
        let by_tag = || has_tag(vm.tags) && !self.is_held_by_registered_tag(vm) && !is_billed();
        self.exclusion(vm)
            .or_else(|| by_tag().then_some(Exclusion::Tag))
    }

    /// Whether `vm` stays managed although it has [`EXCLUDING_TAG`]. A tenant can set a tag that is not registered, so such a tag ends
    /// no bill, no opt-in by a registered tag, and no limits of a guest in `select.vms`, whether the configuration or a
    /// command has set them.
    pub fn ignores_excluding_tag(&self, vm: &Candidate<'_>) -> bool {
        if !has_tag(vm.tags) || has_tag(&vm.member.registered_tags) {
            return false;
        }
        let is_listed = self.select.listed(vm).is_some();
        let is_held = self.is_held_by_registered_tag(vm);
        match self.opt_in(vm) {
            Selection::No => false,
            Selection::Unusable(_) => is_held || is_listed,
            Selection::Managed(own) => {
                let is_limited = own.has_maximum() || vm.member.has_user_settings;
                is_held || own.is_billed(&self.ledger) || (is_listed && is_limited)
            }
        }
    }

    fn is_held_by_registered_tag(&self, vm: &Candidate<'_>) -> bool {
        let mut registered = vm.member.registered_tags.iter();
        registered.any(|tag| self.profile_of_tag(tag).is_some())
    }
}

impl VmSettings {
    fn has_maximum(&self) -> bool {
        let in_window = |Window { sets, .. }: &Window| {
            let shares = sets.relative.cpu_max.or(sets.relative.memory_max);
            sets.cpu_max.is_some() || sets.memory_max.is_some() || shares.is_some()
        };
        let shares = self.relative.cpu_max.or(self.relative.memory_max);
        self.cpu.max.is_some()
            || self.memory.max.is_some()
            || shares.is_some()
            || self.schedule.iter().any(in_window)
    }
}

fn has_tag(tags: &[String]) -> bool {
    tags.iter().any(|tag| tag == EXCLUDING_TAG)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Cores, Hours, VmId};

    /// Whether VM 101 is excluded. Tags that end with `!` are registered.
    fn is_excluded(tags: &str, is_listed: bool, change: fn(&mut VmSettings)) -> bool {
        let id = VmId::try_from(101).unwrap();
        let mut settings = Settings::default();
        settings.profiles.values_mut().for_each(change);
        settings.select.vms.extend(is_listed.then_some(id.into()));
        let all = Vec::from_iter(tags.split(' ').map(|tag| tag.replace('!', "")));
        let registered = tags.split(' ').filter_map(|tag| tag.strip_suffix('!'));
        let mut vm = Candidate::new(id, &all);
        vm.member.registered_tags = registered.map(str::to_owned).collect();
        let is_excluded = settings.exclusion(&vm).is_some();
        assert!(!is_excluded || settings.selection(&vm) == Selection::No);
        let is_only_limited =
            is_listed && !settings.profiles["default"].is_billed(&settings.ledger);
        assert_eq!(
            settings.exclusion_from_commands(&vm).is_some(),
            is_excluded || is_only_limited,
            "{tags}"
        );
        is_excluded
    }

    #[test]
    fn the_tag_excludes_unless_a_tenant_could_escape_with_it() {
        type Change = fn(&mut VmSettings);
        let plain: Change = |_| {};
        let limited: Change = |own| own.cpu.max = Some(Cores::whole(2));
        let billed: Change = |own| own.budget.cpu.per_day = Some(Hours(10));
        for (tags, is_listed, change, expected) in [
            ("web", false, plain, false),
            ("no-autoscale", false, plain, true),
            ("no-autoscale", false, billed, true),
            ("no-autoscale", true, plain, true),
            // Whoever can add this tag can also remove the other one.
            ("autoscale no-autoscale", false, limited, true),
            ("autoscale no-autoscale", false, billed, false),
            ("autoscale! no-autoscale", false, plain, false),
            ("no-autoscale", true, limited, false),
            ("no-autoscale!", true, limited, true),
            ("autoscale! no-autoscale!", false, billed, true),
        ] {
            assert_eq!(
                is_excluded(tags, is_listed, change),
                expected,
                "{tags}, listed: {is_listed}"
            );
        }
    }
}
