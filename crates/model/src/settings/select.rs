//! The selection of managed guests by tag, number, pool or name.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{GuestSize, Selection, Settings, VmId, VmSettings};

/// The rules that select the managed guests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Select {
    /// A VM with one of these tags is managed; `TAG-NAME` picks the profile NAME.
    pub tags: Vec<String>,
    /// The tags that count.
    pub trust_tags: TrustTags,
    /// Guests that are managed without such a tag.
    pub vms: Vec<VmPattern>,
    /// Guests that neither the agent nor a command changes.
    pub exclude: Vec<VmPattern>,
}

/// The part of a node's settings from which other nodes can tell which guests it would manage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selector {
    select: Select,
    /// The names of the profiles, which tags can pick.
    profiles: Vec<String>,
}

impl Selector {
    pub fn of(settings: &Settings) -> Self {
        Self {
            select: settings.select.clone(),
            profiles: settings.profiles.keys().cloned().collect(),
        }
    }

    /// Whether the node would manage `vm`. The tag `no-autoscale` does not count, because its effect depends on further settings.
    pub fn selects(&self, vm: &Candidate<'_>) -> bool {
        let settings = Settings {
            select: self.select.clone(),
            profiles: self
                .profiles
                .iter()
                .map(|name| (name.clone(), VmSettings::default()))
                .collect(),
            ..Settings::default()
        };
        self.select.excluded(vm).is_none() && settings.opt_in(vm) != Selection::No
    }
}

/// The tags that can opt a guest in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(strum::Display, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum TrustTags {
    /// Every tag. Any user who can edit the guest's options can set one.
    Any,
    /// Only tags in `registered-tags` of the datacenter options, which only users with `Sys.Modify` on `/` can set.
    Registered,
}

/// How the admin has chosen a managed guest. This decides its [default maximum](crate::Limits::new).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Chosen {
    /// Together with others: by a pattern, or by `manage` for a whole node, a pool, a tag or a range.
    InGroup,
    /// By its tag, which can also come from `manage` for a group.
    ByTag,
    /// By its own VMID in `select.vms`, or by `manage` for this very guest.
    ByName,
}

/// An entry of `select.vms` or `select.exclude`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VmPattern {
    /// VMIDs from the first to the last.
    Ids(VmId, VmId),
    /// The VMs of a resource pool and of the pools below it.
    Pool(String),
    /// Guests whose name matches, ignoring case: `*` matches any characters, `?` matches one.
    Name(String),
    /// VMs with this tag, in lower case.
    Tag(String),
}

/// What the cluster stores about one guest, outside of its configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Membership {
    pub pool: Option<String>,
    /// The registered tags of the guest, in lower case.
    pub registered_tags: Vec<String>,
    /// Whether a release has taken the guest out of `select.vms`. A tag can still opt it in.
    #[serde(skip)]
    pub is_released: bool,
    /// The configured size and the stored limits of a guest with the tag `no-autoscale`.
    #[serde(skip)]
    pub size: Option<Box<GuestSize>>,
}

/// The properties by which a guest is selected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate<'a> {
    pub id: VmId,
    /// The name of the guest; may be empty.
    pub name: &'a str,
    /// The tags of the guest, in lower case.
    pub tags: &'a [String],
    /// The pool and the registered tags.
    pub member: Membership,
}

impl<'a> Candidate<'a> {
    /// A guest of which only the number and the tags are known.
    pub fn new(id: VmId, tags: &'a [String]) -> Self {
        Self { id, name: "", tags, member: Membership::default() }
    }
}

impl From<VmId> for VmPattern {
    fn from(id: VmId) -> Self {
        Self::Ids(id, id)
    }
}

impl VmPattern {
    pub fn includes_id(&self, id: VmId) -> bool {
        matches!(self, Self::Ids(first, last) if (*first..=*last).contains(&id))
    }

    /// The VMID, if the entry names exactly one.
    pub fn single_id(&self) -> Option<VmId> {
        match self {
            Self::Ids(first, last) if first == last => Some(*first),
            _ => None,
        }
    }

    /// Whether the entry selects `vm`, with all of its tags.
    pub fn matches(&self, vm: &Candidate<'_>) -> bool {
        self.selects(vm, vm.tags)
    }

