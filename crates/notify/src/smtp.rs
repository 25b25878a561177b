//! E-mail by SMTP. Each recipient gets the message in a separate transaction, so that a wrong address does not affect
//! the other recipients. A second attempt skips the recipients that accepted the message.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use lettre::address::{AddressError, Envelope};
use lettre::message::Mailbox;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::extension::ClientId;
use lettre::transport::smtp::{self, AsyncSmtpTransport, AsyncSmtpTransportBuilder as Builder};
use lettre::{Address, AsyncTransport, Tokio1Executor};
use serde::Serialize;

use super::channel::{Attempt, SendResult};
use super::http::{NO_TLS, chain};
use super::mail;
use super::mail_name::mail_name;
use super::message::Message;
use super::parse::secret;
use super::secret::{SecretSource, Secrets};
use vm_autoscale_config::Section;

type Transport = AsyncSmtpTransport<Tokio1Executor>;

const PORT: RangeInclusive<u32> = 1..=65_535;

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Smtp {
    /// The server's name or address. `localhost` is the Postfix of the node.
    pub server: String,
    pub port: u16,
    pub tls: SmtpTls,
    /// Name and password, if the server requires a login.
    pub login: Option<Login>,
    /// The name in `EHLO`; `None` means the node's full name, or the node's address as a literal if there is none.
    pub ehlo: Option<String>,
    /// The sender; `None` means `vm-autoscale` at the name in `EHLO`.
    pub from: Option<String>,
    pub to: Vec<String>,
    /// Additional trusted certificates in PEM.
    pub ca_file: Option<PathBuf>,
}

/// The encryption of an SMTP connection. There is no option "if possible", because an attacker could remove STARTTLS
/// from the greeting and read the password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[derive(strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum SmtpTls {
    /// No encryption. A login is then allowed only if the server is this node.
    None,
    /// STARTTLS, port 587. Without STARTTLS nothing is sent.
    Starttls,
    /// TLS from the first byte, port 465.
    Implicit,
}

