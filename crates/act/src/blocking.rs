//! Access to /etc/pve, which can block while the cluster synchronises.

use vm_autoscale_host::{NoAnswer, pools};
use vm_autoscale_model::OutcomeCause;

/// Runs `work` in a thread that may block, with a time limit.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, OutcomeCause> + Send + 'static,
) -> Result<T, OutcomeCause> {
    match pools::CHANGE_FILES.run(work).await {
        Ok(result) => result,
        Err(NoAnswer::Late(limit)) => Err(OutcomeCause::EtcPveSilent { seconds: limit.as_secs() }),
        Err(NoAnswer::Ended) => Err(OutcomeCause::EtcPveFailed),
    }
}
