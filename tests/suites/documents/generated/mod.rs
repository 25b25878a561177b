//! The files that are made from the code: manual pages, the configuration's schema, the copyright file.
//!
//! They are kept in the repository, so that building a package needs nothing but the files, and so that a change of
//! the command line shows in the manual in the same commit. After such a change:
//! `UPDATE=1 cargo test --test documents`.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "what fails here fails the test")]

mod annotations;
mod command_page;
mod config_page;
mod copyright;
mod guide_page;
mod roff;
mod schema;

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::path::Path;
use std::sync::OnceLock;

use vm_autoscale_config::{KeySpec, known_keys};
use vm_autoscale_notify as notify;

/// Every key that the configuration may have.
fn keys() -> &'static BTreeMap<String, KeySpec> {
    static KEYS: OnceLock<BTreeMap<String, KeySpec>> = OnceLock::new();
    KEYS.get_or_init(known_keys::<notify::Settings>)
}

/// Compares `made` with the file at `path`, or writes it there if `UPDATE` is set.
fn holds(path: &str, made: &str) {
    if env::var_os("UPDATE").is_some() {
        fs::create_dir_all(Path::new(path).parent().unwrap()).unwrap();
        fs::write(path, made).unwrap();
        return;
    }
    let kept = fs::read_to_string(path).unwrap_or_default();
    let differs = kept.lines().zip(made.lines()).find(|(kept, made)| kept != made);
    assert!(
        kept == made,
        "{path} is out of date: UPDATE=1 cargo test --test documents\nfirst difference: {differs:?}"
    );
}

#[test]
fn the_manual_page_of_the_command_is_up_to_date() {
    holds("docs/vm-autoscale.1", &command_page::page());
}

#[test]
fn the_manual_page_of_the_configuration_is_up_to_date() {
    holds("docs/vm-autoscale.yaml.5", &config_page::page());
}

#[test]
fn the_manual_pages_of_the_guides_are_up_to_date() {
    for (guide, about) in [
        ("guests", "what vm\\-autoscale can change live in each kind of guest"),
        ("methods", "how vm\\-autoscale resizes a running VM, in detail"),
        ("ceiling", "memory growth of a VM without virtio\\-mem"),
        ("cluster", "how the agents of a Proxmox VE cluster work together"),
        ("notifications", "messages of vm\\-autoscale about changes and problems"),
    ] {
        let name = format!("vm-autoscale-{guide}");
        let text = fs::read_to_string(format!("docs/{guide}.md")).unwrap();
        holds(&format!("docs/{name}.7"), &guide_page::page(&name, about, &text));
    }
}

#[test]
fn the_schema_of_the_configuration_is_up_to_date() {
    holds("docs/config.schema.json", &schema::text());
}

#[test]
fn the_schema_of_the_output_and_the_description_of_the_api_are_up_to_date() {
    let schema = vm_autoscale::cli::schema::document();
    holds("docs/output.schema.json", &format!("{schema:#}\n"));
    let api = vm_autoscale_api::description_with(&schema.to_string()).unwrap();
    holds("docs/openapi.json", &format!("{api:#}\n"));
}

#[test]
fn the_copyright_file_names_every_crate_in_the_binary() {
    holds("debian/copyright", &copyright::text());
}

#[test]
fn every_key_is_described_in_the_annotated_example() {
    let described = annotations::of_the_examples();
    let silent = |key: &&String| {
        let key = key.replacen("vms.VMID.", "profiles.NAME.", 1);
        let key = key.replacen("profiles.NAME.profile", "vms.VMID.profile", 1);
        !described.contains_key(&key)
    };
    let known = keys();
    let silent: Vec<&String> = known.keys().filter(silent).collect();
    assert!(silent.is_empty(), "the examples say nothing about {silent:?}");
}

#[test]
fn no_two_keys_of_a_section_have_the_same_description() {
    let described = annotations::of_the_examples();
    let mut seen = BTreeMap::new();
    for (key, text) in described.iter().filter(|(_, text)| !text.is_empty()) {
        let section = key.rsplit_once('.').map_or("", |(section, _)| section);
        let other = seen.insert((section, text), key);
        assert_eq!(other, None, "{key} has the same: {text:?}");
    }
}
