//! The node of `play`: ordinary guests of three customers, of which none is opted in.

use std::fs;
use std::path::Path;

use anyhow::Result;
use vm_autoscale_options::VmConfig;

use pve_sim::node::scenario::{Load, Scenario};

/// The resource pools with their guests.
const POOLS: [(&str, &[u32]); 3] = [
    ("shop", &[101, 102, 112, 201]),
    ("office", &[105, 106, 107, 117, 124, 204]),
    ("lab", &[113, 116, 118, 119]),
];
/// The guests with the tag `prod`.
const PRODUCTION: [u32; 9] = [101, 102, 105, 106, 107, 109, 117, 200, 201];
/// The fraction of its memory that a VM has filled, with its page cache.
const FILLED: f64 = 0.85;

pub(super) fn scenario() -> Result<Scenario> {
    let mut scenario: Scenario = serde_yaml::from_str(include_str!("../../data/fleet.yaml"))?;
    scenario.node.oom_killer = true;
    scenario.node.max_ptes_none = 0;
    let tags = |id: &u32| {
        if PRODUCTION.contains(id) { "tags: prod\n" } else { "" }
    };
    for (id, vm) in &mut scenario.vms {
        let config = vm.config.get_or_insert_default();
        *config += tags(id);
        let filled = FILLED * VmConfig::parse(config).memory.as_f64();
        vm.load.files_mib = (filled - super::asked(&vm.load).unwrap_or(0.0)).max(0.0);
    }
    for (id, container) in &mut scenario.containers {
        container.config += tags(id);
    }
    Ok(scenario)
}

/// The number, the configuration and the load of each running guest.
pub(super) fn running(scenario: &Scenario) -> impl Iterator<Item = (u32, &str, &Load)> {
    let vms = scenario.vms.iter().filter(|(_, vm)| vm.running);
    let vms = vms.map(|(id, vm)| (*id, vm.config.as_deref().unwrap_or_default(), &vm.load));
    let containers = scenario.containers.iter().filter(|(_, ct)| ct.running);
    vms.chain(containers.map(|(id, ct)| (*id, ct.config.as_str(), &ct.load)))
}

pub(super) fn pool_of(guest: u32) -> Option<&'static str> {
    let pool = POOLS.iter().find(|(_, guests)| guests.contains(&guest));
    pool.map(|(name, _)| *name)
}

/// Creates the resource pools on the node under `root`.
pub(super) fn write_pools(root: &Path) -> Result<()> {
    let lines = POOLS.map(|(name, guests)| {
        let guests = Vec::from_iter(guests.iter().map(u32::to_string));
        format!("pool:{name}::{}::\n", guests.join(","))
    });
    Ok(fs::write(root.join("etc/pve/user.cfg"), lines.concat())?)
}
