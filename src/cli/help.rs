//! What the help shows first: the commands in groups, and the options that most calls need.
//!
//! The manual page and the completions have all commands and options.

use clap::{Arg, Command};

use super::table::wrapped;
use vm_autoscale_model::CONFIG_FILE;

/// The headings of the help with their commands. A command that only a service or a package's script runs is in no group.
const GROUPS: [(&str, &[&str]); 2] = [
    ("Scale guests", &["report", "check-config", "manage", "pause", "resume", "release"]),
    ("Find out why", &["status", "explain", "history", "doctor"]),
];

/// The groups that `--help` lists and `-h` does not.
const RARE_GROUPS: [(&str, &[&str]); 4] = [
    ("Find the right sizes", &["rightsize", "trends"]),
    ("Plan and bill", &["backtest", "ledger"]),
    ("Set up", &["prepare", "notify-test", "import-config"]),
    ("For special cases", &["top", "limits", "hint", "apply", "make-room"]),
];

/// The options that `--help` shows and `-h` does not, in every command that has them.
const RARE_OPTIONS: [&str; 15] = [
    "agent",
    "at",
    "backup",
    "cancel",
    "cpu-method",
    "deflate-on-oom",
    "force",
    "guest-agent",
    "memory-method",
    "offline",
    "root",
    "rule",
    "step",
    "terraform",
    "vm",
];

/// Gives `program` the help in groups, and moves the rare commands and options to the long help.
pub(super) fn arranged(program: Command) -> Command {
    let styles = program.get_styles();
    let header = *styles.get_header();
    let literal = *styles.get_literal();
    let names = GROUPS.iter().chain(&RARE_GROUPS).flat_map(|(_, names)| names.iter());
    let width = names.map(|name| name.len()).max().unwrap_or(0);
    let group = |(heading, names): (&str, &[&str])| {
        let mut text = format!("{header}{heading}:{header:#}");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().cloned().unwrap_or_default();
            let indent = " ".repeat(width + 4);
            let about = wrapped(&format!("{indent}{about}"), 80);
            let about = about.trim();
            text += &format!("\n  {literal}{name:width$}{literal:#}  {about}");
        }
        text
    };
    let rare = RARE_GROUPS.map(group).join("\n\n");
    let groups = GROUPS.map(group).join("\n\n");
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{groups}{{after-help}}\n\n\
         {header}Options:{header:#}\n{{options}}\n\n\
         `vm-autoscale COMMAND --help` explains a command. To let VM 117 grow, write this\n\
         to {CONFIG_FILE} (more in `man vm-autoscale-guests`):\n  \
         select: {{vms: [117]}}\n  \
         vms:\n    \
         117:\n      \
         prepare: true\n      \
         cpu: {{max: 200%}}\n      \
         memory: {{max: 200%}}"
    );
    program
        .after_help("`vm-autoscale --help` and `man vm-autoscale` list more commands.")
        .after_long_help(rare)
        .help_template(template)
        .mut_args(in_long_help_if_rare)
        .mut_subcommands(|command| command.mut_args(in_long_help_if_rare))
}

fn in_long_help_if_rare(option: Arg) -> Arg {
    let is_listed = option.get_long().is_some_and(|long| RARE_OPTIONS.contains(&long));
    let is_rare = is_listed || option.is_hide_short_help_set();
    option.hide_short_help(is_rare)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::command;
    use clap::builder::StyledStr;

    #[test]
    fn the_help_lists_every_command_but_those_of_services_and_scripts() {
        let mut program = command();
        let help = program.render_long_help().to_string();
        let visible = program.get_subcommands().filter(|it| !it.is_hide_set());
        let unlisted =
            visible.map(Command::get_name).filter(|name| !help.contains(&format!("\n  {name} ")));
        assert_eq!(Vec::from_iter(unlisted), ["run", "metrics", "web", "completions", "help"]);
        assert!(help.lines().all(|line| line.len() <= 100), "{help}");
        insta::assert_snapshot!(program.render_help());
    }

    #[test]
    fn a_rare_option_is_only_in_the_long_help() {
        let mut program = command();
        program.build();
        for rare in RARE_OPTIONS {
            let has_it = |it: &&Command| it.get_arguments().any(|it| it.get_long() == Some(rare));
            let mut command = program.get_subcommands().find(has_it).unwrap().clone();
            let lists_it = |help: StyledStr| help.to_string().contains(&format!("  --{rare}"));
            assert!(lists_it(command.render_long_help()), "{rare}");
            assert!(!lists_it(command.render_help()), "{rare}");
        }
    }
}
