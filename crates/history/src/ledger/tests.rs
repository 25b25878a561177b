//! Tests of the ledger against sums for each millisecond: with kills of the agent, sleep, and a clock that is set.

mod bills;
mod periods;
mod prices;

use jiff::civil::date;
use proptest::prelude::*;

use super::*;
use crate::LEDGER_FILE;
use crate::meter::{Charge, ClockTimes, Meter, RunningVm, Segment};
use crate::segments::{LocalBudgetUse, Page};
use crate::store::{Guest, Store};
use vm_autoscale_model::GuestKind;

const LONGEST: Duration = Duration::from_secs(7);
const HOUR: i64 = 3_600_000;

/// A node with one VM, the clocks of the node, the meter of the agent, and the database.
struct World {
    dir: tempfile::TempDir,
    plan: &'static str,
    labels: Labels,
    store: Store,
    reader: Reader,
    meter: Meter,
    settings: Settings,
    steady: i64,
    wall: i64,
    written: i64,
    is_first: bool,
    /// The allocation of the VM.
    has: [i64; 2],
}

impl World {
    fn new(zone: &str, begins: jiff::civil::DateTime) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(LEDGER_FILE);
        let zone = Zone::from(jiff::tz::TimeZone::get(zone).unwrap());
        let wall = zone.moment(begins).unwrap().as_millis();
        Self {
            store: Store::open_ledger(&path).unwrap(),
            reader: Reader::open(&path).unwrap(),
            meter: Meter::default(),
            settings: Settings { zone, ..Settings::default() },
            steady: 0,
            wall,
            written: i64::MIN,
            is_first: true,
            has: [1000, 1024],
            dir,
            plan: "default",
            labels: Labels::default(),
        }
    }

    fn pass(&mut self, ms: i64) {
        self.steady += ms;
        self.wall += ms;
    }

    /// Simulates one reading of the VM, which runs on this node if `runs`. The agent writes once a minute.
    fn record(&mut self, longest: Duration, runs: bool) {
        let seen = RunningVm {
            guest: Guest {
                vmid: vm(),
                kind: GuestKind::Qemu,
                uuid: None,
                uid: None,
                name: "web".to_owned(),
            },
            plan: self.plan.to_owned(),
            labels: self.labels.clone(),
            allocations: self.has.map(Some),
        };
        let now = ClockTimes { steady: self.steady, wall: self.wall };
        let seen = runs.then_some(seen).into_iter().collect();
        self.meter.record(now, longest, &self.settings.zone, seen);
        if self.steady.saturating_sub(self.written) >= 60_000 {
            self.write();
        }
    }

    fn write(&mut self) -> LocalBudgetUse {
        self.written = self.steady;
        let page = Page {
            now: Moment::from_millis(self.wall),
            zone: self.settings.zone.clone(),
            segments: self.meter.take_changed_segments(),
            first: std::mem::take(&mut self.is_first),
        };
        self.store.charge(&page).unwrap()
    }

    /// Kills the agent. It starts again with the next reading.
    fn kill(&mut self) {
        (self.meter, self.is_first, self.written) = (Meter::default(), true, i64::MIN);
    }

    fn ledger(&self, day: Date, vm: Option<VmId>) -> Ledger {
        let now = Moment::from_millis(self.wall);
        let (node, month) = ("pve1".parse().unwrap(), Period::month_of(day).unwrap());
        self.reader.ledger(node, &self.settings, month, vm, now).unwrap()
    }
}

fn vm() -> VmId {
    VmId::try_from(101).unwrap()
}

/// An event between two readings.
#[derive(Debug, Clone, Copy)]
enum Incident {
    /// The agent changes the allocation, `after` milliseconds after the first reading.
    Change {
        cores: i64,
        mib: i64,
        after: i64,
    },
    Nothing,
    /// The agent is killed after the first reading, and started again at the second one.
    Kill,
    /// The VM does not run at one reading, and runs again at the next one.
    Stop,
    /// An admin sets the node's clock forward or back by this number of milliseconds.
    Set(i64),
}

