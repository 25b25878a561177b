//! The units of the values and times in a trace.

use vm_autoscale_model::Resource;

/// A row of the table of units.
#[derive(Debug, PartialEq)]
struct Definition {
    /// The name in options and notes.
    name: &'static str,
    /// Its other spellings in the name of a column or in a cell.
    spellings: &'static [&'static str],
    /// `None` for a fraction of the guest's size, which both resources can have.
    resource: Option<Resource>,
    /// The cores, the mebibytes or the fraction in one unit.
    factor: f64,
}

const fn define(
    name: &'static str,
    spellings: &'static [&'static str],
    resource: Option<Resource>,
    factor: f64,
) -> Definition {
    Definition { name, spellings, resource, factor }
}

const CPU: Option<Resource> = Some(Resource::Cpu);
const MEMORY: Option<Resource> = Some(Resource::Memory);
const BYTE: f64 = 1.0 / 1_048_576.0;

/// The units, in the order in which a message suggests them.
static UNITS: [Definition; 14] = [
    define("cores", &["core", "cpus", "vcpus"], CPU, 1.0),
    define("MiB", &["mi", "m"], MEMORY, 1.0),
    define("percent", &["%", "pct", "perc"], None, 0.01),
    define("ratio", &["fraction"], None, 1.0),
    define("core-percent", &[], CPU, 0.01),
    define("millicores", &["m", "mcores"], CPU, 0.001),
    define("KiB", &["ki", "k", "kbmemused"], MEMORY, 1024.0 * BYTE),
    define("bytes", &["b", "byte"], MEMORY, BYTE),
    define("GiB", &["gi", "g"], MEMORY, 1024.0),
    define("TiB", &["ti", "t"], MEMORY, 1_048_576.0),
    define("kB", &["kbytes"], MEMORY, 1e3 * BYTE),
    define("MB", &["mbytes"], MEMORY, 1e6 * BYTE),
    define("GB", &["gbytes"], MEMORY, 1e9 * BYTE),
    define("TB", &[], MEMORY, 1e12 * BYTE),
];

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Unit(&'static Definition);

impl Unit {
    pub(super) fn all(resource: Resource) -> impl Iterator<Item = Self> {
        let fits = move |unit: &&Definition| unit.resource.is_none_or(|own| own == resource);
        UNITS.iter().filter(fits).map(Self)
    }

    pub fn names(resource: Resource) -> Vec<&'static str> {
        Self::all(resource).map(Self::name).collect()
    }

    /// The unit of `resource` with this name or spelling, in any letter case.
    pub fn named(resource: Resource, word: &str) -> Option<Self> {
        Self::all(resource).find(|unit| {
            let mut names = unit.0.spellings.iter().chain([&unit.0.name]);
            names.any(|name| name.eq_ignore_ascii_case(word))
        })
    }

    pub(super) fn name(self) -> &'static str {
        self.0.name
    }

    /// Whether the unit is a fraction of the guest's size.
    pub(super) fn is_percentage(self) -> bool {
        self.0.resource.is_none()
    }

    /// Whether a guest can use thousands of this unit.
    pub(super) fn reaches_thousands(self) -> bool {
        !self.is_percentage() && (self.0.resource == MEMORY || self.0.factor < 1.0)
    }

    /// `value` in cores or mebibytes, for a guest of the size `size`.
    pub(super) fn convert(self, value: f64, size: f64) -> f64 {
        value * self.0.factor * if self.is_percentage() { size } else { 1.0 }
    }

    /// The unit in a note, with the meaning of a name that has two.
    pub(super) fn explained(self) -> String {
        match self.name() {
            "percent" => "percent of the whole guest".to_owned(),
            "ratio" => "fractions of the whole guest".to_owned(),
            name @ ("kB" | "MB" | "GB" | "TB") => format!("{name} (powers of 1000)"),
            name => name.to_owned(),
        }
    }
}

/// The unit of a time that is a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum TimeUnit {
    /// Seconds
    S,
    /// Milliseconds
    Ms,
    /// Microseconds
    Us,
    /// Nanoseconds
    Ns,
    /// Minutes
    Min,
    /// Hours
    H,
    /// Days since 1899-12-30 in local time, as a spreadsheet stores a date
    Spreadsheet,
}

impl TimeUnit {
    /// The unit with this spelling, in lower case.
    pub(super) fn named(word: &str) -> Option<Self> {
        match word {
            "s" | "sec" | "secs" | "second" | "seconds" => Some(Self::S),
            "ms" | "millis" | "milliseconds" => Some(Self::Ms),
            "us" | "µs" | "microseconds" => Some(Self::Us),
            "ns" | "nanoseconds" => Some(Self::Ns),
            "min" | "minute" | "minutes" => Some(Self::Min),
            "h" | "hour" | "hours" => Some(Self::H),
            _ => None,
        }
    }

    /// The unit in which `value` is a time between 2001 and 2100, counted from 1970.
    pub(super) fn of_epoch(value: f64) -> Option<Self> {
        let fits = |unit: &Self| (1e12..4.1e12).contains(&unit.milliseconds(value));
        [Self::S, Self::Ms, Self::Us, Self::Ns].into_iter().find(fits)
    }

    pub(super) fn milliseconds(self, value: f64) -> f64 {
        match self {
            Self::S => value * 1e3,
            Self::Ms => value,
            Self::Us => value / 1e3,
            Self::Ns => value / 1e6,
            Self::Min => value * 60e3,
            Self::H => value * 3600e3,
            // The decimals of a day are not exact, so they are rounded to seconds.
            Self::Spreadsheet => ((value - 25_569.0) * 86_400.0).round() * 1e3,
        }
    }

    pub(super) fn plural(self) -> &'static str {
        match self {
            Self::S => "seconds",
            Self::Ms => "milliseconds",
            Self::Us => "microseconds",
            Self::Ns => "nanoseconds",
            Self::Min => "minutes",
            Self::H => "hours",
            Self::Spreadsheet => "days",
        }
    }
}
