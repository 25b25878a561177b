//! The outcome of a cell, and its words in `outcomes.md`.

use std::fmt;

/// The guests that grow while something is broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Served {
    pub(super) cpu: Whom,
    pub(super) memory: Whom,
}

/// The guests that get more of a resource, from most to fewest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub(super) enum Whom {
    All,
    Other,
    Nobody,
}

impl Whom {
    const WORDS: [(Self, &'static str); 3] =
        [(Self::All, "all"), (Self::Other, "other"), (Self::Nobody, "none")];

    pub(super) fn new(struck: bool, other: bool) -> Self {
        match (struck, other) {
            (true, true) => Self::All,
            (false, true) => Self::Other,
            (_, false) => Self::Nobody,
        }
    }
}

impl Served {
    /// The text for the page: the `expected` cell if this outcome meets it.
    pub(super) fn as_cell(self, expected: Option<&String>) -> String {
        let met = expected.filter(|cell| self.meets(cell));
        met.map_or_else(|| self.to_string(), String::clone)
    }

    /// Whether this is the outcome in `cell` of the page. A cell that ends with `+` also allows more growth.
    pub(super) fn meets(self, cell: &str) -> bool {
        match cell.strip_suffix('+').map(str::parse::<Self>) {
            Some(least) => {
                least.is_ok_and(|least| self.cpu <= least.cpu && self.memory <= least.memory)
            }
            None => cell.parse() == Ok(self),
        }
    }
}

impl fmt::Display for Served {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = |whom| Whom::WORDS.iter().find(|(known, _)| *known == whom);
        let word = |whom| word(whom).map_or("", |(_, word)| word);
        if self.cpu == self.memory {
            f.write_str(word(self.cpu))
        } else {
            write!(f, "{}/{}", word(self.cpu), word(self.memory))
        }
    }
}

impl std::str::FromStr for Served {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let read = |word: &str| {
            let known = Whom::WORDS.iter().find(|(_, known)| *known == word);
            known.map(|(whom, _)| *whom).ok_or(format!("{text:?} is no outcome"))
        };
        let (cpu, memory) = text.split_once('/').unwrap_or((text, text));
        Ok(Self { cpu: read(cpu)?, memory: read(memory)? })
    }
}
