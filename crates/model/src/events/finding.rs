//! The subject of a finding, which decides who may read it.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::VmId;

/// What a text reveals. The code that makes the text states its subject; no code searches the text for it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Subject {
    /// Whether the agent works. Each user of a guest may know this.
    Agent,
    /// The author and the reason of a pause.
    Pause,
    /// The node or its configuration, but no guest.
    Node,
    /// These guests, and nothing else of the node.
    Guests(BTreeSet<VmId>),
    /// The text quotes a file or another program, so it can name any guest.
    #[default]
    Unknown,
}

impl Subject {
    pub fn guest(vm: VmId) -> Self {
        Self::Guests([vm].into())
    }
}

/// A sentence with its subject. The output for programs has only the sentence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, schemars::JsonSchema)]
#[serde(into = "String")]
#[schemars(with = "String", description = "A finding, as a sentence.")]
pub struct Finding {
    /// What the sentence reveals.
    pub about: Subject,
    /// The sentence.
    pub text: String,
}

impl Finding {
    pub fn new(about: Subject, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { about, text }
    }
}

impl From<Finding> for String {
    fn from(finding: Finding) -> Self {
        finding.text
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// What a user of the API may see.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Viewer {
    /// The guests that the user may see; `None` means all, including deleted ones.
    pub only_guests: Option<BTreeSet<VmId>>,
    /// Whether the user may see the node.
    pub node: bool,
    /// Whether the user may read the text of the configuration, which can contain passwords.
    pub secrets: bool,
}

impl Viewer {
    /// The user who may see everything.
    pub const ROOT: Self = Self { only_guests: None, node: true, secrets: true };
    /// The replacement of a text that the user may not read.
    pub const HIDDEN: &str = "hidden, because it can name a guest on which you have no VM.Audit";

    pub fn sees_guest(&self, vm: VmId) -> bool {
        self.only_guests.as_ref().is_none_or(|of| of.contains(&vm))
    }

    /// Whether the user may read a text with this subject.
    pub fn sees(&self, about: &Subject) -> bool {
        match about {
            Subject::Agent => true,
            Subject::Pause | Subject::Node => self.node,
            Subject::Guests(vms) => vms.iter().all(|vm| self.sees_guest(*vm)),
            Subject::Unknown => self.node && self.only_guests.is_none(),
        }
    }

    /// Replaces `text` unless the user may read about its subject.
    pub fn hide(&self, about: &Subject, text: &mut String) {
        if !self.sees(about) {
            Self::HIDDEN.clone_into(text);
        }
    }
}

impl Default for Viewer {
    /// The user who may see nothing.
    fn default() -> Self {
        Self { only_guests: Some(BTreeSet::new()), node: false, secrets: false }
    }
}

impl FromStr for Viewer {
    type Err = serde_json::Error;

    /// Reads the JSON that the agent passes to the process of a report.
    fn from_str(json: &str) -> Result<Self, Self::Err> {
        serde_json::from_str(json)
    }
}
