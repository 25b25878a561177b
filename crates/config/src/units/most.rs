//! Maximums that can be `unlimited`.

use super::{Scalar, nearest, split_unit};
use vm_autoscale_model::{Hours, MOST_CHANGES, MemoryOvercommit, Percent, Ratio};

/// The word for no maximum.
const UNLIMITED: &str = "unlimited";

/// A maximum number; `None` means unlimited.
impl Scalar for Option<u32> {
    fn expected() -> String {
        format!("a whole number, 2 to {MOST_CHANGES}, or {UNLIMITED}")
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        if text == UNLIMITED {
            return Ok(None);
        }
        match u32::read(text) {
            Ok(most @ 2..=MOST_CHANGES) => Ok(Some(most)),
            Ok(0 | 1) => {
                Err(Some("write at least 2: growing and shrinking again are 2 changes".to_owned()))
            }
            Ok(_) => Err(Some(format!("write {UNLIMITED}"))),
            Err(_) => Err(suggest_unlimited(text)),
        }
    }

    fn show(&self) -> String {
        self.map_or(UNLIMITED.to_owned(), |most| most.to_string())
    }
}

/// A budget in core-hours or GiB-hours; `None` means unlimited.
impl Scalar for Option<Hours> {
    fn expected() -> String {
        format!("a whole number of hours such as 48, or {UNLIMITED}")
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        if text == UNLIMITED {
            return Ok(None);
        }
        match u32::read(text) {
            Ok(0) => Err(Some("to stop all changes, set mode: observe".to_owned())),
            Ok(hours) => Ok(Some(Hours(hours))),
            Err(_) => Err(suggest_unlimited(text)),
        }
    }

    fn show(&self) -> String {
        self.map_or(UNLIMITED.to_owned(), |hours| hours.0.to_string())
    }
}

/// A maximum change in percent; `None` means unlimited.
impl Scalar for Option<Percent> {
    fn expected() -> String {
        format!("a percentage, 1% to 100%, or {UNLIMITED}")
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        if text == UNLIMITED {
            return Ok(None);
        }
        match Percent::read(text) {
            Ok(percentage) if percentage >= Percent::whole(1) => Ok(Some(percentage)),
            Ok(_) => Err(None),
            Err(hint) => Err(hint.or_else(|| suggest_unlimited(text))),
        }
    }

    fn show(&self) -> String {
        self.map_or(UNLIMITED.to_owned(), |most| most.show())
    }
}

/// The maximum ratio. Usual ratios are 4 to 10.
const TIMES_MAX: f64 = 100.0;

impl Scalar for MemoryOvercommit {
    fn expected() -> String {
        format!("auto, {}", Option::<Ratio>::expected())
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        if text == "auto" {
            return Ok(Self::Auto);
        }
        Scalar::read(text).map(Self::UpTo)
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

/// A maximum overcommit ratio; `None` means unlimited.
impl Scalar for Option<Ratio> {
    fn expected() -> String {
        format!("a ratio, 1 to {TIMES_MAX}, such as 4 or 1.5, or {UNLIMITED}")
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        if text == UNLIMITED {
            return Ok(None);
        }
        let (number, unit) = split_unit(text).ok_or_else(|| suggest_unlimited(text))?;
        match unit {
            "" if (1.0..=TIMES_MAX).contains(&number) => {
                // Cannot overflow within the range.
                let hundredths = (number * 100.0).round() as u32;
                Ok(Some(Ratio::hundredths(hundredths)))
            }
            "" => Err(None),
            "%" => Err(Some(format!("write {}", number / 100.0))),
            ":1" | "x" => Err(Some(format!("write {number}"))),
            _ => Err(suggest_unlimited(text)),
        }
    }

    fn show(&self) -> String {
        self.map_or(UNLIMITED.to_owned(), |most| most.to_string())
    }
}

fn suggest_unlimited(text: &str) -> Option<String> {
    nearest(text, [UNLIMITED]).map(|word| format!("did you mean {word}?"))
}
