//! The configured size of a guest, which a CPU limit of ours or an overwritten size can hide.

use crate::Preparation;
use crate::file::{Values, number, options};
use crate::record::Layers;
use vm_autoscale_model::{Amount, BeforePrepare, ConfiguredOptions, Mib, Resource, SizeOption};
use vm_autoscale_options::advice::resize::size_of;
use vm_autoscale_options::vcpu_slots::Filling;

impl Preparation<'_> {
    /// The configured values of `resource` at the next start.
    pub(crate) fn layers(&self, resource: Resource) -> Layers {
        self.overwritten(resource)
            .cloned()
            .unwrap_or_else(|| Layers::plain(self.file.next(resource)))
    }

    /// The configured size of `resource` in the running guest, and at its next start.
    pub fn sizes(&self, resource: Resource) -> [Option<Amount>; 2] {
        let has = match self.overwritten_as(&self.file.running(resource)) {
            Some(layers) => self.file.size(&layers.plain),
            None => size_of(&self.file.configured, resource),
        };
        [has, self.file.size(&self.layers(resource).plain)]
    }

    /// What `prepare` has replaced with the `configured` options, which this VM has now or at its next start.
    pub fn before_prepare(&self, configured: &ConfiguredOptions) -> BeforePrepare {
        let file = &self.file;
        let overwritten = self.overwritten_now_or_next();
        let find = |resource| {
            let has_values = |values: &Values| {
                options(resource)[1..]
                    .iter()
                    .all(|option| number(values, *option) == configured.get(*option))
            };
            overwritten
                .iter()
                .find(|layers| layers.resource() == resource && has_values(&layers.written))
        };
        let memory =
            find(Resource::Memory).filter(|layers| layers.has_overwritten(SizeOption::Balloon));
        let cpu = find(Resource::Cpu);
        let behind_old_limit =
            cpu.filter(|layers| layers.has_overwritten(SizeOption::Cpulimit)).map(|layers| {
                let plain = file.options(&layers.plain);
                (plain.vcpus.unwrap_or(plain.max_vcpus), plain.cpulimit)
            });
        let configs = [file.config, file.config.next()];
        let has_filled_slots = |config: &&_| {
            vm_autoscale_options::VmConfig::slots_with(config, Filling::All)
                == Some(configured.max_vcpus)
        };
        let is_own_limit = Self::is_own_limit(configured.cpulimit, &configs);
        let behind_limit =
            configs.into_iter().find(has_filled_slots).map(|config| match configured.cpulimit {
                Some(limit) if is_own_limit => (limit.ceil(), Self::limit_before(&self.record)),
                limit => (config.all_cores(), limit),
            });
        BeforePrepare {
            memory: memory.map(|layers| {
                let plain = file.options(&layers.plain);
                (plain.memory, plain.balloon, plain.shares)
            }),
            cpu: behind_limit.or(behind_old_limit),
            has_set_shares: memory.is_some_and(|layers| layers.has_overwritten(SizeOption::Shares)),
            has_added_cores: cpu.is_some() || file.config.vcpu_slots.is_some(),
        }
    }

    /// The options to which a limit such as `200%` refers: the configured ones at the next start.
    pub fn percentage_base(&self) -> ConfiguredOptions {
        let file = &self.file;
        if !file.is_vm() {
            return file.configured;
        }
        let mut base = file.config.next_as_configured(&file.configured).configured_options();
        base.before_prepare = self.before_prepare(&base);
        base
    }

    /// The part of the running guest's configured memory that an earlier version has added for its ceiling.
    pub fn overhead(&self) -> Option<Mib> {
        let mut options = self.file.configured;
        options.before_prepare = self.before_prepare(&options);
        let overhead = options.most_memory().saturating_sub(options.unprepared().most_memory());
        (overhead > Mib::ZERO).then_some(overhead)
    }
}
