//! The pause that ends all scaling at the beginning of `release --all`. The agent ends it if the command is interrupted.

use hyper::Method;
use serde_json::{Value, json};

use crate::cli::{agent, print_stderr};
use crate::commands::RELEASE_PAUSE;
use vm_autoscale_cluster::pause::effective_for_node;
use vm_autoscale_host::paths::Layout;

/// Pauses the node, unless it is paused. After a failure, the releases end the scaling of each guest by themselves.
pub(super) fn begin(layout: &Layout) {
    if effective_for_node(layout).is_none() {
        let _ = agent::send_command::<Value>(
            layout,
            Method::POST,
            "node/pause",
            json!({ "reason": RELEASE_PAUSE }),
        );
    }
}

/// Ends the pause of [`begin`], and no other.
pub(super) fn end(layout: &Layout) {
    if effective_for_node(layout).is_some_and(|pause| pause.reason == RELEASE_PAUSE)
        && let Err(failure) =
            agent::send_command::<Value>(layout, Method::POST, "node/resume", json!({}))
    {
        print_stderr(format_args!(
            "the node stays paused: {}; run `vm-autoscale resume`",
            failure.message
        ));
    }
}
