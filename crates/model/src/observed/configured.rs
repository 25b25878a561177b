//! The configured options of a guest: those that the agent can set, with their values.

use std::fmt;

use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};

use crate::{BeforePrepare, Cores, GuestKind, Method, Mib};

/// An option of a guest's configuration that the agent can set and `release` restores.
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
pub enum SizeOption {
    /// The number of plugged vCPUs.
    Vcpus,
    Cpulimit,
    /// The memory including all DIMMs.
    Memory,
    /// The size of the balloon, or the minimum of auto-ballooning.
    Balloon,
    /// The weight of the VM in auto-ballooning; 0 turns auto-ballooning off.
    Shares,
    /// The CPUs of a container. The agent does not set `cores` of a VM.
    Cores,
}

/// The value of a [`SizeOption`]: thousandths of a core for `cpulimit`, MiB for memory, otherwise a number. `None`
/// means unset.
pub type SizeValue = Option<u64>;

impl SizeOption {
    /// All options. `shares` comes before `balloon`, because `qm set` needs this order.
    pub const ALL: [Self; 6] =
        [Self::Vcpus, Self::Cpulimit, Self::Memory, Self::Shares, Self::Balloon, Self::Cores];

    /// The name of the option in Proxmox VE.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Vcpus => "vcpus",
            Self::Cpulimit => "cpulimit",
            Self::Memory => "memory",
            Self::Balloon => "balloon",
            Self::Shares => "shares",
            Self::Cores => "cores",
        }
    }

    /// The method that sets the option in a VM.
    pub const fn method(self) -> Method {
        match self {
            Self::Vcpus => Method::Vcpus,
            Self::Cpulimit => Method::Cpulimit,
            Self::Memory => Method::Dimm,
            Self::Balloon | Self::Shares => Method::Balloon,
            Self::Cores => Method::Cores,
        }
    }

    /// The method that sets the option in a guest of this kind.
    pub const fn method_of(self, kind: GuestKind) -> Method {
        match (kind, self) {
            (GuestKind::Lxc, Self::Cpulimit) => Method::ContainerCpuLimit,
            (GuestKind::Lxc, Self::Memory) => Method::Limit,
            _ => self.method(),
        }
    }

    /// Converts an argument of `qm set` to a value.
    pub fn parse(self, text: &str) -> SizeValue {
        match self {
            Self::Cpulimit => {
                let cores = text.parse().ok().map(Cores::from_f64)?;
                (cores > Cores::ZERO).then(|| u64::from(cores.as_milli()))
            }
            _ => text.parse().ok(),
        }
    }

    /// Converts a value to an argument of `qm set`; `None` if the option must be deleted.
    pub fn text(self, value: SizeValue) -> Option<String> {
        value.map(|value| match self {
            Self::Cpulimit => format!("{}", value as f64 / 1000.0),
            _ => value.to_string(),
        })
    }

    /// The value for people: `4`, `2.5 GiB`, `unset`.
    pub fn show(self, value: SizeValue) -> String {
        match (self, value) {
            (_, None) => "unset".to_owned(),
            (Self::Memory | Self::Balloon, Some(mib)) => Mib(mib).to_string(),
            _ => self.text(value).unwrap_or_default(),
        }
    }

    /// The order of values: an unset option has no limit, so it is the highest.
    pub const fn rank(value: SizeValue) -> u64 {
        match value {
            Some(value) => value,
            None => u64::MAX,
        }
    }

    /// Whether `value` is one of the bounds or between them, in either order.
    pub fn is_between(value: SizeValue, one: SizeValue, other: SizeValue) -> bool {
        let [value, one, other] = [value, one, other].map(Self::rank);
        (one.min(other)..=one.max(other)).contains(&value)
    }
}

