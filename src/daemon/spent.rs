//! The resource use of VMs that were on several nodes in a day or a month, for their budgets.
//!
//! An agent has no credential for the API of another one. Therefore each agent adds the use of its VMs to its report in
//! /etc/pve.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use vm_autoscale_cluster::{AgentReport, GuestSpent, Mounted};
use vm_autoscale_history::{HistoryError, LEDGER_FILE, LocalBudgetUse, Reader};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{Job, clock};
use vm_autoscale_model::{Budgets, NodeName, Selection, Settings, VmView, Zone, lock};
use vm_autoscale_observe::Readings;
use vm_autoscale_record::HourlyWarnings;

/// The time between two readings of the reports, or of the ledger.
const READ_EVERY: Duration = Duration::from_secs(60);

/// The reports of the other nodes, as last read.
#[derive(Debug, Clone)]
pub(super) struct RemoteBudgetUse {
    files: Mounted,
    node: NodeName,
    known: Arc<Mutex<LastReading>>,
}

#[derive(Debug, Default)]
struct LastReading {
    read: Option<Instant>,
    guests: Vec<GuestSpent>,
}

impl RemoteBudgetUse {
    pub(super) fn new(layout: &Layout, node: &NodeName) -> Self {
        Self { files: Mounted::new(layout.clone()), node: node.clone(), known: Arc::default() }
    }

    /// Reads the reports if the last ones are old. After an error, the last ones stay valid. Blocks.
    pub(super) fn refresh(&self) {
        let read = self.last_reading().read;
        if read.is_some_and(|at| at.elapsed() < READ_EVERY) {
            return;
        }
        // The mutex is not held during the read, because the tick needs it and must not wait for /etc/pve.
        let reports = AgentReport::read_all(&self.files);
        let mut known = self.last_reading();
        known.read = Some(Instant::now());
        match reports {
            Ok(reports) => {
                let others = reports.into_iter().filter(|(node, _)| *node != self.node);
                let guests = others.filter_map(|(_, report)| Some(report?.spent));
                known.guests = guests.flatten().collect();
            }
            Err(why) => tracing::debug!("the reports of the other nodes cannot be read: {why}"),
        }
    }

    /// Adds the use on the other nodes to that of the VMs on this node.
    pub(super) fn fill_in(&self, readings: &mut Readings) {
        let now = readings.at;
        for guest in &self.last_reading().guests {
            let vm = readings.vms.get(&guest.vmid);
            if vm.is_some_and(|vm| vm.owner == readings.node && is_same_guest(guest, vm)) {
                let sum = readings.added.spent.entry(guest.vmid);
                sum.and_modify(|own| own.add(&guest.spent, now)).or_insert(guest.spent);
            }
        }
    }

    /// Each change of the data is one assignment, so a panic leaves no partial state.
    fn last_reading(&self) -> MutexGuard<'_, LastReading> {
        lock(&self.known)
    }
}

/// The sums in the ledger, for a run that records no samples. The daemon can add to the ledger during a dry run.
#[derive(Debug, Default)]
pub(super) struct LedgerSums {
    pub(super) sums: LocalBudgetUse,
    /// The start of the last read.
    began: Option<Instant>,
    reading: Job<Result<LocalBudgetUse, HistoryError>>,
    warnings: HourlyWarnings,
}

impl LedgerSums {
    /// Stores the result of [`read_ledger`]. An error gives a warning, and the previous sums stay valid.
    pub(super) fn update(&mut self, read: Result<LocalBudgetUse, HistoryError>) {
        match read {
            Ok(sums) => self.sums = sums,
            Err(HistoryError::Missing(_)) => self.sums = LocalBudgetUse::default(),
            Err(e) => {
                let line = format!("budgets do not include the current usage on this node: {e}");
                self.warnings.warn(&line);
            }
        }
    }

    /// Reads the sums again if they are old. Does not wait for the disk.
    pub(super) fn refresh(&mut self, layout: &Layout, zone: &Zone) {
        if let Some(read) = self.reading.take_result() {
            self.update(read);
        }
        let began = self.began.get_or_insert_with(Instant::now);
        if self.reading.is_idle() && began.elapsed() >= READ_EVERY {
            *began = Instant::now();
            let layout = layout.clone();
            let zone = zone.clone();
            self.reading.start_blocking(move || read_ledger(&layout, &zone));
        }
    }
}

