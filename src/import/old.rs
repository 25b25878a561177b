//! Normalizes the file of an old tool and parses its booleans, numbers and texts. The old tools read YAML 1.1.

use super::containers;
use vm_autoscale::config::Scalar;
use vm_autoscale::config::ValueForm;
use vm_autoscale::config::tree::{Entry, Node, Value};
use vm_autoscale::model::sanitize;

/// The maximum lengths of numbers and texts.
const NUMBER_LENGTH: usize = 20;
const TEXT_LENGTH: usize = 1000;

/// Normalizes the file: removes keys without a value, turns the lists of hosts and VMs into sections with the numbers
/// of the items as keys, and turns recipients into a list.
pub(super) fn normal(mut root: Node) -> Node {
    without_nulls(&mut root);
    let Value::Map(entries) = &mut root.value else {
        return root;
    };
    for entry in entries {
        match entry.key.as_str() {
            "proxmox_hosts" | "virtual_machines" => numbered(&mut entry.value),
            "alerts" => recipients_in(&mut entry.value, "email_recipient"),
            containers::DEFAULT => recipients_in(&mut entry.value, "smtp_to"),
            _ => {}
        }
    }
    root
}

/// Removes keys without a value. The parser limits the depth of the tree, and so of this recursion.
fn without_nulls(node: &mut Node) {
    match &mut node.value {
        Value::Map(entries) => {
            entries.retain(|entry| entry.value.value != Value::Null);
            let values = entries.iter_mut().map(|entry| &mut entry.value);
            values.for_each(without_nulls);
        }
        Value::List(items) => items.iter_mut().for_each(without_nulls),
        Value::Null | Value::Scalar(_) => {}
    }
}

fn numbered(node: &mut Node) {
    if let Value::List(items) = &mut node.value {
        let items = std::mem::take(items).into_iter().enumerate();
        node.value = Value::Map(
            items
                .map(|(number, value)| Entry {
                    key: number.to_string(),
                    place: value.place,
                    value,
                })
                .collect(),
        );
    }
}

/// Turns the recipients at `key` of a section into a list.
fn recipients_in(section: &mut Node, key: &str) {
    if let Value::Map(entries) = &mut section.value {
        let recipient = entries.iter_mut().filter(|entry| entry.key == key);
        recipient.for_each(|entry| recipients(&mut entry.value));
    }
}

fn recipients(node: &mut Node) {
    if let Value::Scalar(text) = &node.value {
        let item = |text: &str| Node {
            value: Value::Scalar(text.trim().to_owned()),
            ..node.clone()
        };
        node.value = Value::List(text.split(',').map(item).collect());
    }
}

/// A boolean as Python reads it from YAML 1.1, or the number 1 or 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Flag(pub(super) bool);

impl Scalar for Flag {
    fn expected() -> String {
        "true or false".to_owned()
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => Ok(Self(true)),
            "false" | "no" | "off" | "0" => Ok(Self(false)),
            _ => Err(None),
        }
    }

    fn show(&self) -> String {
        self.0.to_string()
    }
}

/// A number that is not negative.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
pub(super) struct Number(pub(super) f64);

impl Scalar for Number {
    fn expected() -> String {
        "a number".to_owned()
    }

    fn form() -> ValueForm {
        ValueForm::Number
    }

    /// `80`, `80.5`, `16_384`. Python reads a number with a leading zero as octal, so it is ambiguous and invalid here.
    fn read(text: &str) -> Result<Self, Option<String>> {
        let digits = text.replace('_', "");
        let octal =
            digits.starts_with('0') && digits.as_bytes().get(1).is_some_and(u8::is_ascii_digit);
        let plain = digits.bytes().all(|b| b.is_ascii_digit() || b == b'.');
        if !plain || octal || text.len() > NUMBER_LENGTH {
            return Err(None);
        }
        digits.parse().map(Self).map_err(|_| None)
    }

    fn show(&self) -> String {
        self.0.to_string()
    }
}

/// A text of one line, which can be empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Words(pub(super) String);

impl Scalar for Words {
    fn expected() -> String {
        "a text of one line without control characters".to_owned()
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        if sanitize(text, TEXT_LENGTH) == text {
            Ok(Self(text.to_owned()))
        } else {
            Err(None)
        }
    }

    fn show(&self) -> String {
        self.0.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_accepts_the_boolean_words_of_the_python_predecessor() {
        for (text, flag) in [
            ("yes", true),
            ("On", true),
            ("TRUE", true),
            ("off", false),
            ("0", false),
        ] {
            assert_eq!(Flag::read(text), Ok(Flag(flag)), "{text}");
        }
        assert_eq!(Flag::read("maybe"), Err(None));
    }

    #[test]
    fn a_number_that_could_mean_two_things_is_none() {
        assert_eq!(Number::read("16_384"), Ok(Number(16384.0)));
        assert_eq!(Number::read("0.5"), Ok(Number(0.5)));
        for bad in [
            "",
            ".",
            "010",
            "-1",
            "1e3",
            "80%",
            "nan",
            "inf",
            "1:30",
            "999999999999999999999",
        ] {
            assert_eq!(Number::read(bad), Err(None), "{bad:?}");
        }
    }
}
