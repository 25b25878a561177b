//! Containers: changes sizes with `pct set` and reads them back from the control group.
//!
//! A scale-up of memory needs no `pct`: the agent raises the limits in the control group, and then `memory` in the file. `pct`
//! would write its size to the control group seconds later, when the container can already need more.
//!
//! If a container gets less memory than it needs, the kernel kills its processes, while `pct set` reports success. So a
//! shrink sets the soft limit first: under it the kernel only frees the memory that it can reclaim. `pct set`
//! follows, and the [hard limit](hard_limit) stays at least at the configured size. The agent watches the container after
//! each of the two steps and reverts the shrink at the first sign of harm.

mod group;
mod hard_limit;
mod lowered;
mod turns;

use std::io;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{clock, pools};
use vm_autoscale_methods::SHRINK_FRACTION;
use vm_autoscale_model::{
    Amount, Change, Cores, GuestKind, Method, Mib, Outcome, OutcomeCause, Reading, Reason, Source,
    VmId, is_little_available,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::container::{ContainerMemory, USED_CACHE};
use vm_autoscale_pve::{ContainerCgroup, ReadError};

use super::actuator::Actuator;
use super::guest::GuestReaction;
use super::guest_lock::{LOCK_TIMEOUT, lock_guest};
use super::judge::CommandResult;
use super::methods;
use super::setter::Setter;
pub(super) use group::Group;
use hard_limit::Gaps;
use lowered::restore_soft_limit;
use turns::MemoryTurns;

/// The time for which a container is watched after each of the two steps of a shrink. The kernel's OOM killer acts
/// within a second (measured).
const WATCH: Duration = Duration::from_secs(2);
/// The pause between two readings during [`WATCH`].
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The shrink harms the container if its processes wait for memory for longer than this during [`WATCH`].
const STALLED: Duration = Duration::from_millis(100);
/// The memory that a shrink must leave beside the memory that the kernel cannot reclaim. The value is an estimate
/// for the start of a small program. Without it, the kernel killed a process in one run of
/// `tests/suites/real_guests/containers.rs`, in which some shrinks left only 1 MiB.
const LEAST_FREE: Mib = Mib(8);

const NO_LIMIT: &str = "the container runs without a memory limit";

/// The time in which pvestatd moves a container to its CPUs: twice its interval of 10 s.
const REBALANCED: Duration = Duration::from_secs(20);

/// What a shrink does with a page cache that the container uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UsedCache {
    /// Reading it again is harm, which reverts the shrink.
    Stays,
    /// It is above the configured size, and the agent takes it back.
    Goes,
}

/// Changes the methods of containers.
#[derive(Debug, Clone)]
pub(super) struct Lxc {
    layout: Layout,
    pct: Setter,
    pub(super) turns: MemoryTurns,
    gaps: Gaps,
}

impl Lxc {
    /// The containers under `layout`, changed by `pct`.
    pub(super) fn new(layout: Layout, pct: Setter) -> Self {
        Self { layout, pct, turns: MemoryTurns::default(), gaps: Gaps::default() }
    }

    fn group(&self, vm: VmId) -> Group {
        Group::new(&self.layout, vm)
    }

    /// The configured memory of `vm`; zero if it is unknown, in which case `pct` is not started either.
    async fn configured(&self, vm: VmId) -> Mib {
        let own = self.pct.configured_options(vm).await.ok().flatten();
        own.map_or(Mib::ZERO, |own| own.memory)
    }

    /// Raises `memory` in the file of `vm` to the `size` that the running container has. Waits at most `wait` for its lock.
    pub(super) async fn write_memory(
        &self,
        vm: VmId,
        size: Mib,
        wait: Duration,
    ) -> Result<(), OutcomeCause> {
        let lock = lock_guest(&self.layout, GuestKind::Lxc, vm, wait).await?;
        // An admin or a restart can have set less before the agent got the lock.
        if self.group(vm).memory_limit().await.ok().flatten() < Some(size) {
            return Ok(());
        }
        self.pct.raise_memory(vm, size, lock).await
    }

    /// Gives the running container `size` and its gap, unless it has more.
    async fn raise_limits(&self, vm: VmId, size: Mib) -> io::Result<()> {
        self.group(vm).raise_limits(size, self.gaps.hard_limit(vm, size)).await
    }

