//! Readings for the tests of the daemon and the commands.

use vm_autoscale_model::VmView;
use vm_autoscale_observe::{DaemonInputs, Readings};

/// The readings of the node of the fixtures, with these guests.
pub(crate) fn readings_with(vms: impl IntoIterator<Item = VmView>) -> Readings {
    let snapshot = vm_autoscale_fixture::node(vms);
    Readings {
        at: snapshot.at,
        node: snapshot.node,
        quorate: snapshot.cluster.quorate,
        others: snapshot.cluster.others,
        host: snapshot.host,
        vms: snapshot.vms,
        added: DaemonInputs::default(),
    }
}
