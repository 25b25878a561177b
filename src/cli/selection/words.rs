//! The guests on a command line. People type lists and ranges with spaces, at which the shell splits them into words.

use std::ops::Deref;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::read_guest;
use vm_autoscale_model::VmPattern;

/// The ID of the argument.
const ID: &str = "guests";

/// The positional arguments of a selection.
#[derive(Debug, Clone, Default)]
pub(in crate::cli) struct Guests(pub(super) Vec<VmPattern>);

impl Deref for Guests {
    type Target = [VmPattern];

    fn deref(&self) -> &[VmPattern] {
        &self.0
    }
}

impl clap::Args for Guests {
    fn augment_args(command: Command) -> Command {
        let guests = Arg::new(ID)
            .value_name("GUEST")
            .help("VMIDs, ranges such as 101-199, or names; * in a name matches any characters")
            .long_help(
                "VMIDs, ranges such as 101-199, or names; * in a name matches any characters. \
                 Write a name of digits as name:2024.",
            )
            .num_args(1..)
            .action(ArgAction::Append)
            // The end of `101 -105` is no option.
            .allow_negative_numbers(true);
        command.arg(guests)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for Guests {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let words = matches.get_many::<String>(ID).into_iter().flatten();
        let invalid = |why| clap::Error::raw(ErrorKind::ValueValidation, format!("{why}\n"));
        read(words.map(String::as_str)).map(Self).map_err(invalid)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Reads `words`. Commas and spaces separate guests, except for the spaces within a range and after `pool:`.
fn read<'a>(words: impl Iterator<Item = &'a str>) -> Result<Vec<VmPattern>, String> {
    let is_numeric = |text: &str| text.bytes().all(|b| b.is_ascii_digit() || b == b'-');
    let mut guests: Vec<String> = Vec::new();
    let mut is_after_comma = false;
    for word in words {
        // A script with an unset variable must not get the whole node.
        if word.trim().is_empty() {
            guests.push(String::new());
        }
        for (index, part) in word.split(',').enumerate() {
            is_after_comma |= index > 0;
            for piece in part.split_whitespace() {
                let continues = |last: &&mut String| {
                    let is_range = is_numeric(last)
                        && is_numeric(piece)
                        && (last.ends_with('-') || piece.starts_with('-'));
                    !is_after_comma && (is_range || last.ends_with(':'))
                };
                match guests.last_mut().filter(continues) {
                    Some(last) => last.push_str(piece),
                    None => guests.push(piece.to_owned()),
                }
                is_after_comma = false;
            }
        }
    }
    if is_after_comma && guests.is_empty() {
        guests.push(String::new());
    }
    let read = |guest: &String| {
        read_guest(guest).map_err(|why| format!("invalid value {guest:?} for '[GUEST]...': {why}"))
    };
    guests.iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_config::Scalar;

    fn shown(words: &[&str]) -> Result<String, String> {
        let guests = read(words.iter().copied())?;
        Ok(Vec::from_iter(guests.iter().map(Scalar::show)).join(" "))
    }

    #[test]
    fn spaces_in_a_list_or_a_range_mean_the_same_with_and_without_quotes() {
        for (typed, meant) in [
            ("101,102", "101 102"),
            ("101, 102", "101 102"),
            ("101 , 102,", "101 102"),
            ("101 - 105", "101-105"),
            ("pool: prod", "pool:prod"),
            ("101- 105 200 -205", "101-105 200-205"),
            ("web, 101 - 105, db-1 110", "name:web 101-105 name:db-1 110"),
        ] {
            assert_eq!(shown(&[typed]).as_deref(), Ok(meant));
            let split = Vec::from_iter(typed.split(' '));
            assert_eq!(shown(&split).as_deref(), Ok(meant));
        }
    }

    #[test]
    fn an_incomplete_selection_selects_nothing() {
        let wrong: [&[&str]; 9] = [
            &[""],
            &[","],
            &["101", ""],
            &["101", "-"],
            &["-105"],
            &["101,", "-105"],
            &["101-,105"],
            &["web", "-", "105"],
            &["101", "-", "105", "-", "110"],
        ];
        for words in wrong {
            assert!(shown(words).is_err(), "{words:?}");
        }
        let reversed = shown(&["105", "-", "101"]).unwrap_err();
        assert!(reversed.ends_with("write 101-105"), "{reversed}");
        assert_eq!(shown(&[]).as_deref(), Ok(""));
    }
}
