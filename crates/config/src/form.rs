//! The description of a key's value, for the manual page and the schema.

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeySpec {
    /// The expected value in words: `a size such as 4GiB or 512MiB, 16MiB to 4TiB`.
    pub expects: String,
    /// The expected value for programs.
    pub form: Form,
}

/// The kind of value that a key has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Form {
    Value(ValueForm),
    List(ValueForm),
    Section,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ValueForm {
    /// One of these words.
    Words(Vec<&'static str>),
    /// A number without a unit.
    Number,
    /// Text that matches this regular expression (of ECMA-262, as JSON schemas use it).
    Pattern(&'static str),
    /// A number, or text that matches this regular expression.
    NumberOrPattern(&'static str),
    Text,
}
