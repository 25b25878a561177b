use super::*;

/// Simulates a container with the limits `soft` and `hard` in MiB for ten seconds. Returns its memory and the share
/// of the last second in which it waited.
fn lives(soft: f64, hard: f64, swap: f64, wants: Wants) -> (Memory, f64) {
    let mut memory = Memory::default();
    let limits = Limits {
        hard: Some(hard),
        soft: Some(soft),
        swap,
    };
    let mut waited = 0.0;
    for second in 0..10 {
        waited = memory.advance(limits, wants, (f64::from(second), 1.0));
    }
    (memory, waited)
}

const WANTS: Wants = Wants {
    anonymous: 200.0,
    shared: 100.0,
    files: 400.0,
};

#[test]
fn a_limit_below_the_need_kills_and_one_below_the_cache_makes_it_read_again() {
    let (calm, waited) = lives(1000.0, 1008.0, 0.0, WANTS);
    assert_eq!((calm.oom_kills, calm.refaults, waited), (0, 0.0, 0.0));
    let (thrashes, waited) = lives(400.0, 404.0, 0.0, WANTS);
    assert!(thrashes.refaults > 10_000.0 && waited > 0.0, "{thrashes:?}");
    assert_eq!(thrashes.oom_kills, 0);
    let (killed, _) = lives(200.0, 202.0, 0.0, WANTS);
    assert!(killed.oom_kills > 0);
    let (swaps, _) = lives(200.0, 202.0, 512.0, WANTS);
    assert_eq!(swaps.oom_kills, 0);
    assert!(swaps.swapped > 100.0);
}

#[test]
fn the_soft_limit_alone_kills_nothing() {
    let (held_back, waited) = lives(100.0, 1008.0, 0.0, WANTS);
    assert_eq!(held_back.oom_kills, 0);
    assert!(waited >= 0.5);
}
