//! The line about the range of one resource.

use crate::{
    AmbiguousLimit, FixedBy, GuestKind, Hindrance, NodeObstacle, Reason, Remedy, Resource,
    ScalingRange, VmId,
};

impl ScalingRange {
    /// The line for the guest `vm`, which continues its name: "memory can reach 2 of the 16 GiB that you allow. Run …"
    pub(crate) fn sentence(&self, vm: VmId) -> String {
        let resource = self.resource;
        let key = resource.key();
        let [size, max] = [self.size, self.max].map(|value| resource.amount(value));
        let Some(hindrance) = &self.hindrance else {
            return format!("{resource} {}{}.", self.growth(), self.shrinking());
        };
        let reach = self.shortfall();
        let gain = |then: f64| {
            if then <= self.most && then < self.max && resource == Resource::Memory {
                ", so that the agent can measure it; that does not let it grow yet".to_owned()
            } else if self.most < then && then < self.max {
                format!(" to reach {}", resource.amount(then))
            } else {
                String::new()
            }
        };
        // No step for a range of a container depends on its kind.
        let remedy = self.remedy.as_ref();
        let step = remedy.map(|it| it.step(GuestKind::Qemu, vm)).unwrap_or_default();
        let next = remedy.map(|it| it.sentence(GuestKind::Qemu, vm)).unwrap_or_default();
        match hindrance {
            Hindrance::NotPrepared { then, .. } => {
                format!("{reach}. {next}, then power-cycle the VM{}.", gain(*then))
            }
            Hindrance::PreparationDue => {
                format!("{reach}. The running agent prepares the VM as soon as it may change it.")
            }
            Hindrance::PreparationReverted => format!(
                "{resource} is no longer prepared for the {max} that you allow. The agent does not overrule an undo, Revert, or a tool that keeps taking \
     its options back. {next}, or remove `prepare: true`."
            ),
            Hindrance::PowerCycle { then } => format!("{reach}. {next}{}.", gain(*then)),
            Hindrance::OfflineVcpus => {
                let keeps = if self.shrinks_always && self.min < self.size {
                    ", so the agent takes none away"
                } else {
                    ""
                };
                // A full stop would be copied with the line for the guest.
                let end = if self.needs_udev_rule { "" } else { "." };
                format!("{reach}: the guest leaves new vCPUs offline{keeps}. {next}{end}")
            }
            Hindrance::NeedsCpuLimit => {
                format!("{reach}: Proxmox VE plugs vCPUs only into Linux. {next}.")
            }
            Hindrance::FixedCores => format!("{reach}. {next}, so that its cores follow cpu.max."),
            Hindrance::MaxBelowSize => format!(
                "{resource} has a maximum of {max}, below the configured {size}, so the agent takes {resource} away, and does not \
     return it under load. If you meant growth, {step}."
            ),
            Hindrance::CeilingTooHigh => format!(
                "{resource} has a ceiling that no longer fits this node: the VM can take so much without asking, at a boot or by \
     deflate-on-oom, that the node's OOM killer ends a guest. {next}."
            ),
            Hindrance::NodeLacksMemory { most, obstacle } => {
                let most = resource.amount(*most);
                let cause = obstacle.cause();
                format!(
                    "{resource} can count on {most} of the {max} that you allow, because {cause}. To get more, {step}."
                )
            }
            Hindrance::NotAutomatic => {
                format!("{resource} changes only when you {step}: the mode is not auto.")
            }
            Hindrance::MethodOff => format!("{resource} stays at {size}: {key}.method is off."),
            Hindrance::AmbiguousLimit { limit } => {
                format!("{resource} stays at {size}: {}.", limit.sentence(resource))
            }
            Hindrance::UnusedVirtioMem { why } => {
                format!("{reach}: {why}. {next}.")
            }
            Hindrance::Blocked { why } => format!("{reach}: {why}."),
            Hindrance::Unknown { why } => {
                format!("the range of {resource} is not known yet: {why}.")
            }
        }
    }

