//! The nodes that have the disks, devices and snippets of a guest (`storage.cfg`, `replication.cfg`, `mapping/*.cfg`).

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use vm_autoscale_host::ReadError;
use vm_autoscale_host::file::read_text;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::failover::{Hookscript, LocalResource};
use vm_autoscale_model::{NodeName, VmId};
use vm_autoscale_pve::sections::{LOCAL, Section, is_true, property, sections};

use vm_autoscale_options::config_file::ConfigLines;

/// The types that are shared without the option `shared` (pve-storage: Plugin.pm: @SHARED_STORAGE).
const SHARED: [&str; 10] =
    ["glusterfs", "iscsi", "nfs", "cifs", "rbd", "cephfs", "iscsidirect", "zfs", "drbd", "pbs"];
/// The types that are local without that option. Any other one comes from a plugin of a third party.
const NOT_SHARED: [&str; 5] = ["dir", "btrfs", "lvm", "lvmthin", "zfspool"];
/// The options that name a volume, without their numbers.
const DISKS: [&str; 8] = ["ide", "sata", "scsi", "virtio", "efidisk", "tpmstate", "rootfs", "mp"];
/// The options that can name a resource mapping, each with the file of these mappings.
const MAPPINGS: [(&str, &str); 3] = [
    ("hostpci", "mapping/pci.cfg"),
    ("usb", "mapping/usb.cfg"),
    ("virtiofs", "mapping/directory.cfg"),
];

type Nodes = BTreeSet<NodeName>;

/// The storages, replication jobs and resource mappings of a cluster.
#[derive(Debug, Default)]
pub(crate) struct Resources {
    nodes: usize,
    storages: BTreeMap<String, Storage>,
    replicas: BTreeMap<VmId, Nodes>,
    /// By option and name.
    mappings: BTreeMap<(String, String), Nodes>,
}

#[derive(Debug)]
struct Storage {
    nodes: Nodes,
    is_shared: bool,
    has_unknown_type: bool,
    can_replicate: bool,
    /// The directory of its snippets, relative to the root.
    snippets: PathBuf,
}

impl Storage {
    fn new(section: &Section<'_>, all: &Nodes) -> Self {
        let named = Nodes::from_iter(section.list("nodes").filter_map(|it| it.parse().ok()));
        let snippets = property(section.get("content-dirs"), "snippets").unwrap_or("snippets");
        let [path, snippets] = [section.get("path"), snippets].map(|it| it.trim_start_matches('/'));
        Self {
            nodes: if section.is_set("disable") {
                Nodes::new()
            } else if named.is_empty() {
                all.clone()
            } else {
                &named & all
            },
            is_shared: SHARED.contains(&section.kind) || section.is_set("shared"),
            has_unknown_type: !SHARED.contains(&section.kind)
                && !NOT_SHARED.contains(&section.kind),
            can_replicate: section.kind == "zfspool",
            snippets: Path::new(path).join(snippets),
        }
    }
}

impl Resources {
    /// Reads the files of a cluster of `nodes`. Blocks while /etc/pve blocks.
    pub(crate) fn read(layout: &Layout, nodes: &Nodes) -> Result<Self, ReadError> {
        let read = |name| vm_autoscale_pve::sections::read_optional(layout, name);
        let mut all = Self { nodes: nodes.len(), ..Self::default() };
        for storage in sections(&format!("{LOCAL}{}", read("storage.cfg")?)) {
            all.storages.insert(storage.name.to_owned(), Storage::new(&storage, nodes));
        }
        for job in sections(&read("replication.cfg")?) {
            let guest = job.name.split('-').next().and_then(|it| it.parse().ok());
            if !job.is_set("disable")
                && job.get("remove_job").is_empty()
                && let Some(guest) = guest
            {
                // After a recovery, the source becomes the target (ReplicationState.pm: job_status).
                let ends = ["source", "target"].map(|key| job.get(key).parse::<NodeName>());
                all.replicas.entry(guest).or_default().extend(ends.into_iter().flatten());
            }
        }
        for (option, file) in MAPPINGS {
            for mapping in sections(&read(file)?) {
                let entries = mapping.options.iter().filter(|(key, _)| *key == "map");
                let named = Nodes::from_iter(
                    entries.filter_map(|(_, it)| property(it, "node")?.parse().ok()),
                );
                all.mappings.insert((option.to_owned(), mapping.name.to_owned()), &named & nodes);
            }
        }
        Ok(all)
    }

    /// What the next start of `guest` needs and not every node has, each with the other nodes that have it.
    pub(crate) fn of_guest(
        &self,
        guest: VmId,
        config: &ConfigLines,
    ) -> Vec<(LocalResource, Nodes)> {
        let needed = config.options().filter_map(|option| {
            let value = || config.at_next_start(option);
            Some(match option.trim_end_matches(|it: char| it.is_ascii_digit()) {
                kind if DISKS.contains(&kind) => {
                    (LocalResource::Disk, self.with_disk(guest, value()?)?)
                }
                kind @ ("hostpci" | "usb" | "virtiofs" | "serial" | "parallel") => {
                    (LocalResource::Device, self.with_device(kind, value()?)?)
                }

                _ => return None,
            })
        });
        let snippets = snippets(config).into_iter();
        let snippets = snippets.filter_map(|(resource, volume)| {
            Some((resource, self.storage_of(volume)?.nodes.clone()))
        });
        needed.chain(snippets).filter(|(_, nodes)| nodes.len() < self.nodes).collect()
    }

