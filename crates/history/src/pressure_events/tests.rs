use std::path::Path;

use super::*;
use vm_autoscale_model::{GuestKind, Mib, VmName};

const MEMORY: Resource = Resource::Memory;

fn at(second: u64) -> Moment {
    Moment::from_millis(1_800_000_000_000) + Duration::from_secs(second)
}

fn guest(uuid: &str) -> Guest {
    let vm = 101.try_into().unwrap();
    Guest::new(vm, GuestKind::Qemu, Some(uuid.to_owned()), &VmName::new("db"))
}

/// An agent that reads one guest, and a reader of its database.
struct Harness {
    directory: tempfile::TempDir,
    episodes: Episodes,
    writes: u32,
}

impl Harness {
    fn new() -> Self {
        Self { directory: tempfile::tempdir().unwrap(), episodes: Episodes::default(), writes: 0 }
    }

    fn read(&mut self, second: u64, size: f64, pressure_events: &[PressureKind]) {
        let (vm, now) = (guest("a").vmid, at(second));
        self.episodes.note((vm, MEMORY), || guest("a"), size, pressure_events, now);
        let due = self.episodes.take_due(now);
        if !due.is_empty() {
            self.writes += 1;
            let path = self.directory.path().join(crate::FILE);
            Store::open(&path, 0).unwrap().add_pressure_events(&due).unwrap();
        }
        let lasting = self.episodes.lasting(vm, MEMORY);
        assert_eq!(self.lasts(second), !lasting.is_empty(), "at {second} s");
    }

    fn stored(&self, uuid: &str, second: u64) -> Vec<PressureEvent> {
        let reader = Reader::open(&self.directory.path().join(crate::FILE)).unwrap();
        let reader = reader.restricted_to(Some(guest(uuid)));
        let pressure_events = reader.pressure_events(guest(uuid).vmid, at(0), at(second));
        pressure_events.map(|[_, memory]| memory).unwrap_or_default()
    }

    fn lasts(&self, second: u64) -> bool {
        self.stored("a", second).iter().any(|pressure_event| pressure_event.lasts)
    }
}

#[test]
fn a_reader_sees_a_pressure_event_as_long_as_the_agent_does_and_its_size_afterwards() {
    let mut harness = Harness::new();
    for second in (0..600).step_by(5) {
        let size = (4096.0 - 8.0 * second as f64 / 5.0).max(3500.0);
        harness.read(second, size, &[PressureKind::Pressure]);
    }
    assert_eq!(harness.writes, 11, "about one write a minute");
    harness.read(610, 3500.0, &[]);
    assert!(harness.lasts(610));
    harness.read(630, 3500.0, &[]);
    let over =
        PressureEvent { kind: PressureKind::Pressure, last: at(595), size: 4096.0, lasts: false };
    assert_eq!(harness.stored("a", 630), [over]);
    assert_eq!(harness.stored("later guest", 630), []);
}

#[test]
fn a_kill_lasts_for_minutes_or_until_the_guest_grows() {
    for (second, size, lasts) in [(200, 1024.0, true), (5, 1536.0, false), (300, 1024.0, false)] {
        let mut harness = Harness::new();
        harness.read(0, 1024.0, &[PressureKind::OomKill]);
        harness.read(second, size, &[]);
        assert_eq!(harness.lasts(second), lasts, "{size} MiB at {second} s");
    }
}

#[test]
fn a_kill_ends_sooner_in_an_idle_guest() {
    for (second, lasts) in [(60, true), (90, false)] {
        let mut harness = Harness::new();
        harness.read(0, 1024.0, &[PressureKind::OomKill]);
        harness.episodes.note_idle(guest("a").vmid, at(second));
        harness.read(second, 1024.0, &[]);
        assert_eq!(harness.lasts(second), lasts, "at {second} s");
    }
}

#[test]
fn the_reclaim_that_a_shrink_causes_is_no_pressure_event_unless_it_goes_on() {
    let mut harness = Harness::new();
    harness.read(0, 1024.0, &[PressureKind::AtLimit]);
    harness.read(5, 8192.0, &[]);
    for (second, lasts) in [(10, false), (15, false), (25, true)] {
        harness.read(second, 2048.0, &[PressureKind::Pressure]);
        assert_eq!(harness.lasts(second), lasts, "at {second} s");
    }
}

#[test]
fn a_pressure_event_ends_without_the_agent() {
    let mut harness = Harness::new();
    harness.read(0, 1024.0, &[PressureKind::Full]);
    assert!(harness.lasts(100) && !harness.lasts(200));
}

#[test]
fn the_samples_of_each_release_stay_whole_when_pressure_events_are_added() {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/releases");
    for release in ["e2783d75", "0842531e"] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(crate::FILE);
        let stored = releases.join(release).join("node/var/lib/vm-autoscale");
        std::fs::copy(stored.join(crate::FILE), &path).unwrap();
        let reader = || Reader::open(&path).unwrap();
        let first = "SELECT min(vmid), max(t) FROM guest JOIN minute ON minute.guest = guest.id";
        let first = reader().db.query_row(first, [], |row| row.try_into());
        let (vm, t): (u32, i64) = first.unwrap();
        let (vm, now) = (VmId::try_from(vm).unwrap(), Moment::from_millis(t * 1000 + 60_000));
        let read = || {
            let (reader, from) = (reader(), Moment::default());
            let [_, pressure_events] = reader.pressure_events(vm, from, now).unwrap();
            (reader.needs(vm, from, now).unwrap(), pressure_events.len())
        };
        let (needs, pressure_events) = read();
        assert!(!needs[0].is_empty() && pressure_events == 0, "{release}");

        let (mut episodes, (_, guest)) = (Episodes::default(), reader().guest(vm).unwrap());
        episodes.note((vm, MEMORY), || guest.clone(), 1.0, &[PressureKind::Full], now);
        let mut store = Store::open(&path, t).unwrap();
        store.add_pressure_events(&episodes.take_due(now)).unwrap();
        assert_eq!(read(), (needs, 2), "{release}");
    }
}

#[test]
fn every_kind_of_pressure_event_lasts() {
    let mut harness = Harness::new();
    harness.read(0, 1024.0, PressureKind::VARIANTS);
    let lasting = harness.episodes.lasting(guest("a").vmid, MEMORY);
    assert_eq!(
        Vec::from_iter(lasting.iter().map(|pressure_event| pressure_event.kind)),
        PressureKind::VARIANTS
    );
}

#[test]
fn pressure_of_an_earlier_release_counts_only_on_a_day_with_little_available_memory() {
    for (name, need, counts) in [
        ("pressure", 2000.0, false),
        ("pressure", 7800.0, true),
        (stored_name(PressureKind::Pressure), 2000.0, true),
    ] {
        let mut harness = Harness::new();
        let path = harness.directory.path().join(crate::FILE);
        let sample = crate::Sample::for_guest(guest("a"), None, Some([need, 8192.0]));
        let minutes = std::iter::repeat_n((1, vec![sample]), 3);
        crate::write_past(&path, Mib(64), at(0), minutes).unwrap();
        harness.read(60, 8192.0, &[PressureKind::Pressure]);
        let store = Store::open(&path, 0).unwrap();
        store.db.execute("UPDATE sign SET kind = ?1", [name]).unwrap();
        store.db.pragma_update(None, "user_version", 1).unwrap();
        assert_eq!(harness.stored("a", 600).len(), usize::from(counts), "{name}, {need} MiB");
    }
}
