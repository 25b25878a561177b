//! Notifications with many channels, many events and restarts.

use std::time::Duration;

use vm_autoscale_notify::{
    ChannelSettings, Heartbeat, Http, Kind, Notifier, Secret, SecretSource, Settings,
};

use super::fixture::hook;
use super::servers::Server;
use super::{around, eventually, only, refused, send_through};

fn through(url: &str) -> ChannelSettings {
    ChannelSettings::new(Kind::Webhook(hook(url)))
}

/// The messages that a server got.
fn messages(server: &Server) -> Vec<serde_json::Value> {
    let bodies =
        server.record().into_iter().map(|request| request["body"].as_str().unwrap().to_owned());
    bodies.map(|body| serde_json::from_str(&body).unwrap()).collect()
}

#[tokio::test]
#[ignore = "needs python3"]
async fn ten_thousand_events_become_one_digest() {
    let server = Server::http();
    let spool = tempfile::tempdir().unwrap();
    let settings =
        Settings { gather: super::PATIENCE, ..only(Kind::Webhook(hook(&server.url("ok")))) };
    let notifier = Notifier::start(&settings, spool.path(), around());
    for n in 0..10_000 {
        notifier.notify(&refused(100 + n, "web", "no"));
    }
    notifier.stop(super::PATIENCE).await;
    let digest = &messages(&server)[..];
    assert_eq!(digest.len(), 1);
    assert_eq!(digest[0]["subject"], "[pve1] 10000 events: 10000 warnings");
    assert_eq!(digest[0]["events"].as_array().unwrap().len(), 500);
    assert_eq!(digest[0]["dropped"]["warning"], 9_500);
    let left = std::fs::read_dir(spool.path()).unwrap().count();
    assert_eq!(left, 0, "nothing is left in the spool");
}

#[tokio::test]
#[ignore = "needs python3"]
async fn a_failing_channel_is_reported_through_the_others_once() {
    let (good, bad) = (Server::http(), Server::http());
    let spool = tempfile::tempdir().unwrap();
    let mut settings = only(Kind::Webhook(hook(&bad.url("status/401"))));
    settings.channels.insert("other".to_owned(), through(&good.url("ok")));
    // The other channel subscribes only to errors, and still gets the report.
    for channel in settings.channels.values_mut() {
        channel.route.events = ["config_rejected", "refused"].map(topic).into();
    }
    let notifier = Notifier::start(&settings, spool.path(), around());
    notifier.notify(&refused(101, "web", "no"));
    eventually("the failure is reported", || messages(&good).len() == 2).await;
    let subjects: Vec<String> =
        messages(&good).iter().map(|message| message["subject"].to_string()).collect();
    let report =
        subjects.iter().find(|subject| subject.contains("notification channel x")).unwrap();
    assert!(report.contains("answered 401"), "{report}");
    // The token is corrected: the channel that got the problem also gets the recovery.
    settings.channels.insert("x".to_owned(), through(&bad.url("ok")));
    notifier.reload(&settings);
    eventually("the end is reported", || messages(&good).len() == 3).await;
    notifier.stop(super::PATIENCE).await;
    let last = messages(&good)[2]["subject"].to_string();
    assert!(last.contains("notification channel x works again"), "{last}");
    assert_eq!(messages(&good).len(), 3);
}

fn topic(word: &str) -> vm_autoscale_notify::Topic {
    serde_json::from_value(word.into()).unwrap()
}

#[tokio::test]
#[ignore = "needs python3"]
async fn a_message_that_could_not_be_sent_before_the_stop_is_sent_after_the_start() {
    let server = Server::http();
    let spool = tempfile::tempdir().unwrap();
    let away = only(Kind::Webhook(hook("http://127.0.0.1:1/ok")));
    send_through(&away, spool.path(), &[refused(101, "web", "no")]).await;
    let back = only(Kind::Webhook(hook(&server.url("ok"))));
    send_through(&back, spool.path(), &[]).await;
    let sent = messages(&server);
    assert_eq!(sent.len(), 1);
    assert_eq!(sent[0]["events"][0]["vm"]["id"], 101);
    send_through(&back, spool.path(), &[]).await;
    assert_eq!(messages(&server).len(), 1, "nothing is sent a second time");
}

#[tokio::test]
#[ignore = "needs python3"]
async fn the_heartbeat_beats_only_while_all_is_well() {
    let server = Server::http();
    let spool = tempfile::tempdir().unwrap();
    let settings = Settings {
        heartbeat: Some(Heartbeat {
            url: SecretSource::Inline(Secret::new(server.url("push/abc?status=up"))),
            every: Duration::from_millis(10),
            http: Http::default(),
        }),
        ..Settings::default()
    };
    let notifier = Notifier::start(&settings, spool.path(), around());
    for beats in 1..=3 {
        notifier.healthy();
        eventually("a heartbeat arrives", || server.record().len() == beats).await;
    }
    notifier.stop(super::PATIENCE).await;
    let first = &server.record()[0];
    assert_eq!(first["method"], "GET");
    assert_eq!(first["path"], "/push/abc?status=up");
    assert_eq!(server.record().len(), 3, "without a word of health there is silence");
}

#[tokio::test]
#[ignore = "needs python3"]
async fn the_end_of_a_heartbeat_failure_is_reported_after_the_reload_that_corrects_the_address() {
    let (chat, uptime) = (Server::http(), Server::http());
    let spool = tempfile::tempdir().unwrap();
    let calling = |url: &str| Settings {
        heartbeat: Some(Heartbeat {
            url: SecretSource::Inline(Secret::new(url)),
            every: Duration::from_millis(10),
            http: Http::default(),
        }),
        gather: Duration::ZERO,
        ..only(Kind::Webhook(hook(&chat.url("ok"))))
    };
    let notifier = Notifier::start(&calling("http://127.0.0.1:9/"), spool.path(), around());
    let has_sent = |event: &str| {
        notifier.healthy();
        messages(&chat).iter().any(|message| message.to_string().contains(event))
    };
    eventually("the failure is reported", || has_sent("degraded")).await;
    notifier.reload(&calling(&uptime.url("ok")));
    eventually("its end is reported", || has_sent("recovered")).await;
    notifier.stop(super::PATIENCE).await;
}
