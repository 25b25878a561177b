use std::collections::VecDeque;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixListener;

use super::*;
use vm_autoscale_model::{Mib, Moment};

/// A timeout that no test reaches, also on a slow machine.
const LONG: Duration = Duration::from_secs(60);

const GREETING: &str =
    r#"{"QMP": {"version": {"qemu": {"micro": 2, "minor": 2, "major": 10}}, "capabilities": []}}"#;

/// A monitor that serves one client. It sends a greeting, and answers every command with the next entry of a script.
/// `"{ID}"` in an entry is replaced by the command's id; an entry can have several lines.
struct Monitor {
    _dir: tempfile::TempDir,
    socket: PathBuf,
    asked: tokio::task::JoinHandle<Vec<String>>,
}

fn monitor(greeting: &str, script: Vec<String>) -> Monitor {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("101.qmp");
    let listener = UnixListener::bind(&socket).unwrap();
    let greeting = greeting.to_owned();
    let asked = tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let (reading, mut writing) = stream.into_split();
        let mut script = VecDeque::from(script);
        let mut asked = Vec::new();
        let _ = writing.write_all(greeting.as_bytes()).await;
        let mut lines = BufReader::new(reading).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            let command: Value = serde_json::from_str(&line).unwrap();
            asked.push(command["execute"].as_str().unwrap().to_owned());
            let Some(answer) = script.pop_front() else {
                break;
            };
            let answer = answer.replace(r#""{ID}""#, &command["id"].to_string());
            if writing.write_all(answer.as_bytes()).await.is_err() {
                break;
            }
        }
        asked
    });
    Monitor { _dir: dir, socket, asked }
}

fn answer(body: &Value) -> String {
    let mut line = body.clone();
    line["id"] = json!("{ID}");
    format!("{line}\r\n")
}

/// The answers of a recording, in the order of the agent's queries. `which` are their positions in the recording.
fn recorded(text: &str, which: [Option<usize>; 6]) -> Vec<String> {
    let recording: Value = serde_json::from_str(text).unwrap();
    let list = recording.as_object().unwrap().values().next().unwrap();
    let empty = json!({"error": {"class": "GenericError", "desc": "not recorded"}});
    let answers = which.map(|position| answer(position.map_or(&empty, |n| &list[n])));
    [answer(&json!({"return": {}}))].into_iter().chain(answers).collect()
}

fn recorded_101() -> Vec<String> {
    let text = include_str!("../../../../tests/data/recordings/qmp-balloon-and-guest-stats.json");
    recorded(text, [Some(0), Some(2), Some(1), Some(6), Some(5), Some(3)])
}

fn greeting() -> String {
    format!("{GREETING}\r\n")
}

#[tokio::test]
async fn a_recorded_guest_reports_everything() {
    let monitor = monitor(&greeting(), recorded_101());
    let answers = query_monitor(&monitor.socket, LONG).await.unwrap();
    let status = answers.status.unwrap();
    assert!(status.running);
    assert_eq!(status.word, "running");
    assert_eq!(answers.vcpus.unwrap(), [Vcpu { index: 0, thread_id: 23675 }]);
    let balloon = answers.balloon.unwrap().unwrap();
    assert_eq!((balloon.actual, balloon.max_mem), (Mib(2048), Some(Mib(2048))));
    let memory = answers.memory.unwrap();
    assert_eq!((memory.base, memory.plugged, memory.total()), (Mib(1024), Mib(1024), Mib(2048)));

    let stats = answers.guest_stats.unwrap().unwrap();
    assert_eq!(stats.last_update, Some(Moment::from_millis(1_795_502_939_000)));
    assert_eq!(stats.total, Some(Mib(1931)));
    assert_eq!(stats.available, Some(Mib(1788)));
    assert_eq!((stats.swap_in, stats.major_faults), (Some(0), Some(0)));
    // The largest number means that the guest's kernel does not report the value, so the value is unknown.
    assert_eq!((stats.oom_kills, stats.alloc_stalls, stats.direct_reclaims), (None, None, None));

    // The connection was closed after exactly these commands, so other clients can use the monitor.
    let asked = monitor.asked.await.unwrap();
    assert_eq!(asked.len(), 7);
    assert_eq!(asked[0], "qmp_capabilities");
}

#[tokio::test]
async fn a_question_that_is_not_put_costs_nothing() {
    let monitor = monitor(&greeting(), recorded_101());
    let answers = query_monitor_for(Questions::default(), &monitor.socket, LONG).await;
    assert!(answers.unwrap().memory.is_ok());
    let asked = monitor.asked.await.unwrap();
    assert!(!asked.contains(&"query-cpus-fast".to_owned()), "{asked:?}");
}

