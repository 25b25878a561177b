//! A webhook: an HTTP request with headers, a body from a template, and a signature.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use hmac::{Hmac, KeyInit, Mac};
use minijinja::Value;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Url};
use serde::Serialize;
use sha2::Sha256;

use super::channel::{NodeContext, SendResult};
use super::http::{self, Http};
use super::message::{Message, examples};
use super::parse::{secret, secrets};
use super::preset::Preset;
use super::secret::{Secret, SecretSource, Secrets};
use super::settings::Templates;
use super::template::{TemplateError, TemplateFormat, render};
use vm_autoscale_config::Section;
use vm_autoscale_model::sanitize;

/// From the size of a text message to the size of a long mail.
const MAX_TEXT: RangeInclusive<u32> = 100..=100_000;
/// The maximum number of fields in an address.
const URL_FIELDS: usize = 8;
/// The maximum length of a field's name in a message.
const NAME: usize = 40;

/// The characters of a field that are encoded in an address. The tokens of Telegram have a colon.
const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b':');

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Webhook {
    /// The address, which contains a secret for many services. `{{ fields.NAME }}` in it stands for that field.
    pub url: SecretSource,
    /// A parameter that the service needs. It is added to the address, unless that has it.
    pub parameter: Option<(&'static str, &'static str)>,
    pub method: HttpMethod,
    pub headers: BTreeMap<String, SecretSource>,
    pub content_type: String,
    /// The template of the body; `None` sends the message as JSON with all fields.
    pub body: Option<String>,
    /// Additional values for the template: `topic`, `chat_id`, …
    pub fields: BTreeMap<String, SecretSource>,
    /// The maximum length of the text, in characters. A longer text is cut and ends in "…". With a maximum, the weekly
    /// summary has its short text.
    pub max_text: Option<usize>,
    /// The signature of the body.
    pub signature: Option<Signature>,
    pub http: Http,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "UPPERCASE")]
#[derive(strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "UPPERCASE")]
pub enum HttpMethod {
    Post,
    Put,
    /// GET, without a body.
    Get,
}

/// A signature of the body: HMAC-SHA-256 in a header, as `sha256=` and hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Signature {
    /// The key.
    pub secret: SecretSource,
    pub header: String,
}

impl Webhook {
    /// Reads the keys of this channel type; `None` if a required key is missing or faulty.
    pub(super) fn read(section: &mut Section<'_>) -> Option<Self> {
        let preset: Option<Preset> = section.get("preset");
        let usual = preset.and_then(|preset| preset.url);
        let usual = usual.map(|url| SecretSource::Inline(Secret::new(url)));
        let url = secret(section, "url").or(usual);
        if url.is_none() {
            section.fault("url", "expected the address of the service");
        }
        let method = section.get("method").unwrap_or(HttpMethod::Post);
        let headers = secrets(section, "headers");
        let fields = secrets(section, "fields");
        let signature = Signature::read(section.section("signature"));
        let content_type = section.get("content_type");
        let body = section.get("body");
        let max_text = section.get_within("max_text", MAX_TEXT);
        let http = Http::read(section);

        // A missing `url` returns only here, so that the faults of the other keys are reported too.
        let mut hook = Self {
            url: url?,
            parameter: None,
            method,
            headers,
            content_type: content_type.unwrap_or_else(|| "application/json".to_owned()),
            body,
            fields,
            max_text: max_text.map(|max| max as usize),
            signature,
            http,
        };
        if let Some(preset) = preset {
            if let Some(field) = hook.missing_field(&preset) {
                let lacks = format!("the preset {} needs {}", preset.name, sanitize(field, NAME));
                section.fault("fields", lacks);
                return None;
            }
            preset.fill(&mut hook);
        }
        hook.check(section);
        Some(hook)
    }

    /// A field that the address or the body of `preset` needs, and that the webhook does not have.
    fn missing_field(&self, preset: &Preset) -> Option<&str> {
        let is_missing = |field: &&str| !self.fields.contains_key(*field);
        let in_url = self.inline_url().and_then(|url| fields_in(url).find(is_missing));
        in_url.or(preset.fields.iter().copied().find(is_missing))
    }

    /// The address, if it is not in a file or a credential.
    fn inline_url(&self) -> Option<&str> {
        match &self.url {
            SecretSource::Inline(url) => Some(url.expose()),
            SecretSource::File(_) | SecretSource::Credential(_) => None,
        }
    }

    /// Reports an invalid address or template.
    fn check(&self, section: &Section<'_>) {
        // Templates can use a value as text or as a number.
        let fields = self.fields.keys().map(|name| (name.clone(), "1".to_owned()));
        let fields = fields.collect();
        match self.inline_url().map(|url| address(url, &fields)) {
            Some(Ok(url)) => http::check(section, "url", &url),
            Some(Err(expected)) => section.fault("url", expected),
            None => {}
        }
        let mut tried = examples(&Templates::default()).into_iter().flatten();
        if let Err(error) = tried.try_for_each(|example| body(self, &example, &fields).map(drop)) {
            section.fault("body", format!("the template {error}"));
        }
    }

    pub(super) fn with_parameter(&self, mut url: Url) -> Url {
        if let Some((name, value)) = self.parameter
            && url.query_pairs().all(|(given, _)| given != name)
        {
            url.query_pairs_mut().append_pair(name, value);
        }
        url
    }

