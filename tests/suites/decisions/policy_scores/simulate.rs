//! The simulation of other autoscalers' rules: their input, and the delay of their changes.

use std::time::Duration;

use vm_autoscale_backtest::bill::Grid;
use vm_autoscale_backtest::trace::Demand;
use vm_autoscale_model::Resource;

use crate::lab::rules::{Hpa, Rule, RuleDecision, View, Vpa};
use crate::lab::simulate::{Setup, simulate};

fn steps(points: &[(i64, f64)], last_s: u64) -> Demand {
    let points: Vec<_> = points.iter().map(|(s, value)| (s * 1000, *value)).collect();
    Demand::new(&points, Duration::from_secs(last_s)).unwrap()
}

fn setup(resource: Resource) -> Setup {
    let grid = match resource {
        Resource::Cpu => Grid::whole_steps(resource, 8.0),
        Resource::Memory => Grid::whole_steps(resource, 8192.0),
    };
    Setup { resource, grid, start: grid.top(), until_live: Duration::from_secs(2) }
}

/// A rule that wants exactly the last usage.
struct Mirror;

impl Rule for Mirror {
    fn want(&mut self, view: &View<'_>) -> RuleDecision {
        RuleDecision { amount: view.usage.last().unwrap().value, valid_until: view.now }
    }
}

#[test]
fn an_answer_is_live_after_the_time_of_the_method() {
    let demand = steps(&[(0, 1.0), (60, 3.0)], 60);
    let allocations = simulate(&demand, setup(Resource::Cpu), &mut Mirror);
    // The first look that has usage is at 1 s. From then on usage is clipped to one core.
    assert_eq!(allocations, [(0, 8.0), (3_000, 1.0)]);
    let demand = steps(&[(0, 4000.0), (60, 2000.0)], 60);
    let allocations = simulate(&demand, setup(Resource::Memory), &mut Mirror);
    assert_eq!(allocations, [(0, 8192.0), (2_000, 4096.0), (62_000, 2048.0)]);
}

/// A rule that is asked at every tick.
struct EveryTick<R>(R);

impl<R: Rule> Rule for EveryTick<R> {
    fn want(&mut self, view: &View<'_>) -> RuleDecision {
        RuleDecision { valid_until: view.now, ..self.0.want(view) }
    }
}

#[test]
fn ticks_at_which_nothing_changes_can_be_skipped() {
    let loads = [0.2, 0.9, 0.4, 0.41, 0.05, 1.1, 0.6, 0.1];
    for resource in [Resource::Cpu, Resource::Memory] {
        let setup = setup(resource);
        let points: Vec<_> =
            (0..200).map(|n| (n * 997, loads[n as usize % 8] * setup.grid.top())).collect();
        let demand = steps(&points, 997);
        let quick = simulate(&demand, setup, &mut Hpa::default());
        let slow = simulate(&demand, setup, &mut EveryTick(Hpa::default()));
        assert_eq!(quick, slow);
        assert!(quick.len() > 10, "{quick:?}");
        let quick = simulate(&demand, setup, &mut Vpa::default());
        let slow = simulate(&demand, setup, &mut EveryTick(Vpa::default()));
        assert_eq!(quick, slow);
    }
}
