//! Limits as percentages of a guest's configured size, so that one setting fits guests of all sizes.

use std::borrow::Cow;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    AmbiguousLimits, Amount, ConfiguredOptions, Cores, CpuMethod, Mib, Overrides, RequestedLimits,
    VmSettings,
};

/// A percentage of a guest's configured size, in whole percent: `150%`.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(try_from = "String", into = "String")]
#[schemars(rename = "Share")]
pub struct Percentage(u32);

impl Percentage {
    /// This percentage of `size`. Above a whole number of cores it is rounded up to whole cores, since vCPUs have no fractions.
    fn of_cpu(self, size: Cores) -> Cores {
        let scaled = Cores::from_f64(size.as_f64() * f64::from(self.0) / 100.0);
        if scaled > size && size.floor() == size.ceil() {
            Cores::whole(scaled.ceil())
        } else {
            scaled.max(Cores::milli(100))
        }
    }

    fn of_memory(self, size: Mib) -> Mib {
        Mib(size.0.saturating_mul(self.0.into()) / 100).max(Mib(16))
    }
}

impl TryFrom<String> for Percentage {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let number =
            text.strip_suffix('%').map(|number| number.strip_suffix(' ').unwrap_or(number));
        let digits = number.filter(|number| number.bytes().all(|b| b.is_ascii_digit()));
        match digits.map(str::parse) {
            Some(Ok(percent @ 1..=10_000)) => Ok(Self(percent)),
            _ => Err("a percentage must be a whole number, 1% to 10000%"),
        }
    }
}

impl From<Percentage> for String {
    fn from(percentage: Percentage) -> Self {
        format!("{}%", percentage.0)
    }
}

/// A minimum or a maximum as an admin writes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "expected a number, or a percentage such as \"150%\"")]
#[schemars(inline, rename = "Bound")]
pub enum LimitValue<T> {
    /// Cores or MiB.
    Size(T),
    /// A percentage of the guest's own size.
    #[serde(rename = "Share")]
    Percentage(Percentage),
}

impl<T: Copy + PartialOrd> LimitValue<T> {
    /// The limit that the two fields of the settings stand for.
    pub fn join(size: Option<T>, percentage: Option<Percentage>) -> Option<Self> {
        size.map(Self::Size).or(percentage.map(Self::Percentage))
    }

    /// The values of the two fields of the settings.
    pub fn split(self) -> (Option<T>, Option<Percentage>) {
        match self {
            Self::Size(size) => (Some(size), None),
            Self::Percentage(percentage) => (None, Some(percentage)),
        }
    }

    /// Whether this limit is above `other` for every guest.
    pub fn is_above(self, other: Self) -> bool {
        match (self, other) {
            (Self::Size(one), Self::Size(other)) => one > other,
            (Self::Percentage(one), Self::Percentage(other)) => one > other,
            _ => false,
        }
    }
}

impl<T: Copy + Into<Amount>> fmt::Display for LimitValue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Size(size) => write!(f, "{}", size.into()),
            Self::Percentage(percentage) => f.write_str(&String::from(percentage)),
        }
    }
}

/// The limits of a profile or a window that are percentages. [`VmSettings::for_guest`] turns them into sizes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct RelativeLimits {
    pub cpu_min: Option<Percentage>,
    pub cpu_max: Option<Percentage>,
    pub memory_min: Option<Percentage>,
    pub memory_max: Option<Percentage>,
    /// The least memory, if it was written without a unit, and so may be meant as a percentage.
    #[serde(skip)]
    pub bare_memory_min: Option<Mib>,
    /// The same for the most memory.
    #[serde(skip)]
    pub bare_memory_max: Option<Mib>,
}

impl RelativeLimits {
    pub fn is_empty(&self) -> bool {
        [self.cpu_min, self.cpu_max, self.memory_min, self.memory_max] == [None; 4]
    }

    /// The same limits as `manage` would store them.
    pub fn as_admin_limits(&self) -> AdminLimits {
        fn range<T>(
            min: Option<Percentage>,
            max: Option<Percentage>,
        ) -> Option<RequestedLimits<LimitValue<T>>> {
            min.or(max).map(|_| RequestedLimits {
                min: min.map(LimitValue::Percentage),
                max: max.map(LimitValue::Percentage),
            })
        }
        AdminLimits {
            cpu: range(self.cpu_min, self.cpu_max),
            memory: range(self.memory_min, self.memory_max),
            cpu_method: None,
        }
    }

