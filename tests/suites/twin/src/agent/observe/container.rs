//! The readings of a container. They come from its control group at each tick, so they have no delay.

use std::time::Duration;

use vm_autoscale_methods::method_states;
use vm_autoscale_model::{
    Capabilities, CapabilityCause, ContainerView, Cores, MemoryNeed, Mib, Percent, Power, Reading,
    Source, VmView, gap_above,
};
use vm_autoscale_observe::ContainerReadings;
use vm_autoscale_options::container_capabilities;

use super::{cpu_usage, mib, stopped};
use crate::agent::{CPUS, span};
use crate::world::{Container, Vm, World, moment};

#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The second of the last reading, and the number of kills until then.
    last: Option<(u32, u64)>,
    /// The view without readings, for this file. It is slow to make.
    outline: Option<(String, VmView)>,
}

/// The memory that the node keeps for a container that grows before the agent reacts (`ContainerCgroup::growth_capacity`).
pub(super) fn sudden_growth(container: &Container) -> Mib {
    let occupied = container.programs.size();
    let size = mib(container.limit);
    let hard = mib(container.hard_limit).min(size + gap_above(size));
    let gap = hard.saturating_sub(size.max(mib(occupied)));
    mib((occupied / 10).max(64).min(container.limit - occupied)) + gap
}

impl Watch {
    pub(super) fn view(&mut self, world: &World<'_>, vm: &Vm<'_>, since: Duration) -> VmView {
        let Some(container) = &vm.container else {
            return stopped(vm);
        };
        let config = &vm.config;
        self.outline.take_if(|(text, _)| *text != vm.text);
        let make = || (vm.text.clone(), outline(world, vm));
        let mut view = self.outline.get_or_insert_with(make).1.clone();
        let (now, at) = (world.now, moment(world.now));
        let (read, kills) =
            (self.last.replace((now, container.kills))).unwrap_or((now, container.kills));
        // The agent knows the uptime only if it has seen the start.
        if container.started > 0 {
            view.uptime = Reading::known(span(now - container.started), at, Source::Cgroup);
        }

        let cores = config.cpulimit.unwrap_or(Cores::whole(config.cores));
        let is_throttled = now < container.programs.busy_until;
        view.cpu.usage = cpu_usage(vm, cores.as_f64(), now, since).map(|mut usage| {
            usage.throttled =
                config.cpulimit.map(|_| Percent::whole(if is_throttled { 100 } else { 0 }));
            usage
        });
        view.cpu.vcpus = Reading::known(config.cores, at, Source::Cgroup);
        view.cpu.limit = Reading::known(config.cpulimit, at, Source::Cgroup);

        let need = MemoryNeed {
            need: mib(vm.need()),
            includes_cache: false,
            available: None,
            pressure: container.pressed_at > Some(read),
            out_of_memory: container.kills > kills,
        };
        let memory = &mut view.memory;
        memory.total = Reading::known(mib(container.limit), at, Source::Cgroup);
        memory.resident = Reading::known(need.need, at, Source::Cgroup);
        memory.need = Reading::known(need, at, Source::Cgroup);
        (memory.killed, memory.offline) = (Some(container.kills), None);
        view.container = Some(ContainerView {
            squeezed: container.squeezed_at.map(moment),
            under_pressure: container.pressed_at.map(moment),
            hard_limit: Some(mib(container.hard_limit)),
            growth_capacity: sudden_growth(container),
        });

        view.methods = method_states(&view, at);
        view
    }
}

fn outline(world: &World<'_>, vm: &Vm<'_>) -> VmView {
    let mut view = stopped(vm);
    (view.power, view.cpu.most_vcpus) = (Power::Running, CPUS);
    view.can = capabilities(world, vm);
    view
}

fn capabilities(world: &World<'_>, vm: &Vm<'_>) -> Capabilities {
    let (config, mut can) = (&vm.config, Capabilities::none(CapabilityCause::OnlyForVms));
    let node = (CPUS, mib(world.day.memory));
    can.container = container_capabilities(config, Some(config.cores), node);
    can
}

/// The readings of a container for a command.
pub(in crate::agent) fn container_readings(world: &World<'_>, id: u32) -> ContainerReadings {
    let vm = world.vm(id);
    let running = vm.container.as_ref();
    ContainerReadings {
        most_used: None,
        power: running.map_or(Power::Stopped, |_| Power::Running),
        can: capabilities(world, vm),
        need: Ok(running.map(|_| mib(vm.need()))),
        limit: Ok(running.map(|container| mib(container.limit))),
    }
}
