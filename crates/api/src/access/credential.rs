//! The ticket or API token of Proxmox VE in a request.

use std::fmt;

use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, COOKIE, HOST, HeaderValue, ORIGIN};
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
    /// Returns the credential in `headers`, if there is one. As for Proxmox VE, the first ticket in a cookie counts, then
    /// one in `Authorization`, then a token (pve-http-server, AnyEvent.pm: `authenticate_and_handle_request`). Other
    /// cookies and schemes belong to other sites or to a proxy.
    pub fn read(headers: &HeaderMap) -> Result<Option<Self>, AccessError> {
        let lines = |name| headers.get_all(name).into_iter().map(HeaderValue::as_bytes);
        let cookie = |name| {
            lines(COOKIE)
                .flat_map(|all| all.split(|byte| *byte == b';'))
                .find_map(|pair| value_of(name, pair))
        };
        let scheme = |name| lines(AUTHORIZATION).find_map(|line| value_of(name, line));
        let ticket = COOKIES.into_iter().find_map(cookie).or_else(|| scheme(COOKIES[0]));
        let found = match (ticket, scheme("PVEAPIToken")) {
            (Some(ticket), _) => Self::Ticket(ticket),
            (None, Some(token)) => Self::Token(token),
            (None, None) => return Ok(None),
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
        // A proxy can change `Host`. No page can set `Sec-Fetch-Site`, so the browser's own comparison counts if there is one.
        let is_own = match get("sec-fetch-site") {
            Some(site) => site == "same-origin",
            None => get(ORIGIN.as_str())
                .is_some_and(|origin| origin.eq_ignore_ascii_case(&format!("https://{host}"))),
        };
        let media_type = get(CONTENT_TYPE.as_str()).and_then(|all| all.split(';').next());
        is_own
            && media_type.is_some_and(|kind| kind.trim().eq_ignore_ascii_case("application/json"))
    }
}

/// The value in `NAME=VALUE` or `NAME VALUE`, unless it is empty (pve-http-server, Formatter.pm: `extract_auth_value`).
fn value_of(name: &str, pair: &[u8]) -> Option<String> {
    let pair = String::from_utf8_lossy(pair.trim_ascii());
    let value = pair.strip_prefix(name)?.strip_prefix(['=', ' '])?;
    (!value.is_empty()).then(|| value.to_owned())
}

fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}
