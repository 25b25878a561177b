//! Amounts of money, and their form as text.

use std::fmt;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An amount of money, in hundredths of the currency's unit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, schemars::JsonSchema)]
#[schemars(with = "String", description = "An amount of money.", extend("pattern" = r"^[0-9]+\.[0-9]{2}$"))]
pub struct Money(pub i64);

impl fmt::Display for Money {
    /// `12.30`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}.{:02}", self.0 / 100, self.0 % 100))
    }
}

impl Serialize for Money {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Money {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let parts = text.split_once('.').filter(|(_, hundredths)| hundredths.len() == 2);
        let (units, hundredths) =
            parts.ok_or_else(|| D::Error::custom("expected an amount with two decimals"))?;
        [units, hundredths].concat().parse().map(Self).map_err(D::Error::custom)
    }
}
