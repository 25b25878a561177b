//! `release --undo-prepare`: the undo of `prepare` that follows the release of a VM.

use hyper::Method;
use serde_json::json;

use crate::cli::{Failure, agent, block_on};
use crate::commands::{NodeLock, PrepareOrder, offline};
use vm_autoscale_api::text::released::add_undo;
use vm_autoscale_api::{Prepared, Released};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{VmId, order};

/// Undoes the preparation of the `released` VM, and adds the result.
pub(super) fn undo(released: &mut Released, offline: Option<&NodeLock>, layout: &Layout) {
    let undo = run(released.vmid, offline, layout);
    add_undo(released, undo.map_err(|failure| failure.message));
}

fn run(vm: VmId, offline: Option<&NodeLock>, layout: &Layout) -> Result<Prepared, Failure> {
    match offline {
        Some(lock) => {
            Ok(block_on(offline::prepare(lock, layout, PrepareOrder::for_limits(vm), true))??)
        }
        None => agent::send_command(
            layout,
            Method::POST,
            &format!("guests/qemu/{vm}/prepare"),
            json!(order::Prepare { undo: true, ..Default::default() }),
        ),
    }
}