#[tokio::test]
async fn the_memory_is_queried_again_only_if_the_balloon_reports_another_total() {
    // The recorded VM has 1 GiB in DIMMs.
    for (plugged, is_queried) in [(Mib(1024), false), (Mib(512), true)] {
        let monitor = monitor(&greeting(), recorded_101());
        let base = Mib(1024);
        let memory = Some(MemorySize { virtio_mem: None, base, plugged });
        let questions = Questions { memory, ..Questions::default() };
        let answers = query_monitor_for(questions, &monitor.socket, LONG).await;
        assert_eq!(answers.unwrap().memory.unwrap().plugged, Mib(1024));
        let asked = monitor.asked.await.unwrap();
        let query = "query-memory-size-summary".to_owned();
        assert_eq!(asked.contains(&query), is_queried, "{asked:?}");
    }
}

#[tokio::test]
async fn virtio_mem_adds_to_the_size_of_the_guest_and_not_to_its_memory() {
    let device = json!({"type": "virtio-mem", "data": {"id": "vmas", "size": 1_u64 << 30, "requested-size": 1_u64 << 31, "max-size": 1_u64 << 32}});
    let mut script = recorded_101();
    script[4] =
        answer(&json!({"return": {"base-memory": 1_u64 << 31, "plugged-memory": 1_u64 << 30}}));
    script[5] = answer(&json!({"return": [device]}));
    let monitor = monitor(&greeting(), script);
    let answers = query_monitor(&monitor.socket, LONG).await.unwrap();
    assert_eq!(answers.allocated(), Ok(Some(Mib(3072))));
    let memory = answers.memory.unwrap();
    assert_eq!((memory.total(), memory.virtio_mem.unwrap().requested), (Mib(2048), Mib(2048)));
}

#[tokio::test]
async fn a_recorded_vm_without_balloon_device_is_an_answer_and_no_error() {
    let text = include_str!("../../../../tests/data/recordings/qmp-no-balloon-device.json");
    let mut script = recorded(text, [None, Some(1), Some(0), None, None, Some(2)]);
    // The devices are not queried after the summary has failed.
    script.remove(5);
    let monitor = monitor(&greeting(), script);
    let answers = query_monitor(&monitor.socket, LONG).await.unwrap();
    assert_eq!(answers.balloon, Ok(None));
    assert_eq!(answers.guest_stats, Ok(None));
    assert_eq!(answers.vcpus.unwrap().len(), 2);
    // A failed query does not affect the other answers.
    assert_eq!(answers.status, Err("not recorded".to_owned()));
}

#[tokio::test]
async fn a_guest_that_never_reported_has_no_moment() {
    let mut script = recorded_101();
    let never = json!({"return": {"stats": {"stat-total-memory": u64::MAX}, "last-update": 0}});
    script[2] = answer(&never);
    let monitor = monitor(&greeting(), script);
    let stats = query_monitor(&monitor.socket, LONG).await.unwrap().guest_stats.unwrap().unwrap();
    assert_eq!((stats.last_update, stats.total, stats.available), (None, None, None));
}

