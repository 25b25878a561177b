//! The guests that fit on a node of 256 GiB through a bad day, and their shortages and changes, with public traces as their needs.
//!
//! `cargo bench --workspace --bench node -- [WORD] [NODES]` prints the rows that contain WORD, for NODES random nodes. The traces
//! are in `VM_AUTOSCALE_TRACES`, or in `../shared/traces` beside the repository.

use std::error::Error;
use std::path::{Path, PathBuf};

use fastrand::Rng;
use vm_autoscale_density::{Counts, DAY, Guest, Node, Way};
use vm_autoscale_model::Shrink;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const GIB: f64 = 1024.0;
const NODE: Node = Node {
    memory: 256.0 * GIB,
    own_use: 8.0 * GIB,
    cache: 1.0,
};
/// The number of random nodes.
const NODES: u64 = 8;
/// More guests than any way fits.
const GUESTS: usize = 160;
/// The sets of traces, each with the distance between the series that are used: the larger sets have many similar ones.
const SETS: [(&str, usize); 5] = [
    ("gcd-300s", 1),
    ("openstack-1s", 2),
    (POOLS, 1),
    ("servers-60s", 2),
    ("services-60s", 3),
];
/// The set of resource pools. They use a tenth of their peak on average, far less than a single VM does.
const POOLS: &str = "pools-30s";
/// The ranges of the configured memory, as multiples of a guest's peak.
const GENEROUS: (f64, f64) = (1.5, 4.0);
const TIGHT: (f64, f64) = (1.1, 1.5);

const AGENTS: [(&str, Way); 3] = [
    ("default settings", agent(Shrink::Auto, false)),
    ("with deflate-on-oom", agent(Shrink::Auto, true)),
    ("shrink: always", agent(Shrink::Always, false)),
];
const OTHERS: [(&str, Way); 4] = [
    ("static, overcommitted", Way::Static),
    (
        "auto-ballooning to 80 %",
        Way::AutoBallooning { target: 0.8 },
    ),
    (
        "auto-ballooning to 95 %",
        Way::AutoBallooning { target: 0.95 },
    ),
    ("clairvoyant, need + 512 MiB", Way::Clairvoyant),
];

const fn agent(shrink: Shrink, deflate_on_oom: bool) -> Way {
    Way::Agent {
        shrink,
        deflate_on_oom,
    }
}

/// A trace: the seconds between its samples, and the cores and MiB of each.
#[derive(Clone)]
struct Series {
    set: &'static str,
    step: usize,
    samples: Vec<(f64, f64)>,
}

/// The course of the need between two samples, which the traces do not show.
#[derive(Clone, Copy, PartialEq)]
enum Rise {
    StraightLine,
    GibPerSecond,
}

fn main() -> Result<()> {
    let (mut word, mut nodes) = (String::new(), NODES);
    for argument in std::env::args().skip(1).filter(|a| !a.starts_with("--")) {
        match argument.parse::<u64>() {
            Ok(number) => nodes = number.max(1),
            Err(_) => word = argument,
        }
    }
    let beside = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../../shared/traces");
    let folder = std::env::var_os("VM_AUTOSCALE_TRACES").map_or_else(beside, PathBuf::from);
    if !folder.is_dir() {
        println!(
            "skipped: the public traces are not in {}: name their folder in VM_AUTOSCALE_TRACES",
            folder.display()
        );
        return Ok(());
    }
    let series = read_sets(&folder)?;
    println!(
        "A simulated node of 256 GiB for a bad day: {} series, {nodes} random nodes",
        series.len()
    );
    print_capacity(&series, nodes, &word);
    print_harm(&series, nodes, &word);
    Ok(())
}

/// The results of `run` for the seed of each node. The nodes run side by side.
fn on_each_node<T: Send>(nodes: u64, run: impl Fn(u64) -> T + Sync) -> Vec<T> {
    let run = &run;
    std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..nodes).map(|seed| scope.spawn(move || run(seed))));
        let results = threads.into_iter().map(|thread| thread.join());
        results
            .map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

fn print_harm(series: &[Series], nodes: u64, word: &str) {
    println!(
        "\nRises of 1 GiB/s: nodes that kill a VM; for each guest, shortages a month and changes a day"
    );
    println!(
        "{:<44}{:>8}{:>12}{:>12}{:>12}",
        "", "kills", "shortages", "memory", "CPU"
    );
    for load in [0.8, 1.5, 2.0, 2.5] {
        for (name, way) in AGENTS {
            let row = format!("{load:.1} × the guests, {name}");
            if !row.contains(word) {
                continue;
            }
            let run = |seed| {
                let mut guests = guests(series, seed, GENEROUS, Rise::GibPerSecond);
                guests.truncate((static_count(&guests) * load).round() as usize);
                (guests.len(), NODE.run(&guests, way))
            };
            let runs: Vec<(usize, Counts)> = on_each_node(nodes, run);
            let guests: usize = runs.iter().map(|(guests, _)| guests).sum();
            let daily = |count: fn(&Counts) -> usize| {
                runs.iter().map(|(_, counts)| count(counts)).sum::<usize>() as f64 / guests as f64
            };
            println!(
                "{row:<44}{:>8}{:>12.2}{:>12.2}{:>12.2}",
                runs.iter().filter(|(_, c)| c.host_kills > 0).count(),
                daily(|c| c.shortages) * 30.0,
                daily(|c| c.memory_changes),
                daily(|c| c.cpu_changes)
            );
        }
    }
}

