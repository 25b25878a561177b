//! Compares the agent's policies with other rules and with the lowest possible cost, in the numbers for which there are
//! goals: `cargo bench --workspace --bench policy_scores [-- FOLDER… [--only NAME]… [--memory-method METHOD] [--price-…=NUMBER]…]`.
//!
//! FOLDER contains a folder for each set of traces. Without FOLDER, the selection of `lab/sets.rs` is used. The
//! prices are `--price-cpu-unmet`, `--price-cpu-change`, `--price-memory-unmet` and `--price-memory-change`, in held
//! core-hours or GiB-hours. `--patience 4h` sets `cpu.patience` and `memory.patience` for the scores of `adaptive`.

mod speed;

use vm_autoscale_lab as lab;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use lab::contest::{Contestant, Methods, Race};
use lab::prices::PriceList;
use lab::reaction::{self, percentile};
use lab::scores;
use lab::sets::{Set, read_sets};
use vm_autoscale_config::Scalar;
use vm_autoscale_model::{CpuMethod, GuestKind, MemoryMethod};

fn main() -> ExitCode {
    match Options::parse(std::env::args().skip(1)).and_then(|options| run(&options)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("{why}");
            ExitCode::FAILURE
        }
    }
}

struct Options {
    folders: Vec<PathBuf>,
    contestants: Vec<Contestant>,
    memory: MemoryMethod,
    prices: PriceList,
    patience: Option<Duration>,
}

impl Options {
    fn parse(args: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut options = Self {
            folders: Vec::new(),
            contestants: Vec::new(),
            memory: MemoryMethod::Dimm,
            prices: PriceList::default(),
            patience: None,
        };
        // Cargo adds `--bench`. A value follows after `=` or as the next argument.
        let args = args.filter(|arg| arg != "--bench");
        let mut words = args.flat_map(|arg| match arg.split_once('=') {
            Some((name, value)) if name.starts_with("--") => {
                vec![name.to_owned(), value.to_owned()]
            }
            _ => vec![arg],
        });
        while let Some(word) = words.next() {
            let Some(name) = word.strip_prefix("--") else {
                options.folders.push(PathBuf::from(word));
                continue;
            };
            let value = words.next().ok_or(format!("--{name} needs a value"))?;
            options.set(name, &value)?;
        }
        if options.contestants.is_empty() {
            options.contestants = Contestant::ALL.into();
        }
        Ok(options)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let price = match name {
            "only" => {
                let found =
                    Contestant::ALL.into_iter().find(|contestant| contestant.name() == value);
                let names = Contestant::ALL.map(Contestant::name).join(", ");
                self.contestants
                    .push(found.ok_or(format!("--only {value}: must be one of {names}"))?);
                return Ok(());
            }
            "memory-method" => {
                self.memory = match value {
                    "dimm" => MemoryMethod::Dimm,
                    "balloon" => MemoryMethod::Balloon,
                    _ => return Err(format!("--memory-method {value}: must be dimm or balloon")),
                };
                return Ok(());
            }
            "patience" => {
                let fault = |_| format!("--patience {value}: must be {}", Duration::expected());
                self.patience = Some(Duration::read(value).map_err(fault)?);
                return Ok(());
            }
            "price-cpu-unmet" => &mut self.prices.cpu.unmet,
            "price-cpu-change" => &mut self.prices.cpu.change,
            "price-memory-unmet" => &mut self.prices.memory.unmet,
            "price-memory-change" => &mut self.prices.memory.change,
            _ => return Err(format!("there is no option --{name}")),
        };
        let number = value.parse().ok().filter(|price: &f64| *price >= 0.0);
        *price = number.ok_or(format!("--{name} {value}: must be a number of 0 or more"))?;
        Ok(())
    }
}

/// The folders with their sets: those of the options, or else the selection.
fn inputs(options: &Options) -> Result<Vec<(PathBuf, Vec<Set>)>, String> {
    if options.folders.is_empty() {
        let folder = lab::sets::folder()?;
        let selection = lab::sets::read_selection(&folder)?;
        return Ok(vec![(folder, selection)]);
    }
    let read = |folder: &PathBuf| Ok((folder.clone(), read_sets(folder)?));
    options.folders.iter().map(read).collect()
}

