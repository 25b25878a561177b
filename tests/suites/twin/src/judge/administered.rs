//! Judges the VMs that the file prepares.

use super::opted_out::RETURNS_WITHIN;
use super::{HINDRANCES, Judge, Kind};
use crate::day::{END, PREPARING, Quirk, Trouble};
use crate::world::World;

impl Judge {
    pub(super) fn check_administered(&mut self, world: &World<'_>) {
        for vm in world
            .vms
            .iter()
            .filter(|vm| vm.guest.tag == Some(PREPARING))
        {
            let (id, next) = (vm.guest.id, vm.config.next());
            let troubles = HINDRANCES
                .iter()
                .chain(&[Trouble::AgentDown, Trouble::Pause]);
            let works = self.has_agent
                && world.now < END
                && world.obstacle(id).is_none()
                && !troubles.into_iter().any(|it| world.has(*it));
            let is_short = (next.memory_given().0 as i64) < vm.next_size()
                || next.max_vcpus() < vm.next_cores();
            if !works || !is_short {
                self.short_since.remove(&id);
            } else if world.now - *self.short_since.entry(id).or_insert(world.now) > RETURNS_WITHIN
            {
                self.short_since.remove(&id);
                let what = format!(
                    "VM {id} is configured with {:?}, and has {:?}",
                    vm.configured.text(),
                    vm.text
                );
                self.fail(world, Kind::EditNotFollowed, what);
            }

            let online = vm
                .qemu
                .as_ref()
                .filter(|_| vm.guest.quirk == Some(Quirk::LeavesVcpusOffline))
                .map(|qemu| qemu.online);
            let is_reported = || self.findings.count(|kind| kind == Kind::VcpusLost) > 0;
            if let Some(online) =
                online.filter(|online| online + 1 < vm.guest.cores && !is_reported())
            {
                self.fail(
                    world,
                    Kind::VcpusLost,
                    format!("VM {id} runs on {online} vCPUs with {:?}", vm.text),
                );
            }
        }
    }
}
