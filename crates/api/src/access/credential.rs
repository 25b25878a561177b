//! The ticket or API token of Proxmox VE in a request.

use std::fmt;

use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, COOKIE, HOST, ORIGIN};
use percent_encoding::percent_decode_str;

use super::AccessError;

/// The largest length of a credential, in bytes; a ticket has about 400.
const MOST: usize = 2048;
/// The cookie of Proxmox VE's page, and its name when the server sets it (`proxmox-rest-server`).
const COOKIES: [&str; 2] = ["PVEAuthCookie", "__Host-PVEAuthCookie"];

/// The credential of a caller. The agent passes it unchanged to Proxmox VE and never displays it.
#[derive(Clone, PartialEq, Eq)]
pub enum Credential {
    /// The ticket of a login, from a cookie. Proxmox VE's page percent-encodes some of its characters.
    Ticket(String),
    /// An API token: `USER@REALM!ID=SECRET`.
    Token(String),
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

impl Credential {
    /// Returns the credential in `headers`, if there is one.
    ///
    /// # Errors
    /// The headers have two credentials, or a malformed one.
    pub fn read(headers: &HeaderMap) -> Result<Option<Self>, AccessError> {
        // A value that is not ASCII becomes a NUL, which no credential may contain.
        let text = |value: &hyper::header::HeaderValue| value.to_str().unwrap_or("\0").to_owned();
        let cookies: Vec<String> = headers.get_all(COOKIE).iter().map(text).collect();
        let mut tickets = cookies
            .iter()
            .flat_map(|all| all.split(';'))
            .filter_map(|pair| {
                let (name, value) = pair.trim().split_once('=')?;
                COOKIES
                    .contains(&name)
                    .then(|| Self::Ticket(value.to_owned()))
            });
        let mut tokens = headers.get_all(AUTHORIZATION).iter().map(|value| {
            let text = text(value);
            // Proxmox VE accepts both forms (pve-http-server, Formatter.pm: extract_auth_value).
            let token = text
                .strip_prefix("PVEAPIToken")
                .and_then(|rest| rest.strip_prefix(['=', ' ']));
            token.map(|token| Self::Token(token.to_owned()))
        });

        // Take two of each kind, to detect a request with more than one credential.
        let found = match (tickets.next(), tokens.next(), tickets.next(), tokens.next()) {
            (None, None, ..) => return Ok(None),
            (Some(ticket), None, None, _) => ticket,
            (None, Some(Some(token)), _, None) => token,
            (None, Some(None), ..) => {
                return Err(AccessError::Malformed(
                    "expected \"Authorization: PVEAPIToken USER@REALM!ID=SECRET\"",
                ));
            }
            _ => {
                return Err(AccessError::Malformed(
                    "send one ticket or one API token, not both",
                ));
            }
        };

        // Proxmox VE reads a token up to a semicolon.
        let is_sound = |c: char| c.is_ascii_graphic() && c != ';';
        if found.text().len() > MOST || !found.text().chars().all(is_sound) {
            return Err(AccessError::Malformed(
                "this is neither a ticket nor an API token of Proxmox VE",
            ));
        }
        Ok(Some(found))
    }

    pub(super) fn text(&self) -> &str {
        match self {
            Self::Ticket(text) | Self::Token(text) => text,
        }
    }

    /// The header for a request to Proxmox VE.
    pub(super) fn header(&self) -> (hyper::header::HeaderName, String) {
        match self {
            Self::Ticket(ticket) => (COOKIE, format!("PVEAuthCookie={ticket}")),
            Self::Token(token) => (AUTHORIZATION, format!("PVEAPIToken={token}")),
        }
    }

    /// The user or token in the credential. The name is verified only after Proxmox VE has accepted the credential.
    pub fn user(&self) -> String {
        let text = decoded(self.text());
        let user = match self {
            Self::Ticket(_) => text.split(':').nth(1),
            // The name of a user can contain `=`, and the secret cannot (pve-access-control, AccessControl.pm).
            Self::Token(_) => text.rsplit_once('=').map(|(user, _)| user),
        };
        vm_autoscale_model::sanitize(user.unwrap_or_default(), 100)
    }

    /// The decoded ticket, if the credential is one.
    pub(super) fn ticket(&self) -> Option<String> {
        matches!(self, Self::Ticket(_)).then(|| decoded(self.text()))
    }

    /// Whether a page of this server sent a request that changes something. Browsers add the cookie also to requests of
    /// pages on other ports. They never add a token.
    pub fn is_own_request(&self, headers: &HeaderMap) -> bool {
        let get = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let Self::Ticket(_) = self else { return true };
        let host = get(HOST.as_str()).unwrap_or_default();
        get(ORIGIN.as_str()) == Some(&format!("https://{host}"))
            && get("sec-fetch-site").is_none_or(|site| site == "same-origin")
            && get(CONTENT_TYPE.as_str()).is_some_and(|kind| kind.starts_with("application/json"))
    }
}

fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}
