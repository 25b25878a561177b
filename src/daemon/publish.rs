//! Publishes the state: at once to the API, and every few seconds to the state file.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::figures::FailureLog;
use vm_autoscale_api::StateFeed;
use vm_autoscale_host::Writer;
use vm_autoscale_model::Boundary;
use vm_autoscale_record::{HourlyWarnings, State};

/// The time limit for writing the state file when the agent stops.
const WRITE_WITHIN: Duration = Duration::from_secs(1);
/// The shortest time between two writes of the state file: five samples. After this time, the state is not yet old
/// ([`State::is_old`]).
const WRITE_EVERY: Duration = Duration::from_millis(4500);

/// The published state. The API gets it at once; a thread that may block writes the file.
pub(super) struct StatePublisher {
    state: Option<Arc<State>>,
    feed: StateFeed,
    /// The time at which the writer got its last state.
    written: Option<Instant>,
    /// Whether the state has changed since `written`.
    is_unwritten: bool,
    /// `None` for a dry run, which writes no file, and after [`Self::close`].
    writer: Option<Writer<Arc<State>>>,
}

impl StatePublisher {
    /// Starts without a state. The state is written to `file`, if there is one.
    pub(super) fn new(file: Option<PathBuf>, failures: &FailureLog) -> Self {
        Self {
            state: None,
            writer: file.map(|file| file_writer(file, failures.clone())),
            feed: StateFeed::default(),
            written: None,
            is_unwritten: false,
        }
    }

    pub(super) fn get(&self) -> Option<&State> {
        self.state.as_deref()
    }

    pub(super) fn feed(&self) -> &StateFeed {
        &self.feed
    }

    pub(super) fn replace(&mut self, state: State) {
        self.state = Some(Arc::new(state));
        self.feed.send_replace(self.state.clone());
        self.is_unwritten = true;
    }

    /// Changes the published state, if there is one.
    pub(super) fn change(&mut self, change: impl FnOnce(&mut State)) {
        if let Some(state) = &mut self.state {
            change(Arc::make_mut(state));
            self.feed.send_replace(self.state.clone());
            self.is_unwritten = true;
        }
    }

    /// Starts a write of the file, if the state has changed and the last write is not recent.
    pub(super) fn write_due(&mut self) {
        if self.is_unwritten
            && self.written.is_none_or(|at| at.elapsed() >= WRITE_EVERY)
            && let Some(state) = &self.state
            && let Some(place) = self.writer.as_ref().and_then(Writer::reserve)
        {
            place.send(Arc::clone(state));
            self.is_unwritten = false;
            self.written = Some(Instant::now());
        }
    }

    /// Waits until the file contains the last published state, for a limited time.
    pub(super) async fn close(&mut self) {
        // The readers of the API end when the old sender is dropped.
        self.feed = StateFeed::default();
        if let Some(writer) = self.writer.take() {
            let last = if self.is_unwritten { self.state.clone() } else { None };
            // `status` names the age of an outdated file.
            let _ = writer.close(last, WRITE_WITHIN).await;
        }
    }
}

fn file_writer(path: PathBuf, failures: FailureLog) -> Writer<Arc<State>> {
    let mut warnings = HourlyWarnings::default();
    Writer::start(1, move |state: Arc<State>| {
        if let Err(e) = state.write(&path) {
            let path = path.display();
            failures.count(Boundary::Disk, &format!("{path}: {e}"));
            warnings.warn(&format!(
                "cannot write {path}: {e}; `status` shows outdated values if the agent hangs"
            ));
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_decide::{Learned, plan};
    use vm_autoscale_fixture::{NOW, node};
    use vm_autoscale_model::{Figures, Settings};
    use vm_autoscale_record::AgentState;

    #[tokio::test(start_paused = true)]
    async fn a_state_that_changes_each_second_is_written_every_five_seconds_and_at_the_stop() {
        let agent = AgentState {
            version: String::new(),
            pid: 1,
            since: NOW,
            check_interval: Duration::from_secs(1),
            config_rejected: None,
            config_modified: None,
            profiles: Vec::new(),
            channels: Vec::new(),
            figures: Figures::default(),
        };
        let snapshot = node([]);
        let plan = plan(&snapshot, &mut Learned::default(), &Settings::default(), NOW);
        let state = State::new(agent, &snapshot, &plan, |_, _| None);
        let mut shown = StatePublisher::new(None, &FailureLog::default());
        let (disk, writes) = std::sync::mpsc::channel();
        shown.writer = Some(Writer::start(60, move |_| disk.send(()).unwrap()));
        for _ in 0..60 {
            shown.replace(state.clone());
            shown.write_due();
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        shown.close().await;
        assert_eq!(writes.try_iter().count(), 12 + 1);
    }
}
