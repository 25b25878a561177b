//! Communicates with a program that keeps running: one line of JSON per request, one line of JSON per answer.
//!
//! The calls block until the answer arrives, usually for at most a second, so the daemon runs each program in its own
//! thread.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::command::prepared;
use super::trusted::trusted_command;
use vm_autoscale_model::{Amount, Argv, ProgramQuestion, command_line, sanitize};

/// The largest size that a program can want, as a multiple of the maximum. A larger one is a mistake, such as a size in
/// bytes.
const WANT_MAX: f64 = 100.0;
/// The size limit of a line.
const LINE_MAX: u64 = 64 << 10;
/// The number of stderr lines that are passed on in a minute. More lines would displace the agent's own lines in the
/// journal.
const LINES_A_MINUTE: u32 = 10;
const MINUTE: Duration = Duration::from_secs(60);
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// The timeout of the first answer, which includes the start of the program.
const START_WITHIN: Duration = Duration::from_secs(10);
/// The time that the program has to end after SIGTERM.
const GRACE: Duration = Duration::from_secs(1);

/// A question with its number. The answer repeats the number, so that a surplus line never counts as the next answer.
#[derive(Serialize)]
struct NumberedQuestion<'a> {
    id: u64,
    #[serde(flatten)]
    question: &'a ProgramQuestion,
}

/// The program's answer.
#[derive(Deserialize)]
struct Line {
    id: u64,
    want: f64,
}

/// A running program that answers questions. Dropping this value ends the program and all processes that it started.
#[derive(Debug)]
pub struct Dialog {
    child: Child,
    stdin: ChildStdin,
    lines: Receiver<Vec<u8>>,
    asked: u64,
}

impl Dialog {
    /// Starts the program. `log` gets some lines of its stderr, each with the name of the program, and must not block.
    ///
    /// # Errors
    /// The reason why the program cannot be started, as the rest of a sentence that begins with the program's name.
    pub fn start(argv: &Argv, log: fn(&str)) -> Result<Self, String> {
        let (program, args) = argv.split_first().ok_or("is not named")?;
        let program = trusted_command(Path::new(program), args)
            .map_err(|why| format!("cannot be used: {why}"))?;
        let mut command = prepared(&program, args);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let not_started = |e| format!("cannot be started: {e}");
        let mut child = command.spawn().map_err(not_started)?;
        let streams = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let (Some(stdin), Some(stdout), Some(stderr)) = streams else {
            return Err("has no standard input, output or error".to_owned());
        };
        // At most one line is queued. A program that writes without a question blocks on its full pipe.
        let (sender, lines) = sync_channel(1);
        // If a thread cannot be started, dropping the dialog ends the program.
        let dialog = Self { child, stdin, lines, asked: 0 };
        let name = command_line(argv);
        let errors = move || {
            pass_on(stderr, |line| log(&format!("the policy program {name}: {line}")));
        };
        let answers = move || {
            let mut stdout = BufReader::new(stdout);
            while let Some(line) = next_line(&mut stdout) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        };
        thread::Builder::new().spawn(errors).map_err(not_started)?;
        thread::Builder::new().spawn(answers).map_err(not_started)?;
        Ok(dialog)
    }

    /// Sends a question and waits for the size that the program wants. After an error, the caller must start the
    /// program again.
    ///
    /// # Errors
    /// The reason why there is no answer, as the rest of a sentence that begins with the program's name.
    pub fn query_program(&mut self, question: &ProgramQuestion) -> Result<Amount, String> {
        self.asked += 1;
        let limit = if self.asked == 1 { START_WITHIN } else { ANSWER_WITHIN };
        let id = self.asked;
        let mut line = serde_json::to_vec(&NumberedQuestion { id, question })
            .map_err(|e| format!("cannot be asked: {e}"))?;
        line.push(b'\n');
        self.stdin.write_all(&line).map_err(|_| "has ended".to_owned())?;
        let answer = self.lines.recv_timeout(limit).map_err(|e| match e {
            RecvTimeoutError::Timeout => format!("did not answer within {} s", limit.as_secs()),
            RecvTimeoutError::Disconnected => "has ended".to_owned(),
        })?;
        requested_size(&answer, id, question.max)
    }
}

