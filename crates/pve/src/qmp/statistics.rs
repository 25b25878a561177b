//! The statistics of a guest's balloon driver, and how to get fresh ones.
//!
//! QEMU has no command that asks the guest. But it polls the guest at once when its polling is switched on (hw/virtio/virtio-balloon.c:
//! balloon_stats_set_poll_interval), while a change between two intervals waits for the new one. So a fetch switches the polling off and
//! on. Proxmox VE reads the same statistics, so it must not stay off:
//!
//! - Both commands go out in one write, and the connection stays open until both are answered, also after a timeout.
//! - QEMU drops what it has not read when the agent is killed. The next agent therefore begins with [`Polling::TurnOn`].

use std::hash::{DefaultHasher, Hasher};
use std::time::Duration;

use serde::{Deserialize, Deserializer};
use tokio::time::{Instant, sleep};

use super::answers::{QueryResult, unless_no_device};
use super::connection::Connection;
use super::session::Refusal;
use vm_autoscale_host::clock;
use vm_autoscale_model::{Mib, Moment};

const STATISTICS: &str = r#"{"path":"/machine/peripheral/balloon0","property":"guest-stats"}"#;
const POLLING_OFF: &str = r#"{"path":"/machine/peripheral/balloon0","property":"guest-stats-polling-interval","value":0}"#;
/// The interval is that of Proxmox VE (QemuServer.pm: vm_start_nolock).
const POLLING_ON: &str = r#"{"path":"/machine/peripheral/balloon0","property":"guest-stats-polling-interval","value":2}"#;
/// The milliseconds after the request at which a fetch reads the statistics, until they have changed. A busy Debian in emulation answered
/// after 35 ms in the median, 74 ms in nine of ten cases, and 165 ms at most.
pub const READS_AFTER: [u64; 3] = [25, 75, 170];
/// The time after a fetch in which QEMU does not poll by itself.
const UNPOLLED_FOR: Duration = Duration::from_millis(1500);

/// What an exchange does to QEMU's polling of the statistics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Polling {
    /// The exchange reads the result of the last poll.
    #[default]
    Leave,
    /// The same, and it sets the interval of Proxmox VE.
    TurnOn,
    /// The exchange makes QEMU poll the guest, and waits for the answer.
    Fetch,
}

/// The result of the last fetch, which saves the next one a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastFetch {
    pub began: Instant,
    pub digest: u64,
}

/// The statistics that the guest reports through the balloon device (`guest-stats`).
///
/// A value that the guest does not report is `None`. Counters start with the guest.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GuestStats {
    /// The time of the guest's last report; `None` if the guest has never reported, because no balloon driver responds.
    pub last_update: Option<Moment>,
    /// The time of the last request that the guest is known to have answered. `last_update` has only whole seconds.
    pub fetched: Option<Moment>,
    /// A hash of QEMU's whole answer. Any allocation in the guest changes it.
    pub digest: u64,
    /// The total memory that the guest's kernel manages.
    pub total: Option<Mib>,
    pub free: Option<Mib>,
    /// The memory that programs can allocate without swapping.
    pub available: Option<Mib>,
    /// The page cache.
    pub disk_caches: Option<Mib>,
    /// The bytes that were swapped in since the guest started.
    pub swap_in: Option<u64>,
    /// The bytes that were swapped out since the guest started.
    pub swap_out: Option<u64>,
    /// The number of page faults that required a read from disk.
    pub major_faults: Option<u64>,
    /// The number of programs that the kernel killed because of missing memory.
    pub oom_kills: Option<u64>,
    /// The number of times that a program waited for the kernel to free memory.
    pub alloc_stalls: Option<u64>,
    /// The bytes that programs had to reclaim themselves (kernel: drivers/virtio/virtio_balloon.c).
    pub direct_reclaims: Option<u64>,
}

impl GuestStats {
    /// The most exact time of these statistics; `None` if the guest has never reported.
    pub fn time(&self) -> Option<Moment> {
        self.last_update?;
        self.last_update.max(self.fetched)
    }

    /// Whether these are the statistics of Linux. Windows sends the same fields, but its available memory is always the free
    /// memory plus half of the cache (virtio-win: Balloon/app/memstat.cpp).
    pub fn are_from_linux(&self) -> bool {
        let Some(available) = self.available else { return false };
        let Some(free) = self.free else { return false };
        let Some(cache) = self.disk_caches else { return false };
        available.0.abs_diff(free.0 + cache.0 / 2) > 1
    }
}