/// The options of a guest as the admin configured them, without the agent's changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, schemars::JsonSchema)]
#[schemars(extend("required" = ["kind", "cpulimit", "memory"]))]
#[schemars(rename = "OwnerSettings")]
pub struct ConfiguredOptions {
    #[serde(default)]
    pub kind: GuestKind,
    /// `sockets` × `cores` of a VM; 0 for a container.
    #[serde(default)]
    pub max_vcpus: u32,
    /// `cores` of a container; `None` means all CPUs of the node.
    #[serde(default)]
    pub cores: Option<u32>,
    /// `vcpus`; `None` means all.
    pub vcpus: Option<u32>,
    /// `cpulimit`; `None` means no limit.
    pub cpulimit: Option<Cores>,
    pub memory: Mib,
    /// `balloon`; `None` means unset.
    pub balloon: Option<Mib>,
    /// `shares`; `None` means unset.
    pub shares: Option<u32>,
    /// The most that the virtio-mem device in `args` can add. It comes from the present file, and is not stored with the options.
    #[serde(skip)]
    pub virtio_mem: Mib,
    /// Whether the agent plugs the vCPUs through slots in `args`. This comes from the present file too.
    #[serde(skip)]
    pub has_vcpu_slots: bool,
    /// What `prepare` has replaced. It comes from the record of `prepare`, and is not stored with the options.
    #[serde(skip)]
    pub before_prepare: BeforePrepare,
}

impl ConfiguredOptions {
    /// These options without the balloon and the CPU limit that `prepare` has set.
    #[must_use]
    pub fn unprepared(mut self) -> Self {
        let before = std::mem::take(&mut self.before_prepare);
        if let Some((memory, balloon, shares)) = before.memory {
            // The record already has a larger size of `rightsize` while that is pending.
            self.balloon = balloon.min(self.balloon);
            self.memory = memory.min(self.memory);
            self.shares = shares;
        }
        if let Some((vcpus, cpulimit)) = before.cpu {
            self.vcpus = Some(vcpus);
            self.cpulimit = cpulimit;
        }
        self
    }

    /// Whether `vcpus` is above the cores. Only the slots let a VM start with that, so it is the agent's value.
    pub fn has_grown_into_slots(&self) -> bool {
        self.has_vcpu_slots && self.vcpus > Some(self.max_vcpus)
    }

    /// The `balloon` of a VM, if it is less than all memory.
    pub fn balloon_minimum(&self) -> Option<Mib> {
        self.balloon.filter(|least| Mib::ZERO < *least && *least < self.memory)
    }

    /// The CPUs with which the guest starts, or the CPU limit of a container without `cores`; `None` if it has neither.
    pub fn cpu_size(&self) -> Option<Cores> {
        match self.kind {
            GuestKind::Qemu => Some(Cores::whole(self.vcpus.unwrap_or(self.max_vcpus))),
            GuestKind::Lxc => self.cores.map(Cores::whole).or(self.cpulimit),
        }
    }

    /// The most memory that the guest gets without the agent. With `shares: 0`, Proxmox VE never raises the balloon;
    /// `balloon: 0` means that the VM has none. The balloon can be above `memory` while a larger `memory` is pending.
    pub fn most_memory(&self) -> Mib {
        let is_fixed = |balloon: &Mib| self.shares == Some(0) && *balloon > Mib::ZERO;
        self.balloon.filter(is_fixed).map_or(self.memory, |size| size.min(self.memory))
    }

