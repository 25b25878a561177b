//! An entry of `select.vms` and `select.exclude`: `101`, `200-299`, `pool:prod`, `name:web-*`, `tag:legacy`.

use super::{Scalar, Tag};
use crate::ValueForm;
use vm_autoscale_model::{VmId, VmPattern, sanitize};

/// The maximum length of a name in Proxmox VE (JSONSchema.pm: dns-name).
const NAME_MAX: usize = 255;

impl Scalar for VmPattern {
    fn expected() -> String {
        "a VMID such as 101, a range such as 200-299, pool:NAME, name:PATTERN such as name:web-*, or tag:TAG".to_owned()
    }

    fn form() -> ValueForm {
        ValueForm::NumberOrPattern(r"^([0-9]+ ?- ?[0-9]+|(pool|name|tag):.+)$")
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        if let Some((kind, rest)) = text.split_once(':') {
            let rest = rest.trim();
            let plain = !rest.is_empty() && sanitize(rest, NAME_MAX) == rest;
            return match kind {
                "pool" if plain => Ok(Self::Pool(rest.to_owned())),
                "name" if plain => Ok(Self::Name(rest.to_owned())),
                "tag" => Tag::read(rest).map(|tag| Self::Tag(tag.0)),
                _ => Err(None),
            };
        }
        let id = |text: &str| text.trim().parse::<VmId>().map_err(|_| None);
        match text.split_once('-') {
            None => Ok(id(text)?.into()),
            Some((first, last)) => match (id(first)?, id(last)?) {
                (first, last) if first <= last => Ok(Self::Ids(first, last)),
                (first, last) => Err(Some(format!("write {last}-{first}"))),
            },
        }
    }

    fn show(&self) -> String {
        match self {
            Self::Ids(first, last) if first == last => first.to_string(),
            Self::Ids(first, last) => format!("{first}-{last}"),
            Self::Pool(pool) => format!("pool:{pool}"),
            Self::Name(pattern) => format!("name:{pattern}"),
            Self::Tag(tag) => format!("tag:{tag}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_reads_back_as_it_is_shown_and_others_are_refused() {
        for text in ["101", "200-299", "pool:prod/web", "name:web-*", "tag:legacy"] {
            assert_eq!(VmPattern::read(text).map(|read| read.show()), Ok(text.to_owned()));
        }
        for text in ["99", "web-1", "pool:", "pools:x", "tag:a b", "101-", "name:a\u{1b}[2J"] {
            assert!(VmPattern::read(text).is_err(), "{text}");
        }
        assert_eq!(VmPattern::read("300-200"), Err(Some("write 200-300".to_owned())));
    }
}
