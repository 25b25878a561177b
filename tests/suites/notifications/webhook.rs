//! Webhooks: the requests, and the handling of unusual responses.

use std::time::Duration;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use vm_autoscale_notify::{
    Http, Kind, NodeContext, Preset, Secret, SecretSource, SendResult, Signature, Webhook,
    test as test_channels,
};

use super::fixture::{TOKEN, hook};
use super::servers::Server;
use super::{answer, answer_within, around, only, refused, send_through};

fn kind(url: &str) -> Kind {
    Kind::Webhook(hook(url))
}

#[tokio::test]
#[ignore = "needs python3"]
async fn a_webhook_gets_its_headers_and_a_signed_body() {
    let server = Server::http();
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("key"), "signing-key\n").unwrap();
    let signature = Signature {
        secret: SecretSource::Credential("key".to_owned()),
        header: "X-Signature-256".to_owned(),
    };
    let settings =
        only(Kind::Webhook(Webhook { signature: Some(signature), ..hook(&server.url("ok")) }));
    let around = NodeContext { credentials: Some(dir.path().to_owned()), ..around() };
    let answers = test_channels(&settings, None, &around).await.unwrap();
    assert_eq!(answers, [("x".to_owned(), SendResult::Delivered)]);
    let request = server.single();
    assert_eq!(request["headers"]["authorization"], TOKEN);
    let body = request["body"].as_str().unwrap();
    let mut mac = Hmac::<Sha256>::new_from_slice(b"signing-key").unwrap();
    mac.update(body.as_bytes());
    let expected: String = mac.finalize().into_bytes().iter().map(|b| format!("{b:02x}")).collect();
    assert_eq!(request["headers"]["x-signature-256"], format!("sha256={expected}"));
    let message: serde_json::Value = serde_json::from_str(body).unwrap();
    assert_eq!(message["severity"], "info");
}

#[tokio::test]
#[ignore = "needs python3"]
async fn the_body_carries_every_figure_of_the_event() {
    let server = Server::http();
    let spool = tempfile::tempdir().unwrap();
    send_through(&only(kind(&server.url("ok"))), spool.path(), &[refused(101, "web", "no")]).await;
    let message: serde_json::Value =
        serde_json::from_str(server.single()["body"].as_str().unwrap()).unwrap();
    let event = &message["events"][0];
    assert_eq!(event["vm"]["id"], 101);
    assert_eq!(event["topic"], "refused");
    assert_eq!(event["change"]["to"]["cpu"], 4.0);
    assert_eq!(event["outcome"]["refused"], "no");
}

#[tokio::test]
#[ignore = "needs python3"]
async fn each_status_says_whether_to_try_again() {
    let server = Server::http();
    let status = |code: u16| {
        let url = server.url(&format!("status/{code}"));
        async move { answer(kind(&url)).await }
    };
    for code in [500, 502, 503, 408] {
        let answer = status(code).await;
        assert!(matches!(&answer, SendResult::Retry { unsure: false, .. }), "{code}: {answer:?}");
    }
    for code in [401, 403, 404, 405, 410] {
        let answer = status(code).await;
        assert!(matches!(&answer, SendResult::Refused { .. }), "{code}: {answer:?}");
    }
    for code in [400, 413, 415, 422] {
        let answer = status(code).await;
        assert!(matches!(&answer, SendResult::Rejected { .. }), "{code}: {answer:?}");
    }
    for code in [200, 201, 204] {
        assert_eq!(status(code).await, SendResult::Delivered, "{code}");
    }
    let SendResult::Retry { why, .. } = status(500).await else {
        panic!("500 is a fault of the moment");
    };
    assert_eq!(why, "answered 500 Internal Server Error: because of the test");
}

#[tokio::test]
#[ignore = "needs python3"]
async fn a_server_that_is_asked_too_much_says_when_to_come_back() {
    let server = Server::http();
    let answer = answer(kind(&server.url("retry-after/429/7"))).await;
    let expected = SendResult::Retry {
        why: "answered 429 Too Many Requests: slow down".to_owned(),
        after: Some(Duration::from_secs(7)),
        unsure: false,
    };
    assert_eq!(answer, expected);
}

