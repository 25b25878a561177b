//! Gotify: `POST /message` with an application's token (API reference: <https://gotify.net/api-docs>, `createMessage`).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use reqwest::Url;
use reqwest::header::CONTENT_TYPE;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::channel::{NodeContext, SendResult};
use super::http::{self, Address, Http};
use super::message::Message;
use super::parse::{secret, secrets};
use super::secret::{SecretSource, Secrets};
use vm_autoscale_config::Section;
use vm_autoscale_model::Severity;

/// Gotify knows the priorities 0 to 10 (<https://gotify.net/docs/>, Android: 8 and more wake the phone).
const PRIORITY: RangeInclusive<u32> = 0..=10;

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Gotify {
    /// The server's address, without `/message`.
    pub url: Address,
    /// The token of an application.
    pub token: SecretSource,
    /// The priority of all messages; `None` uses a priority for each severity.
    pub priority: Option<u32>,
    /// Additional headers, for example for a reverse proxy.
    pub headers: BTreeMap<String, SecretSource>,
    pub http: Http,
}

impl Gotify {
    /// Reads the keys of this channel type; `None` if a required key is missing or faulty.
    pub(super) fn read(section: &mut Section<'_>) -> Option<Self> {
        let url = section.required::<Address>("url");
        let token = secret(section, "token");
        if token.is_none() {
            section.fault("token", "expected the token of a Gotify application");
        }
        let priority = section.get_within("priority", PRIORITY);
        let headers = secrets(section, "headers");
        let http = Http::read(section);
        let gotify = Self { url: url?, token: token?, priority, headers, http };
        http::check(section, "url", &gotify.url.0);
        Some(gotify)
    }

    /// Makes one attempt.
    pub(super) async fn send(
        &self,
        message: &Message,
        node: &NodeContext,
    ) -> Result<(), SendResult> {
        let mut secrets = Secrets::new(node);
        let token = secrets.read(&self.token).await?;
        let headers = http::headers(&self.headers, &mut secrets).await?;
        // `client::display` tells the clients to show plain text, not Markdown.
        let body = json!({
            "title": message.subject,
            "message": message.push_text(),
            "priority": self.priority.unwrap_or_else(|| priority(message.severity)),
            "extras": {
                "client::display": { "contentType": "text/plain" },
                "vm-autoscale::message": { "id": message.id, "repeat": message.repeat },
            },
        });
        let request = |client: reqwest::Client, url| {
            let request = client.post(url).headers(headers);
            // The token is in a header, because proxies log addresses.
            let request = request.header("X-Gotify-Key", token);
            request.header(CONTENT_TYPE, "application/json").body(body.to_string())
        };
        let url = endpoint(&self.url.0);
        let answered = http::exchange(&self.http, url, secrets, request).await?;
        // Gotify answers with the stored message. The login page of a proxy would also have the status 200.
        match serde_json::from_str::<MessageIds>(&answered.body) {
            Ok(_) => Ok(()),
            Err(_) if !answered.whole => {
                let why = "closed the connection during its answer";
                Err(SendResult::retry(why, true))
            }
            Err(_) => Err(SendResult::refused(format!(
                "answered {}, but not like a Gotify server; check the address {:?}",
                answered.status, self.url
            ))),
        }
    }
}

/// `/message` below the server's address, which can have a path of a reverse proxy.
fn endpoint(server: &Url) -> Url {
    let mut url = server.clone();
    let path = format!("{}/message", url.path().trim_end_matches('/'));
    url.set_path(&path);
    url
}

/// The priorities that Proxmox VE's own Gotify targets use (`proxmox-notify: endpoints/gotify.rs`).
fn priority(severity: Severity) -> u32 {
    match severity {
        Severity::Info => 1,
        Severity::Notice => 3,
        Severity::Warning => 5,
        Severity::Error => 9,
    }
}

/// The IDs in the answer of a Gotify server.
#[derive(Deserialize)]
struct MessageIds {
    #[serde(rename = "id")]
    _id: i64,
    #[serde(rename = "appid")]
    _application: i64,
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::Settings;
    use vm_autoscale_config as config;

    #[test]
    fn a_server_behind_a_path_keeps_its_path() {
        for (server, expected) in [
            ("https://gotify.lan", "https://gotify.lan/message"),
            ("https://home.lan/gotify/", "https://home.lan/gotify/message"),
            ("http://[::1]:8080/", "http://[::1]:8080/message"),
        ] {
            let url = endpoint(&server.parse().unwrap());
            assert_eq!(url.as_str(), expected);
        }
    }

    #[test]
    fn an_encrypted_channel_needs_a_build_that_can_encrypt() {
        let text = "notify: {channels: {phone: {type: gotify, url: https://gotify.example.com, token: t}}}";
        let read = config::read::<Settings>(text.as_bytes(), Path::new("config.yaml"));
        if cfg!(feature = "tls") {
            assert!(read.is_ok(), "{read:?}")
        } else {
            assert!(read.unwrap_err().to_string().contains(http::NO_TLS))
        }
    }
}
