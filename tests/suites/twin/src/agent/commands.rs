//! Runs the product's commands on the world. The plans are the real ones; this file only makes their steps, each at once.

use vm_autoscale_cluster::restore::SetCommand;
use vm_autoscale_cluster::{
    Occasion, OwnedConfig, SharedFiles, VmFacts, adopt_requested_values, is_only_record,
};
use vm_autoscale_model::{MemoryAccount, Mib, Setting, Settings};
use vm_autoscale_options::{StartNode, StartNodes};
use vm_autoscale_plans::{
    Assessment, CommandReadings, GuestCommand, HeldMemory, Inputs, Needed, Plan, PrepareOrder,
    Refusal, Step, StepResult,
};
use vm_autoscale_pve::Datacenter;

use super::act::{Executor, lower, raise, update_notes};
use super::observe::{container_readings, vm_readings};
use super::{CPUS, DIMM_LIMITS, span};
use crate::world::{World, moment, node, vm_id};

fn text(error: impl ToString) -> String {
    error.to_string()
}

fn read_guest(world: &World<'_>, id: u32) -> Result<OwnedConfig, String> {
    OwnedConfig::read(&world.files, &node(), vm_id(id)).map_err(text)
}

pub(super) fn manage(world: &mut World<'_>, id: u32) -> Result<(), String> {
    world.vm_mut(id).is_released = false;
    let tag = world.vm(id).guest.tag;
    tag.map_or(Ok(()), |tag| world.qm_set(id, &[("tags", Some(tag.to_owned()))]))
}

const HARDWARE: StartNode = StartNode { cpus: Some(CPUS), limits: DIMM_LIMITS };

/// The assessment by which the daemon finds out whether it has to prepare or correct a VM.
#[derive(Debug, Clone, Default)]
pub(super) struct Assess {
    pub(super) is_due: bool,
}

impl GuestCommand for Assess {
    fn plan(&mut self, inputs: &Inputs<'_, impl SharedFiles>) -> Result<Plan, Refusal> {
        self.is_due =
            Assessment::new(inputs, PrepareOrder::for_limits(inputs.guest.vm))?.due().is_some();
        Ok(Plan { is_last: true, ..Plan::default() })
    }
}

/// One command about the guest `id`.
pub(super) struct CommandRun<'r, 'a> {
    pub(super) world: &'r mut World<'a>,
    pub(super) id: u32,
    pub(super) executor: &'r mut Executor,
    pub(super) settings: &'r Settings,
    pub(super) held: &'r mut HeldMemory,
    /// The account of the last decision, if that is new enough.
    pub(super) account: Option<&'r Result<MemoryAccount, String>>,
}

impl CommandRun<'_, '_> {
    /// Runs `command` to its end. After `Refusal::Needs`, the caller decides and runs it again.
    pub(super) fn run<C: GuestCommand>(&mut self, mut command: C) -> Result<C, Refusal> {
        let ran = self.run_plans(&mut command);
        self.held.end_command(vm_id(self.id), span(self.world.now));
        ran.map(|()| command)
    }

    fn run_plans(&mut self, command: &mut impl GuestCommand) -> Result<(), Refusal> {
        let mut readings = CommandReadings::default();
        let mut guest = read_guest(self.world, self.id)?;
        loop {
            let (world, id) = (&*self.world, self.id);
            let planned = command.plan(&Inputs {
                files: &world.files,
                guest: &guest,
                settings: self.settings,
                datacenter: Ok(Datacenter::default()),
                places: Ok(StartNodes {
                    virtio_mem: Default::default(),
                    cpus_elsewhere: Default::default(),
                    ceiling: None,
                    here: HARDWARE,
                    others: Vec::new(),
                    memory: Some(Mib(world.day.memory as u64)),
                }),
                readings: &readings,
            });
            match (planned, self.account) {
                (Ok(plan), _) => {
                    if let Some(size) = plan.commits {
                        self.held.commit(guest.vm, size);
                    }
                    for step in &plan.steps {
                        let result = self.step(&guest, step);
                        self.world.read_config(id);
                        command.note(result?);
                        if matches!(step, Step::LowerBalloon(_)) {
                            readings.vm = None;
                        }
                    }
                    if plan.is_last {
                        return Ok(());
                    }
                    guest = read_guest(self.world, id)?;
                }
                (Err(Refusal::Needs(Needed::Vm)), _) => {
                    readings.vm = Some(Ok(vm_readings(world, id)));
                }
                (Err(Refusal::Needs(Needed::Container)), _) => {
                    readings.container = Some(Ok(container_readings(world, id)));
                }
                (Err(Refusal::Needs(Needed::Memory)), Some(account)) => {
                    let mut account = account.clone();
                    account.iter_mut().for_each(|known| self.held.update(known));
                    readings.memory = Some(account);
                }
                (Err(refusal), _) => return Err(refusal),
            }
        }
    }

