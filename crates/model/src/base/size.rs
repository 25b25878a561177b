//! Sizes for code that serves both resources.

use std::iter::Sum;
use std::ops::Div;

use derive_more::{Add, AddAssign, Into, Mul, Neg, Sub, SubAssign};
use serde::{Deserialize, Serialize};

use crate::{Amount, Cores, Mib};

/// A size in the unit of its resource: cores or mebibytes. Unlike an [`Amount`], it can be negative, as a difference, and
/// infinite, as an absent limit. [`Resource::amount`](crate::Resource::amount) converts it back.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    PartialOrd,
    Serialize,
    Deserialize,
    Add,
    AddAssign,
    Into,
    Mul,
    Neg,
    Sub,
    SubAssign,
)]
#[serde(transparent)]
pub struct Size(pub f64);

impl Size {
    pub const ZERO: Self = Self(0.0);
    /// No limit.
    pub const INFINITE: Self = Self(f64::INFINITY);

    pub fn to_mib(self) -> Mib {
        Mib::from_f64(self.0)
    }

    pub fn min(self, other: Self) -> Self {
        Self(self.0.min(other.0))
    }

    pub fn max(self, other: Self) -> Self {
        Self(self.0.max(other.0))
    }

    pub fn clamp(self, least: Self, most: Self) -> Self {
        Self(self.0.clamp(least.0, most.0))
    }
}

impl From<Cores> for Size {
    fn from(cores: Cores) -> Self {
        Self(cores.as_f64())
    }
}

impl From<Mib> for Size {
    fn from(mib: Mib) -> Self {
        Self(mib.as_f64())
    }
}

impl From<Amount> for Size {
    fn from(amount: Amount) -> Self {
        Self(amount.value())
    }
}

impl Div<f64> for Size {
    type Output = Self;
    fn div(self, divisor: f64) -> Self {
        Self(self.0 / divisor)
    }
}

impl Div for Size {
    type Output = f64;
    /// How many times `other` fits into the size.
    fn div(self, other: Self) -> f64 {
        self.0 / other.0
    }
}

impl Sum for Size {
    fn sum<I: Iterator<Item = Self>>(sizes: I) -> Self {
        sizes.fold(Self::ZERO, |sum, size| sum + size)
    }
}
