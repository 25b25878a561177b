//! HTTP requests of the channels: one client for each attempt.
//!
//! Redirects are not followed, because they would send a token to another host.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use reqwest::header::{HeaderMap, HeaderName, HeaderValue, LOCATION, RETRY_AFTER};
use reqwest::{Client, ClientBuilder, RequestBuilder, Response, StatusCode, Url, redirect};
use serde::{Serialize, Serializer};

use super::channel::SendResult;
use super::secret::{SecretSource, Secrets};
use super::wording::line;
use vm_autoscale_config::{Scalar, Section};
use vm_autoscale_model::with_causes;

/// Time limit for the connection with TLS.
const CONNECT: Duration = Duration::from_secs(5);
/// The maximum number of bytes that are read from an answer.
const ANSWER: usize = 64 * 1024;
/// The maximum length of a quote from an answer, in characters.
const QUOTE: usize = 200;

/// The message about an encrypted connection in a build without TLS.
pub const NO_TLS: &str = "this build of vm-autoscale has no TLS (it was built without the cargo feature `tls`); the Debian package has it";

/// An HTTP address. Messages show only scheme, host and port, because the rest can contain a password or a token.
#[derive(Clone, PartialEq, Eq)]
pub struct Address(pub Url);

impl FromStr for Address {
    type Err = ();
    fn from_str(text: &str) -> Result<Self, ()> {
        match text.parse::<Url>() {
            Ok(url) if url.has_host() => Ok(Self(url)),
            _ => Err(()),
        }
    }
}

impl Scalar for Address {
    fn expected() -> String {
        "an address such as https://gotify.example.com".to_owned()
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        text.parse().map_err(|()| None)
    }

    fn show(&self) -> String {
        origin(&self.0)
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.show())
    }
}

impl Serialize for Address {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(&self.show())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Http {
    /// Additional trusted certificates in PEM.
    pub ca_file: Option<PathBuf>,
    /// A proxy; without one, the usual variables (`https_proxy`, `no_proxy`, …) apply.
    pub proxy: Option<Address>,
}

impl Http {
    pub(super) fn read(section: &mut Section<'_>) -> Self {
        Self { ca_file: section.get("ca_file"), proxy: section.get("proxy") }
    }
}

/// Reports an unsupported address in `key`.
pub(super) fn check(section: &Section<'_>, key: &str, url: &Url) {
    if let Some(fault) = fault(url) {
        section.fault(key, fault);
    }
}

/// The reason why the scheme of `url` is not supported; `None` if it is.
fn fault(url: &Url) -> Option<&'static str> {
    match url.scheme() {
        "https" if !cfg!(feature = "tls") => Some(NO_TLS),
        "http" | "https" => None,
        _ => Some("expected an address that begins with https:// or http://"),
    }
}

pub(super) async fn headers(
    configured: &BTreeMap<String, SecretSource>,
    secrets: &mut Secrets<'_>,
) -> Result<HeaderMap, SendResult> {
    let mut headers = HeaderMap::new();
    for (name, source) in configured {
        let value = secrets.read(source).await?;
        headers.append(header_name(name)?, header_value(name, &value)?);
    }
    Ok(headers)
}

pub(super) fn header_name(name: &str) -> Result<HeaderName, SendResult> {
    let wrong = |_| {
        SendResult::refused(format!("cannot be used: {name:?} is not a valid name of a header"))
    };
    name.parse().map_err(wrong)
}

/// The value of the header `name`, marked as sensitive for logs. Text beyond ASCII is sent as UTF-8.
pub(super) fn header_value(name: &str, value: &str) -> Result<HeaderValue, SendResult> {
    let mut value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| {
        SendResult::refused(format!("cannot be used: the header {name} must be one line of text"))
    })?;
    value.set_sensitive(true);
    Ok(value)
}

/// An answer: the status and the beginning of the body.
pub(super) struct HttpReply {
    pub(super) status: StatusCode,
    pub(super) body: String,
    /// Whether the body is complete.
    pub(super) whole: bool,
    retry_after: Option<Duration>,
    location: Option<Url>,
}

/// Sends one request to `url` and returns a successful answer. Texts of the answer never contain `secrets`, or more of `url`
/// than its origin.
pub(super) async fn exchange(
    settings: &Http,
    url: Url,
    mut secrets: Secrets<'_>,
    request: impl FnOnce(Client, Url) -> RequestBuilder,
) -> Result<HttpReply, SendResult> {
    secrets.add_address(&url);
    if let Some(Address(proxy)) = &settings.proxy {
        secrets.add_address(proxy);
    }
    let client = client(settings, &url).await?;
    let response = request(client, url).send().await.map_err(|error| {
        let wrong = error.is_builder();
        // Before the connection nothing was sent. After it, the server may have accepted the message.
        let unsure = !error.is_connect();
        let why = chain(&error.without_url());
        let why = secrets.redact(&format!("cannot be reached: {why}"));
        if wrong { SendResult::refused(why) } else { SendResult::retry(why, unsure) }
    })?;
    let header = |name: HeaderName| response.headers().get(name)?.to_str().ok();
    // `Retry-After` in seconds. Its other form, a date, depends on two clocks and is ignored.
    let retry_after = header(RETRY_AFTER).and_then(|text| text.trim().parse().ok());
    let location = header(LOCATION).and_then(|text| response.url().join(text).ok());
    let status = response.status();
    let (body, whole) = body(response).await;
    let answered = HttpReply {
        status,
        body: secrets.redact(&body),
        whole,
        retry_after: retry_after.map(Duration::from_secs),
        location,
    };
    if status.is_success() { Ok(answered) } else { Err(answered.failure()) }
}

