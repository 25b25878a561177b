//! Distributes the CPU time of the node: quotas, weights, throttling and stall times. The functions have no side
//! effects.

/// The CPU demand and the limits of a VM in one step of the simulation.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct CpuDemand {
    /// The usage of its online vCPUs without any limit, in cores.
    pub(crate) runnable: f64,
    /// The quota in cores.
    pub(crate) limit: Option<f64>,
    /// The weight (`cpu.weight`).
    pub(crate) weight: f64,
}

/// Distributes `capacity` cores among `cpu_demands` by weight. The unused part of a VM goes to the others.
pub(crate) fn share_out(capacity: f64, cpu_demands: &[CpuDemand]) -> Vec<f64> {
    let wants: Vec<f64> = cpu_demands
        .iter()
        .map(|cpu_demand| cpu_demand.runnable.min(cpu_demand.limit.unwrap_or(f64::INFINITY)))
        .collect();
    let mut got = vec![0.0; cpu_demands.len()];
    let mut left = capacity.max(0.0);
    let mut open: Vec<usize> = (0..cpu_demands.len()).collect();
    while !open.is_empty() && left > 1e-9 {
        let weights: f64 = open.iter().map(|&i| cpu_demands[i].weight).sum();
        let fair = |i: usize| left * cpu_demands[i].weight / weights;
        let (sated, hungry): (Vec<usize>, Vec<usize>) =
            open.iter().partition(|&&i| wants[i] <= fair(i));
        if sated.is_empty() {
            for &i in &hungry {
                got[i] = fair(i);
            }
            break;
        }
        for &i in &sated {
            got[i] = wants[i];
        }
        left -= sated.iter().map(|&i| wants[i]).sum::<f64>();
        open = hungry;
    }
    got
}

/// Parses `cpu.max` in the kernel's format (`max 100000`, `150000 100000`): the quota in cores and the period in µs.
/// `None` if the format is different.
pub(crate) fn parse_cpu_max(text: &str) -> Option<(Option<f64>, f64)> {
    let mut words = text.split_whitespace();
    let quota = words.next()?;
    let period: f64 = words.next().map_or(Some(100_000.0), |word| word.parse().ok())?;
    if quota == "max" {
        return Some((None, period));
    }
    Some((Some(quota.parse::<f64>().ok()? / period), period))
}

/// The counters of `cpu.stat`, in µs.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CpuStat {
    /// The used CPU time.
    pub(crate) usage: f64,
    /// The number of quota periods in which the VM ran.
    pub(crate) periods: f64,
    /// The number of quota periods with throttling.
    pub(crate) throttled_periods: f64,
    /// The total time for which CPUs of the VM were throttled.
    pub(crate) throttled: f64,
}

impl CpuStat {
    /// Adds `dt` seconds with this demand and `used` cores of usage.
    pub(crate) fn advance(&mut self, cpu_demand: CpuDemand, used: f64, period: f64, dt: f64) {
        self.usage += used * dt * 1e6;
        let Some(limit) = cpu_demand.limit else {
            return;
        };
        if cpu_demand.runnable > 0.0 {
            self.periods += dt * 1e6 / period;
        }
        if cpu_demand.runnable > limit {
            self.throttled_periods += dt * 1e6 / period;
            self.throttled += (cpu_demand.runnable - limit) * dt * 1e6;
        }
    }

    /// The text of the file. The counters of the quota always exist on a node with the cpu controller.
    pub(crate) fn text(&self) -> String {
        let usage = self.usage as u64;
        let user = (self.usage * 0.9) as u64;
        format!(
            "usage_usec {usage}\nuser_usec {user}\nsystem_usec {}\nnice_usec 0\ncore_sched.force_idle_usec 0\n\
             nr_periods {}\nnr_throttled {}\nthrottled_usec {}\nnr_bursts 0\nburst_usec 0\n",
            usage - user,
            self.periods as u64,
            self.throttled_periods as u64,
            self.throttled as u64,
        )
    }
}

/// The values of a pressure file (PSI).
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Pressure {
    some: Stall,
    full: Stall,
}

#[derive(Debug, Clone, Copy, Default)]
struct Stall {
    avg10: f64,
    avg60: f64,
    avg300: f64,
    total_us: f64,
}

impl Stall {
    /// Updates the averages as the kernel does: exponential, in percent.
    fn advance(&mut self, fraction: f64, dt: f64) {
        let fraction = fraction.clamp(0.0, 1.0);
        for (average, window) in
            [(&mut self.avg10, 10.0), (&mut self.avg60, 60.0), (&mut self.avg300, 300.0)]
        {
            let keep = f64::exp(-dt / window);
            *average = *average * keep + fraction * 100.0 * (1.0 - keep);
        }
        self.total_us += fraction * dt * 1e6;
    }

    fn line(&self, name: &str) -> String {
        format!(
            "{name} avg10={:.2} avg60={:.2} avg300={:.2} total={}\n",
            self.avg10, self.avg60, self.avg300, self.total_us as u64
        )
    }
}

impl Pressure {
    /// Adds `dt` seconds. `some` and `full` are the shares of the time in which at least one task, or all tasks, were
    /// stalled.
    pub(crate) fn advance(&mut self, some: f64, full: f64, dt: f64) {
        self.some.advance(some, dt);
        self.full.advance(full, dt);
    }

    /// The text of the file.
    pub(crate) fn text(&self) -> String {
        self.some.line("some") + &self.full.line("full")
    }

    /// The averages over 10 s in percent: some and full.
    pub(crate) fn avg10(&self) -> (f64, f64) {
        (self.some.avg10, self.full.avg10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cpu_demand(runnable: f64, limit: Option<f64>, weight: f64) -> CpuDemand {
        CpuDemand { runnable, limit, weight }
    }

    #[test]
    fn cpu_time_that_one_vm_leaves_unused_goes_to_the_other_vms_by_weight() {
        let cpu_demands = [
            cpu_demand(1.0, None, 100.0),
            cpu_demand(8.0, None, 100.0),
            cpu_demand(8.0, None, 200.0),
        ];
        assert_eq!(share_out(10.0, &cpu_demands), vec![1.0, 3.0, 6.0]);
    }

    #[test]
    fn a_cpu_limit_is_obeyed_on_an_idle_node() {
        assert_eq!(share_out(16.0, &[cpu_demand(4.0, Some(1.5), 100.0)]), vec![1.5]);
    }
}
