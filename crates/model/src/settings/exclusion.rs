//! The guests that neither the agent nor a command changes.

use std::borrow::Cow;
use std::fmt;

use crate::{
    Actor, Candidate, ConfiguredOptions, Selection, Settings, UserLimits, VmPattern, VmSettings,
};

/// The tag that excludes a guest without any configuration.
pub const EXCLUDING_TAG: &str = "no-autoscale";

pub fn has_excluding_tag(tags: &[String]) -> bool {
    tags.iter().any(|tag| tag == EXCLUDING_TAG)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exclusion<'a> {
    /// This entry of `select.exclude` selects the guest.
    Entry(&'a VmPattern),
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

/// The reason why a guest stays managed although it has [`EXCLUDING_TAG`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IgnoredTag {
    /// The guest has prices or a budget.
    Billed,
    /// A registered tag has opted the guest in.
    RegisteredOptIn,
    /// A maximum keeps the guest below its configured size.
    MaximumBelowSize,
}

impl fmt::Display for IgnoredTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = match self {
            Self::Billed => "the guest has prices or a budget",
            Self::RegisteredOptIn => "a registered tag has opted the guest in",
            Self::MaximumBelowSize => "the guest has a maximum below its configured size",
        };
        write!(
            f,
            "the tag {EXCLUDING_TAG} has no effect, because {why}, and any of its users could set the tag; \
             use select.exclude, or register the tag in the options of the datacenter"
        )
    }
}

/// The configured size of a guest and the limits that are stored for it. Its file alone does not show whether a maximum is below
/// that size, because the agent writes the maximum into the file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GuestSize {
    /// The options without the changes of the agent.
    pub configured: ConfiguredOptions,
    /// The valid limits from `manage` and `limits`.
    pub limits: UserLimits,
}

impl GuestSize {
    /// Whether an admin has set a maximum below this size, also in a window of the schedule.
    fn exceeds_a_maximum(&self, own: &VmSettings) -> bool {
        // Otherwise a user could undo the admin's tag with a limit.
        let mut limits = self.limits.clone();
        limits.cpu.take_if(|limit| limit.by != Actor::Root);
        limits.memory.take_if(|limit| limit.by != Actor::Root);
        let own = own.with_limits(&limits);
        let own = own.for_guest(&self.configured);

        let size = self.configured.unprepared();
        // A container without `cores` and `cpulimit` has all CPUs of its node.
        let cores = size.cpu_size().into_iter().chain(size.cpulimit).min();
        let windows = own.schedule.iter().map(|window| &window.sets);
        windows
            .map(|sets| (sets.cpu_max, sets.memory_max))
            .chain([(own.cpu.max, own.memory.max)])
            .any(|(cpu, memory)| {
                cpu.is_some_and(|max| cores.is_none_or(|cores| max < cores))
                    || memory.is_some_and(|max| max < size.most_memory())
            })
    }
}

impl Settings {
    /// The reason why `vm` is excluded, if it is. The daemon, the commands and the screens all ask this function.
    pub fn exclusion(&self, vm: &Candidate<'_>) -> Option<Exclusion<'_>> {
        let by_tag = || has_excluding_tag(vm.tags) && self.ignored_tag(vm).is_none();
        let by_entry = self.select.excluded(vm).map(Exclusion::Entry);
        by_entry.or_else(|| by_tag().then_some(Exclusion::Tag))
    }

    /// The reason why `vm` stays managed although it has [`EXCLUDING_TAG`], if it does. A tenant can set a tag that is not
    /// registered, and must not gain anything by it.
    pub fn ignored_tag(&self, vm: &Candidate<'_>) -> Option<IgnoredTag> {
        let registered = &vm.member.registered_tags;
        if !has_excluding_tag(vm.tags)
            || has_excluding_tag(registered)
            || self.select.excluded(vm).is_some()
        {
            return None;
        }
        if registered.iter().any(|tag| self.profile_of_tag(tag).is_some()) {
            return Some(IgnoredTag::RegisteredOptIn);
        }
        let own = match self.opt_in(vm) {
            Selection::No => return None,
            Selection::Managed(own) => own,
            // A tenant's tag can select a profile that conflicts with the guest's section.
            Selection::Unusable(_) => Cow::Borrowed(self.settings_of(vm.id, None).ok()?),
        };
        if own.is_billed(&self.ledger) {
            return Some(IgnoredTag::Billed);
        }
        let size = vm.member.size.as_ref()?;
        size.exceeds_a_maximum(&own).then_some(IgnoredTag::MaximumBelowSize)
    }
}

#[cfg(test)]
mod tests {
    use super::IgnoredTag::{Billed, MaximumBelowSize, RegisteredOptIn};
    use super::*;
    use crate::{
        Cores, Days, Hours, LimitValue, Mib, Overrides, Percentage, RequestedLimits, Span,
        TimeOfDay, UserLimit, VmId, Window,
    };

    type Change = fn(&mut VmSettings, &mut GuestSize);

