//! The ledgers of two nodes, compared with the allocations in the simulated nodes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::NODES;
use super::served::now_ms;
use super::testbed::{Testbed, busy};
use crate::support::scenario::STATE_DIR;
use crate::support::truth::Truth;
use crate::support::{eventually, eventually_within, pause};

const VM: u32 = 101;

/// The vCPUs of the VM on a node, by the time of each change in milliseconds since 1970.
type SizeHistory = BTreeMap<i64, i64>;

/// Reads the allocations in a simulated node until `end` is set.
fn follow(file: PathBuf, end: Arc<AtomicBool>) -> thread::JoinHandle<SizeHistory> {
    thread::spawn(move || {
        let mut allocations = SizeHistory::new();
        while !end.load(Ordering::Relaxed) {
            let text = std::fs::read_to_string(&file).unwrap_or_default();
            if let Ok(truth) = serde_json::from_str::<Truth>(&text) {
                let vcpus = truth.vms.get(&VM).map_or(0, |vm| i64::from(vm.vcpus));
                if allocations.last_key_value().map(|(_, vcpus)| *vcpus) != Some(vcpus) {
                    allocations.insert(truth.at_ms as i64, vcpus);
                }
            }
            pause(Duration::from_millis(10));
        }
        allocations
    })
}

/// The exact sum of vCPUs × milliseconds between `from` and `to`.
fn truth(allocations: &SizeHistory, from: i64, to: i64) -> i64 {
    let ends = allocations.keys().skip(1).copied().chain([i64::MAX]);
    let parts = allocations.iter().zip(ends);
    parts.map(|((begin, vcpus), end)| vcpus * (end.min(to) - from.max(*begin)).max(0)).sum()
}

/// The start, the end and the sum `core_us` of each segment in the ledger of `node`.
fn segments(testbed: &Testbed, node: usize) -> Vec<(i64, i64, i64)> {
    let path = testbed.node(node).path("var/lib/vm-autoscale/ledger.db");
    let db = rusqlite::Connection::open(path).unwrap();
    let mut select = db
        .prepare("SELECT t, t + ms, core_us FROM ledger JOIN guest ON guest = id WHERE vmid = ?1 AND ms > 0 ORDER BY t")
        .unwrap();
    let rows = select.query_map([VM], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)));
    rows.unwrap().map(Result::unwrap).collect()
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn after_a_migration_and_a_kill_the_ledgers_are_exact_to_a_second() {
    crate::support::avoid_end_of_month();
    let testbed = Testbed::with([vec![busy(VM, 1.0)], Vec::new(), Vec::new()]);
    let end = Arc::new(AtomicBool::new(false));
    let file = |node: usize| testbed.node(node).path(&format!("{STATE_DIR}/truth.json"));
    let histories = [0, 1].map(|node| follow(file(node), Arc::clone(&end)));
    testbed.start_all();
    eventually("the guest grows", || testbed.vcpus(0, VM) > 1);
    eventually("and leaves it alone then", || testbed.has_settled(0, VM));
    testbed.migrate(VM, 1);
    testbed.set_load(1, VM, 4.0);
    eventually("its new node takes it over", || testbed.facts(VM).unwrap()["owner"] == "pve2");
    let has = testbed.vcpus(1, VM);
    eventually("the guest grows there", || testbed.vcpus(1, VM) > has);
    // The agent writes the arrival of a VM after a minute at the latest.
    let written = || !segments(&testbed, 1).is_empty();
    eventually_within(Duration::from_secs(180), "its ledger is written", written);
    pause(Duration::from_secs(3));
    let killed = now_ms() as i64;
    testbed.kill_agent(1);
    pause(Duration::from_secs(3));
    testbed.start(1);
    eventually("the agent decides again", || testbed.decided_at_ms(1) > killed as u64 + 3_000);
    pause(Duration::from_secs(3));
    (0..NODES.len()).for_each(|node| testbed.stop_agent(node));
    end.store(true, Ordering::Relaxed);
    let histories = histories.map(|allocations| allocations.join().unwrap());

    let mut all = Vec::new();
    for (node, allocations) in histories.iter().enumerate() {
        for (from, to, charged) in segments(&testbed, node) {
            println!(
                "{}: {} s, {} core-seconds",
                NODES[node],
                (to - from) as f64 / 1e3,
                charged as f64 / 1e6
            );
            all.push((from, to, charged, truth(allocations, from, to) * 1000));
        }
    }
    all.sort_unstable();
    // At least one segment before the migration, one after it, and one after the kill.
    assert!(all.len() >= 3, "{all:?}");
    assert!(all.windows(2).all(|two| two[0].1 <= two[1].0), "charged twice: {all:?}");
    let [charged, really] = [2, 3]
        .map(|which| all.iter().map(|one| if which == 2 { one.2 } else { one.3 }).sum::<i64>());
    println!("{} core-seconds charged, {} expected", charged as f64 / 1e6, really as f64 / 1e6);
    // A change counts from the moment at which the agent reads the new value: on a busy machine, part of a second later.
    let most = histories.iter().flat_map(SizeHistory::values).max().unwrap();
    assert!((charged - really).abs() <= most * 1_000_000, "{charged} is not {really}: {all:?}");
    // The ledger shows the time in which the agent did not run.
    let shown =
        testbed.node(1).agent(["ledger", "101", "--output-format", "json"]).succeeded().json();
    assert!(shown["total"]["unseen"].as_i64().unwrap() >= 3, "{shown}");
}
