//! Growth without `args` and without DIMMs: a higher `memory`, with the balloon at the size of the VM. Proxmox VE sets the balloon at
//! each cold start (QemuServer.pm: vm_start_nolock), so the guest needs nothing but its balloon driver.
//!
//! Such a ceiling changes what `memory` means, so only the admin makes one. The advice names the command.

use super::{Adviser, Methods, StartNodes};
use crate::start_rules::can_start_larger;
use crate::{Hotplug, TargetSize, VmConfig};
use vm_autoscale_model::{Mib, Resource, Setting};

/// The largest `memory` as a multiple of the configured size. The balloon takes the difference at each boot, at about 1 GiB a
/// second, and programs that start meanwhile see too much memory.
const MOST_TIMES: u64 = 8;

/// As much of `wanted` as the smallest node has, and the reason if that is less.
pub(super) fn within_nodes(places: &StartNodes, wanted: Mib) -> (Mib, Option<String>) {
    let why = "a node on which the VM can start has no more memory";
    let node = places.memory.filter(|node| *node < wanted);
    (node.unwrap_or(wanted), node.map(|_| why.to_owned()))
}

impl Adviser<'_> {
    /// Says how a VM that grows by its balloon can reach `wish`, if its `memory` is lower.
    pub(super) fn name_ceiling(&mut self, wish: TargetSize, methods: Methods) {
        if self.config.hotplug.contains(&Hotplug::Memory) || wish.memory <= self.config.memory {
            return;
        }
        let why = match self.ceiling_command(wish) {
            Ok(command) => format!(
                "the balloon ends at the VM's `memory`; {command} makes that a higher ceiling"
            ),
            Err(why)
                if methods.dimms && self.would_take(Resource::Memory, self.dimm_step(wish)) =>
            {
                format!(
                    "{why}; if the guest brings DIMMs online, set `memory.method: dimm` to use memory hotplug instead"
                )
            }
            Err(why) => why,
        };
        self.advice.refuse(Resource::Memory, "more memory", why);
    }

    /// The command that raises `memory` as far towards the wish as is safe. An error says why there is none.
    pub(super) fn ceiling_command(&self, wish: TargetSize) -> Result<String, String> {
        let config = &self.config;
        let size = config.configured_options().most_memory();
        let bounds =
            [Some(Mib(size.0.saturating_mul(MOST_TIMES))), self.places.memory, self.places.ceiling];
        let Mib(most) = bounds.into_iter().flatten().fold(wish.memory, Mib::min);
        // With NUMA, each socket gets an equal part.
        let memory = Mib(most - most % u64::from(config.sockets.max(1)));
        if let Some(why) = obstacle(config, self.places, memory) {
            return Err(why);
        }
        if memory <= config.memory {
            return Err(format!(
                "a higher ceiling would not fit the node at a boot, or exceed {MOST_TIMES} times the VM's size"
            ));
        }
        let settings = [
            Setting::new("memory", memory.0),
            Setting::new("balloon", size.0),
            Setting::new("shares", 0),
        ];
        let command = self.by_hand(Resource::Memory, &settings);
        command.ok_or_else(|| "it is unknown whether the VM starts with more memory".to_owned())
    }
}

fn obstacle(config: &VmConfig, places: &StartNodes, memory: Mib) -> Option<String> {
    let why = if config.is_windows() {
        "Windows touches all memory at boot, before ballooning can limit it"
    } else if let Some(pinned) = config.pinned_because() {
        return Some(pinned.into());
    } else if !config.is_linux() {
        "only a Linux guest is known to have a balloon driver; if this is one, set `ostype: l26`"
    } else if places.memory.is_none() {
        "the VM may start on a node whose memory is not known"
    } else if !can_start_larger(config, memory, places.here) {
        "it is unknown whether the VM starts with more memory, because of its `cpu` and `args` options"
    } else {
        return None;
    };
    Some(why.to_owned())
}
