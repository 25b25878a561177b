//! `vm-autoscale doctor --self-test`: the preview, the signals and the text of the result.

use std::sync::Arc;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::output::OutputFormat;
use super::status::read_state;
use super::{CommandResult, Exit, block_on, print_stderr, read_active_settings, show};
use crate::self_test::{MEMORY, SelfTest, SelfTestReport, StepResult};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_record::State;

pub(super) fn run(is_confirmed: bool, layout: &Layout, format: OutputFormat) -> CommandResult {
    let state = read_state(layout).ok().filter(State::has_process);
    let is_interrupted = Arc::default();
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        signal_hook::flag::register(signal, Arc::clone(&is_interrupted))?;
    }
    let test = SelfTest {
        layout,
        node: &vm_autoscale_pve::node_name(layout)?,
        settings: &read_active_settings(layout)?,
        has_daemon: state.is_some(),
        free_in_daemon: state.and_then(|state| Some(state.host.capacity?.can_start)),
        is_interrupted: &is_interrupted,
        announce: |step| print_stderr(format_args!("{step} ...")),
        report: SelfTestReport::default(),
    };
    let report = block_on(test.run(is_confirmed))??;
    let worst = report.steps.iter().map(|step| step.result).max();
    let exit = show(format, &report, || text(&report, worst));
    Ok(match worst {
        Some(StepResult::Fail) => Exit::Failed,
        _ => exit.or_attention(worst == Some(StepResult::Warn)),
    })
}

/// `worst` is `None` for the preview, which has no steps.
fn text(report: &SelfTestReport, worst: Option<StepResult>) -> String {
    let kvm =
        if report.kvm { "with KVM" } else { "in slow emulation, because the node has no /dev/kvm" };
    let summary = match worst {
        Some(StepResult::Pass) => "passed",
        Some(StepResult::Warn) => "passed with a warning",
        // Newer kernels allow vCPU hotplug only under a hypervisor that they know (Linux: acpi_is_processor_usable).
        Some(StepResult::Fail) if !report.kvm => {
            "did not pass. Without KVM, the vCPU steps can fail on a healthy node"
        }
        Some(StepResult::Fail) => "did not pass",
        None => {
            return format!(
                "The self-test creates a VM with {MEMORY} of memory, without disk or network, and runs it {kvm}. It reclaims \
                 and returns memory, takes a snapshot with RAM on the storage `local`, adds and removes a vCPU, and then removes the VM, \
                 also after Ctrl-C. It changes no other guest.\nNothing was changed. To run the test:\n  vm-autoscale doctor --self-test --yes\n"
            );
        }
    };
    let [pve, qemu] =
        [&report.pve, &report.qemu].map(|known| known.as_deref().unwrap_or("unknown"));
    let mut text = format!(
        "Self-test of vm-autoscale {}, {kvm}\nProxmox VE {pve}, QEMU {qemu}, kernel {}\n",
        report.version, report.kernel
    );
    for step in &report.steps {
        let result = format!("{:?}", step.result).to_uppercase();
        text += &format!("  {result} {}: {}\n", step.name, step.message);
    }
    text + &format!("The self-test {summary}.\n")
}
