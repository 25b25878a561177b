//! What the name of a column or series says about its content.

use vm_autoscale_model::Resource;

use super::{Options, TimeUnit, Unit, sar};

/// The content of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Usage(Resource),
    /// The size of the guest at that time.
    Size(Resource),
}

impl Role {
    pub(super) const ALL: [Self; 4] = [
        Self::Usage(Resource::Cpu),
        Self::Usage(Resource::Memory),
        Self::Size(Resource::Cpu),
        Self::Size(Resource::Memory),
    ];

    /// The position in [`Self::ALL`].
    pub(super) fn index(self) -> usize {
        match self {
            Self::Usage(Resource::Cpu) => 0,
            Self::Usage(Resource::Memory) => 1,
            Self::Size(Resource::Cpu) => 2,
            Self::Size(Resource::Memory) => 3,
        }
    }
}

/// How well a name fits a role, from the worst fit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    /// The option is a part of the name.
    Part,
    /// The words of the name suggest the role. If there is an option, it is a part of the name.
    Likely,
    /// The name is the option or, without an option, the name in the agent's own form.
    Exact,
}

const TIME: [&str; 9] =
    ["time", "timestamp", "datetime", "date", "clock", "epoch", "unixtime", "ts", "elapsed"];
const ABOUT_TIME: [&str; 5] = ["stamp", "utc", "unix", "local", "in"];
const CPU: [&str; 5] = ["cpu", "vcpu", "cores", "processor", "cpuutilization"];
const MEMORY: [&str; 4] = ["memory", "mem", "ram", "kbmemused"];
/// Words for something else than the whole usage of the guest.
const NOT_USAGE: [&str; 40] = [
    "max",
    "maximum",
    "min",
    "minimum",
    "total",
    "limit",
    "limits",
    "size",
    "count",
    "number",
    "num",
    "allocated",
    "request",
    "requests",
    "free",
    "available",
    "avail",
    "idle",
    "wait",
    "iowait",
    "steal",
    "user",
    "nice",
    "system",
    "time",
    "seconds",
    "pressure",
    "load",
    "throttled",
    "cache",
    "cached",
    "buffers",
    "swap",
    "host",
    "model",
    "temp",
    "temperature",
    "mhz",
    "unused",
    "queue",
];
/// The sizes in `rrddata`, in prometheus-pve-exporter and in sar.
const CPU_SIZES: [&str; 3] = ["maxcpu", "pve_cpu_usage_limit", sar::CPUS];
const MEMORY_SIZES: [&str; 2] = ["maxmem", "pve_memory_size_bytes"];

/// The name without the labels of Prometheus and without the host that Zabbix puts before an item.
fn stem(name: &str) -> &str {
    let name = name.split('{').next().unwrap_or(name);
    name.rsplit(": ").next().unwrap_or(name)
}

/// The words of a name in lower case, without numbers. `%` is a word, and `cpuCores` has two.
pub(super) fn words(name: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut rest = stem(name).chars().take(200).peekable();
    while let Some(c) = rest.next() {
        match c {
            '%' => spaced += " % ",
            _ => spaced.extend(c.to_lowercase()),
        }
        // `MiB` and `vCPU` are one word each.
        let word = spaced.rsplit(|c: char| !c.is_alphabetic()).next().map_or(0, str::len);
        if word > 2 && c.is_lowercase() && rest.peek().is_some_and(|next| next.is_uppercase()) {
            spaced.push(' ');
        }
    }
    // A program that splits names into words makes `Mi B` of `MiB`.
    let spaced = format!("{spaced} ").replace("i b ", "ib ").replace("i b)", "ib)");
    let words = spaced.split(|c: char| !c.is_alphanumeric() && c != '%');
    let words = words.filter(|word| !word.bytes().all(|b| b.is_ascii_digit()));
    words.map(str::to_owned).collect()
}

/// Whether `name` is one of `names`, in any letter case.
pub(super) fn is_among(name: &str, names: &[&str]) -> bool {
    names.iter().any(|other| other.eq_ignore_ascii_case(name))
}

/// Whether the column `name` has the times.
pub(super) fn is_time(name: &str, options: &Options) -> bool {
    if let Some(asked) = &options.time_column {
        let without_unit = name.rsplit_once(" (").map_or(name, |(name, _)| name);
        return is_among(asked, &[name, without_unit]);
    }
    let words = words(name);
    let is_time = |word: &String| TIME.contains(&word.as_str());
    let fits = |word: &String| {
        is_time(word) || ABOUT_TIME.contains(&word.as_str()) || TimeUnit::named(word).is_some()
    };
    stem(name) == name && words.iter().any(is_time) && words.iter().all(fits)
}

pub(super) fn time_unit(name: &str) -> Option<TimeUnit> {
    words(name).iter().rev().find_map(|word| TimeUnit::named(word))
}

/// The unit in a name. A percentage goes first, as in `cores %`; otherwise the last unit counts.
pub(super) fn unit(resource: Resource, name: &str) -> Option<Unit> {
    let words = words(name);
    // A single letter counts only in brackets: it can be the name of a guest.
    let is_clear = |word: &&String| word.len() > 1 || *word == "%" || name.ends_with([')', ']']);
    let units = words.iter().filter(is_clear).filter_map(|word| Unit::named(resource, word));
    units.max_by_key(|unit| unit.is_percentage())
}

/// How well the column `name` fits `role`; `None` if it does not.
pub(super) fn fit(name: &str, role: Role, options: &Options) -> Option<Fit> {
    let (asked, nouns, own) = match role {
        Role::Size(Resource::Cpu) => {
            return is_among(stem(name), &CPU_SIZES).then_some(Fit::Likely);
        }
        Role::Size(Resource::Memory) => {
            return is_among(stem(name), &MEMORY_SIZES).then_some(Fit::Likely);
        }
        Role::Usage(Resource::Memory) if options.omits_memory() => return None,
        Role::Usage(Resource::Cpu) => (&options.cpu_column, &CPU[..], ["cpu", "cores"]),
        Role::Usage(Resource::Memory) => (&options.memory_column, &MEMORY[..], ["memory", "mib"]),
    };
    let words = words(name);
    // `system.cpu.util` is the key of Zabbix for all CPU usage.
    let mut about = words.iter().skip(usize::from(stem(name).starts_with("system.")));
    let is_likely = words.iter().any(|word| nouns.contains(&word.as_str()))
        && !about.any(|word| NOT_USAGE.contains(&word.as_str()))
        && !name.contains("mode=");
    match asked {
        None if words == own => Some(Fit::Exact),
        None => is_likely.then_some(Fit::Likely),
        Some(asked) if name.eq_ignore_ascii_case(asked) => Some(Fit::Exact),
        Some(asked) if !name.to_lowercase().contains(&asked.to_lowercase()) => None,
        Some(_) => Some(if is_likely { Fit::Likely } else { Fit::Part }),
    }
}
