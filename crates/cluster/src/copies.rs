//! Compares a VM with those that agents have changed: to confirm the line in the notes of a copy, and to warn about a VM that looks
//! like a copy without notes, such as the clone of a snapshot.
//!
//! Proxmox VE copies the creation time (`meta`) to a clone, and gives it a new `uuid` (API2/Qemu.pm: clone_vm). All clones of one
//! template have the same creation time, so a likeness proves nothing, and changes no VM.

use std::cell::OnceCell;

use vm_autoscale_model::{ConfiguredOptions, NodeName, Resource, SizeOption, VmId};
use vm_autoscale_options::{VmConfig, read_notes};

use super::authorization::{Denied, unlocked_config_with_text};
use super::baseline::Baseline;
use super::facts::{FactsError, VmFacts};
use super::files::{FilesError, SharedFiles, VMS, config_path};
use super::member::OwnedVm;
use super::notes::{baseline_of_copy, unknown_line};
use super::round::View;

/// A VM that an agent has changed.
#[derive(Debug)]
struct Source {
    vm: VmId,
    created: u64,
    baseline: Baseline,
    /// The sizes that the VM has now, and had at each of its snapshots; empty if the VM is lost.
    sizes: Vec<ConfiguredOptions>,
}

/// The VMs of the cluster that agents have changed.
#[derive(Debug)]
pub struct Sources(Vec<Source>);

/// The probable origin of a VM whose sizes an agent gave to another VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CloneOrigin {
    /// The VM that the agent changed.
    pub from: VmId,
    /// Its configured options.
    pub own: ConfiguredOptions,
    /// Whether the origin is likely: the VM has exactly the sizes that its source has now or had at a snapshot. Among
    /// them is a `balloon` that the admin did not set in the source, together with such `shares` or `vcpus`.
    pub is_likely: bool,
}

impl Sources {
    /// Reads the VMs with shared data. A VM that cannot be read is omitted, because it proves nothing.
    pub fn read(files: &impl SharedFiles) -> Result<Self, FilesError> {
        let mut sources = Vec::new();
        for vm in files.guests(VMS)? {
            let Ok(Some(facts)) = VmFacts::read(files, vm) else {
                continue;
            };
            let text = files.read(&config_path(&facts.owner, vm)).ok().flatten();
            let both = text.map(|text| (VmConfig::parse(&text), text));
            let Some((config, text)) = both.filter(|(config, _)| facts.matches_config(config))
            else {
                // The data of a lost VM still confirm the notes of its backups.
                sources.extend(facts.created.map(|created| Source {
                    vm,
                    created,
                    baseline: facts.baseline,
                    sizes: Vec::new(),
                }));
                continue;
            };
            let Some(created) = config.created else {
                continue;
            };
            let snapshots = VmConfig::at_snapshots(&text);
            let sizes = snapshots.iter().chain([&config]);
            sources.push(Source {
                vm,
                created,
                baseline: facts.baseline,
                sizes: sizes.map(VmConfig::configured_options).collect(),
            });
        }
        Ok(Self(sources))
    }

    /// The origin of `vm`, which was created at `created`, if an agent set its present settings `is`. Also `None` if
    /// there are several sources whose configured options differ.
    pub fn origin(
        &self,
        vm: VmId,
        created: Option<u64>,
        is: &ConfiguredOptions,
    ) -> Option<CloneOrigin> {
        let related = |source: &&Source| {
            source.vm != vm && created == Some(source.created) && !source.sizes.is_empty()
        };
        let mut found = self.0.iter().filter(related).filter_map(|s| s.copied(is));
        // Guests from one template are all related, and only the true source may have the exact sizes.
        let best = found.clone().min_by_key(|origin| !origin.is_likely)?;
        found.all(|other| other.own == best.own).then_some(best)
    }

