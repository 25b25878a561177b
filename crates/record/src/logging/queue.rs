//! The queue for log lines. Logging never waits: if the journal or the terminal hangs, lines are dropped.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use tracing_subscriber::fmt::MakeWriter;

/// The maximum number of waiting lines. Further lines are counted and dropped.
const WAITING: usize = 2048;
/// The maximum wait for the last lines at the end of the process.
const LAST_WITHIN: Duration = Duration::from_secs(1);

/// The target of the lines.
pub(super) trait Sink: Send + 'static {
    /// A line in the form that the target takes.
    type Line: Send + 'static;

    /// Writes a line. Errors are ignored.
    fn write(&mut self, line: Self::Line);
    /// A line about the log itself.
    fn own_line(text: String) -> Self::Line;
}

enum Message<L> {
    Line(L),
    /// A reply is sent when all lines before it are written.
    Mark(SyncSender<()>),
}

/// The sender of the queue.
pub(super) struct Lines<L> {
    queue: SyncSender<Message<L>>,
    dropped: Arc<AtomicUsize>,
}

impl<L> Clone for Lines<L> {
    fn clone(&self) -> Self {
        Self { queue: self.queue.clone(), dropped: Arc::clone(&self.dropped) }
    }
}

impl<L: Send + 'static> Lines<L> {
    /// A queue for `sink`, with a thread that writes.
    pub(super) fn for_sink(sink: impl Sink<Line = L>) -> io::Result<Self> {
        let (queue, lines) = sync_channel(WAITING);
        let dropped = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&dropped);
        let thread = std::thread::Builder::new().name("log".to_owned());
        thread.spawn(move || write_all(&lines, &counted, sink))?;
        Ok(Self { queue, dropped })
    }

    /// Adds a line. Never waits.
    pub(super) fn add(&self, line: L) {
        if self.queue.try_send(Message::Line(line)).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits until all lines are written, for a limited time.
    pub(super) fn finish(&self) {
        let until = Instant::now() + LAST_WITHIN;
        let (mark, written) = sync_channel(1);
        while self.queue.try_send(Message::Mark(mark.clone())).is_err() {
            // The queue is full: wait a moment.
            let _ = written.recv_timeout(Duration::from_millis(5));
            if Instant::now() >= until {
                return;
            }
        }
        let _ = written.recv_timeout(LAST_WITHIN);
    }
}

fn write_all<S: Sink>(lines: &Receiver<Message<S::Line>>, dropped: &AtomicUsize, mut sink: S) {
    for message in lines {
        match message {
            Message::Line(line) => sink.write(line),
            // The receiver may have given up.
            Message::Mark(mark) => drop(mark.send(())),
        }
        let lost = dropped.swap(0, Ordering::Relaxed);
        if lost > 0 {
            let text = format!("{lost} log lines were dropped because the log was blocked");
            sink.write(S::own_line(text));
        }
    }
}

pub(super) struct Stderr;

impl Sink for Stderr {
    type Line = Vec<u8>;

    fn write(&mut self, line: Vec<u8>) {
        let _ = io::stderr().write_all(&line);
    }

    fn own_line(text: String) -> Vec<u8> {
        format!("{text}\n").into_bytes()
    }
}

impl<'a> MakeWriter<'a> for Lines<Vec<u8>> {
    type Writer = OneLine<'a>;

    fn make_writer(&'a self) -> OneLine<'a> {
        OneLine(self)
    }
}

/// Adds each formatted line to the queue.
pub(super) struct OneLine<'a>(&'a Lines<Vec<u8>>);

impl Write for OneLine<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.add(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// A sink that writes a line for each message from `gate`, and does not wait after `gate` is closed.
    struct Slow {
        gate: Receiver<()>,
        written: Arc<Mutex<Vec<String>>>,
    }

    impl Sink for Slow {
        type Line = String;

        fn write(&mut self, line: String) {
            self.gate.recv().ok();
            self.written.lock().unwrap().push(line);
        }

        fn own_line(text: String) -> String {
            text
        }
    }

    #[test]
    fn a_log_that_hangs_drops_and_counts_lines_and_does_not_block_the_caller() {
        let (open, gate) = sync_channel(0);
        let written = Arc::default();
        let sink = Slow { gate, written: Arc::clone(&written) };
        let lines = Lines::for_sink(sink).unwrap();
        for line in 0..WAITING + 100 {
            lines.add(line.to_string());
        }
        // The log is no longer blocked.
        drop(open);
        lines.finish();
        let mut written = written.lock().unwrap();
        assert_eq!(written.remove(0), "0");
        let lost = written.remove(0);
        assert!(lost.ends_with("log lines were dropped because the log was blocked"), "{lost}");
        assert_eq!(written[0], "1");
        let lost: usize = lost.split(' ').next().unwrap().parse().unwrap();
        assert_eq!(written.len() + 1 + lost, WAITING + 100);
    }
}