    /// Whether VM 101, with 4 of 8 vCPUs and 4 GiB, is excluded, and why its tag is ignored. Tags that end with `!` are registered.
    fn answer(tags: &str, is_listed: bool, change: Change) -> (bool, Option<IgnoredTag>) {
        let id = VmId::try_from(101).unwrap();
        let mut size = GuestSize::default();
        let configured = &mut size.configured;
        (configured.max_vcpus, configured.vcpus) = (8, Some(4));
        configured.memory = Mib::gib(4);
        let mut settings = Settings::default();
        change(settings.profiles.get_mut("default").unwrap(), &mut size);
        settings.select.vms.extend(is_listed.then_some(id.into()));
        let all = Vec::from_iter(tags.split(' ').map(|tag| tag.replace('!', "")));
        let registered = tags.split(' ').filter_map(|tag| tag.strip_suffix('!'));
        let mut vm = Candidate::new(id, &all);
        vm.member.registered_tags = registered.map(str::to_owned).collect();
        vm.member.size = Some(Box::new(size));
        let answer = (settings.exclusion(&vm).is_some(), settings.ignored_tag(&vm));
        assert!(!answer.0 || settings.selection(&vm) == Selection::No);

        settings.select.exclude.push(id.into());
        assert!(settings.exclusion(&vm).is_some() && settings.ignored_tag(&vm).is_none());
        answer
    }

    fn percent(number: u32) -> Option<Percentage> {
        Percentage::try_from(format!("{number}%")).ok()
    }

    #[test]
    fn the_tag_excludes_unless_a_tenant_could_escape_with_it() {
        let plain: Change = |_, _| {};
        let capped: Change = |own, _| own.cpu.max = Some(Cores::whole(2));
        let billed: Change = |own, _| own.budget.cpu.per_day = Some(Hours(10));
        assert_eq!(answer("web", true, billed), (false, None));
        for (tags, is_listed, change, ignored) in [
            ("no-autoscale", false, plain, None),
            ("no-autoscale", true, plain, None),
            // The settings do not apply to a guest that has not opted in.
            ("no-autoscale", false, billed, None),
            ("no-autoscale", false, capped, None),
            ("autoscale no-autoscale", false, plain, None),
            ("autoscale no-autoscale", false, billed, Some(Billed)),
            ("autoscale no-autoscale", false, capped, Some(MaximumBelowSize)),
            ("no-autoscale", true, capped, Some(MaximumBelowSize)),
            ("autoscale! no-autoscale", false, plain, Some(RegisteredOptIn)),
            ("no-autoscale!", true, capped, None),
            ("autoscale! no-autoscale!", false, billed, None),
        ] {
            assert_eq!(
                answer(tags, is_listed, change),
                (ignored.is_none(), ignored),
                "{tags}, listed: {is_listed}"
            );
        }
    }

    #[test]
    fn only_an_admins_maximum_below_the_configured_size_overrides_the_tag() {
        fn limit(own: &mut VmSettings, size: &mut GuestSize, by: Actor) {
            let (least, most) = (Cores::whole(1), Cores::whole(8));
            own.allow.cpu.max = Some(Span { least, most });
            size.limits.cpu = Some(UserLimit { min: None, max: Some(least), until: None, by });
        }
        fn manage(size: &mut GuestSize, gib: u64) {
            let max = Some(LimitValue::Size(Mib::gib(gib)));
            size.limits.admin.memory = Some(RequestedLimits { min: None, max });
        }
        let cases: [(&str, Change, bool); 11] = [
            ("growth", |own, _| own.relative.cpu_max = percent(200), false),
            ("half", |own, _| own.relative.memory_max = percent(50), true),
            ("the vCPUs", |own, _| own.cpu.max = Some(Cores::whole(4)), false),
            ("less memory", |own, _| own.memory.max = Some(Mib::gib(3)), true),
            (
                "the CPU limit",
                |own, size| {
                    own.cpu.max = Some(Cores::whole(2));
                    size.configured.cpulimit = own.cpu.max;
                },
                false,
            ),
            (
                "the size without the overhead of a ceiling",
                |own, size| {
                    own.memory.max = Some(Mib::gib(4));
                    let options = &mut size.configured;
                    options.before_prepare.memory = Some((options.memory, None, None));
                    options.memory = Mib::gib(8);
                    (options.balloon, options.shares) = (Some(Mib(4198)), Some(0));
                },
                false,
            ),
            (
                "a window",
                |own, _| {
                    own.schedule.push(Window {
                        name: "night".to_owned(),
                        days: Days::ALL,
                        from: TimeOfDay::new(0, 0).unwrap(),
                        to: TimeOfDay::new(6, 0).unwrap(),
                        sets: Overrides { cpu_max: Some(Cores::whole(2)), ..Overrides::default() },
                    });
                },
                true,
            ),
            ("less by manage", |_, size| manage(size, 2), true),
            (
                "more by manage",
                |own, size| {
                    own.memory.max = Some(Mib::gib(2));
                    manage(size, 8);
                },
                false,
            ),
            ("root's limit", |own, size| limit(own, size, Actor::Root), true),
            (
                "a user's limit",
                |own, size| limit(own, size, Actor::Pve("alice@pve".to_owned())),
                false,
            ),
        ];
        for (name, change, is_ignored) in cases {
            let ignored = is_ignored.then_some(MaximumBelowSize);
            let answer = answer("no-autoscale", true, change);
            assert_eq!(answer, (!is_ignored, ignored), "{name}");
        }
    }
}
