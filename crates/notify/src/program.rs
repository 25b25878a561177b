//! Sends a message to the standard input of a program, and turns the exit status into an answer.

use std::path::Path;
use std::time::Duration;

use super::channel::SendResult;
use super::wording::line;
use vm_autoscale_model::span;
use vm_autoscale_pve::command::{self, Termination};

/// `EX_TEMPFAIL` of `sysexits.h`: the program requests another attempt later.
const TEMPORARY: i32 = 75;
/// The maximum length of a quote from the program's standard error, in characters.
const QUOTE: usize = 200;

/// Starts `program` with `input` on standard input, and waits at most `limit` for its end.
pub(super) async fn feed(
    program: &Path,
    args: &[String],
    input: &[u8],
    limit: Duration,
) -> Result<(), SendResult> {
    let finished = command::feed(program, args, input, limit).await;
    let name = program.display();
    let quote = match line(&finished.stderr, QUOTE) {
        quote if quote.is_empty() => String::new(),
        quote => format!(": {quote}"),
    };
    // The way in which the program ended decides whether the message is sent again.
    Err(match finished.ended {
        Termination::Exited(0) => return Ok(()),
        Termination::Exited(TEMPORARY) => {
            SendResult::retry(format!("{name} requested another attempt later{quote}"), false)
        }
        Termination::Exited(code) => {
            SendResult::Rejected { why: format!("{name} ended with exit code {code}{quote}") }
        }
        Termination::Signalled(signal) => {
            SendResult::retry(format!("{name} was ended by signal {signal}{quote}"), true)
        }
        Termination::TimedOut => {
            let limit = span(limit);
            let why = format!("{name} did not end within {limit} and was stopped");
            SendResult::retry(why, true)
        }
        Termination::WaitFailed(error) => {
            SendResult::retry(format!("the exit status of {name} is lost: {error}"), true)
        }
        Termination::SpawnFailed(error) => {
            SendResult::refused(format!("cannot start {name}: {error}"))
        }
    })
}