/// The statistics of the guest; `None` without a balloon device.
pub(super) async fn query(
    connection: &mut Connection<'_>,
    polling: Polling,
    last_fetch: Option<LastFetch>,
) -> QueryResult<Option<GuestStats>> {
    if polling == Polling::Fetch
        && let Some(last) = last_fetch.filter(|last| last.began.elapsed() < UNPOLLED_FOR)
    {
        return fetch(connection, last.digest).await;
    }
    let Some(last) = read(connection).await? else {
        return Ok(None);
    };
    match polling {
        Polling::Fetch => return fetch(connection, last.digest).await,
        Polling::TurnOn => set_polling(connection, &[Some(POLLING_ON)]).await?,
        Polling::Leave => {}
    }
    Ok(Some(last))
}

async fn read(connection: &mut Connection<'_>) -> QueryResult<Option<GuestStats>> {
    let answer = connection.next_query("qom-get", Some(STATISTICS)).await;
    let mut hasher = DefaultHasher::new();
    hasher.write(answer.as_ref().map_or("", |it| it.get()).as_bytes());
    let raw: Option<RawStats> = unless_no_device(answer)?;
    Ok(raw.map(|raw| GuestStats { digest: hasher.finish(), ..raw.into() }))
}

/// Sends these intervals. A refusal is no error: the guest is then read as QEMU polls it.
async fn set_polling(connection: &mut Connection<'_>, values: &[Option<&str>]) -> QueryResult<()> {
    connection.renew_if_slow().await;
    match connection.queries("qom-set", values).await {
        Err(Refusal::Broken(why)) => Err(why),
        Ok(_) | Err(Refusal::Error { .. }) => Ok(()),
    }
}

/// Asks the guest, and reads its statistics until they differ from those with the digest `last`.
async fn fetch(connection: &mut Connection<'_>, last: u64) -> QueryResult<Option<GuestStats>> {
    let fetched = Some(clock::now());
    let asked = Instant::now();
    set_polling(connection, &[Some(POLLING_OFF), Some(POLLING_ON)]).await?;
    let mut stats = None;
    for millis in READS_AFTER {
        let wait = Duration::from_millis(millis).checked_sub(asked.elapsed());
        // A slow monitor has used up this wait. It gets fewer reads, but always the last one.
        if wait.is_none() && Some(&millis) != READS_AFTER.last() {
            continue;
        }
        sleep(wait.unwrap_or_default()).await;
        stats = read(connection).await?;
        if stats.as_ref().is_none_or(|stats| stats.digest != last) {
            return Ok(stats.map(|stats| GuestStats { fetched, ..stats }));
        }
    }
    // The guest has allocated nothing, or its answer is late. The next exchange reads a late answer.
    Ok(stats)
}

/// The format of `guest-stats`.
#[derive(Deserialize)]
struct RawStats {
    #[serde(rename = "last-update")]
    last_update: i64,
    #[serde(default)]
    stats: RawValues,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "kebab-case", default)]
struct RawValues {
    stat_total_memory: Statistic,
    stat_free_memory: Statistic,
    stat_available_memory: Statistic,
    stat_disk_caches: Statistic,
    stat_swap_in: Statistic,
    stat_swap_out: Statistic,
    stat_major_faults: Statistic,
    stat_oom_kills: Statistic,
    stat_alloc_stalls: Statistic,
    stat_direct_reclaims: Statistic,
}

/// A value that the guest may not report. QEMU then returns the largest number (recorded in
/// qmp-balloon-and-guest-stats.json).
#[derive(Default)]
struct Statistic(Option<u64>);

impl<'de> Deserialize<'de> for Statistic {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let value = u64::deserialize(from)?;
        Ok(Self((value != u64::MAX).then_some(value)))
    }
}

impl Statistic {
    fn mib(&self) -> Option<Mib> {
        self.0.map(Mib::from_bytes)
    }
}

impl From<RawStats> for GuestStats {
    fn from(raw: RawStats) -> Self {
        let has_reported = raw.last_update > 0;
        let stats = raw.stats;
        Self {
            last_update: has_reported
                .then(|| Moment::from_millis(raw.last_update.saturating_mul(1000))),
            fetched: None,
            digest: 0,
            total: stats.stat_total_memory.mib(),
            free: stats.stat_free_memory.mib(),
            available: stats.stat_available_memory.mib(),
            disk_caches: stats.stat_disk_caches.mib(),
            swap_in: stats.stat_swap_in.0,
            swap_out: stats.stat_swap_out.0,
            major_faults: stats.stat_major_faults.0,
            oom_kills: stats.stat_oom_kills.0,
            alloc_stalls: stats.stat_alloc_stalls.0,
            direct_reclaims: stats.stat_direct_reclaims.0,
        }
    }
}
