//! The configuration file of a guest, seen as the three options of each resource.
//!
//! An option can have three values at once. The *active* one is in the file, and may have been set by the agent. The *configured*
//! one is what the file would have without the agent's scaling; the baseline keeps it. A *pending* one applies from the next start.

use std::collections::BTreeMap;

use vm_autoscale_model::{
    Amount, ConfiguredOptions, GuestKind, Resource, Setting, SizeOption, SizeValue,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_options::advice::resize as rules;
use vm_autoscale_options::advice::resize::size_of;
use vm_autoscale_options::config_file::ConfigLines;

/// The options of one resource as text; `None` means that an option is not set.
pub(crate) type Values = BTreeMap<SizeOption, Option<String>>;

/// The options that make up the size of `resource`. The first one is the ceiling, and the second one can hold the guest below it.
pub(crate) const fn options(resource: Resource) -> [SizeOption; 3] {
    match resource {
        Resource::Cpu => [SizeOption::Cores, SizeOption::Vcpus, SizeOption::Cpulimit],
        Resource::Memory => [SizeOption::Memory, SizeOption::Balloon, SizeOption::Shares],
    }
}

/// The size option with this `name`.
pub(crate) fn option_named(name: &str) -> Option<SizeOption> {
    SizeOption::ALL.into_iter().find(|it| it.name() == name)
}

pub(crate) fn resource_of(values: &Values) -> Resource {
    if values.contains_key(&SizeOption::Memory) { Resource::Memory } else { Resource::Cpu }
}

/// The option that is the ceiling among `values`.
pub(crate) fn top(values: &Values) -> SizeOption {
    options(resource_of(values))[0]
}

pub(crate) fn text(values: &Values, option: SizeOption) -> Option<&str> {
    values.get(&option)?.as_deref()
}

/// The number in `text`. `memory` can be written as `current=4096`.
pub(crate) fn parse(option: SizeOption, text: Option<&str>) -> SizeValue {
    option.parse(text?.trim_start_matches("current="))
}

pub(crate) fn number(values: &Values, option: SizeOption) -> SizeValue {
    parse(option, text(values, option))
}

/// Whether `option` is the same in both, however it is spelled.
pub(crate) fn agree(one: &Values, other: &Values, option: SizeOption) -> bool {
    number(one, option) == number(other, option)
}

pub(crate) fn are_same(one: &Values, other: &Values) -> bool {
    one.keys().all(|option| agree(one, other, *option))
}

/// `values` with these `options` from `source`.
pub(crate) fn overlay(values: &Values, source: &Values, options: &[SizeOption]) -> Values {
    let mut values = values.clone();
    for option in options {
        values.insert(*option, text(source, *option).map(str::to_owned));
    }
    values
}

/// `values` with those of `settings` that belong to their resource.
pub(crate) fn with_settings(values: &Values, settings: &[Setting]) -> Values {
    let mut values = values.clone();
    for setting in settings {
        if let Some(value) = option_named(&setting.option).and_then(|it| values.get_mut(&it)) {
            *value = Some(setting.value.clone());
        }
    }
    values
}

/// The file of a guest, and what the baseline says about it.
#[derive(Debug, Clone, Copy)]
pub struct GuestFile<'a> {
    pub config: &'a VmConfig,
    pub lines: &'a ConfigLines,
    /// The active options without the agent's scaling.
    pub configured: ConfiguredOptions,
    /// The options whose pending values belong to a change of the agent that has not ended.
    pub unfinished: &'a [SizeOption],
}