fn incident() -> impl Strategy<Value = Incident> {
    prop_oneof![
        4 => Just(Incident::Nothing),
        4 => (1..64_000i64, 16..65_536i64, 0..3000i64)
            .prop_map(|(cores, mib, after)| Incident::Change { cores, mib, after }),
        1 => Just(Incident::Kill),
        1 => Just(Incident::Stop),
        1 => (-5 * HOUR..5 * HOUR).prop_map(Incident::Set),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The ledger has exactly the time spans up to [`LONGEST`]. After a kill, only the time since the last write is
    /// missing.
    #[test]
    fn the_sums_of_all_segments_are_exact_for_the_time_that_the_agent_saw(
        steps in prop::collection::vec((1..9000i64, incident()), 1..150),
    ) {
        let mut world = World::new("Europe/Vienna", date(2026, 12, 14).at(23, 58, 0, 0));
        world.record(LONGEST, true);
        // The expected sums of allocation × time and of the time; `written` has those at the last write.
        let (mut truth, mut lived) = ([0i64; 2], 0);
        let mut written = (truth, lived);
        for (span, incident) in steps {
            let mut now = [0i64; 2];
            let (before, mut after) = (world.has, span);
            if let Incident::Change { cores, mib, after: at } = incident {
                after = at.min(span);
                world.has = [cores, mib];
                let at = world.steady + after;
                for resource in vm_autoscale_model::Resource::ALL {
                    world.meter.changed(vm(), resource, at);
                }
            }
            for ms in 0..span {
                let has = if ms < after { before } else { world.has };
                now = [now[0] + has[0], now[1] + has[1]];
            }
            world.pass(span);
            match incident {
                Incident::Kill => {
                    world.kill();
                    (truth, lived) = written;
                    now = [0; 2];
                }
                Incident::Stop => {
                    world.record(LONGEST, false);
                    now = [0; 2];
                }
                Incident::Set(by) => world.wall += by,
                Incident::Nothing | Incident::Change { .. } => {}
            }
            let is_seen = span <= LONGEST.as_millis() as i64 && now != [0; 2];
            if is_seen {
                truth = [truth[0] + now[0], truth[1] + now[1]];
                lived += span;
            }
            world.record(LONGEST, true);
            if world.written == world.steady {
                written = (truth, lived);
            }
        }
        world.write();
        let sums = "SELECT sum(core_us), sum(mib_ms), sum(ms) FROM ledger";
        let charged: (i64, i64, i64) = world.reader.db
            .query_row(sums, [], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))
            .unwrap();
        prop_assert_eq!(charged, (truth[0], truth[1], lived));
    }
}

#[test]
fn the_interruption_of_a_vm_that_left_while_the_agent_was_stopped_ends_at_the_next_start() {
    let mut world = World::new("UTC", date(2026, 12, 1).at(8, 0, 0, 0));
    world.record(LONGEST, true);
    world.kill();
    world.pass(HOUR);
    world.record(LONGEST, false);
    world.pass(5 * HOUR);
    assert_eq!(world.ledger(date(2026, 12, 1), None).total.unseen, 3600);
}

#[test]
fn the_use_of_a_vm_that_has_left_the_node_stays_known() {
    let mut world = World::new("UTC", date(2026, 12, 1).at(8, 0, 0, 0));
    let longest = Duration::from_secs(3600);
    for runs in [true, true, true, false] {
        world.record(longest, runs);
        world.pass(HOUR);
    }
    for _ in 0..2 {
        let (guest, spent) = &world.write().0[&vm()];
        assert_eq!((guest.vmid, spent.month.used.core_ms / HOUR), (vm(), 2));
    }
    world.pass(31 * 24 * HOUR);
    assert!(world.write().0.is_empty(), "the next month");
}

