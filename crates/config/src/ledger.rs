//! The section `ledger`: the currency, and the prices by profile and first day.

use jiff::civil::Date;

use super::form::ValueForm;
use super::provenance::Effective;
use super::resolve::origin;
use super::section::{Section, Spanned};
use super::units::{ProfileName, Scalar};
use vm_autoscale_model::{LedgerSettings, Price, Prices};

/// The largest number of plans, which is that of profiles.
const PLANS: usize = 64;
/// The largest number of price changes of a plan: one a month for 20 years.
const CHANGES: usize = 240;

#[derive(Debug, Clone)]
pub(super) struct Ledger {
    currency: Option<Spanned<Currency>>,
    /// The prices with their profile and their first day.
    prices: Vec<(String, Date, Spanned<Prices>)>,
}

pub(super) fn read(mut section: Section<'_>) -> Ledger {
    let currency = section.value("currency");
    let mut prices = Vec::new();
    let plans = section.section("prices");
    for (plan, days) in plans.subsections::<ProfileName>("PROFILE", PLANS) {
        for (day, mut of_day) in days.subsections::<Date>("DATE", CHANGES) {
            let value = Prices {
                core_hour: of_day.get("core_hour").unwrap_or_default(),
                gib_hour: of_day.get("gib_hour").unwrap_or_default(),
            };
            let place = of_day.place();
            let path = of_day.path().to_owned();
            of_day.finish();
            let written = Spanned { value, place, path };
            prices.push((plan.value.0.clone(), day.value, written));
        }
    }
    section.finish();
    Ledger { currency, prices }
}

impl Ledger {
    /// The settings. Each value from the file is added to `trace`.
    pub(super) fn settings(&self, trace: &mut Vec<Effective>) -> LedgerSettings {
        let mut settings = LedgerSettings::default();
        if let Some(currency) = &self.currency {
            settings.currency = Some(currency.value.0.clone());
            trace.push(Effective {
                key: "ledger.currency".to_owned(),
                value: currency.value.show(),
                from: origin(Some(currency)),
            });
        }
        for (plan, day, written) in &self.prices {
            let Prices { core_hour, gib_hour } = written.value;
            trace.push(Effective {
                key: format!("ledger.prices.{plan}.{day}"),
                value: format!("core_hour {core_hour}, gib_hour {gib_hour}"),
                from: origin(Some(written)),
            });
            let of_plan = settings.prices.entry(plan.clone()).or_default();
            of_plan.insert(*day, written.value);
        }
        settings
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Currency(String);

impl Scalar for Currency {
    fn expected() -> String {
        "a currency such as EUR, up to 8 letters or symbols".to_owned()
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        let fits = |c: char| c.is_alphabetic() || matches!(c, '€' | '$' | '£' | '¥');
        let is_one = (1..=8).contains(&text.chars().count()) && text.chars().all(fits);
        is_one.then(|| Self(text.to_owned())).ok_or(None)
    }

    fn show(&self) -> String {
        self.0.clone()
    }
}

/// The largest price of an hour, in whole units of the currency.
const PRICE_MAX: u64 = 1_000_000;

impl Scalar for Price {
    fn expected() -> String {
        format!("a price such as 0.012, up to {PRICE_MAX}, with at most 6 decimals")
    }

    fn form() -> ValueForm {
        ValueForm::Number
    }

    /// Reads the digits as integers, because a binary fraction would change the price.
    fn read(text: &str) -> Result<Self, Option<String>> {
        let (whole, decimals) = text.split_once('.').unwrap_or((text, "0"));
        let is_number = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
        if !is_number(whole) || !is_number(decimals) {
            let hint = text.contains(',').then(|| format!("write {}", text.replace(',', ".")));
            return Err(hint);
        }
        if decimals.len() > 6 {
            return Err(None);
        }
        let whole: u64 = whole.parse().map_err(|_| None)?;
        let millionths: u64 = format!("{decimals:0<6}").parse().map_err(|_| None)?;
        let price = whole.saturating_mul(1_000_000).saturating_add(millionths);
        (price <= PRICE_MAX * 1_000_000).then_some(Self(price)).ok_or(None)
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

/// The first day on which prices are valid.
impl Scalar for Date {
    fn expected() -> String {
        "a date such as 2026-12-01".to_owned()
    }

    fn form() -> ValueForm {
        ValueForm::Pattern(r"^[0-9]{4}-[0-9]{2}-[0-9]{2}$")
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        // jiff also accepts a time after the date.
        if text.len() == 10 { text.parse().map_err(|_| None) } else { Err(None) }
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_price_is_read_exactly_and_bad_numbers_are_refused() {
        for (text, millionths) in
            [("0.012", 12_000), ("3", 3_000_000), ("0.000001", 1), ("10.10", 10_100_000)]
        {
            assert_eq!(Price::read(text), Ok(Price(millionths)), "{text}");
        }
        for bad in [
            "",
            ".5",
            "1.",
            "-1",
            "0,5",
            "1e3",
            "0.0000001",
            "2000000",
            "NaN",
            "99999999999999999999",
        ] {
            assert!(Price::read(bad).is_err(), "{bad:?}");
        }
        assert_eq!(Price(12_000).show(), "0.012");
        assert_eq!(Price(3_000_000).show(), "3");
    }
}
