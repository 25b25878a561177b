//! Tags, and the names of profiles that follow a tag.

use super::{Scalar, ValueForm};

/// A tag in lower case, as Proxmox VE compares tags.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tag(pub String);

impl Scalar for Tag {
    fn expected() -> String {
        "a tag such as autoscale: letters, digits and _ - + ., not beginning with - + .".to_owned()
    }

    fn form() -> ValueForm {
        ValueForm::Pattern(r"^[A-Za-z0-9_][A-Za-z0-9_+.-]*$")
    }

    /// The format of Proxmox VE: `[a-z0-9_][a-z0-9_\-\+\.]*`, in any case (`pve-common: JSONSchema.pm: PVE_TAG_RE`).
    fn read(text: &str) -> Result<Self, Option<String>> {
        let tag = text.to_ascii_lowercase();
        let first = tag.bytes().next().ok_or(None)?;
        if tag.bytes().all(is_tag_byte) && !matches!(first, b'-' | b'+' | b'.') {
            Ok(Self(tag))
        } else {
            Err(None)
        }
    }

    fn show(&self) -> String {
        self.0.clone()
    }
}

/// The name of a profile, which can follow `autoscale-` in a tag.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProfileName(pub(crate) String);

impl Scalar for ProfileName {
    fn expected() -> String {
        "a name in lower case that fits in a tag: letters, digits and _ - + .".to_owned()
    }

    fn form() -> ValueForm {
        ValueForm::Pattern(r"^[a-z0-9_+.-]+$")
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        if !text.is_empty() && text.bytes().all(is_tag_byte) {
            return Ok(Self(text.to_owned()));
        }
        let lower = text.to_ascii_lowercase().replace(' ', "-");
        let fits = !lower.is_empty() && lower.bytes().all(is_tag_byte);
        Err(fits.then(|| format!("write {lower}")))
    }

    fn show(&self) -> String {
        self.0.clone()
    }
}

fn is_tag_byte(b: u8) -> bool {
    matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-' | b'+' | b'.')
}
