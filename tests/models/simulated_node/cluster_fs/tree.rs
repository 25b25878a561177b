//! One state of the file system, and the effect of a change on it (pve-cluster: memdb.c).

use std::collections::BTreeMap;

use super::Change;

/// The largest size of a file (memdb.h: MEMDB_MAX_FILE_SIZE).
const FILE_MAX: usize = 1024 * 1024;
const LOCKS: &str = "priv/lock/";

/// The error of a refused change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Errno {
    Acces,
    Exist,
    NoEnt,
    NotEmpty,
    NotDir,
    IsDir,
    FBig,
}

/// A file or directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// `None` for a directory.
    pub data: Option<Vec<u8>>,
    pub mtime_s: u64,
    /// The node that made the last change.
    pub writer: usize,
    /// The number of the last change.
    pub version: u64,
}

impl Entry {
    fn directory(writer: usize, mtime_s: u64, version: u64) -> Self {
        Self { data: None, mtime_s, writer, version }
    }
}

/// All files and directories by their path.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tree {
    entries: BTreeMap<String, Entry>,
}

/// Whether `path` is a directory that works as a lock.
pub(super) fn is_lock(path: &str) -> bool {
    path.strip_prefix(LOCKS).is_some_and(|name| !name.is_empty() && !name.contains('/'))
}

/// The directories of guests, and their kinds.
const KINDS: [(&str, &str); 2] = [("qemu-server", "qemu"), ("lxc", "lxc")];

/// The guest to whose configuration `path` belongs, with its node and kind (memdb.c: path_contain_vm_config).
fn vm_of(path: &str) -> Option<(u32, &str, &'static str)> {
    let (node, rest) = path.strip_prefix("nodes/")?.split_once('/')?;
    let (directory, file) = rest.split_once('/')?;
    let (_, kind) = KINDS.into_iter().find(|(name, _)| *name == directory)?;
    Some((file.strip_suffix(".conf")?.parse().ok()?, node, kind))
}

fn parent(path: &str) -> Option<&str> {
    path.rsplit_once('/').map(|(parent, _)| parent)
}

impl Tree {
    /// The directories that every cluster has.
    pub fn new(nodes: &[&str]) -> Self {
        let mut tree = Self::default();
        let mut dirs: Vec<String> =
            ["priv", "priv/lock", "nodes", "ha"].map(str::to_owned).to_vec();
        for node in nodes {
            dirs.push(format!("nodes/{node}"));
            dirs.extend(KINDS.map(|(directory, _)| format!("nodes/{node}/{directory}")));
        }
        for dir in dirs {
            tree.entries.insert(dir, Entry::directory(0, 0, 0));
        }
        tree
    }

    pub fn get(&self, path: &str) -> Option<&Entry> {
        self.entries.get(path)
    }

    /// The content of a file as text.
    pub fn text(&self, path: &str) -> Option<String> {
        let data = self.get(path)?.data.as_ref()?;
        Some(String::from_utf8_lossy(data).into_owned())
    }

    pub fn names(&self, directory: &str) -> Vec<String> {
        let prefix = if directory.is_empty() { String::new() } else { format!("{directory}/") };
        let below =
            self.entries.range(prefix.clone()..).take_while(|(path, _)| path.starts_with(&prefix));
        let names = below.filter_map(|(path, _)| path.strip_prefix(&prefix));
        names.filter(|name| !name.is_empty() && !name.contains('/')).map(str::to_owned).collect()
    }

    /// The lock directories.
    pub fn locks(&self) -> impl Iterator<Item = (&String, &Entry)> {
        self.entries
            .range(LOCKS.to_owned()..)
            .take_while(|(path, _)| path.starts_with(LOCKS))
            .filter(|(path, e)| is_lock(path) && e.data.is_none())
    }

    /// Guests with their node, their kind and the version of their configuration.
    pub fn guests(&self) -> impl Iterator<Item = (u32, &str, &str, u64)> {
        self.entries.iter().filter_map(|(path, entry)| {
            let (vm, node, kind) = vm_of(path)?;
            Some((vm, node, kind, entry.version))
        })
    }

