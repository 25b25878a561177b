//! The files that Proxmox VE keeps in /etc/pve: the configurations with their locks, the list of guests, and the state of HA.

use vm_autoscale_cluster::{authorize, config_path, record_intent};
use vm_autoscale_options::VmConfig;
use vm_autoscale_options::config_file::ConfigLines;

use super::{Place, Vm, World, moment, node, other_node, vm_id};
use crate::day::Trouble;

impl Vm<'_> {
    fn path(&self) -> String {
        let node = if self.is_here() { node() } else { other_node() };
        if self.guest.is_container() {
            format!("nodes/{node}/lxc/{}.conf", self.guest.id)
        } else {
            config_path(&node, vm_id(self.guest.id))
        }
    }
}

impl World<'_> {
    /// Gives a guest of the other node the balloon and the shared data that the agent of that node would.
    pub(super) fn reduce_elsewhere(&mut self, id: u32, size: i64) {
        let options = [("shares", "0".to_owned()), ("balloon", size.to_string())];
        let (node, then) = (other_node(), moment(0) - std::time::Duration::from_secs(3600));
        authorize(&self.files, &node, vm_id(id), then).unwrap();
        record_intent(&self.files, &node, vm_id(id), &options, then).unwrap();
        let mut lines = ConfigLines::new(&self.vm(id).text);
        for (option, value) in options {
            lines.set_now(option, Some(&value));
        }
        self.write_config(id, &lines.text());
    }

    pub(super) fn write_config(&mut self, id: u32, text: &str) {
        self.files.put(&self.vm(id).path(), Some(text));
        self.read_config(id);
    }

    /// Reads the file of a VM again, after the agent has written it.
    pub(crate) fn read_config(&mut self, id: u32) {
        let text = self.files.get(&self.vm(id).path()).unwrap();
        let vm = self.vm_mut(id);
        if text != vm.text {
            (vm.config, vm.text) = (VmConfig::parse(&text), text);
            self.moved = self.now;
        }
    }

    pub(super) fn move_file(&mut self, id: u32, place: Place) {
        self.files.put(&self.vm(id).path(), None);
        self.vm_mut(id).place = place;
        self.write_config(id, &self.vm(id).text.clone());
        self.write_cluster_state();
    }

    /// Writes what follows from the troubles and the places: the quorum, the locks, and the lists of pmxcfs and HA.
    pub(super) fn write_cluster_state(&mut self) {
        self.files.lacks_quorum = self.has(Trouble::NoQuorum);
        let state = if self.has(Trouble::HaFreeze) { "freeze" } else { "started" };
        let (mut list, mut resources, mut states) = (Vec::new(), String::new(), Vec::new());
        for guest in &self.day.guests {
            let (id, vm) = (guest.id, self.vm(guest.id));
            let node = if vm.is_here() { node() } else { other_node() };
            let (kind, service) = if guest.is_container() { ("lxc", "ct") } else { ("qemu", "vm") };
            list.push(format!(r#""{id}": {{"node": "{node}", "type": "{kind}", "version": 1}}"#));
            if guest.has_ha {
                resources += &format!("{service}: {id}\n\tstate started\n\n");
                states
                    .push(format!(r#""{service}:{id}": {{"node": "{node}", "state": "{state}"}}"#));
            }
            let lock = match vm.place {
                Place::Leaving { .. } | Place::Arriving { .. } => Some("migrate"),
                _ => self.has(Trouble::Backup { vm: id }).then_some("backup"),
            };
            if lock != vm.config.lock.as_deref() {
                let mut lines = ConfigLines::new(&vm.text);
                lines.set_now("lock", lock);
                self.write_config(id, &lines.text());
            }
        }
        let (list, states) = (list.join(","), states.join(","));
        for (path, text) in [
            (".vmlist", format!(r#"{{"version": 1, "ids": {{{list}}}}}"#)),
            (".members", r#"{"nodename": "pve1", "version": 1}"#.to_owned()),
            ("ha/resources.cfg", resources),
            ("ha/manager_status", format!(r#"{{"service_status": {{{states}}}}}"#)),
        ] {
            self.files.put(path, Some(&text));
        }
    }
}
