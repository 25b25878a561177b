//! The time limits and the messages of commands that read /etc/pve, which can hang.

use std::path::Path;
use std::time::Duration;

use super::status::read_state;
use super::{block_on, print_stderr, sleep};
use vm_autoscale_history::Guest;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{hanging_read, pools, watch_reads};
use vm_autoscale_model::{GuestKind, VmId};
use vm_autoscale_options::VmConfig;
use vm_autoscale_present::unknown_guest;
use vm_autoscale_pve::probe::answers_within;
use vm_autoscale_pve::{VmList, node_name, pmxcfs};

/// The time limit for reading. A busy pmxcfs needs milliseconds.
const WITHIN: Duration = Duration::from_secs(3);
/// The time limit for a command that is already at work. A write fails with "busy" after 10 s while the cluster
/// synchronises (pve-cluster: dfsm.c: dfsm_send_message_full).
const AT_WORK: Duration = Duration::from_secs(15);

/// Tries to read /etc/pve within the time limit. The command itself reports all faults other than a hanging /etc/pve.
pub(super) fn check_answers(layout: &Layout) -> Result<(), String> {
    if answers_within(layout, WITHIN) { Ok(()) } else { Err(no_answer(&layout.pve(), WITHIN)) }
}

/// As [`check_answers`]. A thread then repeats the check, and ends the command with the exit code 1 if /etc/pve or one of
/// its files begins to hang. An interrupted release can be repeated, as after a crash.
pub(super) fn check_and_watch(layout: &Layout) -> Result<(), String> {
    check_answers(layout)?;
    watch_reads(layout.pve());
    let layout = layout.clone();
    let watch = move || {
        let hanging = loop {
            sleep(WITHIN);
            if let Some(file) = hanging_read(AT_WORK) {
                break file;
            }
            if !answers_within(&layout, AT_WORK) {
                break layout.pve();
            }
        };
        print_stderr(no_answer(&hanging, AT_WORK));
        std::process::exit(1);
    };
    if let Err(e) = std::thread::Builder::new().spawn(watch) {
        print_stderr(format_args!("WARN this command has no time limit for /etc/pve: {e}"));
    }
    Ok(())
}

fn no_answer(path: &Path, limit: Duration) -> String {
    format!(
        "{} has not answered for {} s: see `systemctl status pve-cluster corosync`, and try again when it does",
        path.display(),
        limit.as_secs()
    )
}

/// Runs `work` with a time limit. A write to /etc/pve or a read in /proc can hang although [`check_answers`] passed.
///
/// # Errors
/// The work has not ended within the time limit. It can still end later.
pub(super) fn with_deadline<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    block_on(pools::COMMAND_LINE.run(work))?.map_err(|e| e.to_string())
}

/// As [`with_deadline`], for `work` that only reads /etc/pve. The error names the file that hangs, if that is known.
pub(super) fn read_with_deadline<T: Send + 'static>(
    layout: &Layout,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    with_deadline(work).map_err(|_| {
        let file = hanging_read(WITHIN).unwrap_or_else(|| layout.pve());
        no_answer(&file, pools::COMMAND_LINE.limit())
    })
}

/// The message if the cluster has no guest `vm`. `None` if it has one, or if that cannot be read.
pub(super) fn no_such_vm(layout: &Layout, vm: VmId) -> Option<String> {
    let state = read_state(layout).ok();
    if state.is_some_and(|state| state.vm(vm).is_some()) {
        return None;
    }
    let guests = guests(layout)?;
    (!guests.has(vm)).then(|| unknown_guest(vm))
}

/// The kind of `vm` as the cluster lists it. A guest that cannot be looked up counts as a VM.
pub(super) fn kind(layout: &Layout, vm: VmId) -> GuestKind {
    let kind = guests(layout).and_then(|guests| guests.get(vm)?.kind);
    kind.unwrap_or_default()
}

/// The guests of the cluster, unless their list cannot be read in time.
fn guests(layout: &Layout) -> Option<VmList> {
    check_answers(layout).ok()?;
    let layout = layout.clone();
    with_deadline(move || VmList::read(&layout)).ok()?.ok()
}

/// The guest that has the number `vm` on this node now; `None` if there is none, or if /etc/pve cannot be read.
pub(super) fn present_guest(layout: &Layout, vm: VmId) -> Option<Guest> {
    check_answers(layout).ok()?;
    let layout = layout.clone();
    let read = move || pmxcfs::read_vm_config(&layout, &node_name(&layout).ok()?, vm).ok()?;
    let config = VmConfig::parse(&with_deadline(read).ok()??);
    Some(Guest::new(vm, config.kind(), config.uuid, &config.name))
}

#[cfg(test)]
mod tests {
    use nix::sys::stat::Mode;
    use nix::unistd::mkfifo;

    use super::*;

    #[test]
    fn a_file_system_that_hangs_is_reported_and_one_that_is_missing_is_not() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        assert_eq!(check_answers(&layout), Ok(()));
        std::fs::create_dir_all(layout.pve()).unwrap();
        mkfifo(&layout.version(), Mode::S_IRWXU).unwrap();
        let why = check_answers(&layout).unwrap_err();
        assert!(why.contains("etc/pve has not answered for 3 s"), "{why}");
    }
}
