//! Gotify, its documented API field by field, and a server that answers awkwardly.

use serde_json::json;
use vm_autoscale_notify::{
    Address, Gotify, Http, Kind, Notifier, Secret, SecretSource, SendResult, Settings,
};

use super::servers::Server;
use super::{answer, around, eventually, only, refused, send_through};

const TOKEN: &str = "AbCdEf123456-token";

fn gotify(url: &str, token: &str) -> Kind {
    Kind::Gotify(Gotify {
        url: url.parse::<Address>().unwrap(),
        token: SecretSource::Inline(Secret::new(token)),
        priority: None,
        headers: std::collections::BTreeMap::new(),
        http: Http::default(),
    })
}

fn settings(server: &Server, path: &str) -> Settings {
    only(gotify(&server.url(path), TOKEN))
}

#[tokio::test]
#[ignore = "needs python3"]
async fn gotify_gets_the_documented_message_field_by_field() {
    let server = Server::http();
    let spool = tempfile::tempdir().unwrap();
    let event = refused(101, "web", "the guest said no");
    send_through(&settings(&server, "gotify"), spool.path(), &[event]).await;
    let request = server.single();
    assert_eq!(request["method"], "POST");
    assert_eq!(request["path"], "/gotify/message");
    assert_eq!(request["headers"]["x-gotify-key"], TOKEN);
    assert_eq!(request["headers"]["content-type"], "application/json");
    let body: serde_json::Value = serde_json::from_str(request["body"].as_str().unwrap()).unwrap();
    let mut keys: Vec<&String> = body.as_object().unwrap().keys().collect();
    keys.sort();
    assert_eq!(keys, ["extras", "message", "priority", "title"]);
    assert_eq!(
        body["title"],
        "[pve1] VM 101 (web): vCPUs 1 → 4: needs 3.6 cores; refused: the guest said no (now 1 core)"
    );
    assert_eq!(body["priority"], 5);
    let display = &body["extras"]["client::display"];
    assert_eq!(*display, json!({"contentType": "text/plain"}));
    let text = body["message"].as_str().unwrap();
    assert!(text.contains("`vm-autoscale doctor 101` shows what blocks the change"), "{text}");
}

#[tokio::test]
#[ignore = "needs python3"]
async fn gotify_gets_the_priority_and_the_headers_that_are_written() {
    let server = Server::http();
    let mut kind = gotify(&server.url("gotify"), TOKEN);
    if let Kind::Gotify(gotify) = &mut kind {
        let key = SecretSource::Inline(Secret::new("proxy-key"));
        gotify.headers.insert("X-Proxy-Key".to_owned(), key);
        gotify.priority = Some(8);
    }
    assert_eq!(answer(kind).await, SendResult::Delivered);
    let request = server.single();
    assert_eq!(request["headers"]["x-proxy-key"], "proxy-key");
    let body: serde_json::Value = serde_json::from_str(request["body"].as_str().unwrap()).unwrap();
    assert_eq!(body["priority"], 8);
}

#[tokio::test]
#[ignore = "needs python3"]
async fn a_wrong_token_is_answered_in_the_servers_words_and_not_in_the_log() {
    let server = Server::http();
    let SendResult::Refused { why } = answer(gotify(&server.url("gotify"), "wrong-token-1")).await
    else {
        panic!("a wrong token needs an admin");
    };
    assert!(why.starts_with("answered 401 Unauthorized"), "{why}");
    assert!(why.contains("valid access token") && !why.contains("wrong-token-1"), "{why}");
}

#[tokio::test]
#[ignore = "needs python3"]
async fn a_server_that_answers_with_success_but_is_no_gotify_is_noticed() {
    let server = Server::http();
    let answer = answer(gotify(&server.url("login-page"), TOKEN)).await;
    let SendResult::Refused { why } = answer else {
        panic!("{answer:?}");
    };
    assert!(why.contains("http://127.0.0.1:") && why.contains("not like a Gotify server"), "{why}");
}

#[tokio::test]
#[ignore = "needs python3"]
async fn an_answer_that_breaks_off_leaves_it_open_whether_the_message_arrived() {
    let server = Server::http();
    let half = answer(gotify(&server.url("half-body"), TOKEN)).await;
    assert!(matches!(&half, SendResult::Retry { unsure: true, .. }), "{half:?}");
}

#[tokio::test]
async fn a_server_that_is_not_there_has_got_nothing() {
    let answer = answer(gotify("http://127.0.0.1:1", TOKEN)).await;
    let SendResult::Retry { why, unsure: false, .. } = answer else {
        panic!("{answer:?}");
    };
    assert!(why.contains("Connection refused"), "{why}");
    assert!(!why.contains("/message"), "{why}");
}

#[tokio::test]
#[ignore = "needs python3"]
async fn events_for_an_unreachable_server_arrive_after_its_address_is_corrected() {
    let server = Server::http();
    let spool = tempfile::tempdir().unwrap();
    let away = only(gotify("http://127.0.0.1:1", TOKEN));
    let notifier = Notifier::start(&away, spool.path(), around());
    for id in 101..106 {
        notifier.notify(&refused(id, "web", "no"));
    }
    notifier.reload(&settings(&server, "gotify"));
    let has_arrived = |id: u32| {
        let mut requests = server.record().into_iter();
        requests.any(|request| request["body"].to_string().contains(&format!("VM {id}")))
    };
    eventually("all events arrive", || (101..106).all(has_arrived)).await;
    notifier.stop(super::PATIENCE).await;
}
