//! Parses the booleans, numbers and texts of the old tools, which read YAML 1.1.

use vm_autoscale_config::{Scalar, ValueForm};
use vm_autoscale_model::sanitize;

/// The maximum lengths of numbers and texts.
const NUMBER_LENGTH: usize = 20;
const TEXT_LENGTH: usize = 1000;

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
        if sanitize(text, TEXT_LENGTH) == text { Ok(Self(text.to_owned())) } else { Err(None) }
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
        for (text, flag) in
            [("yes", true), ("On", true), ("TRUE", true), ("off", false), ("0", false)]
        {
            assert_eq!(Flag::read(text), Ok(Flag(flag)), "{text}");
        }
        assert_eq!(Flag::read("maybe"), Err(None));
    }

    #[test]
    fn a_number_that_could_mean_two_things_is_none() {
        assert_eq!(Number::read("16_384"), Ok(Number(16384.0)));
        assert_eq!(Number::read("0.5"), Ok(Number(0.5)));
        for bad in
            ["", ".", "010", "-1", "1e3", "80%", "nan", "inf", "1:30", "999999999999999999999"]
        {
            assert_eq!(Number::read(bad), Err(None), "{bad:?}");
        }
    }
}