fn print_capacity(series: &[Series], nodes: u64, word: &str) {
    println!(
        "\nGuests that fit with slow rises: no kill by the node, and a shortage in at most 0.1 % of the time"
    );
    let without_pools = Vec::from_iter(series.iter().filter(|s| s.set != POOLS).cloned());
    let cases = [
        ("sized at 1.5–4 × peak", series, GENEROUS, 1.0),
        ("without resource pools", &without_pools[..], GENEROUS, 1.0),
        ("sized at 1.1–1.5 × peak", series, TIGHT, 1.0),
        ("caches fill half", series, GENEROUS, 0.5),
    ];
    for (index, (case, series, sizes, cache)) in cases.into_iter().enumerate() {
        let node = Node { cache, ..NODE };
        let print = |name: &str, count: &(dyn Fn(&[Guest]) -> usize + Sync)| {
            let row = format!("{case}, {name}");
            if !row.contains(word) {
                return;
            }
            let counts = on_each_node(nodes, |seed| {
                let guests = guests(series, seed, sizes, Rise::StraightLine);
                [count(&guests) as f64, static_count(&guests)]
            });
            let [fit, fixed] = [0, 1].map(|i| counts.iter().map(|pair| pair[i]).sum::<f64>());
            let ratios = || counts.iter().map(|[fit, fixed]| fit / fixed);
            println!(
                "{row:<60}{:>6.1}{:>7.2} × ({:.2} to {:.2})",
                fit / nodes as f64,
                fit / fixed,
                ratios().fold(f64::INFINITY, f64::min),
                ratios().fold(0.0, f64::max)
            );
        };
        print("static", &|guests| static_count(guests) as usize);
        print("static at the peak + 512 MiB", &|guests| {
            let peak = |guest: &Guest| guest.need.iter().copied().fold(0.0, f32::max);
            node.static_count(guests.iter().map(|guest| f64::from(peak(guest)) + 512.0))
        });
        // Each run of the agent takes seconds, so only the first case has its variants.
        let variants = if index == 0 { AGENTS.len() } else { 1 };
        for (name, way) in OTHERS.into_iter().chain(AGENTS.into_iter().take(variants)) {
            print(name, &|guests| node.capacity(guests, way));
        }
    }
}

fn static_count(guests: &[Guest]) -> f64 {
    NODE.static_count(guests.iter().map(|guest| guest.memory)) as f64
}

/// Random guests, whose series peak at 1 to 8 GiB and at three of their eight vCPUs.
fn guests(series: &[Series], seed: u64, (least, most): (f64, f64), rise: Rise) -> Vec<Guest> {
    let mut random = Rng::with_seed(seed);
    let guest = |_| {
        let Series { step, samples, .. } = &series[random.usize(..series.len())];
        let peak = GIB * 8_f64.powf(random.f64());
        let memory = (peak * (least + (most - least) * random.f64()) / 512.0).ceil() * 512.0;
        let highest = samples.iter().fold((f64::MIN_POSITIVE, 1.0_f64), |a, b| {
            (a.0.max(b.0), a.1.max(b.1))
        });
        // A series of days keeps its time of day. Each series continues with its mirror image.
        let start = match samples.len() * step / DAY {
            0 => random.usize(..samples.len()),
            days => random.usize(..days) * DAY / step,
        };
        let sample = |index: usize| {
            let index = (start + index) % (2 * samples.len());
            let (cores, mib) = samples[index.min(2 * samples.len() - 1 - index)];
            (cores / highest.0 * 3.0, mib / highest.1 * peak)
        };
        let (mut need, mut cores) = (Vec::new(), Vec::new());
        for index in 0..DAY.div_ceil(*step) {
            let ((_, from), (busy, to)) = (sample(index), sample(index + 1));
            need.extend((1..=*step).map(|second| match rise {
                Rise::StraightLine => (from + (to - from) * second as f64 / *step as f64) as f32,
                Rise::GibPerSecond => to.min(from + GIB * second as f64) as f32,
            }));
            cores.resize(need.len(), busy as f32);
        }
        // CPU does not affect the number of guests.
        let cores = (rise == Rise::GibPerSecond).then(|| cores.into());
        Guest {
            memory,
            vcpus: 8,
            need: need.into(),
            cores,
        }
    };
    (0..GUESTS).map(guest).collect()
}

fn read_sets(folder: &Path) -> Result<Vec<Series>> {
    let mut series = Vec::new();
    for (name, every) in SETS {
        let set = folder.join(name);
        let entries = std::fs::read_dir(&set).map_err(|e| format!("{}: {e}", set.display()))?;
        let mut files = entries
            .map(|entry| Ok(entry?.path()))
            .collect::<Result<Vec<_>>>()?;
        files.sort();
        for file in files.iter().step_by(every) {
            series.push(read_series(name, file).map_err(|e| format!("{}: {e}", file.display()))?);
        }
    }
    match series.is_empty() {
        true => Err(format!("the sets in {} are empty", folder.display()).into()),
        false => Ok(series),
    }
}

/// Reads `# step_s=…`, a header, and lines of `time_s,cpu_cores,memory_mib`. A sample lasts until the next one.
fn read_series(set: &'static str, file: &Path) -> Result<Series> {
    let text = std::fs::read_to_string(file)?;
    let step = text
        .split_whitespace()
        .find_map(|word| word.strip_prefix("step_s="));
    let step = step
        .ok_or("the first line has no step_s")?
        .parse::<std::num::NonZeroUsize>()?
        .get();
    let mut samples: Vec<(f64, f64)> = Vec::new();
    for line in text.lines().skip(2) {
        let [time, cores, mib] = line.split(',').collect::<Vec<_>>()[..] else {
            return Err(format!("expected three numbers: {line}").into());
        };
        let sample = (cores.parse()?, mib.parse()?);
        samples.resize(
            time.parse::<usize>()? / step,
            *samples.last().unwrap_or(&sample),
        );
        samples.push(sample);
    }
    samples.first().ok_or("there is no sample")?;
    Ok(Series { set, step, samples })
}