#[tokio::test]
async fn events_in_between_are_passed_over() {
    let mut script = recorded_101();
    for line in &mut script {
        line.insert_str(0, "{\"event\": \"RESUME\", \"timestamp\": {\"seconds\": 1}}\r\n");
    }
    let monitor = monitor(&greeting(), script);
    let answers = query_monitor(&monitor.socket, LONG).await.unwrap();
    assert!(answers.status.is_ok() && answers.vcpus.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_monitor_that_serves_another_client_is_busy() {
    // Recorded in qmp-two-clients.txt: the connection succeeds, but no greeting arrives.
    let monitor = monitor("", Vec::new());
    let error = query_monitor(&monitor.socket, BORROW).await.unwrap_err();
    assert!(matches!(error, QmpError::Busy { .. }), "{error}");
    assert!(error.to_string().contains("200 ms"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_qemu_that_hangs_half_way_times_out_and_its_earlier_answers_count() {
    let mut script = recorded_101();
    script[3] = String::new();
    script.truncate(4);
    let monitor = monitor(&greeting(), script);
    let answers = query_monitor(&monitor.socket, BORROW).await.unwrap();
    assert!(answers.status.is_ok() && answers.guest_stats.is_ok());
    assert_eq!(answers.balloon, Err("no answer in time".to_owned()));
    assert_eq!(answers.vcpus, Err("no answer in time".to_owned()));
    assert!(answers.are_cut_off());
    assert_eq!(monitor.asked.await.unwrap().len(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_connection_stays_open_until_its_late_answer_has_come() {
    // While a blocking task runs, only the test advances the virtual time.
    let (_running, ended) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || ended.recv_timeout(LONG));
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("101.qmp");
    let listener = UnixListener::bind(&socket).unwrap();
    let exchange = tokio::spawn(async move { query_monitor(&socket, BORROW).await });
    let (reading, mut writing) = listener.accept().await.unwrap().0.into_split();
    let mut requests = BufReader::new(reading).lines();
    writing.write_all(greeting().as_bytes()).await.unwrap();
    requests.next_line().await.unwrap().unwrap();
    tokio::time::advance(2 * BORROW).await;
    assert!(matches!(exchange.await.unwrap(), Err(QmpError::Busy { .. })));

    for line in [r#"{"event": "RESUME"}"#, r#"{"return": {}, "id": 1}"#] {
        tokio::task::yield_now().await;
        let sent = writing.write_all(format!("{line}\r\n").as_bytes()).await;
        sent.expect("the client still listens");
    }
    assert_eq!(requests.next_line().await.unwrap(), None);
}

/// Serves the recorded answers to one client after the other, and lets `delay` of virtual time pass before each line.
/// Returns the length of each connection.
async fn serve_slowly(listener: UnixListener, delay: Duration) -> Vec<Duration> {
    let mut script = VecDeque::from(recorded_101());
    let negotiated = script.pop_front().unwrap();
    let mut lengths = Vec::new();
    while !script.is_empty() {
        let (reading, mut writing) = listener.accept().await.unwrap().0.into_split();
        let began = tokio::time::Instant::now();
        script.push_front(negotiated.clone());
        tokio::time::advance(delay).await;
        writing.write_all(greeting().as_bytes()).await.unwrap();
        let mut lines = BufReader::new(reading).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            let id = serde_json::from_str::<Value>(&line).unwrap()["id"].to_string();
            let answer = script.pop_front().unwrap().replace(r#""{ID}""#, &id);
            tokio::time::advance(delay).await;
            writing.write_all(answer.as_bytes()).await.ok();
        }
        lengths.push(began.elapsed());
    }
    lengths
}

#[tokio::test(start_paused = true)]
async fn a_slow_qemu_answers_all_queries_and_no_connection_exceeds_the_limit() {
    // While a blocking task runs, only the monitor advances the virtual time.
    let (_running, ended) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || ended.recv_timeout(LONG));
    for (delay_ms, connections) in [(1, 1), (45, 5)] {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("101.qmp");
        let listener = UnixListener::bind(&socket).unwrap();
        let served = tokio::spawn(serve_slowly(listener, Duration::from_millis(delay_ms)));
        let answers = query_monitor(&socket, BORROW).await.unwrap();
        assert!(answers.memory.is_ok() && answers.vcpus.is_ok(), "{answers:?}");
        let lengths = served.await.unwrap();
        assert_eq!(lengths.len(), connections);
        assert!(lengths.iter().all(|length| *length < BORROW), "{lengths:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_visit_that_ran_out_of_time_twice_gets_a_second() {
    // The time that QEMU needs, whether it then answers, and the limits of the exchanges.
    for (needs_ms, answers, expected) in [
        (5, true, vec![BORROW]),
        (5, false, vec![BORROW]),
        (600, true, vec![BORROW, BORROW, LONG_BORROW]),
        (60_000, false, vec![BORROW, BORROW, LONG_BORROW]),
    ] {
        let limits = std::cell::RefCell::new(Vec::new());
        let exchange = |limit| {
            limits.borrow_mut().push(limit);
            let work = tokio::time::sleep(Duration::from_millis(needs_ms));
            async move { tokio::time::timeout(limit, work).await.is_ok() && answers }
        };
        assert_eq!(until_whole(exchange, |answered| *answered).await, answers);
        assert_eq!(limits.into_inner(), expected, "{needs_ms} ms");
    }
}

#[tokio::test]
async fn a_qemu_that_goes_away_half_way_leaves_its_first_answers() {
    let mut script = recorded_101();
    script.truncate(2);
    let monitor = monitor(&greeting(), script);
    let answers = query_monitor(&monitor.socket, LONG).await.unwrap();
    assert!(answers.status.is_ok());
    assert!(answers.guest_stats.is_err() && answers.vcpus.is_err());
    assert!(answers.are_cut_off() && answers.failure().is_some());
}

#[tokio::test]
async fn a_socket_that_is_missing_or_has_no_listener_is_unreachable() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("101.qmp");
    let missing = query_monitor(&socket, LONG).await.unwrap_err();
    assert!(matches!(missing, QmpError::Unreachable { .. }), "{missing}");
    // The socket never listens: a process that another test starts would keep a closed listener open for a moment.
    let bound = tokio::net::UnixSocket::new_stream().unwrap();
    bound.bind(&socket).unwrap();
    let refused = query_monitor(&socket, LONG).await.unwrap_err();
    assert!(matches!(refused, QmpError::Unreachable { .. }), "{refused}");
    assert!(refused.to_string().contains("101.qmp"), "{refused}");
}

#[tokio::test]
async fn hostile_talk_is_an_error_and_nothing_worse() {
    let endless = "x".repeat(2 << 20);
    let deep = format!("{}\n", "[".repeat(100_000));
    let hostile = ["{}\n", "nonsense\n", "\u{1b}[2J\n", "{\"QMP\": 1", "", &endless, &deep];
    for greeting in hostile {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("101.qmp");
        let listener = UnixListener::bind(&socket).unwrap();
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            // The client may close the connection before it has read the whole text.
            let _ = stream.write_all(greeting.as_bytes()).await;
        };
        let (result, ()) = tokio::join!(query_monitor(&socket, LONG), serve);
        let error = result.unwrap_err();
        assert!(matches!(error, QmpError::Protocol { .. }), "{error}");
        assert!(!error.to_string().contains(char::is_control), "{error}");
    }
}

#[tokio::test]
async fn answers_of_the_wrong_shape_are_errors_each_for_itself() {
    let mut script = recorded_101();
    script[1] = answer(&json!({"return": {"status": 7, "running": "yes"}}));
    script[2] = answer(&json!({"return": {"stats": {"stat-total-memory": -1}, "last-update": 1}}));
    script[6] = answer(&json!({"return": [{"cpu-index": 0}]}));
    let monitor = monitor(&greeting(), script);
    let answers = query_monitor(&monitor.socket, LONG).await.unwrap();
    assert!(answers.status.is_err() && answers.guest_stats.is_err());
    assert!(answers.vcpus.is_err());
    assert!(answers.balloon.is_ok() && answers.memory.is_ok());
}

#[tokio::test]
async fn an_answer_to_another_question_ends_the_visit() {
    let mut script = recorded_101();
    script[2] = "{\"return\": {}, \"id\": \"pve\"}\n".to_owned();
    let monitor = monitor(&greeting(), script);
    let answers = query_monitor(&monitor.socket, LONG).await.unwrap();
    assert!(answers.status.is_ok() && answers.guest_stats.is_err() && answers.balloon.is_err());
}

#[tokio::test]
async fn disk_reads_are_the_sum_of_all_disks_and_their_failure_keeps_the_other_answers() {
    let ask = async |body: Value| {
        let mut script = recorded_101();
        script.push(answer(&body));
        let questions = Questions { disk_reads: true, ..Questions::SIZES };
        let monitor = monitor(&greeting(), script);
        query_monitor_for(questions, &monitor.socket, LONG).await.unwrap()
    };
    // `parent` is the file below the disk, whose counters must not be added.
    let disk = |bytes: u64| json!({"stats": {"rd_bytes": bytes, "rd_operations": 2}, "parent": {"stats": {"rd_bytes": 7}}});
    let answers = ask(json!({"return": [disk(512), disk(4096)]})).await;
    assert_eq!((&answers.disk_reads, answers.failure()), (&Some(Ok(4608)), None));

    let answers = ask(json!({"error": {"class": "GenericError", "desc": "no disks"}})).await;
    let failure = answers.failure().unwrap();
    assert!(failure.starts_with("query-blockstats") && failure.ends_with("no disks"), "{failure}");
    assert!(answers.guest_stats.is_ok() && answers.memory.is_ok());
}

/// The recorded statistics, as if the guest had sent them `seconds` ago.
fn statistics_of_age(seconds: i64) -> Value {
    let mut line: Value = serde_json::from_str(&recorded_101()[2]).unwrap();
    line["return"]["last-update"] =
        json!(vm_autoscale_host::clock::now().as_millis() / 1000 - seconds);
    line
}

#[tokio::test]
async fn a_guest_at_rest_is_asked_for_its_sizes_only_if_its_total_changes_or_it_falls_silent() {
    let first = monitor(&greeting(), recorded_101());
    let mut questions = Questions {
        memory: Some(MemorySize { base: Mib(1024), plugged: Mib(1024), virtio_mem: None }),
        ..Questions::default()
    };
    let whole = query_monitor_for(questions, &first.socket, LONG).await.unwrap();
    questions.at_rest = whole.at_rest();
    let all = &["qom-get", "query-status", "query-balloon"][..];
    for (total, age, asked) in [(None, 1, &all[..1]), (Some(1 << 30), 1, all), (None, 60, all)] {
        let mut script = recorded_101();
        script.swap(1, 2);
        let mut line = statistics_of_age(age);
        if let Some(total) = total {
            line["return"]["stats"]["stat-total-memory"] = json!(total);
        }
        script[1] = answer(&line);
        let monitor = monitor(&greeting(), script);
        let answers = query_monitor_for(questions, &monitor.socket, LONG).await.unwrap();
        assert_eq!(monitor.asked.await.unwrap()[1..], *asked);
        assert_eq!(answers.repeats_sizes, asked != all);
        assert_eq!((answers.allocated(), &answers.status), (whole.allocated(), &whole.status));
    }
}

/// The answers to a fetch from a guest at rest, whose statistics have changed at each of the `reads` for which that is true.
async fn fetch(reads: &[bool], last_fetch: Option<LastFetch>) -> (Answers, Vec<String>) {
    let first = monitor(&greeting(), recorded_101());
    let whole = query_monitor(&first.socket, LONG).await.unwrap();
    let questions = Questions {
        polling: Polling::Fetch,
        at_rest: whole.at_rest(),
        last_fetch,
        ..Questions::default()
    };
    let mut new = statistics_of_age(0);
    let old = answer(&new);
    new["return"]["stats"]["stat-available-memory"] = json!(1 << 20);
    let done = answer(&json!({"return": {}}));
    let mut script = vec![done.clone(), old.clone(), done.clone(), done];
    if last_fetch.is_some() {
        script.remove(1);
    }
    for is_new in reads {
        script.push(if *is_new { answer(&new) } else { old.clone() });
    }
    let monitor = monitor(&greeting(), script);
    let answers = query_monitor_for(questions, &monitor.socket, LONG).await;
    (answers.unwrap(), monitor.asked.await.unwrap())
}

#[tokio::test]
async fn a_fetch_reads_until_the_statistics_change() {
    let (answers, asked) = fetch(&[true], None).await;
    assert_eq!(asked[1..], ["qom-get", "qom-set", "qom-set", "qom-get"]);
    let stats = answers.guest_stats.unwrap().unwrap();
    assert_eq!(stats.available, Some(Mib(1)));
    assert!(stats.fetched.is_some());

    let last = LastFetch { began: Instant::now(), digest: stats.digest };
    let (answers, asked) = fetch(&[false], Some(last)).await;
    assert_eq!(asked[1..], ["qom-set", "qom-set", "qom-get"]);
    assert!(answers.guest_stats.unwrap().unwrap().fetched.is_some());

    let (answers, asked) = fetch(&[false; 3], None).await;
    assert!((5..=7).contains(&asked.len()), "{asked:?}");
    assert_eq!(answers.guest_stats.unwrap().unwrap().fetched, None);
}

#[tokio::test]
async fn a_fetch_that_times_out_still_switches_the_polling_on() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("101.qmp");
    let listener = UnixListener::bind(&socket).unwrap();
    let (timed_out, goes_on) = tokio::sync::oneshot::channel();
    let qemu = tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let (reading, mut writing) = stream.into_split();
        writing.write_all(greeting().as_bytes()).await.unwrap();
        let mut lines = BufReader::new(reading).lines();
        let mut goes_on = Some(goes_on);
        let mut intervals = Vec::new();
        while let Some(line) = lines.next_line().await.unwrap() {
            let command: Value = serde_json::from_str(&line).unwrap();
            if command["execute"] == "qom-set" {
                if let Some(goes_on) = goes_on.take() {
                    tokio::time::pause();
                    goes_on.await.unwrap();
                }
                intervals.push(command["arguments"]["value"].clone());
            }
            // QEMU drops the rest of its input if an answer finds the connection closed.
            let reply = json!({"return": {"last-update": 0}, "id": command["id"]});
            writing.write_all(format!("{reply}\n").as_bytes()).await.unwrap();
        }
        intervals
    });
    let questions = Questions { polling: Polling::Fetch, ..Questions::default() };
    let answers = query_monitor_for(questions, &socket, LONG).await.unwrap();
    assert!(answers.is_memory_cut_off());
    tokio::time::resume();
    timed_out.send(()).unwrap();
    assert_eq!(qemu.await.unwrap(), [0, 2]);
}