    /// Fills the minimums and maximums that have no size yet.
    fn fill(
        self,
        configured: &ConfiguredOptions,
        cpu: [&mut Option<Cores>; 2],
        memory: [&mut Option<Mib>; 2],
    ) {
        let unprepared = configured.unprepared();
        for (limit, percentage) in cpu.into_iter().zip([self.cpu_min, self.cpu_max]) {
            *limit = limit.or_else(|| Some(percentage?.of_cpu(unprepared.cpu_size()?)));
        }
        let [min, max] = memory;
        // The balloon of a prepared VM also has the overhead of its ceiling, which only a maximum below 100 % takes away.
        let balloon = configured.most_memory();
        let size = unprepared.most_memory().min(balloon);
        let most = |percentage: Percentage| {
            let most = percentage.of_memory(size);
            if most >= size { most.max(balloon) } else { most }
        };
        *min = min.or_else(|| Some(self.memory_min?.of_memory(size)));
        *max = max.or(self.memory_max.map(most));
    }
}

/// The limits that an admin gave one guest with `manage`. They replace those of the configuration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AdminLimits {
    /// In cores, or as shares.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu: Option<RequestedLimits<LimitValue<Cores>>>,
    /// In MiB, or as shares.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<RequestedLimits<LimitValue<Mib>>>,
    /// The value for `cpu.method`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_method: Option<CpuMethod>,
}

impl AdminLimits {
    /// Whether no resource is named.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Replaces the limits of the resources that `new` names. A range without ends removes them, as `auto` removes
    /// the method.
    pub fn update(&mut self, new: Self) {
        self.cpu_method = new.cpu_method.or(self.cpu_method).filter(|it| *it != CpuMethod::Auto);
        self.cpu = new.cpu.or(self.cpu).filter(|it| it.min.or(it.max).is_some());
        self.memory = new.memory.or(self.memory).filter(|it| it.min.or(it.max).is_some());
    }

    /// Those values of `own` that these limits replace by other ones.
    pub fn overridden(&self, own: &VmSettings) -> Self {
        fn replaced<T: Copy + PartialEq>(
            limits: Option<RequestedLimits<T>>,
            min: Option<T>,
            max: Option<T>,
        ) -> Option<RequestedLimits<T>> {
            let limits = limits?;
            let min = min.filter(|min| limits.min.is_some_and(|new| new != *min));
            let max = max.filter(|max| limits.max.is_some_and(|new| new != *max));
            min.or(max).map(|_| RequestedLimits { min, max })
        }
        let relative = &own.relative;
        let method = own.cpu.method;
        Self {
            cpu: replaced(
                self.cpu,
                LimitValue::join(own.cpu.min, relative.cpu_min),
                LimitValue::join(own.cpu.max, relative.cpu_max),
            ),
            memory: replaced(
                self.memory,
                LimitValue::join(own.memory.min, relative.memory_min),
                LimitValue::join(own.memory.max, relative.memory_max),
            ),
            cpu_method: self
                .cpu_method
                .filter(|new| *new != method && method != CpuMethod::Auto)
                .map(|_| method),
        }
    }

    pub(super) fn apply(&self, own: &mut VmSettings) {
        own.cpu.method = self.cpu_method.unwrap_or(own.cpu.method);
        if let Some(min) = self.cpu.and_then(|cpu| cpu.min) {
            (own.cpu.min, own.relative.cpu_min) = min.split();
        }
        if let Some(max) = self.cpu.and_then(|cpu| cpu.max) {
            (own.cpu.max, own.relative.cpu_max) = max.split();
            own.has_own_cpu_max = true;
        }
        if let Some(min) = self.memory.and_then(|memory| memory.min) {
            (own.memory.min, own.relative.memory_min) = min.split();
            own.relative.bare_memory_min = None;
        }
        if let Some(max) = self.memory.and_then(|memory| memory.max) {
            (own.memory.max, own.relative.memory_max) = max.split();
            own.relative.bare_memory_max = None;
        }
    }
}

