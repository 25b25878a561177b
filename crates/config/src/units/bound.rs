//! Limits that are a size or a fraction of the configured size.

use super::{Scalar, ValueForm};
use vm_autoscale_model::{Bound, Percentage};

impl<T: Scalar> Scalar for Bound<T> {
    fn expected() -> String {
        format!(
            "a percentage of the configured size such as 150%, or {}",
            T::expected()
        )
    }

    fn form() -> ValueForm {
        match T::form() {
            ValueForm::Number => ValueForm::NumberOrPattern(r"^[0-9]+ ?%$"),
            _ => ValueForm::NumberOrPattern(r"^[0-9]+(\.[0-9]+)? ?([KkMmGgTt]([Ii]?[Bb])?|%)?$"),
        }
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        if !text.ends_with('%') {
            return T::read(text).map(Self::Size);
        }
        let percentage = Percentage::try_from(text.to_owned());
        percentage
            .map(Self::Percentage)
            .map_err(|why| Some(why.to_owned()))
    }

    fn show(&self) -> String {
        match self {
            Self::Size(size) => size.show(),
            Self::Percentage(percentage) => (*percentage).into(),
        }
    }
}