    /// Sets the memory with `pct`, and keeps the hard limit at `hard` if that is more.
    async fn set_memory(&self, vm: VmId, size: Mib, hard: Mib) -> CommandResult {
        let memory = [("memory", size.0.to_string())];
        // `pct` would change nothing, but could fail.
        if self.pct.has_options(vm, &memory).await == Ok(true) {
            return CommandResult::Returned;
        }
        let set = async { CommandResult::from_set(self.pct.set(vm, &memory).await) };
        self.keeping_hard_limit(vm, (size, hard), Box::pin(set)).await
    }

    /// Increases the memory for a command: first in the kernel, at once, and then with `pct`, which needs a second to start.
    async fn grow(&self, vm: VmId, to: Mib, configured: Mib) -> CommandResult {
        let group = self.group(vm);
        if group.has_more_than(to).await {
            return CommandResult::NothingSet(OutcomeCause::Edited);
        }
        if let Err(e) = group.raise_limits(to, to).await {
            tracing::debug!("CT {vm}: {e}; the agent falls back to `pct set`");
        }
        self.set_memory(vm, to, configured).await
    }

    /// Makes one step towards the configured memory. Returns `None` if more steps must follow. Unused memory goes in one
    /// step, and the rest in small steps. Each step is watched: one that harms the container is reverted, and ends the release.
    pub(super) async fn restore_memory(&self, vm: VmId, to: Mib) -> Option<CommandResult> {
        let _turn = match self.turns.wait(vm).await {
            Ok(turn) => turn,
            Err(why) => return Some(CommandResult::NothingSet(why)),
        };
        let has = match self.group(vm).memory_limit().await {
            Ok(Some(has)) if has > to => has,
            Ok(Some(_)) => return Some(self.grow(vm, to, to).await),
            Err(e) if !e.is_missing() => return Some(unreadable(&e)),
            // The container does not run, or runs without a limit.
            _ => return Some(self.set_memory(vm, to, to).await),
        };
        let step = Mib::from_f64(has.as_f64() * SHRINK_FRACTION).max(Mib(1));
        let filled = match self.group(vm).memory().await {
            Ok(memory) => Mib::from_bytes(memory.current),
            Err(e) => return Some(unreadable(&e)),
        };
        let next = has.saturating_sub(step).min(filled + step).max(to);
        let ran = self.shrink(vm, has, &[], next, to, UsedCache::Stays).await;
        if ran != CommandResult::Returned || next == to {
            return Some(ran);
        }
        let is_lower =
            matches!(self.group(vm).memory_limit().await, Ok(Some(limit)) if limit < has);
        let kept = || CommandResult::Failed(OutcomeCause::LimitKept(has));
        (!is_lower).then(kept)
    }

    /// Sets the memory to any size, or leaves it as it is. Only the soft limit goes down in small steps, so the
    /// configuration has no other value in between.
    pub(super) async fn resize_memory(&self, vm: VmId, to: Mib) -> CommandResult {
        let _turn = match self.turns.wait(vm).await {
            Ok(turn) => turn,
            Err(why) => return CommandResult::NothingSet(why),
        };
        let group = self.group(vm);
        let has = match group.memory_limit().await {
            Ok(Some(has)) if has > to => has,
            Ok(Some(_)) => return self.grow(vm, to, to).await,
            // No shrink can be watched or reverted.
            Ok(None) => return CommandResult::NothingSet(NO_LIMIT.to_owned().into()),
            Err(e) if e.is_missing() => return self.set_memory(vm, to, to).await,
            Err(e) => return unreadable(&e),
        };
        let filled = match group.memory().await {
            Ok(memory) => Mib::from_bytes(memory.current),
            Err(e) => return unreadable(&e),
        };
        let lower = |size: &Mib| Some(Mib((size.as_f64() * (1.0 - SHRINK_FRACTION)) as u64));
        let steps = std::iter::successors(lower(&filled), lower).take_while(|size| *size > to);
        self.shrink(vm, has, &steps.collect::<Vec<_>>(), to, to, UsedCache::Stays).await
    }

