//! The two lists of pmxcfs: the guests with their nodes (`.vmlist`), and the nodes of the cluster (`.members`). The
//! version counters belong to this node's pmxcfs and restart with it (pmxcfs: status.c). They can only show whether a
//! list has changed since an earlier reading on the same node.
//!
//! Each item is parsed separately, because pmxcfs lists every file `<number>.conf` (memdb.c: path_is_vm_config),
//! including numbers that the tools of Proxmox VE reject. An invalid item is listed separately and does not affect the
//! others.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use vm_autoscale_host::ReadError;
use vm_autoscale_host::file::{LIST_MAX, read_text_up_to};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{GuestKind, NodeName, VmId, sanitize};

/// All guests of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(from = "RawVmList")]
pub struct VmList {
    /// A counter that changes with the list.
    pub version: u64,
    pub guests: BTreeMap<VmId, Guest>,
    /// The invalid entries: their key in the list (cleaned), and the reason.
    pub unreadable: BTreeMap<String, String>,
}

/// The list in the format of pmxcfs. A cluster without guests has no key `ids`.
#[derive(Deserialize)]
struct RawVmList {
    version: u64,
    #[serde(default)]
    ids: BTreeMap<String, Value>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Guest {
    /// The node that owns its configuration.
    pub node: NodeName,
    /// VM or container; `None` for an unknown kind.
    #[serde(rename = "type", deserialize_with = "known_kind")]
    pub kind: Option<GuestKind>,
    /// A counter that changes with every write or move of the guest's configuration.
    pub version: u64,
}

/// Parses the kind of a guest; `None` for an unknown kind.
fn known_kind<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<GuestKind>, D::Error> {
    Ok(match String::deserialize(deserializer)?.as_str() {
        "qemu" => Some(GuestKind::Qemu),
        "lxc" => Some(GuestKind::Lxc),
        _ => None,
    })
}

impl From<RawVmList> for VmList {
    fn from(raw: RawVmList) -> Self {
        let (guests, unreadable) = items(raw.ids);
        Self { version: raw.version, guests, unreadable }
    }
}

/// The length limit of the key and of the reason of an invalid item, in characters.
const KEPT_MAX: usize = 120;

/// Splits a JSON object into the valid items, and the invalid ones with the reason.
fn items<K, V>(raw: BTreeMap<String, Value>) -> (BTreeMap<K, V>, BTreeMap<String, String>)
where
    K: FromStr<Err: std::fmt::Display> + Ord,
    V: DeserializeOwned,
{
    let mut readable = BTreeMap::new();
    let mut unreadable = BTreeMap::new();
    for (key, value) in raw {
        let item = key.parse().map_err(|error: K::Err| error.to_string());
        let item = item.and_then(|key: K| {
            let value = serde_json::from_value(value).map_err(|error| error.to_string())?;
            Ok((key, value))
        });
        match item {
            Ok((key, value)) => {
                readable.insert(key, value);
            }
            Err(why) => {
                unreadable.insert(sanitize(&key, KEPT_MAX), sanitize(&why, KEPT_MAX));
            }
        }
    }
    (readable, unreadable)
}

impl VmList {
    /// Reads `etc/pve/.vmlist`.
    pub fn read(layout: &Layout) -> Result<Self, ReadError> {
        read_json(&layout.vmlist())
    }

    /// The entry of `vm`; `None` if it is missing or invalid.
    pub fn get(&self, vm: VmId) -> Option<&Guest> {
        self.guests.get(&vm)
    }

    /// Whether `vm` has an entry, valid or not.
    pub fn has(&self, vm: VmId) -> bool {
        self.guests.contains_key(&vm) || self.unreadable.contains_key(&vm.to_string())
    }

    /// The VMs, by VMID.
    pub fn vms(&self) -> impl Iterator<Item = (VmId, &Guest)> {
        self.guests
            .iter()
            .filter(|(_, guest)| guest.kind == Some(GuestKind::Qemu))
            .map(|(id, guest)| (*id, guest))
    }

