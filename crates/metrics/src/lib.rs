//! The metrics for Prometheus. They are created from the agent's state at each scrape, so that nothing is counted
//! twice.
//!
//! The names follow prometheus.io/docs/practices/naming. `id` is `qemu/101`, as in prometheus-pve-exporter, so that
//! queries can join both. This crate makes no decisions, and keeps only the counts and the position up to which events
//! were counted.

mod export;
mod families;
mod servers;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use prometheus_client::encoding::text;
use prometheus_client::registry::Registry;

use vm_autoscale_model::{Event, EventKind};
use vm_autoscale_record::State;
use vm_autoscale_record::events::{self, EventCursor};

pub use export::Exporter;
use families::Families;

/// The content type of Prometheus' text format.
pub const PLAIN: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The content type of OpenMetrics.
pub const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Changes since the agent started, by resource, direction and outcome.
type Changes = BTreeMap<[&'static str; 3], u64>;

/// Counts the changes since the agent started. The events are read only when the metrics are requested.
#[derive(Debug, Clone, Default)]
pub struct Counts {
    place: Option<EventCursor>,
    changes: Changes,
}

impl Counts {
    /// Counts from the next event in `directory` on.
    pub fn from_now(directory: &Path) -> Self {
        Self { place: events::end(directory).ok().flatten(), changes: Changes::new() }
    }

    /// Counts the events since the last call. Events that cannot be read are counted by a later call.
    pub fn update(&mut self, directory: &Path) {
        while let Ok(news) = events::since(directory, self.place) {
            let is_all = news.lines.is_empty();
            self.place = news.end;
            for (_, line) in news.lines {
                if let Ok(Event { kind: EventKind::Changed(done), .. }) =
                    serde_json::from_str(&line)
                {
                    let direction = if done.change.grows() { "up" } else { "down" };
                    let resource = done.change.method.resource().key();
                    *self.changes.entry([resource, direction, done.outcome.word()]).or_default() +=
                        1;
                }
            }
            if is_all {
                return;
            }
        }
    }
}

/// The metrics of `state` in the OpenMetrics format.
pub fn open_metrics(state: &Arc<State>, counts: &Counts) -> String {
    let mut registry = Registry::with_prefix("vm_autoscale");
    registry.register_collector(Box::new(Families {
        state: Arc::clone(state),
        changes: counts.changes.clone(),
    }));
    let mut text = String::new();
    // Writing to a string does not fail.
    let _ = text::encode(&mut text, &registry);
    text
}

/// The reasons why the agent cannot send metrics to some of the servers in `status_cfg`, one sentence each.
pub fn skipped_servers(status_cfg: &str) -> Vec<String> {
    let servers = servers::parse(status_cfg);
    servers.iter().filter_map(servers::Server::skipped).collect()
}

/// Converts OpenMetrics to Prometheus' text format, which node_exporter and `promtool check metrics` read. In this
/// format, the name of a counter has its suffix in every line.
pub fn to_prometheus_text(open_metrics: &str) -> String {
    let mut counter = String::new();
    let mut plain = String::new();
    let mut help = "";
    for line in open_metrics.lines() {
        let mut words = line.splitn(4, ' ');
        match (words.next(), words.next(), words.next(), words.next()) {
            // The HELP line waits for the TYPE line that follows, because the type determines the suffix of the name.
            (Some("#"), Some("HELP"), ..) => help = line,
            (Some("#"), Some("TYPE"), Some(name), Some(kind)) => {
                let (ending, kind) = match kind {
                    "counter" => ("_total", "counter"),
                    "info" => ("_info", "gauge"),
                    other => ("", other),
                };
                counter.clear();
                counter += &format!("{name}{ending}");
                let text = help.splitn(4, ' ').nth(3).unwrap_or_default();
                plain += &format!("# HELP {counter} {text}\n# TYPE {counter} {kind}\n");
            }
            (Some("#"), ..) => {}
            _ => plain += &format!("{line}\n"),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The recorded state of an agent, with a VM of this node and a VM of another node.
    fn state() -> Arc<State> {
        let text = include_str!("../../../tests/data/fuzz/state/state");
        let mut state: State = serde_json::from_str(text).unwrap();
        let mut there = state.vms[0].clone();
        (there.vmid, there.node) = (999.try_into().unwrap(), "pve9".parse().unwrap());
        state.vms.push(there);
        Arc::new(state)
    }

    #[test]
    fn each_node_exports_its_own_vms_only() {
        let state = state();
        let here = state.vms[0].vmid.to_string();
        let counts = Counts::default();
        for text in [open_metrics(&state, &counts), servers::lines(&state)] {
            let has =
                |vm: &str| ["/", "="].iter().any(|sign| text.contains(&format!("{sign}{vm}")));
            assert!(has(&here) && !has("999"), "{text}");
        }
    }

    #[test]
    fn a_counter_has_its_ending_everywhere_in_the_plain_format() {
        let open = "# HELP a_changes Changes.\n# TYPE a_changes counter\na_changes_total{x=\"1 2\"} 3\n# HELP a_b B b.\n\
            # TYPE a_b info\na_b_info{y=\"\"} 1\n# EOF\n";
        let expected = "# HELP a_changes_total Changes.\n# TYPE a_changes_total counter\na_changes_total{x=\"1 2\"} 3\n\
            # HELP a_b_info B b.\n# TYPE a_b_info gauge\na_b_info{y=\"\"} 1\n";
        assert_eq!(super::to_prometheus_text(open), expected);
    }
}
