//! The request of each preset, for an event of a VM with a malicious name.

use std::collections::BTreeMap;

use jiff::tz::TimeZone;

use super::*;
use crate::http::Http;
use crate::message::Message;
use crate::queue::{Batch, Item};
use crate::secret::{Secret, SecretSource};
use crate::settings::Templates;
use crate::testing::{node, refused, shared, vm};
use crate::webhook::{self, HttpMethod};

fn filled(preset: &Preset) -> Webhook {
    let mut hook = Webhook {
        url: SecretSource::Inline(Secret::new("https://example.com/hook")),
        parameter: None,
        method: HttpMethod::Post,
        headers: BTreeMap::new(),
        content_type: "application/json".to_owned(),
        body: None,
        fields: BTreeMap::new(),
        max_text: None,
        signature: None,
        http: Http::default(),
    };
    preset.fill(&mut hook);
    hook
}

fn message(why: &str) -> Message {
    let mut event = refused(101, why);
    event.vm = Some(vm(101, "<!channel> @everyone & \"co\""));
    let item = Item { id: 7, event: shared(event), more: 0, important: true };
    let batch = Batch { items: vec![item], ..Batch::default() };
    Message::compose(&batch, &node(), &TimeZone::UTC, &Templates::default()).unwrap()
}

fn body(preset: &Preset, why: &str) -> serde_json::Value {
    let fields: BTreeMap<String, String> =
        preset.fields.iter().map(|name| ((*name).to_owned(), format!("the {name}"))).collect();
    let body = webhook::body(&filled(preset), &message(why), &fields).unwrap();
    serde_json::from_str(&body).unwrap()
}

#[test]
fn each_service_gets_the_request_that_it_documents() {
    let all: BTreeMap<&str, serde_json::Value> =
        PRESETS.iter().map(|preset| (preset.name, body(preset, "no"))).collect();
    insta::assert_snapshot!("requests", serde_json::to_string_pretty(&all).unwrap());
}

#[test]
fn no_name_of_a_vm_calls_a_whole_channel() {
    let slack = body(Preset::named("slack").unwrap(), "no");
    let text = slack["text"].as_str().unwrap();
    assert!(text.contains("&lt;!channel&gt;") && !text.contains('<'), "{text}");
    let discord = body(Preset::named("discord").unwrap(), "no");
    assert_eq!(discord["allowed_mentions"], serde_json::json!({"parse": []}));
}

#[test]
fn discord_is_asked_to_confirm_the_message_unless_the_address_says_otherwise() {
    let discord = filled(Preset::named("discord").unwrap());
    let query = |given: &str| {
        let url = format!("https://example.com/hook{given}").parse().unwrap();
        discord.with_parameter(url).query().unwrap().to_owned()
    };
    assert_eq!(query(""), "wait=true");
    assert_eq!(query("?thread_id=7"), "thread_id=7&wait=true");
    assert_eq!(query("?wait=false"), "wait=false");
}

#[test]
fn telegram_gets_the_topic_of_a_forum_as_a_number() {
    let telegram = filled(Preset::named("telegram").unwrap());
    let fields = [("chat_id", "-100123"), ("message_thread_id", "42")];
    let fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let body = webhook::body(&telegram, &message("no"), &fields.into()).unwrap();
    let body: serde_json::Value = serde_json::from_str(&body).unwrap();
    assert_eq!(body["chat_id"], "-100123");
    assert_eq!(body["message_thread_id"], 42);
}

#[test]
fn no_text_is_longer_than_its_service_takes() {
    for preset in PRESETS {
        let hook = filled(&preset);
        let mut message = message("no");
        message.text = "ä".repeat(100_000);
        let fields = [("topic", "t"), ("chat_id", "1"), ("token", "t"), ("user", "u")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        let body = webhook::body(&hook, &message, &fields).unwrap();
        let letters = body.chars().filter(|&c| c == 'ä').count();
        assert_eq!(letters, hook.max_text.unwrap() - 1, "{}", preset.name);
    }
}

/// The faults of a webhook with these keys.
fn faults(keys: &str) -> String {
    let text = format!("notify: {{channels: {{a: {{type: webhook, {keys}}}}}}}");
    let read = vm_autoscale_config::read::<crate::Settings>(text.as_bytes(), "c".as_ref());
    read.err().map(|why| why.to_string()).unwrap_or_default()
}

#[test]
#[cfg_attr(not(feature = "tls"), ignore = "needs --features tls")]
fn a_preset_needs_only_what_its_service_gives_the_user() {
    for keys in [
        "preset: telegram, fields: {token: '123:abc', chat_id: -100123}",
        "preset: telegram, fields: {token: {file: /t}, chat_id: '@ops'}",
        "preset: pushover, fields: {token: abc, user: def}",
        "preset: ntfy, fields: {topic: abc}",
        "preset: slack, url: 'https://example.com/hook'",
        "preset: discord, url: 'https://example.com/hook'",
        "preset: teams, url: 'https://example.com/hook'",
    ] {
        assert_eq!(faults(keys), "", "{keys}");
    }
}

#[test]
fn telegram_needs_a_token_unless_the_address_has_it() {
    let why = faults("preset: telegram, fields: {chat_id: 1}");
    assert!(why.ends_with("the preset telegram needs token"), "{why}");
    for url in ["'http://example.com/bot1:a/sendMessage'", "{file: /u}"] {
        let keys = format!("preset: telegram, url: {url}, fields: {{chat_id: 1}}");
        assert_eq!(faults(&keys), "", "{keys}");
    }
}
