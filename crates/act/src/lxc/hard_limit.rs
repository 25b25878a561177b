//! Keeps the hard limit of a container above its size, so that a fast program is throttled and not killed: see [`ContainerLimits`].
//!
//! Proxmox VE writes the size in the container's file to both limits: with each `pct set --memory`
//! (CGroup.pm: change_memory_limit) and at each start (LXC.pm: update_lxc_config). The agent raises the hard limit again
//! after both. A raw line `lxc.cgroup2.memory.max` would cover only the start, and would outlive the agent in backups.
//! A container without a soft limit is left alone, because nothing else would limit it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{Group, Lxc, check_free_memory};
use crate::Executor;
use crate::guest_lock::lock_guest;
use crate::judge::CommandResult;
use vm_autoscale_model::{
    ContainerLimits, GuestKind, Method, Mib, OutcomeCause, Plan, Snapshot, VmId, VmView, lock,
};
use vm_autoscale_pve::ContainerCgroup;

/// The time for which the end of a release or of the agent waits until a gap is closed.
const CLOSES_WITHIN: Duration = Duration::from_secs(2);
/// The pause between two readings while `pct` runs. At 400 MiB/s, a program gets from the soft to the hard limit in 20 ms.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The containers with a gap.
#[derive(Debug, Clone, Default)]
pub(super) struct Gaps {
    /// See [`vm_autoscale_model::Plan::gaps`].
    planned: Arc<Mutex<BTreeMap<VmId, Mib>>>,
    /// The containers whose gap is not known to be closed. One that has opted out is in no snapshot.
    open: Arc<Mutex<BTreeSet<VmId>>>,
}

impl Gaps {
    fn maximum(&self, vm: VmId) -> Option<Mib> {
        lock(&self.planned).get(&vm).copied()
    }

    /// The `size` of `vm` plus its gap, if it has one.
    pub(super) fn hard_limit(&self, vm: VmId, size: Mib) -> Mib {
        ContainerLimits::with_gap(size, self.maximum(vm))
    }
}

impl Lxc {
    /// Runs `pct`, which sets the memory of `vm` to `size`, and keeps the hard limit at `hard`. If the
    /// container outgrows `size` first, `pct` is stopped, because its write would kill a process.
    pub(super) async fn keeping_hard_limit(
        &self,
        vm: VmId,
        (size, hard): (Mib, Mib),
        pct: impl Future<Output = CommandResult>,
    ) -> CommandResult {
        let group = self.group(vm);
        if size >= hard || !group.has_soft_limit().await {
            return pct.await;
        }
        let is_outgrown = || async {
            group.memory().await.is_ok_and(|now| check_free_memory(&now, size).is_err())
        };
        if is_outgrown().await {
            return CommandResult::Declined(OutcomeCause::Overtaken);
        }
        let floor = self.pct.floors.hold(vm);
        let follow = async {
            // After this, a hard limit of `size` shows that `pct` has written it.
            raise_hard_limit(&group, size, hard).await;
            while !raise_hard_limit(&group, size, hard).await {
                if is_outgrown().await {
                    floor.enforced.send_modify(|least| *least = (size + Mib(1)).max(*least));
                }
                sleep(POLL_INTERVAL).await;
            }
            std::future::pending().await
        };
        let ran = tokio::select! {
            ran = pct => ran,
            never = follow => never,
        };
        raise_hard_limit(&group, size, hard).await;
        ran
    }
}

impl Executor {
    /// Gives the containers the hard limits of `plan`. A start, a migration or an admin can have left others. A paused agent only
    /// closes gaps. Does not wait.
    pub fn keep_hard_limits(&self, snapshot: &Snapshot, plan: &Plan) {
        let gaps = &self.lxc.gaps;
        let planned = &plan.gaps;
        lock(&gaps.planned).clone_from(planned);
        let mut due = BTreeSet::new();
        for vm in snapshot.vms.values() {
            let Some(limits) = limits_of(vm) else {
                continue;
            };
            let next = limits.next_hard_limit(planned.get(&vm.id).copied());
            if next.is_some_and(|next| next < limits.hard || snapshot.cluster.pause.is_none()) {
                due.insert(vm.id);
            }
        }
        let mut open = lock(&gaps.open);
        open.extend(planned.keys());
        due.extend(open.iter().filter(|vm| !snapshot.vms.contains_key(vm)));
        drop(open);

        // A change of the size sets the hard limit itself.
        let resized = plan.changes.iter().filter(|change| change.method == Method::Limit);
        for vm in &due - &resized.map(|change| change.vm).collect() {
            let executor = self.clone();
            tokio::spawn(async move { executor.keep_hard_limit(vm, Duration::ZERO).await });
        }
    }

