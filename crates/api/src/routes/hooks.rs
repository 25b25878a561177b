//! Hooks: requests that are authenticated only by a shared secret. The configuration defines the hint of each hook; the
//! sender chooses only the time.
//!
//! Two signatures are supported, both HMAC-SHA256 in hexadecimal digits:
//! - `X-Hub-Signature-256` over the body, as GitHub, Gitea and Forgejo send it
//!   (<https://docs.github.com/en/webhooks/using-webhooks/validating-webhook-deliveries>);
//! - `X-Signature-256` over the value of `X-Timestamp`, a dot and the body.

use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hmac::{Hmac, KeyInit, Mac};
use hyper::HeaderMap;
use sha2::Sha256;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::answer::{ApiProblem, ProblemCode};
use crate::call::Call;
use crate::caller::CallerRights;
use crate::context::TURN_WITHIN;
use crate::peers;
use crate::repeats::request_key;
use crate::response::{ApiResponse, ApiResult, unavailable};
use crate::route::{Input, Needs, Output, Route};
use vm_autoscale_host::clock;
use vm_autoscale_model::{Actor, Command, Moment};

/// The largest difference between the timestamp of a request and the time of the node.
const SKEW: Duration = Duration::from_secs(300);
/// The largest secret, in bytes.
const SECRET_MAX: u64 = 4096;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::post("hooks/{hook}", Needs::Nothing)
            .summary("Gives the hint of a configured hook, if its secret signs the request")
            .header(
                "X-Hub-Signature-256",
                "Signs the body. Or: `X-Signature-256` over `X-Timestamp`, a dot and the body",
            )
            .responds_to(Input::Bytes, Output::Printed("hint"), follow_hook),
    ]
}

/// The signature of a request, which proves that the sender knows the secret.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Signature {
    /// The timestamp, if it is signed.
    stamp: Option<String>,
    /// The bytes of the signature.
    bytes: Vec<u8>,
}

/// Applies the hook if the request is signed with its secret. A copy of an earlier request changes nothing
/// and gets the present hints as its response. If the VM is on another node, the agent there gets the request.
async fn follow_hook(call: Call) -> ApiResult {
    let headers = &call.head.headers;
    let body = &call.body;
    let name = call.head.uri.path().rsplit('/').next().unwrap_or_default();
    let now = clock::now();
    let signature = Signature::read(headers, now)?;
    let hook = call.shared.sources.hooks.borrow().get(name).cloned();
    // The response does not reveal whether the hook exists.
    let hook = hook.ok_or_else(not_signed)?;
    let file = hook.secret_file.clone();
    // Not with `read`: the file can be in /etc/pve, and if /etc/pve hangs, the API must still be able to read its
    // own files.
    let turn = timeout(TURN_WITHIN, Arc::clone(&call.shared.secrets).acquire_owned()).await;
    let turn = turn.map_err(|_| unavailable("the secrets of hooks cannot be read now"))?;
    let read = spawn_blocking(move || {
        let _turn = turn;
        secret(&file)
    });
    let secret = read.await.unwrap_or_else(|e| Err(io::Error::other(e)));
    let secret = secret.map_err(|e| {
        let why = format!("the secret of the hook cannot be read: {e}");
        ApiProblem::new(ProblemCode::Failed, why)
    })?;
    if !signature.is_signed_with(&secret, body) {
        return Err(not_signed());
    }

    if let Some(there) = peers::node_of_guest(&call, hook.vm).await {
        // The other agent checks the signature again.
        let (status, body) = peers::forward_post(&call, there, body.clone()).await?;
        return Ok(ApiResponse::Json(status, body));
    }

    // The key lets the daemon recognise a replayed request.
    let by = Actor::Hook(name.to_owned());
    let key = request_key(&by, &signature.bytes, body);
    let command = Command::Hint {
        vmid: hook.vm,
        at_least: hook.at_least,
        lasts: hook.lasts,
        reason: String::new(),
        name: String::new(),
    };
    call.shared.submit_command(command, by, CallerRights::LEAST, Some(key)).await
}

impl Signature {
    /// Reads the signature of a request that arrives `now`.
    fn read(headers: &HeaderMap, now: Moment) -> Result<Self, ApiProblem> {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let (signature, stamp) = match (text("x-signature-256"), text("x-hub-signature-256")) {
            (Some(signature), _) => (signature, Some(text("x-timestamp").ok_or_else(not_signed)?)),
            (None, Some(signature)) => (signature, None),
            (None, None) => return Err(not_signed()),
        };
        if let Some(stamp) = stamp {
            let sent = stamp.parse::<i64>().ok().and_then(|s| s.checked_mul(1000));
            let sent = Moment::from_millis(sent.ok_or_else(not_signed)?);
            if now.since(sent) > SKEW || sent.since(now) > SKEW {
                let why = "X-Timestamp is more than 5 minutes from the time of the node";
                return Err(ApiProblem::new(ProblemCode::Login, why.to_owned()));
            }
        }
        let digits = signature.strip_prefix("sha256=").unwrap_or(signature);
        Ok(Self {
            stamp: stamp.map(str::to_owned),
            bytes: from_hex(digits).ok_or_else(not_signed)?,
        })
    }

