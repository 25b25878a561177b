//! Values with their place in the file.

use super::Section;
use crate::fault::Place;

/// A value of the file with its place.
#[derive(Debug, Clone, PartialEq)]
pub struct Spanned<T> {
    pub value: T,
    pub place: Place,
    /// The full path of the key: `profiles.default.cpu.max`.
    pub path: String,
}

/// A list of the file with the place of each item.
pub type SpannedList<T> = Spanned<Vec<Spanned<T>>>;

pub enum ValueOrSection<'a, T> {
    Value(Spanned<T>),
    Section(Section<'a>),
}
