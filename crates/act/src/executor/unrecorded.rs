//! Changes the throwaway VM of the self-test, which has no baseline to store and no pause to respect.

use super::{Executor, await_guest, read_until_target, unless_moving};
use crate::actuator::Actuator;
use crate::judge::{CommandResult, judge};
use crate::methods;
use vm_autoscale_model::{Amount, Change, Mib, Outcome};
use vm_autoscale_pve::Qm;

impl Executor {
    /// Makes and judges a `change` of the memory or the vCPUs of a VM, and writes neither shared data nor notes.
    pub async fn change_unrecorded(&self, qm: &Qm, change: &Change) -> Outcome {
        let vm = change.vm;
        let qemu = &self.qemu;
        let live = |set: Result<(), _>| {
            set.map_or_else(CommandResult::Failed, |()| CommandResult::Returned)
        };
        let ran = match (change.to, self.config(vm).await) {
            (_, Err(why)) => return Outcome::Skipped(why),
            (Amount::Memory(to), _) if change.grows() => live(qemu.raise(vm, to, None).await),
            (Amount::Memory(to), _) => live(qemu.lower(vm, to, Mib(u64::MAX)).await),
            (Amount::Cpu(_), Ok(config)) => {
                let set = qm.set(vm, &methods::options(change, &config)).await;
                qm.remove_marker(vm);
                CommandResult::from_set(set.map(drop).map_err(Into::into))
            }
        };
        let (read_back, is_moving) = read_until_target(qemu, change).await;
        let guest = await_guest(qemu, change, &read_back, &None).await;
        unless_moving(judge(change, &ran, &read_back, &guest, false), is_moving)
    }
}