    /// Whether the entry selects `vm`. Only `tags` count.
    fn selects(&self, vm: &Candidate<'_>, tags: &[String]) -> bool {
        match self {
            Self::Ids(..) => self.includes_id(vm.id),
            Self::Pool(pool) => vm.member.pool.as_deref().is_some_and(|own| {
                let below = own.strip_prefix(pool.as_str());
                below.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }),
            Self::Name(pattern) => matches(
                pattern.to_ascii_lowercase().as_bytes(),
                vm.name.to_ascii_lowercase().as_bytes(),
            ),
            Self::Tag(tag) => tags.contains(tag),
        }
    }
}

impl fmt::Display for VmPattern {
    /// The entry as the end of a sentence: `VM 101`, `VMs 200 to 299`, `the pool prod`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ids(first, last) if first == last => write!(f, "VM {first}"),
            Self::Ids(first, last) => write!(f, "VMs {first} to {last}"),
            Self::Pool(pool) => write!(f, "the pool {pool}"),
            Self::Name(pattern) => write!(f, "the name {pattern}"),
            Self::Tag(tag) => write!(f, "the tag {tag}"),
        }
    }
}

impl Select {
    /// The entry of `exclude` that applies to `vm`. Every tag counts here, because the admin has named it.
    /// [`crate::Settings::exclusion`] also knows the built-in tag.
    pub fn excluded(&self, vm: &Candidate<'_>) -> Option<&VmPattern> {
        self.exclude.iter().find(|entry| entry.matches(vm))
    }

    /// The entry of `vms` that applies to `vm`. None applies to a released guest.
    pub fn listed(&self, vm: &Candidate<'_>) -> Option<&VmPattern> {
        if vm.member.is_released {
            return None;
        }
        let tags = self.trusted(vm);
        self.vms.iter().find(|entry| entry.selects(vm, tags))
    }

    /// Whether `vms` has the VMID of `vm` as an entry of its own.
    pub(super) fn names(&self, vm: &Candidate<'_>) -> bool {
        !vm.member.is_released && self.vms.contains(&vm.id.into())
    }

    /// Whether `vm` is managed even without an opt-in tag.
    pub fn manages_by_list(&self, vm: &Candidate<'_>) -> bool {
        self.listed(vm).is_some() && self.excluded(vm).is_none()
    }

    /// Whether pools or registered tags decide which guests are managed.
    pub fn uses_membership(&self) -> bool {
        let mut entries = self.vms.iter().chain(&self.exclude);
        self.trust_tags == TrustTags::Registered
            || entries.any(|entry| matches!(entry, VmPattern::Pool(_)))
    }

    /// The tags of `vm` that count for an opt-in.
    pub(super) fn trusted<'v>(&self, vm: &'v Candidate<'_>) -> &'v [String] {
        match self.trust_tags {
            TrustTags::Any => vm.tags,
            TrustTags::Registered => &vm.member.registered_tags,
        }
    }
}

