//! `vm-autoscale rightsize` and its undo.

use vm_autoscale_cluster::{OwnedConfig, Resize, ResizeLimits};
use vm_autoscale_model::{Amount, Mib, Resource};
use vm_autoscale_pve::ladder::ModuleLimits;
use vm_autoscale_pve::{StartNode, StartNodes};

use super::{World, node, vm_id};

impl World<'_> {
    /// Gives a VM the configured size `mib`, or without one the size from before, unless the command fails or leaves the VM out.
    pub(crate) fn rightsize(&mut self, id: u32, mib: Option<i64>) -> Option<()> {
        if self.obstacle(id).is_some() || self.vm(id).guest.is_container() {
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
        let order = mib.map_or(Resize::Undo(Resource::Memory), |mib| {
            Resize::To(Amount::Memory(Mib(mib as u64)))
        });
        let guest = OwnedConfig::read(&self.files, &node(), vm_id(id)).ok()?;
        let plan = guest
            .plan_resize(&self.files, order, &limits)
            .ok()?
            .ok()??;
        let runs = self.vm(id).qemu.is_some();
        guest.resize(&self.files, &plan, runs).ok()?;
        self.read_config(id);
        if runs && !plan.live.is_empty() {
            let live = plan.live.iter();
            let live = live.map(|it| (it.option.as_str(), Some(it.value.clone())));
            self.qm_set(id, &Vec::from_iter(live)).ok();
        }
        self.record_rightsize(id, mib);
        Some(())
    }
}
