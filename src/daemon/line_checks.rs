//! Has Proxmox VE check the configuration of a guest after each edit, so that no scale-up waits for `qm config`.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use crate::commands::Activity;
use vm_autoscale_act::Executor;
use vm_autoscale_host::Job;
use vm_autoscale_model::{Plan, Verdict, VmId};
use vm_autoscale_observe::Observer;
use vm_autoscale_options::VmConfig;

/// The checks, of which one runs at a time.
#[derive(Debug, Default)]
pub(super) struct LineChecks {
    running: Job<()>,
    /// The configuration of each guest at its last check.
    checked: BTreeMap<VmId, Weak<VmConfig>>,
}

impl LineChecks {
    /// Starts the check of the next guest that can grow and whose file has changed. Changes go first, because each check takes a
    /// second of CPU time.
    pub(super) fn follow(
        &mut self,
        plan: &Plan,
        guests: &Observer,
        activity: &Activity,
        executor: &Executor,
    ) {
        self.running.take_result();
        self.checked.retain(|_, config| config.strong_count() > 0);
        if !self.running.is_idle() || !plan.changes.is_empty() {
            return;
        }
        let growing = plan.verdicts.iter().filter(|verdict| can_grow(verdict));
        let mut configs = growing.filter_map(|it| Some((it.vm, guests.config(it.vm)?)));
        // After a backup, the file has its checked text again.
        let is_due = |(vm, config): &(VmId, &Arc<VmConfig>)| {
            self.checked.get(vm).is_none_or(|last| last.as_ptr() != Arc::as_ptr(config))
                && config.lock.is_none()
                && !activity.is_changing(*vm)
                && !activity.is_reserved(*vm)
        };
        if let Some((vm, config)) = configs.find(is_due) {
            self.checked.insert(vm, Arc::downgrade(config));
            let executor = executor.clone();
            let kind = config.kind();
            self.running.start(async move { executor.check_lines(kind, vm).await });
        }
    }
}

fn can_grow(verdict: &Verdict) -> bool {
    let both = verdict.max.zip(verdict.allocation.get());
    both.is_some_and(|(max, has)| max.value() > has.value())
}
