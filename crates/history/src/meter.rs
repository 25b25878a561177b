//! Adds up the allocation of each VM over time, in segments for the ledger.
//!
//! A time span counts only if the agent saw the VM at its begin and at its end. The monotonic clock measures the spans:
//! if the node's clock is set, the timestamps of segments change, but not their sums.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use super::store::Guest;
use vm_autoscale_model::{Candidate, Moment, Resource, VmId, Zone, milliseconds};

/// The node's clock counts as set if the two clocks measure times between two readings that differ by more than this,
/// in milliseconds.
const SET: i64 = 1_000;

/// The time of a reading of all VMs, by both clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClockTimes {
    /// Milliseconds by the monotonic clock.
    pub(super) steady: i64,
    /// Milliseconds since 1970 by the node's clock.
    pub(super) wall: i64,
}

/// The plan of a guest that runs without being managed. No profile has this name.
pub(super) const NOT_MANAGED: &str = "";

/// The properties of a guest that can name its customer.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Labels {
    pub(super) pool: Option<String>,
    pub(super) tags: Vec<String>,
}

impl From<Candidate<'_>> for Labels {
    fn from(guest: Candidate<'_>) -> Self {
        let mut tags = guest.tags.to_vec();
        tags.sort();
        tags.dedup();
        Self { pool: guest.member.pool, tags }
    }
}

/// The allocation of a VM that runs on this node, at one reading.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RunningVm {
    pub(super) guest: Guest,
    /// The profile of the VM, which determines the prices.
    pub(super) plan: String,
    pub(super) labels: Labels,
    /// The CPU in thousandths of a core, and the memory in MiB; `None` if unknown.
    pub(super) allocations: [Option<i64>; 2],
}

impl RunningVm {
    /// A guest of which only the time is recorded.
    pub(super) fn not_managed(guest: Guest, labels: Labels) -> Self {
        Self { guest, plan: NOT_MANAGED.to_owned(), labels, allocations: [None; 2] }
    }
}

/// The resource use of a VM in a time span that the agent saw without an interruption. A segment ends at midnight at the latest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Segment {
    pub(super) guest: Guest,
    pub(super) plan: String,
    pub(super) labels: Labels,
    /// The start, in milliseconds since 1970.
    pub(super) t: i64,
    /// The start by the monotonic clock. It distinguishes two segments with the same `t`, after the node's clock was
    /// set back.
    pub(super) steady: i64,
    /// The length in milliseconds.
    pub(super) ms: i64,
    /// CPU and memory.
    pub(super) charges: [Charge; 2],
    /// Whether the VM may have run on after the end. The time until the next segment is an interruption then.
    pub(super) open: bool,
}

/// The use of one resource in a segment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Charge {
    /// Milliseconds in which the allocation was known.
    pub(super) ms: i64,
    /// Allocation × time: thousandths of a core × milliseconds, or MiB × milliseconds.
    pub(super) sum: i64,
}

/// The time between two readings without an interruption.
struct Interval<'a> {
    before: ClockTimes,
    now: ClockTimes,
    /// Whether the node's clock has jumped.
    is_set: bool,
    /// The midnight between the readings, in milliseconds since 1970.
    midnight: Option<i64>,
    /// The times of the changes between the readings, by the monotonic clock.
    changed: &'a BTreeMap<(VmId, Resource), i64>,
}

/// Adds up the segments of all VMs.
#[derive(Debug, Default)]
pub(super) struct Meter {
    last: Option<ClockTimes>,
    running: BTreeMap<VmId, (RunningVm, Segment)>,
    /// The segments that ended since the last [`Self::take_changed_segments`].
    ended: Vec<Segment>,
    /// The times of the changes since the last reading, by the monotonic clock.
    changed: BTreeMap<(VmId, Resource), i64>,
    /// Whether a VM has appeared since the last [`Self::take_changed_segments`].
    appeared: bool,
}

impl Meter {
    /// Records that the allocation changed at `steady`.
    pub(super) fn changed(&mut self, vm: VmId, resource: Resource, steady: i64) {
        self.changed.insert((vm, resource), steady);
    }

    /// Adds the time since the last reading. `seen` are all VMs that run on this node. If the last reading is older
    /// than `longest`, the time since then is an interruption.
    pub(super) fn record(
        &mut self,
        now: ClockTimes,
        longest: Duration,
        zone: &Zone,
        seen: Vec<RunningVm>,
    ) {
        let before = self.last.replace(now);
        let changed = mem::take(&mut self.changed);
        let mut running = mem::take(&mut self.running);
        let longest = milliseconds(longest);
        let Some(before) = before.filter(|b| (0..=longest).contains(&(now.steady - b.steady)))
        else {
            // These segments stay open, because an interruption follows.
            self.ended.extend(running.into_values().map(|(_, segment)| segment));
            self.running = seen.into_iter().map(|vm| begin(vm, now)).collect();
            self.appeared |= !self.running.is_empty();
            return;
        };

        // Durations come from the steady clock. `is_set` means that the wall clock has jumped.
        let passed = now.steady - before.steady;
        let is_set = (now.wall - before.wall - passed).abs() > SET;
        let midnight = next_midnight(before.wall, zone);
        let midnight = midnight.filter(|midnight| !is_set && *midnight <= now.wall);
        let interval = Interval { before, now, is_set, midnight, changed: &changed };

        for new in seen {
            let vm = new.guest.vmid;
            let Some((old, segment)) = running.remove(&vm) else {
                self.running.extend([begin(new, now)]);
                self.appeared = true;
                continue;
            };

            // Another guest has taken this VMID.
            if !old.guest.is(&new.guest) {
                self.ended.push(closed(segment));
                self.running.extend([begin(new, now)]);
                continue;
            }
            self.advance(&interval, (old, segment), new);
        }

        // The other VMs were stopped, or moved to another node.
        self.ended.extend(running.into_values().map(|(_, segment)| closed(segment)));
    }

