//! The file that keeps the important events of one channel over a restart: a line with the whole queue, then a line for
//! each event that was queued later.
//!
//! A written line is in the page cache, so it survives a crash of the process. There is no `fsync`: a power cut can
//! lose the last seconds.

mod common;

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::queue::{Item, StoredQueue};
use vm_autoscale_host::{self as host, WriteOptions};
use vm_autoscale_model::{Format, Stored};

pub(super) use common::convert;

/// The size in bytes up to which the file can grow before [`Spool::add`] asks for its replacement.
const LARGE: u64 = 1 << 20;
/// The shortest time between two warnings that the file cannot be written.
const WARN_EVERY: Duration = Duration::from_secs(3600);

#[derive(Serialize, Deserialize)]
struct Line {
    #[serde(flatten)]
    content: Content,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Content {
    Saved(StoredQueue),
    Queued(Item),
}

impl Stored for Line {
    const FORMAT: Format = Format::Spool;
}

/// The file of one channel.
pub(super) struct Spool {
    path: PathBuf,
    size: u64,
    /// The size after the last replacement.
    fresh_size: u64,
    /// The time of the last warning that the file cannot be written.
    warned: Option<Instant>,
}

impl Spool {
    /// The file of `channel` in `dir`, and the events in it. Never fails: if the file cannot be written or has an
    /// unknown format, a warning is logged and events are kept in memory only.
    pub(super) fn open(dir: &Path, channel: &str) -> (Option<Self>, StoredQueue) {
        let path = path(dir, channel);
        if let Err(unknown) = host::check_format(&path, Format::Spool) {
            tracing::warn!(
                "a restart loses waiting notifications, because {} cannot be used: {unknown}",
                path.display()
            );
            return (None, StoredQueue::default());
        }
        let mut size = 0;
        // A missing file is normal: no event was waiting.
        let (saved, damaged) = match host::file::read_own(&path) {
            Ok(bytes) => {
                size = bytes.len() as u64;
                parse(&bytes)
            }
            Err(error) if error.is_missing() => (StoredQueue::default(), false),
            Err(error) => {
                let path = path.display();
                tracing::warn!("{path} cannot be read: {error}; its notifications are lost");
                (StoredQueue::default(), true)
            }
        };
        // The damaged file is kept for the admin; the next write would replace it.
        if damaged {
            match host::set_aside(&path) {
                Ok(aside) => tracing::warn!(
                    "{} is damaged and was renamed to {}; its readable notifications are sent",
                    path.display(),
                    aside.display()
                ),
                Err(error) => tracing::warn!("{} is damaged: {error}", path.display()),
            }
        }
        let spool = Self { path, size, fresh_size: 0, warned: None };
        (Some(spool), saved)
    }

    /// Adds a queued event. Returns whether [`Self::replace`] should follow, because the file is large or damaged.
    pub(super) fn add(&mut self, item: &Item) -> bool {
        let line = encode(Content::Queued(item.clone()));
        let file = OpenOptions::new().append(true).open(&self.path);
        let written = file.and_then(|mut file| file.write_all(&line));
        self.size += line.len() as u64;
        // After a failed write, the file may end with half a line and must be replaced.
        written.is_err() || self.size > LARGE.max(2 * self.fresh_size)
    }

    /// Replaces the content of the file by `saved`, or removes the file if `saved` is empty.
    pub(super) fn replace(&mut self, saved: StoredQueue) {
        let written = write(&self.path, saved);
        self.size = written.as_ref().map_or(self.size, |size| *size);
        self.fresh_size = self.size;
        if let Err(error) = written
            && self.warned.is_none_or(|at| at.elapsed() >= WARN_EVERY)
        {
            self.warned = Some(Instant::now());
            tracing::warn!(
                "{} cannot be written: {error}; a restart loses waiting notifications",
                self.path.display()
            );
        }
    }
}

fn path(dir: &Path, channel: &str) -> PathBuf {
    dir.join(format!("{channel}.jsonl"))
}

/// Replaces the file at `path` by `saved`, or removes it if `saved` is empty. Returns the size of the file.
fn write(path: &Path, saved: StoredQueue) -> io::Result<u64> {
    if saved == StoredQueue::default() {
        // If the file cannot be removed, its events are sent again after a restart.
        let _ = fs::remove_file(path);
        return Ok(0);
    }
    let line = encode(Content::Saved(saved));
    let how = WriteOptions {
        // Only root may read the events of the node.
        mode: Some(0o600),
        to_disk: false,
        replace: true,
    };
    host::write_atomic(path, &line, how).map(|()| line.len() as u64)
}

/// Removes the files of channels for which `exists` is false. Returns the number of events in these files. A file that
/// this version cannot read completely stays.
pub(super) fn remove_others(dir: &Path, exists: impl Fn(&str) -> bool) -> usize {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    let name = |path: &Path| {
        let name = path.file_name()?.to_str()?;
        name.strip_suffix(".jsonl").map(str::to_owned)
    };
    let others =
        files.map(|file| file.path()).filter(|path| name(path).is_some_and(|name| !exists(&name)));
    let lost = others.map(|path| {
        let Ok((saved, false)) = host::file::read_own(&path).map(|bytes| parse(&bytes)) else {
            let path = path.display();
            tracing::warn!(
                "{path} belongs to no channel; it stays because this version cannot read it"
            );
            return 0;
        };
        // If the file cannot be removed, the next start removes it.
        let _ = fs::remove_file(&path);
        saved.sending.len() + saved.waiting.len() + saved.since.len()
    });
    lost.sum()
}

/// The complete lines. A last line without a line break is left out: the process died while writing it, before the
/// event was queued.
fn lines(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let end = bytes.iter().rposition(|&byte| byte == b'\n').unwrap_or(0);
    let lines = bytes[..end].split(|&byte| byte == b'\n');
    lines.filter(|line| !line.is_empty())
}

/// Parses the lines. Returns the queue, and whether some lines cannot be read.
fn parse(bytes: &[u8]) -> (StoredQueue, bool) {
    let mut saved = StoredQueue::default();
    let mut damaged = false;
    for line in lines(bytes) {
        match Line::decode(line).map(|line| line.content) {
            Ok(Content::Saved(whole)) => saved = whole,
            Ok(Content::Queued(item)) => saved.since.push(item),
            Err(_) => damaged = true,
        }
    }
    (saved, damaged)
}

fn encode(content: Content) -> Vec<u8> {
    // Cannot fail: the types have string keys and derived serializers.
    let line = Line { content }.encode().unwrap_or_default();
    (line + "\n").into_bytes()
}