/// Reads the sums of the current day and month from the ledger. Blocks.
pub(super) fn read_ledger(layout: &Layout, zone: &Zone) -> Result<LocalBudgetUse, HistoryError> {
    Reader::open(&layout.data_dir().join(LEDGER_FILE))?.spent(clock::now(), zone)
}

/// Whether the report is about `vm`, and not about another VM with the same number.
fn is_same_guest(guest: &GuestSpent, vm: &VmView) -> bool {
    let uuids = guest.uuid.as_ref().zip(vm.uuid.as_ref());
    uuids.is_none_or(|(reported, own)| reported == own)
}

/// The report of this node: the use of each VM with a budget. `readings` have the use on this node only.
pub(super) fn report(readings: &Readings, settings: &Settings) -> Vec<GuestSpent> {
    let guest = |vm: &VmView| {
        let spent = *readings.added.spent.get(&vm.id)?;
        let Selection::Managed(own) = settings.selection(&vm.candidate()) else {
            return None;
        };
        (own.budget != Budgets::default()).then(|| GuestSpent {
            vmid: vm.id,
            uuid: vm.uuid.clone(),
            is_on_other_node: vm.owner != readings.node,
            spent,
        })
    };
    readings.vms.values().filter_map(guest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_fixture::{NOW, vm};
    use vm_autoscale_model::{Budget, BudgetUse, Consumption, Hours, Moment, PeriodConsumption};

    fn spent(core_ms: i64) -> BudgetUse {
        let since =
            |until: Moment| PeriodConsumption { until, used: Consumption { core_ms, mib_s: 0 } };
        BudgetUse {
            day: since(NOW + Duration::from_secs(60)),
            month: since(NOW + Duration::from_secs(3600)),
        }
    }

    #[test]
    fn the_use_on_other_nodes_counts_for_the_same_vm_only() {
        let mut readings = crate::fixture::readings_with([101, 102, 103, 104].map(vm));
        for vm in readings.vms.values_mut() {
            vm.uuid = Some("a".to_owned());
        }
        readings.vms.get_mut(&id(104)).unwrap().owner = "pve2".parse().unwrap();
        readings.added.spent.insert(id(101), spent(10));
        let other_nodes = RemoteBudgetUse::new(&Layout::new("/nowhere"), &readings.node);
        let reported = |vm, uuid: &str| GuestSpent {
            vmid: id(vm),
            uuid: Some(uuid.to_owned()),
            is_on_other_node: true,
            spent: spent(5),
        };
        other_nodes.last_reading().guests = vec![
            reported(101, "a"),
            reported(101, "a"),
            reported(102, "a"),
            reported(103, "b"),
            reported(104, "a"),
            reported(105, "a"),
        ];
        other_nodes.fill_in(&mut readings);
        let sums = readings.added.spent.iter();
        let sums: Vec<_> = sums.map(|(vm, spent)| (vm.get(), spent.day.used.core_ms)).collect();
        assert_eq!(sums, [(101, 20), (102, 5)]);
    }

    #[test]
    fn only_vms_with_a_budget_are_reported() {
        let mut readings = crate::fixture::readings_with([vm(101)]);
        readings.added.spent.insert(id(101), spent(10));
        let mut settings = Settings::default();
        assert!(report(&readings, &settings).is_empty());
        let own = settings.profiles.get_mut("default").unwrap();
        own.budget.cpu = Budget { per_day: Some(Hours(1)), per_month: None };
        let reported = report(&readings, &settings);
        assert_eq!((reported.len(), reported[0].is_on_other_node), (1, false));
        readings.vms.get_mut(&id(101)).unwrap().owner = "pve2".parse().unwrap();
        assert!(report(&readings, &settings)[0].is_on_other_node);
    }

    fn id(vm: u32) -> vm_autoscale_model::VmId {
        vm.try_into().unwrap()
    }
}