/// A client for one attempt at `url`.
async fn client(settings: &Http, url: &Url) -> Result<Client, SendResult> {
    if let Some(fault) = fault(url) {
        return Err(SendResult::refused(format!("cannot be used: {fault}")));
    }
    let unusable = |error: reqwest::Error| SendResult::refused(chain(&error.without_url()));
    let mut builder = Client::builder()
        .user_agent(concat!("vm-autoscale/", env!("CARGO_PKG_VERSION")))
        .redirect(redirect::Policy::none())
        .connect_timeout(CONNECT)
        .pool_max_idle_per_host(0);
    if let Some(proxy) = &settings.proxy {
        builder = builder.proxy(reqwest::Proxy::all(proxy.0.clone()).map_err(unusable)?);
    }
    if let Some(file) = &settings.ca_file {
        builder = trust(builder, file).await?;
    }
    builder.build().map_err(unusable)
}

#[cfg(feature = "tls")]
async fn trust(builder: ClientBuilder, file: &Path) -> Result<ClientBuilder, SendResult> {
    let certificates = certificates(file).await?.into_iter();
    let certificates = certificates.map(|pem| reqwest::Certificate::from_pem(&pem));
    let certificates = certificates.collect::<Result<Vec<_>, _>>();
    Ok(builder.tls_certs_merge(certificates.map_err(|_| invalid_certificate(file))?))
}

#[cfg(not(feature = "tls"))]
async fn trust(_: ClientBuilder, _: &Path) -> Result<ClientBuilder, SendResult> {
    Err(SendResult::refused(NO_TLS))
}

/// The certificates in `file` in PEM; at least one.
#[cfg(feature = "tls")]
pub(super) async fn certificates(file: &Path) -> Result<Vec<Vec<u8>>, SendResult> {
    use super::files::access;
    use vm_autoscale_host::file::read_start;
    const END: &str = "-----END CERTIFICATE-----";
    /// The maximum number of bytes that are read: many times all authorities of Debian.
    const CERTIFICATES: u64 = 4 << 20;
    let unusable = |why| SendResult::refused(format!("the ca_file {} {why}", file.display()));
    let text = access(file, |file| read_start(file, CERTIFICATES)).await?;
    let text = text.map_err(|error| unusable(format!("cannot be read: {error}")))?;
    let text = String::from_utf8_lossy(&text);
    let blocks = text.split_inclusive(END).filter(|block| block.contains(END));
    let blocks: Vec<Vec<u8>> = blocks.map(|block| block.as_bytes().to_vec()).collect();
    if blocks.is_empty() {
        Err(unusable("has no certificate in PEM".to_owned()))
    } else {
        Ok(blocks)
    }
}

/// The answer for an invalid certificate in `file`.
#[cfg(feature = "tls")]
pub(super) fn invalid_certificate(file: &Path) -> SendResult {
    SendResult::refused(format!("the ca_file {} has an invalid certificate", file.display()))
}

/// The beginning of the body, and whether the body is complete.
async fn body(mut response: Response) -> (String, bool) {
    let mut bytes = Vec::new();
    let mut whole = false;
    while !whole && bytes.len() < ANSWER {
        match response.chunk().await {
            Ok(Some(chunk)) => bytes.extend_from_slice(&chunk),
            Ok(None) => whole = true,
            Err(_) => break,
        }
    }
    bytes.truncate(ANSWER);
    (String::from_utf8_lossy(&bytes).into_owned(), whole)
}

impl HttpReply {
    /// The meaning of an answer without success.
    fn failure(&self) -> SendResult {
        let quote = match line(&self.body, QUOTE) {
            quote if quote.is_empty() => String::new(),
            quote => format!(": {quote}"),
        };
        let why = format!("answered {}{quote}", self.status);
        match self.status.as_u16() {
            300..=399 => SendResult::refused(self.redirected()),
            // The token or the address is wrong, for every message.
            401 | 403 | 404 | 405 | 407 | 410 => SendResult::refused(why),
            408 | 425 | 429 | 500..=599 => {
                SendResult::Retry { why, after: self.retry_after, unsure: false }
            }
            _ => SendResult::Rejected { why },
        }
    }

    fn redirected(&self) -> String {
        let to = match &self.location {
            Some(url) => format!(" to {}", origin(url)),
            None => String::new(),
        };
        format!(
            "answered {} and redirects{to}; redirects are not followed because they would send the token to another host: correct \
             the address",
            self.status
        )
    }
}

/// Scheme, host and port: the part of an address without secrets.
pub(super) fn origin(url: &Url) -> String {
    url.origin().ascii_serialization()
}

/// An error with its causes in one line.
pub(super) fn chain(error: &dyn std::error::Error) -> String {
    line(&with_causes(error), 2 * QUOTE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_takes_any_text_of_one_line() {
        let bytes = |text| header_value("Title", text).ok().map(|it| it.as_bytes().to_vec());
        assert_eq!(bytes("Büro"), Some("Büro".into()));
        assert_eq!(bytes("a\nb"), None);
    }
}
