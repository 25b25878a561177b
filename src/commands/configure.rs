//! `configure`: replaces the settings of the cluster, if the new ones are valid and the old ones have not changed since
//! the caller read them. The node's own file is edited only on the node: the service has no permission to write it.
//!
//! `reload`: reads both files again.

use serde_json::json;

use super::{Daemon, queue, records};
use vm_autoscale_api::{ApiProblem, CommandResult, ProblemCode, Reloaded, Request};
use vm_autoscale_cluster::{self as cluster, ActiveSettings, Mounted, SharedFiles, text_digest};
use vm_autoscale_config::{self as config, LoadError};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::pools;
use vm_autoscale_notify as notify;

/// The configuration that was read, or the reason why it is rejected.
pub(crate) type Reread = Result<ActiveSettings<notify::Settings>, String>;

pub(super) fn start(
    daemon: &mut dyn Daemon,
    request: Request,
    text: String,
    digest: Option<String>,
) {
    records::record_start(daemon, &request);
    let layout = daemon.context().layout;
    let work =
        pools::CONFIGURE.run(move || configure(&layout, &text, digest.as_deref()).map(|()| text));
    queue::spawn(daemon, work, |daemon, written| {
        let failed = |e| {
            let why = format!("the new settings are not confirmed: {e}");
            ApiProblem::new(ProblemCode::Failed, why)
        };
        match written.map_err(failed).flatten() {
            Ok(text) => {
                daemon.configuration_written(text);
                reload(daemon, Some(request));
            }
            Err(problem) => queue::finish(daemon, request, Err(problem)),
        }
    });
}

/// Reads the configuration again. `request` is the command that asked for this, if any.
pub(crate) fn reload(daemon: &mut dyn Daemon, request: Option<Request>) {
    let reader = daemon.configuration_reader();
    queue::spawn(daemon, pools::RELOAD.run(reader), |daemon, read| {
        let read = read.unwrap_or_else(|e| Err(format!("cannot read the configuration: {e}")));
        let result = match daemon.activate_configuration(read) {
            Ok(origin) => Ok(CommandResult::Reloaded(Reloaded { origin })),
            Err(why) => Err(ApiProblem::new(ProblemCode::Failed, why)),
        };
        let Some(request) = request else { return };
        if daemon.queue().needs_decision {
            queue::finish_after_decision(daemon, request, result, |_, _| true)
        } else {
            queue::finish(daemon, request, result)
        }
    });
}

/// Replaces the settings. `digest` is the digest of the text that the caller read, if there was one. Blocks.
fn configure(layout: &Layout, text: &str, digest: Option<&str>) -> Result<(), ApiProblem> {
    let files = Mounted::new(layout.clone());
    let unavailable = |why: String| ApiProblem::new(ProblemCode::Unavailable, why);
    let old = cluster::read_settings(&files).map_err(|e| unavailable(e.to_string()))?;
    let now = old.as_deref().map(text_digest);
    if now.as_deref() != digest {
        let why = "somebody else has changed the settings since they were read";
        return Err(ApiProblem {
            data: Some(json!({ "digest": now })),
            ..ApiProblem::new(ProblemCode::Changed, why)
        });
    }
    check(layout, text).map_err(|error| ApiProblem {
        data: Some(json!({ "faults": error.faults() })),
        ..ApiProblem::new(ProblemCode::BadRequest, error.to_string())
    })?;
    let replaced = files.replace(cluster::CONFIG, text);
    replaced.map_err(|e| unavailable(format!("the settings cannot be written: {e}")))
}

/// Checks that `text` is valid, alone and together with the node's own file.
fn check(layout: &Layout, text: &str) -> Result<(), LoadError> {
    let own = layout.config_file();
    let name = layout.pve().join(cluster::CONFIG);
    let read = config::read_over::<notify::Settings>(
        &config::contents(&own)?,
        &own,
        Some((name.as_path(), text)),
    );
    read.map(|_| ())
}