impl SmtpTls {
    /// The usual port.
    pub fn port(self) -> u16 {
        match self {
            Self::None => 25,
            Self::Starttls => 587,
            Self::Implicit => 465,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Login {
    pub username: String,
    pub password: SecretSource,
}

impl Smtp {
    /// Reads the keys of this channel type.
    pub(super) fn read(section: &mut Section<'_>) -> Self {
        let server = section.get("server").unwrap_or_else(|| "localhost".to_owned());
        // A mail to the node's own Postfix does not cross the network. Other connections are encrypted by default.
        let usual = if is_loopback(&server) { SmtpTls::None } else { SmtpTls::Starttls };
        let tls = section.get("tls").unwrap_or(usual);
        let port = section.get_within("port", PORT);
        let port = port.and_then(|port| u16::try_from(port).ok());
        let username: Option<String> = section.get("username");
        let password = secret(section, "password");
        match (&username, &password) {
            (Some(_), None) => section.fault("password", "a username needs a password"),
            (None, Some(_)) => section.fault("username", "a password needs a username"),
            _ => {}
        }
        let login = username.zip(password);
        let smtp = Self {
            server,
            port: port.unwrap_or(tls.port()),
            tls,
            login: login.map(|(username, password)| Login { username, password }),
            ehlo: section.get("ehlo"),
            from: section.get("from"),
            to: section.items("to").unwrap_or_default(),
            ca_file: section.get("ca_file"),
        };
        smtp.check(section);
        smtp
    }

    /// Reports settings that contradict each other.
    fn check(&self, section: &Section<'_>) {
        let is_remote = !is_loopback(&self.server);
        let is_address = |text: &String| text.parse::<Mailbox>().is_ok();
        let one_word = |name: &String| name.bytes().all(|byte| byte.is_ascii_graphic());
        let faults = [
            (self.tls != SmtpTls::None && !cfg!(feature = "tls"), "tls", NO_TLS),
            (
                self.login.is_some() && self.tls == SmtpTls::None && is_remote,
                "tls",
                "the password would be sent unencrypted: use tls: starttls or tls: implicit",
            ),
            (
                self.from.as_ref().is_some_and(|from| !is_address(from)),
                "from",
                "expected an address such as pve1@example.com",
            ),
            (
                self.from.is_none() && is_remote,
                "from",
                "a server other than localhost needs a sender such as pve1@example.com",
            ),
            (
                self.ehlo.as_ref().is_some_and(|name| !one_word(name)),
                "ehlo",
                "expected a full name such as pve1.example.com or a literal such as [192.0.2.1]",
            ),
            (self.to.is_empty(), "to", "expected at least one recipient"),
            (!self.to.iter().all(is_address), "to", "expected addresses such as admin@example.com"),
        ];
        for (_, key, message) in faults.into_iter().filter(|(wrong, ..)| *wrong) {
            section.fault(key, message);
        }
    }

    /// Makes one attempt: a transaction for each recipient that has not accepted the message yet.
    pub(super) async fn send(
        &self,
        message: &Message,
        Attempt { node, accepted }: Attempt<'_>,
        limit: Duration,
    ) -> Result<(), SendResult> {
        let name = match &self.ehlo {
            Some(name) => name.clone(),
            None => mail_name(node).await,
        };
        let from = match &self.from {
            Some(from) => mailbox(from)?,
            None => sender(&name)?,
        };
        let to = self.to.iter().map(|address| mailbox(address));
        let to = to.collect::<Result<Vec<Mailbox>, _>>()?;
        let mail = mail::build(message, &from, &to)?;
        let mut secrets = Secrets::new(node);
        let transport = self.transport(&name, &mut secrets, limit).await?;
        let mut failures = Vec::new();
        for Mailbox { email, .. } in to {
            let recipient = email.to_string();
            if accepted.contains(&recipient) {
                continue;
            }
            let envelope = Envelope::new(Some(from.email.clone()), vec![email]);
            let envelope = envelope.map_err(|error| SendResult::refused(error.to_string()))?;
            match transport.send_raw(&envelope, &mail).await {
                Ok(_) => accepted.push(recipient),
                Err(error) => failures.push(answer_for(&error, &recipient, &secrets)),
            }
        }
        // If another attempt can help a recipient, the answer is `Retry`; otherwise it is the permanent failure. The
        // next mail is marked as a repeat if any recipient may have got this one.
        let weight = |answer: &SendResult| match answer {
            SendResult::Retry { unsure: true, .. } => 0,
            SendResult::Retry { .. } => 1,
            SendResult::Refused { .. } => 2,
            SendResult::Rejected { .. } | SendResult::Delivered => 3,
        };
        failures.into_iter().min_by_key(weight).map_or(Ok(()), Err)
    }

    async fn transport(
        &self,
        name: &str,
        secrets: &mut Secrets<'_>,
        limit: Duration,
    ) -> Result<Transport, SendResult> {
        let mut builder = Transport::builder_dangerous(self.server.as_str())
            .port(self.port)
            .timeout(Some(limit))
            .hello_name(ClientId::Domain(name.to_owned()));
        if self.tls != SmtpTls::None {
            builder = self.encrypt(builder).await?;
        }
        if let Some(login) = &self.login {
            let password = secrets.read(&login.password).await?;
            builder = builder.credentials(Credentials::new(login.username.clone(), password));
        }
        Ok(builder.build())
    }

    #[cfg(feature = "tls")]
    async fn encrypt(&self, builder: Builder) -> Result<Builder, SendResult> {
        use lettre::transport::smtp::client::{Certificate, Tls, TlsParameters};

        let mut parameters = TlsParameters::builder(self.server.clone());
        if let Some(file) = &self.ca_file {
            for certificate in super::http::certificates(file).await? {
                let certificate = Certificate::from_pem(&certificate);
                let certificate =
                    certificate.map_err(|_| super::http::invalid_certificate(file))?;
                parameters = parameters.add_root_certificate(certificate);
            }
        }
        let parameters = parameters.build();
        let parameters = parameters.map_err(|error| SendResult::refused(chain(&error)))?;
        Ok(builder.tls(match self.tls {
            SmtpTls::Implicit => Tls::Wrapper(parameters),
            SmtpTls::Starttls | SmtpTls::None => Tls::Required(parameters),
        }))
    }

    #[cfg(not(feature = "tls"))]
    async fn encrypt(&self, _: Builder) -> Result<Builder, SendResult> {
        Err(SendResult::refused(NO_TLS))
    }
}

/// Whether a server is this node.
fn is_loopback(server: &str) -> bool {
    let bare = server.trim_start_matches('[').trim_end_matches(']');
    match bare.parse::<std::net::IpAddr>() {
        Ok(address) => address.is_loopback(),
        Err(_) => server.eq_ignore_ascii_case("localhost"),
    }
}

/// The sender of a channel without `from`: `vm-autoscale` at `name`, which can be a literal such as `[192.0.2.1]`. The
/// parser of [`mailbox`] does not know literals.
fn sender(name: &str) -> Result<Mailbox, SendResult> {
    let why =
        |error| format!("cannot be used: vm-autoscale@{name} is not a valid sender ({error})");
    let address = Address::new("vm-autoscale", name).map_err(|e| SendResult::refused(why(e)))?;
    Ok(Mailbox::new(None, address))
}

fn mailbox(address: &str) -> Result<Mailbox, SendResult> {
    let why = |error| format!("cannot be used: {address:?} is not a valid address ({error})");
    address.parse().map_err(|error: AddressError| SendResult::refused(why(error)))
}

/// The answer for an error with one recipient.
fn answer_for(error: &smtp::Error, recipient: &str, secrets: &Secrets<'_>) -> SendResult {
    let why = secrets.redact(&format!("<{recipient}>: {}", chain(error)));
    match error.status().map(u16::from) {
        Some(400..500) => SendResult::retry(why, false),
        // The login (RFC 4954: 530, 534, 535, 538) or the address (RFC 5321: 550, 551, 553, 555) is wrong.
        Some(530 | 534 | 535 | 538 | 550 | 551 | 553 | 555) => SendResult::refused(why),
        Some(_) => SendResult::Rejected { why },
        None if error.is_client() => SendResult::refused(why),
        None => {
            // Before the connection nothing was sent.
            let unsure = !error.to_string().starts_with("Connection error");
            SendResult::retry(why, unsure)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_a_full_name_has_a_sender_too() {
        for name in ["pve1.example.com", "[192.0.2.1]", "[IPv6:2001:db8::1]", "pve1"] {
            let sender = sender(name).unwrap();
            assert_eq!(sender.email.to_string(), format!("vm-autoscale@{name}"));
        }
    }

    #[test]
    fn only_this_node_is_loopback() {
        for here in ["localhost", "LOCALHOST", "127.0.0.1", "127.1.2.3", "::1", "[::1]"] {
            assert!(is_loopback(here), "{here}");
        }
        for remote in ["mail.example.com", "localhost.example.com", "10.0.0.1", "::2", ""] {
            assert!(!is_loopback(remote), "{remote}");
        }
    }
}
