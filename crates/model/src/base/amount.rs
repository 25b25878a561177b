//! The two resources, and amounts of them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Cores, Mib};

/// A resource that the agent scales. CPU and memory are decided separately.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    schemars::JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Resource {
    /// CPU time, in cores.
    Cpu,
    /// Memory, in mebibytes.
    Memory,
}

impl Resource {
    /// The key of the resource in the configuration and in the names of problems: `cpu`, `memory`.
    pub const fn key(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
        }
    }

    /// The unit of amounts in JSON: `cores`, `MiB`.
    pub const fn unit(self) -> &'static str {
        match self {
            Self::Cpu => "cores",
            Self::Memory => "MiB",
        }
    }

    /// Both resources, in the order of all output.
    pub const ALL: [Self; 2] = [Self::Cpu, Self::Memory];

    /// Converts cores or mebibytes to an amount of this resource.
    pub fn amount(self, value: impl Into<f64>) -> Amount {
        let value = value.into();
        match self {
            Self::Cpu => Amount::Cpu(Cores::from_f64(value)),
            Self::Memory => Amount::Memory(Mib::from_f64(value)),
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Cpu => "CPU",
            Self::Memory => "memory",
        })
    }
}

/// An amount of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Amount {
    /// Cores.
    Cpu(Cores),
    /// Mebibytes.
    Memory(Mib),
}

impl Amount {
    pub fn resource(self) -> Resource {
        match self {
            Self::Cpu(_) => Resource::Cpu,
            Self::Memory(_) => Resource::Memory,
        }
    }

    /// The amount as a number, in cores or mebibytes.
    pub fn value(self) -> f64 {
        match self {
            Self::Cpu(cores) => cores.as_f64(),
            Self::Memory(mib) => mib.as_f64(),
        }
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // 0.999 cores are printed as 1.
            Self::Cpu(cores) if cores.to_string() == "1" => f.pad("1 core"),
            Self::Cpu(cores) => f.pad(&format!("{cores} cores")),
            Self::Memory(mib) => mib.fmt(f),
        }
    }
}

/// The free memory that a guest of the configured `size` keeps above its need: 1/64 of the need, at least 512 MiB. A small guest keeps
/// a quarter of its size, or of its need once it has outgrown that.
///
/// The margin must last until a rise is seen and the guest has more. That takes half a second for a balloon or virtio-mem, which is enough
/// for 1,000 MiB a second. DIMMs need `qm` and some seconds, which is enough for 100 MiB a second.
/// The percentage covers the memory that the kernel of a large guest keeps free.
pub fn memory_margin(need: Mib, size: Mib) -> Mib {
    Mib((need.0 / 64).max(512).min(size.max(need).0 / 4))
}

/// The free memory below which a guest is under memory pressure: half of its [`memory_margin`].
pub fn pressure_margin(need: Mib, size: Mib) -> Mib {
    Mib(memory_margin(need, size).0 / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cores_have_the_plural_of_the_number_that_is_printed() {
        let text = [0.5, 0.999, 1.0, 1.004, 1.01].map(|cores| {
            let amount = Amount::Cpu(Cores::from_f64(cores));
            amount.to_string()
        });
        assert_eq!(text, ["0.5 cores", "1 core", "1 core", "1 core", "1.01 cores"]);
    }
}
