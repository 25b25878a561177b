//! `vm-autoscale rightsize`. It needs no daemon, so the day without the agent has it too.

use vm_autoscale_cluster::{OwnedConfig, Resize, ResizeLimits};
use vm_autoscale_model::{Amount, Mib};
use vm_autoscale_pve::ladder::ModuleLimits;
use vm_autoscale_pve::{StartNode, StartNodes};

use super::{World, node, vm_id};

impl World<'_> {
    /// Gives a VM the owner's size `mib`, unless the command fails or leaves the VM out.
    pub(super) fn rightsize(&mut self, id: u32, mib: i64) -> Option<()> {
        if self.obstacle(id).is_some() {
            return None;
        }
        let here = StartNode {
            cpus: None,
            limits: ModuleLimits::default(),
        };
        let limits = ResizeLimits {
            places: StartNodes {
                here,
                others: Vec::new(),
                memory: Some(Mib(self.day.memory as u64)),
            },
            keeps_ceiling: false,
        };
        let order = Resize::To(Amount::Memory(Mib(mib as u64)));
        let guest = OwnedConfig::read(&self.files, &node(), vm_id(id)).ok()?;
        let plan = guest
            .plan_resize(&self.files, order, &limits)
            .ok()?
            .ok()??;
        let runs = self.vm(id).qemu.is_some();
        guest.resize(&self.files, &plan, runs).ok()?;
        self.read_config(id);

        // This is the file that a release and the undo of `prepare` must leave.
        let owners = &mut self.vm_mut(id).owners;
        let least = owners.active("balloon").and_then(|it| it.parse().ok());
        let least = least.map(|least: i64| least.min(mib).to_string());
        owners.set_now("balloon", least.as_deref());
        owners.set_now("memory", Some(&mib.to_string()));
        Some(())
    }
}
