//! The sentences of an [`OutcomeCause`]. They are also its JSON form.

use std::fmt;

use crate::{Amount, OutcomeCause, PendingOption};

impl fmt::Display for OutcomeCause {
    // One line for each cause keeps the table readable.
    #[rustfmt::skip]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Edited => f.write_str("another value was set before this change had finished"),
            Self::Outdated => f.write_str("the guest's configuration has changed meanwhile, so the agent set nothing: run the command again"),
            Self::EarlierCommandRuns => f.write_str("an earlier `pct set` for this container has not ended"),
            Self::MovedMeanwhile(now) => write!(f, "the size has changed to {now} since the decision"),
            Self::Overtaken => f.write_str("the guest needed more memory before this change had finished"),
            Self::Retagged => f.write_str("the guest's tags were changed after the decision"),
            Self::SettingsChanged => f.write_str("the settings of the agent were changed after the decision"),
            Self::Expired { seconds } => write!(f, "the change was decided more than {seconds} s ago, so the need may be different now; apply the change again"),
            Self::NoSlot { seconds } => write!(f, "the agent was changing other VMs for {seconds} s; try again"),
            Self::ClusterPaused(user) => write!(f, "{user} paused the cluster"),
            Self::HaState(state) => write!(f, "the guest's HA state is {state}"),
            Self::Locked(lock) => write!(f, "the guest's configuration is locked ({lock})"),
            Self::ConfigChanged => f.write_str("another program has changed the guest's configuration meanwhile"),
            Self::ConfigUnreadable(why) => write!(f, "the guest's configuration is not readable: {why}"),
            Self::EarlierGuest => f.write_str("the shared data for this VMID belong to an earlier guest"),
            Self::OtherOwner(node) => write!(f, "the agent of node {node} manages the guest"),
            Self::NotInBaseline(why) => write!(f, "the options were set, but not stored as the configured size: {why}"),
            Self::Paused => f.write_str("this node was paused"),
            Self::PauseUnknown(file, why) => write!(f, "this node may be paused, because {} cannot be read: {why}", file.display()),
            Self::NoQuorum => f.write_str("the cluster has no quorum"),
            Self::LeftNode(node) => write!(f, "the guest's configuration is no longer under node {node}"),

            Self::NotReadBack(why) => write!(f, "the value cannot be read back: {why}"),
            // Sizes in GiB are rounded.
            Self::Reached { reached: Amount::Memory(reached), wanted: Amount::Memory(wanted) } if reached.to_string() == wanted.to_string() => {
                write!(f, "reached {} MiB instead of {} MiB", reached.0, wanted.0)
            }
            Self::Reached { reached, wanted } => write!(f, "reached {reached} instead of {wanted}"),
            Self::StillMoving { reached } => write!(f, "the guest has {reached} and is still on its way"),
            Self::StaysPlugged(size) => write!(f, "the guest's kernel cannot give up {size} now; the agent tries again later"),
            Self::TargetIgnored => f.write_str("QEMU has the new target, but the guest's driver has not followed it"),
            Self::GuestSilent => f.write_str("QEMU has the new target, but the guest reboots or does not answer"),
            Self::NoEffect(kind) => write!(f, "{} reported success, but the value did not change", kind.program()),
            Self::Unfinished(why) => write!(f, "{why}; the change can still take effect"),
            Self::WaitsForPowerCycle => f.write_str("the value waits for the next power cycle"),
            Self::OtherValuePending => f.write_str("another value waits for a power cycle"),
            Self::WouldNotStart(why) => write!(f, "with this change and its pending options, the VM would not start again: {why}"),
            Self::Reverted => f.write_str("reverted the pending value"),
            Self::Recorded(option, size) => write!(f, "wrote `{}: {size}` into the configuration, since QEMU has this size", option.name()),
            Self::RecordedBy(command) => write!(f, "ran `{command}`, since the running VM has this size"),
            Self::SizeUnconfirmed => f.write_str("QEMU does not confirm its size"),
            Self::NotLocked(path, why) => write!(f, "cannot lock {}: {why}", path.display()),
            Self::LockInUse => f.write_str("another command holds the lock"),
            Self::CommandWithoutEffect(command) => write!(f, "`{command}` reported success and changed nothing"),
            Self::EtcPveSilent { seconds } => write!(f, "/etc/pve did not answer within {seconds} s"),
            Self::EtcPveFailed => f.write_str("reading /etc/pve failed"),
            Self::ProcessFilesSilent => f.write_str("reading the guest's files in /proc and /sys/fs/cgroup takes too long"),
            Self::NotRecorded(why) => write!(f, "cannot write QEMU's size into the configuration ({why}); the agent tries again"),
            Self::RevertFailed(pending, why) => write!(f, "cannot revert the pending value ({why}); run: {}", revert(pending)),
            Self::RevertNotStarted(pending, why) => write!(f, "the pending value was not reverted ({why}); run: {}", revert(pending)),

