//! The QMP monitor of QEMU: each command changes the machine and returns a reply in the recorded format. The functions
//! have no side effects; [`super::qmp`] has the socket.

mod devices;
mod human;
mod query;
pub(crate) mod save;

use serde_json::{Value, json};

use super::machine::{Balloon, Machine};
use super::scenario::Statistics;
use super::virtio_mem::{BLOCK, VirtioMem};
use super::vm::Vm;
use devices::{device_add, device_del, object_add, object_del};
use human::human_command;
use query::{
    guest_stats, query_balloon, query_blockstats, query_cpus_fast, query_halt_polling,
    query_hotpluggable_cpus, query_machines, query_memory_devices, query_memory_size_summary,
    query_proxmox_support, query_status,
};

/// The error of a failed command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    /// The error class: `GenericError`, `DeviceNotFound`, …
    pub(crate) class: &'static str,
    /// The description.
    pub(crate) desc: String,
}

impl Failure {
    /// An error without its own class, as most errors are.
    pub(crate) fn generic(desc: impl Into<String>) -> Self {
        Self { class: "GenericError", desc: desc.into() }
    }

    fn no_device(path: &str) -> Self {
        Self { class: "DeviceNotFound", desc: format!("Device '{path}' not found") }
    }
}

type Reply = Result<Value, Failure>;

/// The recorded version, or that of Proxmox VE 8 for a VM with the older statistics.
pub(crate) fn version(statistics: Statistics) -> Value {
    match statistics {
        Statistics::OldQemu => {
            json!({"qemu": {"micro": 0, "minor": 2, "major": 9}, "package": "pve-qemu-kvm_9.2.0-7"})
        }
        Statistics::NewQemu | Statistics::NewQemuNewKernel => {
            json!({"qemu": {"micro": 2, "minor": 2, "major": 10}, "package": "pve-qemu-kvm_10.2.2-lab"})
        }
    }
}

/// Runs one command at `now`, in seconds of the node.
pub(crate) fn execute(vm: &mut Vm, command: &str, arguments: &Value, now: f64) -> Reply {
    match command {
        "qmp_capabilities" => Err(Failure {
            class: "CommandNotFound",
            desc: "Capabilities negotiation is already complete, command ignored".to_owned(),
        }),
        "query-version" => Ok(version(vm.guest.spec.statistics)),
        "query-status" => Ok(query_status(&vm.machine)),
        "query-machines" => Ok(query_machines(&vm.machine)),
        "query-cpus-fast" => Ok(query_cpus_fast(&vm.machine)),
        "query-stats" => Ok(query_halt_polling(&vm.machine)),
        "query-hotpluggable-cpus" => Ok(query_hotpluggable_cpus(&vm.machine)),
        "query-memory-devices" => Ok(query_memory_devices(&vm.machine)),
        "query-memory-size-summary" => Ok(query_memory_size_summary(&vm.machine)),
        "query-balloon" => query_balloon(&vm.machine),
        "query-blockstats" => Ok(query_blockstats(vm.guest.bytes_read(), vm.guest.reads())),
        "query-backup" if vm.backs_up_from.is_some_and(|from| from <= now) => {
            Ok(json!({"status": "active"}))
        }
        "query-backup" => Ok(json!({})),
        "query-chardev" => {
            let is_open = vm.has_guest_agent && vm.guest.is_awake();
            Ok(json!([{"label": "qga0", "frontend-open": is_open}]))
        }
        "query-proxmox-support" => Ok(query_proxmox_support()),
        "query-migrate-capabilities" => Ok(json!([])),
        "migrate-set-capabilities" => Ok(json!({})),
        "migrate-set-parameters" => save::set_parameters(vm, arguments),
        "query-migrate-parameters" => {
            Ok(json!({"cpu-throttle-initial": if vm.machine.throttles_at_once { 99 } else { 20 }}))
        }
        "savevm-start" => save::start(vm, arguments, now),
        "query-savevm" => Ok(save::query(vm, now)),
        "savevm-end" => save::end(vm, now),
        "balloon" => set_balloon(&mut vm.machine, arguments),
        "object-add" => object_add(&mut vm.machine, arguments),
        "object-del" => object_del(&mut vm.machine, arguments),
        "device_add" => device_add(vm, arguments, now),
        "device_del" => device_del(vm, &text(arguments, "id")?, now),
        "qom-get" => {
            // The answer to a poll can arrive between two steps of the node.
            vm.report(now);
            qom_get(vm, arguments)
        }
        "qom-set" => qom_set(vm, arguments, now),
        "human-monitor-command" => {
            let line = text(arguments, "command-line")?;
            Ok(Value::String(human_command(vm, &line, now)))
        }
        "stop" => Ok(set_running(vm, false)),
        "cont" => Ok(set_running(vm, true)),
        "system_reset" => {
            vm.guest.reboot(&mut vm.machine);
            Ok(json!({}))
        }
        "quit" | "system_powerdown" => {
            vm.quitting = true;
            Ok(json!({}))
        }
        _ => Err(Failure {
            class: "CommandNotFound",
            desc: format!("The command {command} has not been found"),
        }),
    }
}

