//! The channel types, and one attempt to send a message with its possible answers.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;
use tokio::time::timeout;

use super::command::Command;
use super::gotify::Gotify;
use super::message::Message;
use super::pve::Pve;
use super::settings::ChannelSettings;
use super::smtp::Smtp;
use super::webhook::Webhook;
use vm_autoscale_config::Section;
use vm_autoscale_model::{NodeName, span};

/// The directory in which systemd keeps the credentials while the service runs (systemd.exec(5), "Credentials").
const SERVICE_CREDENTIALS: &str = "run/credentials/vm-autoscale.service";

/// The result of one attempt. Every `why` follows the channel's name and a colon, and has no secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, schemars::JsonSchema)]
#[serde(tag = "answer", rename_all = "lowercase")]
#[schemars(rename = "Answer")]
pub enum SendResult {
    /// The server has accepted the message.
    Delivered,
    /// A later attempt may succeed.
    Retry {
        why: String,
        /// The wait that the server requests.
        #[serde(serialize_with = "vm_autoscale_model::seconds::optional::serialize")]
        #[schemars(with = "Option<vm_autoscale_model::schema::Seconds>")]
        after: Option<Duration>,
        /// Whether the message may have arrived nevertheless.
        unsure: bool,
    },
    /// Attempts fail until an admin corrects the settings: a wrong token, a wrong address.
    Refused { why: String },
    /// The server rejects the message. The message or the settings can be at fault.
    Rejected { why: String },
}

impl SendResult {
    pub(super) fn retry(why: impl Into<String>, unsure: bool) -> Self {
        Self::Retry { why: why.into(), after: None, unsure }
    }

    pub(super) fn refused(why: impl Into<String>) -> Self {
        Self::Refused { why: why.into() }
    }

    /// The failure; `None` after a delivery.
    pub fn failure_text(&self) -> Option<&str> {
        match self {
            Self::Delivered => None,
            Self::Retry { why, .. } | Self::Refused { why } | Self::Rejected { why } => Some(why),
        }
    }
}

/// The node that sends the messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeContext {
    pub node: NodeName,
    /// The root directory for programs: `/`, except for tests, the demo and a rescue system.
    pub root: PathBuf,
    /// The directory with the credentials of the service, if the service has any.
    pub credentials: Option<PathBuf>,
}

impl NodeContext {
    /// The node `node` with the system under `root`, and the credentials of this process. A process without
    /// credentials, such as `notify-test`, uses those of the running service.
    pub fn new(node: NodeName, root: &Path) -> Self {
        let own = std::env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from);
        let of_service = || Some(root.join(SERVICE_CREDENTIALS)).filter(|dir| dir.is_dir());
        Self { node, root: root.to_owned(), credentials: own.or_else(of_service) }
    }
}

/// The context of one attempt.
pub(super) struct Attempt<'a> {
    pub(super) node: &'a NodeContext,
    /// The recipients that have accepted the message. The attempt skips them and adds new ones.
    pub(super) accepted: &'a mut Vec<String>,
}

/// The settings of each channel type. A connection and its secrets exist for one attempt only, so that an old
/// connection or a replaced token cannot block a message that is sent once a day.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
#[derive(strum::EnumDiscriminants)]
#[strum_discriminants(name(Type), vis(pub(super)), strum(serialize_all = "lowercase"))]
#[strum_discriminants(derive(strum::IntoStaticStr, strum::VariantArray))]
pub enum Kind {
    Gotify(Gotify),
    /// E-mail.
    Smtp(Smtp),
    /// Any HTTP service, also the services of [`super::preset::Preset`].
    Webhook(Webhook),
    /// Proxmox VE's own notification system.
    Pve(Pve),
    /// A program of the admin.
    Command(Command),
}

impl Kind {
    /// Reads the keys of this channel type and reports their faults; `None` if a required key is missing or faulty.
    pub(super) fn read(channel_type: Type, section: &mut Section<'_>) -> Option<Self> {
        match channel_type {
            Type::Gotify => Gotify::read(section).map(Self::Gotify),
            Type::Smtp => Some(Self::Smtp(Smtp::read(section))),
            Type::Webhook => Webhook::read(section).map(Self::Webhook),
            Type::Pve => Some(Self::Pve(Pve::read(section))),
            Type::Command => Command::read(section).map(Self::Command),
        }
    }
}

impl ChannelSettings {
    /// Makes one attempt within its time limit.
    pub(super) async fn send(&self, message: &Message, attempt: Attempt<'_>) -> SendResult {
        let limit = self.timeout;
        let sent = match &self.kind {
            Kind::Gotify(gotify) => with_timeout(limit, gotify.send(message, attempt.node)).await,
            Kind::Webhook(webhook) => {
                with_timeout(limit, webhook.send(message, attempt.node)).await
            }
            Kind::Smtp(smtp) => with_timeout(limit, smtp.send(message, attempt, limit)).await,
            // These channels stop their program at the limit, which takes a moment.
            Kind::Pve(pve) => pve.send(message, attempt.node, limit).await,
            Kind::Command(command) => command.send(message, limit).await,
        };
        sent.err().unwrap_or(SendResult::Delivered)
    }
}

async fn with_timeout(
    limit: Duration,
    sending: impl Future<Output = Result<(), SendResult>>,
) -> Result<(), SendResult> {
    let late = |_| SendResult::retry(format!("gave no answer within {}", span(limit)), true);
    timeout(limit, sending).await.map_err(late)?
}
