//! When a guest goes below its configured size.

use serde::Serialize;

use super::{Budgets, PolicyKind, VmSettings};
use crate::{
    ConfiguredOptions, Cores, LedgerSettings, Mib, Prices, RelativeLimits, Resource, Window,
};

/// When a guest goes below its configured size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[derive(strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum Shrink {
    /// The other settings decide: see [`VmSettings::shrinks_always`].
    Auto,
    /// Whenever the guest needs less.
    Always,
    /// Only while the node needs the capacity.
    WhenNeeded,
}

impl Shrink {
    /// The default is not serialised, so that the digest of the settings equals that of a node whose release lacks the key.
    pub(super) fn is_auto(&self) -> bool {
        *self == Self::Auto
    }
}

impl VmSettings {
    /// Whether `resource` goes below the configured size also on a node with free capacity. With `auto`, it does for a guest that is
    /// billed, or has a budget, another policy than `adaptive`, or both a minimum below its `configured` size and a maximum for this resource.
    /// The windows of its schedule count too. A minimum alone is only a floor.
    ///
    /// The settings must be the admin's, without the limits of users.
    pub fn shrinks_always(
        &self,
        resource: Resource,
        configured: &ConfiguredOptions,
        ledger: &LedgerSettings,
    ) -> bool {
        let of_resource = match resource {
            Resource::Cpu => self.cpu.rule.shrink,
            Resource::Memory => self.memory.rule.shrink,
        };
        match (of_resource, self.shrink) {
            (Shrink::Auto, Shrink::Auto) => {
                self.is_billed(ledger) || self.is_sized_by_admin(resource, configured)
            }
            (Shrink::Auto, chosen) | (chosen, _) => chosen == Shrink::Always,
        }
    }

    /// Whether the guest has a price or a budget.
    pub fn is_billed(&self, ledger: &LedgerSettings) -> bool {
        let mut prices = ledger.plan_prices(&self.profile).into_iter().flatten();
        self.budget != Budgets::default() || prices.any(|(_, prices)| *prices != Prices::default())
    }

    fn is_sized_by_admin(&self, resource: Resource, configured: &ConfiguredOptions) -> bool {
        let is_other = |policy| policy != PolicyKind::Adaptive;
        self.has_range_below(resource, configured)
            || is_other(self.policy)
            || self.schedule.iter().any(|window| window.sets.policy.is_some_and(is_other))
    }

    fn has_range_below(&self, resource: Resource, configured: &ConfiguredOptions) -> bool {
        if !self.has_minimum() {
            return false;
        }
        let own = self.for_guest(configured);
        let plain = configured.unprepared();
        let in_windows =
            own.schedule.iter().map(|window| (window.sets.cpu_min, window.sets.memory_min));
        let is_below = |(cpu, memory): (Option<Cores>, Option<Mib>)| match resource {
            Resource::Cpu => cpu.is_some_and(|min| plain.cpu_size().is_none_or(|size| min < size)),
            Resource::Memory => memory.is_some_and(|min| min < plain.most_memory()),
        };
        own.maximum(resource, configured).is_some()
            && in_windows.chain([(own.cpu.min, own.memory.min)]).any(is_below)
    }

    /// Whether a minimum is set for any resource, also in a window of the schedule.
    pub(super) fn has_minimum(&self) -> bool {
        let has_min =
            |limits: &RelativeLimits| limits.cpu_min.is_some() || limits.memory_min.is_some();
        let in_window = |Window { sets, .. }: &Window| {
            sets.cpu_min.is_some() || sets.memory_min.is_some() || has_min(&sets.relative)
        };
        self.cpu.min.is_some()
            || self.memory.min.is_some()
            || has_min(&self.relative)
            || self.schedule.iter().any(in_window)
    }
}