fn run(options: &Options) -> Result<(), String> {
    let inputs = inputs(options)?;
    for (kind, cpu, memory) in [
        (GuestKind::Qemu, CpuMethod::Vcpus, options.memory),
        (GuestKind::Qemu, CpuMethod::Cpulimit, options.memory),
        (GuestKind::Lxc, CpuMethod::Cpulimit, MemoryMethod::Auto),
    ] {
        let methods = Methods { kind, cpu, memory };
        println!("== {kind}, CPU by {}\n", cpu_name(cpu));
        show_reaction(options, methods);
        for (folder, sets) in &inputs {
            let mut all = Vec::new();
            for Set { name, traces } in sets {
                let races: Vec<Race> = traces
                    .iter()
                    .flat_map(|trace| Race::from_trace(trace, methods))
                    .map(|race| match options.patience {
                        Some(patience) => race.with_patience(patience),
                        None => race,
                    })
                    .collect();
                show_scores(options, methods, &format!("{}/{name}", folder.display()), &races);
                all.extend(races);
            }
            if sets.len() > 1 {
                show_scores(options, methods, &format!("{}, all", folder.display()), &all);
            }
        }
    }
    speed::show(&options.contestants)
}

fn cpu_name(method: CpuMethod) -> &'static str {
    match method {
        CpuMethod::Cpulimit => "cpulimit",
        CpuMethod::Auto | CpuMethod::Vcpus | CpuMethod::Off => "vCPUs",
    }
}

fn show_reaction(options: &Options, methods: Methods) {
    println!(
        "Reaction of a calm VM that becomes busy at any phase, in seconds (p50 / p95 of {})",
        reaction::ROUNDS
    );
    println!("{:14}{:>20}{:>20}{:>12}", "", "onset → decision", "→ 8 cores live", "changes");
    for contestant in &options.contestants {
        // A fixed size does not react.
        if matches!(contestant, Contestant::Static | Contestant::Clairvoyant) {
            continue;
        }
        let reaction = reaction::reaction(*contestant, methods, options.prices.cpu);
        let both = |sorted: &[f64]| {
            let show = |fraction| match percentile(sorted, fraction) {
                Some(value) if value.is_finite() => format!("{value:.1}"),
                _ => "never".to_owned(),
            };
            format!("{} / {}", show(0.5), show(0.95))
        };
        let changes = percentile(&reaction.changes, 0.95).filter(|changes| changes.is_finite());
        println!(
            "{:14}{:>20}{:>20}{:>12}",
            contestant.name(),
            both(&reaction.decision),
            both(&reaction.all_live),
            changes.map_or("–".to_owned(), |changes| format!("{changes:.0}")),
        );
    }
    println!();
}

const COLUMNS: [&str; 8] = [
    "short ≤ 0.1 %",
    "changes/day",
    "VMs ≤ 24",
    "CPU alloc/used",
    "own shortages/day",
    "mem alloc/used",
    "cost CPU",
    "cost memory",
];

fn show_scores(options: &Options, methods: Methods, title: &str, races: &[Race]) {
    println!("{title}");
    print!("{:14}", "");
    COLUMNS.iter().for_each(|column| print!("{column:>18}"));
    println!();
    for contestant in &options.contestants {
        let cpu = scores::cpu(races, *contestant, &options.prices);
        // The memory of a VM does not depend on the method of CPU, so it is scored once.
        let memory = (methods.kind == GuestKind::Lxc || methods.cpu == CpuMethod::Vcpus)
            .then(|| scores::memory(races, *contestant, &options.prices))
            .flatten();
        let percent = |fraction: f64| format!("{:.0} %", fraction * 100.0);
        let cells = [
            cpu.map(|cpu| percent(cpu.vms_rarely_cpu_bound)),
            cpu.map(|cpu| format!("{:.1}", cpu.changes_a_day)),
            cpu.map(|cpu| percent(cpu.vms_with_few_changes)),
            cpu.map(|cpu| format!("{:.2}", cpu.allocated_to_used)),
            memory.map(|memory| format!("{:.3}", memory.caused_shortages_a_day)),
            memory.map(|memory| format!("{:.2}", memory.allocated_to_used)),
            cpu.map(|cpu| format!("{:.3}", cpu.cost)),
            memory.map(|memory| format!("{:.3}", memory.cost)),
        ];
        print!("{:14}", contestant.name());
        cells.into_iter().for_each(|cell| print!("{:>18}", cell.unwrap_or("–".to_owned())));
        println!();
    }
    println!();
}