    /// Shrinks the soft limit, by way of the sizes `through`, and then runs `pct`. Reverts both at the first sign of harm.
    /// `configured` is the configured size after the shrink.
    async fn shrink(
        &self,
        vm: VmId,
        from: Mib,
        through: &[Mib],
        to: Mib,
        configured: Mib,
        cache: UsedCache,
    ) -> CommandResult {
        let group = self.group(vm);
        let had_soft_limit = match group.read(ContainerCgroup::has_soft_limit).await {
            Ok(had) => had,
            Err(e) => return unreadable(&e),
        };
        let lxc = self.clone();
        // A shrink that waited for a hanging disk would be outdated.
        let noted = pools::LOWERED_NOTES
            .run(move || lxc.note_lowered(vm, had_soft_limit, from.max(configured)))
            .await;
        if let Err(e) = noted.map_err(io::Error::other).flatten() {
            let path = self.layout.lowered_dir();
            return CommandResult::Failed(OutcomeCause::NoteNotWritten(path, e.to_string()));
        }
        let restore =
            move |files: &ContainerCgroup| restore_soft_limit(files, had_soft_limit, Some(from));
        let lowered = async {
            let hard = group.hard_limit().await;
            for size in through.iter().chain([&to]) {
                try_soft_limit(&group, *size, cache, restore).await?;
            }
            // An admin, or a return of memory, can have set another size while the soft limit was watched.
            match group.memory_limit().await.map_err(|e| unreadable(&e))? {
                _ if group.hard_limit().await != hard => {
                    Err(CommandResult::NothingSet(OutcomeCause::Edited))
                }
                Some(size) if size == to => Ok(()),
                _ => Err(CommandResult::NothingSet(OutcomeCause::Overtaken)),
            }
        };
        let kept = if had_soft_limit { self.gaps.hard_limit(vm, to).max(configured) } else { to };
        let ran = match lowered.await {
            Ok(()) => self.set_watched(vm, &group, (from, to), kept, cache).await,
            Err(ran) => ran,
        };
        let restored = match ran {
            CommandResult::Returned if had_soft_limit => Ok(()),
            _ => group.raise(restore).await,
        };
        match restored {
            Ok(()) => {
                let lxc = self.clone();
                // A note that stays does no harm.
                let _ = pools::LOWERED_NOTES.run(move || lxc.forget_lowered(vm)).await;
            }
            Err(e) => {
                tracing::warn!("CT {vm}: the agent cannot restore the soft memory limit: {e}")
            }
        }
        ran
    }

    /// Sets the new size with `pct`, and restores the previous size if the new one harms the container. `kept` is the hard
    /// limit for the new size.
    async fn set_watched(
        &self,
        vm: VmId,
        group: &Group,
        (from, to): (Mib, Mib),
        kept: Mib,
        cache: UsedCache,
    ) -> CommandResult {
        let before = match group.memory().await {
            Ok(before) => before,
            Err(e) => return unreadable(&e),
        };
        let hard = group.hard_limit().await;
        let ran = self.set_memory(vm, to, kept).await;
        if ran != CommandResult::Returned {
            // A failed `pct` may already have changed the kernel's limit, which it sets before the configuration.
            let is_admins = matches!(group.memory_limit().await, Ok(Some(has)) if has != to);
            if !is_admins && let Err(e) = self.raise_limits(vm, from).await {
                tracing::warn!("CT {vm}: the agent cannot restore the memory limit of {from}: {e}");
            }
            return match ran {
                // The container had the lower soft limit and needed more, so the next shrink must wait.
                CommandResult::Declined(why @ OutcomeCause::Overtaken) => {
                    CommandResult::Undone(why)
                }
                ran => ran,
            };
        }
        // `pct` does not set the kernel's limit if the configuration already had this size.
        let limits = |size| move |files: &ContainerCgroup| files.set_hard_limit(size);
        if let Some(hard) = hard.filter(|hard| *hard > kept)
            && group.hard_limit().await == Some(hard)
            && let Err(e) = group.lower(limits(kept), limits(hard)).await
        {
            // A write that ends late is reverted by its thread, so the configuration must not keep the new size.
            let why = OutcomeCause::LimitNotSet(e.to_string());
            return CommandResult::Failed(self.undo_shrink(vm, group, from, kept, why).await);
        }
        let why = match watch(group, &before, to, cache).await {
            Ok(()) => return CommandResult::Returned,
            Err(CommandResult::Undone(why)) => why,
            Err(CommandResult::Failed(e)) => OutcomeCause::NotWatched(Box::new(e)),
            Err(stopped) => return stopped,
        };
        CommandResult::Undone(self.undo_shrink(vm, group, from, kept, why).await)
    }

