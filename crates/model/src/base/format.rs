//! The format versions of the stored files.
//!
//! Each JSON file of the agent, and each line of a file with one object per line, has the version of its format. One
//! without a version has version 1. A program neither reads nor changes a file of a version that it does not
//! know. A new key needs no new version, because readers ignore unknown keys.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Event, Pause, UserSettings};

/// The kinds of JSON files that the agent writes. The databases have their version in `PRAGMA user_version`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// The shared data of a guest.
    Facts,
    /// The report of an agent.
    Report,
    /// The hints and limits of a guest.
    UserSettings,
    /// The request to release a guest of another node.
    ReleaseRequest,
    /// The time of the last clean-up.
    Sweep,
    /// The figures of a node for the weekly summary.
    NodeWeek,
    /// The state of the weekly summary in the cluster.
    LastWeek,
    /// The pause of a node or of the cluster.
    Pause,
    /// The state of the daemon.
    State,
    /// A line of the history.
    Event,
    /// A line of a channel's spool.
    Spool,
    /// The learned values of all guests.
    Learned,
    /// A line of the log of learned values.
    LearnedLine,
    /// The copy of the cluster's configuration.
    ConfigCopy,
    /// The commands that are running.
    Commands,
    /// An unfinished release.
    Release,
    /// The note about a lowered soft limit.
    Lowered,
    /// The options that `prepare` changed in a VM.
    Preparation,
}

impl Format {
    /// The version that this program writes. When an earlier release would misread new data, raise it, and convert the earlier files
    /// where they are opened.
    pub const fn version(self) -> u32 {
        match self {
            Self::State => 2,
            Self::Preparation => 3,
            _ => 1,
        }
    }

    /// Whether the data have their version in a field `version` of their own. All others get the key `format`.
    const fn has_version_field(self) -> bool {
        matches!(self, Self::Facts | Self::Report | Self::State | Self::Learned)
    }

    /// The version of a file with the text `json`.
    pub fn version_of(self, json: impl AsRef<[u8]>) -> u64 {
        let header: Header = serde_json::from_slice(json.as_ref()).unwrap_or_default();
        let version = if self.has_version_field() { header.version } else { header.format };
        version.as_u64().unwrap_or(1)
    }

    /// Checks that a file with the text `json` may be replaced or removed. A damaged file may.
    pub fn check(self, json: impl AsRef<[u8]>) -> Result<(), UnknownFormat> {
        let found = self.version_of(json);
        let known = self.version();
        if found == 0 || found > known.into() {
            return Err(UnknownFormat { found, known });
        }
        Ok(())
    }
}

/// The stored data have a format that this program does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "it has format {found}, and this version of vm-autoscale knows format {known}; install the version that wrote it, \
     or move the file away"
)]
pub struct UnknownFormat {
    /// The version of the data.
    pub found: u64,
    /// The version of this program.
    pub known: u32,
}

/// The reason why stored data cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// Another version wrote the data.
    #[error(transparent)]
    Unknown(#[from] UnknownFormat),
    /// The data are damaged.
    #[error(transparent)]
    Damaged(#[from] serde_json::Error),
}

pub trait Stored: Serialize + DeserializeOwned {
    const FORMAT: Format;

    /// The JSON text with the version.
    fn encode(&self) -> serde_json::Result<String> {
        serde_json::to_string(&WithFormat {
            value: self,
            format: (!Self::FORMAT.has_version_field()).then_some(Self::FORMAT.version()),
        })
    }

    fn decode(json: impl AsRef<[u8]>) -> Result<Self, DecodeError> {
        Self::FORMAT.check(json.as_ref())?;
        Ok(serde_json::from_slice(json.as_ref())?)
    }
}

impl Stored for Event {
    const FORMAT: Format = Format::Event;
}

impl Stored for Pause {
    const FORMAT: Format = Format::Pause;
}

impl Stored for UserSettings {
    const FORMAT: Format = Format::UserSettings;
}

#[derive(Serialize)]
struct WithFormat<'a, T> {
    #[serde(flatten)]
    value: &'a T,
    #[serde(skip_serializing_if = "Option::is_none")]
    format: Option<u32>,
}

/// The keys that all versions of a file have. In the event `started`, `version` is the program's.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Header {
    format: Value,
    version: Value,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Started {
        version: String,
    }

    impl Stored for Started {
        const FORMAT: Format = Format::Event;
    }

    #[test]
    fn data_without_a_version_have_the_first_one() {
        let started = Started::decode(r#"{"version":"0.1.0"}"#).unwrap();
        let text = started.encode().unwrap();
        assert_eq!(text, r#"{"version":"0.1.0","format":1}"#);
        assert_eq!(Started::decode(text).unwrap(), started);
    }

    #[test]
    fn another_format_is_not_damage() {
        for (text, found) in [(r#"{"format":2}"#, 2), (r#"{"version":"","format":0}"#, 0)] {
            let unknown = UnknownFormat { found, known: 1 };
            assert_eq!(Format::Event.check(text), Err(unknown));
            assert!(matches!(Started::decode(text), Err(DecodeError::Unknown(_))));
        }
        for text in ["", "{\"format\":2", "{}", "7"] {
            assert_eq!(Format::Event.check(text), Ok(()));
            assert!(matches!(Started::decode(text), Err(DecodeError::Damaged(_))));
        }
    }
}