    /// The end of the sentence "Acts when …" if the decision has this `reason`, and a step towards the range is missing. The
    /// decision does not know which of these steps are done.
    pub fn acts_when(&self, reason: &Reason) -> Option<String> {
        let is_stuck = matches!(
            reason,
            Reason::AtCeiling { .. }
                | Reason::AtMax { is_ceiling: true, .. }
                | Reason::NoMethod { .. }
                | Reason::Fixed { why: FixedBy::OneCore }
        );
        if !is_stuck {
            return None;
        }
        let first = match self.hindrance.as_ref()? {
            Hindrance::UnusedVirtioMem { .. } => {
                return Some("the guest uses its virtio-mem device".to_owned());
            }
            Hindrance::PowerCycle { .. } => String::new(),
            Hindrance::PreparationDue => "the agent has prepared the VM, and ".to_owned(),
            Hindrance::NotPrepared { .. } | Hindrance::PreparationReverted => {
                "the VM is prepared, and ".to_owned()
            }
            _ => return None,
        };
        Some(format!("{first}a power cycle has applied the pending options"))
    }

    /// Whether the limits let the guest have no other size than its configured one, unless the node is low on memory.
    pub fn is_plain(&self) -> bool {
        !self.is_set
            && !self.needs_attention
            && self.max <= self.size
            && !(self.shrinks_always && self.least < self.size)
    }

    pub fn waits_for_power_cycle(&self) -> bool {
        matches!(self.hindrance, Some(Hindrance::PowerCycle { .. }))
    }

    /// The lines of both resources as one. It names a power cycle only once.
    pub fn joined(memory: &Self, cpu: &Self) -> String {
        let waits = |range: &Self| matches!(range.hindrance, Some(Hindrance::PowerCycle { then }) if then >= range.max);
        if waits(memory) && waits(cpu) {
            format!("{}. {}", memory.shortfall(), cpu.text)
        } else {
            format!("{} {}", memory.text, cpu.text)
        }
    }

    /// `memory can reach 2 of the 16 GiB that you allow`
    fn shortfall(&self) -> String {
        let resource = self.resource;
        let [most, max] = [self.most, self.max].map(|value| resource.amount(value));
        if self.most >= self.max {
            return format!("{resource} stays at {}", resource.amount(self.size));
        }
        let most = most.to_string();
        let part = match most.split_once(' ') {
            Some((number, unit))
                if resource == Resource::Cpu || max.to_string().ends_with(unit) =>
            {
                number
            }
            _ => &most,
        };
        format!("{resource} can reach {part} of the {max} that you allow")
    }

    fn growth(&self) -> String {
        let max = self.resource.amount(self.max);
        if self.max <= self.size {
            format!("has its maximum of {max} (raise it with `{}.max`)", self.resource.key())
        } else if self.awaits_test {
            format!(
                "can reach the {max} that you allow if the guest passes the agent's test of virtio-mem"
            )
        } else if self.needs_udev_rule {
            format!("can reach the {max} that you allow if the guest brings new vCPUs online")
        } else {
            format!("can reach the {max} that you allow")
        }
    }

    fn shrinking(&self) -> String {
        let least = self.resource.amount(self.least);
        if self.least >= self.size {
            String::new()
        } else if self.shrinks_always {
            format!(", and shrinks to {least} when usage stays low")
        } else {
            format!(", and shrinks to {least} only if the node is low on memory")
        }
    }
}

impl NodeObstacle {
    /// The step with which the node grants more.
    pub fn remedy(self) -> Remedy {
        match self.auto_ballooned {
            Some(vmid) => Remedy::EndAutoBallooning { vmid },
            None if self.has_vms_without_range => Remedy::ShareMemory,
            None => Remedy::FreeMemory,
        }
    }

    /// Why it grants no more.
    pub fn cause(self) -> String {
        match self.auto_ballooned {
            Some(vm) => format!("Proxmox VE would shrink VM {vm} on a fuller node"),
            None => "the node has no more to spare".to_owned(),
        }
    }
}

impl AmbiguousLimit {
    /// The doubt about this limit of `resource`, with its remedies.
    pub fn sentence(self, resource: Resource) -> String {
        let key = resource.key();
        let number = self.number;
        let end = if self.is_max { "max" } else { "min" };
        let size = match resource {
            Resource::Cpu => "a number of cores that the guest can have".to_owned(),
            Resource::Memory => format!("{number}MiB if you mean that size"),
        };
        format!(
            "{key}.{end} is {number}, which looks like a percentage without its sign. Write {number}%, or {size}"
        )
    }
}
