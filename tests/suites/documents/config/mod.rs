//! Tests of the configuration file: the messages for faulty files, and the settings of valid files.
//!
//! Each faulty file in `tests/data/config/bad` has beside it the text that it must give. After a deliberate change of
//! a message, `UPDATE=1 cargo test --test documents` writes the texts anew; read the difference before committing it.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]

mod bounds;
mod examples;
mod layers;
mod properties;
mod schedule;
mod typed;

use std::fs;
use std::path::{Path, PathBuf};

use similar::TextDiff;
use vm_autoscale::cli::check_config::{self, CheckConfig, CheckResult};
use vm_autoscale::cli::output::OutputFormat;
use vm_autoscale_config::{self as config, LoadError};
use vm_autoscale_model::{Candidate, Cores, Mib, Percent, Selection, Settings, VmId, VmSettings};
use vm_autoscale_notify as notify;

fn data(path: &str) -> PathBuf {
    Path::new("tests/data/config").join(path)
}

fn yaml_files(dir: &str) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(data(dir))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|ext| ext == "yaml"))
        .collect();
    files.sort();
    files
}

fn id(n: u32) -> VmId {
    VmId::try_from(n).unwrap()
}

/// The output of `check-config` for `file`, without colours and folders, and its result.
fn check(file: &Path, vm: Option<u32>, format: OutputFormat) -> (String, CheckResult) {
    let args =
        CheckConfig { vm: vm.map(id), file: Some(file.to_owned()), ..CheckConfig::default() };
    let mut out = anstream::StripStream::new(Vec::new());
    let result = check_config::run(&args, Path::new("/nowhere"), None, format, &mut out).unwrap();
    let text = String::from_utf8(out.into_inner()).unwrap();
    let folder = format!("{}/", file.parent().unwrap().display());
    (text.replace(&folder, ""), result)
}

/// Compares each printed text with the one kept beside its file, and shows all that differ.
fn compare(texts: Vec<(PathBuf, String)>) {
    let mut differing = String::new();
    for (file, text) in texts {
        let kept = file.with_extension("txt");
        if std::env::var_os("UPDATE").is_some() {
            fs::write(&kept, &text).unwrap();
        }
        let expected = fs::read_to_string(&kept).unwrap_or_default();
        if expected != text {
            let diff = TextDiff::from_lines(&expected, &text);
            let name = kept.display().to_string();
            differing += &diff.unified_diff().header(&name, "printed now").to_string();
        }
    }
    assert!(differing.is_empty(), "\n{differing}");
}

#[test]
fn each_faulty_file_gives_its_precise_errors() {
    let files = yaml_files("bad");
    assert!(files.len() >= 50, "only {} faulty files", files.len());
    let print = |file: PathBuf| {
        let (text, result) = check(&file, None, OutputFormat::Text);
        assert_eq!(result, CheckResult::Faulty, "{}", file.display());
        (file, text)
    };
    compare(files.into_iter().map(print).collect());
}

#[test]
fn each_questionable_file_gives_its_precise_warnings() {
    let print = |file: PathBuf| {
        let (text, result) = check(&file, None, OutputFormat::Text);
        assert_eq!(result, CheckResult::Warnings, "{}", file.display());
        (file, text)
    };
    compare(yaml_files("warn").into_iter().map(print).collect());
}

#[test]
fn the_journal_gets_one_line_a_fault_and_never_a_secret() {
    for file in yaml_files("bad") {
        let error = config::load::<notify::Settings>(&file).unwrap_err();
        let text = error.to_string();
        let debug = format!("{error:?}");
        assert_eq!(text.lines().count(), error.faults().len(), "{text}");
        assert!(!text.contains("hunter"), "{text}");
        assert!(!debug.contains("hunter"), "{debug}");
        assert!(!text.chars().any(|c| c.is_control() && c != '\n'), "{text:?}");
    }
}

#[test]
fn each_good_file_loads_without_a_warning() {
    for file in yaml_files("good") {
        let (text, result) = check(&file, None, OutputFormat::Text);
        assert_eq!(result, CheckResult::Valid, "{text}");
    }
}

#[test]
fn an_empty_file_means_every_default() {
    for file in ["good/empty.yaml", "good/comment.yaml"] {
        let loaded = config::load::<notify::Settings>(&data(file)).unwrap();
        assert_eq!(loaded.settings, built_in(&loaded.settings));
    }
}