    /// The VMs and the containers, by VMID.
    pub fn valid_guests(&self) -> impl Iterator<Item = (VmId, &Guest)> {
        let known = self.guests.iter().filter(|(_, guest)| guest.kind.is_some());
        known.map(|(id, guest)| (*id, guest))
    }
}

/// The nodes of the cluster, as seen from this node.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "RawMembers")]
pub struct Members {
    pub nodename: NodeName,
    /// The cluster; `None` on a standalone node.
    pub cluster: Option<Cluster>,
    /// The nodes by name; empty on a standalone node.
    pub nodes: BTreeMap<NodeName, Member>,
    /// The invalid entries: their key in the list (cleaned), and the reason.
    pub unreadable: BTreeMap<String, String>,
}

/// The list in the format of pmxcfs.
#[derive(Deserialize)]
struct RawMembers {
    nodename: NodeName,
    #[serde(default)]
    cluster: Option<Cluster>,
    #[serde(default)]
    nodelist: BTreeMap<String, Value>,
}

impl From<RawMembers> for Members {
    fn from(raw: RawMembers) -> Self {
        let (nodes, unreadable) = items(raw.nodelist);
        Self { nodename: raw.nodename, cluster: raw.cluster, nodes, unreadable }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Cluster {
    pub name: String,
    /// 1 while this node is in a partition with quorum, else 0.
    pub quorate: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Member {
    /// 1 while the node's pmxcfs is reachable, else 0.
    pub online: u8,
    #[serde(default)]
    pub ip: Option<String>,
}

impl Members {
    /// Reads `etc/pve/.members`.
    pub fn read(layout: &Layout) -> Result<Self, ReadError> {
        read_json(&layout.members())
    }
}

/// Reads a list that pmxcfs generates. pmxcfs generates a new text on every stat, so a reader can get a mix of two
/// texts (pmxcfs: cfs-plug-func.c). If parsing fails, the function reads the list once more.
fn read_json<T: DeserializeOwned>(path: &std::path::Path) -> Result<T, ReadError> {
    let read = || -> Result<T, ReadError> {
        let text = read_text_up_to(path, LIST_MAX)?;
        serde_json::from_str(&text).map_err(|error| ReadError::content(path, error.to_string()))
    };
    match read() {
        Err(ReadError::Content { .. }) => read(),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_with(file: &str, text: &str) -> (tempfile::TempDir, Layout) {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        std::fs::create_dir_all(layout.pve()).unwrap();
        std::fs::write(layout.pve().join(file), text).unwrap();
        (dir, layout)
    }

    #[test]
    fn a_recorded_list_says_which_node_has_which_vm() {
        let text = include_str!("../../../tests/data/recordings/50-vmlist-with-other-node.txt");
        let (_dir, layout) = node_with(".vmlist", text);
        let list = VmList::read(&layout).unwrap();
        assert_eq!(list.version, 346);
        let there = list.get("201".parse().unwrap()).unwrap();
        assert_eq!((there.node.as_str(), there.version), ("pve2", 343));
        let ids: Vec<u32> = list.vms().map(|(id, _)| id.get()).collect();
        assert_eq!(ids, [101, 102, 103, 104, 201]);
    }

    #[test]
    fn a_cluster_without_guests_is_an_empty_list() {
        let (_dir, layout) = node_with(".vmlist", "{\n\"version\": 1\n}\n");
        assert!(VmList::read(&layout).unwrap().guests.is_empty());
    }

    #[test]
    fn containers_are_guests_but_no_vms_and_other_kinds_are_neither() {
        let text = r#"{"version":3,"ids":{"100":{"node":"a","type":"lxc","version":1},
            "101":{"node":"a","type":"openvz","version":1},"102":{"node":"a","type":"qemu","version":2}}}"#;
        let (_dir, layout) = node_with(".vmlist", text);
        let list = VmList::read(&layout).unwrap();
        assert_eq!(list.guests.len(), 3);
        assert_eq!(list.valid_guests().count(), 2);
        assert_eq!(list.vms().count(), 1);
    }

    #[test]
    fn a_list_cut_short_is_an_error_with_its_path_and_not_an_empty_list() {
        let (_dir, layout) = node_with(".vmlist", "{\"version\": 30, \"ids\": {\"102\": {\"no");
        let error = VmList::read(&layout).unwrap_err();
        assert!(error.to_string().contains("etc/pve/.vmlist"), "{error}");
    }

    #[test]
    fn an_entry_that_cannot_be_read_hides_no_other() {
        let text = r#"{"version":7,"ids":{"99":{"node":"a","type":"qemu","version":1},
            "4000000000":{"node":"a","type":"qemu","version":1},
            "101":{"node":"a","type":"qemu","version":2}, "102":{"node":"a/b","type":"qemu","version":3},
            "103":{"node":"a","type":"qemu"}, "104":7, "105":{"node":"a","type":"new","version":1},
            "x\u001b":{"node":"a","type":"qemu","version":1}}}"#;
        let (_dir, layout) = node_with(".vmlist", text);
        let list = VmList::read(&layout).unwrap();
        let ids: Vec<u32> = list.vms().map(|(id, _)| id.get()).collect();
        assert_eq!(ids, [101]);
        let unreadable: Vec<&str> = list.unreadable.keys().map(String::as_str).collect();
        assert_eq!(unreadable, ["102", "103", "104", "4000000000", "99", "x?"]);
        assert!(list.unreadable["99"].contains("100 to 999999999"));
        let vm = |id: u32| VmId::try_from(id).unwrap();
        assert!(list.has(vm(102)) && list.get(vm(102)).is_none());
        assert!(!list.has(vm(106)));
    }

    #[test]
    fn a_list_of_twenty_thousand_guests_is_read() {
        let one = |n: u32| format!(r#""{n}":{{"node":"node-{n}","type":"qemu","version":{n}}}"#);
        let ids: Vec<String> = (10_000..30_000).map(one).collect();
        let text = format!(r#"{{"version":1,"ids":{{{}}}}}"#, ids.join(","));
        assert!(text.len() > 1 << 20);
        let (_dir, layout) = node_with(".vmlist", &text);
        assert_eq!(VmList::read(&layout).unwrap().vms().count(), 20_000);
    }

    #[test]
    fn a_standalone_node_has_no_cluster_and_a_cluster_says_whether_it_is_quorate() {
        let text = include_str!("../../../tests/data/recordings/samples-base/etc-pve-members.txt");
        let (_dir, layout) = node_with(".members", text);
        let alone = Members::read(&layout).unwrap();
        assert_eq!((alone.nodename.as_str(), alone.cluster), ("vm", None));
        // The format of pmxcfs for a cluster (status.c: cfs_create_memberlist_msg).
        let text = r#"{"nodename": "pve1", "version": 5,
            "cluster": {"name": "c", "version": 3, "nodes": 2, "quorate": 0},
            "nodelist": {"pve1": {"id": 1, "online": 1, "ip": "10.0.0.1"}, "pve2": {"id": 2, "online": 0}}}"#;
        let (_dir, layout) = node_with(".members", text);
        let members = Members::read(&layout).unwrap();
        assert_eq!(members.cluster.map(|cluster| cluster.quorate), Some(0));
        assert_eq!(members.nodes[&"pve2".parse().unwrap()].online, 0);
    }
}