/// Whether `text` matches `pattern`: `*` matches any bytes, `?` matches one.
fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let mut p = 0;
    let mut t = 0;
    // The position of the last `*`, and the end of the text that it matches.
    let mut star: Option<(usize, usize)> = None;
    while t < text.len() {
        match pattern.get(p) {
            Some(b'*') => {
                star = Some((p, t));
                p += 1;
            }
            Some(byte) if *byte == b'?' || *byte == text[t] => (p, t) = (p + 1, t + 1),
            _ => {
                let Some((at, taken)) = star else {
                    return false;
                };
                star = Some((at, taken + 1));
                p = at + 1;
                t = taken + 1;
            }
        }
    }
    pattern[p..].iter().all(|byte| *byte == b'*')
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{Selection, Settings, VmSettings};

    fn id(vm: u32) -> VmId {
        VmId::try_from(vm).unwrap()
    }

    /// VM 101, `Web-1` of the pool `prod/web`, with `tags`, of which `registered` are registered.
    fn vm<'a>(tags: &'a [String], registered: &[&str]) -> Candidate<'a> {
        Candidate {
            id: id(101),
            name: "Web-1",
            tags,
            member: Membership {
                pool: Some("prod/web".to_owned()),
                registered_tags: registered.iter().map(ToString::to_string).collect(),
                ..Membership::default()
            },
        }
    }

    fn is_managed(settings: &Settings, vm: &Candidate<'_>) -> bool {
        settings.selection(vm) != Selection::No
    }

    #[test]
    fn a_vm_is_selected_and_excluded_by_number_range_pool_name_and_tag() {
        let tags = ["legacy".to_owned()];
        let vm = vm(&tags, &[]);
        for (takes, pattern) in [
            (true, VmPattern::from(id(101))),
            (false, VmPattern::from(id(102))),
            (true, VmPattern::Ids(id(100), id(199))),
            (false, VmPattern::Ids(id(102), id(199))),
            (true, VmPattern::Pool("prod".to_owned())),
            (true, VmPattern::Pool("prod/web".to_owned())),
            (false, VmPattern::Pool("pro".to_owned())),
            (true, VmPattern::Name("web-*".to_owned())),
            (true, VmPattern::Name("*b-?".to_owned())),
            (false, VmPattern::Name("web".to_owned())),
            (true, VmPattern::Tag("legacy".to_owned())),
            (false, VmPattern::Tag("legac".to_owned())),
        ] {
            let mut settings = Settings::default();
            settings.select.vms = vec![pattern.clone()];
            assert_eq!(is_managed(&settings, &vm), takes, "select {pattern}");
            settings.select.vms = vec![id(101).into()];
            settings.select.exclude = vec![pattern.clone()];
            assert_eq!(is_managed(&settings, &vm), !takes, "exclude {pattern}");
        }
    }

    #[test]
    fn only_its_own_vmid_its_tag_or_manage_chooses_a_guest_by_itself() {
        use Chosen::{ByName, ByTag, InGroup};
        let range = VmPattern::Ids(id(100), id(199));
        for (entries, tag, stored, chosen) in [
            (vec![range.clone()], "", None, InGroup),
            (vec![range.clone()], "", Some(ByName), ByName),
            (vec![range.clone()], "autoscale", None, ByTag),
            (vec![], "autoscale", Some(InGroup), InGroup),
            (vec![range, id(101).into()], "autoscale", Some(InGroup), ByName),
        ] {
            let mut settings = Settings::default();
            settings.select.vms = entries;
            let limits = crate::UserLimits { chosen: stored, ..Default::default() };
            let own = settings.after_opt_in(&vm(&[tag.to_owned()], &[])).unwrap();
            assert_eq!(own.with_limits(&limits).chosen, chosen, "{tag} {stored:?}");
        }
    }

    #[test]
    fn a_tag_opts_in_as_a_whole_or_with_the_name_of_a_profile() {
        let mut settings = Settings::default();
        settings.select.tags = vec!["x".to_owned()];
        let fast = VmSettings { profile: "fast".to_owned(), ..VmSettings::default() };
        settings.profiles.insert("fast".to_owned(), fast);
        for (tag, profile) in [
            ("x", Some("default")),
            ("x-fast", Some("fast")),
            ("x-node", None),
            ("xfast", None),
            ("x-", None),
        ] {
            let tags = [tag.to_owned()];
            let found = match settings.selection(&vm(&tags, &[])) {
                Selection::Managed(own) => Some(own.profile.clone()),
                Selection::No | Selection::Unusable(_) => None,
            };
            assert_eq!(found.as_deref(), profile, "{tag}");
        }
    }

    #[test]
    fn where_registered_tags_are_trusted_alone_no_other_opts_in() {
        let mut settings = Settings::default();
        let tags = ["autoscale".to_owned(), "mine".to_owned()];
        assert!(is_managed(&settings, &vm(&tags, &[])));
        settings.select.trust_tags = TrustTags::Registered;
        assert!(!is_managed(&settings, &vm(&tags, &[])));
        assert!(is_managed(&settings, &vm(&tags, &["autoscale"])));
        settings.select.vms = vec![VmPattern::Tag("mine".to_owned())];
        assert!(!is_managed(&settings, &vm(&tags, &[])));
        // Any tag can exclude a guest, also one that is not registered.
        settings.select.exclude = vec![VmPattern::Tag("mine".to_owned())];
        assert!(!is_managed(&settings, &vm(&tags, &["autoscale"])));
    }

    #[test]
    fn limits_of_the_admins_file_hold_whatever_a_tag_says() {
        let mut settings = Settings::default();
        let big = VmSettings { profile: "big".to_owned(), priority: 1000, ..VmSettings::default() };
        settings.profiles.insert("big".to_owned(), big);
        let own = VmSettings { priority: 1, ..VmSettings::default() };
        let by_profile = ["default", "big"].map(|name| {
            let own = VmSettings { profile: name.to_owned(), ..own.clone() };
            (name.to_owned(), Ok(Box::new(own)))
        });
        let entry = crate::VmEntry { profile: None, by_profile: BTreeMap::from(by_profile) };
        settings.vms.insert(id(101), entry);
        let tags = ["autoscale-big".to_owned()];
        let Selection::Managed(own) = settings.selection(&vm(&tags, &[])) else {
            panic!("it opted in");
        };
        assert_eq!((own.profile.as_str(), own.priority), ("big", 1));
    }
}
