//! Tests of bills: customers, guests that are not managed, and ledgers with a damaged or a wrong past.

use std::fs;

use super::*;
use vm_autoscale_model::report::UnansweredNode;

const DECEMBER: Date = date(2026, 12, 1);

fn december() -> World {
    World::new("UTC", DECEMBER.at(0, 0, 0, 0))
}

impl World {
    /// The VM runs for `hours` in `pool`.
    fn run(&mut self, hours: i64, pool: Option<&str>, tags: &[&str]) {
        self.labels = Labels {
            pool: pool.map(str::to_owned),
            tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
        };
        self.record(Duration::from_secs(3600), true);
        for _ in 0..hours {
            self.pass(HOUR);
            self.record(Duration::from_secs(3600), true);
        }
    }

    fn open(&mut self, path: &std::path::Path) {
        self.store = Store::open_ledger(path).unwrap();
        self.reader = Reader::open(path).unwrap();
        self.kill();
    }
}

/// The core-hours of each customer.
fn hours(ledger: &Ledger) -> Vec<(Option<&str>, i64)> {
    let all = ledger.customers.iter();
    all.map(|one| (one.name.as_deref(), one.total.used.core_ms / HOUR)).collect()
}

#[test]
fn pools_and_tags_count_as_they_were_at_the_time() {
    let mut world = december();
    world.run(30, Some("shop"), &["autoscale", "a"]);
    world.run(5, Some("lab"), &["autoscale", "a", "b"]);
    world.run(2, None, &["autoscale"]);
    let mut bill = world.ledger(DECEMBER, None);
    bill.group(CustomerKey::Pool, &[]);
    assert_eq!(hours(&bill), [(Some("lab"), 5), (Some("shop"), 30), (None, 2)]);
    assert_eq!(bill.notes, [""; 0]);
    let csv = bill.csv(Some(CustomerKey::Pool));
    assert_eq!(
        csv.lines().nth(1),
        Some("lab,101,2026-12-01,2026-12-31,5.000,5.000,5.000,0.000,,,0.000,")
    );
    bill.group(CustomerKey::Tag, &[]);
    assert_eq!(hours(&bill), [(Some("a"), 35), (Some("b"), 5), (None, 2)]);
    assert_eq!(bill.total.used.core_ms / HOUR, 37);
    assert!(bill.notes[0].contains("several tags"));
    bill.group(CustomerKey::Tag, &["b".to_owned()]);
    assert_eq!(hours(&bill), [(Some("b"), 5), (None, 32)]);
}

#[test]
fn a_moved_guest_is_joined_and_a_missing_node_is_named() {
    let mut world = december();
    world.run(3, Some("shop"), &[]);
    world.settings.ledger.currency = Some("EUR".to_owned());
    let mut bill = world.ledger(DECEMBER, None);
    let json = serde_json::to_string(&bill).unwrap().replace("pve1", "pve2");
    bill.add(Ok(serde_json::from_str(&json).unwrap()));
    assert!(!bill.has_lost_time());
    bill.add(Ok(serde_json::from_str(&json.replace("EUR", "CHF")).unwrap()));
    bill.add(Err(UnansweredNode {
        node: "pve3".parse().unwrap(),
        why: "it is offline".to_owned(),
    }));
    bill.group(CustomerKey::Pool, &[]);
    assert_eq!(hours(&bill), [(Some("shop"), 6)]);
    let guests = &bill.customers[0].guests;
    assert_eq!((guests.len(), guests[0].nodes.len()), (1, 2));
    assert!(bill.has_lost_time() && bill.notes[0].contains("CHF"));
    assert!(bill.csv(None).contains("it lacks node pve3 (it is offline)"));
}

#[test]
fn a_guest_that_runs_on_without_being_managed_has_a_line_and_a_note() {
    let mut world = december();
    for (plan, hours, notes) in [(NOT_MANAGED, 1, 0), ("default", 2, 0), (NOT_MANAGED, 4, 1)] {
        world.plan = plan;
        world.run(hours, None, &[]);
        assert_eq!(world.ledger(DECEMBER, None).notes.len(), notes);
    }
    world.pass(9 * HOUR);
    let Ledger { total, lines, .. } = world.ledger(DECEMBER, None);
    assert_eq!((total.seconds, total.unmanaged, total.unseen), (7200, 18_000, 0));
    assert_eq!((lines.len(), total.used.core_ms / HOUR), (2, 2));
}

#[test]
fn a_clock_that_was_far_ahead_leaves_no_line_in_the_future() {
    let mut world = december();
    world.run(2, None, &[]);
    for days in [20, -20] {
        world.kill();
        world.wall += days * 24 * HOUR;
        world.run(1, None, &[]);
    }
    let ledger = world.ledger(DECEMBER, Some(vm()));
    assert_eq!((ledger.lines.len(), ledger.total.unseen), (1, 3600));
}

#[test]
fn a_late_or_damaged_ledger_says_so_on_each_bill_that_it_affects() {
    let mut world = World::new("UTC", date(2026, 12, 31).at(8, 0, 0, 0));
    world.run(30, None, &[]);
    let late = world.ledger(DECEMBER, None);
    assert!(late.notes[0].contains("begins at") && !late.has_lost_time());
    fs::write(world.dir.path().join("ledger.db.damaged-2026-12-31T075959"), "").unwrap();
    for month in [date(2026, 11, 1), DECEMBER] {
        let bill = world.ledger(month, Some(vm()));
        assert!(bill.notes[0].contains("was damaged") && bill.has_lost_time());
    }
    assert_eq!(world.ledger(date(2027, 1, 1), None).notes, [""; 0]);
}

#[test]
fn a_backup_of_an_open_ledger_is_whole_and_replaces_no_file() {
    let mut world = december();
    world.run(30, Some("shop"), &["a"]);
    let (before, copy) = (world.ledger(DECEMBER, None), world.dir.path().join("copy"));
    world.reader.back_up(&copy).unwrap();
    assert!(world.reader.back_up(&copy).is_err());
    world.open(&copy);
    assert_eq!(world.ledger(DECEMBER, None), before);
    world.pass(HOUR);
    world.run(1, Some("shop"), &["a"]);
    let total = world.ledger(DECEMBER, None).total;
    assert_eq!((total.seconds / 3600, total.unseen), (31, 3600));
}

#[test]
fn the_ledger_of_a_release_keeps_its_sums_and_gets_the_first_recorded_pool() {
    let released = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/data/releases/e2783d75/node/var/lib/vm-autoscale/ledger.db"
    );
    let mut world = World::new("UTC", date(2027, 1, 2).at(0, 0, 0, 0));
    let path = world.dir.path().join("released");
    fs::copy(released, &path).unwrap();
    world.reader = Reader::open(&path).unwrap();
    let before = world.ledger(DECEMBER, None);
    assert_eq!((before.lines.len(), before.total.used.core_ms), (9, 5_098_797));
    world.open(&path);
    world.run(1, Some("shop"), &[]);
    let mut after = world.ledger(DECEMBER, None);
    after.group(CustomerKey::Pool, &[]);
    assert_eq!((after.total, &after.late), (before.total, &before.late));
    assert_eq!(after.customers[0].name.as_deref(), Some("shop"));
    assert_eq!(after.customers[0].total, before.lines[0].total);
    assert!(after.notes[1].contains("without pools and tags"));
}
