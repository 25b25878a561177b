//! The pressure events of each guest: which of them last, and one row for each kind and day.
//!
//! The beginning and the end of a pressure event are written at once, so that `report` agrees with the agent.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use rusqlite::params;
use strum::VariantArray;

use super::reader::{HistoryError, Reader};
use super::store::{DAY, Guest, Store, StoreError, guest_id};
use vm_autoscale_model::report::{PressureEvent, PressureKind};
use vm_autoscale_model::{Moment, Resource, VmId};

/// `day` counts from 1970, and the times are in milliseconds. `size` is that at `seen`, and `largest` that of the whole day, in cores or MiB.
pub(super) const TABLE: &str =
    "CREATE TABLE IF NOT EXISTS sign (guest INTEGER, day INTEGER, resource TEXT, kind TEXT,
  seen INTEGER, ends INTEGER, size REAL, largest REAL, PRIMARY KEY (guest, day, resource, kind)) WITHOUT ROWID";
const KEPT_DAYS: i64 = 400;
/// A pressure event ends if its guest is not read for this time.
const UNREAD: Duration = Duration::from_secs(150);
/// The time after which the row of a lasting pressure event is written again.
const RENEW: Duration = Duration::from_secs(55);
/// The time after a shrink in which the statistics of a guest can still show the reclaim that it caused.
const AFTER_SHRINK: Duration = Duration::from_secs(10);

/// The time after which a kill has ended in a guest that needs less than half of its memory.
const IDLE_AFTER_KILL: Duration = Duration::from_secs(90);

/// The time without the pressure event after which it has ended, unless the guest grows before.
fn calm(kind: PressureKind) -> Duration {
    Duration::from_secs(match kind {
        // A killed program takes time to start again and to fill the memory.
        PressureKind::OomKill => 300,
        PressureKind::Pressure | PressureKind::Full | PressureKind::CacheMisses => 30,
        PressureKind::AtLimit | PressureKind::MemoryLimit | PressureKind::NodeMemoryLimit => 10,
    })
}

type Key = (VmId, Resource, PressureKind);

/// The keys of all kinds for `resource` of `vm`.
fn keys_of(vm: VmId, resource: Resource) -> RangeInclusive<Key> {
    let kinds = PressureKind::VARIANTS;
    (vm, resource, kinds[0])..=(vm, resource, kinds[kinds.len() - 1])
}

/// The name of `kind` in the table.
fn stored_name(kind: PressureKind) -> &'static str {
    match kind {
        PressureKind::Pressure => "lasting_pressure",
        other => other.into(),
    }
}

/// The pressure events that are not written yet.
pub(super) type Unwritten = BTreeMap<Key, Episode>;

/// One shortage.
#[derive(Debug, Clone)]
pub(super) struct Episode {
    guest: Guest,
    seen: Moment,
    ends: Moment,
    size: f64,
    largest: f64,
    /// The value of `seen` that was last handed to the writer.
    written: Option<Moment>,
}

/// The shortages that last.
#[derive(Debug, Default)]
pub(super) struct Episodes {
    open: BTreeMap<Key, Episode>,
    memory: BTreeMap<VmId, LastSize>,
}

/// The memory of a guest at its last reading.
#[derive(Debug, Clone, Copy)]
struct LastSize {
    at: Moment,
    size: f64,
    /// The last reading at which the memory had become smaller.
    shrunk: Option<Moment>,
}

impl Episodes {
    /// Adds that `vm` needs less than half of its memory at `now`.
    pub(super) fn note_idle(&mut self, vm: VmId, now: Moment) {
        let kill = self.open.get_mut(&(vm, Resource::Memory, PressureKind::OomKill));
        if let Some(kill) = kill.filter(|kill| now.since(kill.seen) >= IDLE_AFTER_KILL) {
            kill.ends = kill.ends.min(now);
        }
    }

    /// Adds a reading at `now`, in which `resource` of `vm` had `size` and showed `pressure_events`.
    pub(super) fn note(
        &mut self,
        (vm, resource): (VmId, Resource),
        guest: impl Fn() -> Guest,
        size: f64,
        pressure_events: &[PressureKind],
        now: Moment,
    ) {
        for (kind, open) in self.of_mut(vm, resource) {
            if size > open.size * 1.02 || now.since(open.seen) >= calm(kind) {
                open.ends = open.ends.min(now);
            }
        }
        // A guest drops page cache when it shrinks. That alone is no shortage.
        let shrinks = resource == Resource::Memory && self.follow_memory(vm, size, now);
        if shrinks && pressure_events == [PressureKind::Pressure] {
            return;
        }
        for kind in pressure_events {
            let before = self.open.get(&(vm, resource, *kind));
            let episode = Episode {
                guest: guest(),
                seen: now,
                ends: now + UNREAD.max(calm(*kind)),
                size,
                largest: before.map_or(size, |it| it.largest.max(size)),
                written: before.filter(|it| size <= it.largest).and_then(|it| it.written),
            };
            self.open.insert((vm, resource, *kind), episode);
        }
    }

