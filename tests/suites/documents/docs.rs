//! Every item that the written pages name exists, and the pages name every item that exists.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "what fails here fails the test")]

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use vm_autoscale::cli;
use vm_autoscale_config as config;
use vm_autoscale_host::clock;
use vm_autoscale_model::{Argv, Moment, ProgramQuestion, Resource, VmName};
use vm_autoscale_notify as notify;
use vm_autoscale_pve::dialog::Dialog;

/// The written pages. The manual pages are made from the code, and tests/suites/documents/generated holds them to it.
fn pages() -> Vec<(String, String)> {
    let mut paths = crate::links::pages();
    // These name what earlier releases had, and quote the changelog of the package.
    paths.retain(|path| !path.ends_with("CHANGELOG.md") && !path.ends_with("RELEASING.md"));
    let page = |path: std::path::PathBuf| {
        let text = fs::read_to_string(&path).unwrap();
        (path.display().to_string(), text)
    };
    paths.into_iter().map(page).collect()
}

/// The code on a page: the lines of its fenced blocks and the spans between backticks.
fn code(text: &str) -> Vec<&str> {
    let mut code = Vec::new();
    for (i, block) in text.split("```").enumerate() {
        if i % 2 == 1 {
            code.extend(block.lines().map(str::trim));
        } else {
            code.extend(block.split('`').skip(1).step_by(2));
        }
    }
    code
}

fn all_code() -> Vec<(String, String)> {
    let all = pages().into_iter().flat_map(|(page, text)| {
        let found: Vec<_> = code(&text).into_iter().map(str::to_owned).collect();
        found.into_iter().map(move |code| (page.clone(), code))
    });
    all.collect()
}

/// Words of lower-case letters, digits and `joint`, which is in each of them.
fn is_word(word: &str, joint: char) -> bool {
    word.starts_with(|c: char| c.is_ascii_lowercase())
        && word.split(joint).all(|part| !part.is_empty())
        && word
            .chars()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_' || c == joint)
        && word.contains(joint)
}

/// The arguments of a code sample that begins with `vm-autoscale`, up to the end of the command.
fn call(code: &str) -> Option<Vec<&str>> {
    let mut words = code.trim_start_matches("# ").split_whitespace();
    (words.next() == Some("vm-autoscale"))
        .then(|| words.take_while(|word| !["#", "|", "&&", ";"].contains(word)).collect())
}

#[test]
fn every_command_and_option_on_a_page_exists() {
    let command = cli::command();
    let mut calls = 0;
    for (page, code) in all_code() {
        let Some(words) = call(&code) else { continue };
        let Some(name) = words.first().filter(|word| !word.starts_with('-')) else {
            continue;
        };
        calls += 1;
        let sub = command.find_subcommand(name);
        let sub = sub.unwrap_or_else(|| panic!("{page}: no command `{name}` ({code})"));
        for option in words.iter().filter_map(|word| word.strip_prefix("--")) {
            let known = |c: &clap::Command| c.get_arguments().any(|a| a.get_long() == Some(option));
            assert!(known(sub) || known(&command), "{page}: `{name}` has no --{option}");
        }
    }
    assert!(calls >= 5, "found only {calls} calls: the test reads nothing");
}

#[test]
fn every_command_is_on_a_page() {
    let named: BTreeSet<String> =
        all_code().iter().filter_map(|(_, code)| Some(call(code)?.first()?.to_string())).collect();
    let command = cli::command();
    for command in command.get_subcommands().filter(|c| !c.is_hide_set()) {
        let name = command.get_name();
        assert!(named.contains(name), "no page names `vm-autoscale {name}`");
    }
}

#[test]
fn every_configuration_key_on_a_page_exists() {
    let keys = config::known_keys::<notify::Settings>();
    let sections: BTreeSet<&str> = keys.keys().filter_map(|k| k.split('.').next()).collect();
    let mut checked = 0;
    for (page, code) in all_code() {
        let section = code.split('.').next().unwrap_or_default();
        if !is_word(&code, '.') || code.ends_with(".db") || !sections.contains(section) {
            continue;
        }
        checked += 1;
        assert!(keys.contains_key(&code), "{page}: the configuration has no `{code}`");
    }
    assert!(checked >= 3, "found only {checked} keys: the test reads nothing");
}

#[test]
fn every_section_of_the_configuration_is_on_a_page() {
    let code = all_code();
    for key in config::known_keys::<notify::Settings>().keys() {
        let section = key.split('.').next().unwrap_or_default();
        let named = code.iter().any(|(_, code)| {
            code.strip_prefix(section)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', ':']))
        });
        assert!(named, "no page names the section `{section}`");
    }
}

