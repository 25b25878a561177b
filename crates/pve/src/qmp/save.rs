//! Holds the monitor while Proxmox VE is about to save a VM, and ends a save in the ways that leave QEMU able to take the next one.
//!
//! Source: pve-qemu: savevm-async.c. Recording: savevm.txt.

use std::io;
use std::net::Shutdown;
use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep};

use super::answers::{QueryResult, parse_answer, with_devices};
use super::connection::Connection;
use super::{PlugLimit, QmpError};
use vm_autoscale_model::{Mib, VirtioMem};

/// The time limit for a QEMU that is slow or that flushes its disks. It gives up on closing the volume after 30 s (wait_for_close_co).
const ANSWERS_WITHIN: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(from = "SaveInfo")]
pub enum SaveStatus {
    /// No save has begun, or the last one has been closed.
    Idle,
    /// QEMU writes the state, and has written this much.
    Active(Mib),
    /// The save is complete or cancelled, and not closed yet.
    Ending,
    /// QEMU refuses all further snapshots, also those without RAM (qmp_savevm_start).
    Failed,
}

/// The answer to `query-savevm`.
#[derive(Deserialize)]
struct SaveInfo {
    status: Option<String>,
    bytes: Option<u64>,
}

impl From<SaveInfo> for SaveStatus {
    fn from(info: SaveInfo) -> Self {
        match (info.status.as_deref(), info.bytes) {
            (None, None) => Self::Idle,
            (Some("active"), bytes) => Self::Active(Mib::from_bytes(bytes.unwrap_or(0))),
            (Some("failed"), _) => Self::Failed,
            _ => Self::Ending,
        }
    }
}

/// Proxmox VE turns `auto-converge` on for a save, which slows the vCPUs down while the passes over the memory do not get shorter
/// (QEMU: migration/ram.c: migration_trigger_throttle). The setting also applies to later migrations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Throttle {
    /// The defaults of QEMU, which take a tenth more after every second pass.
    Usual,
    /// The vCPUs nearly stop after the second pass, as they do for a plain VM whose volume is full.
    AtOnce,
}

/// A place in the queue of a monitor. QEMU serves no later client until it is dropped.
#[derive(Debug)]
pub struct Place(Option<UnixStream>);

impl Place {
    /// Takes a place without waiting for QEMU. `None` if the queue is full, or QEMU does not run.
    pub async fn take(socket: &Path) -> Option<Self> {
        let stream = UnixStream::connect(socket).await.ok()?;
        Some(Self(Some(stream)))
    }
}

impl Drop for Place {
    /// Ends an unused connection in the ordinary way. With an unread greeting, the other side would get a reset.
    fn drop(&mut self) {
        if let Some(Ok(mut stream)) = self.0.take().map(UnixStream::into_std) {
            // If these fail, the connection has ended already.
            let _ = stream.shutdown(Shutdown::Both);
            let _ = io::copy(&mut stream, &mut io::sink());
        }
    }
}

/// A monitor that serves nobody else until this value is dropped.
pub struct HeldMonitor<'a> {
    socket: &'a Path,
    connection: Connection<'a>,
}

impl<'a> HeldMonitor<'a> {
    /// Waits for the turn of `place`, or of a new place.
    pub async fn open(socket: &'a Path, place: Option<Place>) -> Result<Self, QmpError> {
        let deadline = Instant::now() + ANSWERS_WITHIN;
        let mut opened = match place.and_then(|mut place| place.0.take()) {
            Some(stream) => Connection::over(stream, socket, ANSWERS_WITHIN).await,
            None => Connection::open(socket, ANSWERS_WITHIN).await,
        };
        while matches!(opened, Err(QmpError::Busy { .. })) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            opened = Connection::open(socket, ANSWERS_WITHIN).await;
        }
        opened.map(|connection| Self { socket, connection })
    }

    /// The most growth that the VM can have while the returned limit lasts, with its rest. `None` without our device.
    pub async fn stop_growth(&mut self) -> QueryResult<Option<(Mib, PlugLimit)>> {
        let memory = with_devices(&mut self.connection, Mib::ZERO).await?;
        Ok(memory.virtio_mem.map(|device| {
            let most = device.requested.max(device.plugged).max(VirtioMem::TEST);
            let growth = device.growth().max(device.requested_growth()) + device.rest();
            (growth, PlugLimit::new(self.socket, most))
        }))
    }

    /// Sets how QEMU slows down a guest that changes its memory during a save.
    pub async fn set_throttle(&mut self, throttle: Throttle) -> QueryResult<()> {
        let parameters = match throttle {
            Throttle::Usual => r#"{"cpu-throttle-initial":20,"throttle-trigger-threshold":50}"#,
            Throttle::AtOnce => r#"{"cpu-throttle-initial":99,"throttle-trigger-threshold":10}"#,
        };
        parse_answer::<IgnoredAny>(
            self.connection.query("migrate-set-parameters", Some(parameters)).await,
        )
        .map(drop)
    }

    pub async fn save_status(&mut self) -> QueryResult<SaveStatus> {
        parse_answer(self.connection.query("query-savevm", None).await)
    }

    /// Makes QEMU refuse the save that has not begun yet, by beginning one without a volume. The task of Proxmox VE ends that one when it
    /// cleans up (QemuConfig.pm: __snapshot_create_vol_snapshots_hook; RunState.pm: vm_suspend).
    pub async fn refuse_save(&mut self) -> QueryResult<()> {
        self.command("savevm-start").await?;
        // The command has stopped the VM, unless it was paused. The task would resume it too, but it may have been killed.
        let run_state: serde_json::Value =
            parse_answer(self.connection.query("query-status", None).await)?;
        if run_state["status"] == "save-vm" {
            self.command("cont").await?;
        }
        Ok(())
    }

    /// Cancels an active save, and waits until QEMU has closed the volume. Before that, the task's own `savevm-end` could crash QEMU
    /// (pve-qemu: debian/changelog, 11.1.3-3). The task waits ten minutes for the monitor at this point (QMPClient.pm: cmd).
    pub async fn cancel_save(&mut self) -> QueryResult<()> {
        self.command("savevm-end").await?;
        while self.save_status().await? == SaveStatus::Ending {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn command(&mut self, name: &'static str) -> QueryResult<()> {
        parse_answer::<IgnoredAny>(self.connection.query(name, None).await).map(drop)
    }
}
