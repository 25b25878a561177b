//! Passes events on to the journal, the event log and the notification channels.
//!
//! The journal has a queue of its own. One task in a thread that may block writes everything else, so a disk that does
//! not respond does not delay a tick.

use std::sync::Arc;
use std::time::Duration;

use super::DaemonError;
use super::figures::FailureLog;
use super::interrupted::RunningCommands;
use super::startup::from_disk;
use vm_autoscale_host::Writer;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Boundary, Event, EventKind, NodeName, counted};
use vm_autoscale_notify::{self as notify, NodeContext, Notifier};
use vm_autoscale_record::{EventLog, HourlyWarnings, journal};

/// The time limit for running notifications when the agent stops. Important ones are sent after the next start.
const SEND_WITHIN: Duration = Duration::from_secs(5);
/// The time limit for the disk when the agent stops.
const WRITE_WITHIN: Duration = Duration::from_secs(3);
/// The largest number of queued events while the disk does not respond. Further events are written to the journal only.
const WAITING: usize = 4096;

/// A task for the writer.
enum WriterTask {
    Record(Event),
    /// Keep this entry for the command with this number, in case the command never ends.
    BeginCommand(u64, Event),
    /// Remove the entry of the command with this number.
    EndCommand(u64),
    /// Record the commands that an earlier process did not finish.
    RecordInterrupted,
    Reload(notify::Settings),
}

/// Writes events to the event log and passes them to the notifier.
struct Recipients {
    events: EventLog,
    commands: RunningCommands,
    /// `None` for a single decision, whose user sees the result directly.
    notifier: Option<Arc<Notifier>>,
    failures: FailureLog,
}

/// The journal, and the queue for the other recipients of events.
pub(super) struct EventSinks {
    /// `None` in a dry run, which writes nothing, and after [`Self::close`].
    writer: Option<Writer<WriterTask>>,
    notifier: Option<Arc<Notifier>>,
    /// The number of events that were dropped because the queue was full, since the last message about this.
    lost: usize,
    warnings: HourlyWarnings,
    failures: FailureLog,
}

impl EventSinks {
    /// Creates the sinks with the journal, and with the event log unless this is a dry run.
    pub(super) fn new(layout: &Layout, dry_run: bool, failures: &FailureLog) -> Self {
        let mut sinks = Self {
            writer: None,
            notifier: None,
            lost: 0,
            warnings: HourlyWarnings::default(),
            failures: failures.clone(),
        };
        if !dry_run {
            sinks.write_with(layout, None);
        }
        sinks
    }

    /// Adds the notification channels.
    pub(super) async fn open(
        &mut self,
        settings: &notify::Settings,
        layout: &Layout,
        node: &NodeName,
    ) -> Result<(), DaemonError> {
        let context = NodeContext::new(node.clone(), layout.root());
        let place = layout.data_dir().join("spool");
        let settings = settings.clone();
        let spool = place.clone();
        let start = move |_: &Layout| {
            // If the directory cannot be created, the notifier reports this at its first write.
            let _ = std::fs::create_dir_all(&spool);
            Notifier::start(&settings, &spool, context)
        };
        let notifier = Arc::new(from_disk(&place, layout, start).await?);
        self.notifier = Some(Arc::clone(&notifier));
        self.write_with(layout, Some(notifier));
        self.enqueue(WriterTask::RecordInterrupted);
        Ok(())
    }

    fn write_with(&mut self, layout: &Layout, notifier: Option<Arc<Notifier>>) {
        let mut recipients = Recipients {
            events: EventLog::new(&layout.data_dir()),
            commands: RunningCommands::new(layout),
            notifier,
            failures: self.failures.clone(),
        };
        self.writer = Some(Writer::start(WAITING, move |task| recipients.carry_out(task)));
    }

    /// Passes an event to all recipients. Does not wait.
    pub(super) fn dispatch_event(&mut self, event: &Event) {
        journal::write(event);
        self.enqueue(WriterTask::Record(event.clone()));
    }

    /// Keeps `entry` on disk until the command `id` ends. Does not wait.
    pub(super) fn begin_command(&mut self, id: u64, entry: Event) {
        self.enqueue(WriterTask::BeginCommand(id, entry));
    }

    /// Ends the command `id` without an event. Does not wait.
    pub(super) fn discard_command(&mut self, id: u64) {
        self.enqueue(WriterTask::EndCommand(id));
    }

    fn enqueue(&mut self, task: WriterTask) {
        let Some(writer) = &self.writer else { return };
        match writer.reserve().map(|place| place.send(task)) {
            Some(()) if self.lost > 0 && self.warnings.is_new("the disk responds again") => {
                let lost = std::mem::take(&mut self.lost);
                tracing::warn!(
                    "the disk responds again; {} are missing in the history and are only in the journal",
                    counted(lost, "event")
                );
            }
            Some(()) => {}
            None => {
                self.failures.count(Boundary::Disk, "the disk does not answer");
                self.lost = self.lost.saturating_add(1);
                let line = "the disk does not answer: from now on events reach the journal only";
                self.warnings.warn(line);
            }
        }
    }

    /// The notification channels, for a thread that may block.
    pub(super) fn notifier(&self) -> Option<Arc<Notifier>> {
        self.notifier.clone()
    }

    /// Reports a successful tick to the notifier.
    pub(super) fn healthy(&self) {
        if let Some(notifier) = &self.notifier {
            notifier.healthy();
        }
    }

    pub(super) fn reload(&mut self, settings: &notify::Settings) {
        if self.notifier.is_some() {
            self.enqueue(WriterTask::Reload(settings.clone()));
        }
    }

    /// Writes and sends the queued events, with a time limit.
    pub(super) async fn close(&mut self) {
        if let Some(writer) = self.writer.take()
            && writer.close(None, WRITE_WITHIN).await.is_err()
        {
            tracing::warn!("the disk does not answer: the history lacks the last events");
        }
        if let Some(notifier) = self.notifier.take() {
            notifier.stop(SEND_WITHIN).await;
        }
    }
}

impl Recipients {
    fn record_interrupted(&mut self) {
        let entries = self.commands.read_interrupted().unwrap_or_else(|e| {
            tracing::warn!("the list of interrupted commands cannot be read ({e}): the history can lack such a command");
            Vec::new()
        });
        for entry in entries {
            journal::write(&entry);
            self.carry_out(WriterTask::Record(entry));
        }
        for (file, event) in self.commands.read_left() {
            journal::write(&event);
            self.carry_out(WriterTask::Record(event));
            // If the file cannot be removed, the next start records the event again.
            let _ = std::fs::remove_file(file);
        }
    }

    fn carry_out(&mut self, task: WriterTask) {
        match task {
            WriterTask::Record(event) => {
                if let Err(why) = self.events.add(&event) {
                    self.failures.count(Boundary::Disk, &why.to_string());
                }
                if let Some(notifier) = &self.notifier {
                    notifier.notify(&event);
                }
                if let EventKind::Command(record) = &event.kind {
                    self.carry_out(WriterTask::EndCommand(record.id));
                }
            }
            WriterTask::EndCommand(id) => {
                if let Err(why) = self.commands.end(id) {
                    self.failures.count(Boundary::Disk, &why.to_string());
                }
            }
            WriterTask::BeginCommand(id, entry) => {
                if let Err(why) = self.commands.begin(id, entry) {
                    self.failures.count(Boundary::Disk, &why.to_string());
                }
            }
            WriterTask::RecordInterrupted => self.record_interrupted(),
            WriterTask::Reload(settings) => {
                if let Some(notifier) = &self.notifier {
                    notifier.reload(&settings);
                }
            }
        }
    }
}
