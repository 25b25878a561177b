//! Presets: webhooks for push services, from the documentation of each service.
//!
//! A preset sets the keys that the admin did not set.

use super::webhook::Webhook;
use vm_autoscale_config::Choice;

/// A webhook for one service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Preset {
    /// The name in the configuration.
    pub name: &'static str,
    /// The keys under `fields` that the body needs.
    pub fields: &'static [&'static str],
    /// The default of `url`; `None` if the service gives each user an address.
    pub url: Option<&'static str>,
    parameter: Option<(&'static str, &'static str)>,
    body: &'static str,
    max_text: Option<usize>,
}

const PRESETS: [Preset; 6] = [NTFY, SLACK, DISCORD, TEAMS, TELEGRAM, PUSHOVER];

/// ntfy, "publish as JSON" (<https://docs.ntfy.sh/publish/#publish-as-json>). Messages over 4,096 bytes become
/// attachments there.
const NTFY: Preset = Preset {
    name: "ntfy",
    fields: &["topic"],
    url: Some("https://ntfy.sh/"),
    parameter: None,
    body: r#"{"topic": {{ fields.topic }}, "title": {{ subject }}, "message": {{ text }},
 "priority": {{ {"info": 2, "notice": 3, "warning": 4, "error": 5}[severity] }}, "tags": ["vm-autoscale", {{ severity }}]}"#,
    max_text: Some(1_300),
};

/// Slack's incoming webhooks, which Mattermost and Rocket.Chat also support
/// (<https://docs.slack.dev/messaging/formatting-message-text>): `&`, `<` and `>` start mentions such as `<!channel>`
/// and must be escaped.
const SLACK: Preset = Preset {
    name: "slack",
    fields: &[],
    url: None,
    parameter: None,
    body: r#"{"text": {{ (subject ~ "\n\n" ~ text)|replace("&", "&amp;")|replace("<", "&lt;")|replace(">", "&gt;") }}}"#,
    max_text: Some(4_000),
};

/// Discord, "execute webhook" (<https://docs.discord.com/developers/resources/webhook#execute-webhook>): at most 2,000
/// characters with the subject. Names of VMs can neither mention people nor become links. Without `wait`, Discord reports
/// no error for a message that it does not save.
const DISCORD: Preset = Preset {
    name: "discord",
    fields: &[],
    url: None,
    parameter: Some(("wait", "true")),
    body: r#"{"content": {{ (subject ~ "\n\n" ~ text)|replace("](", "] (") }}, "allowed_mentions": {"parse": []}}"#,
    max_text: Some(1_800),
};

/// Microsoft Teams, a workflow that posts an adaptive card (<https://adaptivecards.io/explorer/RichTextBlock.html>). A
/// `RichTextBlock` does not interpret Markdown, unlike a `TextBlock`.
const TEAMS: Preset = Preset {
    name: "teams",
    fields: &[],
    url: None,
    parameter: None,
    body: r#"{"type": "message", "attachments": [{"contentType": "application/vnd.microsoft.card.adaptive",
 "content": {"$schema": "http://adaptivecards.io/schemas/adaptive-card.json", "type": "AdaptiveCard", "version": "1.4",
 "body": [{"type": "RichTextBlock", "inlines": [{"type": "TextRun", "weight": "bolder", "text": {{ subject }}}]},
 {"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": {{ text }}}]}]}}]}"#,
    max_text: Some(20_000),
};

/// Telegram's bot API, `sendMessage` (<https://core.telegram.org/bots/api#sendmessage>): at most 4,096 characters with
/// the subject, and without `parse_mode` the text is plain.
const TELEGRAM: Preset = Preset {
    name: "telegram",
    fields: &["chat_id"],
    url: Some("https://api.telegram.org/bot{{ fields.token }}/sendMessage"),
    parameter: None,
    body: r#"{"chat_id": {{ fields.chat_id }}, "text": {{ subject ~ "\n\n" ~ text }}{% if fields.message_thread_id is defined %}, "message_thread_id": {{ fields.message_thread_id|int }}{% endif %}, "link_preview_options": {"is_disabled": true}}"#,
    max_text: Some(3_900),
};

/// Pushover (<https://pushover.net/api>): at most 1,024 characters of text and 250 of title; priority 1 breaks through
/// quiet hours.
const PUSHOVER: Preset = Preset {
    name: "pushover",
    fields: &["token", "user"],
    url: Some("https://api.pushover.net/1/messages.json"),
    parameter: None,
    body: r#"{"token": {{ fields.token }}, "user": {{ fields.user }}, "title": {{ subject }}, "message": {{ text }},
 "priority": {{ {"info": -1, "notice": 0, "warning": 0, "error": 1}[severity] }}}"#,
    max_text: Some(1_024),
};

impl Preset {
    pub fn named(name: &str) -> Option<&'static Self> {
        PRESETS.iter().find(|preset| preset.name == name)
    }

    /// Sets the keys that `webhook` does not have.
    pub fn fill(&self, webhook: &mut Webhook) {
        webhook.body.get_or_insert_with(|| self.body.to_owned());
        webhook.parameter = self.parameter;
        webhook.max_text = webhook.max_text.or(self.max_text);
    }
}

impl Choice for Preset {
    fn words() -> Vec<(&'static str, Self)> {
        PRESETS.map(|preset| (preset.name, preset)).to_vec()
    }
}

#[cfg(test)]
mod tests;