    /// Notes that `vm` has the memory `size` at `now`. Returns whether it has just shrunk.
    fn follow_memory(&mut self, vm: VmId, size: f64, now: Moment) -> bool {
        let shrunk = self.memory.get(&vm).and_then(|last| {
            let is_smaller = size < last.size * 0.99;
            is_smaller.then_some(now).or(last.shrunk)
        });
        let at = now;
        self.memory.insert(vm, LastSize { at, size, shrunk });
        shrunk.is_some_and(|at| (at..=at + AFTER_SHRINK).contains(&now))
    }

    fn of_mut(
        &mut self,
        vm: VmId,
        resource: Resource,
    ) -> impl Iterator<Item = (PressureKind, &mut Episode)> {
        let own = self.open.range_mut(keys_of(vm, resource));
        own.map(|(key, episode)| (key.2, episode))
    }

    /// Removes the shortages that have ended at `now`. Returns them with the others whose rows are due.
    pub(super) fn take_due(&mut self, now: Moment) -> Unwritten {
        self.memory.retain(|_, last| now.since(last.at) < UNREAD);
        let mut due = Unwritten::new();
        self.open.retain(|key, episode| {
            // A clock that was set back ends a pressure event, which the next reading finds again.
            let lasts = (episode.seen..episode.ends).contains(&now);
            let is_fresh = |written| episode.seen.since(written) < RENEW;
            if !lasts || !episode.written.is_some_and(is_fresh) {
                episode.written = Some(episode.seen);
                due.insert(*key, episode.clone());
            }
            lasts
        });
        due
    }

    /// The pressure events of `resource` of `vm` that last.
    pub(super) fn lasting(&self, vm: VmId, resource: Resource) -> Vec<PressureEvent> {
        let own = self.open.range(keys_of(vm, resource));
        own.map(|(key, episode)| PressureEvent {
            kind: key.2,
            last: episode.seen,
            size: episode.size,
            lasts: true,
        })
        .collect()
    }
}

/// Adds `newer` to `waiting`. Of two shortages with the same key, the largest size stays.
pub(super) fn merge(waiting: &mut Unwritten, newer: Unwritten) {
    for (key, mut episode) in newer {
        if let Some(before) = waiting.get(&key).filter(|it| it.guest.is(&episode.guest)) {
            episode.largest = episode.largest.max(before.largest);
        }
        waiting.insert(key, episode);
    }
}

impl Store {
    /// Writes `pressure_events` in one transaction.
    pub(super) fn add_pressure_events(
        &mut self,
        pressure_events: &Unwritten,
    ) -> Result<(), StoreError> {
        let tx = self.db.transaction()?;
        for ((_, resource, kind), episode) in pressure_events {
            let seen = episode.seen.as_millis();
            let ends = episode.ends.as_millis();
            let guest = guest_id(&tx, &episode.guest, seen / 1000)?;
            let day = seen / 1000 / DAY;
            let resource = resource.key();
            let kind = stored_name(*kind);
            tx.execute(
                "INSERT INTO sign VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8) ON CONFLICT DO UPDATE
                    SET seen = ?5, ends = ?6, size = ?7, largest = max(largest, ?8)",
                params![guest, day, resource, kind, seen, ends, episode.size, episode.largest],
            )?;
            // A shortage that began yesterday ends with the row of today.
            tx.execute(
                "UPDATE sign SET ends = min(ends, ?5) WHERE guest = ?1 AND day = ?2 - 1 AND resource = ?3 AND kind = ?4",
                params![guest, day, resource, kind, seen],
            )?;
            tx.execute("DELETE FROM sign WHERE guest = ?1 AND day < ?2", [guest, day - KEPT_DAYS])?;
        }
        Ok(tx.commit()?)
    }
}

impl Reader {
    /// The pressure events of CPU and of memory that `vm` showed since `from`: one for each kind and day with the largest
    /// size, and those that last at `now`.
    pub fn pressure_events(
        &self,
        vm: VmId,
        from: Moment,
        now: Moment,
    ) -> Result<[Vec<PressureEvent>; 2], HistoryError> {
        let (guest, _) = self.guest(vm)?;
        let read = || {
            let mut pressure_events = [Vec::new(), Vec::new()];
            let query = "SELECT resource, kind, seen, ends, size, largest FROM sign WHERE guest = ?1 AND seen >= ?2";
            let mut select = self.db.prepare(query)?;
            let mut rows = select.query([guest, from.as_millis()])?;
            while let Some(row) = rows.next()? {
                let (resource, kind, seen, ends, size, largest) =
                    <(String, String, i64, i64, f64, f64)>::try_from(row)?;
                let last = Moment::from_millis(seen);
                let ends = Moment::from_millis(ends);
                // A later release can know more kinds, and each of them forbids a size.
                let kind = kind.parse().unwrap_or(PressureKind::Pressure);
                let pressure_event = |size, lasts| PressureEvent { kind, last, size, lasts };
                let own = &mut pressure_events[usize::from(resource == Resource::Memory.key())];
                own.push(pressure_event(largest, false));
                own.extend(
                    (last - UNREAD..ends).contains(&now).then(|| pressure_event(size, true)),
                );
            }
            Ok(pressure_events)
        };
        read().map_err(|why| self.unreadable(why))
    }
}

#[cfg(test)]
mod tests;