#[tokio::test]
#[ignore = "needs python3"]
async fn a_redirect_is_not_followed_and_its_host_gets_no_secret() {
    let (server, thief) = (Server::http(), Server::http());
    let to = format!("127.0.0.1:{}", thief.port);
    let answer = answer(kind(&server.url(&format!("redirect/{to}")))).await;
    let SendResult::Refused { why } = answer else {
        panic!("{answer:?}");
    };
    assert!(
        why.contains(&format!("redirects to http://{to};")) && !why.contains("stolen"),
        "{why}"
    );
    assert_eq!(server.record().len(), 1);
    assert_eq!(thief.record().len(), 0);
}

#[tokio::test]
#[ignore = "needs python3"]
async fn slow_and_half_answers_end_in_time_and_leave_it_open_whether_it_arrived() {
    let server = Server::http();
    let limit = Duration::from_secs(1);
    let silent = answer_within(kind(&server.url("silent")), limit).await;
    let expected = SendResult::Retry {
        why: "gave no answer within 1.0 s".to_owned(),
        after: None,
        unsure: true,
    };
    assert_eq!(silent, expected);
    let half = answer(kind(&server.url("half"))).await;
    assert!(matches!(&half, SendResult::Retry { unsure: true, .. }), "{half:?}");
}

#[tokio::test]
#[ignore = "needs python3"]
async fn a_megabyte_of_rubbish_as_the_answer_becomes_one_clean_line_without_the_secret() {
    let server = Server::http();
    let answer = answer(kind(&server.url("megabyte"))).await;
    let why = answer.failure_text().unwrap();
    assert!(why.chars().count() < 300, "{} characters", why.chars().count());
    assert!(!why.contains(char::is_control) && !why.contains("s3cret"), "{why}");
    assert!(why.contains("<redacted>"), "{why}");
}

#[tokio::test]
#[ignore = "needs python3"]
async fn an_error_that_quotes_the_address_shows_neither_path_nor_query() {
    let server = Server::http();
    let answer = answer(kind(&server.url("quotes/T0/s3c?key=r3t"))).await;
    let why = answer.failure_text().unwrap();
    assert!(why.ends_with("Cannot POST <redacted>?<redacted>"), "{why}");
}

#[tokio::test]
#[ignore = "needs python3"]
async fn the_configured_proxy_is_used() {
    let proxy = Server::http();
    let through = Webhook {
        http: Http { proxy: Some(proxy.url("").parse().unwrap()), ..Http::default() },
        ..hook("http://hooks.invalid/ok")
    };
    assert_eq!(answer(Kind::Webhook(through)).await, SendResult::Delivered);
    assert_eq!(proxy.single()["path"], "http://hooks.invalid/ok");
}

#[tokio::test]
#[ignore = "needs python3"]
async fn ntfy_gets_its_topic_and_priority() {
    let server = Server::http();
    let mut ntfy = hook(&server.url("ok"));
    let topic = SecretSource::Inline(Secret::new("my-topic"));
    ntfy.fields.insert("topic".to_owned(), topic);
    Preset::named("ntfy").unwrap().fill(&mut ntfy);
    let spool = tempfile::tempdir().unwrap();
    send_through(&only(Kind::Webhook(ntfy)), spool.path(), &[refused(101, "web", "no")]).await;
    let body: serde_json::Value =
        serde_json::from_str(server.single()["body"].as_str().unwrap()).unwrap();
    assert_eq!(body["topic"], "my-topic");
    assert_eq!(body["priority"], 4);
    assert_eq!(
        body["title"],
        "[pve1] VM 101 (web): vCPUs 1 → 4: needs 3.6 cores; refused: no (now 1 core)"
    );
}

#[tokio::test]
#[ignore = "needs python3"]
async fn telegram_gets_the_token_in_the_path_and_the_chat_in_the_body() {
    let server = Server::http();
    let preset = Preset::named("telegram").unwrap();
    let path = preset.url.unwrap().strip_prefix("https://api.telegram.org");
    let mut telegram = hook(&format!("{}{}", server.url("ok"), path.unwrap()));
    for (name, value) in [("token", "123:abc"), ("chat_id", "-100")] {
        let value = SecretSource::Inline(Secret::new(value));
        telegram.fields.insert(name.to_owned(), value);
    }
    preset.fill(&mut telegram);
    assert_eq!(answer(Kind::Webhook(telegram)).await, SendResult::Delivered);
    let request = server.single();
    assert_eq!(request["path"], "/ok/bot123:abc/sendMessage");
    let body: serde_json::Value = serde_json::from_str(request["body"].as_str().unwrap()).unwrap();
    assert_eq!(body["chat_id"], "-100");
}