/// Loads each YAML mapping on a page that has a section `notify`, or each one without.
fn load_examples(with_notify: bool) {
    let mut loaded = 0;
    for (page, text) in pages() {
        let blocks = text.split("```").skip(1).step_by(2);
        for yaml in blocks.filter_map(|block| block.strip_prefix("yaml\n")) {
            let value: serde_yaml::Value = serde_yaml::from_str(yaml).expect(&page);
            // A list is a file of another program.
            if value.is_sequence() || value.get("notify").is_some() != with_notify {
                continue;
            }
            let valid = config::read::<notify::Settings>(yaml.as_bytes(), Path::new(&page));
            let valid = valid.unwrap_or_else(|error| panic!("{error}\n{yaml}"));
            assert_eq!(valid.warnings, [], "{page}:\n{yaml}");
            loaded += 1;
        }
    }
    assert!(loaded >= 3, "found only {loaded} examples");
}

#[test]
fn every_configuration_on_a_page_loads_without_a_warning() {
    load_examples(false);
}

#[test]
#[cfg_attr(not(feature = "tls"), ignore = "needs --features tls")]
fn every_notification_channel_on_a_page_loads_without_a_warning() {
    load_examples(true);
}

/// The example of a policy program.
fn policy_program() -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/policy.py");
    fs::read_to_string(path).unwrap()
}

fn page_about_policy_programs() -> String {
    let mut pages = pages().into_iter();
    let page = pages.find(|(page, _)| page.ends_with("docs/policies.md"));
    page.unwrap().1
}

#[test]
fn the_page_about_policy_programs_shows_the_question_that_the_agent_asks() {
    let page = page_about_policy_programs();
    let shown = page.lines().find(|line| line.starts_with("{\"id\":7,"));
    let mut shown: serde_json::Value = serde_json::from_str(shown.unwrap()).unwrap();
    shown.as_object_mut().unwrap().remove("id");
    let cores = |cores| Resource::Cpu.amount(cores);
    let question = ProgramQuestion {
        program: Argv::default(),
        vm: "101".parse().unwrap(),
        name: VmName::new("web"),
        resource: Resource::Cpu,
        time: Moment::from_millis(1_797_584_400_000),
        allocation: cores(2.0),
        min: cores(1.0),
        max: cores(8.0),
        step: cores(1.0),
        used: vec![cores(1.98)],
        waiting: Some(cores(0.02)),
        short: false,
    };
    assert_eq!(shown, serde_json::to_value(question).unwrap());
}

#[test]
#[ignore = "needs python3"]
fn the_example_of_a_policy_program_answers_what_the_agent_asks() {
    let question = |used: f64, short| ProgramQuestion {
        program: Argv::default(),
        vm: "101".parse().unwrap(),
        name: VmName::new("web"),
        resource: Resource::Cpu,
        time: clock::now(),
        allocation: Resource::Cpu.amount(2.0),
        min: Resource::Cpu.amount(1.0),
        max: Resource::Cpu.amount(8.0),
        step: Resource::Cpu.amount(1.0),
        used: vec![Resource::Cpu.amount(used)],
        waiting: None,
        short,
    };
    let python = std::env::split_paths(&std::env::var_os("PATH").unwrap())
        .map(|folder| folder.join("python3"))
        .find(|python| python.exists())
        .expect("python3 is installed");
    // As text, because the agent refuses a file of a checkout that others can change, such as one in /tmp.
    let argv = [python.display().to_string(), "-c".to_owned(), policy_program()];
    let mut dialog = Dialog::start(&argv.into(), |line| eprintln!("{line}")).unwrap();
    let mut wants = |used, short| {
        let answer = dialog.query_program(&question(used, short));
        answer.unwrap().value()
    };
    assert_eq!(wants(1.5, false), 2.0, "a third more than 1.5");
    assert_eq!(wants(0.3, false), 2.0, "the peak counts");
    assert_eq!(wants(1.6, false), 2.0, "a small difference is no change");
    assert_eq!(wants(2.0, true), 4.0, "twice as much for a VM that is throttled");
}

#[test]
fn the_readme_has_the_versions_of_the_project() {
    let readme = include_str!("../../../README.md");
    let follows = |phrase: &str| {
        let words = readme.split(phrase).skip(1);
        words.map(|rest| rest.split([' ', '_']).next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(follows("Rust "), [env!("CARGO_PKG_RUST_VERSION")]);
    let changelog = include_str!("../../../debian/changelog");
    let package = changelog.split(['(', ')']).nth(1).unwrap();
    assert_eq!(follows("vm-autoscale_"), [package]);
}
