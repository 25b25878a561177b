//! Finds the VMs that the node's OOM killer has ended.
//!
//! The control group of a killed VM disappears with it, so only the counter of all VMs shows the kill. The victim is the VM
//! that stops at about the same time.

use std::collections::BTreeMap;
use std::time::Duration;

use vm_autoscale_model::{GuestKind, Moment, VmId, VmRef};
use vm_autoscale_present as present;

/// The longest time between a kill and the reading that finds its VM stopped. The kernel frees the memory first.
const STOPS_WITHIN: Duration = Duration::from_secs(30);
/// The time for which a kill is a problem: while the VM is stopped, and if it runs again. High availability restarts a VM
/// before an admin can see it stopped.
const SHOWN_STOPPED: Duration = Duration::from_secs(24 * 3600);
const SHOWN_RUNNING: Duration = Duration::from_secs(3600);

/// The VMs that run on this node, each with its uptime if that is known.
type RunningVms = BTreeMap<VmId, Option<Duration>>;

/// A recent kill.
#[derive(Debug)]
pub(super) struct Kill {
    pub(super) vm: Option<VmRef>,
    pub(super) why: String,
    pub(super) at: Moment,
}

impl Kill {
    /// A kill in the container `vm`, which keeps running.
    pub(super) fn in_container(vm: VmRef, at: Moment) -> Self {
        Self { why: present::killed_in_container(&vm.name, at), vm: Some(vm), at }
    }

    fn is_in_container(&self) -> bool {
        self.vm.as_ref().is_some_and(|vm| vm.kind == GuestKind::Lxc)
    }
}

/// The kills of the last day.
#[derive(Debug, Default)]
pub(super) struct HostKills {
    count: Option<u64>,
    running: RunningVms,
    /// The number of kills without a known victim, and the time of the last one.
    unexplained: Option<(u64, Moment)>,
    /// The VMs that have stopped in the previous tick. The counter can be read before a kill, and the VM after it.
    just_stopped: Vec<VmRef>,
    pub(super) recent: BTreeMap<Option<VmId>, Kill>,
}

impl HostKills {
    /// Compares the kernel's `count` of kills and the `running` VMs with those of the previous tick. `guest` describes a VM
    /// that is still on this node. Returns the new victims.
    pub(super) fn follow(
        &mut self,
        now: Moment,
        count: Option<u64>,
        running: RunningVms,
        guest: impl Fn(VmId) -> Option<VmRef>,
    ) -> Vec<Option<VmId>> {
        let has_stopped = |(vm, before): &(&VmId, &Option<Duration>)| {
            let is_restarted = |now: &Option<Duration>| now.is_some() && now < *before;
            running.get(*vm).is_none_or(is_restarted)
        };
        let stopped = self.running.iter().filter(has_stopped);
        let stopped: Vec<_> = stopped.filter_map(|(vm, _)| guest(*vm)).collect();
        self.recent.retain(|vm, kill| match vm {
            Some(vm) if !running.contains_key(vm) && !kill.is_in_container() => {
                now.since(kill.at) < SHOWN_STOPPED
            }
            _ => now.since(kill.at) < SHOWN_RUNNING,
        });
        self.running = running;

        // The counter starts at zero again if systemd has removed the empty control group.
        let new = count.zip(self.count).map_or(0, |(now, before)| now.saturating_sub(before));
        self.count = count.or(self.count);
        if new > 0 {
            self.unexplained = Some((new + self.unexplained.map_or(0, |(count, _)| count), now));
        }
        let earlier = std::mem::take(&mut self.just_stopped);
        let Some((kills, at)) = self.unexplained else {
            self.just_stopped = stopped;
            return Vec::new();
        };

        let victims: Vec<_> = earlier.into_iter().chain(stopped).collect();
        let is_certain = victims.len() as u64 <= kills;
        let left = kills.saturating_sub(victims.len() as u64);
        let is_overdue = now.since(at).max(at.since(now)) >= STOPS_WITHIN;
        self.unexplained = (left > 0 && !is_overdue).then_some((left, at));
        let mut found: Vec<_> = victims
            .into_iter()
            .map(|vm| Kill { why: present::killed_vm(&vm.name, at, is_certain), vm: Some(vm), at })
            .collect();
        found.extend((left > 0 && is_overdue).then(|| Kill {
            vm: None,
            why: present::killed_process(at),
            at,
        }));
        let id = |kill: &Kill| kill.vm.as_ref().map(|vm| vm.id);
        let new_victims = found.iter().map(id).collect();
        self.recent.extend(found.into_iter().map(|kill| (id(&kill), kill)));
        new_victims
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_model::VmName;

    /// A node on which VM 199 is the only one that leaves when it stops running.
    #[derive(Default)]
    struct Harness {
        kills: HostKills,
        now: Moment,
    }

    impl Harness {
        /// A tick after `seconds`, with the VMs that run and their uptimes. Returns the new victims; 0 is an unknown one.
        fn tick(&mut self, seconds: u64, count: u64, running: &[(u32, u64)]) -> Vec<u32> {
            self.now = self.now + Duration::from_secs(seconds);
            let vm = |(vm, up): &(u32, u64)| {
                (VmId::try_from(*vm).unwrap(), Some(Duration::from_secs(*up)))
            };
            let guest = |id: VmId| {
                (id.get() != 199).then(|| VmRef {
                    id,
                    name: VmName::new("db"),
                    tags: Vec::new(),
                    kind: Default::default(),
                })
            };
            let found =
                self.kills.follow(self.now, Some(count), running.iter().map(vm).collect(), guest);
            found.iter().map(|vm| vm.map_or(0, VmId::get)).collect()
        }

        fn sentences(&self) -> String {
            self.kills.recent.values().map(|kill| kill.why.as_str()).collect()
        }
    }

    #[test]
    fn the_victim_is_the_vm_that_stops_with_the_kill() {
        let mut harness = Harness::default();
        assert!(
            harness.tick(5, 7, &[(101, 9), (102, 9), (103, 9), (199, 9)]).is_empty(),
            "old kills"
        );
        assert!(harness.tick(5, 7, &[(102, 9), (103, 9), (199, 9)]).is_empty(), "a shutdown");
        assert!(harness.tick(5, 7, &[(102, 9), (103, 9), (199, 9)]).is_empty());
        assert!(harness.tick(5, 8, &[(102, 9), (103, 9)]).is_empty(), "a migration");
        assert_eq!(harness.tick(5, 8, &[(103, 9)]), [102]);
        assert!(harness.sentences().ends_with("ended the QEMU of db"));
        assert_eq!(harness.tick(5, 9, &[(103, 2)]), [103], "it was restarted at once");

        harness.tick(3600, 9, &[(103, 3602)]);
        assert_eq!(harness.kills.recent.len(), 1, "VM 102 is still stopped");
        harness.tick(24 * 3600, 9, &[]);
        assert!(harness.kills.recent.is_empty());
    }

    #[test]
    fn an_unclear_kill_is_reported_as_such() {
        let mut harness = Harness::default();
        harness.tick(5, 0, &[(101, 9), (102, 9)]);
        assert!(harness.tick(5, 1, &[(101, 9), (102, 9)]).is_empty());
        assert_eq!(harness.tick(30, 1, &[(101, 9), (102, 9)]), [0]);
        harness.tick(5, 1, &[(102, 9)]);
        assert_eq!(harness.tick(5, 2, &[]), [101, 102]);
        assert!(harness.sentences().contains("or of another VM"));
    }
}
