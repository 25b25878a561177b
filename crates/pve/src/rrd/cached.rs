//! Reads the records through the socket of rrdcached, as the API does (pve-cluster: RRD.pm: create_rrd_data), but
//! without starting Perl. The command is FETCH of rrdcached(1).

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::cpu::{CpuRecord, RECORDED, records};
use super::{Consolidation, RrdPoint};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{GuestKind, Moment, VmId, sanitize};

/// The time limit for one guest. rrdcached writes the pending values of a file before it reads the file.
const WITHIN: Duration = Duration::from_secs(5);
/// The longest line, in bytes.
const LINE_MAX: u64 = 4096;
/// The most lines of an answer. The longest archive has 1,440 rows.
const LINES_MAX: i64 = 50_000;
const HOUR: i64 = 3600;
/// FETCH uses the finest archive that covers the whole request, so each request is a little shorter than an archive.
const MONTH: i64 = RECORDED.as_secs() as i64 - HOUR;
/// The requests for the archives of Proxmox VE 8, in seconds before now (pve-cluster: status.c: rrd_def_vm).
const ARCHIVES_8: &[i64] = &[MONTH, 7 * 24 * HOUR, 24 * HOUR, HOUR];
/// The same for Proxmox VE 9 (rrd_def_vm_pve9_0).
const ARCHIVES_9: &[i64] = &[MONTH, 23 * HOUR];

#[derive(Debug, thiserror::Error)]
pub enum RrdcachedError {
    /// The socket cannot be used, for any guest.
    #[error("rrdcached does not answer at {}: {error}", socket.display())]
    Unavailable { socket: PathBuf, error: io::Error },
    /// rrdcached can read no file of this guest. The text is its last message.
    #[error("rrdcached has no records of the guest: {0}")]
    NoFile(String),
}

/// The CPU usage of `vm` in the month before `now`, oldest first, in the finest steps that are kept. The records of a container
/// also have its memory.
pub async fn cpu_records(
    layout: &Layout,
    (kind, vm): (GuestKind, VmId),
    now: Moment,
) -> Result<Vec<CpuRecord>, RrdcachedError> {
    let socket = layout.rrdcached_socket();
    let read = async {
        let stream = BufReader::new(UnixStream::connect(&socket).await?);
        let columns = match kind {
            GuestKind::Qemu => "cpu maxcpu",
            GuestKind::Lxc => "cpu maxcpu mem",
        };
        Connection { stream, columns }.all_files(vm, now.as_millis() / 1000).await
    };
    match timeout(WITHIN, read).await.map_err(io::Error::from).flatten() {
        Ok(answer) => answer.map_err(RrdcachedError::NoFile),
        Err(error) => Err(RrdcachedError::Unavailable { socket, error }),
    }
}

/// A value, or the message with which rrdcached refused the request.
type CachedResult<T> = Result<T, String>;

struct Connection {
    stream: BufReader<UnixStream>,
    /// The data sources that each request names.
    columns: &'static str,
}

impl Connection {
    /// After an upgrade from Proxmox VE 8, a guest has two files (RRD.pm: get_old_rrd_path_if_exist). The older
    /// one counts for its time, because a migration has copied only its means into the newer one.
    async fn all_files(&mut self, vm: VmId, now: i64) -> io::Result<CachedResult<Vec<CpuRecord>>> {
        let files = [
            (format!("pve2-vm/{vm}.old"), ARCHIVES_8),
            (format!("pve2-vm/{vm}"), ARCHIVES_8),
            (format!("pve-vm-9.0/{vm}"), ARCHIVES_9),
        ];
        let mut all = None;
        let mut refusal = String::new();
        for (file, archives) in files {
            let mut own = None;
            for age in archives {
                match self.archive(&file, now - age, now).await? {
                    Ok(finer) => continue_with(own.get_or_insert_default(), finer),
                    Err(why) => {
                        refusal = why;
                        break;
                    }
                }
            }
            if let Some(own) = own {
                append(all.get_or_insert_default(), own);
            }
        }
        Ok(all.ok_or(refusal))
    }

    async fn archive(
        &mut self,
        file: &str,
        from: i64,
        to: i64,
    ) -> io::Result<CachedResult<Vec<CpuRecord>>> {
        let columns = self.columns;
        let request = |how: Consolidation| format!("FETCH {file} {how} {from} {to} {columns}\n");
        let means = match self.fetch(&request(Consolidation::Average)).await? {
            Ok(means) => means,
            Err(why) => return Ok(Err(why)),
        };
        let maxima = self.fetch(&request(Consolidation::Max)).await?;
        Ok(maxima.map(|maxima| records(&means, &maxima)))
    }

    /// An answer begins with the number of its further lines, which is negative for a refusal.
    async fn fetch(&mut self, request: &str) -> io::Result<CachedResult<Vec<RrdPoint>>> {
        self.stream.write_all(request.as_bytes()).await?;
        let status = self.line().await?;
        let (count, message) = status.split_once(' ').unwrap_or_default();
        let count = match count.parse::<i64>() {
            Ok(..0) => return Ok(Err(sanitize(message, 200))),
            Ok(count @ 0..=LINES_MAX) => count,
            _ => return Err(unexpected(&status)),
        };
        let mut points = Vec::new();
        for _ in 0..count {
            let line = self.line().await?;
            match line.split_once(": ") {
                Some(("DSName", names)) if names == self.columns => {}
                Some(("DSName", _)) | None => return Err(unexpected(&line)),
                Some((time, values)) => points.extend(point(time, values)),
            }
        }
        Ok(Ok(points))
    }

    async fn line(&mut self) -> io::Result<String> {
        let mut line = Vec::with_capacity(64);
        (&mut self.stream).take(LINE_MAX).read_until(b'\n', &mut line).await?;
        match line.last() {
            Some(b'\n') => Ok(String::from_utf8_lossy(line.trim_ascii_end()).into_owned()),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

fn unexpected(line: &str) -> io::Error {
    io::Error::other(format!("unexpected answer {:?}", sanitize(line, 60)))
}

/// A row of an answer; `None` for a line of its header. An unknown value is `nan` or `-nan`.
fn point(time: &str, values: &str) -> Option<RrdPoint> {
    let number = |text: &str| text.parse().ok().filter(|n: &f64| n.is_finite());
    let mut values = values.split(' ');
    Some(RrdPoint {
        time: time.parse().ok()?,
        cpu: number(values.next()?),
        maxcpu: number(values.next()?),
        mem: values.next().and_then(number),
        maxmem: None,
    })
}

/// Replaces the end of `all` with the `finer` steps, so that no time is lost or counted twice.
fn continue_with(all: &mut Vec<CpuRecord>, finer: Vec<CpuRecord>) {
    let Some(first) = finer.first() else { return };
    all.retain(|record| record.from < first.from);
    append(all, finer);
}

/// Adds the time of `later` that follows the end of `all`.
fn append(all: &mut Vec<CpuRecord>, later: Vec<CpuRecord>) {
    let end = all.last().map_or(Moment::default(), |last| last.to);
    all.extend(
        later
            .into_iter()
            .filter(|record| record.to > end)
            .map(|record| CpuRecord { from: record.from.max(end), ..record }),
    );
}
