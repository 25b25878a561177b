//! The ways in which guests come to the node without an admin: after its reboot, by a failover, by a migration, and for a
//! backup.
//!
//! A hookscript can take minutes, so the work of Proxmox VE before QEMU starts runs in a thread.
//! Source: `pve-manager: PVE/API2/Nodes.pm: startall`; `pve-ha-manager: Env/PVE2.pm: steal_service`; `qemu-server:
//! QemuMigrate.pm`.

use std::collections::VecDeque;
use std::thread::{self, JoinHandle};

use anyhow::ensure;

use super::*;
use crate::ha::HaState;
use crate::tools::services;

/// The uptime at which the services of a node have started, in seconds.
const BOOT_S: f64 = 20.0;

/// The starts that are not finished.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    tasks: Vec<Task>,
    /// The guests that ran when the node lost its power.
    on_boot: VecDeque<u32>,
    /// The pause between these starts in seconds, once they have begun, and the time of the next one.
    apart_s: Option<f64>,
    next_at: f64,
    /// The reason for each failed start.
    pub(crate) failed: BTreeMap<u32, String>,
}

#[derive(Debug)]
struct Task {
    vm: u32,
    cause: Cause,
    thread: JoinHandle<Result<(), String>>,
}

#[derive(Debug)]
enum Cause {
    Boot,
    Recovery,
    Backup,
    Migration(Beginning),
}

impl Node {
    /// Ends all guests and all commands at once.
    pub(crate) fn power_off(&mut self) -> Result<()> {
        ensure!(self.power.take().is_some(), "the node is off already");
        // A VM whose QEMU only served a backup stays off.
        for id in Vec::from_iter(self.vms.keys().copied()) {
            self.stop_if_in_prelaunch(id);
        }
        let running = self.vms.keys().chain(self.real.keys());
        let mut running = Vec::from_iter(running.chain(self.containers.keys()).copied());
        // The starts after an earlier boot may not be finished.
        running.extend(&self.arrivals.on_boot);
        let tasks = self.arrivals.tasks.iter();
        let starts = tasks.filter(|task| matches!(task.cause, Cause::Boot | Cause::Recovery));
        running.extend(starts.map(|task| task.vm));
        running.sort_unstable();
        running.dedup();
        for id in &running {
            self.stop(*id);
        }
        self.arrivals = Arrivals {
            on_boot: running.into(),
            failed: std::mem::take(&mut self.arrivals.failed),
            ..Arrivals::default()
        };
        Ok(())
    }

    /// Boots the node without guests: the counters of its kernel and of pmxcfs begin again, and /run is empty.
    pub(crate) fn power_on(&mut self) -> Result<()> {
        ensure!(self.power.is_none(), "the node is on already");
        self.power = Some(power::on(&self.layout)?);
        self.booted_at = self.now() - BOOT_S;
        self.host = Host::new(&self.scenario.node, BOOT_S);
        self.registry = Registry::default();
        self.mounted_unix_s = (unix_millis() / 1000).max(self.mounted_unix_s + 1);
        let run = self.layout.path("run/vm-autoscale");
        fs::remove_dir_all(&run).ok();
        Ok(fs::create_dir_all(run)?)
    }

    /// Begins to start the guests that ran before the power went off, `apart_s` seconds after each other.
    pub(crate) fn start_all(&mut self, apart_s: f64) {
        self.arrivals.apart_s = Some(apart_s);
    }

    /// Takes the configuration of a VM from a failed node, and starts the VM.
    pub(crate) fn recover(&mut self, vm: u32) -> Result<()> {
        let (_, file) = self.elsewhere(vm)?;
        fs::rename(file, self.config_file(vm))?;
        self.start_as_service(vm, Cause::Recovery)
    }

    /// Locks a VM of another node, and starts the QEMU that receives it.
    pub(crate) fn begin_migration(&mut self, vm: u32, beginning: Beginning) -> Result<()> {
        let (source, file) = self.elsewhere(vm)?;
        self.change_lock(vm, &file, None, Some("migrate"))?;
        let root = self.layout.root().to_owned();
        let work = move || services::admit(root, vm, &source);
        self.spawn(vm, Cause::Migration(beginning), work);
        Ok(())
    }

    /// Moves the configuration to this node, and lets the guest run here. The lock stays.
    pub(crate) fn switch_over(&mut self, id: u32) -> Result<()> {
        let ((_, file), here) = (self.elsewhere(id)?, self.config_file(id));
        if let Some(vm) = self.real.get_mut(&id) {
            fs::rename(file, here)?;
            return vm.resume(&self.layout);
        }
        let vm = self.vms.get_mut(&id);
        let vm = vm.filter(|vm| vm.outstanding_mib() == Some(0));
        let vm = vm.with_context(|| format!("the memory of VM {id} has not arrived"))?;
        fs::rename(file, here)?;
        // QEMU exits at the state of a vCPU that it lacks. The source has reported success, so Proxmox VE stops that one too.
        let last_vcpu = vm.machine.incoming.map_or(0, |incoming| incoming.last_vcpu);
        if last_vcpu as usize > vm.machine.vcpus.len() {
            self.stop(id);
            return Ok(());
        }
        (vm.machine.incoming, vm.machine.running) = (None, true);
        Ok(())
    }

    /// Locks a VM for a backup. Only QEMU can read the disks, so a stopped VM gets one that does not run its guest.
    pub(crate) fn begin_backup(&mut self, vm: u32) -> Result<()> {
        self.change_lock(vm, &self.config_file(vm), None, Some("backup"))?;
        if !self.vms.contains_key(&vm) && !self.real.contains_key(&vm) {
            let root = self.layout.root().to_owned();
            self.spawn(vm, Cause::Backup, move || services::prelaunch(root, vm));
        }
        Ok(())
    }

