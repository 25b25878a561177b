//! The effect of each fault on the cluster, and its repair.

use crate::cluster_fs::Change;
use crate::schedule::Fault;
use crate::world::{Move, NODES, World, config};

pub(crate) const HA_STATES: [&str; 7] =
    ["started", "error", "fence", "recovery", "migrate", "relocate", "freeze"];

/// Faults of the agents' own processes, which are not part of the world.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ForAgents {
    Stall { node: usize, until_ms: u64 },
    LosesDisk { node: usize },
}

impl World {
    /// Applies the fault. Returns the part that concerns the agents' processes.
    pub(crate) fn happen(&mut self, fault: Fault) -> Option<ForAgents> {
        let now = self.now_ms;
        match fault {
            Fault::Migrate { vm, to, fails } => self.migrate(vm, to.into(), fails),
            Fault::NodeDies { node, abruptly } => self.kill_node(node.into(), abruptly),
            Fault::NodeReturns { node } => self.return_node(node.into()),
            Fault::Partition { node, abruptly } => self.partition(node.into(), abruptly),
            Fault::Heal { node } => self.heal(node.into()),
            Fault::AgentDies { node, after, loses_disk } => {
                self.fate[usize::from(node)].operations_left = Some(after.into());
                return loses_disk.then_some(ForAgents::LosesDisk { node: node.into() });
            }
            Fault::AgentStalls { node, seconds } => {
                let until_ms = now + u64::from(seconds) * 1000;
                return Some(ForAgents::Stall { node: node.into(), until_ms });
            }
            Fault::Freeze { node, seconds } => {
                self.frozen_until_ms[usize::from(node)] = now + u64::from(seconds) * 1000
            }
            Fault::Backup { vm, seconds } => self.backup(vm, u64::from(seconds) * 1000),
            Fault::Edit { vm } => self.edit(vm),
            Fault::Pause => self.pause(),
            Fault::Resume => self.resume(),
            Fault::Ha { vm, state } => self.ha(vm, state.into()),
            Fault::Load { vm, tenths } => {
                if let Some(guest) = self.pick(vm).and_then(|id| self.guests.get_mut(&id)) {
                    guest.demand = f64::from(tenths) / 10.0;
                }
            }
            Fault::Destroy { vm } => self.destroy(vm),
            Fault::Create { node } => self.create_vm(node.into()),
            Fault::Clock { node, minutes } => {
                self.skew_ms[usize::from(node)] = i64::from(minutes) * 60_000;
                self.clocks_set_ms[usize::from(node)] = now;
            }
        }
        None
    }

    /// The VM that a small number stands for.
    fn pick(&self, vm: u8) -> Option<u32> {
        let count = self.guests.len().max(1);
        self.guests.keys().nth(usize::from(vm) % count).copied()
    }

    /// The VM and its node, where that node's PVE can work on it now.
    fn workable(&self, vm: u8) -> Option<(u32, usize, String)> {
        let id = self.pick(vm)?;
        let node = self.guests.get(&id)?.on?;
        let usable = self.fs.is_quorate(node) && !self.is_frozen(node);
        let text =
            self.text(node, &config(node, id)).filter(|text| usable && !text.contains("lock:"))?;
        Some((id, node, text))
    }

    fn migrate(&mut self, vm: u8, to: usize, fails: bool) {
        let Some((id, from, text)) = self.workable(vm) else {
            return;
        };
        if from == to
            || !self.fs.are_connected(from, to)
            || self.guests.get(&id).is_none_or(|g| g.moving.is_some())
        {
            return;
        }
        if self.put(from, &config(from, id), &format!("{text}lock: migrate\n")) {
            let (now, takes) = (self.now_ms, 2_000 + self.dice.below(20_000));
            if let Some(guest) = self.guests.get_mut(&id) {
                guest.locked_ms = now;
                guest.moving = Some(Move::Copying { to, until_ms: now + takes, fails });
            }
        }
    }

    pub(crate) fn kill_node(&mut self, node: usize, abruptly: bool) {
        if !self.fs.is_up(node) {
            return;
        }
        if abruptly {
            self.cut_off_abruptly(node);
        }
        self.fs.set_up(node, false);
        self.hanging.retain(|(of, _)| *of != node);
        self.frozen_until_ms[node] = 0;
        self.fate[node].dead = true;
        let now = self.now_ms;
        let to: Vec<usize> = (0..NODES.len()).filter(|other| *other != node).collect();
        for guest in self.guests.values_mut().filter(|guest| guest.on == Some(node)) {
            // The node is fenced after one minute, and its lock expires after two (pve-ha-manager: watchdog-mux.c,
            // Env/PVE2.pm).
            let until_ms = now + 60_000 + self.dice.below(120_000);
            let to = to[self.dice.below(2) as usize];
            (guest.on, guest.moving) = (None, Some(Move::Recovering { to, until_ms }));
        }
    }

    pub(crate) fn return_node(&mut self, node: usize) {
        if self.fs.is_up(node) {
            return;
        }
        self.fs.set_partition(node, 0);
        self.fs.set_up(node, true);
        self.frozen_until_ms[node] = 0;
    }

    fn partition(&mut self, node: usize, abruptly: bool) {
        if !self.fs.is_up(node) {
            return;
        }
        if abruptly {
            self.cut_off_abruptly(node);
        } else {
            self.fs.set_partition(node, node + 1);
        }
        self.cut_off_ms[node] = Some(self.now_ms);
    }

