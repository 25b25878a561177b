//! The configured size of a guest, which the options of a preparation hide.

use crate::Preparation;
use crate::file::{Values, agree, are_same, number};
use crate::record::{Edition, History};
use vm_autoscale_model::{Amount, BeforePrepare, ConfiguredOptions, Mib, Resource, SizeOption};

impl Preparation<'_> {
    /// The edition of the next start, then the newest ones of the record.
    pub(crate) fn recent(&self, resource: Resource) -> impl Iterator<Item = &Edition> {
        let (state, history) = (self.state(resource), &self.classified(resource).history);
        let newest = history.editions.last().into_iter();
        let was_pending = self.stored_history(resource).and_then(History::running);
        [state.edition()]
            .into_iter()
            .chain(newest)
            .chain(was_pending)
    }

    /// Whether the VM has a memory ceiling now or at its next start, or a tool has just taken it back.
    pub fn has_had_memory_ceiling(&self) -> bool {
        self.recent(Resource::Memory)
            .any(|edition| edition.has_ceiling(&self.file))
    }

    /// The configured size of `resource` in the running guest, and at its next start.
    pub fn sizes(&self, resource: Resource) -> [Option<Amount>; 2] {
        let running = self.file.running(resource);
        let edition = self
            .recent(resource)
            .find(|it| are_same(&it.written, &running));
        let prepared = edition.filter(|edition| edition.holder.is_some());
        let has = prepared.map_or_else(
            || vm_autoscale_pve::advice::resize::size_of(&self.file.configured, resource),
            |edition| edition.size,
        );
        [has, self.state(resource).edition().size]
    }

    /// What `prepare` has replaced with `options`, which are the configured ones of this VM now or at its next start.
    pub fn before_prepare(&self, options: &ConfiguredOptions) -> BeforePrepare {
        let holding = |holder: SizeOption| {
            let is_ours = |values: &Values| number(values, holder) == options.get(holder);
            let mut editions = self.recent(holder.method().resource());
            editions.find(|it| {
                it.holder == Some(holder)
                    && is_ours(&it.written)
                    && !agree(&it.plain, &it.written, holder)
            })
        };
        let memory = holding(SizeOption::Balloon).filter(|_| options.shares == Some(0));
        let memory = memory.map(|edition| {
            let plain = self.file.options(&edition.plain);
            // An edit that has stayed a ceiling is among the plain values, but is not the size.
            let size = Mib::from_f64(edition.amount());
            let is_whole = plain.most_memory() == plain.memory;
            let memory = if is_whole {
                size.min(plain.memory)
            } else {
                plain.memory
            };
            (memory, plain.balloon, plain.shares)
        });
        let limit = holding(SizeOption::Cpulimit).and(options.cpulimit);
        let has_set_shares = |it: &Edition| !agree(&it.plain, &it.written, SizeOption::Shares);
        BeforePrepare {
            has_set_shares: options.shares == Some(0)
                && self.recent(Resource::Memory).any(has_set_shares),
            has_added_cores: self.recent(Resource::Cpu).any(Edition::is_prepared),
            memory,
            vcpus: limit.map(|limit| limit.ceil()),
        }
    }

    /// The options to which a limit such as `200%` refers: the configured ones at the next start, with the configured sizes even if
    /// another tool has deleted a holder. The ceiling would otherwise look like the size, and be doubled again.
    pub fn percentage_base(&self) -> ConfiguredOptions {
        if !self.file.is_vm() {
            return self.file.configured;
        }
        let [cpu, memory] = Resource::ALL.map(|resource| self.state(resource).edition());
        let mut values = cpu.written.clone();
        values.extend(memory.written.clone());
        let mut base = self.file.options(&values);
        base.before_prepare = self.before_prepare(&base);
        if cpu.is_prepared() && self.file.held_at(&cpu.written) > cpu.amount() {
            base.vcpus = Some(cpu.amount().ceil() as u32);
        }
        if memory.is_prepared() && base.most_memory().as_f64() > memory.amount() {
            (base.balloon, base.shares) = (Some(Mib::from_f64(memory.amount())), Some(0));
        }
        base
    }

    /// The part of the running guest's configured memory that `prepare` has added for the ceiling.
    pub fn overhead(&self) -> Option<Mib> {
        let mut options = self.file.configured;
        options.before_prepare = self.before_prepare(&options);
        let overhead = options
            .most_memory()
            .saturating_sub(options.unprepared().most_memory());
        (overhead > Mib::ZERO).then_some(overhead)
    }
}