#[test]
fn a_section_whose_children_are_commented_out_is_empty() {
    let settings = config::load::<notify::Settings>(&data("good/commented-out-children.yaml"))
        .unwrap()
        .settings;
    assert!(settings.select.tags.is_empty());
    assert_eq!(settings.profiles["default"], VmSettings::default());
    assert!(matches!(settings.selection(&Candidate::new(id(101), &[])), Selection::Managed(_)));
}

#[test]
fn a_missing_file_says_what_to_do() {
    let error = config::load::<notify::Settings>(Path::new("/nowhere/config.yaml")).unwrap_err();
    assert!(matches!(error, LoadError::Missing(_)));
    assert_eq!(
        error.to_string(),
        "/nowhere/config.yaml: no such file. Create the file (an empty file is valid and means all defaults), or \
         name another file"
    );
}

#[test]
fn a_folder_or_a_huge_file_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let error = config::load::<notify::Settings>(dir.path()).unwrap_err();
    assert!(error.to_string().ends_with("is not a regular file"), "{error}");
    let huge = dir.path().join("huge.yaml");
    fs::write(&huge, "#".repeat((1 << 20) + 1)).unwrap();
    let error = config::load::<notify::Settings>(&huge).unwrap_err();
    assert!(error.to_string().contains("larger than 1 MiB"), "{error}");
    fs::write(&huge, "#".repeat(1 << 20)).unwrap();
    assert!(config::load::<notify::Settings>(&huge).is_ok());
}

#[test]
fn settings_apply_in_the_order_vm_profile_default_profile_built_in() {
    let settings = config::load::<notify::Settings>(&data("good/layers.yaml")).unwrap().settings;
    let Selection::Managed(vm) = settings.selection(&Candidate::new(id(101), &[])) else {
        panic!("VM 101 is listed")
    };
    assert_eq!(vm.profile, "big");
    assert_eq!(vm.memory.max, Some(Mib::gib(32)));
    assert_eq!(vm.memory.min, Some(Mib::gib(4)));
    assert_eq!(vm.cpu.max, Some(Cores::whole(4)));
    assert_eq!(vm.cpu.min, None);
    assert_eq!(settings.host.max_memory, Percent::whole(85));
    assert_eq!(settings.host.max_cpu, Percent::whole(90));
}

#[test]
fn a_tag_picks_the_profile_below_a_vms_own_section() {
    let settings = config::load::<notify::Settings>(&data("good/layers.yaml")).unwrap().settings;
    let of = |n, tag: &str| settings.selection(&Candidate::new(id(n), &[tag.to_owned()]));
    let Selection::Managed(vm) = of(103, "autoscale-big") else { panic!("VM 103 is tagged") };
    assert_eq!((vm.priority, vm.memory.max), (5, Some(Mib::gib(64))));
    let Selection::Managed(vm) = of(102, "autoscale") else { panic!("VM 102 is tagged") };
    assert_eq!((vm.cpu.max, vm.memory.max), (Some(Cores::whole(4)), Some(Mib::gib(2))));
    let Selection::Unusable(why) = of(102, "autoscale-big") else {
        panic!("2 GiB at most do not fit 4 GiB at least")
    };
    assert_eq!(
        why,
        "the VM's section does not fit the profile \"big\": memory.min 4GiB is above memory.max 2GiB"
    );
    assert_eq!(of(102, "other"), Selection::No);
    // An unrelated tag with the same prefix.
    assert_eq!(of(102, "autoscale-gone"), Selection::No);
}

#[test]
fn check_config_shows_where_each_value_of_a_vm_comes_from() {
    let file = data("good/layers.yaml");
    let (text, result) = check(&file, Some(101), OutputFormat::Text);
    assert_eq!(result, CheckResult::Valid);
    compare(vec![(data("good/layers-vm-101.txt"), text)]);
    let (json, _) = check(&file, Some(101), OutputFormat::JsonPretty);
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    let max = json["effective"]
        .as_array()
        .unwrap()
        .iter()
        .find(|value| value["key"] == "memory.max")
        .unwrap();
    assert_eq!(
        *max,
        serde_json::json!({"key": "memory.max", "value": "32GiB",
            "from": {"file": {"scope": "node", "path": "vms.101.memory.max", "line": 13, "column": 19}}})
    );
}

