//! The guests that were destroyed on this node. Their records stay, and a later guest with the VMID continues them.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use vm_autoscale_host::file::read_lines;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Moment, VmId};

/// The last time at which a guest with each VMID was destroyed, as far as the node's last one or two thousand tasks tell
/// (pve-common: RESTEnvironment.pm: active_workers). Blocks.
pub fn destroyed_guests(layout: &Layout) -> BTreeMap<VmId, Moment> {
    let mut destroyed = BTreeMap::new();
    for name in ["index.1", "index"] {
        // A new node has no such file, and the interruptions in the records show an earlier guest, too.
        let _ = read_lines(&layout.tasks_dir().join(name), |line| {
            destroyed.extend(destruction(line));
            ControlFlow::Continue(())
        });
    }
    destroyed
}

/// A line is `UPID:node:pid:pstart:start:type:id:user: end status`, with hexadecimal times.
fn destruction(line: &str) -> Option<(VmId, Moment)> {
    let mut words = line.split(' ');
    let upid = words.next()?;
    let end = words.next()?;
    let status = words.next()?;
    let mut fields = upid.split(':').skip(5);
    let is_done =
        matches!((fields.next()?, status), ("qmdestroy" | "vzdestroy", "OK" | "WARNINGS:"));
    let end = i64::from(u32::from_str_radix(end, 16).ok()?);
    let vm = fields.next()?.parse().ok()?;
    is_done.then_some((vm, Moment::from_millis(end * 1000)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_finished_destruction_counts() {
        let end = |task: &str, status: &str| {
            let line =
                format!("UPID:pve1:0000A1B2:00C3D4E5:0000000F:{task}:root@pam: 00000010 {status}");
            destruction(&line).map(|(vm, at)| (vm.get(), at.as_millis()))
        };
        assert_eq!(end("qmdestroy:101", "OK"), Some((101, 16_000)));
        assert_eq!(end("vzdestroy:200", "WARNINGS: 1"), Some((200, 16_000)));
        assert_eq!(end("qmdestroy:101", "VM 101 is running - destroy failed"), None);
        assert_eq!(end("qmstart:101", "OK"), None);
        assert_eq!(destruction("UPID:"), None);
    }
}
