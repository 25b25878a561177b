//! Lists of numbers, as the kernel and Proxmox VE write them.

use std::collections::BTreeSet;

/// Parses a list of numbers and ranges, such as `0,5,8-11`.
pub fn numbers(text: &str, separator: char) -> Option<BTreeSet<u64>> {
    // `parse` would accept a sign.
    let number = |text: &str| {
        let digits = text.bytes().all(|b| b.is_ascii_digit());
        digits.then(|| text.parse::<u64>().ok()).flatten()
    };
    let mut numbers = BTreeSet::new();
    for part in text.split(separator).map(str::trim) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let range = number(first).zip(number(last));
        // Linux supports at most 8192 CPUs on x86_64.
        let (first, last) = range.filter(|(first, last)| first <= last && *last < 8192)?;
        numbers.extend(first..=last);
    }
    Some(numbers)
}
