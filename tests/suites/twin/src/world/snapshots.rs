//! Snapshots without RAM, and rollbacks (AbstractConfig.pm: snapshot_create, snapshot_rollback).

use vm_autoscale_options::config_file::ConfigLines;

use super::{World, moment};
use crate::day::generation;

#[derive(Debug, Clone)]
pub(super) struct Snapshot {
    /// The active options of the file, and those that the admin had configured.
    options: String,
    configured: String,
    has_admins_balloon: bool,
}

fn name(second: u32) -> String {
    format!("s{second:05}")
}

/// The lines of `text` before its first section: the notes and the active options.
fn first_section(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.split_inclusive('\n');
    lines.take_while(|line| *line != "\n" && !line.starts_with('['))
}

fn is_note(line: &str) -> bool {
    line.starts_with('#')
}

/// What a snapshot saves of `text`: neither the notes nor the pending values.
fn active_options(text: &str) -> String {
    first_section(text).filter(|line| !is_note(line)).collect()
}

impl World<'_> {
    pub(super) fn take_snapshot(&mut self, id: u32) {
        let (now, vm) = (self.now, self.vm_mut(id));
        let snapshot = Snapshot {
            options: active_options(&vm.text),
            configured: active_options(&vm.configured.text()),
            has_admins_balloon: vm.has_admins_balloon,
        };
        let mut section = ConfigLines::new(&snapshot.options);
        let time = moment(now).as_millis() / 1000;
        section.set_now("snaptime", Some(&time.to_string()));
        let (name, mut lines) = (name(now), ConfigLines::new(&vm.text));
        lines.set_now("parent", Some(&name));
        vm.configured.set_now("parent", Some(&name));
        vm.snapshots.insert(now, snapshot);
        self.write_config(id, &format!("{}\n[{name}]\n{}", lines.text(), section.text()));
    }

    /// Stops the VM and gives it the options of the snapshot of the second `to`, with a new `vmgenid`. It keeps its present notes and its
    /// snapshots, and loses its pending values.
    pub(super) fn roll_back(&mut self, id: u32, to: u32) {
        let Some(snapshot) = self.vm(id).snapshots.get(&to).cloned() else {
            return;
        };
        self.stop(id);
        let (now, vm) = (self.now, self.vm_mut(id));
        let notes: String = first_section(&vm.text).filter(|line| is_note(line)).collect();
        let oldest = format!("\n[{}]\n", name(*vm.snapshots.keys().next().unwrap()));
        let sections = &vm.text[vm.text.find(&oldest).unwrap()..];
        let mut lines = ConfigLines::new(&format!("{notes}{}{sections}", snapshot.options));
        vm.configured = ConfigLines::new(&snapshot.configured);
        for (option, value) in [("parent", name(to)), ("vmgenid", generation(id, now))] {
            lines.set_now(option, Some(&value));
            vm.configured.set_now(option, Some(&value));
        }
        vm.has_admins_balloon |= snapshot.has_admins_balloon;
        self.write_config(id, &lines.text());
    }
}
