//! The time until a change is effective in the guest.

use std::time::Duration;

use vm_autoscale_model::Method;

/// `qm set` starts Perl, writes the configuration and calls QEMU: 1 to 1.5 s on an idle node.
const QM_SET: Duration = Duration::from_secs(1);
/// A Linux guest brings a CPU or a DIMM online, and its balloon driver reacts, within a second.
const GUEST: Duration = Duration::from_secs(1);

/// The time from a decision to use `method` until the guest has the new size.
pub fn until_live(method: Method) -> Duration {
    match method {
        Method::Vcpus | Method::Balloon | Method::Dimm | Method::VirtioMem => QM_SET + GUEST,
        // The kernel of the node enforces these limits, without the guest.
        Method::Cpulimit | Method::ContainerCpuLimit | Method::Limit => QM_SET,
        // pvestatd moves a container to its CPUs every 10 s (pvestatd.pm: rebalance_lxc_containers).
        Method::Cores => Duration::from_secs(10),
    }
}