    /// Whether a disk in `config` is a path, or is on a type of storage that this version does not know.
    pub(crate) fn has_unchecked_disk(&self, config: &ConfigLines) -> bool {
        let options = config.options().filter(|option| {
            DISKS.contains(&option.trim_end_matches(|it: char| it.is_ascii_digit()))
        });
        let mut volumes =
            options.filter_map(|option| unshared_volume(config.at_next_start(option)?));
        volumes.any(|volume| self.is_unchecked(volume))
    }

    fn is_unchecked(&self, volume: &str) -> bool {
        volume.starts_with('/')
            || self.storage_of(volume).is_some_and(|it| it.has_unknown_type && !it.is_shared)
    }

    /// The nodes on which the storage of `volume` is enabled; `None` if it is not configured.
    fn nodes_of(&self, volume: &str) -> Option<&Nodes> {
        Some(&self.storage_of(volume)?.nodes)
    }

    fn storage_of(&self, volume: &str) -> Option<&Storage> {
        self.storages.get(volume.split_once(':')?.0)
    }

    /// The nodes that have a disk; `None` if it limits nothing, or cannot be checked.
    fn with_disk(&self, guest: VmId, disk: &str) -> Option<Nodes> {
        let volume = unshared_volume(disk)?;
        if self.is_unchecked(volume) {
            return self.nodes_of(volume).cloned();
        }
        let Some(storage) = self.storage_of(volume) else {
            // The node's CD drive, or a storage that was removed. If none is configured, there is nothing to compare.
            return (!volume.contains(':') || self.storages.len() > 1).then(Nodes::new);
        };
        // Each start creates a missing cloud-init disk (qemu-server: Cloudinit.pm: commit_cloudinit_disk).
        if storage.is_shared || volume.contains(&format!("vm-{guest}-cloudinit")) {
            return Some(storage.nodes.clone());
        }
        let is_replicated =
            storage.can_replicate && property(disk, "replicate").is_none_or(is_true);
        let replicas = if is_replicated { self.replicas.get(&guest) } else { None };
        Some(replicas.map(|it| it & &storage.nodes).unwrap_or_default())
    }

    /// The same for a device (qemu-server: check_local_resources). A start does not check a USB device without a mapping
    /// (USB.pm: parse_usb_device).
    fn with_device(&self, kind: &str, device: &str) -> Option<Nodes> {
        let mapping = match kind {
            "virtiofs" => main_property(device, "dirid"),
            _ => property(device, "mapping"),
        };
        match mapping.map(|name| (kind.to_owned(), name.to_owned())) {
            Some(key) => Some(self.mappings.get(&key).cloned().unwrap_or_default()),
            None => (kind != "usb" && device != "socket").then(Nodes::new),
        }
    }

    /// The snippet `volume`, if it is on a shared storage. A read there can hang, so its name must tell what it does.
    pub(crate) fn shared_snippet(&self, volume: &str) -> Option<Hookscript> {
        self.storage_of(volume)?.is_shared.then(|| purpose(volume))
    }

    /// The snippet `volume` on this node, if it is on a local storage. A hookscript must be executable (GuestHelpers.pm: check_hookscript).
    /// Blocks.
    pub(crate) fn local_snippet(
        &self,
        layout: &Layout,
        resource: LocalResource,
        volume: &str,
    ) -> Option<Hookscript> {
        let storage = self.storage_of(volume).filter(|it| !it.is_shared)?;
        let path = layout.root().join(&storage.snippets).join(volume.rsplit_once('/')?.1);
        let is_script = resource == LocalResource::Hookscript;
        let exists = path
            .metadata()
            .is_ok_and(|it| it.is_file() && (!is_script || it.permissions().mode() & 0o111 != 0));
        Some(match purpose(volume) {
            _ if !exists => Hookscript::Missing,
            _ if !is_script => Hookscript::Other,
            Hookscript::Other => purpose(&read_text(&path).unwrap_or_default()),
            by_name => by_name,
        })
    }
}

/// The volumes of the hookscript and of `cicustom`. Each start reads all of them (qemu-server: Cloudinit.pm: get_custom_cloudinit_files).
pub(crate) fn snippets(config: &ConfigLines) -> Vec<(LocalResource, &str)> {
    let script =
        config.at_next_start("hookscript").map(|volume| (LocalResource::Hookscript, volume));
    let custom = config.at_next_start("cicustom").unwrap_or_default().split(',');
    let custom =
        custom.filter_map(|file| Some((LocalResource::CloudInitFile, file.split_once('=')?.1)));
    script.into_iter().chain(custom).collect()
}

/// The volume of `disk`, unless it has none or is marked as shared.
fn unshared_volume(disk: &str) -> Option<&str> {
    let volume = main_property(disk, "file").or(property(disk, "volume"))?;
    (volume != "none" && !property(disk, "shared").is_some_and(is_true)).then_some(volume)
}

/// What a hookscript with this name or text does.
fn purpose(text: &str) -> Hookscript {
    let mut code = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    if code.any(|line| line.contains("make-room")) {
        Hookscript::MakesRoom
    } else {
        Hookscript::Other
    }
}

/// The property `key`, whose name can be left out.
fn main_property<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    property(text, key).or(text.split(',').find(|it| !it.contains('=')))
}
