//! The rule of Neon's autoscaler-agent: the one-minute load divided by 0.9, and the memory usage divided by 0.75.

use vm_autoscale_model::Resource;

use super::{Rule, RuleDecision, View};

const LOAD_FRACTION: f64 = 0.9;
const MEMORY_FRACTION: f64 = 0.75;
const LOAD_WINDOW_S: f64 = 60.0;

/// The state of Neon's rule.
#[derive(Debug, Clone, Default)]
pub struct Neon {
    load: Option<f64>,
}

impl Rule for Neon {
    fn want(&mut self, view: &View<'_>) -> RuleDecision {
        let need = match view.resource {
            Resource::Cpu => self.update_load(view) / LOAD_FRACTION,
            Resource::Memory => view.last() / MEMORY_FRACTION,
        };
        RuleDecision { amount: view.whole_steps(need), valid_until: view.now }
    }
}

impl Neon {
    /// Updates the one-minute load as the kernel does, as an exponential mean.
    fn update_load(&mut self, view: &View<'_>) -> f64 {
        for sample in view.usage {
            let kept = (-sample.span.as_secs_f64() / LOAD_WINDOW_S).exp();
            let load = self.load.unwrap_or(sample.value);
            self.load = Some(load * kept + sample.value * (1.0 - kept));
        }
        self.load.unwrap_or_default()
    }
}
