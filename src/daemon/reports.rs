//! Reports for the API: the output of the program's own commands, so that both give the same data. The commands read
//! files that can block, so each one runs in its own process.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use vm_autoscale_api::{ApiProblem, ProblemCode, ReportFuture};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_pve::command::{self, CommandOutput, Termination};

/// The time limit for a report: `doctor` starts `pvesh` twice, which takes seconds on a busy node.
const WITHIN: Duration = Duration::from_secs(30);
/// This program, even after an upgrade has replaced its file (proc_pid_exe(5)).
const SELF: &str = "/proc/self/exe";

/// Returns a function that runs read-only commands on the node under `layout`.
pub(super) fn reports(
    layout: &Layout,
) -> Box<dyn Fn(Vec<String>, String) -> ReportFuture + Send + Sync> {
    let root = layout.root().to_string_lossy();
    let options = ["--root", &root, "--output-format", "json"].map(str::to_owned);
    let options = Arc::new(options);
    Box::new(move |words, input| {
        let words: Vec<String> = options.iter().cloned().chain(words).collect();
        Box::pin(async move {
            let finished = command::feed(Path::new(SELF), &words, input.as_bytes(), WITHIN).await;
            parse_output(&finished)
        })
    })
}

/// The JSON output of the command, whatever its exit code is; otherwise its error text.
fn parse_output(finished: &CommandOutput) -> Result<Value, ApiProblem> {
    if let Termination::TimedOut = finished.ended {
        let why = format!("the report was not ready within {} s", WITHIN.as_secs());
        return Err(ApiProblem::new(ProblemCode::Unavailable, why));
    }
    serde_json::from_str(&finished.stdout).map_err(|_| {
        let message = finished.stderr.trim();
        let message = message.strip_prefix("vm-autoscale: ").unwrap_or(message);
        let message = if message.is_empty() { "the report cannot be created" } else { message };
        ApiProblem::new(ProblemCode::Failed, message)
    })
}
