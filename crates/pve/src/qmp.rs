//! Queries QEMU over QMP. The monitor serves one client at a time, and Proxmox VE needs it, too. So each connection
//! waits for the greeting, sends the queries and closes within a fraction of a second. A monitor without a greeting is
//! busy. A slow QEMU gets the queries over several connections, and up to a second for each after it missed that twice.
//!
//! This module sets only the target of a balloon, the interval of its statistics, the request of virtio-mem, and the vCPUs in our
//! slots. All else is changed through `qm`. Only a [`HeldMonitor`] stays longer, and can end a save.

mod answers;
mod connection;
mod plug_limit;
mod save;
mod session;
mod single;
mod slots;
mod statistics;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::Instant;

pub use answers::{
    Answers, AtRest, Balloon, CutOff, MemorySize, QueryResult, Questions, Status, Vcpu,
};
use connection::Connection;
pub use plug_limit::PlugLimit;
pub use save::{HeldMonitor, Place, SaveStatus, Throttle};
pub use session::collect_late_answers;
pub(crate) use single::{is_guest_agent_port_closed, writes_backup};
pub use single::{
    query_allocated, query_balloon, query_memory, query_status, query_vcpus, query_version,
    replace_request, save_status, set_size,
};
pub use slots::{VcpuSlot, query_vcpu_slots};
pub use statistics::{GuestStats, LastFetch, Polling, READS_AFTER};

/// The usual time limit of one connection to the monitor. Measured on small shared machines: a whole exchange takes 1.5 to
/// 3.5 ms, and 44 ms at the 99th percentile of a busy one. The clients of Proxmox VE wait at least 3 s for the monitor
/// (QMPClient.pm).
pub const BORROW: Duration = Duration::from_millis(200);
/// The time limit of one connection to a monitor that has missed [`BORROW`] twice in a row. Proxmox VE's clients can wait
/// for two such connections.
pub const LONG_BORROW: Duration = Duration::from_secs(1);

/// The time limit of a connection to a monitor that has just missed its limit `misses` times.
pub fn borrow_after(misses: u32) -> Duration {
    if misses < 2 { BORROW } else { LONG_BORROW }
}

/// The result of `exchange`, which gets the time limit. An exchange that ran out of time and is not `whole` is repeated, up to
/// the first one with [`LONG_BORROW`].
async fn until_whole<T, F: Future<Output = T>>(
    exchange: impl Fn(Duration) -> F,
    whole: impl Fn(&T) -> bool,
) -> T {
    let mut misses = 0;
    loop {
        let limit = borrow_after(misses);
        let began = Instant::now();
        let result = exchange(limit).await;
        if whole(&result) || began.elapsed() < limit || limit == LONG_BORROW {
            return result;
        }
        misses += 1;
    }
}

#[derive(Debug, thiserror::Error)]
pub enum QmpError {
    /// The socket does not exist, or no process listens on it: QEMU does not run.
    #[error("QEMU cannot be reached at {}: {error}", socket.display())]
    Unreachable { socket: PathBuf, error: io::Error },
    /// The monitor serves another client, or QEMU hangs. The caller can try again later.
    #[error("QEMU's monitor {} is busy: no greeting within {} ms", socket.display(), limit.as_millis())]
    Busy { socket: PathBuf, limit: Duration },
    /// The answer was not QMP, or the connection was closed before the first answer.
    #[error("QEMU's monitor {} does not speak QMP: {why}", socket.display())]
    Protocol { socket: PathBuf, why: String },
}

/// Sends [`Questions::SIZES`] to the QEMU at `socket`, as [`query_monitor_for`] does.
pub async fn query_monitor(socket: &Path, limit: Duration) -> Result<Answers, QmpError> {
    query_monitor_for(Questions::SIZES, socket, limit).await
}

/// The answers of the QEMU at `socket` about its memory. A slow QEMU gets up to three exchanges, see [`borrow_after`].
pub async fn query_guest_memory(socket: &Path) -> Result<Answers, QmpError> {
    query_guest_memory_with(Questions::default(), socket).await
}

/// Switches QEMU's polling of the statistics on, which an agent that was killed during an exchange can have left off.
pub async fn resume_polling(socket: &Path) -> Result<(), QmpError> {
    let questions = Questions { polling: Polling::TurnOn, ..Questions::default() };
    query_guest_memory_with(questions, socket).await.map(drop)
}

/// The same as [`query_guest_memory`], with further `questions`.
pub async fn query_guest_memory_with(
    questions: Questions,
    socket: &Path,
) -> Result<Answers, QmpError> {
    let exchange = |limit| query_monitor_for(questions, socket, limit);
    until_whole(exchange, |answers| answers.as_ref().is_ok_and(|it| !it.are_cut_off())).await
}

/// Sends `questions` to the QEMU at `socket`. Each connection ends within `limit` (usually [`BORROW`]). A slow QEMU gets
/// up to six connections, one after the other.
///
/// The answers are independent: if one query fails or exceeds the limit, the other answers stay valid.
pub async fn query_monitor_for(
    questions: Questions,
    socket: &Path,
    limit: Duration,
) -> Result<Answers, QmpError> {
    let connection = Connection::open(socket, limit).await?;
    Ok(answers::collect(connection, questions).await)
}

#[cfg(test)]
mod tests;
