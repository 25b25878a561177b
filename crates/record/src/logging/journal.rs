//! The way to journald. `tracing-journald` sends on a socket that blocks, so it runs on the thread behind the queue,
//! which replays a copy of each event to it.

use std::fmt::Debug;
use std::os::unix::net::UnixDatagram;

use tracing::field::{Field, Value, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_core::callsite::DefaultCallsite;
use tracing_core::metadata::Kind;
use tracing_journald::{Priority, PriorityMappings};
use tracing_subscriber::layer::{Context, Layered};
use tracing_subscriber::{Layer, Registry};

use super::queue::{Lines, Sink};

const SOCKET: &str = "/run/systemd/journal/socket";
/// The maximum length of a value, in bytes. It bounds the memory of a full queue.
const VALUE_MAX: usize = 32 << 10;

/// The callsite of the lines about the log itself, which do not pass the queue.
static OWN_CALLSITE: DefaultCallsite = DefaultCallsite::new(&OWN_LINE);
static OWN_LINE: Metadata<'static> = tracing_core::metadata! {
    name: "log",
    target: module_path!(),
    level: Level::WARN,
    fields: &["message"],
    callsite: &OWN_CALLSITE,
    kind: Kind::EVENT,
};

/// The writer of the journal. It connects at the first entry, because connecting sends a datagram and can block.
pub(super) struct Journald(Option<Layered<tracing_journald::Layer, Registry>>);

impl Journald {
    /// `None` if journald does not run.
    pub(super) fn find() -> Option<Self> {
        UnixDatagram::unbound().ok()?.connect(SOCKET).ok()?;
        Some(Self(None))
    }

    fn connect() -> Option<Layered<tracing_journald::Layer, Registry>> {
        // The priorities of Proxmox daemons, so that `journalctl -p notice` shows less than `-p info`.
        let priorities = PriorityMappings {
            info: Priority::Informational,
            debug: Priority::Debug,
            ..PriorityMappings::new()
        };
        let layer = tracing_journald::Layer::new()
            .ok()?
            .with_field_prefix(None)
            .with_syslog_identifier("vm-autoscale".to_owned())
            .with_priority_mappings(priorities);
        Some(layer.with_subscriber(Registry::default()))
    }
}

impl Sink for Journald {
    type Line = Entry;

    fn write(&mut self, entry: Entry) {
        self.0 = self.0.take().or_else(Self::connect);
        if let Some(journal) = &self.0 {
            entry.replay(|event| journal.event(event));
        }
    }

    fn own_line(text: String) -> Entry {
        Entry { metadata: &OWN_LINE, values: vec![Some(text)] }
    }
}

/// Adds each event to the queue for journald.
pub(super) struct Journal(pub(super) Lines<Entry>);

impl<S: Subscriber> Layer<S> for Journal {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        self.0.add(Entry::copy(event));
    }
}

/// A copy of an event that can move to another thread.
pub(super) struct Entry {
    metadata: &'static Metadata<'static>,
    /// The value of each field of the metadata, if the event has one.
    values: Vec<Option<String>>,
}

impl Entry {
    fn copy(event: &Event<'_>) -> Self {
        let metadata = event.metadata();
        let values = vec![None; metadata.fields().len()];
        let mut entry = Self { metadata, values };
        event.record(&mut entry);
        entry
    }

    /// Calls `take` with an event that equals the copied one.
    fn replay(&self, take: impl FnOnce(&Event<'_>)) {
        let values: Vec<Option<&dyn Value>> =
            self.values.iter().map(|value| value.as_ref().map(|text| text as &dyn Value)).collect();
        let values = self.metadata.fields().value_set_all(&values);
        take(&Event::new(self.metadata, &values));
    }
}

impl Visit for Entry {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.record_str(field, &format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if let Some(place) = self.values.get_mut(field.index()) {
            *place = Some(value[..value.floor_char_boundary(VALUE_MAX)].to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use super::*;

    struct Copies(Sender<Entry>);

    impl<S: Subscriber> Layer<S> for Copies {
        fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
            self.0.send(Entry::copy(event)).unwrap();
        }
    }

    fn replayed(entry: &Entry) -> Vec<String> {
        let mut fields = Vec::new();
        entry.replay(|event| {
            fields.push(event.metadata().level().to_string());
            event.record(&mut |field: &Field, value: &dyn Debug| {
                fields.push(format!("{field}={value:?}"));
            });
        });
        fields
    }

    #[test]
    fn a_replayed_event_has_the_level_and_the_fields_of_the_original() {
        let (copies, copied) = channel();
        let subscriber = Copies(copies).with_subscriber(Registry::default());
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!(VMID = 101, FROM = None::<&str>, TO = "4", "grows");
            tracing::warn!("{}", "ü".repeat(VALUE_MAX));
        });
        assert_eq!(
            replayed(&copied.recv().unwrap()),
            ["INFO", r#"message="grows""#, r#"VMID="101""#, r#"TO="4""#]
        );
        let long = copied.recv().unwrap().values.remove(0).unwrap();
        assert_eq!(long.len(), VALUE_MAX);
        let own = Journald::own_line("lost".to_owned());
        assert_eq!(replayed(&own), ["WARN", r#"message="lost""#]);
    }
}
