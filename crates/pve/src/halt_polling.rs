//! Reads the time for which KVM has polled for the vCPUs of a VM.
//!
//! When a vCPU halts, its thread spins for up to `halt_poll_ns` before it sleeps (kernel: Documentation/virt/kvm/halt-polling.rst). That
//! counts as CPU time, so a guest that wakes often looks busy: one that was idle for 97 % of the time ran for 82 %
//! (tests/data/recordings/halt-polling.txt).

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use vm_autoscale_host::file::read_counters;
use vm_autoscale_host::paths::Layout;

/// The counters of one VM in debugfs. They are opened for each reading, because an open one keeps KVM from destroying the VM
/// (virt/kvm/kvm_main.c: kvm_debugfs_open).
#[derive(Debug)]
pub struct HaltPolling(PathBuf);

impl HaltPolling {
    /// The counters of the QEMU process `pid`. `None` without KVM or debugfs, and under the lockdown of Secure Boot, which refuses and logs
    /// each attempt (fs/debugfs/file.c: debugfs_locked_down). [QEMU](crate::qmp::Questions::halt_polling) has them then.
    pub fn find(layout: &Layout, pid: u32) -> Option<Self> {
        let kernel = layout.sys().join("kernel");
        if read_counters(&kernel.join("security/lockdown"))
            .is_ok_and(|modes| !modes.contains("[none]"))
        {
            return None;
        }
        // The name is the process ID and the file descriptor of the VM.
        let prefix = format!("{pid}-");
        let mut vms = fs::read_dir(kernel.join("debug/kvm")).ok()?.flatten();
        let own = vms.find(|vm| vm.file_name().to_string_lossy().starts_with(&prefix))?;
        Some(Self(own.path()))
    }

    /// The time that all vCPUs have polled since the start of QEMU, also those that are unplugged by now.
    pub fn read(&self) -> Option<Duration> {
        let read = |name| {
            let nanoseconds = read_counters(&self.0.join(name)).ok()?.trim().parse();
            nanoseconds.ok().map(Duration::from_nanos)
        };
        Some(read("halt_poll_success_ns")? + read("halt_poll_fail_ns")?)
    }
}
