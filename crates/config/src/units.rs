//! Parses and prints the values of the configuration file: sizes, durations, percentages, cores, names.

use std::path::PathBuf;
use std::time::Duration;

use jiff::SignedDuration;
use jiff::fmt::friendly::{Designator, Spacing, SpanPrinter};

mod limit_value;
mod most;
mod names;
mod span;
mod vm_pattern;

pub use limit_value::WrittenLimit;
pub(super) use names::ProfileName;
pub use names::Tag;

use super::form::ValueForm;
use vm_autoscale_model::{
    Cores, CpuMethod, FailoverFit, MemoryMethod, Mib, Mode, Percent, PolicyKind, Severity, Shrink,
    Topic, TrustTags, VmId,
};

/// A value that is a scalar in the file.
pub trait Scalar: Sized {
    /// The expected value with an example: `a size such as 4GiB`.
    fn expected() -> String;

    /// The form of the value, for editors. It can accept more than [`Self::read`], but not less.
    fn form() -> ValueForm {
        ValueForm::Text
    }

    /// Parses the value.
    ///
    /// # Errors
    /// The text is invalid; the error is a hint about what to write, if there is one.
    fn read(text: &str) -> Result<Self, Option<String>>;

    /// The value in the notation of the file.
    fn show(&self) -> String;
}

/// A value from a fixed list of words.
pub trait Choice: Copy + PartialEq + 'static {
    /// The words with their values, in the order of messages.
    fn words() -> Vec<(&'static str, Self)>;
}

/// Implements [`Choice`] for enums, with the names that `strum` gives to their variants.
#[macro_export]
macro_rules! choices {
    ($($choice:ty),+) => {$(
        impl $crate::Choice for $choice {
            fn words() -> Vec<(&'static str, Self)> {
                let variants = <Self as strum::VariantArray>::VARIANTS.iter();
                variants.map(|choice| (choice.into(), *choice)).collect()
            }
        }
    )+};
}

choices!(
    vm_autoscale_model::GuestAgentUse,
    Mode,
    PolicyKind,
    FailoverFit,
    Shrink,
    CpuMethod,
    MemoryMethod,
    Severity,
    Topic,
    TrustTags
);

impl Scalar for bool {
    fn expected() -> String {
        "false or true".to_owned()
    }

    fn form() -> ValueForm {
        ValueForm::Words(vec!["false", "true"])
    }

