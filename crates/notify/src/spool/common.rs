//! Converts the spool of the first release, which kept the events of all channels in the one file `notify.jsonl`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use serde::Deserialize;

use super::{Spool, lines};
use crate::queue::{DropCounts, Item, StoredQueue};
use crate::topic::{problems, recovery};
use vm_autoscale_host::file::read_own;
use vm_autoscale_model::{Event, Problem};

/// The name of the common file without its extension. A channel can have the same name.
const NAME: &str = "notify";

/// One line of the common file.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    /// An event, and the channels that must deliver it.
    Told { id: u64, channels: BTreeSet<String>, event: Arc<Event> },
    /// A channel began to send these events as one message.
    Trying { channel: String, ids: Vec<u64> },
    /// A channel is done with these events.
    Done { channel: String, ids: Vec<u64> },
    /// A channel has reported the start of this problem.
    Open { channel: String, what: Problem },
    /// The dropped events that a channel has not reported.
    Dropped { channel: String, counts: DropCounts },
}

/// Moves the events of the common file in `dir`, if there is one, into the files of their channels. The common file
/// stays until all of them are written, so that an interrupted conversion is repeated.
pub(crate) fn convert(dir: &Path) {
    let path = super::path(dir, NAME);
    let Ok(bytes) = read_own(&path) else { return };
    let parsed = lines(&bytes).map(|line| serde_json::from_slice(line).ok());
    let parsed: Vec<Option<Line>> = parsed.collect();
    // The file of a channel with this name has other lines.
    if parsed.iter().all(Option::is_none) {
        return;
    }
    if parsed.iter().any(Option::is_none) {
        let copy = path.with_added_extension("damaged");
        let name = path.display();
        let kept = copy.display();
        match fs::copy(&path, &copy) {
            Ok(_) => tracing::warn!(
                "{name} is damaged and was copied to {kept}; its readable notifications are sent"
            ),
            Err(error) => tracing::warn!("{name} is damaged and cannot be copied: {error}"),
        }
    }
    if let Err(error) = write(dir, queues(parsed.into_iter().flatten())) {
        tracing::warn!(
            "{} cannot be converted: {error}; its notifications wait for the next start",
            path.display()
        );
    }
}

/// The queue of each channel after `lines`.
fn queues(lines: impl Iterator<Item = Line>) -> BTreeMap<String, StoredQueue> {
    let mut queues = BTreeMap::<String, StoredQueue>::new();
    for line in lines {
        match line {
            Line::Told { id, channels, event } => {
                for channel in channels {
                    let queue = queues.entry(channel).or_default();
                    queue.open.extend(problems(&event));
                    if let Some(ended) = recovery(&event) {
                        queue.open.remove(ended);
                    }
                    queue.waiting.push(Item {
                        id,
                        more: 0,
                        important: true,
                        event: Arc::clone(&event),
                    });
                }
            }
            Line::Trying { channel, ids } => {
                let queue = queues.entry(channel).or_default();
                let all = queue.sending.drain(..).chain(queue.waiting.drain(..));
                let parts = all.partition(|item| ids.contains(&item.id));
                (queue.sending, queue.waiting) = parts;
            }
            Line::Done { channel, ids } => {
                let queue = queues.entry(channel).or_default();
                queue.sending.retain(|item| !ids.contains(&item.id));
                queue.waiting.retain(|item| !ids.contains(&item.id));
            }
            Line::Open { channel, what } => {
                queues.entry(channel).or_default().open.insert(what);
            }
            Line::Dropped { channel, counts } => {
                queues.entry(channel).or_default().dropped = counts;
            }
        }
    }
    queues
}

/// Writes the files of the channels, and then replaces the common file.
fn write(dir: &Path, mut queues: BTreeMap<String, StoredQueue>) -> io::Result<()> {
    let last = queues.remove(NAME).unwrap_or_default();
    for (channel, mut queue) in queues {
        if channel.contains('/') {
            return Err(io::Error::other("the name of a channel is invalid"));
        }
        // The channel has a file if an earlier conversion was not finished.
        let (spool, later) = Spool::open(dir, &channel);
        if spool.is_none() {
            return Err(io::Error::other("a channel's file has another format"));
        }
        let known = queue.sending.iter().chain(&queue.waiting);
        let known: BTreeSet<u64> = known.map(|item| item.id).collect();
        let items = [later.sending, later.waiting, later.since].into_iter();
        let items = items.flatten().filter(|item| !known.contains(&item.id));
        queue.waiting.extend(items);
        queue.open.extend(later.open);
        super::write(&super::path(dir, &channel), queue)?;
    }
    super::write(&super::path(dir, NAME), last).map(|_| ())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn ids(items: &[Item]) -> Vec<u64> {
        items.iter().map(|item| item.id).collect()
    }

    #[test]
    fn each_channel_gets_the_events_that_it_has_not_delivered() {
        let told = |id: u64| {
            let event = json!({"at": "2026-01-01T00:00:00Z", "node": "pve1", "vm": null,
                "event": "degraded", "what": format!("vm-{id}-unreadable"), "why": "no answer"});
            json!({"told": {"id": id, "channels": ["mail", "notify"], "event": event}})
        };
        let common = [
            told(101),
            told(102),
            told(103),
            json!({"trying": {"channel": "mail", "ids": [101]}}),
            json!({"done": {"channel": "mail", "ids": [101]}}),
            json!({"trying": {"channel": "mail", "ids": [102]}}),
            json!({"open": {"channel": "mail", "what": "quorum"}}),
            json!({"dropped": {"channel": "notify", "counts": {"error": 2}}}),
        ];
        let common: String = common.iter().map(|line| format!("{line}\n")).collect();
        let dir = tempfile::tempdir().unwrap();
        // The second round is a conversion that was interrupted before its last step.
        for _ in 0..2 {
            fs::write(dir.path().join("notify.jsonl"), &common).unwrap();
            convert(dir.path());
            convert(dir.path());
            let (_, mail) = Spool::open(dir.path(), "mail");
            assert_eq!((ids(&mail.sending), ids(&mail.waiting)), (vec![102], vec![103]));
            assert!(mail.open.contains(&Problem::Quorum) && mail.open.len() == 4);
            let (_, notify) = Spool::open(dir.path(), "notify");
            assert_eq!(ids(&notify.waiting), [101, 102, 103]);
            assert_eq!(notify.dropped.values().sum::<u32>(), 2);
        }
    }
}
