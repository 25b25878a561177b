//! Secrets: their sources, and their protection against being printed.

use std::cmp::Reverse;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;
use reqwest::Url;
use serde::{Serialize, Serializer};

use super::channel::{NodeContext, SendResult};
use super::files::access;
use vm_autoscale_host::file::read_start;

/// The text that is printed instead of a secret.
const REDACTED: &str = "<redacted>";

/// The least bytes of a secret, and of a word in it, that are replaced. Shorter ones occur in any text.
const SHORTEST: usize = 4;
const SHORTEST_WORD: usize = 8;

/// The maximum size of a secret: enough for a key or a long URL, and a limit for a wrong file.
const LONGEST: u64 = 16 * 1024;

/// A token, a password, or an address that contains one. `Debug` and `Serialize` do not show the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The text of the secret, to send it.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

impl Serialize for Secret {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.serialize_str(REDACTED)
    }
}

/// The source of a secret. A file or a credential is read for each use, so that a change needs no reload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum SecretSource {
    /// The configuration itself.
    Inline(Secret),
    /// A file, which only root should be able to read.
    File(PathBuf),
    /// The name of a credential of the service (`LoadCredential=NAME:…`).
    Credential(String),
}

/// A secret that could not be read. The message names the source and never shows the content.
#[derive(Debug, thiserror::Error)]
enum SecretError {
    #[error("the secret in {} cannot be read: {source}", .file.display())]
    Unreadable { file: PathBuf, source: io::Error },
    /// The content of the file is not a secret.
    #[error("the secret in {} {why}", .file.display())]
    Unusable { file: PathBuf, why: &'static str },
    /// The service has no credentials.
    #[error(
        "the credential {0:?} does not exist: add LoadCredential={0}:/path/to/file to the service with `systemctl edit vm-autoscale`, and restart the service"
    )]
    NoCredentials(String),
}

impl SecretSource {
    /// Reads the secret. `credentials` is the directory with the credentials of the service.
    pub(super) async fn read(&self, credentials: Option<&Path>) -> Result<Secret, SendResult> {
        let secret = match (self, credentials) {
            (Self::Inline(secret), _) => Ok(secret.clone()),
            (Self::File(file), _) => access(file, read_file).await?,
            (Self::Credential(name), Some(dir)) => access(&dir.join(name), read_file).await?,
            (Self::Credential(name), None) => Err(SecretError::NoCredentials(name.clone())),
        };
        secret.map_err(|error| SendResult::refused(error.to_string()))
    }
}

fn read_file(file: &Path) -> Result<Secret, SecretError> {
    let unreadable = |source| SecretError::Unreadable { file: file.to_owned(), source };
    let unusable = |why| SecretError::Unusable { file: file.to_owned(), why };
    // Reading a FIFO or a device could wait forever.
    if !file.metadata().map_err(unreadable)?.is_file() {
        return Err(unusable("is not a regular file"));
    }
    let bytes = read_start(file, LONGEST + 1).map_err(unreadable)?;
    if bytes.len() as u64 > LONGEST {
        return Err(unusable("is longer than 16 KiB"));
    }
    let text = String::from_utf8(bytes).map_err(|_| unusable("is not UTF-8"))?;
    let text = text.trim_end_matches(['\r', '\n']);
    if text.is_empty() {
        return Err(unusable("is empty"));
    }
    Ok(Secret::new(text))
}

/// The secrets that an attempt has read. They are removed from all texts, because a server can repeat them in its
/// answer.
pub(super) struct Secrets<'a> {
    credentials: Option<&'a Path>,
    read: Vec<Secret>,
}

impl<'a> Secrets<'a> {
    /// An empty list.
    pub(super) fn new(node: &'a NodeContext) -> Self {
        Self { credentials: node.credentials.as_deref(), read: Vec::new() }
    }

    /// Reads a secret and adds it.
    pub(super) async fn read(&mut self, source: &SecretSource) -> Result<String, SendResult> {
        let secret = source.read(self.credentials).await?;
        let text = secret.expose().to_owned();
        self.read.push(secret);
        Ok(text)
    }

