//! The size to which a limit such as `200%` refers when `prepare` computes a ceiling.
//!
//! A VM can grow to its ceiling and then lose its baseline: a clone of a snapshot has none, nor has a VM after a release
//! and a rollback. Another tool can also delete `shares` or `vcpus`. The ceiling then looks like the configured size, and
//! `200%` would double it again. So while a VM has the ceiling of a record, percentages refer to the original size in
//! that record.

use serde::{Deserialize, Serialize};

use super::OwnedConfig;
use crate::files::SharedFiles;
use vm_autoscale_model::{ConfiguredOptions, GuestKind, Mib, Resource, Setting};

/// The vCPUs and the memory of a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sizes {
    pub(super) vcpus: u32,
    pub(super) memory: Mib,
}

impl Sizes {
    pub(super) fn of(configured: &ConfiguredOptions) -> Self {
        Self {
            vcpus: configured.vcpus.unwrap_or(configured.max_vcpus),
            memory: configured.most_memory(),
        }
    }

    /// The size of `resource`, in vCPUs or MiB.
    pub(super) fn get(self, resource: Resource) -> u64 {
        match resource {
            Resource::Cpu => self.vcpus.into(),
            Resource::Memory => self.memory.0,
        }
    }

    pub(super) fn set(&mut self, resource: Resource, size: u64) {
        match resource {
            Resource::Cpu => self.vcpus = u32::try_from(size).unwrap_or(u32::MAX),
            Resource::Memory => self.memory = Mib(size),
        }
    }
}

impl OwnedConfig {
    /// The configured options at the next start, with the sizes from before the preparation if they have risen since. Records
    /// that cannot be read do not count.
    pub fn percentage_base(&self, files: &impl SharedFiles) -> ConfiguredOptions {
        if self.config.kind() == GuestKind::Lxc {
            return self.configured;
        }
        let is = self
            .config
            .next_as_configured(&self.configured)
            .configured_options();
        let mut base = is;
        base.before_prepare = self.before_prepare(files, &is).unwrap_or_default();
        if let Some((before, ceiling)) = self
            .preparation(files)
            .ok()
            .and_then(|record| record.changes.sizes)
        {
            let has = Sizes::of(&is);
            if is.max_vcpus == ceiling.vcpus && before.vcpus < has.vcpus.min(ceiling.vcpus) {
                base.vcpus = Some(before.vcpus);
            }
            if is.memory == ceiling.memory && before.memory < has.memory.min(ceiling.memory) {
                (base.balloon, base.shares) = (Some(before.memory), Some(0));
            }
        }
        base
    }

    /// The part of the configured memory that `prepare` has added for the ceiling. It is unknown while another size is pending.
    pub fn overhead(&self, files: &impl SharedFiles) -> Option<Mib> {
        let mut options = self.configured;
        options.before_prepare = self.before_prepare(files, &options).ok()?;
        let overhead = options
            .most_memory()
            .saturating_sub(options.unprepared().most_memory());
        (overhead > Mib::ZERO && !self.config.is_pending("balloon")).then_some(overhead)
    }

    /// The admin's size, to which percentages refer, and the ceiling that the VM has with `settings`.
    pub(super) fn sizes_with(
        &self,
        files: &impl SharedFiles,
        settings: &[Setting],
    ) -> (Sizes, Sizes) {
        let next = self.config.next_as_configured(&self.configured);
        let value = |name: &str| {
            settings
                .iter()
                .find(|setting| setting.option == name)
                .map(|setting| setting.value.as_str())
        };
        let cores = value("cores").and_then(|cores| cores.parse().ok());
        let memory = value("memory").and_then(|memory| memory.parse().ok());
        let ceiling = Sizes {
            vcpus: next.sockets.saturating_mul(cores.unwrap_or(next.cores)),
            memory: memory.map_or(next.memory, Mib),
        };
        let base = self.percentage_base(files);
        let size = Sizes {
            memory: base.unprepared().most_memory().min(base.most_memory()),
            ..Sizes::of(&base)
        };
        (size, ceiling)
    }
}
