//! The files of /etc/pve that pmxcfs generates (`.vmlist`, `.version`, `.members`, `.rrd`), and the permissions that
//! show whether /etc/pve is writable. VM configurations are plain files, which are checked for changes regularly.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::layout::Layout;
use super::scenario::NodeSpec;

/// Identifies the state of a file without reading it.
type Stamp = (u64, i64, i64, u64);

/// The VM configurations of all nodes at the last check.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    known: BTreeMap<u32, Entry>,
    version: u64,
    counter: u64,
}

#[derive(Debug)]
struct Entry {
    node: String,
    kind: &'static str,
    stamp: Stamp,
    version: u64,
}

impl Registry {
    /// Checks the configuration files. Returns whether `.vmlist` must be written again.
    pub(crate) fn refresh(&mut self, layout: &Layout) -> bool {
        let found = configurations(&layout.path("etc/pve/nodes"));
        let mut changed = self.known.len() != found.len();
        let old = std::mem::take(&mut self.known);
        for (vm, (node, kind, stamp)) in found {
            let before = old.get(&vm).filter(|entry| entry.node == node);
            let version = match before.filter(|entry| entry.stamp == stamp) {
                Some(entry) => entry.version,
                None => {
                    self.counter += 1;
                    self.counter
                }
            };
            changed |= before.is_none_or(|entry| entry.version != version);
            self.known.insert(vm, Entry { node, kind, stamp, version });
        }
        changed |= old.keys().any(|vm| !self.known.contains_key(vm));
        // The first check always counts as a change, also on a node without VMs.
        changed |= self.version == 0;
        self.version += u64::from(changed);
        changed
    }

    /// The text of `.vmlist`.
    pub(crate) fn vmlist(&self) -> String {
        let ids: Vec<String> = self
            .known
            .iter()
            .map(|(vm, entry)| {
                format!(
                    "\"{vm}\": {{ \"node\": \"{}\", \"type\": \"{}\", \"version\": {} }}",
                    entry.node, entry.kind, entry.version
                )
            })
            .collect();
        if ids.is_empty() {
            return format!("{{\n\"version\": {}\n\n}}\n", self.version);
        }
        format!("{{\n\"version\": {},\n\"ids\": {{\n{}}}\n\n}}\n", self.version, ids.join(",\n"))
    }

    /// The text of `.version`, with the counters of the files that the simulator has.
    pub(crate) fn version(&self, node: &str, started_unix_s: u64) -> String {
        format!(
            "{{\n\"starttime\": {started_unix_s},\n\"clinfo\": 0,\n\"vmlist\": {},\n\"corosync.conf\": 1,\n\
             \"storage.cfg\": 1,\n\"datacenter.cfg\": 1,\n\"kvstore\": {{\n\"{node}\": {{\n\"tasklist\": 1}}\n}}\n}}\n",
            self.version
        )
    }

    /// The VMs whose configuration is on `node`.
    pub(crate) fn of_node<'a>(&'a self, node: &'a str) -> impl Iterator<Item = u32> + 'a {
        self.known
            .iter()
            .filter(move |(_, entry)| entry.node == node && entry.kind == "qemu")
            .map(|(vm, _)| *vm)
    }
}

