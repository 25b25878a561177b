//! Commands to a running node: files in `var/lib/pve-sim/control/`, which are carried out in the order of their names.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::command::Command;
use super::load::Demand;
use super::state::Node;
use super::vm::Beginning;
use crate::faults::OVERLOAD_FILE;

impl Node {
    /// Carries out all commands in the control directory.
    pub(crate) fn obey_control(&mut self) -> Result<()> {
        for path in waiting(&self.layout.state("control"))? {
            let outcome = read(&path).and_then(|command| self.obey(command));
            self.commands += 1;
            if let Err(error) = outcome {
                let rejected = path.with_extension("rejected");
                self.layout.replace_at(&rejected, &format!("{error:#}\n"))?;
            }
            fs::remove_file(&path)?;
        }
        Ok(())
    }

    fn obey(&mut self, command: Command) -> Result<()> {
        let now = self.now();
        match command {
            Command::Load { vm, load } => {
                let demand = Demand::new(&load)?;
                if let Some(container) = self.containers.get_mut(&vm) {
                    (container.demand, container.demand_since) = (demand, now);
                    return Ok(());
                }
                self.habits.entry(vm).or_default().load = load;
                if let Some(vm) = self.vm_mut(vm) {
                    (vm.demand, vm.demand_since) = (demand, now);
                }
            }
            Command::Guest { vm, guest } => {
                self.habits.entry(vm).or_default().guest = guest.clone();
                if let Some(vm) = self.vm_mut(vm) {
                    vm.guest.spec = guest;
                }
            }
            Command::Monitor { vm, state } => self.running(vm)?.monitor = state,
            Command::Start { vm } if self.is_container(vm) => self.start_container(vm)?,
            Command::Start { vm } => self.start(vm, Beginning::Boot)?,
            Command::Prelaunch { vm } => self.start(vm, Beginning::Prelaunch)?,
            Command::BeginBackup { vm } => self.begin_backup(vm)?,
            Command::EndBackup { vm } => self.end_backup(vm)?,
            Command::Receive { vm } => self.start(vm, Beginning::Received)?,
            Command::Reboot { vm } => {
                let vm = self.running(vm)?;
                vm.guest.reboot(&mut vm.machine);
            }
            Command::TakeOffline { vm, vcpu } => {
                let vcpus = &mut self.running(vm)?.machine.vcpus;
                let found = vcpus.iter_mut().find(|it| it.index == vcpu);
                found.context("no such vCPU")?.online = false;
            }
            Command::Incoming { vm, mib_per_s, balloon_mib, last_vcpu } => {
                ensure!(mib_per_s > 0.0, "the speed must be positive");
                let beginning = Beginning::Incoming { mib_per_s, balloon_mib, last_vcpu };
                self.begin_migration(vm, beginning)?;
                self.write_rrd()?;
            }
            Command::SwitchOver { vm } => self.switch_over(vm)?,
            Command::Recover { vm } => self.recover(vm)?,
            Command::Ha { vm, state, target } => self.set_ha(vm, state, target)?,
            Command::PowerOff => self.power_off()?,
            Command::PowerOn => self.power_on()?,
            Command::StartAll { apart_s } => self.start_all(apart_s),
            Command::Overload { seconds } => {
                self.layout.replace(OVERLOAD_FILE, &seconds.to_string())?;
            }
            Command::Stop { vm } => self.stop(vm),
            Command::Pause { vm } => self.running(vm)?.machine.set_running(false),
            Command::Resume { vm } => self.running(vm)?.machine.set_running(true),
            Command::Quorum { quorate } => {
                self.quorate = quorate;
                self.write_members()?;
            }
            Command::Writable { writable } => {
                self.writable = writable;
                self.write_members()?;
            }
            Command::LeaveAlone { files } => self.layout.leave_alone(&files),
            Command::Other { node, is } => {
                self.scenario.others.insert(node, is);
                self.write_members()?;
                self.write_rrd()?;
            }
            Command::Clock { ahead_s } => self.clock_ahead_s = ahead_s,
            Command::Base { cpu, memory_mib } => {
                self.scenario.node.base_cpu = cpu;
                self.scenario.node.base_memory_mib = memory_mib;
            }
        }
        Ok(())
    }

    fn running(&mut self, id: u32) -> Result<&mut super::vm::Vm> {
        self.vm_mut(id).with_context(|| format!("VM {id} not running"))
    }
}

/// The command files, sorted by name.
fn waiting(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files: Vec<PathBuf> = fs::read_dir(dir)
        .with_context(|| format!("{}", dir.display()))?
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "json"))
        .collect();
    files.sort();
    Ok(files)
}

fn read(path: &Path) -> Result<Command> {
    let text = fs::read_to_string(path)?;
    serde_json::from_str(&text).with_context(|| text.clone())
}
