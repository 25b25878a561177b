//! The agent as the commands see it.

use std::sync::Arc;

use super::agent::Agent;
use crate::commands::{Activity, Context, Daemon, Queue, Reread, Users};
use vm_autoscale_cluster::Mounted;
use vm_autoscale_model::{Change, EventKind, Pause, Problem, VmId};
use vm_autoscale_observe::Observer;
use vm_autoscale_record::State;

impl Daemon for Agent {
    fn queue(&mut self) -> &mut Queue {
        &mut self.commands
    }

    fn activity(&self) -> &Activity {
        &self.changes.activity
    }

    fn activity_mut(&mut self) -> &mut Activity {
        &mut self.changes.activity
    }

    fn context(&self) -> Context {
        Context {
            files: Mounted::new(self.process.layout.clone()),
            first_account: Arc::default(),
            layout: self.process.layout.clone(),
            node: self.process.node.clone(),
            settings: Arc::clone(&self.config.settings),
            executor: self.changes.executor.clone(),
            account: Some(Arc::clone(&self.commands.account)),
        }
    }

    fn users(&self) -> &Users {
        &self.inputs.users
    }

    fn guests(&self) -> &Observer {
        &self.inputs.observer
    }

    fn drop_readings(&mut self, vm: VmId) {
        self.inputs.observer.changed(vm);
    }

    fn end_setting_options(&mut self, vm: VmId) {
        self.changes.activity.end_setting_options(vm);
        self.drop_readings(vm);
        self.preparations.outdate(vm);
    }

    fn delete_learned(&mut self, vm: VmId) {
        self.learning.delete(vm);
    }

    fn begin_changes(&mut self, changes: Vec<Change>) {
        self.changes.begin_ordered(changes, &self.inputs.observer);
    }

    fn state(&self) -> Option<&State> {
        self.records.state.get()
    }

    fn change_state(&mut self, change: &dyn Fn(&mut State)) {
        self.records.state.change(change);
    }

    fn record_event(&mut self, vm: Option<VmId>, kind: EventKind) {
        let guest = vm.map(|vm| self.guests().vm_ref(vm));
        self.records.record_event(guest, kind);
    }

    fn set_problem(&mut self, problem: Problem, why: Option<String>) {
        self.records.problems.set_problem(problem, why);
    }

    fn record_if_interrupted(&mut self, id: u64, vm: Option<VmId>, kind: EventKind) {
        let guest = vm.map(|vm| self.guests().vm_ref(vm));
        let event = self.records.event(guest, kind);
        self.records.events.begin_command(id, event);
    }

    fn discard_command(&mut self, id: u64) {
        self.records.events.discard_command(id);
    }

    fn configuration_hold(&self) -> Option<Pause> {
        self.config.hold.clone()
    }

    fn configuration_written(&mut self, text: String) {
        self.config.note_written(text);
    }

    fn configuration_reader(&self) -> Box<dyn FnOnce() -> Reread + Send> {
        Box::new(self.config.reread_task())
    }

    fn activate_configuration(&mut self, read: Reread) -> Result<String, String> {
        let config = &mut self.config;
        let executor = &mut self.changes.executor;
        let before = config.digest.clone();
        let result = config.activate(read).map(|()| config.origin());
        if config.digest != before || config.hold.is_some() {
            executor.drop_decisions();
            self.commands.needs_decision = true;
        }
        executor.record_in_notes(config.settings.record_in_notes);
        self.inputs.programs.stop_unused(&config.settings);
        self.records.events.reload(&config.notify);
        let event = match result.clone() {
            Ok(what) => EventKind::ConfigLoaded { what },
            Err(why) => EventKind::ConfigRejected { why },
        };
        self.record_event(None, event);
        result
    }
}