fn text(arguments: &Value, name: &str) -> Result<String, Failure> {
    match arguments.get(name) {
        Some(Value::String(text)) => Ok(text.clone()),
        Some(_) => {
            Err(Failure::generic(format!("Invalid parameter type for '{name}', expected: string")))
        }
        None => Err(Failure::generic(format!("Parameter '{name}' is missing"))),
    }
}

fn integer(arguments: &Value, name: &str) -> Result<u64, Failure> {
    match arguments.get(name) {
        Some(value) => value.as_u64().ok_or_else(|| {
            Failure::generic(format!("Invalid parameter type for '{name}', expected: integer"))
        }),
        None => Err(Failure::generic(format!("Parameter '{name}' is missing"))),
    }
}

fn balloon(machine: &Machine) -> Result<&Balloon, Failure> {
    machine.balloon.as_ref().ok_or_else(|| Failure {
        class: "DeviceNotActive",
        desc: "No balloon device has been activated".to_owned(),
    })
}

fn set_balloon(machine: &mut Machine, arguments: &Value) -> Reply {
    balloon(machine)?;
    let value = integer(arguments, "value")?;
    if value == 0 {
        return Err(Failure::generic("Parameter 'target' expects a size"));
    }
    machine.set_balloon(value);
    Ok(json!({}))
}

/// Whether `path` is the balloon. QEMU accepts the path with and without the leading slash.
fn is_balloon(path: &str) -> bool {
    path.trim_start_matches('/') == "machine/peripheral/balloon0"
}

fn qom_get(vm: &Vm, arguments: &Value) -> Reply {
    let (path, property) = (text(arguments, "path")?, text(arguments, "property")?);
    let balloon = match &vm.machine.balloon {
        Some(balloon) if is_balloon(&path) => balloon,
        _ => return Err(Failure::no_device(&path)),
    };
    match property.as_str() {
        "guest-stats" => Ok(guest_stats(balloon.statistics.as_ref(), vm.guest.spec.statistics)),
        "guest-stats-polling-interval" => Ok(json!(balloon.polling_s)),
        _ => Err(no_property(&property)),
    }
}

fn qom_set(vm: &mut Vm, arguments: &Value, now: f64) -> Reply {
    let (path, property) = (text(arguments, "path")?, text(arguments, "property")?);
    let is_named = |device: &&mut VirtioMem| path.rsplit('/').next() == Some(&device.id);
    if let Some(device) = vm.machine.virtio_mem.as_mut().filter(is_named) {
        let size = integer(arguments, "value")?;
        if property != "requested-size" || !size.is_multiple_of(BLOCK) || size > device.size {
            return Err(Failure::generic(format!(
                "'{property}' has to be multiples of 'block-size', within the memory backend"
            )));
        }
        device.request(size);
        return Ok(json!({}));
    }
    let balloon = match &mut vm.machine.balloon {
        Some(balloon) if is_balloon(&path) => balloon,
        _ => return Err(Failure::no_device(&path)),
    };
    if property != "guest-stats-polling-interval" {
        return Err(no_property(&property));
    }
    balloon.set_polling(integer(arguments, "value")?, now);
    Ok(json!({}))
}

fn no_property(property: &str) -> Failure {
    Failure::generic(format!("Property 'virtio-balloon-pci.{property}' not found"))
}

fn set_running(vm: &mut Vm, running: bool) -> Value {
    if vm.machine.running != running && vm.machine.incoming.is_none() {
        vm.machine.set_running(running);
        let name = if running { "RESUME" } else { "STOP" };
        vm.events.push(json!({"event": name}));
    }
    json!({})
}
