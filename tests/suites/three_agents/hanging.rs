//! A pmxcfs that does not answer: each process that sends it a request waits, and cannot even be killed.

use super::served::{Hang, now_ms};
use super::testbed::{COOLDOWN_MS, SETTINGS_FILE, Testbed, busy};
use crate::support::eventually;

/// How long the agent waits for /etc/pve in each tick, at its longest: to observe, and for its round.
const TICK_WAITS_MS: u64 = 4_000;

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn an_agent_whose_etc_pve_hangs_goes_on_deciding_to_do_nothing() {
    let vms = [101, 102, 103].map(|id| vec![busy(id, 1.5)]);
    let testbed = Testbed::with(vms);
    testbed.start_all();
    for (node, vm) in [101, 102, 103].into_iter().enumerate() {
        eventually("each agent grows its VM", || testbed.vcpus(node, vm) > 1);
    }
    // A running change would wait inside `qm`, and would be the reason for no further change.
    eventually("no change is in progress", || testbed.has_settled(2, 103));
    let sets = testbed.sets(103);

    testbed.served.hang(2, Hang::All);
    let hung = now_ms();
    let no_answer = "has not answered for";
    eventually("the log has the fault", || testbed.log(2).contains(no_answer));
    testbed.set_load(0, 101, 10.0);
    testbed.set_load(2, 103, 10.0);
    let mut decided = testbed.decided_at_ms(2);
    for _ in 0..3 {
        eventually("the agent decides again", || testbed.decided_at_ms(2) > decided);
        let next = testbed.decided_at_ms(2);
        let later = next - decided;
        // Each tick would take longer than the last one if the waits added up.
        assert!(later < 5 * TICK_WAITS_MS, "after {later} ms");
        decided = next;
    }
    eventually("the others go on", || testbed.vcpus(0, 101) >= 10);
    let had = testbed.vcpus(2, 103);
    eventually("the agent decides for longer than a cooldown", || {
        testbed.decided_at_ms(2) > hung + 2 * COOLDOWN_MS
    });
    eventually("the fault is why the VM does not grow", || testbed.why(2, 103).contains(no_answer));
    assert_eq!(testbed.sets(103), sets);
    assert_eq!(testbed.log(2).matches(no_answer).count(), 1);

    testbed.served.hang(2, Hang::None);
    eventually("the VM grows again", || testbed.vcpus(2, 103) > had);
    eventually("all see the same", || testbed.is_in_order());
    assert_eq!(testbed.log(2).matches(no_answer).count(), 1);
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn an_agent_that_cannot_read_the_settings_of_the_cluster_changes_nothing_until_it_can() {
    let testbed = Testbed::with([vec![busy(101, 1.5)], vec![], vec![]]);
    // Only this one file, as when a process on the node holds it up.
    testbed.served.hang(0, Hang::Opening(SETTINGS_FILE.to_owned()));
    testbed.start_all();
    eventually("the agent is paused", || testbed.why(0, 101).contains("paused the agent"));
    let begun = testbed.decided_at_ms(0);
    eventually("the agent keeps deciding", || testbed.decided_at_ms(0) > begun + 3_000);
    eventually("the reason names the file", || testbed.why(0, 101).contains(SETTINGS_FILE));
    assert_eq!(testbed.sets(101), []);

    testbed.served.hang(0, Hang::None);
    eventually("the agent reads them and grows the VM", || testbed.vcpus(0, 101) > 1);
    assert!(testbed.log(0).contains("config.yaml"));
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn a_hanging_read_of_the_settings_delays_nothing_else() {
    let testbed = Testbed::with([vec![busy(101, 1.5)], vec![], vec![]]);
    testbed.start_all();
    eventually("its VM grows", || testbed.vcpus(0, 101) > 1);
    testbed.served.hang(0, Hang::Opening(SETTINGS_FILE.to_owned()));
    // The agent reads the file every 30 s.
    eventually("the agent reads the file", || testbed.served.is_waited_for(0));
    let had = testbed.vcpus(0, 101);
    testbed.set_load(0, 101, 12.0);
    eventually("its VM grows on", || testbed.vcpus(0, 101) > had);
    let between = testbed.decided_at_ms(0);
    eventually("the agent decides as often", || testbed.decided_at_ms(0) > between);
    assert!(testbed.served.is_waited_for(0));

    testbed.change_settings(|text| text.replace("max: 16", "max: 12"));
    let before = testbed.log(0);
    testbed.served.hang(0, Hang::None);
    eventually("the agent takes the new settings", || {
        let log = testbed.log(0);
        log[before.len()..].contains(SETTINGS_FILE)
    });
}
