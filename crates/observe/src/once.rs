//! Reads the node's memory once, for commands that run without the daemon.

use std::time::Duration;

use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{ClusterFindings, NodeName, Reading, Snapshot, Source};

use super::arrivals::Arrivals;
use super::assemble::{DaemonInputs, Readings};
use super::files::{Files, OptionalFiles};
use super::node::Node;
use super::other_guests::{self, OtherGuest};
use super::reader::Depth;

/// A snapshot in which all guests of `node` are read as the daemon reads those that are not managed. It queries no QEMU.
/// Blocks.
pub fn snapshot_of_node(layout: &Layout, node: &NodeName) -> Result<Snapshot, String> {
    let listing = Files::new(layout.clone()).read_listing(OptionalFiles::default());
    let listed = listing.vms?;
    let at = Duration::ZERO;
    let now = clock::now();
    let local = listed.iter().filter(|(_, guest)| guest.owner == *node);
    let guests = local.map(|(vm, guest)| {
        let reading = OtherGuest::default().read_resources(layout, *vm, guest, at, Depth::All);
        (*vm, reading)
    });
    let arrivals = Arrivals::default().read(layout, node, &listed);
    let (all, mut demand) =
        other_guests::sum(&guests.collect(), arrivals, listing.ballooning_target);
    demand.starts = other_guests::starts(&listed, node);
    // The node is read last, so memory that a guest touches between the readings counts twice, and is never missed.
    let all = Reading::known(all, now, Source::ConfigFile);
    let readings = Readings {
        at: now,
        node: node.clone(),
        quorate: Reading::unknown("it was not read"),
        others: listing.others,
        host: Node::default().read_host(layout, at, now, all, demand),
        vms: Default::default(),
        added: DaemonInputs::default(),
    };
    Ok(readings.assemble(ClusterFindings::default()))
}
