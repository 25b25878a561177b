//! The notification system of Proxmox VE: `proxmox-mail-forward` gets the message as mail to root and sends it to the
//! targets that the matchers of the GUI select.
//!
//! Proxmox VE has no API call or command for other notifications. A forwarded mail becomes a notification of the type
//! `system-mail` with the severity `unknown`. The exit status of the forwarder is always 0; its errors are in the
//! journal only (`proxmox-notify: src/lib.rs: new_forwarded_mail`; `proxmox-mail-forward: src/main.rs`).

use std::path::{Path, PathBuf};
use std::time::Duration;

use lettre::message::Mailbox;
use serde::Serialize;

use super::channel::{NodeContext, SendResult};
use super::files::access;
use super::message::Message;
use super::{mail, program};
use vm_autoscale_config::Section;
use vm_autoscale_pve::trusted_command;

/// The path of the forwarder since Proxmox VE 9, and the path before (`proxmox-mail-forward: debian/changelog`, 1.0.1).
const PLACES: [&str; 2] = ["usr/libexec/proxmox-mail-forward", "usr/bin/proxmox-mail-forward"];

/// The notification system of Proxmox VE.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Pve {
    /// The path of the forwarder, if it is not one of the usual paths.
    pub program: Option<PathBuf>,
}

impl Pve {
    /// Reads the keys of this channel type.
    pub(super) fn read(section: &mut Section<'_>) -> Self {
        let program = section.get("program");
        Self { program }
    }

    /// Makes one attempt, which ends shortly after `limit`.
    pub(super) async fn send(
        &self,
        message: &Message,
        node: &NodeContext,
        limit: Duration,
    ) -> Result<(), SendResult> {
        let places = match &self.program {
            Some(program) => {
                let path = access(program, |path| trusted_command(path, &[])).await?;
                vec![path.map_err(|why| SendResult::refused(format!("cannot be used: {why}")))?]
            }
            None => PLACES.iter().map(|place| node.root.join(place)).collect(),
        };
        let mut forwarder = None;
        for place in places {
            if access(&place, Path::is_file).await? {
                forwarder = Some(place);
                break;
            }
        }
        let forwarder = forwarder.ok_or_else(|| {
            SendResult::refused(
                "needs proxmox-mail-forward: install the package proxmox-mail-forward, or use another channel type",
            )
        })?;
        let root = mailbox("root", node.node.as_str())?;
        let mail = mail::build(message, &root, std::slice::from_ref(&root))?;
        program::feed(&forwarder, &[], &mail, limit).await
    }
}

fn mailbox(user: &str, node: &str) -> Result<Mailbox, SendResult> {
    let address = lettre::Address::new(user, node)
        .map_err(|error| SendResult::refused(format!("cannot be used: {error}")))?;
    Ok(Mailbox::new(Some("vm-autoscale".to_owned()), address))
}
