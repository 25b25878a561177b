//! Tests of VMs whose budget is used up.

use super::*;
use vm_autoscale_model::{Budget, BudgetUse, Consumption, Hours, Per, PeriodConsumption};
use vm_autoscale_present::next_change_of;

const HOUR: Duration = Duration::from_secs(3600);

/// A VM that needs more CPU and memory. It has used 2 core-hours and 2 GiB-hours today, and the day ends in an hour.
pub(super) fn with_budget(budget: Budget) -> Harness {
    let mut busy = vm(101);
    busy.cpu.usage = wants_four();
    busy.memory.need = memory_need(3700);
    let mut harness = Harness::with_vms([busy]);
    let own = harness.profile();
    (own.budget.cpu, own.budget.memory) = (budget, budget);
    let used = Consumption { core_ms: 2 * 3_600_000, mib_s: 2 * 1024 * 3600 };
    let since = |until| PeriodConsumption { until, used };
    let spent = BudgetUse { day: since(NOW + HOUR), month: since(NOW + HOUR * 48) };
    harness.snapshot.spent.insert(101.try_into().unwrap(), spent);
    harness
}

pub(super) fn per_day(hours: u32) -> Budget {
    Budget { per_day: Some(Hours(hours)), per_month: None }
}

#[test]
fn a_vm_whose_budget_is_used_up_does_not_grow_before_the_next_day() {
    let mut harness = with_budget(per_day(2));
    assert!(harness.step().changes.is_empty());
    for resource in Resource::ALL {
        let reason = harness.reason(101, resource);
        let is_budget = matches!(&reason, Reason::BudgetUsedUp { budget: 2, per: Per::Day, .. });
        assert!(is_budget, "{resource}: {reason:?}");
    }
    harness.snapshot = later(harness.snapshot.clone(), HOUR);
    assert_eq!(harness.step().changes.len(), 2, "the next day");
    assert_eq!(with_budget(per_day(3)).step().changes.len(), 2, "the budget is not used up");
    let month = Budget { per_day: None, per_month: Some(Hours(1)) };
    let mut harness = with_budget(month);
    harness.snapshot = later(harness.snapshot.clone(), HOUR);
    assert!(harness.step().changes.is_empty(), "the same month");
}

#[test]
fn the_memory_of_a_guest_under_pressure_grows_although_its_budget_is_used_up() {
    let mut harness = with_budget(per_day(1));
    let outlook =
        next_change_of(&harness.tick().verdicts[1], vm_autoscale_model::GuestKind::Qemu, NOW)
            .unwrap();
    assert!(outlook.contains("under memory pressure"), "{outlook}");
    harness.vm(101).memory.need = memory_need(3900).map(|mut need| {
        (need.pressure, need.available) = (true, Some(Mib(96)));
        need
    });
    let plan = harness.step();
    let methods: Vec<Method> = plan.changes.iter().map(|change| change.method).collect();
    assert_eq!(methods, [Method::Balloon], "the CPU does not grow");
}

#[test]
fn a_vm_below_its_minimum_grows_only_to_the_minimum_if_its_budget_is_used_up() {
    let size = |budget| {
        let mut harness = with_budget(budget);
        let own = harness.profile();
        own.cpu.min = Some(Cores::whole(3));
        let changes = harness.step().changes;
        let sizes = changes.iter().map(|change| (change.method, change.to));
        let vcpus = sizes.filter(|(method, _)| *method == Method::Vcpus);
        let vcpus: Vec<Amount> = vcpus.map(|(_, to)| to).collect();
        (vcpus, harness.reason(101, Resource::Cpu))
    };
    assert_eq!(size(per_day(3)).0, [Amount::vcpus(4)]);
    let (vcpus, next_reason) = size(per_day(1));
    assert_eq!(vcpus, [Amount::vcpus(3)]);
    let is_budget = matches!(next_reason, Reason::BudgetUsedUp { .. });
    assert!(is_budget, "{next_reason:?}");
}

#[test]
fn a_vm_grows_while_its_resource_use_is_unknown() {
    let mut harness = with_budget(per_day(1));
    harness.snapshot.spent.clear();
    assert_eq!(harness.step().changes.len(), 2);
}

#[test]
fn a_used_up_budget_keeps_no_page_cache() {
    for (hours, is_for_cache) in [(3, true), (2, false)] {
        let mut harness = with_budget(per_day(hours));
        *harness.vm(101) = super::page_cache::reading(101, 4);
        let reason = harness.reason(101, Resource::Memory);
        assert_eq!(reason != Reason::Fits, is_for_cache, "{reason:?}");
    }
}

#[test]
fn the_outlook_announces_no_cpu_scale_up_while_the_budget_is_used_up() {
    for (hours, announces) in [(3, true), (2, false)] {
        let mut harness = with_budget(per_day(hours));
        harness.vm(101).cpu.usage = cpu_usage(1.0);
        let outlook = harness.tick().verdicts.remove(0).outlook.unwrap();
        assert_eq!(outlook.grows_at.is_some(), announces);
    }
}
