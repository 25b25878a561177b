//! Exports the metrics once a minute: to the text file of node_exporter, and to the metric servers of Proxmox VE.

use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use super::{Counts, open_metrics, servers, to_prometheus_text};
use crate::host::{WriteOptions, write_whole};
use crate::model::MetricsSettings;
use crate::paths::Layout;
use crate::record::{HourlyWarnings, State};

const EVERY: Duration = Duration::from_secs(60);

/// Exports the metrics in parallel to the ticks.
#[derive(Debug)]
pub struct Exporter {
    layout: Layout,
    began: Option<Instant>,
    /// The last export. No other export starts while it hangs. It returns the counts, and the errors in words.
    turn: Option<JoinHandle<(Counts, Vec<String>)>>,
    counts: Counts,
    /// Whether the text file can exist. An earlier process of the agent may have left it.
    has_file: bool,
    warnings: HourlyWarnings,
}

impl Exporter {
    /// An exporter for the node under `layout`.
    pub fn new(layout: Layout) -> Self {
        Self {
            began: None,
            turn: None,
            counts: Counts::from_now(&layout.data_dir()),
            has_file: true,
            layout,
            warnings: HourlyWarnings::default(),
        }
    }

    /// Exports `state` to the targets in `settings`, if the last export started at least a minute ago. Does not wait
    /// for its end.
    pub async fn export(&mut self, state: Option<Arc<State>>, settings: &MetricsSettings) {
        let is_due = self.began.is_none_or(|began| began.elapsed() >= EVERY);
        let (true, Some(state)) = (is_due, state) else {
            return;
        };
        if !(settings.textfile || settings.pve_servers || self.has_file) {
            return;
        }

        // One export runs at a time. Collect the result of the previous one first.
        match self.turn.take() {
            Some(turn) if !turn.is_finished() => {
                self.turn = Some(turn);
                return;
            }
            Some(turn) => {
                if let Ok((counts, failures)) = turn.await {
                    self.counts = counts;
                    failures.iter().for_each(|why| self.warnings.warn(why));
                }
            }
            None => {}
        }

        // The task owns the counts while it runs, and returns them with its failures.
        self.began = Some(Instant::now());
        let had_file = std::mem::replace(&mut self.has_file, settings.textfile);
        let (layout, settings) = (self.layout.clone(), settings.clone());
        let mut counts = std::mem::take(&mut self.counts);
        self.turn = Some(tokio::spawn(async move {
            let mut failures = Vec::new();
            if settings.textfile {
                let (state, layout) = (Arc::clone(&state), layout.clone());
                let written = tokio::task::spawn_blocking(move || {
                    counts.update(&layout.data_dir());
                    let path = layout.metrics_file();
                    let written = write(&path, &to_prometheus_text(&open_metrics(&state, &counts)));
                    let why = |e| {
                        format!(
                            "the metrics for node_exporter cannot be written to {}: {e}",
                            path.display()
                        )
                    };
                    (counts, written.err().map(why))
                });
                let (returned, failure) = written.await.unwrap_or_default();
                counts = returned;
                failures.extend(failure);
            } else if had_file {
                // Otherwise node_exporter would show the old values forever.
                let path = layout.metrics_file();
                let _ = tokio::task::spawn_blocking(move || fs::remove_file(path)).await;
            }
            if settings.pve_servers {
                failures.extend(push(&layout, &state).await);
            }
            (counts, failures)
        }));
    }
}

/// Replaces the file. node_exporter reads it as another user.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let how = WriteOptions {
        mode: Some(0o644),
        to_disk: false,
        replace: true,
    };
    write_whole(path, text.as_bytes(), how)
}

/// The text of a file in /etc/pve, where no file is larger than 1 MiB (pmxcfs: memdb.h).
fn read(path: &Path) -> Option<String> {
    let mut text = String::new();
    let file = fs::File::open(path).ok()?;
    file.take(1 << 20).read_to_string(&mut text).ok()?;
    Some(text)
}

/// Sends the metrics to each server. Returns the errors.
async fn push(layout: &Layout, state: &State) -> Vec<String> {
    let pve = layout.pve();
    // If /etc/pve hangs, only this export hangs.
    let read = tokio::task::spawn_blocking(move || {
        let text = read(&pve.join("status.cfg")).unwrap_or_default();
        let token = |id: &str| read(&pve.join("priv/metricserver").join(format!("{id}.pw")));
        let servers = servers::parse(&text).into_iter();
        servers
            .map(|server| (token(&server.id), server))
            .collect::<Vec<_>>()
    });
    let lines = servers::lines(state);
    let mut failures = Vec::new();
    for (token, server) in read.await.unwrap_or_default() {
        if let Some(why) = server.skipped() {
            failures.push(why);
            continue;
        }
        if let Err(why) = server.send(&lines, token.as_deref()).await {
            failures.push(format!(
                "the metric server {} does not accept the metrics: {why}",
                server.id
            ));
        }
    }
    failures
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_link_in_the_directory_of_node_exporter_is_followed() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name| dir.path().join(name);
        fs::write(at("shadow"), "root").unwrap();
        for link in ["agent.prom", "agent.new", "agent.prom.new"] {
            std::os::unix::fs::symlink(at("shadow"), at(link)).unwrap();
        }
        write(&at("agent.prom"), "metrics").unwrap();
        let texts = ["shadow", "agent.prom"].map(|name| fs::read_to_string(at(name)).unwrap());
        assert_eq!(texts, ["root", "metrics"]);
    }
}