impl GuestFile<'_> {
    pub(crate) fn is_vm(&self) -> bool {
        self.config.kind() == GuestKind::Qemu
    }

    /// Whether the agent has set the active value of `option`.
    pub(crate) fn is_scaled(&self, option: SizeOption) -> bool {
        self.config.configured_options().get(option) != self.configured.get(option)
    }

    pub(crate) fn is_pending(&self, option: SizeOption) -> bool {
        self.config.is_pending(option.name()) && !self.unfinished.contains(&option)
    }

    /// Whether the guest starts with a value of `option` that the agent has set.
    pub(crate) fn starts_scaled(&self, option: SizeOption) -> bool {
        self.is_scaled(option) && !self.is_pending(option)
    }

    fn values(resource: Resource, value: impl Fn(SizeOption) -> Option<String>) -> Values {
        options(resource).map(|it| (it, value(it))).into()
    }

    /// The active values, with those of the agent.
    pub(crate) fn active(&self, resource: Resource) -> Values {
        Self::values(resource, |option| self.lines.active(option.name()).map(str::to_owned))
    }

    /// The values at the next start, with those of the agent.
    pub(crate) fn at_start(&self, resource: Resource) -> Values {
        Self::values(resource, |option| self.lines.at_next_start(option.name()).map(str::to_owned))
    }

    /// The configured values of the running guest.
    pub(crate) fn running(&self, resource: Resource) -> Values {
        let configured = &self.configured;
        let active = self.config.configured_options();
        Self::values(resource, |option| {
            if active.get(option) == configured.get(option) {
                self.lines.active(option.name()).map(str::to_owned)
            } else {
                option.text(configured.get(option))
            }
        })
    }

    /// The configured values at the next start.
    pub(crate) fn next(&self, resource: Resource) -> Values {
        let mut pending = options(resource).to_vec();
        pending.retain(|option| self.is_pending(*option));
        overlay(&self.running(resource), &self.at_start(resource), &pending)
    }

    /// The value of the option `name` at the next start, without the agent's scaling.
    pub(crate) fn configured_at_start(&self, name: &str) -> Option<String> {
        match option_named(name) {
            Some(option) => self.next(option.method().resource()).remove(&option).flatten(),
            None => self.lines.at_next_start(name).map(str::to_owned),
        }
    }

    /// The configured options at the next start, with `values`.
    pub(crate) fn options(&self, values: &Values) -> ConfiguredOptions {
        let next = self.config.next_as_configured(&self.configured);
        let mut options = next.configured_options();
        for option in values.keys().copied() {
            let value = number(values, option);
            match option {
                SizeOption::Cores if self.is_vm() => {
                    let cores = value.map_or(1, |it| u32::try_from(it).unwrap_or(u32::MAX));
                    options.max_vcpus = next.sockets.saturating_mul(cores);
                }
                SizeOption::Memory if value.is_none() => {
                    options.memory = VmConfig::default().memory;
                }
                _ => options.set(option, value),
            }
        }
        options
    }

    /// The configuration at the next start, with `values`, and without our vCPU slots.
    pub(crate) fn with(&self, values: &Values) -> VmConfig {
        let mut lines = self.lines.clone();
        for (option, value) in values {
            lines.set_now(option.name(), value.as_deref());
        }
        VmConfig { vcpu_slots: None, ..VmConfig::parse(&lines.text()).next().clone() }
    }

    /// The size of the guest with `values`; `None` for a container with all CPUs of its node.
    pub(crate) fn size(&self, values: &Values) -> Option<Amount> {
        size_of(&self.options(values), resource_of(values))
    }

    /// The same in cores or MiB.
    pub(crate) fn held_at(&self, values: &Values) -> f64 {
        self.size(values).map_or(f64::INFINITY, Amount::value)
    }

    /// The most that a VM with `values` can get without a power cycle, in vCPUs or MiB.
    pub(crate) fn ceiling(&self, values: &Values) -> f64 {
        let options = self.options(values);
        match resource_of(values) {
            Resource::Cpu => options.max_vcpus.into(),
            Resource::Memory => options.memory.as_f64(),
        }
    }

    /// `values` for another `size`.
    pub(crate) fn resized(&self, values: &Values, size: Amount) -> Values {
        with_settings(values, &rules::settings(&self.with(values), size))
    }

    /// Whether Proxmox VE accepts `vcpus` or `balloon` among `values`.
    pub(crate) fn fits(&self, values: &Values) -> bool {
        let [_, holder, _] = options(resource_of(values));
        number(values, holder).is_none_or(|value| value as f64 <= self.ceiling(values))
    }
}
