//! The protocol of journald: a datagram with the fields of an event (systemd: docs/JOURNAL_NATIVE_PROTOCOL.md).

use std::fmt::Debug;
use std::os::unix::net::UnixDatagram;

use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use super::queue::{Lines, Sink};

/// The socket of journald.
const SOCKET: &str = "/run/systemd/journal/socket";
/// The maximum length of a value, in bytes. journald loses a datagram of more than about 200 KiB.
const VALUE_MAX: usize = 32 << 10;

/// A connection to journald.
pub(super) struct Journald(UnixDatagram);

impl Journald {
    /// Connects to journald; `None` if it does not run.
    pub(super) fn connect() -> Option<Self> {
        let socket = UnixDatagram::unbound().ok()?;
        socket.connect(SOCKET).ok()?;
        Some(Self(socket))
    }
}

impl Sink for Journald {
    fn write(&mut self, line: &[u8]) {
        // After a restart of journald, the socket has the same name.
        if self.0.send(line).is_err() && self.0.connect(SOCKET).is_ok() {
            let _ = self.0.send(line);
        }
    }

    fn own_line(&self, text: &str) -> Vec<u8> {
        let mut fields = Fields::with_level(Level::WARN);
        fields.add("MESSAGE", text);
        fields.0
    }
}

/// Adds each event to the queue for journald.
pub(super) struct Journal(pub(super) Lines);

impl<S: Subscriber> Layer<S> for Journal {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut fields = Fields::with_level(*event.metadata().level());
        event.record(&mut fields);
        self.0.add(fields.0);
    }
}

/// The fields of one event, as bytes.
struct Fields(Vec<u8>);

impl Fields {
    /// The priorities of Proxmox daemons, so that `journalctl -p notice` shows less than `-p info`.
    fn with_level(level: Level) -> Self {
        let priority = match level {
            Level::ERROR => "3",
            Level::WARN => "4",
            Level::INFO => "6",
            Level::DEBUG | Level::TRACE => "7",
        };
        let mut fields = Self(Vec::with_capacity(512));
        fields.add("PRIORITY", priority);
        fields.add("SYSLOG_IDENTIFIER", "vm-autoscale");
        fields
    }

    /// Adds name, length and value. In this format a value with line breaks cannot add other fields.
    fn add(&mut self, name: &str, value: &str) {
        let value = &value[..value.floor_char_boundary(VALUE_MAX)];
        self.0.extend(name.as_bytes());
        self.0.push(b'\n');
        self.0.extend((value.len() as u64).to_le_bytes());
        self.0.extend(value.as_bytes());
        self.0.push(b'\n');
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.record_str(field, &format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => self.add("MESSAGE", value),
            name => self.add(&name.to_ascii_uppercase(), value),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_with_line_breaks_forges_no_field() {
        let mut fields = Fields(Vec::new());
        fields.add("MESSAGE", "a\nPRIORITY=0");
        assert_eq!(fields.0, b"MESSAGE\n\x0c\0\0\0\0\0\0\0a\nPRIORITY=0\n");
        let mut fields = Fields(Vec::new());
        fields.add("MESSAGE", &"ü".repeat(VALUE_MAX));
        assert_eq!(fields.0.len(), "MESSAGE\n".len() + 8 + VALUE_MAX + 1);
    }
}
