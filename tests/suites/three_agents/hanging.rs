//! A pmxcfs that does not answer: each process that sends it a request waits, and cannot even be killed.

use super::served::{Hang, now_ms};
use super::stage::{COOLDOWN_MS, SETTINGS_FILE, Stage, busy};
use crate::support::eventually;

/// How long the agent waits for /etc/pve in each tick, at its longest: to observe, and for its round.
const TICK_WAITS_MS: u64 = 4_000;

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn an_agent_whose_etc_pve_hangs_goes_on_deciding_to_do_nothing() {
    let vms = [101, 102, 103].map(|id| vec![busy(id, 1.5)]);
    let stage = Stage::with(vms);
    stage.start_all();
    for (node, vm) in [101, 102, 103].into_iter().enumerate() {
        eventually("each agent grows its VM", || stage.vcpus(node, vm) > 1);
    }
    // A running change would wait inside `qm`, and would be the reason for no further change.
    eventually("no change is in progress", || stage.has_settled(2, 103));
    let sets = stage.sets(103);

    stage.served.hang(2, Hang::All);
    let hung = now_ms();
    let no_answer = "has not answered for";
    eventually("the log has the fault", || stage.log(2).contains(no_answer));
    stage.set_load(0, 101, 10.0);
    stage.set_load(2, 103, 10.0);
    let mut decided = stage.decided_at_ms(2);
    for _ in 0..3 {
        eventually("the agent decides again", || {
            stage.decided_at_ms(2) > decided
        });
        let next = stage.decided_at_ms(2);
        let later = next - decided;
        // Each tick would take longer than the last one if the waits added up.
        assert!(later < 5 * TICK_WAITS_MS, "after {later} ms");
        decided = next;
    }
    eventually("the others go on", || stage.vcpus(0, 101) >= 10);
    let had = stage.vcpus(2, 103);
    eventually("the agent decides for longer than a cool-down", || {
        stage.decided_at_ms(2) > hung + 2 * COOLDOWN_MS
    });
    eventually("the fault is why the VM does not grow", || {
        stage.why(2, 103).contains(no_answer)
    });
    assert_eq!(stage.sets(103), sets);
    assert_eq!(stage.log(2).matches(no_answer).count(), 1);

    stage.served.hang(2, Hang::None);
    eventually("the VM grows again", || stage.vcpus(2, 103) > had);
    eventually("all see the same", || stage.is_in_order());
    assert_eq!(stage.log(2).matches(no_answer).count(), 1);
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn an_agent_that_cannot_read_the_settings_of_the_cluster_changes_nothing_until_it_can() {
    let stage = Stage::with([vec![busy(101, 1.5)], vec![], vec![]]);
    // Only this one file, as when a process on the node holds it up.
    stage
        .served
        .hang(0, Hang::Opening(SETTINGS_FILE.to_owned()));
    stage.start_all();
    eventually("the agent is paused", || {
        stage.why(0, 101).contains("paused the agent")
    });
    let begun = stage.decided_at_ms(0);
    eventually("the agent keeps deciding", || {
        stage.decided_at_ms(0) > begun + 3_000
    });
    eventually("the reason names the file", || {
        stage.why(0, 101).contains(SETTINGS_FILE)
    });
    assert_eq!(stage.sets(101), []);

    stage.served.hang(0, Hang::None);
    eventually("the agent reads them and grows the VM", || {
        stage.vcpus(0, 101) > 1
    });
    assert!(stage.log(0).contains("config.yaml"));
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn a_hanging_read_of_the_settings_delays_nothing_else() {
    let stage = Stage::with([vec![busy(101, 1.5)], vec![], vec![]]);
    stage.start_all();
    eventually("its VM grows", || stage.vcpus(0, 101) > 1);
    stage
        .served
        .hang(0, Hang::Opening(SETTINGS_FILE.to_owned()));
    // The agent reads the file every 30 s.
    eventually("the agent reads the file", || stage.served.is_waited_for(0));
    let had = stage.vcpus(0, 101);
    stage.set_load(0, 101, 12.0);
    eventually("its VM grows on", || stage.vcpus(0, 101) > had);
    let between = stage.decided_at_ms(0);
    eventually("the agent decides as often", || {
        stage.decided_at_ms(0) > between
    });
    assert!(stage.served.is_waited_for(0));

    stage.change_settings(|text| text.replace("max: 16", "max: 12"));
    let before = stage.log(0);
    stage.served.hang(0, Hang::None);
    eventually("the agent takes the new settings", || {
        let log = stage.log(0);
        log[before.len()..].contains(SETTINGS_FILE)
    });
}
