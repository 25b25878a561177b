//! The benefit of preparing for daily peaks: the whole agent, with its gates, cooldowns and
//! methods, on weeks of generated demand, with and without `predict`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test may end where what it needs is missing"
)]

use std::time::Duration;

use vm_autoscale_backtest::bill::Bill;
use vm_autoscale_backtest::replay::Replay;
use vm_autoscale_backtest::trace::Demand;
use vm_autoscale_model::{
    Cores, CpuMethod, GuestKind, MemoryMethod, Mib, Moment, Resource, Settings, VmSettings,
};

const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
const WEEKS: i64 = 3;
/// The highest accepted cost with the prediction, divided by the cost without it.
const MAX_COST_RATIO: f64 = 1.05;

/// Pseudo-random numbers, the same in every run.
struct Chance(u64);

impl Chance {
    /// A number between zero and one.
    fn share(&mut self) -> f64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 % 1_000_000) as f64 / 1e6
    }
}

/// A level for every second.
type Level<'a> = &'a mut dyn FnMut(&mut Chance, i64) -> f64;

/// Some weeks of a VM with a new level every five minutes. The first day is a Monday.
fn weeks(seed: u64, level: Level<'_>) -> Demand {
    let mut chance = Chance(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1);
    let points: Vec<(i64, f64)> = (0..WEEKS * 7 * DAY / MINUTE)
        .step_by(5)
        .map(|minute| {
            let noise = 0.9 + 0.2 * chance.share();
            let level = level(&mut chance, minute * MINUTE);
            (minute * MINUTE * 1000, level * noise)
        })
        .collect();
    Demand::new(&points, Duration::from_secs(300)).unwrap()
}

fn works(second: i64) -> bool {
    second / DAY % 7 < 5
}

/// An office: from nine to five on working days, with a lunch, and a backup at two each night.
fn office(_: &mut Chance, second: i64) -> f64 {
    match second % DAY / (MINUTE * 30) {
        4 => 0.75,
        18..=23 | 26..=33 if works(second) => 0.65,
        24..=25 if works(second) => 0.3,
        _ => 0.1,
    }
}

/// The agent's bill on this demand, in shares of the maximum.
fn bill(resource: Resource, demand: &Demand, predict: bool) -> Bill {
    let mut own = VmSettings::default();
    own.cpu.method = CpuMethod::Vcpus;
    own.memory.method = MemoryMethod::Balloon;
    (own.cpu.max, own.memory.max) = (Some(Cores::whole(8)), Some(Mib::gib(16)));
    own.memory.min = Some(Mib::gib(1));
    (own.cpu.rule.predict, own.memory.rule.predict) = (predict, predict);
    let replay = Replay {
        kind: GuestKind::Qemu,
        resource,
        settings: &Settings::default(),
        own: &own,
        // Monday, 2026-11-16, 00:00 UTC.
        begin: Moment::from_millis(1_794_787_200_000),
    };
    Bill::new(resource, demand, &replay.size_history(demand))
}

/// The total cost of a bill: unmet need costs 20 times (memory: 100 times) as much as allocation; a change costs 72 seconds
/// of a core or 180 of a GiB.
fn cost(resource: Resource, bill: &Bill) -> f64 {
    let (unmet, change) = match resource {
        Resource::Cpu => (20.0, 0.02),
        Resource::Memory => (100.0, 0.05),
    };
    bill.allocated + unmet * bill.unmet + change * bill.changes as f64
}

fn most(resource: Resource) -> f64 {
    match resource {
        Resource::Cpu => 8.0,
        Resource::Memory => 16.0 * 1024.0,
    }
}

/// The bills with and without, printed.
fn both(name: &str, resource: Resource, seed: u64, level: Level<'_>) -> (Bill, Bill) {
    let unit = most(resource);
    let demand = weeks(seed, &mut |chance, second| level(chance, second) * unit);
    let (with, without) = (bill(resource, &demand, true), bill(resource, &demand, false));
    let shares = |bill: &Bill| {
        format!(
            "cost {:.2}, unmet {:.4} h, {} changes",
            cost(resource, bill),
            bill.unmet,
            bill.changes
        )
    };
    println!("{name}, {resource}: with {}; without {}", shares(&with), shares(&without));
    (with, without)
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn an_office_is_short_less_often_and_costs_a_little_more() {
    for resource in Resource::ALL {
        for seed in 1..=2 {
            let (with, without) = both("office", resource, seed, &mut office);
            assert!(cost(resource, &with) <= cost(resource, &without) * MAX_COST_RATIO);
            // The VM is still short until the peak is learned: three days of fifteen, and a weekend.
            assert!(with.unmet < without.unmet * 0.5);
        }
    }
}

/// Calm and busy phases of random length, without a pattern.
fn restless() -> impl FnMut(&mut Chance, i64) -> f64 {
    let (mut level, mut until) = (0.1, 0);
    move |chance, second| {
        if second >= until {
            until = second + 600 + (chance.share() * 3.0 * HOUR as f64) as i64;
            level = if level > 0.2 { 0.1 } else { 0.3 + chance.share() * 0.6 };
        }
        level
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_vm_without_a_pattern_costs_hardly_more() {
    for resource in Resource::ALL {
        for seed in 1..=2 {
            let (with, without) = both("restless", resource, seed, &mut restless());
            assert!(cost(resource, &with) <= cost(resource, &without) * MAX_COST_RATIO);
        }
    }
}

#[test]
fn an_office_that_begins_at_another_hour_each_week_costs_some_percent_more() {
    for resource in Resource::ALL {
        let mut moving = |chance: &mut Chance, second: i64| {
            office(chance, second + second / (7 * DAY) * 3 * HOUR)
        };
        let (with, without) = both("moving", resource, 1, &mut moving);
        assert!(cost(resource, &with) <= cost(resource, &without) * MAX_COST_RATIO);
    }
}