    /// Whether a possible source of `vm` has the configured options `own` for `resource`, and an agent can have given that source the
    /// size in `config`. The other resource of a copy can have been resized.
    pub(super) fn confirm(
        &self,
        vm: VmId,
        config: &VmConfig,
        own: &ConfiguredOptions,
        resource: Resource,
    ) -> bool {
        let is = config.configured_options();
        self.0.iter().any(|source| {
            let theirs = &source.baseline.own;
            // A size that was edited in the copy belongs to the copy.
            let is_explained = |option: SizeOption| {
                own.get(option) == is.get(option)
                    || own.get(option) == theirs.get(option)
                        && source.baseline.may_have_set(option, is.get(option))
            };
            // Without `vcpus` or `balloon`, the size is the whole VM, and that of a resized copy says nothing about its source.
            let is_comparable = match resource {
                Resource::Cpu => own.vcpus.is_some() || theirs.max_vcpus == is.max_vcpus,
                Resource::Memory => {
                    theirs.memory == own.memory || own.shares == Some(0) && theirs.shares == Some(0)
                }
            };
            source.vm != vm
                && config.created == Some(source.created)
                && is_comparable
                && SizeOption::ALL
                    .into_iter()
                    .filter(|option| option.method().resource() == resource)
                    .all(is_explained)
        })
    }
}

impl Source {
    fn copied(&self, is: &ConfiguredOptions) -> Option<CloneOrigin> {
        let own = ConfiguredOptions { max_vcpus: is.max_vcpus, ..self.baseline.own };
        if own == *is || !self.baseline.accounts_for(is) {
            return None;
        }
        let was_set = |option: SizeOption| is.get(option) != own.get(option);
        let by_balloon = was_set(SizeOption::Shares) && was_set(SizeOption::Balloon);
        let is_exact = self.sizes.iter().any(|sizes| sizes.has_sizes_of(is));
        (is_exact || by_balloon).then_some(CloneOrigin {
            from: self.vm,
            own,
            is_likely: is_exact
                && (by_balloon || was_set(SizeOption::Balloon) && was_set(SizeOption::Vcpus)),
        })
    }
}

impl VmFacts {
    /// Like [`VmFacts::find`], and stores the data of a copy whose notes only its source confirms. The caller must hold the lock of
    /// the shared data.
    pub fn find_and_keep(
        files: &impl SharedFiles,
        node: &NodeName,
        vm: VmId,
        text: &str,
    ) -> Result<Option<Self>, FactsError> {
        let found = Self::find(files, node, vm, text)?;
        if let Some(facts) = &found {
            facts.store_if_confirmed(files, vm, text)?;
        }
        Ok(found)
    }

    /// Stores the data of a copy whose notes only its source confirms, because the source can be released first. Returns
    /// whether it did.
    fn store_if_confirmed(
        &self,
        files: &impl SharedFiles,
        vm: VmId,
        text: &str,
    ) -> Result<bool, FactsError> {
        let notes = read_notes(text).unwrap_or_default();
        let by_notes = baseline_of_copy(&VmConfig::parse(text), &notes);
        let is_due = by_notes.own != self.baseline.own && Self::read(files, vm)?.is_none();
        if is_due {
            self.write(files, vm)?;
        }
        Ok(is_due)
    }
}

