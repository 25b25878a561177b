//! Notifications by Gotify, e-mail, webhooks, the notification system of Proxmox VE, and programs of the admin.
//!
//! ```text
//!                 ┌ outbox ─ worker ─ channel: gotify
//! notify(&Event) ─┼ outbox ─ worker ─ channel: smtp      outbox:  the queue and its file
//!   (no wait)     └ outbox ─ worker ─ channel: webhook   worker:  one task for each channel; retries, reports
//!                                                        channel: one attempt, one typed answer
//! ```
//!
//! This module makes no decisions about VMs and does not delay the agent: [`Notifier::notify`] never waits for a
//! channel or the network.

mod channel;
mod command;
mod files;
mod gotify;
mod heartbeat;
mod http;
mod mail;
mod mail_name;
mod message;
mod notifier;
mod outage;
mod outbox;
mod parse;
mod preset;
mod program;
mod pve;
mod queue;
mod secret;
mod settings;
mod smtp;
mod spool;
mod template;
#[cfg(test)]
mod testing;
mod topic;
mod webhook;
mod weekly;
mod wording;
mod worker;

use jiff::tz::TimeZone;

pub use channel::{Kind, NodeContext, SendResult};
pub use command::Command;
pub use gotify::Gotify;
pub use heartbeat::Heartbeat;
pub use http::{Address, Http, NO_TLS};
pub use message::{Message, MessageEvent};
pub use notifier::Notifier;
pub use preset::Preset;
pub use pve::Pve;
pub use secret::{Secret, SecretSource};
pub use settings::{ChannelSettings, Route, Settings, Templates};
pub use smtp::{Login, Smtp, SmtpTls};
pub use template::TemplateError;
pub use vm_autoscale_model::Topic;
pub use webhook::{HttpMethod, Signature, Webhook};
pub use weekly::Weekly;

use channel::Attempt;
use vm_autoscale_host::clock;
use vm_autoscale_model::Event;

/// The name of the heartbeat in `notify-test`. A channel cannot have this name.
pub const HEARTBEAT: &str = "heartbeat";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("there is no notification channel {name:?}; {known}")]
pub struct UnknownChannel {
    name: String,
    known: String,
}

/// Sends a test message through each channel and calls the heartbeat, or tests only the one named `only`. Returns the
/// answers by name.
pub async fn test(
    settings: &Settings,
    only: Option<&str>,
    node: &NodeContext,
) -> Result<Vec<(String, SendResult)>, UnknownChannel> {
    let wanted = |name: &str| only.is_none_or(|only| only == name);
    let mut answers = Vec::new();
    for (name, channel) in settings.channels.iter().filter(|(name, _)| wanted(name)) {
        let zone = TimeZone::system();
        let templates = &channel.templates;
        let message = Message::test(name, &node.node, clock::now(), &zone, templates);
        answers.push((name.clone(), send_once(channel, message, node).await));
    }
    if wanted(HEARTBEAT)
        && let Some(heartbeat) = settings.heartbeat.as_ref()
    {
        answers.push((HEARTBEAT.to_owned(), heartbeat.call(node).await));
    }
    unless_unknown(answers, settings, only)
}

/// Sends `event` at once through each channel whose route accepts it, or through the one named `only`. Returns the
/// answers by name.
pub async fn send_now(
    settings: &Settings,
    only: Option<&str>,
    node: &NodeContext,
    event: &Event,
) -> Result<Vec<(String, SendResult)>, UnknownChannel> {
    let mut answers = Vec::new();
    for (name, channel) in &settings.channels {
        if only.map_or(channel.route.accepts(event), |only| only == name) {
            let zone = TimeZone::system();
            let message = Message::of_event(event, &node.node, &zone, &channel.templates);
            answers.push((name.clone(), send_once(channel, message, node).await));
        }
    }
    unless_unknown(answers, settings, only)
}

async fn send_once(
    channel: &ChannelSettings,
    message: Result<Message, TemplateError>,
    node: &NodeContext,
) -> SendResult {
    match message {
        Ok(message) => {
            let accepted = &mut Vec::new();
            channel.send(&message, Attempt { node, accepted }).await
        }
        Err(error) => error.into(),
    }
}

fn unless_unknown(
    answers: Vec<(String, SendResult)>,
    settings: &Settings,
    only: Option<&str>,
) -> Result<Vec<(String, SendResult)>, UnknownChannel> {
    match only {
        Some(name) if answers.is_empty() => {
            Err(UnknownChannel { name: name.to_owned(), known: channel_list(settings) })
        }
        _ => Ok(answers),
    }
}

fn channel_list(settings: &Settings) -> String {
    if settings.channels.is_empty() {
        "the configuration has no channels: add one under notify.channels".to_owned()
    } else {
        let names: Vec<&str> = settings.channels.keys().map(String::as_str).collect();
        format!("there are: {}", names.join(", "))
    }
}