/// The size in the answer to the question `id`, which is about a resource with the maximum `max`.
///
/// # Errors
/// The answer has no possible size. The text continues a sentence that begins with the name of the program.
pub fn requested_size(answer: &[u8], id: u64, max: Amount) -> Result<Amount, String> {
    if answer.len() as u64 >= LINE_MAX {
        return Err("answered with a line of 64 KiB or more".to_owned());
    }
    let line: Line = serde_json::from_slice(answer)
        .map_err(|e| format!("did not answer with {{\"id\": …, \"want\": …}}: {e}"))?;
    let refused = match line {
        Line { id: same, .. } if same != id => "answered with the id of another question",
        Line { want, .. } if want < 0.0 => "answered with a size below zero",
        Line { want, .. } if want > WANT_MAX * max.value() => {
            "answered with more than 100 times the maximum; sizes are in cores and MiB"
        }
        Line { want, .. } => return Ok(max.resource().amount(want)),
    };
    Err(refused.to_owned())
}

/// The next line, or its first [`LINE_MAX`] bytes. `None` at the end.
fn next_line(from: &mut impl BufRead) -> Option<Vec<u8>> {
    let mut line = Vec::new();
    let read = from.take(LINE_MAX).read_until(b'\n', &mut line);
    matches!(read, Ok(1..)).then_some(line)
}

/// Passes the lines of `stderr` to `log`, at most [`LINES_A_MINUTE`], and drops the others: a full pipe would block
/// the program.
fn pass_on(stderr: impl Read, mut log: impl FnMut(&str)) {
    let mut stderr = BufReader::new(stderr);
    let mut began = Instant::now();
    let mut lines = 0;
    while let Some(line) = next_line(&mut stderr) {
        if began.elapsed() >= MINUTE {
            began = Instant::now();
            lines = 0;
        }
        lines += 1;
        if lines <= LINES_A_MINUTE {
            log(&sanitize(String::from_utf8_lossy(&line).trim_end(), 500));
        } else if lines == LINES_A_MINUTE + 1 {
            log("too many lines; the agent drops the further lines of this minute");
        }
    }
}

impl Drop for Dialog {
    fn drop(&mut self) {
        // The program leads its own process group, so the group's ID is the program's process ID.
        let Ok(group) = i32::try_from(self.child.id()).map(Pid::from_raw) else {
            return;
        };
        let _ = killpg(group, Signal::SIGTERM);
        let deadline = Instant::now() + GRACE;
        // The channel closes when the program closes its output, which is usually when it ends.
        let left = || deadline.saturating_duration_since(Instant::now());
        while self.lines.recv_timeout(left()).is_ok() {}
        // This also ends remaining child processes.
        let _ = killpg(group, Signal::SIGKILL);
        // A program that is stuck in the kernel does not end: do not wait for it.
        let deadline = Instant::now() + GRACE;
        while matches!(self.child.try_wait(), Ok(None)) && Instant::now() < deadline {
            #[expect(clippy::disallowed_methods, reason = "each program has a thread of its own")]
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_model::Resource;

    #[test]
    fn an_answer_that_is_no_possible_size_is_refused_with_the_reason() {
        let mib = |mib| Resource::Memory.amount(mib);
        let line = |id: u64, want: &str| format!("{{\"id\": {id}, \"want\": {want}}}\n");
        let size = |answer: &str| requested_size(answer.as_bytes(), 7, mib(8192.0));
        assert_eq!(size(&line(7, "0")), Ok(mib(0.0)));
        assert_eq!(size(&line(7, "9000")), Ok(mib(9000.0)), "the maximum reduces it");
        for (answer, why) in [
            (line(6, "4096"), "the id of another question"),
            (line(7, "-1"), "a size below zero"),
            (line(7, "4294967296"), "more than 100 times the maximum"),
            (line(7, "1e999"), "did not answer with"),
            (line(7, "NaN"), "did not answer with"),
            (line(7, "null"), "did not answer with"),
            ("Traceback\n".to_owned(), "did not answer with"),
            ("x".repeat(LINE_MAX as usize), "a line of 64 KiB or more"),
        ] {
            let refused = size(&answer).unwrap_err();
            assert!(refused.contains(why), "{refused}");
        }
    }

    #[test]
    fn of_many_lines_on_stderr_some_are_passed_on_and_all_are_read() {
        let text = "Traceback \x1b[2J\n".repeat(5000);
        let (mut stderr, mut lines) = (text.as_bytes(), Vec::new());
        pass_on(&mut stderr, |line| lines.push(line.to_owned()));
        assert_eq!(lines.len() as u32, LINES_A_MINUTE + 1);
        assert_eq!(lines[0], "Traceback ?[2J");
        assert!(stderr.is_empty());
    }
}