impl OwnedVm {
    /// Finds the configured options in the notes of a copy, or reports the likely source of a VM without them. This is tried once, when
    /// the agent first sees the VM: later, the source has other sizes.
    pub(super) fn recognise_copy(
        &mut self,
        files: &impl SharedFiles,
        (node, vm): (&NodeName, VmId),
        is: &ConfiguredOptions,
        sources: &OnceCell<Sources>,
        view: &mut View,
    ) -> Result<(), Denied> {
        let is_new = self.facts.is_none() && !self.edits.has_begun();
        if !is_new {
            return Ok(());
        }

        let (config, text) = unlocked_config_with_text(files, node, vm)?;
        // The first change would store the present sizes as the configured ones.
        if let Some(unknown) = unknown_line(&text) {
            return Err(unknown.into());
        }
        if let Some(facts) = VmFacts::find(files, node, vm, &text)? {
            if facts.store_if_confirmed(files, vm, &text)? {
                self.facts = Some(facts)
            } else {
                self.edits.begin_with(facts.baseline)
            }
            return Ok(());
        }

        // A likely copy has a creation time, and either a balloon size with `shares: 0`, or `vcpus` without a balloon.
        let has_traces =
            if is.balloon.is_some() { is.shares == Some(0) } else { is.vcpus.is_some() };
        if config.created.is_none() || !has_traces {
            return Ok(());
        }

        // All VMs of a round share one reading of the sources.
        let sources = match sources.get() {
            Some(sources) => sources,
            None => {
                let read = Sources::read(files)?;
                sources.get_or_init(|| read)
            }
        };
        let origin = sources.origin(vm, config.created, &config.configured_options());
        view.copies.extend(origin.filter(|it| it.is_likely).map(|it| (vm, it)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Duration;

    use super::*;
    use crate::{AgentReport, Member, Mounted, Round};
    use vm_autoscale_host::paths::Layout;
    use vm_autoscale_model::{Moment, VmPresence};

    /// The recorded configurations of copies. The agent had given 6 vCPUs and 5 GiB to their source.
    macro_rules! recorded {
        ($name:literal) => {
            include_str!(concat!("../../../tests/data/recordings/copies/", $name, ".conf"))
        };
    }

    /// VM 101 with the configuration `source`. Its owner gave it 2 vCPUs and 1 GiB.
    fn sources(source: &str) -> Sources {
        Sources::read(&stored(source).1).unwrap()
    }

    /// The files with that VM and its shared data.
    fn stored(source: &str) -> (tempfile::TempDir, Mounted) {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        let (node, vm): (NodeName, VmId) = ("pve1".parse().unwrap(), "101".parse().unwrap());
        let path = layout.pve().join(config_path(&node, vm));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, source).unwrap();
        fs::write(layout.version(), "{}").unwrap();
        let files = Mounted::new(layout);
        let config = VmConfig::parse(source);
        let mut facts = VmFacts::new(node, &config, "", Moment::default());
        let own = VmConfig::parse("cores: 8\nmemory: 8192\nvcpus: 2\nballoon: 1024\n")
            .configured_options();
        facts.baseline = Baseline::new(own);
        let set = [("vcpus", "6"), ("balloon", "5120"), ("shares", "0")];
        let set = set.map(|(option, value)| (option, value.to_owned()));
        facts.baseline.record_intent(&own, &set, Moment::default());
        facts.write(&files, vm).unwrap();
        (root, files)
    }

    /// The origin of VM 200 with the configuration `copy`.
    fn origin_among(sources: &Sources, copy: &str) -> Option<CloneOrigin> {
        let copy = VmConfig::parse(copy);
        sources.origin("200".parse().unwrap(), copy.created, &copy.configured_options())
    }

    fn origin(source: &str, copy: &str) -> Option<CloneOrigin> {
        origin_among(&sources(source), copy)
    }

    #[test]
    fn a_sibling_of_the_source_does_not_make_a_clone_unlikely() {
        let (source, clone) = (recorded!("source"), recorded!("clone-with-description"));
        let mut all = sources(&source.replace("balloon: 5120", "balloon: 3072"));
        assert!(!origin_among(&all, clone).unwrap().is_likely);
        all.0.extend(sources(source).0);
        assert!(origin_among(&all, clone).unwrap().is_likely);
    }

    #[test]
    fn a_clone_without_notes_is_recognised_by_the_sizes_of_its_source() {
        let owned = |copied: Option<CloneOrigin>| {
            let CloneOrigin { own, is_likely, .. } = copied.unwrap();
            assert_eq!((own.vcpus, own.shares), (Some(2), None));
            assert_eq!(own.balloon.map(|size| size.0), Some(1024));
            is_likely
        };
        let clone = recorded!("clone-with-description");
        assert!(owned(origin(recorded!("source"), clone)));
        // The agent has changed the source again.
        let later = |source: &str| {
            let source = source.replacen("vcpus: 6", "vcpus: 4", 1);
            source.replacen("balloon: 5120", "balloon: 3072", 1)
        };
        assert!(!owned(origin(&later(recorded!("source")), clone)));
        let rolled_back = later(recorded!("rolled-back"));
        assert!(owned(origin(&rolled_back, recorded!("clone-of-snapshot"))));
    }

    #[test]
    fn the_configured_options_of_a_copy_count_before_its_first_change() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        let (node, vm): (NodeName, VmId) = ("pve1".parse().unwrap(), "200".parse().unwrap());
        let notes = "#<!-- vm-autoscale, own settings%3A balloon=2048; set%3A balloon=4032 -->";
        let text = format!("{notes}\ncores: 4\nmemory: 8192\nballoon: 4032\nshares: 0\n");
        let path = layout.pve().join(config_path(&node, vm));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, &text).unwrap();
        fs::write(layout.version(), "{}").unwrap();
        let seen = VmPresence {
            owner: node.clone(),
            uuid: None,
            free: true,
            settings: Some(VmConfig::parse(&text).configured_options()),
        };
        let now = Moment::default();
        let round = Round {
            now,
            at: Duration::ZERO,
            quorate: true,
            vms: [(vm, seen)].into(),
            notes: Vec::new(),
            report: AgentReport::new("0.1.0", now, String::new(), None),
        };
        let view = Member::new(node).round(&Mounted::new(layout), round).unwrap();
        let balloon = view.configured.get(&vm).and_then(|own| own.balloon);
        assert_eq!(balloon.map(|size| size.0), Some(2048), "{view:?}");
        assert!(view.holds.is_empty() && view.by_hand.is_empty(), "{view:?}");
    }

