//! The cluster's settings below the node's own.

use std::path::Path;
use vm_autoscale_model::Cores;

use vm_autoscale::cli::check_config::{self, CheckConfig, CheckResult};
use vm_autoscale::cli::output::OutputFormat;
use vm_autoscale_config::{self as config, ConfigLayer, LoadError, Origin, ValidConfig};
use vm_autoscale_notify as notify;

const OWN: &str = "/etc/vm-autoscale/config.yaml";
const SHARED: &str = "/etc/pve/vm-autoscale/config.yaml";

fn read(own: &str, shared: &str) -> Result<ValidConfig<notify::Settings>, LoadError> {
    let shared = Some((Path::new(SHARED), shared));
    config::read_over::<notify::Settings>(own.as_bytes(), Path::new(OWN), shared)
}

fn refused(own: &str, shared: &str) -> String {
    read(own, shared).unwrap_err().to_string()
}

#[test]
fn the_nodes_own_file_goes_over_the_clusters_key_by_key() {
    let own = "profiles:\n  default:\n    cpu: {max: 6}\nselect: {tags: [mine]}\n";
    let shared = "check_interval: 9s\nprofiles:\n  default:\n    cpu: {min: 2, max: 4}\n  big:\n    cpu: {max: 32}\n\
                  select: {tags: [theirs, others], vms: [101]}\n";
    let loaded = read(own, shared).unwrap();
    let cpu = &loaded.settings.profiles["default"].cpu;
    assert_eq!((cpu.min, cpu.max), (Some(Cores::whole(2)), Some(Cores::whole(6))));
    assert_eq!(loaded.settings.select.tags, ["mine"], "a list counts as one");
    assert_eq!(loaded.settings.select.vms.len(), 1);
    assert_eq!(loaded.settings.check_interval.as_secs(), 9);
    assert_eq!(loaded.settings.profiles["big"].cpu.max, Some(Cores::whole(32)));
}

#[test]
fn every_value_names_which_file_it_came_from() {
    let loaded = read("host: {max_cpu: 80%}\n", "host:\n  max_memory: 70%\n").unwrap();
    let origin = |key: &str| {
        let node = loaded.provenance.node();
        node.iter().find(|e| e.key == key).unwrap().from.clone()
    };
    let layer = |key| match origin(key) {
        Origin::File { place, .. } => Some(place.layer),
        _ => None,
    };
    assert_eq!(layer("host.max_cpu"), Some(ConfigLayer::Node));
    assert_eq!(layer("host.max_memory"), Some(ConfigLayer::Cluster));
    assert_eq!(layer("host.reserve_memory"), None);
    assert_eq!(origin("host.max_memory").to_string(), "the cluster's host.max_memory, line 2");
}

#[test]
fn a_key_whose_children_are_commented_out_hides_nothing_of_the_cluster() {
    let loaded = read("host:\n#  max_cpu: 50%\n", "host: {max_cpu: 70%}\n").unwrap();
    assert_eq!(loaded.settings.host.max_cpu.to_string(), "70 %");
}

#[test]
fn a_fault_names_the_file_that_it_is_in() {
    let error = refused("check_interval: 5s\n", "\ncheck_intervall: 5s\n");
    assert!(error.starts_with(&format!("{SHARED}:2:1: ")), "{error}");
    let error = refused("check_intervall: 5s\n", "check_interval: 5s\n");
    assert!(error.starts_with(&format!("{OWN}:1:1: ")), "{error}");
}

#[test]
fn two_files_that_contradict_each_other_are_invalid_together() {
    let own = "profiles: {default: {memory: {min: 8GiB}}}\n";
    let shared = "profiles: {default: {memory: {max: 4GiB}}}\n";
    let error = read(own, shared).unwrap_err();
    assert!(matches!(error, LoadError::Invalid(_)), "{error}");
    assert!(error.to_string().contains("the cluster's profiles.default.memory.max"), "{error}");
}

