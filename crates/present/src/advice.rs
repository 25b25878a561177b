//! The advice that a message gives for an [`Event`].

use vm_autoscale_model::{CommandOutcome, Event, EventKind, GuestKind, Outcome, Problem, Remedy};

pub fn advice(event: &Event) -> String {
    let vm = event.vm.as_ref().map(|vm| vm.id.to_string());
    let vm = vm.as_deref().unwrap_or("VMID");
    match &event.kind {
        EventKind::Changed(done) => match &done.outcome {
            Outcome::Applied => format!("no action is needed; `vm-autoscale explain {vm}` shows the decision."),
            Outcome::Partial(_) => format!("`vm-autoscale doctor {vm}` shows why the change is incomplete."),
            // The agent reverts a pending value, so a restart alone does not make the change.
            Outcome::Pending(_) if done.change.method.guest() == GuestKind::Lxc => {
                format!("`vm-autoscale doctor {vm}` shows how the running container can be resized.")
            }
            Outcome::Pending(_) => format!(
                "`vm-autoscale prepare {vm}` shows settings that allow such a change while the VM runs; new settings need one \
                 power cycle."
            ),
            Outcome::Refused(_) | Outcome::Skipped(_) => {
                format!("`vm-autoscale doctor {vm}` shows what blocks the change. The agent tries again later.")
            }
            Outcome::Undone(_) => "the agent reclaims no more memory of this container for a day.".to_owned(),
            Outcome::Unknown(_) => {
                let kind = done.change.method.guest();
                let program = kind.program();
                format!("check the {}: `{program} status {vm} --verbose`, `vm-autoscale explain {vm}`.", kind.noun())
            }
        },
        EventKind::WantsMore { .. } | EventKind::ProgramKilled { .. } => {
            format!("`vm-autoscale explain {vm}` shows the limit.")
        }
        EventKind::BreakerOpened { .. } => format!("`vm-autoscale doctor {vm}` shows what blocks the change."),
        EventKind::Degraded { what: Problem::Killed(_), .. } if event.vm.as_ref().is_some_and(|vm| vm.kind == GuestKind::Lxc) => {
            "move a guest to another node or give this node swap, then check the services of the container. `journalctl -k` \
             names the process."
                .to_owned()
        }
        EventKind::Degraded { what: Problem::Killed(_), .. } => "move a VM to another node or give this node swap, then start the \
             killed VM. `journalctl -k` has the report of the OOM killer."
            .to_owned(),
        EventKind::Degraded { what: Problem::Rightsized(_), .. } => {
            format!("{step}; `vm-autoscale report {vm}` shows the shortage.", step = Remedy::UndoRightsize.step(GuestKind::Qemu, vm))
        }
        EventKind::Degraded { what: Problem::Failover(_), .. } => {
            "`vm-autoscale report --cluster` shows which guests are affected, and what to do.".to_owned()
        }
        EventKind::Degraded { what: Problem::NodeOffline(node), .. } => {
            format!("Start {node}. If it is off on purpose, do nothing: this warning is not repeated.")
        }
        EventKind::Degraded { .. } if event.vm.is_some() => {
            format!("`vm-autoscale doctor {vm}` shows what to repair.")
        }
        EventKind::Degraded { .. } => "`vm-autoscale doctor` shows what to repair.".to_owned(),
        EventKind::HostLimit { .. } => "move a VM to another node, shut down VMs that are not needed, or raise the limits \
             under host: in the configuration file. `vm-autoscale status` shows the allocation of each VM."
            .to_owned(),
        EventKind::ConfigRejected { .. } => {
            "correct the file; `vm-autoscale check-config` shows every error with its line.".to_owned()
        }
        EventKind::Daily(day) if day.faults > 0 => {
            "`vm-autoscale status --cluster` shows every node with its agent, and every VM.".to_owned()
        }
        EventKind::Weekly(_) => "`vm-autoscale report --cluster` shows every guest.".to_owned(),
        EventKind::Deselected { .. } => format!("{}.", Remedy::Release.step(GuestKind::Qemu, vm)),
        EventKind::Stopped { .. } => {
            "the agent changes no VM until it runs again: `systemctl start vm-autoscale`.".to_owned()
        }
        EventKind::Command(record) if record.is_pending => {
            format!("{step} when it suits you. A reboot inside the guest does not apply pending options.", step = Remedy::PowerCycle.step(GuestKind::Qemu, vm))
        }
        EventKind::Command(record) if record.outcome == CommandOutcome::Failed => {
            "remove the cause, and run the command again.".to_owned()
        }
        EventKind::Command(record) if record.outcome == CommandOutcome::Waiting => {
            "remove the cause if it lasts. The agent tries again by itself.".to_owned()
        }
        EventKind::BaselineStored { .. }
        | EventKind::ByHand { .. }
        | EventKind::Released { .. }
        | EventKind::Command(_)
        | EventKind::ConfigLoaded { .. }
        | EventKind::Recovered { .. }
        | EventKind::Daily(_)
        | EventKind::Started { .. } => "no action is needed.".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use vm_autoscale_model::{
        Amount, Change, ChangeResult, Cores, Method, Moment, Reading, Reason, VmName, VmRef,
    };

    use super::*;

    #[test]
    fn the_advice_about_a_container_names_no_vm() {
        let why = || "EIO".to_owned().into();
        for (outcome, expected) in [
            (
                Outcome::Pending(why()),
                "`vm-autoscale doctor 101` shows how the running container can be resized.",
            ),
            (Outcome::Unknown(why()), "check the container: `pct status 101"),
        ] {
            let id = "101".parse().unwrap();
            let name = VmName::new("web");
            let [from, to] = [1, 4].map(|cores| Amount::Cpu(Cores::whole(cores)));
            let reason = Reason::NeedsMore { need: to };
            let change =
                Change { vm: id, name: name.clone(), method: Method::Cores, from, to, reason };
            let at = Moment::default();
            let done = ChangeResult {
                change,
                outcome,
                now: Reading::unknown(""),
                at,
                took: Duration::ZERO,
            };
            let text = advice(&Event {
                at,
                node: "pve1".parse().unwrap(),
                vm: Some(VmRef { id, name, tags: vec![], kind: GuestKind::Lxc }),
                kind: EventKind::Changed(Box::new(done)),
            });
            assert!(text.starts_with(expected), "{text}");
        }
    }
}