    /// Adds `interval` to the segment of a VM that ran at both readings, as `old` and as `new`.
    fn advance(
        &mut self,
        interval: &Interval<'_>,
        (old, mut segment): (RunningVm, Segment),
        new: RunningVm,
    ) {
        let Interval { before, now, is_set, midnight, changed } = *interval;
        let vm = new.guest.vmid;
        let step = ReadingInterval {
            old: old.allocations,
            new: if new.plan == NOT_MANAGED { old.allocations } else { new.allocations },
            changed: Resource::ALL.map(|of| changed.get(&(vm, of)).copied()),
            from: before.steady,
            to: now.steady,
        };

        // Split the step at midnight, so that each segment belongs to one day.
        let mut from = step.from;
        if let Some(midnight) = midnight {
            let at = (now.steady - (now.wall - midnight)).clamp(step.from, step.to);
            step.add_to(&mut segment, from, at);
            let begin = ClockTimes { steady: at, wall: midnight };
            let next = Segment::new(&old, begin);
            self.ended.push(closed(mem::replace(&mut segment, next)));
            from = at;
        }
        step.add_to(&mut segment, from, step.to);

        // A jump of the clock, another profile or another customer starts a new segment.
        if is_set || old.plan != new.plan || old.labels != new.labels {
            let next = Segment::new(&new, now);
            self.ended.push(closed(mem::replace(&mut segment, next)));
        }
        segment.guest.clone_from(&new.guest);
        self.running.insert(vm, (new, segment));
    }

    /// Whether a segment has begun or ended since the last [`Self::take_changed_segments`].
    pub(super) fn has_news(&self) -> bool {
        self.appeared || !self.ended.is_empty()
    }

    /// The segments that changed since the last call. Those of running VMs are not finished, and the next call returns
    /// them again.
    pub(super) fn take_changed_segments(&mut self) -> Vec<Segment> {
        self.appeared = false;
        let mut all = mem::take(&mut self.ended);
        all.extend(self.running.values().map(|(_, segment)| segment.clone()));
        all
    }

    /// Takes segments back that could not be passed on. The next [`Self::take_changed_segments`] returns them again.
    pub(super) fn put_back(&mut self, segments: Vec<Segment>) {
        let mut all = segments;
        // The segments of running VMs are still here.
        all.retain(|segment| {
            let now = self.running.get(&segment.guest.vmid);
            now.is_none_or(|(_, now)| now.key() != segment.key())
        });
        self.ended.splice(..0, all);
    }
}

/// The time between two readings of a VM, with its allocation at both.
struct ReadingInterval {
    old: [Option<i64>; 2],
    new: [Option<i64>; 2],
    /// The time of the agent's change between the readings. Without one, the new allocation counts from the second
    /// reading on.
    changed: [Option<i64>; 2],
    from: i64,
    to: i64,
}

impl ReadingInterval {
    /// Adds the time from `from` to `to` to `segment`.
    fn add_to(&self, segment: &mut Segment, from: i64, to: i64) {
        segment.ms += to - from;
        for (index, charge) in segment.charges.iter_mut().enumerate() {
            let Some((old, new)) = self.old[index].zip(self.new[index]) else {
                continue;
            };
            let changed = self.changed[index].unwrap_or(self.to).clamp(from, to);
            charge.ms += to - from;
            charge.sum += old * (changed - from) + new * (to - changed);
        }
    }
}

impl Segment {
    /// The unique key of the segment.
    pub(super) fn key(&self) -> (VmId, i64, i64) {
        (self.guest.vmid, self.t, self.steady)
    }

    fn new(seen: &RunningVm, begin: ClockTimes) -> Self {
        Self {
            guest: seen.guest.clone(),
            plan: seen.plan.clone(),
            labels: seen.labels.clone(),
            t: begin.wall,
            steady: begin.steady,
            ms: 0,
            charges: [Charge::default(); 2],
            open: true,
        }
    }
}

fn begin(seen: RunningVm, at: ClockTimes) -> (VmId, (RunningVm, Segment)) {
    let segment = Segment::new(&seen, at);
    (seen.guest.vmid, (seen, segment))
}

fn closed(segment: Segment) -> Segment {
    Segment { open: false, ..segment }
}

/// The first midnight after `wall`.
pub(super) fn next_midnight(wall: i64, zone: &Zone) -> Option<i64> {
    let today = zone.date(Moment::from_millis(wall))?;
    Some(zone.start_of(today.tomorrow().ok()?)?.as_millis())
}
