//! Exports the metrics once a minute: to the text file of node_exporter, and to the metric servers of Proxmox VE.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Counts, open_metrics, servers, to_prometheus_text};
use vm_autoscale_host::file::{ReadError, read_text, unless_missing};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{Job, WriteOptions, write_atomic};
use vm_autoscale_model::MetricsSettings;
use vm_autoscale_record::{HourlyWarnings, State};

const EVERY: Duration = Duration::from_secs(60);

/// Exports the metrics in parallel to the ticks.
#[derive(Debug)]
pub struct Exporter {
    layout: Layout,
    began: Option<Instant>,
    /// The last export. No other export starts while it hangs. It returns the counts, and the errors in words.
    turn: Job<(Counts, Vec<String>)>,
    counts: Counts,
    /// Whether the text file can exist. An earlier process of the agent may have left it.
    has_file: bool,
    warnings: HourlyWarnings,
}

impl Exporter {
    pub fn new(layout: Layout) -> Self {
        Self {
            began: None,
            turn: Job::default(),
            counts: Counts::from_now(&layout.data_dir()),
            has_file: true,
            layout,
            warnings: HourlyWarnings::default(),
        }
    }

    /// Exports `state` to the targets in `settings`, if the last export started at least a minute ago. Does not wait
    /// for its end.
    pub fn export(&mut self, state: Option<Arc<State>>, settings: &MetricsSettings) {
        let is_due = self.began.is_none_or(|began| began.elapsed() >= EVERY);
        if !is_due {
            return;
        }
        let Some(state) = state else { return };
        if !(settings.textfile || settings.pve_servers || self.has_file) {
            return;
        }

        // One export runs at a time. Collect the result of the previous one first.
        if let Some((counts, failures)) = self.turn.take_result() {
            self.counts = counts;
            failures.iter().for_each(|why| self.warnings.warn(why));
        }
        if !self.turn.is_idle() {
            return;
        }

        // The task owns the counts while it runs, and returns them with its failures.
        self.began = Some(Instant::now());
        let had_file = std::mem::replace(&mut self.has_file, settings.textfile);
        let layout = self.layout.clone();
        let settings = settings.clone();
        let mut counts = std::mem::take(&mut self.counts);
        self.turn.start(async move {
            let mut failures = Vec::new();
            if settings.textfile {
                let state = Arc::clone(&state);
                let layout = layout.clone();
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
        });
    }
}

/// Replaces the file. node_exporter reads it as another user.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let how = WriteOptions { mode: Some(0o644), to_disk: false, replace: true };
    write_atomic(path, text.as_bytes(), how)
}

/// The metric servers in the directory `pve`, each with its token. Blocks.
fn read_servers(pve: &Path) -> Result<Vec<(Option<String>, servers::Server)>, ReadError> {
    let text = unless_missing(read_text(&pve.join("status.cfg")))?;
    let with_token = |server: servers::Server| {
        let file = pve.join(format!("priv/metricserver/{}.pw", server.id));
        // An unreadable token counts as none. A server that needs a token then refuses the request.
        (read_text(&file).ok(), server)
    };
    let servers = servers::parse(&text.unwrap_or_default());
    Ok(servers.into_iter().map(with_token).collect())
}

/// Sends the metrics to each server. Returns the errors.
async fn push(layout: &Layout, state: &State) -> Vec<String> {
    let pve = layout.pve();
    // If /etc/pve hangs, only this export hangs.
    let read = tokio::task::spawn_blocking(move || read_servers(&pve).map_err(|e| e.to_string()));
    let configured = match read.await.map_err(|e| e.to_string()).flatten() {
        Ok(configured) => configured,
        Err(why) => return vec![format!("the metric servers get no metrics: {why}")],
    };
    let lines = servers::lines(state);
    let mut failures = Vec::new();
    for (token, server) in configured {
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
    fn a_comment_in_another_encoding_hides_no_metric_server() {
        let dir = tempfile::tempdir().unwrap();
        let text = b"# M\xfcnchen\ninfluxdb: main\n\tserver 192.0.2.1\n\tport 8089\n";
        fs::write(dir.path().join("status.cfg"), text).unwrap();
        assert_eq!(read_servers(dir.path()).unwrap().len(), 1);
    }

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
