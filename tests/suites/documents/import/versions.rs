//! The forms that the files of the old tools have had, and what happens to the parts that are not understood.

use super::*;

fn import_with(old: &str, options: &Options) -> (Import, Settings) {
    let import = import(old.as_bytes(), Path::new("old"), options).unwrap();
    let new = config::read::<notify::Settings>(import.text.as_bytes(), Path::new("new"));
    (import, new.unwrap().settings)
}

/// The settings from a file that is understood completely.
fn understood(old: &str) -> Settings {
    let (import, settings) = import_with(old, &options(b""));
    let left_out = |line: &&vm_autoscale_import::Line| line.result == LineResult::LeftOut;
    assert_eq!(import.lines.iter().find(left_out), None, "{old}");
    assert!(!import.in_doubt, "{old}");
    settings
}

fn is_managed(settings: &Settings, id: u32) -> bool {
    let id = VmId::try_from(id).unwrap();
    let selection = settings.selection(&Candidate::new(id, &[]));
    matches!(selection, Selection::Managed(_))
}

#[test]
fn each_form_of_the_first_section_keeps_its_limit_and_its_ignored_containers() {
    for old in [
        "DEFAULT: {max_cores: 6, ignore_lxc: [104, 105]}",
        "DEFAULTS: {max_cores: 6, ignore_lxc: ['104', '105']}",
        "DEFAULTS: {ignore_lxc: [104]}\nDEFAULT: {max_cores: 6, ignore_lxc: [105]}",
        "DEFAULT: {max_cores: 6, max_cores: 6, ignore_lxc: [104], ignore_lxc: 105}",
        "DEFAULT: {max_cores: 6, ignore_lxc: '104,105'}",
        "DEFAULT:\n  max_cores: 6\n  ignore_lxc:\n    - 104 105\n    -\n",
        "ignore_lxc: [104, 105]\nDEFAULT: {max_cores: 6, ignore_lxc: []}",
        "[DEFAULT]\nmax_cores = 6  # at most\nignore_lxc = 104,105\ngotify_url =\n",
        "\u{feff}[DEFAULT]\r\n; note\r\nMAX_CORES: \"6\"\r\nignore_lxc =\r\n  104,\r\n  105\r\n",
    ] {
        let settings = understood(old);
        let container = vm(&settings, 102);
        assert_eq!(container.cpu.max, Some(Cores::whole(6)), "{old}");
        assert_eq!(container.mode, Mode::Auto, "{old}");
        assert!(!is_managed(&settings, 104), "{old}");
        assert!(!is_managed(&settings, 105), "{old}");
    }
}

#[test]
fn a_tier_of_the_ini_file_becomes_a_profile() {
    let settings = understood("[DEFAULT]\n[TIER_1]\nmin_memory = 2048\nnodes = 102, 103\n");
    assert_eq!(vm(&settings, 103).memory.min, Some(Mib::gib(2)));
    assert_eq!(vm(&settings, 200).memory.min, Some(Mib(512)));
    assert_eq!(vm(&settings, 200).cpu.max, None);
}

#[test]
fn a_tier_for_each_container_keeps_its_limits_also_beyond_the_number_of_profiles() {
    for count in [1, 63, 64, 300] {
        let mut old = "DEFAULT:\n  ignore_lxc:\n    - \n".to_owned();
        for id in 1000..1000 + count {
            old += &format!(
                "TIER_{id}: {{min_cores: 6, max_cores: 8, max_memory: {id}, lxc_containers: [{id}]}}\n"
            );
        }
        let (import, settings) = import_with(&old, &Options::default());
        assert!(!import.in_doubt, "{count}");
        for id in 1000..1000 + count {
            let container = vm(&settings, id);
            assert_eq!(container.cpu.min, Some(Cores::whole(6)));
            assert_eq!(container.memory.max, Some(Mib(id.into())));
            assert_eq!(container.policy, PolicyKind::Threshold);
        }
    }
}

#[test]
fn a_channel_at_the_top_level_is_converted() {
    let old =
        "DEFAULT: {gotify_url: ''}\ngotify_url: http://gotify.example.com\ngotify_token: abc\n";
    let (import, _) = import_with(old, &options(b""));
    assert!(import.text.contains("type: gotify"), "{}", import.text);
    assert!(!import.in_doubt);
}

#[test]
fn whatever_is_not_understood_makes_every_guest_recommend() {
    let containers = [
        "Defaults: {ignore_lxc: [102]}",
        "DEFAULT: {ignore: [102]}",
        "DEFAULT: {ignore_lxc: [100-103]}",
        "DEFAULT: {min_memory: 4G}",
        "DEFAULT: {min_cores: 8, max_cores: 2}",
        "DEFAULT: {max_cores: 8, max_cores: 2}",
        "DEFAULT: {scaling_mode: careful}",
        "DEFAULT: {use_remote_proxmox: true, proxmox_host: 192.0.2.7}",
        "DEFAULT: {backend: api, proxmox_api: {host: pve2}}",
        "TIER_b: {containers: [103], min_cores: 4}",
        "min_cores: 4",
    ]
    .map(|part| format!("TIER_a: {{max_cores: 3, lxc_containers: [102]}}\n{part}\n"));
    let vms = [
        "dryrun: true",
        "scaling_limits: {min_ram_mb: 8 GB}",
        "scaling_limits: {min_ram_mb: 2048.5}",
        "dry_run: false\nhost_limits: {max_host_cpu_percent: 900}",
    ]
    .map(|part| {
        let machine = "{vm_id: 102, proxmox_host: pve1, scaling_enabled: true, cpu_scaling: true}";
        format!("proxmox_hosts: [{{name: pve1}}]\nvirtual_machines: [{machine}]\n{part}\n")
    });
    let ini = "[DEFAULT]\nignore_lxc 102\n".to_owned();
    for old in containers.into_iter().chain(vms).chain([ini]) {
        let (import, settings) = import_with(&old, &options(b""));
        assert_eq!(vm(&settings, 102).mode, Mode::Recommend, "{old}");
        let mut results = import.lines.iter().map(|line| line.result);
        assert!(results.any(|result| result == LineResult::LeftOut), "{old}");
    }
}

#[test]
fn a_remote_host_that_is_this_node_is_understood() {
    let old = |host| format!("DEFAULT: {{use_remote_proxmox: true, proxmox_host: {host}}}");
    understood(&old("pve1.example.com"));
    let (confirmed, _) = import_with(&old("192.0.2.7"), &options(b"# --host 192.0.2.7"));
    assert!(!confirmed.in_doubt);
}

#[test]
fn containers_that_only_borrowed_resources_are_not_shrunk() {
    let settings = understood("TIER_db: {scaling_mode: boost, lxc_containers: [102]}");
    assert_eq!(vm(&settings, 102).mode, Mode::Recommend);
    assert_eq!(vm(&settings, 103).mode, Mode::Auto);
}