    /// Restores the previous memory, unless an admin gave more. Returns `why`, with the errors of the restoration.
    async fn undo_shrink(
        &self,
        vm: VmId,
        group: &Group,
        from: Mib,
        kept: Mib,
        why: OutcomeCause,
    ) -> OutcomeCause {
        // Where Proxmox VE sets no soft limit, only the hard limit shows an admin's size.
        if group.has_more_than(from).await || group.hard_limit().await > Some(from.max(kept)) {
            return why.followed_by(OutcomeCause::Edited);
        }
        let mut result = match self.raise_limits(vm, from).await {
            Ok(()) => why,
            Err(e) => why.followed_by(OutcomeCause::PreviousLimitRejected(e.to_string())),
        };
        if let Err(e) = self.write_memory(vm, from, LOCK_TIMEOUT).await {
            result = result.followed_by(OutcomeCause::NotRestored {
                vm,
                memory: from,
                why: Box::new(e),
            });
        }
        result
    }
}

/// The result if a container's control group cannot be read: the container has stopped, or the kernel reported an
/// error.
fn unreadable(error: &ReadError) -> CommandResult {
    if error.is_missing() {
        CommandResult::Declined(OutcomeCause::ContainerStopped)
    } else {
        CommandResult::Failed(OutcomeCause::from_error(error))
    }
}

/// Sets the soft limit to `to` and watches the container. `restore` reverts a write that ends too late. The error is the
/// result of the shrink.
async fn try_soft_limit(
    group: &Group,
    to: Mib,
    cache: UsedCache,
    restore: impl FnOnce(&ContainerCgroup) -> io::Result<()> + Send + 'static,
) -> Result<(), CommandResult> {
    let before = group.memory().await.map_err(|e| unreadable(&e))?;
    let write = move |files: &ContainerCgroup| files.set_soft_limit(to);
    let set = group.lower(write, restore).await;
    set.map_err(|e| CommandResult::Failed(OutcomeCause::SoftLimitNotSet(e.to_string())))?;
    watch(group, &before, to, cache).await?;
    check_free_memory(&group.memory().await.map_err(|e| unreadable(&e))?, to)
}

/// Refuses a hard `limit` that leaves the container no capacity for another process.
fn check_free_memory(memory: &ContainerMemory, limit: Mib) -> Result<(), CommandResult> {
    let occupied = memory.occupied();
    if occupied + LEAST_FREE > limit {
        return Err(CommandResult::Undone(OutcomeCause::MemoryInUse(occupied)));
    }
    Ok(())
}

