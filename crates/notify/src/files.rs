//! Accesses the files that the channels need: secrets, certificates and programs. These files can be in /etc/pve, where an
//! access can hang.

use std::path::Path;

use super::channel::SendResult;
use vm_autoscale_host::pools;

/// Runs `work` with `file` in a thread that may block. A file that hangs occupies one thread.
///
/// # Errors
/// The file does not answer. The channel makes another attempt later.
pub(super) async fn access<T: Send + 'static>(
    file: &Path,
    work: impl FnOnce(&Path) -> T + Send + 'static,
) -> Result<T, SendResult> {
    let path = file.to_owned();
    let answer = pools::NOTIFY_FILES.run_for(file, move || work(&path)).await;
    answer.map_err(|why| SendResult::retry(format!("cannot read {}: {why}", file.display()), false))
}

#[cfg(all(test, feature = "tls"))]
mod tests {
    use std::fs::File;
    use std::time::Duration;

    use nix::sys::stat::Mode;
    use nix::unistd::mkfifo;
    use tokio::time::timeout;

    use super::*;
    use crate::http::certificates;

    #[tokio::test]
    async fn further_attempts_with_a_file_that_hangs_take_no_further_thread() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ca.pem");
        mkfifo(&file, Mode::S_IRWXU).unwrap();
        let first = timeout(Duration::from_secs(30), certificates(&file)).await;
        // Without a thread, the answer is ready at once.
        let second = timeout(Duration::ZERO, certificates(&file)).await;
        // A writer ends the wait of the thread.
        drop(File::options().read(true).write(true).open(&file));
        for answer in [first, second] {
            assert!(matches!(answer, Ok(Err(SendResult::Retry { .. }))), "{answer:?}");
        }
    }
}
