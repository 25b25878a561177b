//! The annotated examples and the shipped file: they load, have every key, and show the built-in values.

use super::*;

#[test]
fn the_annotated_examples_have_every_key_and_only_known_ones() {
    let mut written = Vec::new();
    for file in ["examples/config.yaml", "examples/notify.yaml"] {
        let text = fs::read_to_string(file).unwrap();
        let value: serde_yaml::Value = serde_yaml::from_str(&text).unwrap();
        collect("", &value, &mut written);
    }
    let known = config::known_keys::<notify::Settings>();
    for key in known.keys() {
        // A VM's section has the keys of a profile, which the example shows once.
        let in_profile = key.replacen("vms.VMID", "profiles.NAME", 1);
        // Each secret can stand in a file or a credential, which the example shows once.
        let source = [".file", ".credential"].iter().any(|end| key.ends_with(end));
        let shown = written.contains(key) || written.contains(&in_profile) || source;
        assert!(shown, "the examples lack {key}");
    }
    // Loading an example rejects unknown keys. This test checks that each one is found under its own name.
    for key in &written {
        let free = FREE.iter().any(|(path, name)| *key == format!("{path}.{name}"));
        assert!(free || known.contains_key(key), "{key} is not known");
    }
}

/// The sections whose keys the admin chooses, and their placeholders in the documentation.
const FREE: [(&str, &str); 9] = [
    ("profiles", "NAME"),
    ("profiles.NAME.schedule", "NAME"),
    ("vms", "VMID"),
    ("hooks", "NAME"),
    ("ledger.prices", "PROFILE"),
    ("ledger.prices.PROFILE", "DATE"),
    ("notify.channels", "NAME"),
    ("notify.channels.NAME.headers", "NAME"),
    ("notify.channels.NAME.fields", "NAME"),
];

/// The paths of all keys, with the placeholders that documentation uses.
fn collect(path: &str, value: &serde_yaml::Value, keys: &mut Vec<String>) {
    for (key, value) in value.as_mapping().into_iter().flatten() {
        let key = match FREE.iter().find(|(free, _)| *free == path) {
            Some((_, name)) => (*name).to_owned(),
            None => key.as_str().unwrap().to_owned(),
        };
        let path = match path {
            "" => key,
            path => format!("{path}.{key}"),
        };
        collect(&path, value, keys);
        keys.push(path);
    }
}

#[test]
#[cfg_attr(not(feature = "tls"), ignore = "needs --features tls")]
fn the_annotated_notify_section_loads_and_shows_the_built_in_values() {
    let loaded = config::load::<notify::Settings>(Path::new("examples/notify.yaml")).unwrap();
    assert_eq!(loaded.warnings, []);
    let (shown, built_in) = (loaded.notify, notify::Settings::default());
    assert_eq!(shown.gather, built_in.gather);
    assert_eq!(shown.repeat_after, built_in.repeat_after);
    let phone = &shown.channels["phone"];
    let usual = notify::ChannelSettings::new(phone.kind.clone());
    assert_eq!(phone.max_per_hour, usual.max_per_hour);
    assert_eq!(phone.timeout, usual.timeout);
    assert_eq!(phone.route.severities, usual.route.severities);
}

#[test]
fn the_shipped_files_load_without_a_warning() {
    for file in ["etc/vm-autoscale/config.yaml", "examples/config.yaml"] {
        let (text, result) = check(Path::new(file), None, OutputFormat::Text);
        assert_eq!(result, CheckResult::Valid, "{text}");
    }
}

#[test]
fn the_annotated_example_shows_the_built_in_values() {
    let shown =
        config::load::<notify::Settings>(Path::new("examples/config.yaml")).unwrap().settings;
    let built_in = Settings::default();
    assert_eq!(shown.check_interval, built_in.check_interval);
    assert_eq!(shown.select.tags, built_in.select.tags);
    // Limits have no built-in value that could be written, so that another profile shows them.
    let mut profile = shown.profiles["default"].clone();
    profile.schedule.clear();
    assert_eq!(profile, built_in.profiles["default"]);
    let mut host = built_in.host;
    (host.is_reserve_written, host.is_max_memory_written) = (true, true);
    assert_eq!(shown.host, host);
}

#[test]
fn the_shipped_file_equals_the_built_in_settings() {
    let loaded =
        config::load::<notify::Settings>(Path::new("etc/vm-autoscale/config.yaml")).unwrap();
    assert_eq!(loaded.settings, built_in(&loaded.settings));
}
