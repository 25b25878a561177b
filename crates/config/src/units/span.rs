//! Ranges of sizes, such as `4..16`, or `none`.

use std::ops::RangeInclusive;

use super::Scalar;
use crate::form::ValueForm;
use crate::keys::{CORES, MEMORY};
use vm_autoscale_model::{Cores, Mib, Span};

/// The word for no range.
const NONE: &str = "none";

/// Reads a range whose ends are within `bounds`.
fn read<T: Scalar + Copy + PartialOrd>(
    text: &str,
    bounds: &RangeInclusive<T>,
) -> Result<Option<Span<T>>, Option<String>> {
    if text == NONE {
        return Ok(None);
    }
    let Some((least, most)) = text.split_once("..") else {
        // A single size is invalid. The hint suggests a range from the smallest permitted size to that size.
        let most = T::read(text)?;
        return Err(Some(format!("write {}..{}", bounds.start().show(), most.show())));
    };
    let least = T::read(least.trim())?;
    let most = T::read(most.trim())?;
    if least > most {
        return Err(Some(format!("write {}..{}", most.show(), least.show())));
    }
    if bounds.contains(&least) && bounds.contains(&most) {
        Ok(Some(Span { least, most }))
    } else {
        Err(None)
    }
}

fn show<T: Scalar>(span: &Option<Span<T>>) -> String {
    match span {
        Some(Span { least, most }) => format!("{}..{}", least.show(), most.show()),
        None => NONE.to_owned(),
    }
}

/// A range of cores; `None` permits no value.
impl Scalar for Option<Span<Cores>> {
    fn expected() -> String {
        let least = CORES.start().show();
        let most = CORES.end().show();
        format!("a range of cores such as 4..16, within {least} to {most}, or {NONE}")
    }

    fn form() -> ValueForm {
        ValueForm::Pattern(r"^([0-9.]+ ?\.\. ?[0-9.]+|none)$")
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        read(text, &CORES)
    }

    fn show(&self) -> String {
        show(self)
    }
}

/// A range of memory sizes; `None` permits no value.
impl Scalar for Option<Span<Mib>> {
    fn expected() -> String {
        let least = MEMORY.start().show();
        let most = MEMORY.end().show();
        format!("a range of sizes such as 4GiB..16GiB, within {least} to {most}, or {NONE}")
    }

    fn form() -> ValueForm {
        ValueForm::Pattern(r"^([0-9].*\.\..+|none)$")
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        read(text, &MEMORY)
    }

    fn show(&self) -> String {
        show(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_has_both_ends_in_order_and_within_the_bounds() {
        let cores = |text: &str| <Option<Span<Cores>>>::read(text);
        let range = cores("4..16").unwrap();
        assert_eq!(range.show(), "4..16");
        assert_eq!(cores("none"), Ok(None));
        assert_eq!(cores("16..4"), Err(Some("write 4..16".to_owned())));
        assert_eq!(cores("8"), Err(Some("write 0.1..8".to_owned())));
        assert_eq!(cores("0..4"), Err(None));
        let size = <Option<Span<Mib>>>::read("2GiB .. 1.5TiB").unwrap();
        assert_eq!(size.show(), "2GiB..1536GiB");
    }
}
