//! `run --once`: a single decision, without sockets, samples and notifications.

use std::collections::BTreeSet;

use super::agent::Agent;
use super::runtimes::run_in_runtime;
use vm_autoscale_model::Change;
use vm_autoscale_record::State;

/// The number of seconds for which a single decision waits for the policy programs: longer than a program may take to
/// start.
const ANSWERS_WITHIN: u32 = 15;

impl Agent {
    /// Makes one decision and waits until its changes have ended. Changes without a free slot are decided again when a
    /// slot is free. Returns the resulting state; in a dry run, the state with the changes that would be made.
    pub(super) async fn run_once(&mut self) -> State {
        self.recover().await;
        self.observe().await;
        let mut tried = BTreeSet::new();
        loop {
            // CPU usage is the difference between two samples, and a VM gets more cores only after two consecutive
            // samples of full usage.
            for _ in 0..2 {
                tokio::time::sleep(super::SAMPLE_EVERY).await;
                run_in_runtime(&self.tick_runtime, self.observer.sample()).await;
            }
            let (mut snapshot, mut plan) = self.decide().await;
            if self.programs.any_in_use() {
                // The next decision uses the answers of the programs. The first answer can take as long as the start of
                // a program.
                for _ in 0..ANSWERS_WITHIN {
                    tokio::time::sleep(super::SAMPLE_EVERY).await;
                    if !self.programs.are_busy() {
                        break;
                    }
                }
                (snapshot, plan) = self.decide().await;
            }

            // Each resource of a VM is changed at most once in this run.
            let resource = |change: &Change| (change.vm, change.lever.resource());
            plan.changes
                .retain(|change| !tried.contains(&resource(change)));
            let decided = self.state_after(&snapshot, &plan);
            if self.options.dry_run {
                self.programs.stop().await;
                return decided;
            }

            self.begin_all(&mut plan);
            self.publish(&snapshot, &plan);
            self.shown.write_due();
            let begun = self.changes.resources();
            tried.extend(begun.iter().copied());
            self.finish(super::LONGEST_CHANGE).await;
            if begun.is_empty() || !self.changes.are_postponed() {
                let state = self.shown.state().cloned().unwrap_or(decided);
                self.programs.stop().await;
                self.close().await;
                self.recover().await;
                return state;
            }
        }
    }
}
