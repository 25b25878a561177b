//! The volume to which a snapshot with RAM or a hibernation saves a VM.
//!
//! Proxmox VE allocates twice the VM's `memory` and 500 MiB, and knows nothing of virtio-mem (QemuConfig.pm: __snapshot_save_vmstate).

use std::fmt;
use std::time::Duration;

use crate::command;
use crate::error::{CommandError, check};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Mib, VmId};
use vm_autoscale_options::VmConfig;
use vm_autoscale_options::config_file::ConfigLines;

/// The space that Proxmox VE adds for the state of devices.
const DEVICES: Mib = Mib(500);
/// Longer than the time limits of the storage plugins. A killed program could leave a shared storage locked.
const ENLARGES_WITHIN: Duration = Duration::from_secs(120);

/// Enlarges a volume, never shrinks it, and prints its size. Neither `pvesm` nor the API can do that for a volume that is no disk. The last
/// argument of `volume_resize` says that no QEMU has the volume open; otherwise files and RBD images stay as they are.
const ENLARGE: &str = "use strict; use PVE::RPCEnvironment; use PVE::Storage;
my ($volume, $bytes) = @ARGV;
PVE::RPCEnvironment->setup_default_cli_env();
my $storages = PVE::Storage::config();
my $size = sub { scalar(PVE::Storage::volume_size_info($storages, $volume)) or die qq(the size is unknown\\n) };
PVE::Storage::volume_resize($storages, $volume, $bytes, 0) if $size->() < $bytes;
print $size->();";

/// The reason why Proxmox VE saves a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display)]
pub enum SaveKind {
    /// `qm snapshot --vmstate 1`.
    #[strum(to_string = "snapshot with RAM")]
    Snapshot,
    /// `qm suspend --todisk 1`.
    #[strum(to_string = "hibernation")]
    Hibernation,
}

/// The volume of a save that has not ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateVolume {
    pub kind: SaveKind,
    id: String,
    /// The `snaptime`, by which a second attempt with the same name differs from the first.
    began: Option<String>,
    memory: Mib,
}

/// The space for a save. QEMU writes changed pages again and again until the volume is nearly full, then stops the guest and writes the
/// rest, whether it fits or not (pve-qemu: savevm-async.c: process_savevm_co). So no size is enough for a guest that rewrites its memory
/// faster than the storage takes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    pub size: Mib,
    /// The most that may be written while the guest runs: two passes, as for any VM. All its memory still fits behind that.
    pub live: Mib,
}

#[derive(Debug, thiserror::Error)]
pub enum EnlargeError {
    /// The storage library has failed.
    #[error("{}", .0.cause)]
    Failed(#[from] CommandError),
    /// The storage library has reported success.
    #[error("the storage has not changed its size")]
    Unchanged,
}

impl StateVolume {
    /// The growth of which the volume of Proxmox VE still holds two passes.
    pub const HOLDS_GROWTH: Mib = Mib(DEVICES.0 / 2);

    /// The volume of the unfinished save in the configuration `text` of `vm` (AbstractConfig.pm: __snapshot_prepare; RunState.pm:
    /// vm_suspend).
    pub fn find(vm: VmId, text: &str) -> Option<Self> {
        let lines = ConfigLines::new(text);
        let (kind, section) = match lines.active("lock")? {
            "suspending" => (SaveKind::Hibernation, lines),
            "snapshot" => {
                // A killed task leaves its unfinished snapshot behind.
                let unfinished = lines
                    .snapshots()
                    .filter(|(_, section)| section.active("snapstate") == Some("prepare"));
                let newest = unfinished.max_by_key(|(time, _)| time.parse::<u64>().ok())?;
                (SaveKind::Snapshot, newest.1)
            }
            _ => return None,
        };
        let id = section.active("vmstate")?;
        // Users can set `vmstate` to any volume that they may read.
        let name = id.rsplit([':', '/']).next()?;
        name.starts_with(&format!("vm-{vm}-state-")).then(|| Self {
            kind,
            id: id.to_owned(),
            began: section.active("snaptime").map(str::to_owned),
            memory: VmConfig::parse(text).memory,
        })
    }

    /// The space for the save of the VM with this `growth`.
    pub fn space_for(&self, growth: Mib) -> Space {
        let memory = self.memory + growth;
        Space { size: Mib(3 * memory.0) + DEVICES, live: Mib(2 * memory.0) }
    }

    /// Gives the volume at least `size`. QEMU must not have opened it yet.
    pub async fn enlarge(&self, layout: &Layout, size: Mib) -> Result<(), EnlargeError> {
        let args = ["-e", ENLARGE, "--", &self.id, &size.bytes().to_string()].map(str::to_owned);
        let done = check(command::run(&layout.perl(), &args, ENLARGES_WITHIN).await)?;
        // The tools of the storage print their own lines first.
        let bytes = done.stdout.lines().last().and_then(|it| it.parse().ok());
        if bytes.is_some_and(|bytes: u64| bytes >= size.bytes()) {
            Ok(())
        } else {
            Err(EnlargeError::Unchanged)
        }
    }
}

impl fmt::Display for StateVolume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&vm_autoscale_model::sanitize(&self.id, 120))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(text: &str) -> Option<(SaveKind, String)> {
        StateVolume::find("101".parse().unwrap(), text).map(|it| (it.kind, it.id))
    }

    fn section(name: &str, state: &str, time: u32) -> String {
        format!("[{name}]\n{state}\nsnaptime: {time}\nvmstate: zfs:vm-101-state-{name}\n")
    }

    #[test]
    fn a_snapshot_saves_to_the_volume_of_the_newest_unfinished_section() {
        let sections = section("done", "", 2000)
            + &section("new", "snapstate: prepare", 1000)
            + &section("stale", "snapstate: prepare", 999);
        assert_eq!(
            find(&format!("lock: snapshot\n{sections}")),
            Some((SaveKind::Snapshot, "zfs:vm-101-state-new".to_owned()))
        );
        assert_eq!(find(&format!("lock: backup\n{sections}")), None);
        let without_ram = "[plain]\nsnapstate: prepare\nsnaptime: 1001\n";
        assert_eq!(find(&format!("lock: snapshot\n{sections}{without_ram}")), None);
    }

    #[test]
    fn a_hibernation_counts_until_it_has_ended_and_only_with_a_state_volume_of_its_vm() {
        let own = "local:101/vm-101-state-suspend-2027-01-08.raw";
        assert_eq!(
            find(&format!("lock: suspending\nvmstate: {own}\n")),
            Some((SaveKind::Hibernation, own.to_owned()))
        );
        assert_eq!(find(&format!("lock: suspended\nvmstate: {own}\n")), None);
        for other in ["zfs:vm-101-disk-0", "zfs:vm-102-state-a"] {
            assert_eq!(find(&format!("lock: suspending\nvmstate: {other}\n")), None);
        }
    }
}
