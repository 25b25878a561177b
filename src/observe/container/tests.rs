use std::fs;

use super::super::clock::OwnClock;
use super::*;

fn memory(change: impl FnOnce(&mut ContainerMemory)) -> ContainerMemory {
    let mut memory = ContainerMemory {
        current: 300 << 20,
        refaults: 5000,
        ..ContainerMemory::default()
    };
    change(&mut memory);
    memory
}

fn signs(change: impl FnOnce(&mut ContainerMemory)) -> ContainerShortageSigns {
    let mut watched = WatchedContainer::default();
    let mut point = OwnClock::start().now();
    watched.compare(memory(|_| {}), point);
    point.at += Duration::from_secs(1);
    let signs = watched.compare(memory(change), point);
    assert_eq!(watched.squeezed.is_some(), signs.short || signs.at_limit);
    signs
}

#[test]
fn cache_that_is_read_again_is_shortage_and_a_hit_limit_alone_is_none() {
    assert_eq!(signs(|_| {}), ContainerShortageSigns::default());
    assert_eq!(
        signs(|m| m.refaults += 500),
        ContainerShortageSigns::default()
    );
    assert!(signs(|m| m.refaults += 5000).short);
    assert!(signs(|m| m.stalled = Duration::from_millis(100)).short);
    let killed = signs(|m| m.out_of_memory = 1);
    assert!(killed.short && killed.out_of_memory);
    let streams = signs(|m| m.high = 7);
    assert!(streams.at_limit && !streams.short);
}

#[test]
fn programs_at_limits_of_their_own_leave_the_container_calm() {
    // The container uses 300 MiB of its 1 GiB.
    let roomy = |change: fn(&mut ContainerMemory)| {
        let mut before = memory(|_| {});
        before.limit = 1 << 30;
        let mut now = before;
        change(&mut now);
        ContainerShortageSigns::between(&before, &now, Duration::from_secs(1))
    };
    let docker = roomy(|m| (m.refaults, m.stalled) = (90_000, Duration::from_secs(1)));
    assert_eq!(docker, ContainerShortageSigns::default());
    let own = roomy(|m| m.out_of_memory = 1);
    assert!(own.short && own.out_of_memory);
    // The program that filled the container has ended meanwhile.
    assert!(roomy(|m| m.high = 1).at_limit);
}

#[test]
fn a_start_is_seen_by_the_cpu_time() {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    let vm = VmId::try_from(200).unwrap();
    fs::create_dir_all(layout.container_group(vm)).unwrap();
    let mut watched = WatchedContainer::default();
    let mut was_started = |usage: u32| {
        let stat = layout.container_group(vm).join("cpu.stat");
        fs::write(stat, format!("usage_usec {usage}\n")).unwrap();
        watched.sample(&layout, vm, OwnClock::start().now());
        watched.started.is_some()
    };
    assert!(!was_started(5000), "the agent may have started later");
    assert!(!was_started(6000));
    assert!(was_started(10));
}

#[test]
fn a_container_that_was_started_anew_is_not_short() {
    let anew = signs(|m| *m = ContainerMemory::default());
    assert_eq!(anew, ContainerShortageSigns::default());
}