    #[test]
    fn a_source_confirms_only_its_configured_settings_for_sizes_that_the_agent_has_set() {
        let sources = sources(recorded!("source"));
        let confirms = |edit: (&str, &str), own: &str| {
            let copy = VmConfig::parse(&recorded!("clone").replace(edit.0, edit.1));
            let own =
                VmConfig::parse(&format!("cores: 8\nmemory: 8192\n{own}")).configured_options();
            Resource::ALL
                .into_iter()
                .all(|resource| sources.confirm("200".parse().unwrap(), &copy, &own, resource))
        };
        let own = "vcpus: 2\nballoon: 1024\n";
        assert!(confirms(("", ""), own));
        assert!(!confirms(("", ""), "vcpus: 8\nballoon: 1024\n"));
        assert!(!confirms(("ctime=1795499580", "ctime=1795499581"), own));
        assert!(!confirms(("balloon: 5120", "balloon: 4096"), own));

        let resized = VmConfig::parse(&recorded!("clone").replace("cores: 8", "cores: 6"));
        let own = VmConfig::parse("cores: 6\nmemory: 8192\nballoon: 1024\n").configured_options();
        let confirmed = Resource::ALL
            .map(|resource| sources.confirm("200".parse().unwrap(), &resized, &own, resource));
        assert_eq!(confirmed, [false, true]);
    }

    #[test]
    fn a_backup_gets_its_configured_size_from_the_data_of_the_vm_that_it_replaces() {
        let (_root, files) = stored(recorded!("source"));
        let (node, lost): (NodeName, VmId) = ("pve1".parse().unwrap(), "101".parse().unwrap());
        let facts = VmFacts::read(&files, lost).unwrap().unwrap();
        // A clone has the new identifiers that `qmrestore --unique` gives, too.
        let backup = recorded!("clone");
        let matches = |from, to| facts.matches_config(&VmConfig::parse(&backup.replace(from, to)));
        assert!(matches("", ""));
        assert!(!matches("ctime=1795499580", "ctime=1795499581"));
        assert!(!matches("balloon: 5120", "balloon: 6144") && !matches("shares: 0\n", ""));

        files.remove(&config_path(&node, lost)).unwrap();
        let (sources, backup) = (Sources::read(&files).unwrap(), VmConfig::parse(backup));
        assert!(Resource::ALL.into_iter().all(|resource| sources.confirm(
            "200".parse().unwrap(),
            &backup,
            &facts.baseline.own,
            resource
        )));
        assert_eq!(origin_among(&sources, recorded!("clone-with-description")), None);
    }

    #[test]
    fn a_vm_with_sizes_of_its_own_is_no_copy() {
        let clone = recorded!("clone-with-description");
        for (from, to) in [
            ("ctime=1795499580", "ctime=1795499581"),
            ("balloon: 5120", "balloon: 6144"),
            ("vcpus: 6", "vcpus: 7"),
            // The copy has the same number of vCPUs as the source by chance.
            ("balloon: 5120\n", ""),
            ("shares: 0\n", ""),
        ] {
            let other = clone.replace(from, to);
            assert_ne!(other, clone);
            assert_eq!(origin(recorded!("source"), &other), None, "{to:?}");
        }
    }
}
