//! Reads the datacenter's information about VMs: their resource pools (`user.cfg`), the registered tags
//! (`datacenter.cfg`) and which guests are released. A user who can only edit a guest's options changes none of these.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::pmxcfs::{self, PmxcfsError};
use vm_autoscale_host::ReadError;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Candidate, GuestSize, Membership, Select, VmId, has_excluding_tag};
use vm_autoscale_options::config_file::VmConfig;

/// The resource pools of VMs, and the rules for tags.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Datacenter {
    pools: BTreeMap<VmId, String>,
    /// The registered tags with their original spelling. With `tag-style: case-sensitive=1`, Proxmox VE protects only
    /// this spelling.
    registered_tags: BTreeSet<String>,
    user_tags: UserTags,
    released: BTreeSet<VmId>,
    /// See [`Self::with_sizes`].
    sizes: BTreeMap<VmId, GuestSize>,
}

/// The tags that users without `Sys.Modify` on `/` can add and remove, unless they are registered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum UserTags {
    #[default]
    Any,
    Listed(BTreeSet<String>),
    /// These, and the tags of the guests that the user may see.
    ListedOrExisting(BTreeSet<String>),
}

impl Datacenter {
    /// Reads all files. If a file does not exist, the defaults of Proxmox VE apply. Blocks while /etc/pve blocks.
    pub fn read(layout: &Layout) -> Result<Self, PmxcfsError> {
        let text = |path: &Path| pmxcfs::read_renamed(layout, path).map(Option::unwrap_or_default);
        let options = text(&layout.datacenter_config())?;
        let mut datacenter = Self {
            pools: pools(&text(&layout.user_config())?),
            registered_tags: registered_tags(&options),
            user_tags: user_tags(&options),
            ..Self::default()
        };
        datacenter.refresh_guests(layout)?;
        Ok(datacenter)
    }

    /// As [`Self::read`], but the files that the rules of `select` do not need may be unreadable.
    pub fn read_for(layout: &Layout, select: &Select) -> Result<Self, PmxcfsError> {
        // The registered tags also decide whether `no-autoscale` counts.
        let all = Self::read(layout);
        if all.is_ok() || select.uses_membership() {
            return all;
        }
        let mut datacenter = Self::default();
        if !select.vms.is_empty() {
            datacenter.refresh_guests(layout)?;
        }
        Ok(datacenter)
    }

    /// Adds the `sizes` of guests with the tag `no-autoscale`. Any other guest with that tag counts with the size in its file.
    #[must_use]
    pub fn with_sizes(self, sizes: BTreeMap<VmId, GuestSize>) -> Self {
        Self { sizes, ..self }
    }

    /// The guests that a release has taken out of `select.vms`.
    pub fn released(&self) -> impl Iterator<Item = VmId> {
        self.released.iter().copied()
    }

    /// Reads again which guests are released.
    pub fn refresh_guests(&mut self, layout: &Layout) -> Result<(), PmxcfsError> {
        self.released = guests_in(layout.released_dir())?;
        Ok(())
    }

    /// The pool and the registered tags of `vm`, which has the configuration `config`.
    pub fn member(&self, vm: VmId, config: &VmConfig) -> Membership {
        let tags = config.tags_as_written.iter();
        let registered = tags.filter(|tag| self.registered_tags.contains(*tag));
        let in_file =
            || GuestSize { configured: config.configured_options(), ..GuestSize::default() };
        let size = || Box::new(self.sizes.get(&vm).cloned().unwrap_or_else(in_file));
        Membership {
            is_released: self.released.contains(&vm),
            size: has_excluding_tag(&config.tags).then(size),
            pool: self.pools.get(&vm).cloned(),
            registered_tags: registered.map(|tag| tag.to_ascii_lowercase()).collect(),
        }
    }

