//! The CPU limit and the weight of a running VM. On a real node, systemd writes these files after a request over D-Bus.
//!
//! Source: `qemu-server: src/PVE/QemuServer/CGroup.pm`; systemd's `CPUQuotaPerSecUSec` and `CPUWeight`.

use std::fs;

use super::failure::{Done, Failure};
use super::session::Session;
use super::store;

/// The period of a quota in systemd, in microseconds.
const PERIOD_USEC: u64 = 100_000;
/// The weight of a unit without a configured weight.
const DEFAULT_WEIGHT: u64 = 100;

/// Limits the VM to `cpus` CPUs; `None` or 0 removes the limit.
pub(crate) fn set_cpu_limit(session: &Session, vmid: u32, cpus: Option<f64>) -> Done<()> {
    let text = match cpus.filter(|cpus| *cpus > 0.0) {
        // Proxmox VE rounds down to whole percents with floating-point numbers: 2.3 CPUs become 229 %.
        Some(cpus) => format!("{} {PERIOD_USEC}\n", (cpus * 100.0) as u64 * PERIOD_USEC / 100),
        None => format!("max {PERIOD_USEC}\n"),
    };
    set(session, vmid, "cpu.max", &text)
}

/// Sets the weight of the VM's CPU time; `None` means the default.
pub(crate) fn set_cpu_weight(session: &Session, vmid: u32, weight: Option<u64>) -> Done<()> {
    set(session, vmid, "cpu.weight", &format!("{}\n", weight.unwrap_or(DEFAULT_WEIGHT)))
}

fn set(session: &Session, vmid: u32, file: &str, text: &str) -> Done<()> {
    let scope = store::scope(session, vmid);
    if !scope.is_dir() {
        return Err(Failure::died(format!(
            "org.freedesktop.systemd1.NoSuchUnit: Unit {vmid}.scope not loaded."
        )));
    }
    fs::write(scope.join(file), text).map_err(|error| {
        Failure::died(format!("org.freedesktop.DBus.Error.Failed: {}", store::system_text(&error)))
    })
}