#[test]
fn check_config_shows_the_profile_that_a_tag_would_pick() {
    let run = |profile: &str| {
        let args = CheckConfig {
            vm: Some(id(103)),
            profile: Some(profile.to_owned()),
            file: Some(data("good/layers.yaml")),
            ..CheckConfig::default()
        };
        let mut out = Vec::new();
        let result =
            check_config::run(&args, Path::new("/nowhere"), None, OutputFormat::Json, &mut out);
        result.map(|_| serde_json::from_slice::<serde_json::Value>(&out).unwrap())
    };
    assert_eq!(
        run("big").unwrap()["effective"][0],
        serde_json::json!({"key": "profile", "value": "big", "from": "tag"})
    );
    assert_eq!(
        run("bg").unwrap_err().to_string(),
        "there is no profile \"bg\"; the file has: big, default"
    );
}

#[test]
fn a_quiet_check_reports_only_the_faults_that_make_the_file_unusable() {
    let quiet = |file: PathBuf| {
        let args = CheckConfig { quiet: true, file: Some(file), ..CheckConfig::default() };
        let mut out = Vec::new();
        let text = OutputFormat::Text;
        let result = check_config::run(&args, Path::new("/nowhere"), None, text, &mut out).unwrap();
        (result == CheckResult::Faulty, out.is_empty())
    };
    for file in yaml_files("good").into_iter().chain(yaml_files("warn")) {
        assert_eq!(quiet(file.clone()), (false, true), "{}", file.display());
    }
    assert_eq!(quiet(data("bad/02-misspelt-key.yaml")), (true, false));
}

#[test]
fn programs_get_the_faults_as_data() {
    let (json, result) = check(&data("bad/02-misspelt-key.yaml"), None, OutputFormat::Json);
    assert_eq!((json.lines().count(), result), (1, CheckResult::Faulty));
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(
        json["faults"],
        serde_json::json!([{"scope": "node", "line": 4, "column": 7, "path": "profiles.default.cpu",
            "message": "unknown key \"mx\"", "hint": "did you mean \"max\"?"}])
    );
    let (yaml, _) = check(&data("bad/02-misspelt-key.yaml"), None, OutputFormat::Yaml);
    assert!(yaml.contains("result: faulty"), "{yaml}");
}

#[test]
fn anchors_and_merges_are_understood() {
    let settings = config::load::<notify::Settings>(&data("good/anchors.yaml")).unwrap().settings;
    let cpu = |profile: &str| {
        let cpu = &settings.profiles[profile].cpu;
        (cpu.min, cpu.max)
    };
    assert_eq!(cpu("copy"), (Some(Cores::whole(2)), Some(Cores::whole(6))));
    assert_eq!(cpu("part"), (Some(Cores::whole(2)), Some(Cores::whole(12))));
}

fn refused(text: &str) -> String {
    let read = config::read::<notify::Settings>(text.as_bytes(), Path::new("config.yaml"));
    read.unwrap_err().to_string()
}

#[test]
fn a_preset_as_type_and_a_key_of_another_type_are_explained() {
    let why = refused("notify: {channels: {a: {type: telegram}}}\n");
    let expected = "telegram is a preset: write type: webhook and preset: telegram";
    assert!(why.ends_with(expected), "{why}");
    let why = refused("notify: {channels: {a: {type: command, program: /bin/true, token: x}}}\n");
    let expected = "unknown key; this key is valid for another type; known keys: type, program";
    assert!(why.contains(expected), "{why}");
}

#[test]
fn a_topic_of_telegram_is_a_field_like_any_other() {
    let text = "notify: {channels: {a: {type: webhook, preset: telegram, url: \"http://api.example/bot1/sendMessage\", \
                fields: {chat_id: \"-1\", message_thread_id: 42}}}}\n";
    config::read::<notify::Settings>(text.as_bytes(), Path::new("config.yaml")).unwrap();
}

#[test]
fn a_file_of_the_predecessor_is_recognised() {
    let (text, result) =
        check(Path::new("tests/data/import/every-key.yaml"), None, OutputFormat::Text);
    assert_eq!(result, CheckResult::Faulty);
    assert!(text.contains("vm-autoscale import-config every-key.yaml"), "{text}");
}

#[test]
fn a_list_of_any_length_can_be_shown() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("config.yaml");
    let tags: Vec<String> = (0..20_000).map(|n| format!("tag{n}")).collect();
    fs::write(&file, format!("select: {{tags: [{}]}}\n", tags.join(", "))).unwrap();
    let (text, result) = check(&file, None, OutputFormat::Text);
    assert_eq!(result, CheckResult::Valid);
    assert!(text.contains("tag19999]"));
}

/// The built-in settings on the node where `settings` were read.
fn built_in(settings: &Settings) -> Settings {
    Settings { zone: settings.zone.clone(), ..Settings::default() }
}