impl fmt::Display for AdminLimits {
    /// `cpu.min 2 cores, cpu.max 200%`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            self.cpu.and_then(|cpu| Some(format!("cpu.min {}", cpu.min?))),
            self.cpu.and_then(|cpu| Some(format!("cpu.max {}", cpu.max?))),
            self.cpu_method.map(|method| format!("cpu.method {}", <&str>::from(method))),
            self.memory.and_then(|memory| Some(format!("memory.min {}", memory.min?))),
            self.memory.and_then(|memory| Some(format!("memory.max {}", memory.max?))),
        ];
        f.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}

impl VmSettings {
    /// These settings with a size for each percentage, also in the windows. A percentage always refers to the
    /// configured size, however often the guest has been resized. A resource with an [ambiguous limit](crate::AmbiguousLimit) is off.
    ///
    /// The method `auto` moves `cores` of a container without a CPU limit with `prepare`, or if its maximum is a percentage or
    /// comes from `manage`. A number in a profile can be meant for its VMs only.
    pub fn for_guest(&self, configured: &ConfiguredOptions) -> Cow<'_, Self> {
        let mut windows = self.schedule.iter();
        let moves_cores = self.cpu.method == CpuMethod::Auto
            && (self.prepare || self.has_own_cpu_max || self.relative.cpu_max.is_some())
            && configured.cores.is_some()
            && configured.cpulimit.is_none();
        let ambiguous = AmbiguousLimits::find(self, configured);
        if !moves_cores
            && ambiguous == AmbiguousLimits::default()
            && self.relative.is_empty()
            && windows.all(|window| window.sets.relative.is_empty())
        {
            return Cow::Borrowed(self);
        }
        let mut own = self.clone();
        if moves_cores {
            own.cpu.method = CpuMethod::Vcpus;
        }
        ambiguous.switch_off(&mut own);
        let cpu = &mut own.cpu;
        let memory = &mut own.memory;
        own.relative.fill(
            configured,
            [&mut cpu.min, &mut cpu.max],
            [&mut memory.min, &mut memory.max],
        );
        for window in &mut own.schedule {
            let Overrides { cpu_min, cpu_max, memory_min, memory_max, relative, .. } =
                &mut window.sets;
            relative.fill(configured, [cpu_min, cpu_max], [memory_min, memory_max]);
        }
        Cow::Owned(own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{GuestKind, Limits};

    fn limits(json: &str, configured: ConfiguredOptions) -> Limits {
        let mut own = VmSettings::default();
        serde_json::from_str::<AdminLimits>(json).unwrap().apply(&mut own);
        Limits::new(&own, &configured)
    }

    #[test]
    fn a_prepared_vm_has_the_limits_that_it_had_before() {
        let shares = r#"{"cpu": {"min": 2, "max": "150%"}, "memory": {"max": "150%"}}"#;
        let plain =
            ConfiguredOptions { max_vcpus: 3, memory: Mib::gib(8), ..ConfiguredOptions::default() };
        let prepared = ConfiguredOptions {
            max_vcpus: 5,
            vcpus: Some(3),
            memory: Mib::gib(12),
            balloon: Some(Mib::gib(8)),
            shares: Some(0),
            ..plain
        };
        let before = limits(shares, plain);
        assert_eq!((before.cpu_min, before.cpu_max), (Cores::whole(2), Cores::whole(5)));
        assert_eq!((before.memory_min, before.memory_max), (Mib::gib(2), Mib::gib(12)));
        assert_eq!(limits(shares, prepared), before);
    }

    #[test]
    fn a_container_with_all_cpus_has_no_size_for_a_percentage() {
        let all = ConfiguredOptions {
            kind: GuestKind::Lxc,
            memory: Mib(512),
            ..ConfiguredOptions::default()
        };
        assert_eq!(limits(r#"{"cpu": {"min": "50%", "max": "200%"}}"#, all), limits("{}", all));
    }

    #[test]
    fn a_percentage_is_a_whole_number() {
        for wrong in ["0%", "+5%", "1.5%", "10001%", "%", "150", "99999999999%"] {
            assert!(Percentage::try_from(wrong.to_owned()).is_err(), "{wrong}");
        }
    }
}
