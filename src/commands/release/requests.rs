//! The files that keep the request for a release.
//!
//! A request of another node waits in /etc/pve. The node of the guest moves it to its own disk, where its own requests
//! are too, because /etc/pve takes no write without quorum. If the guest leaves, the request moves back.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::machine::{Place, StoredRelease};
use vm_autoscale_api::{ApiProblem, ProblemCode, ReleaseRequested};
use vm_autoscale_cluster::{self as cluster, Mounted, ReleaseRequest};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{self as host, LoadResult, OnDamage, clock, pools};
use vm_autoscale_model::{Actor, Format, NodeName, VmId};
use vm_autoscale_pve::{Members, VmList};

fn file(layout: &Layout, vm: VmId) -> PathBuf {
    layout.releases_dir().join(format!("{vm}.json"))
}

/// The requests that an earlier process left on the disk. Renames damaged files only if `writes`. Blocks.
pub(crate) fn stored_releases(layout: &Layout, writes: bool) -> BTreeMap<VmId, StoredRelease> {
    let on_damage = OnDamage::for_writer(writes);
    let mut open = BTreeMap::new();
    let directories = layout.with_spare(layout.releases_dir());
    for path in directories.iter().flat_map(|directory| files(directory)) {
        let vm = path.file_stem().and_then(|name| name.to_str()?.parse().ok());
        match (vm, host::load::<StoredRelease>(&path, on_damage)) {
            (Some(vm), Ok(LoadResult::Value(stored))) => {
                open.insert(vm, stored);
            }
            (_, Ok(LoadResult::Missing)) => {}
            (_, Ok(LoadResult::SetAside(aside, why))) => tracing::warn!(
                "{} cannot be used ({why}): it was renamed to {}; run `vm-autoscale release` again",
                path.display(),
                aside.display()
            ),
            (None, Ok(LoadResult::Value(_))) => {
                tracing::warn!("{} is ignored: its name is not a VMID", path.display());
            }
            (_, Err(e)) => tracing::warn!(
                "{} cannot be read ({e}): run `vm-autoscale release` again",
                path.display()
            ),
        }
    }
    open
}

/// The files in `directory`; none if the directory does not exist yet.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Vec::new(),
        Err(e) => {
            tracing::warn!(
                "{} cannot be read ({e}): unfinished releases are not retried",
                directory.display()
            );
            return Vec::new();
        }
    };
    let paths = entries.flatten().map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|e| e == "json")).collect()
}

/// Stores the request on the disk or in its spare, so that the release continues after a restart of the agent.
pub(crate) async fn store(layout: &Layout, vm: VmId, stored: StoredRelease) -> Result<(), String> {
    let file = file(layout, vm);
    let layout = layout.clone();
    let write = move || {
        let written = layout.write_or_spare(file.clone(), |path| host::save(path, &stored));
        written.map(drop).map_err(|e| format!("{} cannot be written: {e}", file.display()))
    };
    let written = pools::LOCAL_RELEASES.run(write).await;
    written.map_err(|e| e.to_string())?
}

/// Removes the request for `vm` from `place`, if it is there.
pub(crate) async fn remove(layout: &Layout, vm: VmId, place: Place) -> Result<(), String> {
    let [file, spare] = layout.with_spare(file(layout, vm));
    let files = Mounted::new(layout.clone());
    let from_disk = move || remove_file(&spare).and(remove_file(&file));
    let from_cluster = move || match cluster::end_release(&files, vm) {
        Err(e) => Err(format!("the release request cannot be removed: {e}")),
        Ok(_) => Ok(()),
    };
    let removed = match place {
        Place::Disk => pools::LOCAL_RELEASES.run(from_disk).await,
        Place::Cluster => pools::SHARED_RELEASES.run(from_cluster).await,
    };
    removed.map_err(|e| e.to_string())?
}

fn remove_file(file: &Path) -> Result<(), String> {
    match host::remove_stored(file, Format::Release) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            Err(format!("{} cannot be removed: {e}", file.display()))
        }
        _ => Ok(()),
    }
}

