//! The horizontal autoscaler of Kubernetes, with cores or memory instead of replicas.
//!
//! `desired = current · usage / target`, with a target of 70 % and a tolerance of 10 %, every 15 s. One step can at
//! most double the size. The highest wanted size of the last 300 s applies (the default stabilization window for
//! scaling down).

use std::collections::VecDeque;

use super::{Rule, RuleDecision, View};

const SYNC_MS: i64 = 15_000;
const WINDOW_MS: i64 = 300_000;
const TARGET: f64 = 0.70;
const TOLERANCE: f64 = 0.10;

/// The rule of the horizontal pod autoscaler.
#[derive(Debug, Clone, Default)]
pub struct Hpa {
    synced: Option<i64>,
    wishes: VecDeque<(i64, f64)>,
    wants: Option<f64>,
}

impl Rule for Hpa {
    fn want(&mut self, view: &View<'_>) -> RuleDecision {
        if self.synced.is_none_or(|at| view.now - at >= SYNC_MS) {
            self.synced = Some(view.now);
            self.wants = Some(self.decide(view));
        }
        RuleDecision {
            amount: self.wants.unwrap_or(view.allocation),
            valid_until: self.synced.unwrap_or(view.now) + SYNC_MS,
        }
    }
}

impl Hpa {
    fn decide(&mut self, view: &View<'_>) -> f64 {
        let ratio = view.mean() / (view.allocation * TARGET);
        let wish = if (ratio - 1.0).abs() <= TOLERANCE {
            view.allocation
        } else {
            view.whole_steps(view.allocation * ratio).min(view.allocation * 2.0)
        };
        self.wishes.push_back((view.now, wish));
        while let Some((at, _)) = self.wishes.front()
            && view.now - *at > WINDOW_MS
        {
            self.wishes.pop_front();
        }
        if wish >= view.allocation {
            return wish;
        }
        let wishes = self.wishes.iter().map(|(_, wish)| *wish);
        wishes.fold(0.0, f64::max).min(view.allocation)
    }
}
