//! The number of generously sized VMs that a node holds through a bad day.

use fastrand::Rng;

use crate::day::{
    BalloonSpeed, Begins, CACHES_FILL, Command, Day, Event, Guest, OWN_USE, QEMU, System, Trouble,
    What,
};
use crate::generate::{Protection, RESERVE, protect, rise_speed};
use crate::play::Play;

const NODE: i64 = 128 * 1024;
const VM: i64 = 8 * 1024;
const HOUR: u32 = 3600;
/// The number of VMs whose configured sizes fit.
pub const WITHOUT_AGENT: u32 = ((NODE - OWN_USE - RESERVE) / (VM + QEMU)) as u32;

/// The most VMs with which the day of `seed` has no host kill and no guest kill, as it has none with any fewer.
pub fn most_vms(seed: u64, protection: Protection) -> u32 {
    let has_loss = |count: &u32| {
        let mut day = day(seed, *count);
        protect(&mut day, protection);
        let mut play = Play::new(&day, true);
        play.until(8 * HOUR);
        play.findings().has_loss()
    };
    (WITHOUT_AGENT + 1..WITHOUT_AGENT * 8).find(has_loss).unwrap() - 1
}

/// Each VM is configured with 1.5 to 4 times its peak, to which it rises once. A failover brings a tenth of the VMs, all
/// caches fill during a backup, and the node is reset.
fn day(seed: u64, count: u32) -> Day {
    let (mut rng, mut guests) = (Rng::with_seed(seed), Vec::new());
    let mut events = vec![(3 * HOUR, What::CachesFill { lasts: 120 }), (6 * HOUR, What::NodeReset)];
    for index in 0..count {
        let (vm, peak) = (101 + index, VM * 100 / rng.i64(150..=400));
        let arrives = index % 10 == 9;
        let guest = Guest {
            id: vm,
            memory: VM,
            balloon: None,
            cores: 2,
            tag: Some("autoscale"),
            system: System::Linux,
            reports_stalls: true,
            onlines_dimms: true,
            deflates_on_oom: false,
            has_ha: true,
            quirk: None,
            plugs: None,
            has_ceiling: false,
            sibling: None,
            listing: None,
            cap: None,
            base: peak / 3,
            files: VM * 2,
            begins: if arrives { Begins::Elsewhere { reduced_to: None } } else { Begins::Running },
        };
        let (mib, speed) = (peak - guest.need_at_rest(), rise_speed(&mut rng));
        let (trouble, lasts) = (Trouble::Backup { vm }, 600);
        events.push((rng.u32(3 * HOUR..7 * HOUR), What::Rise { vm, mib, speed, lasts }));
        events.push((3 * HOUR, What::Trouble { trouble, lasts }));
        events.extend(arrives.then_some((2 * HOUR + index / 10, What::Failover { vm })));
        guests.push(guest);
    }
    events.sort_by_key(|(at, _)| *at);
    Day {
        seed,
        sizes_fit: false,
        memory: NODE,
        swap: 0,
        max_memory: None,
        refills_huge_pages: false,
        balloon: BalloonSpeed::KVM,
        guests,
        caches_fill_at: HOUR,
        cache_speed: CACHES_FILL,
        events: events.into_iter().map(|(at, what)| Event { at, what }).collect(),
        last_commands: [Command::Release, Command::Undo],
    }
}