    /// The properties by which `vm` is selected. `config` is its configuration.
    pub fn candidate<'c>(&self, vm: VmId, config: &'c VmConfig) -> Candidate<'c> {
        Candidate {
            id: vm,
            name: config.name.as_str(),
            tags: &config.tags,
            member: self.member(vm, config),
        }
    }

    /// Whether only users with `Sys.Modify` on `/` can set `tag`.
    pub fn is_registered(&self, tag: &str) -> bool {
        self.registered_tags.contains(tag)
    }

    /// Whether some user without `Sys.Modify` on `/` may be able to set `tag`, in any spelling.
    pub fn users_can_set(&self, tag: &str) -> bool {
        let is_allowed = match &self.user_tags {
            UserTags::Any | UserTags::ListedOrExisting(_) => true,
            UserTags::Listed(tags) => tags.iter().any(|own| own.eq_ignore_ascii_case(tag)),
        };
        is_allowed && !self.is_registered(tag)
    }

    /// Whether the tags that a user can set depend on the tags of the guests that the user may see.
    pub fn allows_existing_tags(&self) -> bool {
        matches!(self.user_tags, UserTags::ListedOrExisting(_))
    }

    /// A tag for which Proxmox VE refuses the change from `old` to `new` to a user without `Sys.Modify` on `/`. `existing`
    /// has the tags of the guests that the user may see. Only added and removed tags count, in their exact spelling
    /// (pve-guest-common: GuestHelpers.pm: assert_tag_permissions, get_allowed_tags).
    pub fn denied_tag<'t>(
        &self,
        old: &[&'t str],
        new: &[&'t str],
        existing: &BTreeSet<String>,
    ) -> Option<&'t str> {
        let count = |tags: &[&str], tag: &str| tags.iter().filter(|own| **own == tag).count();
        let is_allowed = |tag: &str| match &self.user_tags {
            UserTags::Any => true,
            UserTags::Listed(tags) => tags.contains(tag),
            UserTags::ListedOrExisting(tags) => tags.contains(tag) || existing.contains(tag),
        };
        let all = new.iter().chain(old).copied();
        all.filter(|tag| count(old, tag) != count(new, tag))
            .find(|tag| self.is_registered(tag) || !is_allowed(tag))
    }

    /// The command that registers `more` in addition to the registered tags.
    pub fn register(&self, more: &[String]) -> String {
        let all: BTreeSet<&str> =
            self.registered_tags.iter().chain(more).map(String::as_str).collect();
        let all: Vec<&str> = all.into_iter().collect();
        format!("pvesh set /cluster/options --registered-tags '{}'", all.join(";"))
    }
}

/// The guests that have a file in the directory `path`.
fn guests_in(path: PathBuf) -> Result<BTreeSet<VmId>, ReadError> {
    let guest = |file: &fs::DirEntry| {
        file.file_name().to_str()?.strip_suffix(".json")?.parse::<VmId>().ok()
    };
    match fs::read_dir(&path).and_then(|files| files.collect::<io::Result<Vec<_>>>()) {
        Ok(files) => Ok(files.iter().filter_map(guest).collect()),
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(BTreeSet::new())
        }
        Err(error) => Err(ReadError::Io { path, error }),
    }
}

/// The pool of each VM. A line has the form `pool:NAME:COMMENT:VMIDS:STORAGES:`. A VM belongs to the first pool that
/// lists it (pve-access-control: AccessControl.pm: parse_user_config).
fn pools(user_config: &str) -> BTreeMap<VmId, String> {
    let mut pools = BTreeMap::new();
    for line in user_config.lines() {
        let fields: Vec<&str> = line.split(':').collect();
        if let ["pool", name, _, vms, ..] = fields.as_slice() {
            let vms = vms.split([',', ';', ' ']);
            for vm in vms.filter_map(|vm| vm.parse().ok()) {
                pools.entry(vm).or_insert_with(|| (*name).to_owned());
            }
        }
    }
    pools
}

/// The tags that only users with `Sys.Modify` on `/` can set (pve-guest-common: GuestHelpers.pm:
/// assert_tag_permissions).
fn registered_tags(datacenter_config: &str) -> BTreeSet<String> {
    tags(option(datacenter_config, "registered-tags:"))
}

/// The tags of `user-tag-access` (pve-cluster: DataCenterConfig.pm: $user_tag_privs_format).
fn user_tags(datacenter_config: &str) -> UserTags {
    let access = option(datacenter_config, "user-tag-access:");
    let property = |name: &str| {
        let mut parts = access.split(',').filter_map(|part| part.split_once('='));
        let found = parts.find(|(key, _)| key.trim() == name);
        found.map_or("", |(_, value)| value.trim())
    };
    let listed = tags(property("user-allow-list"));
    match property("user-allow") {
        "" | "free" => UserTags::Any,
        "list" => UserTags::Listed(listed),
        "existing" => UserTags::ListedOrExisting(listed),
        // `none`, or a rule of a later version of Proxmox VE.
        _ => UserTags::Listed(BTreeSet::new()),
    }
}

/// The value of an option; empty if it is not set.
fn option<'c>(datacenter_config: &'c str, name: &str) -> &'c str {
    let lines = datacenter_config.lines();
    let mut values = lines.filter_map(|line| line.strip_prefix(name));
    values.next_back().unwrap_or_default()
}

