//! The same node without the agent and with it: the number of VMs that it holds through a generated bad day.

use std::time::Duration;

use anstyle::Style;
use vm_autoscale_density::{Counts, DAY, Guest, Node, Way};
use vm_autoscale_loads::{Load, Shape};
use vm_autoscale_model::present::span;
use vm_autoscale_model::{Amount, GuestKind, Mib, Shrink, sufficient_size};

use super::screen::styled;

const GIB: f64 = 1024.0;
const NODE: Node = Node {
    memory: 64.0 * GIB,
    own_use: 4.0 * GIB,
    cache: 1.0,
};
/// The configured memory of each VM, and the most that its load can want.
const CONFIGURED: f64 = 8.0 * GIB;
const PEAK: f64 = 3.0 * GIB;
/// More VMs than fit in any way.
const VMS: u64 = 31;
const AGENT: Way = Way::Agent {
    shrink: Shrink::Auto,
    deflate_on_oom: false,
};

/// The rows of the comparison: the way, its number of VMs, and the counts of its day.
pub(crate) struct Density([(&'static str, usize, Counts); 4]);

impl Density {
    /// Runs the node in each way.
    pub(crate) fn measure() -> Self {
        let shapes = [Shape::Office, Shape::NightlyJob, Shape::Leak, Shape::Bursts];
        let guests: Vec<Guest> = (0..VMS)
            .zip(shapes.into_iter().cycle())
            .map(guest)
            .collect();
        let memory = sufficient_size(GuestKind::Qemu, Amount::Memory(Mib::from_f64(PEAK))).value();
        let resized: Vec<Guest> = guests
            .iter()
            .map(|guest| Guest {
                memory,
                ..guest.clone()
            })
            .collect();
        let fixed = |guests: &[Guest]| NODE.static_count(guests.iter().map(|guest| guest.memory));
        let with_agent = NODE.capacity(&guests, AGENT);
        let rows = [
            ("without the agent", &guests[..fixed(&guests)], Way::Static),
            (
                "  each VM resized by hand",
                &resized[..fixed(&resized)],
                Way::Static,
            ),
            ("  overcommitted", &guests[..with_agent], Way::Static),
            ("with the agent", &guests[..with_agent], AGENT),
        ];
        Self(rows.map(|(name, guests, way)| (name, guests.len(), NODE.run(guests, way))))
    }

    /// Whether the node holds more VMs with the agent.
    pub(crate) fn is_a_gain(&self) -> bool {
        let [(_, without, _), .., (_, with, _)] = self.0;
        with > without
    }

    /// The comparison as a bar chart.
    pub(crate) fn picture(&self) -> String {
        let heading = format!(
            "A simulated node of {} GiB on a bad day, with VMs of {} GiB that need up to {}",
            NODE.memory / GIB,
            CONFIGURED / GIB,
            PEAK / GIB
        );
        let mut text = format!(
            "{}\n{:<26}{:<36}short of memory\n",
            styled(Style::new().bold(), heading),
            "",
            "VMs"
        );
        for (name, vms, counts) in self.0 {
            let short = match counts.short_seconds {
                _ if counts.host_kills > 0 => "a VM is killed".to_owned(),
                0 => "never".to_owned(),
                seconds => span(Duration::from_secs(seconds as u64)),
            };
            text += &format!("{name:<26}{vms:>3} {:<32}{short}\n", "█".repeat(vms));
        }
        text + "\nThe day has a backup, a failover that brings a tenth more VMs, and a reboot.\n\
                Page caches fill all memory that a VM has. The agent has its default settings:\n\
                it takes memory only when the node needs it.\n"
    }
}

fn guest((seed, shape): (u64, Shape)) -> Guest {
    let load = Load {
        shape,
        seed,
        cores: 1.0,
        memory_mib: PEAK,
    };
    let seconds = load
        .points()
        .flat_map(|minute| [minute.memory_mib as f32; 60]);
    Guest {
        memory: CONFIGURED,
        vcpus: 1,
        need: seconds.take(DAY).collect(),
        cores: None,
    }
}