    /// Closes all gaps, because no container grows while the agent is stopped.
    pub async fn close_gaps(&self) {
        let mut closing = JoinSet::new();
        for vm in lock(&self.lxc.gaps.open).iter().copied() {
            let executor = self.clone();
            closing.spawn(async move { executor.close_gap(vm).await });
        }
        closing.join_all().await;
    }

    /// Closes the gap of the container `vm`, unless its programs use that memory.
    pub(crate) async fn close_gap(&self, vm: VmId) {
        lock(&self.lxc.gaps.planned).remove(&vm);
        // A running agent tries again at each tick.
        let _ = timeout(CLOSES_WITHIN, self.keep_hard_limit(vm, CLOSES_WITHIN)).await;
    }

    /// Waits at most `wait` for the container's lock. Returns `None` if the next tick must try again.
    async fn keep_hard_limit(&self, vm: VmId, wait: Duration) -> Option<()> {
        let group = self.lxc.group(vm);
        let gaps = &self.lxc.gaps;
        let has_soft_limit = group.read(ContainerCgroup::has_soft_limit).await;
        if has_soft_limit.or_else(|e| if e.is_missing() { Ok(false) } else { Err(e) }).ok()? {
            self.set_hard_limit(vm, wait).await?;
        }
        if gaps.maximum(vm).is_none() {
            lock(&gaps.open).remove(&vm);
        }
        Some(())
    }

    async fn set_hard_limit(&self, vm: VmId, wait: Duration) -> Option<()> {
        // The limits can be an admin's new size. The file has it when their `pct` releases the lock.
        let _lock = lock_guest(&self.layout, GuestKind::Lxc, vm, wait).await.ok()?;
        let config = self.lxc.pct.config(vm).await.ok()?;
        if config.container?.has_raw_memory_limit() {
            return Some(());
        }
        let facts = self.facts(vm).await.ok()?;

        // No scale-up may come between the reading and the write.
        let floor = self.lxc.pct.floors.hold(vm);
        let _target = floor.target.lock().await;
        if self.setting_memory().contains(&vm) {
            return None;
        }
        let group = self.lxc.group(vm);
        let (size, hard) = group.read(ContainerCgroup::limits).await.ok()??;
        let limits = ContainerLimits {
            size,
            hard,
            in_file: config.memory,
            configured: facts.map_or(config.memory, |facts| facts.baseline.own.memory),
        };
        let set = |limit| move |files: &ContainerCgroup| files.set_hard_limit(limit);
        match limits.next_hard_limit(self.lxc.gaps.maximum(vm)) {
            None => Some(()),
            Some(to) if to > hard => group.raise(set(to)).await.ok(),
            Some(to) => {
                check_free_memory(&group.memory().await.ok()?, to).ok()?;
                group.lower(set(to), set(hard)).await.ok()
            }
        }
    }
}

/// The limits of `vm`, if it is a container with a soft limit whose memory the agent can change.
fn limits_of(vm: &VmView) -> Option<ContainerLimits> {
    vm.can.container.get(&Method::Limit).filter(|can| can.obstacle().is_none())?;
    Some(ContainerLimits {
        size: vm.memory.total.get()?,
        hard: vm.container.as_ref()?.hard_limit?,
        in_file: vm.memory.configured,
        configured: vm.configured_options.memory,
    })
}

/// Sets the hard limit to `to` if it is `from`. Returns whether it did.
async fn raise_hard_limit(group: &Group, from: Mib, to: Mib) -> bool {
    group.hard_limit().await == Some(from)
        && group.raise(move |files| files.set_hard_limit(to)).await.is_ok()
}
