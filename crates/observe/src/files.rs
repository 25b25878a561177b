//! Reads the list of guests and their configurations from /etc/pve. Files are read again only if they changed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use vm_autoscale_host::clock;
use vm_autoscale_host::file::read_text;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    AutoBallooned, GuestKind, GuestSize, NodeName, OtherNode, Percent, Reading, Selector, Source,
    VmId, has_excluding_tag,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::Datacenter;
use vm_autoscale_pve::pmxcfs::{self, Counters};
use vm_autoscale_pve::vmlist::VmList;

use super::other_nodes::OtherNodes;

/// The interval for pools and registered tags, which only people change.
const DATACENTER_EVERY: Duration = Duration::from_secs(10);
/// The time for which the last known pools and tags stand in for unreadable ones.
const DATACENTER_KEPT: Duration = Duration::from_secs(30);

/// The parts of /etc/pve that only some settings need.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct OptionalFiles {
    pub(super) other_nodes: bool,
    /// The pools and registered tags.
    pub(super) membership: bool,
    /// The guests that are released. Each tick reads them, because a release must hold at once.
    pub(super) released: bool,
}

/// Reads the sizes of guests with the tag `no-autoscale`. They come from the cluster's records, which this crate does not know.
pub type ReadSizes = fn(&Layout, &[VmId]) -> BTreeMap<VmId, GuestSize>;

/// The last sizes of the guests that have opted in, and also have the tag `no-autoscale`.
#[derive(Debug, Default)]
struct TaggedSizes {
    read_at: Option<Instant>,
    /// The configurations at that time.
    configs: Vec<(VmId, Arc<VmConfig>)>,
    sizes: BTreeMap<VmId, GuestSize>,
}

/// The result of one reading of /etc/pve.
#[derive(Debug, Clone)]
pub(super) struct Listing {
    /// Whether /etc/pve accepts writes. An error says why this is unknown.
    pub(super) quorate: Result<bool, String>,
    /// All guests of the cluster. An error says why they are unknown.
    pub(super) vms: Result<Arc<BTreeMap<VmId, GuestEntry>>, String>,
    pub(super) datacenter: Datacenter,
    /// The memory usage of this node that auto-ballooning aims at.
    pub(super) ballooning_target: Percent,
    /// The other online nodes; empty if they are not needed.
    pub(super) others: Reading<Vec<OtherNode>>,
}

/// One guest with its configuration.
#[derive(Debug, Clone)]
pub(super) struct GuestEntry {
    pub(super) owner: NodeName,
    pub(super) kind: GuestKind,
    /// The configuration. An error says why it could not be read.
    pub(super) config: Result<Arc<VmConfig>, String>,
    /// The last readable configuration, if the present one is not readable.
    pub(super) last: Option<Arc<VmConfig>>,
}

impl GuestEntry {
    /// The configuration, or the last readable one.
    pub(super) fn last_config(&self) -> Option<&VmConfig> {
        self.config.as_ref().ok().or(self.last.as_ref()).map(Arc::as_ref)
    }
}

/// Reads /etc/pve and keeps the results that have not changed.
#[derive(Debug)]
pub(super) struct Files {
    layout: Layout,
    /// The change counters of pmxcfs that the last reading belongs to.
    counters: Option<Counters>,
    /// The result of the last reading, if it was complete.
    listed: Option<Arc<BTreeMap<VmId, GuestEntry>>>,
    /// The configurations with their version in `.vmlist`. Those without a version must be read again.
    known: BTreeMap<VmId, (NodeName, Option<u64>, Arc<VmConfig>)>,
    others: OtherNodes,
    datacenter: Option<(Instant, Datacenter)>,
    tagged: TaggedSizes,
    ballooning_target: Percent,
}

impl Files {
    pub(super) fn new(layout: Layout) -> Self {
        Self {
            layout,
            counters: None,
            listed: None,
            known: BTreeMap::new(),
            others: OtherNodes::default(),
            datacenter: None,
            tagged: TaggedSizes::default(),
            ballooning_target: AutoBallooned::DEFAULT_TARGET,
        }
    }