    /// Whether the request with `body` was signed with `secret`. The comparison takes constant time.
    fn is_signed_with(&self, secret: &[u8], body: &[u8]) -> bool {
        let Ok(mut mac) = Hmac::<Sha256>::new_from_slice(secret) else {
            return false;
        };
        match &self.stamp {
            Some(stamp) => {
                mac.update(stamp.as_bytes());
                mac.update(b".");
            }
            // This can be a copy of a request with a timestamp, sent without the timestamp to avoid its time limit.
            None if begins_with_stamp(body) => return false,
            None => {}
        }
        mac.update(body);
        mac.verify_slice(&self.bytes).is_ok()
    }
}

/// Whether `body` begins with a timestamp and a dot, as the signed text of a request with `X-Timestamp` does.
fn begins_with_stamp(body: &[u8]) -> bool {
    let mut parts = body.splitn(2, |byte| *byte == b'.');
    let stamp = parts.next().and_then(|part| std::str::from_utf8(part).ok());
    parts.next().is_some() && stamp.is_some_and(|stamp| stamp.parse::<i64>().is_ok())
}

fn not_signed() -> ApiProblem {
    let why = "no hook has this name and this signature: see `hooks` in the configuration";
    ApiProblem::new(ProblemCode::Login, why.to_owned())
}

/// Reads the secret in `file`, without white space at the end, such as the line break that an editor adds.
fn secret(file: &Path) -> io::Result<Vec<u8>> {
    // Reading a FIFO could block forever.
    if !fs::metadata(file)?.is_file() {
        return Err(io::Error::other("the path is not a regular file"));
    }
    let mut secret = Vec::new();
    fs::File::open(file)?.take(SECRET_MAX + 1).read_to_end(&mut secret)?;
    let secret = secret.trim_ascii_end().to_vec();
    match secret.len() {
        0 => Err(io::Error::other("the file is empty")),
        1..=4096 => Ok(secret),
        _ => Err(io::Error::other("the file is larger than 4 KiB")),
    }
}

/// Decodes the 32 bytes of a SHA-256 digest from hexadecimal digits.
fn from_hex(digits: &str) -> Option<Vec<u8>> {
    if digits.len() != 64 || !digits.bytes().all(|b| b.is_ascii_hexdigit()) {
        return None;
    }
    let pair = |at| u8::from_str_radix(&digits[at..at + 2], 16).ok();
    (0..64).step_by(2).map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn read(headers: &[(&'static str, String)]) -> Result<Signature, ApiProblem> {
        let headers = headers.iter().map(|(name, value)| {
            let name = hyper::header::HeaderName::from_static(name);
            (name, hyper::header::HeaderValue::from_bytes(value.as_bytes()).unwrap())
        });
        Signature::read(&headers.collect(), Moment::from_millis(NOW * 1000))
    }

    #[test]
    fn the_signature_of_githubs_documentation_is_right_and_no_other() {
        let digits = "757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
        let sent = read(&[("x-hub-signature-256", format!("sha256={digits}"))]).unwrap();
        let secret = b"It's a Secret to Everybody";
        assert!(sent.is_signed_with(secret, b"Hello, World!"));
        assert!(!sent.is_signed_with(secret, b"Hello, World?"));
        assert!(!sent.is_signed_with(b"another", b"Hello, World!"));
        for wrong in ["", "sha256=", "sha256=757107", &"é".repeat(32)] {
            let header = [("x-hub-signature-256", wrong.to_owned())];
            assert!(read(&header).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_signed_time_is_part_of_the_signature_and_holds_for_five_minutes() {
        let signed = |stamp: i64| {
            let mut mac = Hmac::<Sha256>::new_from_slice(b"key").unwrap();
            mac.update(format!("{stamp}.{{}}").as_bytes());
            hex(&mac.finalize().into_bytes())
        };
        let request = |stamp: i64, digits: String| {
            read(&[("x-signature-256", digits), ("x-timestamp", stamp.to_string())])
        };
        assert!(request(NOW - 299, signed(NOW - 299)).unwrap().is_signed_with(b"key", b"{}"));
        assert!(!request(NOW, signed(NOW - 1)).unwrap().is_signed_with(b"key", b"{}"));
        for late in [NOW - 301, NOW + 301, i64::MAX, i64::MIN] {
            assert!(request(late, signed(late)).is_err(), "{late}");
        }
        assert!(read(&[("x-signature-256", signed(NOW))]).is_err(), "no time");
        // The same signature is also valid for the form without a timestamp.
        let copy = read(&[("x-hub-signature-256", signed(NOW))]).unwrap();
        let body = format!("{NOW}.{{}}");
        assert!(!copy.is_signed_with(b"key", body.as_bytes()), "repeated for ever");
    }
}
