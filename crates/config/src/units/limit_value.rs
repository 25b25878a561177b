//! Limits that are a size or a fraction of the configured size.

use super::{Scalar, ValueForm};
use vm_autoscale_model::{LimitValue, Percentage};

impl<T: Scalar> Scalar for LimitValue<T> {
    fn expected() -> String {
        format!("a percentage of the configured size such as 150%, or {}", T::expected())
    }

    fn form() -> ValueForm {
        match T::form() {
            ValueForm::Number => ValueForm::NumberOrPattern(r"^[0-9]+ ?%$"),
            _ => ValueForm::NumberOrPattern(r"^[0-9]+(\.[0-9]+)? ?([KkMmGgTt]([Ii]?[Bb])?|%)?$"),
        }
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        if !text.ends_with('%') {
            // A smaller number is no usual percentage.
            let may_lack_sign = text.parse::<u32>().is_ok_and(|number| number >= 25);
            let with_percentage = |hint: String| {
                if may_lack_sign { format!("{hint}, or {text}% for a percentage") } else { hint }
            };
            return T::read(text).map(Self::Size).map_err(|hint| hint.map(with_percentage));
        }
        let percentage = Percentage::try_from(text.to_owned());
        percentage.map(Self::Percentage).map_err(|why| Some(why.to_owned()))
    }

    fn show(&self) -> String {
        match self {
            Self::Size(size) => size.show(),
            Self::Percentage(percentage) => (*percentage).into(),
        }
    }
}

/// A limit, with the way in which it was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WrittenLimit<T> {
    /// The limit.
    pub bound: LimitValue<T>,
    /// The size, if it is a number without a unit.
    pub bare: Option<T>,
}

impl<T: Scalar + Copy> Scalar for WrittenLimit<T> {
    fn expected() -> String {
        LimitValue::<T>::expected()
    }

    fn form() -> ValueForm {
        LimitValue::<T>::form()
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        let bound = LimitValue::read(text)?;
        let bare = match bound {
            LimitValue::Size(size) if text.bytes().all(|byte| byte.is_ascii_digit()) => Some(size),
            _ => None,
        };
        Ok(Self { bound, bare })
    }

    fn show(&self) -> String {
        self.bound.show()
    }
}
