//! `configure`: replaces the settings of the cluster, if the new ones are valid and the old ones have not changed since
//! the caller read them. The node's own file is edited only on the node: the service has no permission to write it.

use serde_json::json;

use vm_autoscale_api::{ApiProblem, ProblemCode};
use vm_autoscale_cluster::{self as cluster, Mounted, SharedFiles, text_digest};
use vm_autoscale_config::{self as config, LoadError};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_notify as notify;

/// Replaces the settings. `digest` is the digest of the text that the caller read, if there was one. Blocks.
pub(super) fn configure(
    layout: &Layout,
    text: &str,
    digest: Option<&str>,
) -> Result<(), ApiProblem> {
    let files = Mounted::new(layout.clone());
    let unavailable = |why: String| ApiProblem::new(ProblemCode::Unavailable, why);
    let old = cluster::read_settings(&files).map_err(|e| unavailable(e.to_string()))?;
    let now = old.as_deref().map(text_digest);
    if now.as_deref() != digest {
        let why = "the settings were changed since they were read: `digest` does not match";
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
    let (own, name) = (layout.config_file(), layout.pve().join(cluster::CONFIG));
    let read = config::read_over::<notify::Settings>(
        &config::contents(&own)?,
        &own,
        Some((name.as_path(), text)),
    );
    read.map(|_| ())
}
