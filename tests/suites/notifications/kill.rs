//! Kill -9 at random instants, with a real process and a real server: each accepted event arrives, and a duplicate is
//! marked as one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::fixture::unlimited;
use super::servers::Server;
use super::{eventually, send_through};

/// How often the process is killed.
const LIVES: u32 = 30;
/// The events per process. The total of all processes stays below the 500 events that a channel keeps, in case no
/// process sends anything.
const EVENTS: u32 = 16;

#[tokio::test]
#[ignore = "needs python3"]
async fn a_kill_at_any_instant_loses_no_queued_event() {
    let server = Server::http();
    let dir = tempfile::tempdir().unwrap();
    // The server is slow, so that many processes die between the request and the answer.
    let url = server.url("later/25");
    let seed = crate::seed();
    eprintln!("seed {seed}");
    let mut dice = fastrand::Rng::with_seed(seed);
    let mut ids = BTreeSet::new();
    for life in 0..LIVES {
        let sent = server.record().len();
        let log = dir.path().join(format!("{life}.log"));
        let first = 10_000 * (life + 1);
        let mut child = Command::new(env!("CARGO_BIN_EXE_pve-sim"))
            .args(["send-events", "--url", &url, "--spool"])
            .arg(dir.path())
            .args(["--first", &first.to_string()])
            .args(["--events", &EVENTS.to_string()])
            .stdout(File::create(&log).unwrap())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        eventually("an event is queued", || !queued_in(&log).is_empty()).await;
        if life % 2 == 0 {
            // Wait for the first request, however long it takes, so that these processes die while they send.
            eventually("it sends", || server.record().len() > sent).await;
        }
        tokio::time::sleep(Duration::from_micros(dice.u64(0..80_000))).await;
        child.kill().unwrap();
        child.wait().unwrap();
        ids.extend(queued_in(&log));
    }
    send_through(&unlimited(&url), dir.path(), &[]).await;

    let mut requests = server.record();
    requests.sort_by_key(|request| request["connection"].as_u64());
    let mut seen = BTreeMap::new();
    for request in requests {
        let message: serde_json::Value =
            serde_json::from_str(request["body"].as_str().unwrap()).unwrap();
        assert_eq!(message["dropped"], serde_json::json!({}));
        for event in message["events"].as_array().unwrap() {
            let times: &mut u32 = seen.entry(event["vm"]["id"].as_u64().unwrap()).or_default();
            *times += 1;
            assert!(*times == 1 || message["repeat"] == true, "not marked as a repeat: {message}");
        }
    }
    let lost: Vec<&u64> = ids.iter().filter(|id| !seen.contains_key(id)).collect();
    assert!(lost.is_empty(), "queued and never sent: {lost:?}");
    assert!(ids.len() as u32 > LIVES, "{} events in {LIVES} lives", ids.len());
    let twice = seen.values().filter(|times| **times > 1).count();
    println!("{} events, {LIVES} kills, {twice} sent more than once", ids.len());
}

/// The events that a process has confirmed as passed to the notifier.
fn queued_in(log: &Path) -> Vec<u64> {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let whole = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    whole.filter_map(|line| line.strip_prefix("queued ")?.parse().ok()).collect()
}
