//! Two generated weeks of a node: the records of Proxmox VE, and the samples of the agent.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::{Result, bail};
use vm_autoscale_history::{FILE, Guest, Sample, write_past};
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_loads::{self as loads, DAY, Point, Shape};
use vm_autoscale_model::{GuestKind, Mib, Moment, VmId};
use vm_autoscale_options::VmConfig;

use pve_sim::node::scenario::{Curve, Load, Scenario};

/// `trends` needs 14 days of which at least a half was measured. The hour ensures that at any time of the day.
const MINUTES: usize = 14 * DAY + 60;
/// The minutes for which the record has one point before its last day.
const THINNED: usize = 10;

/// The past of one guest.
struct Past {
    id: VmId,
    config: VmConfig,
    /// The usage in each minute.
    used: Vec<Point>,
    /// The page cache in MiB.
    cache: f64,
}

/// Writes the past of the running guests of `scenario` under `root`. The present load of a guest is its peak.
/// Without `samples`, there are only the records of Proxmox VE, as after a new installation. That is much faster.
pub(super) fn write(root: &Path, scenario: &Scenario, samples: bool) -> Result<()> {
    let begin = usize::try_from(clock::now().as_millis() / 60_000)? - MINUTES;
    let guests = super::fleet::running(scenario)
        .map(|(id, config, load)| Past::generate(id, config, load, begin))
        .collect::<Result<Vec<_>>>()?;

    let records = root.join("var/lib/rrdcached/db/pve-vm-9.0");
    fs::create_dir_all(&records)?;
    for guest in &guests {
        fs::write(records.join(guest.id.to_string()), guest.record(begin))?;
    }
    if !samples {
        return Ok(());
    }
    let data = Layout::new(root).data_dir();
    DirBuilder::new().recursive(true).mode(0o750).create(&data)?;
    // The history keeps minutes for two days. Before that, one sample stands for a quarter of an hour.
    let length = |minute: usize| {
        if minute < MINUTES - 2 * DAY - 120 { 15 - (begin + minute) % 15 } else { 1 }
    };
    let starts = std::iter::successors(Some(0), |minute: &usize| Some(minute + length(*minute)));
    let minutes = starts.take_while(|minute| *minute < MINUTES).map(|minute| {
        let samples = guests.iter().map(|guest| guest.sample(minute));
        (length(minute) as i64, samples.collect())
    });
    let begin = Moment::from_millis(i64::try_from(begin)? * 60_000);
    Ok(write_past(&data.join(FILE), Mib::gib(1), begin, minutes)?)
}

impl Past {
    /// `begin` is in minutes since 1970.
    fn generate(id: u32, config: &str, load: &Load, begin: usize) -> Result<Self> {
        let config = VmConfig::parse(config);
        let (&Curve::Constant(cores), &Curve::Constant(memory_mib)) = (&load.cpu, &load.memory_mib)
        else {
            bail!("guest {id}: a past needs a constant load");
        };
        let shape = match config.name.as_str() {
            "docker01" | "terraformed" | "media" => Shape::Bursts,
            "nas" | "grafana" => Shape::NightlyJob,
            "home" => Shape::Leak,
            _ => Shape::Office,
        };
        let generated = loads::Load { shape, seed: id.into(), cores, memory_mib };
        // What the kernel of a simulated guest adds to its programs, in MiB.
        let kernel = match config.kind() {
            GuestKind::Qemu => 234.0 + 0.016 * config.memory.as_f64(),
            GuestKind::Lxc => 4.0,
        };
        // A load begins on a Monday, and 1970 began on a Thursday.
        let since_monday = (begin + 3 * DAY) % (7 * DAY);
        let used = generated.points().skip(since_monday).take(MINUTES).map(|wanted| Point {
            cores: wanted.cores.min(config.cores_given().as_f64()),
            memory_mib: (wanted.memory_mib + kernel).min(config.memory.as_f64()),
        });
        Ok(Self { id: id.try_into()?, used: used.collect(), cache: load.files_mib, config })
    }

    /// The lines of the record of Proxmox VE. To keep the file small, older times have only their busiest minutes.
    fn record(&self, begin: usize) -> String {
        let minutes = Vec::from_iter((begin..).zip(&self.used));
        let (older, last_day) = minutes.split_at(MINUTES - DAY);
        let older = (older.chunks(THINNED))
            .filter_map(|part| part.iter().max_by(|a, b| a.1.cores.total_cmp(&b.1.cores)));
        let (cores, memory) = (self.config.cores_given().as_f64(), self.config.memory);
        let cache = match self.config.kind() {
            GuestKind::Qemu => self.cache,
            GuestKind::Lxc => 0.0,
        };
        let line = |(minute, used): &(usize, &Point)| {
            let (time, cpu, maxmem) = (minute * 60, used.cores / cores, memory.bytes());
            let mem = Mib::from_f64(used.memory_mib + cache).min(memory).bytes();
            format!(
                "{{\"time\":{time},\"cpu\":{cpu:.4},\"maxcpu\":{cores},\"mem\":{mem},\"maxmem\":{maxmem}}}\n"
            )
        };
        older.chain(last_day).map(line).collect()
    }

    fn sample(&self, minute: usize) -> Sample {
        let (config, used) = (&self.config, self.used[minute]);
        let reports_memory = config.kind() == GuestKind::Lxc || config.has_balloon();
        Sample::for_guest(
            Guest::new(self.id, config.kind(), config.uuid.clone(), &config.name),
            Some([used.cores, config.cores_given().as_f64()]),
            reports_memory.then_some([used.memory_mib, config.memory.as_f64()]),
        )
    }
}