    /// Makes one attempt.
    pub(super) async fn send(
        &self,
        message: &Message,
        node: &NodeContext,
    ) -> Result<(), SendResult> {
        let mut secrets = Secrets::new(node);
        let url = secrets.read(&self.url).await?;
        let mut fields = BTreeMap::new();
        for (name, source) in &self.fields {
            if self.method != HttpMethod::Get || fields_in(&url).any(|used| used == name) {
                fields.insert(name.clone(), secrets.read(source).await?);
            }
        }
        let invalid = |why| SendResult::refused(format!("the url is not a valid address: {why}"));
        let url = self.with_parameter(address(&url, &fields).map_err(invalid)?);
        let mut headers = http::headers(&self.headers, &mut secrets).await?;

        // A GET request has no body, and therefore no signature.
        let mut text = String::new();
        if self.method != HttpMethod::Get {
            let unusable = |error| SendResult::refused(format!("cannot be used: its body {error}"));
            let body = body(self, message, &fields).map_err(unusable)?;
            if let Some(signature) = &self.signature {
                let key = secrets.read(&signature.secret).await?;
                let name = &signature.header;
                let signed = sign(&key, body.as_bytes())?;
                headers.append(http::header_name(name)?, http::header_value(name, &signed)?);
            }
            let content_type = http::header_value("Content-Type", &self.content_type)?;
            headers.append(CONTENT_TYPE, content_type);
            text = body;
        }

        let request = |client: Client, url: Url| {
            let request = match self.method {
                HttpMethod::Post => client.post(url),
                HttpMethod::Put => client.put(url),
                HttpMethod::Get => return client.get(url).headers(headers),
            };
            request.headers(headers).body(text)
        };
        http::exchange(&self.http, url, secrets, request).await?;
        Ok(())
    }
}

impl Signature {
    fn read(mut section: Section<'_>) -> Option<Self> {
        let written = !section.is_empty();
        let secret = secret(&mut section, "secret");
        let header = section.get("header");
        if written && secret.is_none() {
            section.fault("secret", "expected the key to sign with");
        }
        section.finish();
        Some(Self {
            secret: secret?,
            header: header.unwrap_or_else(|| "X-Signature-256".to_owned()),
        })
    }
}

/// The names of the fields that the address `url` uses.
fn fields_in(url: &str) -> impl Iterator<Item = &str> {
    let rests = url.split("{{ fields.").skip(1);
    rests.filter_map(|rest| Some(rest.split_once(" }}")?.0))
}

/// The address `url` with the values of its fields. The error shows neither the address nor a value.
fn address(url: &str, fields: &BTreeMap<String, String>) -> Result<Url, &'static str> {
    let mut filled = url.to_owned();
    for (count, name) in fields_in(url).enumerate() {
        if count == URL_FIELDS {
            return Err("expected an address with at most 8 fields");
        }
        let value = fields.get(name);
        let value = value.ok_or("expected an address that uses only the keys under fields")?;
        let value = utf8_percent_encode(value, ENCODED).to_string();
        filled = filled.replacen(&format!("{{{{ fields.{name} }}}}"), &value, 1);
    }
    let expected = "expected an address such as https://example.com/hook";
    filled.parse().map_err(|_| expected)
}

/// The body for `message`. `fields` are the admin's values for the template.
pub(super) fn body(
    settings: &Webhook,
    message: &Message,
    fields: &BTreeMap<String, String>,
) -> Result<String, TemplateError> {
    let mut message = message.clone();
    if let Some(max) = settings.max_text {
        message.text = shortened(message.push_text(), max);
    }
    let Some(template) = &settings.body else {
        return serde_json::to_string(&message).map_err(|error| TemplateError(error.to_string()));
    };
    let fields = Value::from(fields.clone());
    let values = minijinja::context! { fields => fields, ..message.values() };
    render(template, TemplateFormat::from_content_type(&settings.content_type), values)
}

/// `text` with at most `max` characters; a longer text ends in "…". Line breaks are kept.
fn shortened(text: &str, max: usize) -> String {
    if text.chars().count() <= max {
        return text.to_owned();
    }
    let kept: String = text.chars().take(max.saturating_sub(1)).collect();
    format!("{kept}…")
}

/// `sha256=` and the HMAC-SHA-256 of `body` in hexadecimal, the form that GitHub uses.
fn sign(key: &str, body: &[u8]) -> Result<String, SendResult> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key.as_bytes()).map_err(|_| {
        SendResult::refused("cannot be used: the secret of the signature has an invalid length")
    })?;
    mac.update(body);
    let code = mac.finalize().into_bytes();
    let digits: String = code.iter().map(|byte| format!("{byte:02x}")).collect();
    Ok(format!("sha256={digits}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signature_is_that_of_the_published_test_vector() {
        // RFC 4231, test case 2.
        assert_eq!(
            sign("Jefe", b"what do ya want for nothing?").unwrap(),
            "sha256=5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843"
        );
    }

    #[test]
    fn the_token_of_a_bot_becomes_part_of_the_address_and_cannot_leave_its_place() {
        let telegram = Preset::named("telegram").unwrap().url.unwrap();
        let with = |token: &str| {
            let fields = [("token".to_owned(), token.to_owned())].into();
            address(telegram, &fields).unwrap().to_string()
        };
        assert_eq!(with("123:Ab-c_d"), "https://api.telegram.org/bot123:Ab-c_d/sendMessage");
        assert_eq!(with("1/../x?y#"), "https://api.telegram.org/bot1%2F..%2Fx%3Fy%23/sendMessage");
        let why = address(telegram, &BTreeMap::new()).unwrap_err();
        assert!(why.contains("keys under fields"), "{why}");
    }

    #[test]
    fn a_header_cannot_carry_a_second_one() {
        let answer = http::header_value("X-Token", "abc\r\nX-Other: 1").unwrap_err();
        assert!(!answer.failure_text().unwrap().contains("abc"), "{answer:?}");
    }
}