/// Stores the request to release `vm` for the agent of the VM's node.
pub(crate) async fn send_to_owner(
    layout: Layout,
    vm: VmId,
    by: Actor,
    force: bool,
) -> Result<ReleaseRequested, ApiProblem> {
    let failed = move |why: String| {
        let why = format!("the request to release guest {vm} is not confirmed: {why}");
        ApiProblem::new(ProblemCode::Failed, why)
    };
    let request = ReleaseRequest { by, since: clock::now(), force };
    let write = move || {
        let list = VmList::read(&layout).map_err(|e| failed(e.to_string()))?;
        // A request without a guest would release the next guest with this VMID.
        let Some(guest) = list.get(vm) else {
            let why = format!("there is no VM or container {vm} in this cluster");
            return Err(ApiProblem::new(ProblemCode::NotFound, why));
        };
        let files = Mounted::new(layout);
        cluster::request_release(&files, vm, &request).map_err(|e| failed(e.to_string()))?;
        Ok(ReleaseRequested { vmid: vm, node: guest.node.clone() })
    };
    pools::RELEASE_ORDERS.run(write).await.map_err(|e| failed(e.to_string()))?
}

/// Whether `manage` has opted `vm` in since the `stored` request. That happens on another node, while this one is down.
pub(super) async fn is_outdated(layout: &Layout, vm: VmId, stored: &StoredRelease) -> bool {
    let files = Mounted::new(layout.clone());
    let since = stored.since;
    let read = move || cluster::is_outdated(&files, vm, since);
    pools::SHARED_RELEASES.run(read).await.unwrap_or(false)
}

/// Notes that `manage` has opted `vm` in now, so that no agent carries out an earlier request.
pub(crate) async fn note_managed(layout: &Layout, vm: VmId) {
    let layout = layout.clone();
    let write = move || {
        // On a standalone node, `manage` is refused while a request exists.
        if Members::read(&layout).is_ok_and(|members| members.cluster.is_none()) {
            return Ok(());
        }
        cluster::note_managed(&Mounted::new(layout), vm, clock::now()).map_err(|e| e.to_string())
    };
    let written = pools::RELEASE_ORDERS.run(write).await;
    if let Err(why) = written.unwrap_or_else(|e| Err(e.to_string())) {
        tracing::warn!(
            "guest {vm}: the time of `manage` is not stored ({why}), so a release that waits on another node stays valid"
        );
    }
}

/// Passes a release on to the agent of the node to which the VM has moved. Returns that node if this has succeeded.
pub(super) async fn hand_over(
    layout: &Layout,
    vm: VmId,
    stored: &StoredRelease,
) -> Option<NodeName> {
    let layout = layout.clone();
    let request =
        ReleaseRequest { by: stored.by.clone(), since: stored.since, force: stored.force };
    let write = move || {
        let list = VmList::read(&layout).ok().filter(|list| list.has(vm))?;
        if let Err(why) = cluster::request_release(&Mounted::new(layout), vm, &request) {
            tracing::warn!("guest {vm}: the release could not be handed over to its node: {why}");
            return None;
        }
        Some(list.get(vm)?.node.clone())
    };
    // This fails only after a panic, which was already printed.
    pools::SHARED_RELEASES.run(write).await.ok()?
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_model::Moment;

    #[tokio::test]
    async fn a_release_survives_the_process_and_a_damaged_file_is_set_aside() {
        let dir = tempfile::tempdir().unwrap();
        let (layout, vm) = (Layout::new(dir.path()), "101".parse().unwrap());
        let stored = StoredRelease {
            id: 7,
            by: Actor::Root,
            since: Moment::from_millis(1_800_000_000_000),
            force: true,
        };
        assert!(stored_releases(&layout, true).is_empty());
        store(&layout, vm, stored.clone()).await.unwrap();
        fs::write(layout.releases_dir().join("102.json"), "{").unwrap();
        assert_eq!(stored_releases(&layout, true), [(vm, stored)].into());
        assert!(layout.releases_dir().join("102.json.damaged").exists());
        for _ in 0..2 {
            remove(&layout, vm, Place::Disk).await.unwrap();
        }
        assert!(stored_releases(&layout, true).is_empty());
    }
}
