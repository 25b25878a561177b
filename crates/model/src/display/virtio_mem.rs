//! The sentences about virtio-mem.

use std::fmt;

use crate::PlugFault;

/// The disadvantages of the device (API2/Qemu.pm: check_vm_modify_config_perm; QemuConfig.pm: __snapshot_save_vmstate).
pub const VIRTIO_MEM_COSTS: [&str; 2] = [
    "only root can change `args`, Terraform needs the lines of `vm-autoscale prepare --terraform`, and a move to another cluster needs `vm-autoscale prepare --undo` first",
    "take a snapshot with RAM or hibernate the grown VM only while the agent runs",
];

impl fmt::Display for PlugFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoDriver => "the guest has no working driver for virtio-mem (the module virtio_mem)",
            Self::Offline => {
                "the guest leaves plugged memory offline (qemu-guest-agent with `agent: 1`, or the kernel option \
                 memhp_default_state=online, would bring it online)"
            }
            Self::Stalled => {
                "the guest's driver for virtio-mem has stopped plugging memory (reboot the guest; `dmesg` in it can show the cause)"
            }
            Self::Untested => "the guest has not passed the test of its virtio-mem device yet",
        })
    }
}