#[test]
fn the_last_segment_of_a_replaced_vm_is_charged_once() {
    let mut world = World::new("UTC", date(2026, 12, 1).at(8, 0, 0, 0));
    let guest = |uuid: &str| Guest {
        vmid: vm(),
        kind: GuestKind::Qemu,
        uuid: Some(uuid.to_owned()),
        uid: None,
        name: "web".to_owned(),
    };
    let segment = |uuid, steady, ms, open| Segment {
        guest: guest(uuid),
        plan: "default".to_owned(),
        labels: Labels::default(),
        t: world.wall + steady,
        steady,
        ms,
        charges: [Charge { ms, sum: ms * 1000 }; 2],
        open,
    };
    let page = |segments| Page {
        now: Moment::from_millis(world.wall),
        zone: Zone::default(),
        segments,
        first: false,
    };
    let pages = [
        page(vec![segment("a", 0, 60_000, true)]),
        page(vec![segment("b", 70_000, 0, true)]),
        page(vec![segment("a", 0, 70_000, false), segment("b", 70_000, 0, true)]),
    ];
    for page in &pages {
        world.store.charge(page).unwrap();
    }
    let number = |query| -> i64 {
        let db = &world.reader.db;
        db.query_row(query, [], |row| row.get(0)).unwrap()
    };
    assert_eq!(number("SELECT count(*) FROM guest"), 2);
    assert_eq!(number("SELECT sum(core_us) FROM ledger"), 70_000_000);
}

#[test]
fn a_container_without_a_uuid_does_not_continue_the_ledger_of_a_vm() {
    let mut world = World::new("UTC", date(2026, 12, 1).at(8, 0, 0, 0));
    let segment = |kind, steady| Segment {
        guest: Guest { vmid: vm(), kind, uuid: None, uid: None, name: "web".to_owned() },
        plan: "default".to_owned(),
        labels: Labels::default(),
        t: world.wall + steady,
        steady,
        ms: 1000,
        charges: [Charge { ms: 1000, sum: 1000 }; 2],
        open: false,
    };
    let page = Page {
        now: Moment::from_millis(world.wall),
        zone: Zone::default(),
        segments: vec![segment(GuestKind::Qemu, 0), segment(GuestKind::Lxc, 1000)],
        first: false,
    };
    world.store.charge(&page).unwrap();
    let ledger = world.ledger(date(2026, 12, 1), None);
    let kinds: Vec<GuestKind> = ledger.lines.iter().map(|line| line.kind).collect();
    assert_eq!(kinds, [GuestKind::Qemu, GuestKind::Lxc]);
}

/// A segment of a minute. Its CPU was known all the time, and its memory for 20 seconds.
fn segment_without_memory() -> Row {
    Row {
        uuid: None,
        guest: 1,
        labels_recorded: true,
        was_managed: false,
        vmid: vm(),
        kind: GuestKind::Qemu,
        name: "web".to_owned(),
        plan: "default".to_owned(),
        labels: Labels::default(),
        t: 0,
        ms: 60_000,
        charges: [(60_000, 60_000_000), (20_000, 20_000)],
        open: true,
    }
}

#[test]
fn time_with_an_unknown_resource_is_not_seen() {
    let sums = segment_without_memory().sums(&LedgerSettings::default(), &Zone::default());
    assert_eq!((sums.ms, sums.unseen), (20_000, 40_000));
    assert_eq!((sums.core_us, sums.mib_ms), (60_000_000, 20_000));
}

#[test]
fn a_running_vm_has_no_interruption_between_two_writes() {
    for (check_interval, age, is_interruption) in
        [(1, 360, false), (1, 361, true), (600, 1500, false), (600, 1501, true)]
    {
        let between_writes = longest_between_writes(Duration::from_secs(check_interval));
        let now = Moment::from_millis(60_000 + age * 1000);
        let interruption = segment_without_memory().interruption(None, now, between_writes);
        assert_eq!(interruption.is_some(), is_interruption, "{check_interval} s, {age} s");
    }
}
