//! Turns a parsed command line into words again.

use clap::parser::ValueSource;
use clap::{ArgMatches, ValueEnum};

use super::ON_ALL_NODES;
use crate::cli::output::OutputFormat;

/// The options that choose guests or nodes. A node gets its VMIDs instead.
const CHOOSE: [&str; 3] = ["pool", "tag", ON_ALL_NODES];

/// Whether the user has typed the argument `id`. The command need not have such an argument.
pub(super) fn is_given(args: &ArgMatches, id: &str) -> bool {
    args.ids().any(|known| known.as_str() == id)
        && args.value_source(id) == Some(ValueSource::CommandLine)
}

/// The options that the user has typed for the subcommand `name`, each as one word.
pub(super) fn options(name: &str, args: &ArgMatches) -> Vec<String> {
    let program = crate::cli::command();
    let known = program.find_subcommand(name).into_iter();
    let mut words = Vec::new();
    for arg in known.flat_map(clap::Command::get_arguments) {
        let id = arg.get_id().as_str();
        let is_passed = is_given(args, id) && !CHOOSE.contains(&id);
        if !is_passed {
            continue;
        }
        let Some(long) = arg.get_long() else {
            continue;
        };
        if arg.get_action().takes_values() {
            let values = args.get_raw(id).into_iter().flatten();
            words.extend(values.map(|value| format!("--{long}={}", value.to_string_lossy())));
        } else {
            words.push(format!("--{long}"));
        }
    }
    words
}

/// The option for `format`.
pub(super) fn format(format: OutputFormat) -> String {
    let value = format.to_possible_value().unwrap_or_default();
    format!("--output-format={}", value.get_name())
}
