//! What the daemon offers to other programs: the API, the certificate for the web page, and the export of metrics.

use std::sync::Arc;

use tokio::sync::watch;

use super::agent::Process;
use super::certificates::Certificates;
use super::configuration::Configuration;
use super::peers::WebPeers;
use super::records::Records;
use super::reports::reports;
use crate::commands::Queue;
use vm_autoscale_api::access::{Access, PveDaemon};
use vm_autoscale_api::{Server, Sources};
use vm_autoscale_history::{LastRead, Recorder};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_metrics::Exporter;
use vm_autoscale_model::{Boundary, MetricsSettings, Problem};
use vm_autoscale_present::silent_pve_api;

/// The sockets and the exporter. A single decision and a dry run never open them.
pub(super) struct Services {
    server: Option<Server>,
    certificates: Option<Certificates>,
    exporter: Exporter,
    /// The reason why pvedaemon does not answer permission requests for the API, if it does not.
    pve_silence: Option<watch::Receiver<Option<String>>>,
}

impl Services {
    pub(super) fn new(layout: &Layout) -> Self {
        Self {
            server: None,
            certificates: None,
            exporter: Exporter::new(layout.clone()),
            pve_silence: None,
        }
    }

    /// Opens the sockets, and passes the commands of the API to `commands`. Without a socket the agent still scales.
    pub(super) fn open(
        &mut self,
        process: &Process,
        config: &Configuration,
        records: &Records,
        commands: &mut Queue,
    ) {
        let layout = &process.layout;
        let path = layout.api_socket();
        let access = Access::new(PveDaemon::new(layout.pvedaemon_socket()));
        self.pve_silence = Some(access.watch_outage());
        let sources = Sources {
            node: process.node.clone(),
            access,
            data: layout.data_dir(),
            last_read: records.samples.as_ref().map_or_else(LastRead::default, Recorder::last_read),
            hooks: config.hooks(),
            peers: Arc::new(WebPeers::new(layout)),
            report: reports(layout),
        };
        match Server::open(&path, sources, records.state.feed()) {
            Ok((server, requests)) => {
                self.server = Some(server);
                commands.listen(requests);
            }
            Err(e) => tracing::warn!(
                "cannot listen on {}: {e}; commands such as `pause` do not reach the agent",
                path.display()
            ),
        }
        match Certificates::open(layout) {
            Ok(certificates) => self.certificates = Some(certificates),
            Err(e) => tracing::warn!("the web page gets no certificate: {e}"),
        }
    }

    pub(super) fn close(&mut self) {
        self.server = None;
        self.certificates = None;
    }

    /// Starts the export of the published state, if one is due.
    pub(super) fn export_metrics(&mut self, records: &Records, settings: &MetricsSettings) {
        if self.server.is_some() {
            let state = records.state.feed().borrow().clone();
            self.exporter.export(state, settings);
        }
    }

    /// Notes whether the API of Proxmox VE answers, and counts a new failure.
    pub(super) fn note_pve_silence(&mut self, records: &mut Records) {
        if let Some(silence) = &mut self.pve_silence {
            let why = silence.borrow_and_update();
            if why.has_changed()
                && let Some(failure) = why.as_ref()
            {
                records.failures.count(Boundary::Pvedaemon, failure);
            }
            let why = why.as_deref().map(silent_pve_api);
            records.problems.set_problem(Problem::PveApi, why);
        }
    }
}
