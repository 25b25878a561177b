//! Days that once showed a fault. They are stored in tests/data/twin, so a change of the generator leaves them as they are.

use std::path::Path;

use vm_autoscale_twin::day::Day;
use vm_autoscale_twin::judge::Kind;
use vm_autoscale_twin::run;

use crate::{describe, first_of};

/// The stored form of `day`, with one line for each guest and each event.
pub(crate) fn text(day: &Day) -> String {
    let json = serde_json::to_string(day).unwrap();
    json.replace("{\"id\"", "\n{\"id\"").replace("{\"at\"", "\n{\"at\"") + "\n"
}

/// Plays the stored day `name`, and fails if it has a failure of one of these `kinds`.
fn assert_lacks(name: &str, kinds: &[Kind]) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../data/twin");
    let text = std::fs::read_to_string(folder.join(format!("{name}.json"))).unwrap();
    // A day borrows its tags.
    let day: Day = serde_json::from_str(text.leak()).unwrap();
    let findings = run(&day).with_agent;
    for &kind in kinds {
        let is_absent = first_of(&findings, kind).is_none();
        assert!(is_absent, "{name}: {}", describe(&day, &findings, kind));
    }
}

/// The growth of a neighbour holds the node above the target of pvestatd, which shrinks the VM while it needs most of its memory.
#[test]
fn an_auto_ballooned_vm_gets_its_memory_back_during_a_pause_beside_growth() {
    assert_lacks("pause-beside-growth", &[Kind::KillWithoutRange, Kind::KillByPvestatdAlone]);
}

/// The other auto-ballooned VMs use little of their memory, so pvestatd would shrink none.
#[test]
fn a_vm_without_a_range_keeps_its_size_on_a_node_below_the_ballooning_target() {
    for name in ["idle-neighbours-of-an-unmanaged-vm", "growth-beside-an-unmanaged-vm"] {
        assert_lacks(name, &[Kind::KillWithoutRange, Kind::KillBeyondAgent]);
    }
}

#[test]
fn an_edit_during_a_shrink_squeezes_no_guest() {
    assert_lacks("old-values-during-a-shrink", &[Kind::EditSqueezes]);
}

#[test]
fn a_release_does_not_wait_for_less_than_a_step_of_the_balloon() {
    assert_lacks("release-on-a-full-node", &[Kind::ReleaseWaits, Kind::CommandOvercommits]);
}

#[test]
fn a_command_during_a_restart_commits_no_memory_twice() {
    for name in ["rightsize-beside-power-cycle", "release-during-reboot"] {
        assert_lacks(name, &[Kind::CommandOvercommits]);
    }
}

/// On the day of the container, all free memory is set aside.
#[test]
fn an_opted_out_guest_gets_its_memory_back_beside_an_unmanaged_auto_ballooned_vm() {
    for name in ["auto-ballooned-vm-opts-out", "container-opts-out"] {
        assert_lacks(name, &[Kind::OptedOutStaysReduced]);
    }
}

#[test]
fn an_opted_out_vm_keeps_the_memory_that_it_has_taken_from_its_balloon() {
    assert_lacks("deflated-vm-opts-out", &[Kind::OptedOutStaysReduced]);
}

#[test]
fn a_small_vm_has_its_configured_size_after_an_undo_and_a_release() {
    for name in ["small-vm-lacks-its-margin", "small-vm-grown-before-undo"] {
        assert_lacks(name, &[Kind::GuestKeepsMore]);
    }
}

/// The VM still needs its memory at the first release, and `rightsize` has left a `balloon` pending.
#[test]
fn a_second_release_takes_the_memory_of_a_grown_vm_back() {
    assert_lacks("grown-vm-released-with-pending-size", &[Kind::GuestKeepsMore]);
}

#[test]
fn a_backup_from_an_unprepared_time_brings_its_size_back() {
    assert_lacks("unprepared-backup-restored", &[Kind::GuestNotRestored]);
}

#[test]
fn a_grown_vm_with_an_admins_balloon_can_be_undone() {
    assert_lacks("grown-vm-with-edited-balloon", &[Kind::FileNotRestored]);
}

/// A VM arrives beside VMs that deflate their balloons, or beside a grown one while the agent is stopped.
#[test]
fn the_host_kills_only_a_grown_guest_where_the_sizes_fit() {
    for name in ["arrival-beside-deflating-vms", "arrival-without-agent"] {
        assert_lacks(name, &[Kind::WrongVictim]);
    }
}

/// The memory of a killed job fills with page cache, above the configured size or within it. On the last day, pvestatd has already
/// brought the node back to its target.
#[test]
fn an_unmanaged_auto_ballooned_vm_gets_its_memory_back_after_growth() {
    for name in [
        "killed-job-keeps-its-growth",
        "idle-after-a-kill-beside-growth",
        "neighbour-held-at-pvestatd-target",
    ] {
        assert_lacks(name, &[Kind::KillWithoutRange, Kind::KillByPvestatdAlone]);
    }
}

/// A neighbour rises within its configured size, and gets a lead that it never touches.
#[test]
fn a_job_keeps_its_growth_while_the_present_needs_fit() {
    for name in ["rise-beside-a-job", "lead-at-pvestatd-target", "arrival-at-pvestatd-target"] {
        assert_lacks(name, &[Kind::LossOfUsedMemory]);
    }
}

/// Without the agent, pvestatd would take the memory from VMs that the agent holds now.
#[test]
fn idle_memory_goes_to_an_unmanaged_auto_ballooned_vm_beside_growth() {
    for name in ["idle-half-beside-an-unmanaged-vm", "idle-cache-beside-an-unmanaged-vm"] {
        assert_lacks(name, &[Kind::KillWithoutRange, Kind::LossWithinSize]);
    }
}

#[test]
fn a_vm_that_has_opted_out_keeps_auto_ballooning_after_a_pause() {
    assert_lacks("opted-out-before-a-pause", &[Kind::OptedOutStaysReduced]);
}

/// The job of a managed VM has filled it and was killed. On the second day, a pause begins before the agent has reduced that VM again.
#[test]
fn an_unmanaged_auto_ballooned_vm_does_not_pay_for_the_idle_memory_of_a_managed_one() {
    for name in ["kill-in-the-first-hour", "pause-after-a-kill"] {
        assert_lacks(name, &[Kind::KillWithoutRange, Kind::LossWithinSize]);
    }
}

/// The page cache of a neighbour refills in the seconds after its kill, and takes the node above the target of pvestatd.
#[test]
fn a_job_does_not_pay_for_the_idle_memory_after_a_kill() {
    assert_lacks("cache-refills-after-a-kill", &[Kind::LossOfUsedMemory]);
}

#[test]
fn a_reduced_windows_vm_survives_a_rise_beside_growth() {
    for name in ["windows-rises-beside-a-job", "windows-rises-at-the-reserve"] {
        assert_lacks(name, &[Kind::LossWithinSize, Kind::LossOfUsedMemory]);
    }
}