    /// The options that `release` restores, in this order. `memory` of a VM has a step of its own: a release lowers it
    /// only while the VM is stopped, because the guest can refuse to release DIMMs.
    pub fn restorable(&self) -> &'static [SizeOption] {
        use SizeOption::{Balloon, Cores, Cpulimit, Memory, Shares, Vcpus};
        match self.kind {
            GuestKind::Qemu => &[Vcpus, Cpulimit, Shares, Balloon],
            GuestKind::Lxc => &[Cores, Cpulimit, Memory],
        }
    }

    pub fn get(&self, option: SizeOption) -> SizeValue {
        match option {
            SizeOption::Vcpus => self.vcpus.map(u64::from),
            SizeOption::Cpulimit => self.cpulimit.map(|cores| u64::from(cores.as_milli())),
            SizeOption::Memory => Some(self.memory.0),
            SizeOption::Balloon => self.balloon.map(|size| size.0),
            SizeOption::Shares => self.shares.map(u64::from),
            SizeOption::Cores => self.cores.map(u64::from),
        }
    }

    /// Whether all options have the same values in `other`.
    pub fn has_sizes_of(&self, other: &Self) -> bool {
        let mut options = SizeOption::ALL.into_iter();
        options.all(|option| self.get(option) == other.get(option))
    }

    /// Sets `option` to `value`. `memory` cannot be unset.
    pub fn set(&mut self, option: SizeOption, value: SizeValue) {
        let number = value.map(|value| u32::try_from(value).unwrap_or(u32::MAX));
        match option {
            SizeOption::Vcpus => self.vcpus = number,
            SizeOption::Cpulimit => self.cpulimit = number.map(Cores::milli),
            SizeOption::Memory => self.memory = value.map_or(self.memory, Mib),
            SizeOption::Balloon => self.balloon = value.map(Mib),
            SizeOption::Shares => self.shares = number,
            SizeOption::Cores => self.cores = number,
        }
    }
}

impl Serialize for ConfiguredOptions {
    /// Only the options of the guest's kind.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_map(None)?;
        fields.serialize_entry("kind", &self.kind)?;
        match self.kind {
            GuestKind::Qemu => {
                fields.serialize_entry("max_vcpus", &self.max_vcpus)?;
                fields.serialize_entry("vcpus", &self.vcpus)?;
                fields.serialize_entry("balloon", &self.balloon)?;
                fields.serialize_entry("shares", &self.shares)?;
            }
            GuestKind::Lxc => fields.serialize_entry("cores", &self.cores)?,
        }
        fields.serialize_entry("cpulimit", &self.cpulimit)?;
        fields.serialize_entry("memory", &self.memory)?;
        fields.end()
    }
}

impl fmt::Display for ConfiguredOptions {
    /// The options that `release` restores: `vcpus 2, cpulimit unset, shares unset, balloon 2 GiB`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, option) in self.restorable().iter().enumerate() {
            let comma = if position == 0 { "" } else { ", " };
            let value = option.show(self.get(*option));
            write!(f, "{comma}{} {value}", option.name())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_the_options_of_the_kind_only_and_is_read_back() {
        let container = ConfiguredOptions {
            kind: GuestKind::Lxc,
            memory: Mib(512),
            ..ConfiguredOptions::default()
        };
        let vm = ConfiguredOptions { shares: Some(0), ..ConfiguredOptions::default() };
        for (settings, written) in [
            (container, r#"{"kind":"lxc","cores":null,"cpulimit":null,"memory":512}"#),
            (
                vm,
                r#"{"kind":"qemu","max_vcpus":0,"vcpus":null,"balloon":null,"shares":0,"cpulimit":null,"memory":0}"#,
            ),
        ] {
            assert_eq!(serde_json::to_string(&settings).unwrap(), written);
            let read: ConfiguredOptions = serde_json::from_str(written).unwrap();
            assert_eq!(read, settings);
        }
    }

    #[test]
    fn a_value_is_written_as_it_is_read() {
        let cases = [
            (SizeOption::Vcpus, "4", Some(4), "4"),
            (SizeOption::Cpulimit, "2.31", Some(2310), "2.31"),
            (SizeOption::Cpulimit, "0", None, "unset"),
            (SizeOption::Balloon, "3072", Some(3072), "3 GiB"),
            (SizeOption::Shares, "0", Some(0), "0"),
        ];
        for (option, text, value, shown) in cases {
            assert_eq!(option.parse(text), value, "{text}");
            assert_eq!(option.show(value), shown);
            let mut settings = ConfiguredOptions::default();
            settings.set(option, value);
            assert_eq!(settings.get(option), value);
            if let Some(written) = option.text(value) {
                assert_eq!(written, text);
            }
        }
    }
}