    /// Ends a backup. A guest that has been resumed meanwhile keeps running, as after a backup in stop mode.
    pub(crate) fn end_backup(&mut self, vm: u32) -> Result<()> {
        self.stop_if_in_prelaunch(vm);
        self.change_lock(vm, &self.config_file(vm), Some("backup"), None)
    }

    fn stop_if_in_prelaunch(&mut self, id: u32) {
        if self.vms.get(&id).is_some_and(|vm| vm.machine.prelaunch) {
            self.stop(id);
        }
    }

    /// Sets the HA state of a guest on the node that has its configuration.
    pub(crate) fn set_ha(&mut self, id: u32, state: HaState, target: Option<String>) -> Result<()> {
        let is_container = self.is_container(id);
        let service = format!("{}:{id}", if is_container { "ct" } else { "vm" });
        let is_here = is_container || self.config_file(id).exists();
        let node = if is_here { self.scenario.node.name.clone() } else { self.elsewhere(id)?.0 };
        self.ha.set(&service, &node, state, target);
        if !is_here || self.vms.contains_key(&id) || self.containers.contains_key(&id) {
            self.ha.confirm(&service);
        }
        self.write_ha()
    }

    fn write_ha(&mut self) -> Result<()> {
        let nodes = self.nodes();
        self.ha.see(&nodes);
        let etc_pve = self.layout.path("etc/pve");
        self.ha.write(&etc_pve, unix_millis() / 1000)
    }

    /// Collects the finished tasks, and begins the next start after a reboot.
    pub(super) fn attend_arrivals(&mut self, now: f64) {
        let tasks = &mut self.arrivals.tasks;
        for task in Vec::from_iter(tasks.extract_if(.., |task| task.thread.is_finished())) {
            let vm = task.vm;
            let finished = self.finish(task, now);
            self.note(vm, finished);
        }
        let arrivals = &mut self.arrivals;
        let is_due = arrivals.apart_s.is_some() && now >= arrivals.next_at;
        let is_busy = (arrivals.tasks.iter()).any(|task| matches!(task.cause, Cause::Boot));
        if is_due
            && !is_busy
            && self.quorate
            && let Some(id) = arrivals.on_boot.pop_front()
        {
            let started = match (self.is_container(id), self.config_file(id).exists()) {
                (true, _) => self.start_container(id),
                (false, true) => self.start_as_service(id, Cause::Boot),
                // Another node has taken the VM over.
                (false, false) => Ok(()),
            };
            self.note(id, started);
        }
    }

    fn note(&mut self, vm: u32, result: Result<()>) {
        if let Err(error) = result {
            self.arrivals.failed.insert(vm, format!("{error:#}"));
        }
    }

    fn finish(&mut self, Task { vm, cause, thread }: Task, now: f64) -> Result<()> {
        let result = thread.join().unwrap_or(Err("panic".to_owned()));
        let result = result.map_err(anyhow::Error::msg);
        match cause {
            Cause::Boot => {
                self.arrivals.next_at = now + self.arrivals.apart_s.unwrap_or_default();
                result
            }
            Cause::Recovery if result.is_ok() && self.ha.confirm(&format!("vm:{vm}")) => {
                self.write_ha()
            }
            Cause::Recovery | Cause::Backup => result,
            Cause::Migration(beginning) => {
                let (_, file) = self.elsewhere(vm)?;
                let started = result.and_then(|()| self.start_from(vm, &file, beginning));
                if started.is_err() {
                    self.change_lock(vm, &file, Some("migrate"), None)?;
                }
                started
            }
        }
    }

    /// Starts a VM as `qm start` does. The lock of an interrupted backup is removed first.
    fn start_as_service(&mut self, vm: u32, cause: Cause) -> Result<()> {
        if self.config(vm)?.get("lock").is_some_and(|it| it == "backup") {
            self.change_lock(vm, &self.config_file(vm), Some("backup"), None)?;
        }
        let root = self.layout.root().to_owned();
        self.spawn(vm, cause, move || services::start(root, vm));
        Ok(())
    }

    fn spawn(
        &mut self,
        vm: u32,
        cause: Cause,
        work: impl FnOnce() -> Result<(), String> + Send + 'static,
    ) {
        let thread = thread::spawn(work);
        self.arrivals.tasks.push(Task { vm, cause, thread });
    }

    fn change_lock(
        &self,
        vm: u32,
        file: &Path,
        old: Option<&str>,
        new: Option<&str>,
    ) -> Result<()> {
        let (mut config, _) = VmConfig::parse(vm, &read_plain(file)?);
        let lock = config.active.remove("lock");
        ensure!(lock.as_deref() == old, "VM is locked ({})", lock.unwrap_or_default());
        let new = new.map(|lock| ("lock".to_owned(), lock.to_owned()));
        config.active.extend(new);
        self.layout.replace_at(file, &config.to_string())
    }

    /// The other node that has the configuration of `vm`, and the file.
    fn elsewhere(&self, vm: u32) -> Result<(String, PathBuf)> {
        let nodes = fs::read_dir(self.layout.path("etc/pve/nodes"))?.flatten();
        let mut files = nodes.map(|node| {
            let file = node.path().join(format!("qemu-server/{vm}.conf"));
            (node.file_name().to_string_lossy().into_owned(), file)
        });
        files
            .find(|(node, file)| *node != self.scenario.node.name && file.exists())
            .with_context(|| format!("no other node has VM {vm}"))
    }
}