    /// Disconnects `node` before the others receive its last writes. A VM, a pause or an HA state that is lost in this
    /// way does not exist for the cluster, so the checks must not expect it.
    fn cut_off_abruptly(&mut self, node: usize) {
        self.writes_undone += self.fs.cut_off_abruptly(node, node + 1) as u64;
        let agreed = self.fs.agreed();
        let configured = self.configured_vms();
        self.guests.retain(|vm, _| configured.contains(vm));
        let since = self.paused_since_ms.unwrap_or(self.now_ms);
        self.paused_since_ms = agreed.get("vm-autoscale/pause").map(|_| since);
        let status = agreed.text("ha/manager_status").unwrap_or_default();
        for (vm, (state, _)) in &mut self.ha_states {
            if !status.contains(&service_status(*vm, state)) {
                *state = "started";
            }
        }
    }

    pub(crate) fn heal(&mut self, node: usize) {
        if self.fs.is_up(node) {
            self.fs.set_partition(node, 0);
        }
        self.cut_off_ms[node] = None;
    }

    /// A node without quorum for a minute is reset by its watchdog.
    pub(crate) fn fence(&mut self) {
        for node in 0..NODES.len() {
            let cut_off = self.cut_off_ms[node].is_some_and(|since| self.now_ms > since + 60_000);
            if cut_off && !self.fs.is_quorate(node) {
                self.cut_off_ms[node] = None;
                self.kill_node(node, false);
            }
        }
    }

    fn backup(&mut self, vm: u8, ms: u64) {
        let Some((id, node, text)) = self.workable(vm) else {
            return;
        };
        let free = self.guests.get(&id).is_some_and(|guest| guest.moving.is_none());
        if free && self.put(node, &config(node, id), &format!("{text}lock: backup\n")) {
            let now = self.now_ms;
            if let Some(guest) = self.guests.get_mut(&id) {
                guest.locked_ms = now;
                guest.moving = Some(Move::Arrived { at: node, until_ms: now + ms });
            }
        }
    }

    fn edit(&mut self, vm: u8) {
        let Some((id, node, text)) = self.workable(vm) else {
            return;
        };
        let number = self.dice.below(1000);
        let kept: String = text
            .lines()
            .filter(|line| !line.starts_with("name:"))
            .map(|line| format!("{line}\n"))
            .collect();
        self.put(node, &config(node, id), &format!("{kept}name: edited{number}\n"));
    }

    fn any_quorate(&self) -> Option<usize> {
        (0..NODES.len()).find(|node| self.fs.is_quorate(*node) && !self.is_frozen(*node))
    }

    fn pause(&mut self) {
        let Some(node) = self.any_quorate() else {
            return;
        };
        let _ = self.send(node, Change::MakeDir { path: "vm-autoscale".into() });
        let text =
            r#"{"by":"root@pam","since":"2027-01-15T08:00:00Z","reason":"test","cluster":true}"#;
        if self.put(node, "vm-autoscale/pause", text) {
            self.paused_since_ms.get_or_insert(self.now_ms);
        }
    }

    pub(crate) fn resume(&mut self) {
        let Some(node) = self.any_quorate() else {
            return;
        };
        if self.send(node, Change::Unlink { path: "vm-autoscale/pause".into() }).is_ok() {
            self.paused_since_ms = None;
        }
    }

    pub(crate) fn ha(&mut self, vm: u8, state: usize) {
        let (Some(id), Some(node)) = (self.pick(vm), self.any_quorate()) else {
            return;
        };
        self.ha_states.insert(id, (HA_STATES[state % HA_STATES.len()], self.now_ms));
        let resources: String =
            self.ha_states.keys().map(|id| format!("vm: {id}\n\tstate started\n\n")).collect();
        let states: Vec<String> =
            self.ha_states.iter().map(|(id, (state, _))| service_status(*id, state)).collect();
        self.put(node, "ha/resources.cfg", &resources);
        self.put(
            node,
            "ha/manager_status",
            &format!(r#"{{"service_status":{{{}}}}}"#, states.join(",")),
        );
    }

    fn destroy(&mut self, vm: u8) {
        let Some((id, node, _)) = self.workable(vm) else {
            return;
        };
        let free = self.guests.get(&id).is_some_and(|guest| guest.moving.is_none());
        if free
            && self.guests.len() > 2
            && self.send(node, Change::Unlink { path: config(node, id) }).is_ok()
        {
            self.guests.remove(&id);
            self.destroyed += 1;
        }
    }

    /// Ends every fault: repairs all that is broken and completes all running operations.
    pub(crate) fn all_well(&mut self) {
        for node in 0..NODES.len() {
            self.return_node(node);
            self.heal(node);
            self.frozen_until_ms[node] = 0;
            self.fate[node].operations_left = None;
        }
        self.resume();
        let with_ha: Vec<u32> = self.ha_states.keys().copied().collect();
        for id in with_ha {
            let at = self.guests.keys().position(|vm| *vm == id);
            match at.and_then(|at| u8::try_from(at).ok()) {
                Some(at) => self.ha(at, 0),
                None => {
                    self.ha_states.remove(&id);
                }
            }
        }
    }
}

/// The entry of a VM in `ha/manager_status`.
fn service_status(vm: u32, state: &str) -> String {
    format!(r#""vm:{vm}":{{"node":"pve1","state":"{state}"}}"#)
}