    /// Adds all of `url` except its origin, as it is sent and as a server decodes it. Many services have their token in the path.
    pub(super) fn add_address(&mut self, url: &Url) {
        let parts = [Some(url.path()), url.query(), url.password()];
        for part in parts.into_iter().flatten() {
            let decoded = percent_decode_str(part).decode_utf8_lossy();
            self.read.extend([Secret::new(part), Secret::new(decoded)]);
        }
    }

    /// `text` with each secret replaced by [`REDACTED`]. The long words of a secret are replaced too, because a server can quote a
    /// token without the `Bearer` or the path around it.
    pub(super) fn redact(&self, text: &str) -> String {
        let mut hidden = Vec::new();
        for secret in self.read.iter().map(Secret::expose) {
            hidden.extend((secret.len() >= SHORTEST).then_some(secret));
            // The host of an address is no secret, and explains a failure.
            let after_host = secret.splitn(4, '/').nth(3).unwrap_or_default();
            let rest = if secret.contains("://") { after_host } else { secret };
            let words = rest.split([' ', '/', '?', '&', '=']);
            hidden.extend(words.filter(|word| word.len() >= SHORTEST_WORD));
        }
        // A short secret must not break up a longer one that contains it.
        hidden.sort_by_key(|secret| Reverse(secret.len()));
        let replace = |text: String, secret| text.replace(secret, REDACTED);
        hidden.into_iter().fold(text.to_owned(), replace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_output_shows_a_secret() {
        let source = SecretSource::Inline(Secret::new("hunter2-token"));
        let json = serde_json::to_string(&source).unwrap();
        for shown in [format!("{source:?}"), format!("{source:#?}"), json] {
            assert!(!shown.contains("hunter2"), "{shown}");
            assert!(shown.contains(REDACTED), "{shown}");
        }
        let secrets = Secrets { credentials: None, read: vec![Secret::new("hunter2-token")] };
        let echoed = secrets.redact("bad token hunter2-token!");
        assert_eq!(echoed, "bad token <redacted>!");
    }

    #[test]
    fn no_quoted_part_of_an_address_or_a_header_shows_a_token() {
        let url =
            "https://bot:pass%21word@chat.example.com/hook/T01/to%3Aken-in-path?sig=token-in-query";
        let mut secrets = Secrets {
            credentials: None,
            read: vec![Secret::new(url), Secret::new("Bearer token-in-header")],
        };
        secrets.add_address(&url.parse().unwrap());
        for (quote, shown) in [
            ("no /hook/T01/to%3Aken-in-path", "no <redacted>"),
            ("no /hook/T01/to:ken-in-path", "no <redacted>"),
            (r"T01\/to:ken-in-path", r"T01\/<redacted>"),
            ("sig token-in-query", "sig <redacted>"),
            ("wrong pass!word", "wrong <redacted>"),
            ("wrong token-in-header", "wrong <redacted>"),
            ("no hook at chat.example.com", "no hook at chat.example.com"),
        ] {
            assert_eq!(secrets.redact(quote), shown);
        }
    }

    #[tokio::test]
    async fn only_the_line_end_is_removed_from_a_secret_in_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        std::fs::write(&file, " pass word \r\n").unwrap();
        let secret = SecretSource::File(file).read(None).await.unwrap();
        assert_eq!(secret.expose(), " pass word ");
        let named = SecretSource::Credential("token".to_owned());
        let secret = named.read(Some(dir.path())).await.unwrap();
        assert_eq!(secret.expose(), " pass word ");
    }

    #[tokio::test]
    async fn an_unusable_secret_is_refused_without_showing_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let cases: [(&str, &[u8], &str); 3] = [
            ("empty", b"\n", "is empty"),
            ("binary", b"tok\xff\xfe", "is not UTF-8"),
            ("large", &[b'x'; 20_000], "is longer than 16 KiB"),
        ];
        for (name, content, why) in cases {
            let file = dir.path().join(name);
            std::fs::write(&file, content).unwrap();
            let error = SecretSource::File(file).read(None).await.unwrap_err();
            let text = error.failure_text().unwrap();
            assert!(text.ends_with(why), "{text}");
            assert!(!text.contains("tok\u{fffd}"), "{text}");
        }
        let missing = SecretSource::Credential("gotify".to_owned());
        let error = missing.read(None).await.unwrap_err();
        let text = error.failure_text().unwrap();
        assert!(text.contains("LoadCredential=gotify:"), "{text}");
    }
}