    /// Reads everything that is `needed`. Blocks while /etc/pve blocks.
    pub(super) fn read_listing(&mut self, needed: OptionalFiles) -> Listing {
        let mut vms = match self.refresh_datacenter() {
            Err(why) if needed.membership => Err(why),
            _ => self.vms(),
        };
        let datacenter = self.datacenter.as_ref().map(|(_, last)| last.clone());
        let mut datacenter = datacenter.unwrap_or_default();
        if needed.released
            && let Err(e) = datacenter.refresh_guests(&self.layout)
        {
            vms = vms.and(Err(e.to_string()));
        }
        Listing {
            datacenter,
            ballooning_target: self.ballooning_target,
            others: if needed.other_nodes {
                self.others.read_nodes(&self.layout)
            } else {
                Reading::known(Vec::new(), clock::now(), Source::ConfigFile)
            },
            quorate: pmxcfs::quorate(&self.layout).map_err(|e| e.to_string()),
            vms,
        }
    }

    /// Adds the sizes of those guests of `node` to `listing` that `selector` selects, and that have the tag `no-autoscale`. They are read
    /// again when a configuration changes, and as often as the pools. Blocks.
    pub(super) fn add_sizes(
        &mut self,
        mut listing: Listing,
        (node, selector): (&NodeName, &Selector),
        read: ReadSizes,
    ) -> Listing {
        let Ok(guests) = &listing.vms else {
            return listing;
        };
        let tagged = |(vm, guest): (&VmId, &GuestEntry)| {
            let config = guest.config.as_ref().ok().or(guest.last.as_ref())?;
            let is_tagged = guest.owner == *node && has_excluding_tag(&config.tags);
            (is_tagged && selector.selects(&listing.datacenter.candidate(*vm, config)))
                .then(|| (*vm, Arc::clone(config)))
        };
        let configs: Vec<_> = guests.iter().filter_map(tagged).collect();
        let last = &mut self.tagged;
        if last.configs != configs || last.read_at.is_none_or(|at| at.elapsed() >= DATACENTER_EVERY)
        {
            let ids: Vec<_> = configs.iter().map(|(vm, _)| *vm).collect();
            // A guest whose records cannot be read keeps its last size.
            last.sizes.retain(|vm, _| ids.contains(vm));
            last.sizes.extend(read(&self.layout, &ids));
            last.read_at = Some(Instant::now());
            last.configs = configs;
        }
        listing.datacenter = listing.datacenter.with_sizes(last.sizes.clone());
        listing
    }

    /// Reads the pools, the registered tags and the ballooning target again if they are due.
    fn refresh_datacenter(&mut self) -> Result<(), String> {
        let age = self.datacenter.as_ref().map_or(Duration::MAX, |(at, _)| at.elapsed());
        if age < DATACENTER_EVERY {
            return Ok(());
        }
        match read_text(&self.layout.pve_local().join("config")) {
            Ok(text) => self.ballooning_target = ballooning_target(&text),
            Err(e) if e.is_missing() => self.ballooning_target = AutoBallooned::DEFAULT_TARGET,
            Err(_) => {}
        }
        match Datacenter::read(&self.layout) {
            Ok(read) => self.datacenter = Some((Instant::now(), read)),
            Err(e) if age > DATACENTER_KEPT => return Err(e.to_string()),
            Err(_) => {}
        }
        Ok(())
    }