    /// In any letter case. The further words of YAML 1.1 get a hint.
    fn read(text: &str) -> Result<Self, Option<String>> {
        match text.to_ascii_lowercase().as_str() {
            "true" => Ok(true),
            "false" => Ok(false),
            "yes" | "on" | "1" => Err(Some("write true".to_owned())),
            "no" | "off" | "0" => Err(Some("write false".to_owned())),
            other => {
                let meant = nearest(other, ["false", "true"]);
                Err(meant.map(|word| format!("did you mean {word}?")))
            }
        }
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl<T: Choice> Scalar for T {
    fn expected() -> String {
        let words: Vec<_> = T::words().into_iter().map(|(word, _)| word).collect();
        match words.split_last() {
            Some((last, rest)) if !rest.is_empty() => format!("{} or {last}", rest.join(", ")),
            _ => words.concat(),
        }
    }

    fn form() -> ValueForm {
        ValueForm::Words(T::words().into_iter().map(|(word, _)| word).collect())
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        let words = T::words();
        let found = words.iter().find(|(word, _)| *word == text);
        found.map(|(_, value)| *value).ok_or_else(|| {
            let words = words.iter().map(|(word, _)| *word);
            nearest(&text.to_lowercase(), words).map(|word| format!("did you mean {word}?"))
        })
    }

    fn show(&self) -> String {
        let mut words = T::words().into_iter();
        let word = words.find(|(_, value)| value == self);
        word.map_or_else(String::new, |(word, _)| word.to_owned())
    }
}

/// A text that is not empty.
impl Scalar for String {
    fn expected() -> String {
        "a text".to_owned()
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        let is_empty = text.trim().is_empty();
        (!is_empty).then(|| text.to_owned()).ok_or(None)
    }

    fn show(&self) -> String {
        self.clone()
    }
}

/// An absolute path.
impl Scalar for PathBuf {
    fn expected() -> String {
        "a path that begins with /".to_owned()
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        let fits = text.starts_with('/') && !text.contains('\0');
        fits.then(|| Self::from(text)).ok_or(None)
    }

    fn show(&self) -> String {
        self.display().to_string()
    }
}

impl Scalar for Mib {
    fn expected() -> String {
        "a size such as 4GiB or 512MiB".to_owned()
    }

    fn form() -> ValueForm {
        ValueForm::NumberOrPattern(r"^[0-9]+(\.[0-9]+)? ?([KkMmGgTt]([Ii]?[Bb])?)?$")
    }

    /// `512MiB`, `4GiB`, `1.5GiB`, `1TiB`: whole mebibytes. As in Proxmox VE, `8G`, `8GB` and `8192` all mean 8 GiB.
    fn read(text: &str) -> Result<Self, Option<String>> {
        let (number, unit) = split_unit(text).ok_or(None)?;
        let factor = match unit.to_ascii_lowercase().as_str() {
            // Such a number can be meant as GiB, and would then take nearly all memory from a guest.
            "" if number < 64.0 => return Err(Some(format!("write {number}GiB"))),
            "" if number <= 128.0 => return Err(Some(format!("write {number}MiB or {number}GiB"))),
            "kib" => 1.0 / 1024.0,
            "" | "m" | "mb" | "mib" => 1.0,
            "g" | "gb" | "gib" => 1024.0,
            "t" | "tb" | "tib" => 1024.0 * 1024.0,
            _ => return Err(None),
        };
        let mib = number * factor;
        if mib.fract() == 0.0 {
            Ok(Self::from_f64(mib))
        } else {
            Err(Some(format!("sizes must be whole mebibytes: write {}MiB", mib.ceil())))
        }
    }

    fn show(&self) -> String {
        match self.0 {
            0 => "0MiB".to_owned(),
            mib if mib % (1024 * 1024) == 0 => format!("{}TiB", mib / (1024 * 1024)),
            mib if mib % 1024 == 0 => format!("{}GiB", mib / 1024),
            mib => format!("{mib}MiB"),
        }
    }
}

impl Scalar for Duration {
    fn expected() -> String {
        "a duration such as 5s, 5m or 1h30m".to_owned()
    }

    fn form() -> ValueForm {
        ValueForm::Pattern(r"^[0-9].*[a-z]$")
    }

    /// A friendly duration of jiff, without calendar units and sign: `500ms`, `5s`, `1h30m`, `1h 30m`.
    fn read(text: &str) -> Result<Self, Option<String>> {
        let hint = || match split_unit(text) {
            Some((number, "")) => Some(format!("write {number}s or {number}m")),
            Some((days, "d" | "day" | "days")) if days < 10_000.0 => {
                Some(format!("write {}h", days * 24.0))
            }
            _ => None,
        };
        if !text.starts_with(|c: char| c.is_ascii_digit()) {
            return Err(hint());
        }
        let parsed: SignedDuration = text.parse().map_err(|_| hint())?;
        Self::try_from(parsed).map_err(|_| None)
    }

    fn show(&self) -> String {
        const PRINTER: SpanPrinter =
            SpanPrinter::new().spacing(Spacing::None).designator(Designator::Compact);
        PRINTER.unsigned_duration_to_string(self)
    }
}

impl Scalar for Percent {
    fn expected() -> String {
        "a percentage such as 80%".to_owned()
    }

    fn form() -> ValueForm {
        ValueForm::Pattern(r"^[0-9]+(\.[0-9]+)? ?%$")
    }

    /// `80%`, `92.5%`; 0 to 100.
    fn read(text: &str) -> Result<Self, Option<String>> {
        text.parse().map_err(|_| match split_unit(text) {
            Some((fraction, "")) if fraction.fract() != 0.0 && fraction < 1.0 => {
                Some(format!("write {}%", (fraction * 10_000.0).round() / 100.0))
            }
            Some((percent, "")) if percent <= 100.0 => Some(format!("write {percent}%")),
            _ => None,
        })
    }

    fn show(&self) -> String {
        format!("{}%", (self.fraction() * 10_000.0).round() / 100.0)
    }
}

impl Scalar for Cores {
    fn expected() -> String {
        "a number of cores such as 4 or 0.5".to_owned()
    }

    fn form() -> ValueForm {
        ValueForm::Number
    }

    /// `4`, `0.5`; at most three decimals.
    fn read(text: &str) -> Result<Self, Option<String>> {
        let (number, unit) = split_unit(text).ok_or(None)?;
        let cores = match unit.to_ascii_lowercase().as_str() {
            "" => number,
            "core" | "cores" | "c" | "cpu" | "cpus" | "vcpu" | "vcpus" => {
                return Err(Some(format!("write {number}")));
            }
            "%" => return Err(Some(format!("write {}", number / 100.0))),
            _ => return Err(None),
        };
        let milli = cores * 1000.0;
        // Binary fractions such as 64.108 × 1000 are not exact.
        if (milli - milli.round()).abs() < 1e-6 && milli <= f64::from(u32::MAX) {
            Ok(Self::from_f64(cores))
        } else {
            Err(None)
        }
    }

    fn show(&self) -> String {
        self.as_f64().to_string()
    }
}

impl Scalar for u32 {
    fn expected() -> String {
        "a whole number".to_owned()
    }

    fn form() -> ValueForm {
        ValueForm::Number
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        if text.bytes().all(|b| b.is_ascii_digit()) {
            text.parse().map_err(|_| None)
        } else {
            Err(None)
        }
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl Scalar for VmId {
    fn expected() -> String {
        "a VMID, 100 to 999999999".to_owned()
    }

    fn form() -> ValueForm {
        ValueForm::Number
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        text.parse().map_err(|_| None)
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

/// Splits a text into a decimal number below a trillion and its unit, without the spaces between them.
fn split_unit(text: &str) -> Option<(f64, &str)> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let number = number.parse().ok().filter(|number| *number < 1e12)?;
    Some((number, unit.trim()))
}

/// Longer texts are not compared with the words of the schema.
const WORD_MAX: usize = 40;

/// The most similar word, if at most every third letter differs.
pub(super) fn nearest<'w>(text: &str, words: impl IntoIterator<Item = &'w str>) -> Option<&'w str> {
    if text.len() > WORD_MAX {
        return None;
    }
    let far = (text.chars().count() / 3).max(1);
    words
        .into_iter()
        .map(|word| (strsim::damerau_levenshtein(text, word), word))
        .filter(|(distance, _)| *distance <= far)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, word)| word)
}

#[cfg(test)]
mod tests;