            Self::ProcessEnded => f.write_str("the VM's process has ended"),
            Self::DimmsDiffer { configured, plugged } => write!(f, "the configuration has {configured}, QEMU has {plugged}: Proxmox VE would plug or unplug the wrong DIMMs"),
            Self::VcpusOffline { plugged, running } => write!(f, "QEMU has {plugged} vCPUs, the guest uses {running}"),
            Self::MemoryOffline { plugged, online } => write!(f, "QEMU added {plugged}, the guest brought {online} of it online"),
            Self::UseUnknown(why) => write!(f, "QEMU has the new value; it is unknown whether the guest uses it: {why}"),
            Self::NoVcpuThreads => f.write_str("QEMU reports no vCPU threads"),
            Self::NoTotalMemory => f.write_str("the guest does not report its total memory"),
            Self::NoMemoryBefore => f.write_str("the guest did not report its memory before the change"),
            Self::Unsettled => f.write_str("the balloon and the guest's statistics did not settle"),

            Self::ContainerStopped => f.write_str("the container has stopped"),
            Self::OnlyInKernel => f.write_str("the running container has the new value, but its configuration does not"),
            Self::CpusNotMoved => f.write_str("pct reported success, but pvestatd has not moved the container to its new CPUs: check `systemctl status pvestatd`"),
            Self::IgnoredByPct => f.write_str("pct reported success"),
            Self::LimitKept(limit) => write!(f, "the kernel keeps the limit of {limit}"),
            Self::NoteNotWritten(path, why) => write!(f, "{} cannot be written: {why}", path.display()),
            Self::SoftLimitNotSet(why) => write!(f, "the container's soft memory limit cannot be set: {why}"),
            Self::LimitNotSet(why) => write!(f, "the container's memory limit cannot be set: {why}"),
            Self::NotWatched(why) => write!(f, "the agent cannot watch the container: {why}"),
            Self::MemoryInUse(used) => write!(f, "the kernel cannot free enough memory: {used} are in use"),
            Self::MemoryNeeded(need) => write!(f, "the container needs {need} now"),
            Self::ProcessKilled => f.write_str("the kernel killed a process of the container because of a lack of memory"),
            Self::Stalled => f.write_str("processes of the container waited for memory"),
            Self::CacheReadAgain => f.write_str("processes of the container read file cache again that the kernel had just dropped"),
            Self::PreviousLimitRejected(why) => write!(f, "the kernel rejected the previous limit: {why}"),
            Self::NotRestored { vm, memory, why } => write!(f, "the container's configuration was not restored ({why}): pct set {vm} --memory {}", memory.0),

            Self::WithError(seen, error) => write!(f, "{seen} ({error})"),
            Self::FollowedBy(first, next) => write!(f, "{first}; {next}"),
            Self::Text(text) => f.write_str(text),
        }
    }
}

/// The command that reverts a pending value.
fn revert(PendingOption { kind, vm, option }: &PendingOption) -> String {
    format!("{} set {vm} --revert {option}", kind.program())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{GuestKind, Mib, Outcome};

    #[test]
    fn two_sizes_that_round_to_the_same_are_named_exactly() {
        let sentence = |reached| {
            let [reached, wanted] = [reached, 4096].map(|mib| Amount::Memory(Mib(mib)));
            OutcomeCause::Reached { reached, wanted }.to_string()
        };
        assert_eq!(sentence(4092), "reached 4092 MiB instead of 4096 MiB");
        assert_eq!(sentence(3072), "reached 3 GiB instead of 4 GiB");
    }

    #[test]
    fn the_json_of_an_outcome_is_its_sentence_and_is_read_back_as_text() {
        let pending =
            PendingOption { kind: GuestKind::Lxc, vm: "200".parse().unwrap(), option: "memory" };
        let failed = OutcomeCause::RevertFailed(pending, "EIO".to_owned());
        let outcome = Outcome::Pending(OutcomeCause::WaitsForPowerCycle.followed_by(failed));
        let sentence = "the value waits for the next power cycle; cannot revert the pending value (EIO); \
                        run: pct set 200 --revert memory";
        let stored = serde_json::to_value(&outcome).unwrap();
        assert_eq!(stored, json!({"pending": sentence}));
        let read: Outcome = serde_json::from_value(stored).unwrap();
        assert_eq!(read, Outcome::Pending(sentence.to_owned().into()));
        assert_ne!(read, outcome);
    }
}