    fn vms(&mut self) -> Result<Arc<BTreeMap<VmId, GuestEntry>>, String> {
        let now = pmxcfs::counters(&self.layout).map_err(|e| e.to_string())?;
        let before = self.counters.replace(now);
        // In most ticks nothing has changed.
        let listed = self.listed.take();
        if before == Some(now)
            && let Some(listed) = listed
        {
            self.listed = Some(Arc::clone(&listed));
            return Ok(listed);
        }
        // After a restart of pmxcfs its counters start again, so all files are read again.
        if before.is_none_or(|before| before.started != now.started) {
            for (_, version, _) in self.known.values_mut() {
                *version = None;
            }
        }
        let list = VmList::read(&self.layout).map_err(|e| e.to_string())?;
        // The list can be a second older than the counters, because pmxcfs generates each file only when the kernel's
        // cache of its attributes has expired (cfs-plug-func.c). The next tick then reads the list again.
        self.counters = Some(Counters { vmlist: Some(list.version), ..now });
        let mut vms = BTreeMap::new();
        for (vm, guest) in list.valid_guests() {
            let config = self.config(vm, &guest.node, guest.version);
            let last = if config.is_err() { self.known.get(&vm) } else { None };
            let last = last.map(|(_, _, config)| Arc::clone(config));
            let owner = guest.node.clone();
            vms.insert(
                vm,
                GuestEntry { owner, kind: guest.kind.unwrap_or_default(), config, last },
            );
        }
        // A guest with an unreadable entry keeps its last known state.
        for (vm, (owner, _, config)) in &self.known {
            let why = list.unreadable.get(&vm.to_string());
            if let Some(why) = why {
                let listed = GuestEntry {
                    owner: owner.clone(),
                    kind: config.kind(),
                    config: Err(format!(
                        "the guest's entry in /etc/pve/.vmlist cannot be read: {why}"
                    )),
                    last: Some(Arc::clone(config)),
                };
                vms.insert(*vm, listed);
            }
        }
        self.known.retain(|vm, _| vms.contains_key(vm));
        let all_read = vms.values().all(|listed| listed.config.is_ok());
        let vms = Arc::new(vms);
        self.listed = all_read.then(|| Arc::clone(&vms));
        Ok(vms)
    }

    fn config(
        &mut self,
        vm: VmId,
        owner: &NodeName,
        version: u64,
    ) -> Result<Arc<VmConfig>, String> {
        if let Some((node, known, config)) = self.known.get(&vm)
            && node == owner
            && *known == Some(version)
        {
            return Ok(Arc::clone(config));
        }
        match pmxcfs::read_vm_config(&self.layout, owner, vm) {
            Ok(Some(text)) => {
                let config = Arc::new(VmConfig::parse(&text));
                self.known.insert(vm, (owner.clone(), Some(version), Arc::clone(&config)));
                Ok(config)
            }
            // The guest moved or was deleted after the list was read. The next list will contain that.
            Ok(None) => {
                Err(format!("the guest's configuration is not under node {owner} any more"))
            }
            Err(e) => Err(e.to_string()),
        }
    }
}

/// The ballooning target in the configuration of a node.
fn ballooning_target(config: &str) -> Percent {
    let value = |line: &str| line.strip_prefix("ballooning-target:")?.trim().parse().ok();
    let percent = config.lines().find_map(value).filter(|n: &u32| *n <= 100);
    percent.map_or(AutoBallooned::DEFAULT_TARGET, Percent::whole)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// The numbers are those of the recording bad-days/vmlist-older-than-its-counter.txt.
    #[test]
    fn a_list_that_is_older_than_its_counter_is_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let (vm, node) = ("103".parse().unwrap(), "pve1".parse().unwrap());
        let config = layout.vm_config(&node, vm);
        fs::create_dir_all(config.parent().unwrap()).unwrap();
        let mut files = Files::new(layout.clone());
        let mut lock_is_seen = |counter: u64, list: u64, guest: u64| {
            let counters = format!(r#"{{"starttime": 1, "vmlist": {counter}}}"#);
            let entry = format!(r#"{{"node": "pve1", "type": "qemu", "version": {guest}}}"#);
            let list = format!(r#"{{"version": {list}, "ids": {{"103": {entry}}}}}"#);
            fs::write(layout.version(), counters).unwrap();
            fs::write(layout.vmlist(), list).unwrap();
            let vms = files.vms().unwrap();
            vms[&vm].last_config().unwrap().lock.is_some()
        };

        fs::write(&config, "cores: 1\n").unwrap();
        assert!(!lock_is_seen(8, 8, 12));
        fs::write(&config, "cores: 1\nlock: backup\n").unwrap();
        lock_is_seen(9, 8, 12);
        assert!(lock_is_seen(9, 9, 13));
    }

    #[test]
    fn a_missing_or_invalid_ballooning_target_is_the_default() {
        for (config, percent) in [
            ("#ballooning-target: 5\nballooning-target: 95\n", 95),
            ("wakeonlan: BC:24:11:00:00:01\n", 80),
            ("ballooning-target: 900\n", 80),
        ] {
            assert_eq!(ballooning_target(config), Percent::whole(percent));
        }
    }
}