fn configurations(nodes: &Path) -> BTreeMap<u32, (String, &'static str, Stamp)> {
    let mut found = BTreeMap::new();
    for node in entries(nodes) {
        let name = file_name(&node);
        let files = |(dir, kind): (&str, &'static str)| {
            let files = entries(&node.join(dir)).into_iter();
            files.map(move |file| (file, kind)).collect::<Vec<_>>()
        };
        let both = [("qemu-server", "qemu"), ("lxc", "lxc")];
        for (file, kind) in both.into_iter().flat_map(files) {
            let id = file_name(&file);
            let id = id.strip_suffix(".conf").and_then(|id| id.parse().ok());
            // If a file is removed during the check, the next check finds that.
            if let (Some(vm), Ok(meta)) = (id, file.metadata()) {
                let stamp = (meta.ino(), meta.mtime(), meta.mtime_nsec(), meta.len());
                found.insert(vm, (name.clone(), kind, stamp));
            }
        }
    }
    found
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir)
        .map(|list| list.flatten().map(|entry| entry.path()).collect())
        .unwrap_or_default()
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// The text of `.members`. On a standalone node it is short; in a cluster it has the quorum and all `nodes`, each with
/// whether it is online.
pub(crate) fn members(spec: &NodeSpec, nodes: &BTreeMap<String, bool>, quorate: bool) -> String {
    let (node, subnet) = (&spec.name, &spec.subnet);
    let Some(cluster) = &spec.cluster else {
        return format!("{{\n\"nodename\": \"{node}\",\n\"version\": 0\n}}\n");
    };
    // A cluster that lost its quorum while most of its nodes run has a split network.
    let is_cut_off = !quorate && nodes.values().filter(|online| **online).count() * 2 > nodes.len();
    let list: Vec<String> = nodes
        .iter()
        .enumerate()
        .map(|(at, (name, online))| {
            let online = u8::from(*online && (!is_cut_off || name == node));
            format!(
                "  \"{name}\": {{ \"id\": {}, \"online\": {online}, \"ip\": \"{subnet}.{}\"}}",
                at + 1,
                at + 1
            )
        })
        .collect();
    format!(
        "{{\n\"nodename\": \"{node}\",\n\"version\": 3,\n\"cluster\": {{ \"name\": \"{cluster}\", \"version\": 3, \
         \"nodes\": {}, \"quorate\": {} }},\n\"nodelist\": {{\n{}\n  }}\n}}\n",
        nodes.len(),
        u8::from(quorate),
        list.join(",\n")
    )
}

/// Sets the permissions of all files under `dir` as pmxcfs does: without quorum, nothing is writable.
///
/// The permissions apply to a process without the capability to override them, and tests run the agent and the commands
/// in this way. The real pmxcfs also refuses root.
pub fn set_writable(dir: &Path, writable: bool) -> Result<()> {
    let (for_dirs, for_files) = if writable { (0o755, 0o640) } else { (0o555, 0o440) };
    for path in entries(dir) {
        // Temporary files can be renamed or removed at any time.
        let Ok(meta) = path.symlink_metadata() else {
            continue;
        };
        if meta.is_dir() {
            set_writable(&path, writable)?;
        } else if meta.is_file() {
            let set = fs::set_permissions(&path, fs::Permissions::from_mode(for_files));
            set.or_else(|error| match error.kind() {
                ErrorKind::NotFound => Ok(()),
                _ => Err(error),
            })?;
        }
    }
    fs::set_permissions(dir, fs::Permissions::from_mode(for_dirs))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_members_are_those_of_the_recordings() {
        for (name, online, quorate, recorded) in [
            (
                "pve1",
                [true; 3],
                true,
                include_str!("../../../data/recordings/bad-days/cluster-members-quorate.txt"),
            ),
            (
                "pve2",
                [false, true, true],
                true,
                include_str!("../../../data/recordings/bad-days/cluster-members-one-offline.txt"),
            ),
            (
                "pve1",
                [true; 3],
                false,
                include_str!("../../../data/recordings/bad-days/cluster-members-no-quorum.txt"),
            ),
        ] {
            let spec = NodeSpec {
                name: name.to_owned(),
                cluster: Some("lab".to_owned()),
                subnet: "192.0.2".to_owned(),
                ..NodeSpec::default()
            };
            let names = ["pve1", "pve2", "pve3"].map(str::to_owned);
            let ours = members(&spec, &names.into_iter().zip(online).collect(), quorate);
            let without_counter = |text: &str| {
                let lines = text.lines().filter(|line| !line.starts_with("\"version\""));
                Vec::from_iter(lines.map(str::to_owned))
            };
            assert_eq!(without_counter(&ours), without_counter(recorded));
        }
    }
}