    /// Applies a change from `writer`, whose clock shows `stamp_s`.
    pub fn apply(
        &mut self,
        change: &Change,
        writer: usize,
        stamp_s: u64,
        version: u64,
    ) -> Result<(), Errno> {
        match change {
            Change::Create { path } => {
                self.may_appear(path, None)?;
                let entry = Entry { data: Some(Vec::new()), mtime_s: stamp_s, writer, version };
                self.entries.insert(path.clone(), entry);
                Ok(())
            }
            Change::Write { path, offset, data } => {
                self.edit(path, writer, stamp_s, version, |file| {
                    let end = offset + data.len();
                    if end > FILE_MAX {
                        return Err(Errno::FBig);
                    }
                    file.resize(file.len().max(end), 0);
                    file[*offset..end].copy_from_slice(data);
                    Ok(())
                })
            }
            Change::Truncate { path, size } => self.edit(path, writer, stamp_s, version, |file| {
                if *size > FILE_MAX {
                    return Err(Errno::FBig);
                }
                file.resize(*size, 0);
                Ok(())
            }),
            Change::Rename { from, to } => self.rename(from, to, (writer, stamp_s, version)),
            Change::Unlink { path } => match self.entries.get(path) {
                Some(entry) if entry.data.is_some() => {
                    self.entries.remove(path);
                    Ok(())
                }
                Some(_) => Err(Errno::IsDir),
                None => Err(Errno::NoEnt),
            },
            Change::MakeDir { path } => {
                self.may_appear(path, None)?;
                self.entries.insert(path.clone(), Entry::directory(writer, stamp_s, version));
                Ok(())
            }
            Change::RemoveDir { path } => self.remove_dir(path),
            Change::SetTime { path, mtime_s } => {
                let entry = self.entries.get_mut(path).ok_or(Errno::NoEnt)?;
                // Only the node that holds a lock can refresh it, and not with an earlier time (memdb.c: memdb_mtime).
                if is_lock(path) && (entry.writer != writer || *mtime_s < entry.mtime_s) {
                    return Err(Errno::Acces);
                }
                (entry.mtime_s, entry.writer, entry.version) = (*mtime_s, writer, version);
                Ok(())
            }
            Change::Expire { path, version } => match self.entries.get(path) {
                Some(entry) if entry.version == *version => self.remove_dir(path),
                _ => Err(Errno::NoEnt),
            },
        }
    }

    /// Whether a new entry is allowed at `path`. A VM has only one configuration in the whole cluster.
    fn may_appear(&self, path: &str, moving: Option<u32>) -> Result<(), Errno> {
        if self.entries.contains_key(path) {
            return Err(Errno::Exist);
        }
        self.parent_is_there(path)?;
        match vm_of(path) {
            Some((vm, ..)) if moving != Some(vm) && self.guests().any(|guest| guest.0 == vm) => {
                Err(Errno::Exist)
            }
            _ => Ok(()),
        }
    }

    fn parent_is_there(&self, path: &str) -> Result<(), Errno> {
        match parent(path).map(|parent| self.entries.get(parent)) {
            None => Ok(()),
            Some(None) => Err(Errno::NoEnt),
            Some(Some(entry)) if entry.data.is_some() => Err(Errno::NotDir),
            Some(Some(_)) => Ok(()),
        }
    }

    fn edit(
        &mut self,
        path: &str,
        writer: usize,
        stamp_s: u64,
        version: u64,
        edit: impl FnOnce(&mut Vec<u8>) -> Result<(), Errno>,
    ) -> Result<(), Errno> {
        let entry = self.entries.get_mut(path).ok_or(Errno::NoEnt)?;
        edit(entry.data.as_mut().ok_or(Errno::IsDir)?)?;
        (entry.mtime_s, entry.writer, entry.version) = (stamp_s, writer, version);
        Ok(())
    }

    fn rename(
        &mut self,
        from: &str,
        to: &str,
        (writer, stamp_s, version): (usize, u64, u64),
    ) -> Result<(), Errno> {
        let entry = self.entries.get(from).cloned().ok_or(Errno::NoEnt)?;
        if entry.data.is_none() && (is_lock(from) || !self.names(from).is_empty()) {
            return Err(if is_lock(from) { Errno::Acces } else { Errno::NotEmpty });
        }
        if from == to {
            return Ok(());
        }
        self.parent_is_there(to)?;
        match (self.entries.get(to), &entry.data) {
            (Some(target), Some(_)) if target.data.is_none() => return Err(Errno::IsDir),
            (Some(target), None) if target.data.is_some() => return Err(Errno::NotDir),
            (Some(_), None) if !self.names(to).is_empty() => return Err(Errno::NotEmpty),
            (Some(_), _) => {}
            (None, _) => self.may_appear(to, vm_of(from).map(|(vm, ..)| vm))?,
        }
        self.entries.remove(from);
        self.entries.insert(to.to_owned(), Entry { mtime_s: stamp_s, writer, version, ..entry });
        Ok(())
    }

    fn remove_dir(&mut self, path: &str) -> Result<(), Errno> {
        match self.entries.get(path) {
            None => Err(Errno::NoEnt),
            Some(entry) if entry.data.is_some() => Err(Errno::NotDir),
            Some(_) if !self.names(path).is_empty() => Err(Errno::NotEmpty),
            Some(_) => {
                self.entries.remove(path);
                Ok(())
            }
        }
    }
}