    /// Makes `step`, which was `planned` for this guest.
    fn step(&mut self, planned: &OwnedConfig, step: &Step) -> Result<StepResult, String> {
        let (id, vm, now) = (self.id, planned.vm, moment(self.world.now));
        match step {
            // The world's `qm` is never interrupted, and its guests give each DIMM up in time.
            Step::FinishInterrupted | Step::CheckPending(_) | Step::CheckDimms => {}
            Step::MarkReleased => self.world.vm_mut(id).is_released = true,
            Step::RestoreVcpus(count) => self.executor.set_vcpus(self.world, id, *count)?,
            Step::RaiseBalloon(size) => raise(self.world, vm, size.0 as i64),
            Step::LowerBalloon(size) => lower(self.world, vm, size.0 as i64),
            Step::PlugDimms(command) => self.restore(command)?,
            Step::Restore(commands) => commands.iter().try_for_each(|set| self.restore(set))?,
            Step::RemoveTags(command) => self.world.qm_set(id, &options(command))?,
            Step::Forget(_) => {
                update_notes(self.world, id, &Occasion::Release);
                if !is_only_record(&self.world.files, &node(), vm, now).map_err(text)? {
                    VmFacts::remove(&self.world.files, vm).map_err(text)?;
                }
            }
            Step::Configure(settings) | Step::ApplyPending(settings) => self.configure(settings)?,
            Step::ResizeContainer(size) => {
                self.try_soft_limit(*size)?;
                self.configure(&[Setting::new("memory", size.0.to_string())])?;
                self.set_limits(*size);
            }
            Step::UpdateNotes => update_notes(self.world, id, &Occasion::AfterCommand),
            Step::Record(change) => change.apply(&self.world.files, planned).map_err(text)?,
            Step::Edit(edit) => {
                let (present, runs) =
                    (read_guest(self.world, id)?, self.world.vm(id).qemu.is_some());
                return (edit.apply(&self.world.files, planned, &present, runs)).map_err(text);
            }
            Step::Optional(step, _) => return Ok(self.step(planned, step).unwrap_or_default()),
        }
        Ok(StepResult::default())
    }

    fn restore(&mut self, command: &SetCommand) -> Result<(), String> {
        let options = options(command);
        if let Some(size) = command.memory() {
            self.try_soft_limit(size)?;
        }
        self.executor.record_intent(self.world, self.id, &options)?;
        // A value that Proxmox VE refuses causes only a warning.
        self.executor.run_qm(self.world, self.id, &options).ok();
        if let Some(size) = command.memory() {
            self.set_limits(size);
        }
        Ok(())
    }

    /// The executor watches a container under a lower soft limit first, and gives up if its programs do not fit.
    fn try_soft_limit(&self, size: Mib) -> Result<(), String> {
        let vm = self.world.vm(self.id);
        if vm.container.is_some() && vm.need() > size.0 as i64 {
            Err(format!("the container needs more than {size}"))
        } else {
            Ok(())
        }
    }

    /// The executor also writes the limits of a container to its control group.
    fn set_limits(&mut self, size: Mib) {
        if let Some(container) = &mut self.world.vm_mut(self.id).container {
            container.set_limits(size.0 as i64);
        }
    }

    fn configure(&mut self, settings: &[Setting]) -> Result<(), String> {
        let set = (settings.iter()).map(|set| (set.option.as_str(), Some(set.value.clone())));
        let set = Vec::from_iter(set);
        self.world.qm_set(self.id, &set)?;
        let names = Vec::from_iter(set.iter().map(|(name, _)| *name));
        adopt_requested_values(&self.world.files, &node(), vm_id(self.id), &names).map_err(text)?;
        self.executor.run_qm(self.world, self.id, &[])
    }
}

fn options(command: &SetCommand) -> Vec<(&str, Option<String>)> {
    match command {
        SetCommand::Set(options) => {
            let options = options.iter();
            Vec::from_iter(options.map(|(name, value)| (name.as_str(), Some(value.clone()))))
        }
        SetCommand::Delete(option) => vec![(option, None)],
    }
}
