//! Finds the containers in which the node's OOM killer has ended a process.
//!
//! The kernel counts `oom_kill` for every kill, and `oom` only where a control group has reached its own limit. So a kill
//! without `oom` is the node's. The counters of all containers together show when the single ones must be read.

use std::collections::BTreeMap;
use std::time::Duration;

use vm_autoscale_model::{Moment, VmId};

/// The time after `oom` in which a kill belongs to it. The kernel writes its report between the two.
const KILLS_WITHIN: Duration = Duration::from_secs(5);

/// The counters `oom` and `oom_kill` of a control group and of all groups below it.
pub(super) type Counters = (u64, u64);

/// The counters of the previous reading.
#[derive(Debug, Default)]
pub(super) struct ContainerKills {
    total: Option<Counters>,
    /// Each container has the time at which its `oom` last rose.
    containers: BTreeMap<VmId, (Counters, Option<Moment>)>,
}

impl ContainerKills {
    /// Takes the `total` of all containers, and those that are `running`. Returns the new victims.
    pub(super) fn follow(
        &mut self,
        now: Moment,
        total: Counters,
        running: impl Iterator<Item = VmId>,
        read: impl Fn(VmId) -> Option<Counters>,
    ) -> Vec<VmId> {
        let has_changed = self.total.replace(total) != Some(total);
        let mut before = std::mem::take(&mut self.containers);
        let mut victims = Vec::new();
        for vm in running {
            let known = before.remove(&vm);
            let new = (has_changed || known.is_none()).then(|| read(vm)).flatten();
            let Some((ooms, kills)) = new else {
                self.containers.extend(known.map(|known| (vm, known)));
                continue;
            };
            let ((had_ooms, had_kills), at_limit) = match known {
                // The counters of a container that was started again begin at zero.
                Some((had, _)) if ooms < had.0 || kills < had.1 => Default::default(),
                known => known.unwrap_or(((ooms, kills), None)),
            };
            let at_limit = (ooms > had_ooms).then_some(now).or(at_limit);
            if kills > had_kills && at_limit.is_none_or(|at| now.since(at) > KILLS_WITHIN) {
                victims.push(vm);
            }
            self.containers.insert(vm, ((ooms, kills), at_limit));
        }
        victims
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_kill_below_every_limit_is_the_nodes() {
        let (mut kills, vm) = (ContainerKills::default(), VmId::try_from(200).unwrap());
        for (second, counters, is_victim, what) in [
            (0, (0, 3), false, "kills before the agent's start"),
            (1, (0, 4), true, "the node"),
            (2, (0, 4), false, "nothing new"),
            (3, (1, 9), false, "a whole group at its limit"),
            (20, (2, 9), false, "a limit, read before its kill"),
            (21, (2, 10), false, "that kill"),
            (60, (2, 11), true, "the node again"),
            (90, (0, 1), true, "the node, after a restart"),
        ] {
            let now = Moment::default() + Duration::from_secs(second);
            let victims = kills.follow(now, counters, [vm].into_iter(), |_| Some(counters));
            assert_eq!(victims == [vm], is_victim, "{what}");
        }
    }
}