#[test]
fn a_profile_of_the_cluster_can_be_named_by_the_nodes_own_file() {
    let loaded = read("vms: {101: {profile: big}}\n", "profiles: {big: {priority: 7}}\n").unwrap();
    let vm = loaded.settings.vms.values().next().unwrap();
    assert_eq!(vm.by_profile["big"].as_ref().unwrap().priority, 7);
}

#[test]
fn the_clusters_file_may_contain_no_secret() {
    let channel = |token: &str| {
        format!(
            "notify: {{channels: {{a: {{type: gotify, url: \"http://gotify.example\", token: {token}}}}}}}\n"
        )
    };
    for secret in ["hunter2", "{credential: gotify}", "{file: /etc/vm-autoscale/token}"] {
        let error = refused("", &channel(secret));
        assert!(error.contains("/etc/pve/priv/vm-autoscale"), "{error}");
        assert!(!error.contains("hunter2"), "{error}");
    }
    assert!(read("", &channel("{file: /etc/pve/priv/vm-autoscale/token}")).is_ok());
    assert!(read(&channel("hunter2"), "").is_ok(), "the node's own file may hold it");
}

#[test]
fn a_channel_of_the_node_replaces_the_clusters_of_that_name_as_a_whole() {
    let own = "notify: {channels: {a: {type: command, program: /bin/true}}}\n";
    let shared = "notify: {channels: {a: {type: pve}, b: {type: pve}}}\n";
    let notify = read(own, shared).unwrap().notify;
    assert_eq!(notify.channels.len(), 2);
}

#[test]
fn a_path_that_climbs_out_of_the_directory_of_secrets_is_no_path_in_it() {
    let shared = "notify: {channels: {a: {type: gotify, url: \"http://gotify.example\", \
                  token: {file: /etc/pve/priv/vm-autoscale/../../vm-autoscale/token}}}}\n";
    assert!(refused("", shared).contains("/etc/pve/priv/vm-autoscale"));
}

#[test]
fn new_settings_of_the_cluster_are_refused_if_they_are_faulty_or_contradict_the_nodes_own() {
    let folder = tempfile::tempdir().unwrap();
    let (own, none) = (folder.path().join("own"), folder.path().join("none"));
    std::fs::write(&own, "profiles: {default: {cpu: {min: 4}}}\n").unwrap();
    let check = |own: &Path, shared: &str| {
        let args = CheckConfig { quiet: true, cluster: true, ..CheckConfig::default() };
        let (shared, out) = (Some((Path::new(SHARED), shared)), &mut Vec::new());
        check_config::run(&args, own, shared, OutputFormat::Text, out).unwrap()
    };
    let two_cores = "profiles: {default: {cpu: {max: 2}}}\n";
    assert_eq!(check(&own, two_cores), CheckResult::Faulty);
    assert_eq!(check(&own, "hosst: {}\n"), CheckResult::Faulty);
    assert_eq!(check(&own, "host: {max_cpu: 80%}\n"), CheckResult::Valid);
    assert_eq!(check(&none, two_cores), CheckResult::Valid);
}

#[test]
fn the_channel_pve_exists_unless_the_admin_has_channels_or_an_empty_list() {
    let own = "notify: {channels: {log: {type: command, program: /usr/bin/logger}}}\n";
    let none = "notify: {channels: {}}\n";
    for (node, cluster, names) in [
        ("", "", &["pve"][..]),
        ("notify: {weekly: monday 08:00}\n", "", &["pve"]),
        ("notify:\n  channels:\n#    log: {}\n", "", &["pve"]),
        (own, "", &["log"]),
        ("", own, &["log"]),
        (none, "", &[]),
        ("", none, &[]),
    ] {
        let notify = read(node, cluster).unwrap().notify;
        assert_eq!(Vec::from_iter(notify.channels.keys()), names, "{node}{cluster}");
        assert_eq!(notify.has_weekly_channel(), names == ["log"]);
    }
}
