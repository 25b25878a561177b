//! The arguments for QEMU in the option `args`: those of the admin, and ours.

use std::fmt;
use std::str::Chars;

use crate::vcpu_slots::VcpuSlots;
use crate::virtio_mem::Device;

/// The devices that a preparation adds to `args`. Their exact words are the evidence of it, also in a clone or a backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OwnArgs {
    pub virtio_mem: Option<Device>,
    pub vcpu_slots: Option<VcpuSlots>,
}

impl OwnArgs {
    /// Our part of `args`, and the rest.
    pub fn find(args: &str) -> (Self, String) {
        let (virtio_mem, rest) = Device::find(args).unzip();
        let rest = rest.unwrap_or_else(|| args.to_owned());
        let (vcpu_slots, without_slots) = VcpuSlots::find(&rest).unzip();
        (Self { virtio_mem, vcpu_slots }, without_slots.unwrap_or(rest))
    }

    /// `args` with these words in place of our earlier ones; `None` if nothing is left. Ours come first, so that no quote of the
    /// admin can change their meaning.
    pub fn written_to(self, args: Option<&str>) -> Option<String> {
        let (_, rest) = Self::find(args.unwrap_or_default());
        let parts = [
            self.virtio_mem.map(|device| device.to_string()),
            self.vcpu_slots.map(|slots| slots.to_string()),
            Some(rest).filter(|rest| !rest.is_empty()),
        ];
        parts.into_iter().flatten().reduce(|all, part| format!("{all} {part}"))
    }
}

/// `args` without these whole `words`, if they have them.
pub(crate) fn without(args: &str, words: &str) -> Option<String> {
    let (before, after) = args.split_once(words)?;
    let rest = format!("{before}{}", after.trim_start());
    (after.is_empty() || after.starts_with(' ')).then(|| rest.trim_end().to_owned())
}

/// The words that QEMU gets. They can hold secrets, so only the names of options are ever shown.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Args(Vec<String>);

/// One option of QEMU.
#[derive(Clone, Copy)]
pub(crate) struct Argument<'a> {
    /// The name without its dashes; empty for a word that belongs to no option.
    pub(crate) name: &'a str,
    /// Empty for an option without a value.
    pub(crate) value: &'a str,
}

impl Args {
    /// Splits `text` as Proxmox VE does, with `shellwords` of Perl's Text::ParseWords (pve-common: Tools.pm: split_args). Unlike in a
    /// shell, `#` starts no comment, and a backslash also escapes within quotes. `None` if a quote or an escape does not end;
    /// Proxmox VE then passes no word at all.
    pub fn split(text: &str) -> Option<Self> {
        let mut words = Vec::new();
        let mut word: Option<String> = None;
        let mut chars = text.chars();
        while let Some(char) = chars.next() {
            match char {
                '\\' => word.get_or_insert_default().push(chars.next()?),
                '"' | '\'' => read_quoted(char, &mut chars, word.get_or_insert_default())?,
                _ if char.is_ascii_whitespace() => words.extend(word.take()),
                _ => word.get_or_insert_default().push(char),
            }
        }
        words.extend(word);
        Some(Self(words))
    }

    /// The words, without their quotes.
    pub fn words(&self) -> &[String] {
        &self.0
    }

    /// The options in their order. A word with a dash is an option, although QEMU can take it as a value.
    pub(crate) fn options(&self) -> impl Iterator<Item = Argument<'_>> {
        let mut words = self.0.iter().map(String::as_str).peekable();
        std::iter::from_fn(move || {
            let name = words.next_if(|word| word.starts_with('-'));
            let value = words.next_if(|word| !word.starts_with('-'));
            name.or(value).map(|_| Argument {
                name: name.map_or("", name_of),
                value: value.unwrap_or_default(),
            })
        })
    }

    /// The first of `names` that is among the options.
    pub(crate) fn first_of<'a>(&self, names: &[&'a str]) -> Option<&'a str> {
        let is_set = |name: &&str| self.options().any(|option| option.name == *name);
        names.iter().copied().find(is_set)
    }

    /// Whether the value of an option with this `name` contains `part`.
    pub(crate) fn has(&self, name: &str, part: &str) -> bool {
        self.options().any(|option| option.name == name && option.value.contains(part))
    }
}

fn name_of(option: &str) -> &str {
    let name = option.trim_start_matches('-');
    name.split_once('=').map_or(name, |(name, _)| name)
}

/// Appends the text up to the closing `quote` to `word`.
fn read_quoted(quote: char, chars: &mut Chars<'_>, word: &mut String) -> Option<()> {
    loop {
        match chars.next()? {
            char if char == quote => return Some(()),
            '\\' if quote == '"' => word.push(chars.next()?),
            '\\' => word.extend(['\\', chars.next()?]),
            char => word.push(char),
        }
    }
}

impl fmt::Debug for Args {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Args").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_are_those_of_perl() {
        // From Text::ParseWords 3.31.
        for (text, words) in [
            ("  -a  b\t-c ", &["-a", "b", "-c"][..]),
            ("-a 'b -m c'd \"\"", &["-a", "b -m cd", ""]),
            (r#"a\ b "c\"\d" 'e\'f'"#, &["a b", "c\"d", r"e\'f"]),
            ("-a # -m 1", &["-a", "#", "-m", "1"]),
        ] {
            assert_eq!(Args::split(text).unwrap().words(), words, "{text}");
        }
        for text in ["-a 'b", "-a \"b", "-a b\\"] {
            assert_eq!(Args::split(text), None, "{text}");
        }
    }

    #[test]
    fn text_in_quotes_is_no_option_however_long_it_is() {
        let ignition = "mkdir -m 700 /a; ".repeat(500);
        let args = Args::split(&format!("-fw_cfg 'string={ignition}' --numa node")).unwrap();
        assert_eq!(args.first_of(&["m", "numa"]), Some("numa"));
    }
}