fn tags(list: &str) -> BTreeSet<String> {
    let tags = list.split([',', ';', ' ']).map(str::trim);
    tags.filter(|tag| !tag.is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pools_and_registered_tags_are_read_and_odd_lines_cost_only_themselves() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        std::fs::create_dir_all(layout.pve()).unwrap();
        assert!(Datacenter::read(&layout).is_err(), "not mounted");
        std::fs::write(layout.version(), "{}").unwrap();
        assert_eq!(Datacenter::read(&layout).unwrap(), Datacenter::default());
        let users = "user:root@pam:1:0:::a@b.c::\n\npool:prod:all%3A of it:101,x,102:local:\npool:prod/web::102,103::\npool\n";
        std::fs::write(layout.user_config(), users).unwrap();
        let options =
            "keyboard: de\nregistered-tags: autoscale;Prod\ntag-style: case-sensitive=1\n";
        std::fs::write(layout.datacenter_config(), options).unwrap();
        let datacenter = Datacenter::read(&layout).unwrap();
        let select = vm_autoscale_model::Settings::default().select;
        assert_eq!(Datacenter::read_for(&layout, &select).unwrap(), datacenter);
        let member = |vm: u32, tags: &str| {
            let config = VmConfig::parse(&format!("tags: {tags}\n"));
            let member = datacenter.member(VmId::try_from(vm).unwrap(), &config);
            (member.pool, member.registered_tags.join(" "))
        };
        let in_pool = |pool: &str| Some(pool.to_owned());
        assert_eq!(member(101, "autoscale;Prod"), (in_pool("prod"), "autoscale prod".to_owned()));
        assert_eq!(member(102, "AutoScale"), (in_pool("prod"), String::new()));
        assert_eq!(member(103, "prod"), (in_pool("prod/web"), String::new()));
        assert_eq!(member(104, "x").0, None);
        assert_eq!(
            datacenter.register(&["autoscale-db".to_owned()]),
            "pvesh set /cluster/options --registered-tags 'Prod;autoscale;autoscale-db'"
        );
    }

    #[test]
    fn the_datacenter_can_restrict_the_tags_that_users_set() {
        let can_set = |access: &str| {
            let options = format!("registered-tags: prod\nuser-tag-access: {access}\n");
            let datacenter = Datacenter {
                registered_tags: registered_tags(&options),
                user_tags: user_tags(&options),
                ..Datacenter::default()
            };
            let tags = ["autoscale", "web", "prod"];
            let tags = tags.into_iter().filter(|tag| datacenter.users_can_set(tag));
            tags.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(can_set("user-allow=none"), "");
        assert_eq!(can_set("user-allow=list,user-allow-list=web;prod"), "web");
        assert_eq!(can_set("user-allow=existing"), "autoscale web");
        assert_eq!(can_set(""), "autoscale web");
    }

    #[test]
    fn a_user_is_denied_each_added_or_removed_tag_that_the_rules_do_not_allow() {
        let existing = BTreeSet::from(["seen".to_owned(), "prod".to_owned()]);
        let list = "user-allow=list,user-allow-list=web;prod";
        let or_existing = "user-allow=existing,user-allow-list=web";
        for (access, old, new, denied) in [
            ("", "", "web", None),
            ("", "", "prod", Some("prod")),
            ("user-allow=free", "prod", "", Some("prod")),
            ("", "prod", "prod;web", None),
            ("", "prod;prod", "prod", Some("prod")),
            ("user-allow=none,user-allow-list=web", "", "web", Some("web")),
            ("user-allow=none", "web", "", Some("web")),
            ("user-allow=none", "web", "web", None),
            (list, "db", "db;web", None),
            (list, "db", "web", Some("db")),
            (list, "", "Web", Some("Web")),
            (list, "", "seen", Some("seen")),
            (list, "", "prod", Some("prod")),
            (or_existing, "", "seen;web", None),
            (or_existing, "", "db", Some("db")),
            (or_existing, "", "prod", Some("prod")),
            ("user-allow=some", "", "web", Some("web")),
        ] {
            let options = format!("registered-tags: prod\nuser-tag-access: {access}\n");
            let datacenter = Datacenter {
                registered_tags: registered_tags(&options),
                user_tags: user_tags(&options),
                ..Datacenter::default()
            };
            let [old, new] = [old, new].map(|tags| Vec::from_iter(tags.split_terminator(';')));
            let found = datacenter.denied_tag(&old, &new, &existing);
            assert_eq!(found, denied, "{access}: {old:?} to {new:?}");
        }
    }
}