/// Watches a container with the new `limit`. The error is [`CommandResult::Undone`] if the container needs more.
async fn watch(
    group: &Group,
    before: &ContainerMemory,
    limit: Mib,
    cache: UsedCache,
) -> Result<(), CommandResult> {
    let deadline = Instant::now() + WATCH;
    loop {
        let now = group.memory().await.map_err(|e| unreadable(&e))?;
        let occupied = now.occupied();
        let lacks_only_cache = !is_little_available(occupied, limit.saturating_sub(occupied));
        let harm = harm_of_shrink(before, &now).filter(|harm| {
            cache == UsedCache::Stays || !lacks_only_cache || *harm == OutcomeCause::ProcessKilled
        });
        if let Some(harm) = harm {
            return Err(CommandResult::Undone(harm));
        }
        if Instant::now() >= deadline {
            if now.current <= limit.bytes() {
                return Ok(());
            }
            let uses = Mib::from_bytes(now.current);
            return Err(CommandResult::Undone(OutcomeCause::MemoryInUse(uses)));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The harm that a shrink has done to a container between two readings, if any.
fn harm_of_shrink(before: &ContainerMemory, now: &ContainerMemory) -> Option<OutcomeCause> {
    if !now.was_full(before) {
        None
    } else if now.out_of_memory > before.out_of_memory {
        Some(OutcomeCause::ProcessKilled)
    } else if now.stalled.saturating_sub(before.stalled) > STALLED {
        Some(OutcomeCause::Stalled)
    } else if now.refaults.saturating_sub(before.refaults) > USED_CACHE {
        Some(OutcomeCause::CacheReadAgain)
    } else {
        None
    }
}

/// The CPU limit in cores, rounded up to hundredths, as in the form of Proxmox VE's page.
fn cpulimit(to: Cores) -> String {
    format!("{}", f64::from(to.as_milli().div_ceil(10)) / 100.0)
}

impl Actuator for Lxc {
    type Before = ();

    async fn read(&self, guest: VmId, method: Method) -> Reading<Amount> {
        let group = self.group(guest);
        let cpus = || group.read(|files| files.cpus().map(Amount::vcpus));
        let amount = match method {
            Method::Cores => cpus().await,
            Method::ContainerCpuLimit => match group.read(|files| files.common.cpu_limit()).await {
                Ok(Some(limit)) => Ok(Amount::Cpu(limit)),
                // Without a CPU limit the number of CPUs is the limit.
                Ok(None) => cpus().await,
                Err(e) => Err(e),
            },
            _ => match group.memory_limit().await {
                Ok(Some(limit)) => Ok(Amount::Memory(limit)),
                Ok(None) => return Reading::unknown(NO_LIMIT),
                Err(e) => Err(e),
            },
        };
        match amount {
            Ok(amount) => Reading::known(amount, clock::now(), Source::Cgroup),
            Err(e) => Reading::unknown(e.to_string()),
        }
    }

    /// Nothing to do: `pct` sets each value as it is, and computes none from the configuration.
    async fn reconcile(&self, _change: &Change, _config: &VmConfig) -> Result<(), Outcome> {
        Ok(())
    }

    async fn read_before_change(&self, _change: &Change) {}

    async fn set(&self, change: &Change, config: &VmConfig) -> CommandResult {
        let vm = change.vm;
        match (change.method, change.from, change.to) {
            // A shrink does not wait for its turn, because its decision would be outdated by then.
            (_, Amount::Memory(from), Amount::Memory(to)) if to < from => {
                match self.turns.take_if_free(vm) {
                    Ok(_turn) => {
                        let cache = match change.reason {
                            Reason::ReclaimedForNode { .. }
                            | Reason::UnusedCache { .. }
                            | Reason::UnusedGrowth => UsedCache::Goes,
                            _ => UsedCache::Stays,
                        };
                        self.shrink(vm, from, &[], to, self.configured(vm).await, cache).await
                    }
                    Err(why) => CommandResult::NothingSet(why),
                }
            }
            (_, _, Amount::Memory(to)) => match self.turns.wait(vm).await {
                Ok(_turn) => self.grow(vm, to, self.configured(vm).await).await,
                Err(why) => CommandResult::NothingSet(why),
            },
            (Method::Cores, _, Amount::Cpu(to)) => {
                CommandResult::from_set(self.pct.set(vm, &[("cores", to.ceil().to_string())]).await)
            }
            // A CPU limit of all `cores` is the same as no limit, on any node. Proxmox VE refuses the value 0 for a running
            // container.
            (_, _, Amount::Cpu(to)) => match config.configured_options().cores {
                Some(cores) if to >= Cores::whole(cores) => {
                    let delete = [("delete", "cpulimit".to_owned())];
                    CommandResult::from_set(self.pct.set(vm, &delete).await)
                }
                _ => CommandResult::from_set(self.pct.set(vm, &[("cpulimit", cpulimit(to))]).await),
            },
        }
    }

    async fn raise(
        &self,
        guest: VmId,
        size: Mib,
        _: Option<&VmConfig>,
    ) -> Result<(), OutcomeCause> {
        if self.group(guest).has_more_than(size).await {
            return Err(OutcomeCause::Edited);
        }
        let raised = self.raise_limits(guest, size).await;
        raised.map_err(|e| OutcomeCause::LimitNotSet(e.to_string()))
    }

    /// The agent raises the limit of a container in the kernel itself, so the limit does not prove that `pct` worked.
    fn confirm(
        &self,
        change: &Change,
        ran: CommandResult,
        before: &VmConfig,
        after: &VmConfig,
    ) -> CommandResult {
        let is_ignored = after.memory == before.memory && !methods::is_configured(change, after);
        if change.method == Method::Limit && ran == CommandResult::Returned && is_ignored {
            return CommandResult::Failed(OutcomeCause::IgnoredByPct);
        }
        ran
    }

    /// The kernel has each new limit when `pct` returns. Only the CPUs change later, when pvestatd moves the container
    /// to them (pvestatd.pm: rebalance_lxc_containers).
    fn settle_time(&self, method: Method) -> Duration {
        match method {
            Method::Cores => REBALANCED,
            _ => Duration::ZERO,
        }
    }

    async fn guest_reaction(&self, _change: &Change, _before: &()) -> GuestReaction {
        GuestReaction::UsesAll
    }
}

#[cfg(test)]
mod tests;
