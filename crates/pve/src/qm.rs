//! Changes a guest with `qm set` or `pct set`, with retries for temporary errors.
//!
//! Exit code 0 proves nothing (recorded: the value was only pending, the balloon had not moved, the vCPU never ran). So
//! the caller must read the real value back.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use super::command;
use super::error::{Cause, CommandError, check};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{VmId, sanitize};

/// The timeouts and retries of commands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandLimits {
    /// The timeout of a command that changes a guest. It is long, since an interrupted command leaves a pending value
    /// behind: removing 8 GiB of DIMMs takes at least 48 s, and a QMP command for a DIMM can take 60 s
    /// (QMPClient.pm).
    pub change: Duration,
    /// The timeout of a command that only reads. Measured: 1 to 1.8 s.
    pub read: Duration,
    /// The largest number of attempts. Each failed attempt has waited ten seconds for a lock, or five for QEMU.
    pub attempts: u32,
    /// The pause before the second attempt. It doubles with each attempt.
    pub first_pause: Duration,
}

impl Default for CommandLimits {
    fn default() -> Self {
        Self {
            change: Duration::from_secs(120),
            read: Duration::from_secs(15),
            attempts: 3,
            first_pause: Duration::from_secs(1),
        }
    }
}

/// The result of a command with exit code 0. This proves nothing: the caller must read the real value back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QmOutput {
    /// The stderr of the command, on one line and safe to print; usually empty.
    pub warnings: String,
    pub attempts: u32,
}

/// The command `qm` or `pct`. Both have the same syntax.
#[derive(Debug, Clone)]
pub struct Qm {
    program: PathBuf,
    limits: CommandLimits,
    running: CommandMarkers,
}

impl Qm {
    pub fn new(layout: &Layout, limits: CommandLimits) -> Self {
        Self { program: layout.qm(), limits, running: CommandMarkers::new(layout) }
    }

    pub fn for_containers(layout: &Layout, limits: CommandLimits) -> Self {
        Self { program: layout.pct(), limits, running: CommandMarkers::new(layout) }
    }

    /// Sets options of a guest in one call: `qm set 101 --shares 0 --balloon 1024`. If the call fails, some of the
    /// options may have taken effect.
    ///
    /// # Errors
    /// When the last attempt failed. Its effects are then unknown.
    pub async fn set(
        &self,
        vm: VmId,
        options: &[(&str, String)],
    ) -> Result<QmOutput, CommandError> {
        self.set_until(vm, options, std::future::pending()).await
    }

    /// As [`Qm::set`]. The end of `stop` kills the command, which then fails with [`Cause::TimedOut`].
    pub async fn set_until(
        &self,
        vm: VmId,
        options: &[(&str, String)],
        stop: impl Future<Output = ()>,
    ) -> Result<QmOutput, CommandError> {
        self.run(vm, options, Tries::new(&self.limits), stop).await
    }

    /// As [`Qm::set_until`], but without a retry after a lock: the wait for it takes 10 s, and the change can be outdated then.
    /// If QEMU was busy for a moment, the call is repeated once.
    ///
    /// # Errors
    /// When the attempt failed. Its effects are then unknown.
    pub async fn set_once(
        &self,
        vm: VmId,
        options: &[(&str, String)],
        stop: impl Future<Output = ()>,
    ) -> Result<QmOutput, CommandError> {
        let tries = Tries { most: 2, waits_for_lock: false, ..Tries::new(&self.limits) };
        self.run(vm, options, tries, stop).await
    }

    /// The first error that Proxmox VE reports about a line of the guest's configuration. Proxmox VE deletes such a
    /// line when it writes the file again. A change waits for this check, so both have the same time limit.
    pub async fn first_config_error(&self, vm: VmId) -> Result<Option<String>, CommandError> {
        let args = ["config".to_owned(), vm.to_string()];
        let done = check(command::run(&self.program, &args, self.limits.change).await)?;
        // QemuServer.pm: parse_vm_config; LXC/Config.pm: parse_pct_config.
        let complaint =
            |line: &str| Some(sanitize(line.strip_prefix(&format!("vm {vm} - "))?, 200));
        // Proxmox VE warns of an outdated raw line, but keeps it (LXC/Config.pm: is_valid_lxc_conf_key).
        let is_kept = |text: &str| {
            text.starts_with("lxc.")
                && (text.contains(" is deprecated") || text.contains(" was renamed to "))
        };
        Ok(done.stderr.lines().filter_map(complaint).find(|text| !is_kept(text)))
    }

    /// The guests on which a `qm` or `pct` of this or an earlier process still runs. These commands can outlast
    /// an agent that was killed outside of systemd.
    pub fn still_running(&self) -> BTreeSet<VmId> {
        self.running.vms()
    }

    /// Removes the marker files of commands that have ended. The caller must not start a command meanwhile.
    pub fn clean_up(&self) {
        self.running.clean_up();
    }

    /// Removes the marker file of `vm`, which no longer exists.
    pub fn remove_marker(&self, vm: VmId) {
        // A file that stays does no harm.
        let _ = fs::remove_file(self.running.0.join(vm.to_string()));
    }

    pub async fn revert(&self, vm: VmId, option: &str) -> Result<QmOutput, CommandError> {
        self.set(vm, &[("revert", option.to_owned())]).await
    }

    async fn run(
        &self,
        vm: VmId,
        options: &[(&str, String)],
        mut tries: Tries,
        stop: impl Future<Output = ()>,
    ) -> Result<QmOutput, CommandError> {
        tokio::pin!(stop);
        let sets_memory = options.iter().any(|(option, _)| *option == "memory");
        let mut options = options.to_vec();
        loop {
            let mut args = vec!["set".to_owned(), vm.to_string()];
            args.extend(
                options.iter().flat_map(|(option, value)| [format!("--{option}"), value.clone()]),
            );
            let marker = self.running.marker(vm);
            let done =
                command::run_holding(&self.program, &args, marker, self.limits.change, &mut stop)
                    .await;
            match check(done) {
                Ok(done) => {
                    let lines: Vec<&str> = done.stderr.lines().map(str::trim).collect();
                    return Ok(QmOutput {
                        warnings: sanitize(&lines.join("; "), 300),
                        attempts: tries.made,
                    });
                }
                // `qm` derives the number of DIMMs from the configuration. If a DIMM was removed late, a second run
                // would remove one too many (recorded in 23-memory-2048-after-divergence.txt).
                Err(error) if sets_memory && error.cause != Cause::LockTimeout => {
                    return Err(error);
                }
                Err(error) => match tries.again_after(&error.cause) {
                    Some(pause) => {
                        // `qm` writes all options as pending before it calls QEMU (API2/Qemu.pm: update_vm_api). So the
                        // digest is outdated.
                        if error.cause == Cause::QmpTimeout {
                            options.retain(|(option, _)| *option != "digest");
                        }
                        tracing::debug!(%error, "trying again in {pause:?}");
                        tokio::time::sleep(pause).await;
                    }
                    None => return Err(error),
                },
            }
        }
    }
}

/// The guests with a running command. Each command holds a lock on a file of the guest through its standard input, and
/// the kernel releases the lock when the last process of the command has ended.
#[derive(Debug, Clone)]
struct CommandMarkers(PathBuf);

impl CommandMarkers {
    fn new(layout: &Layout) -> Self {
        Self(layout.run_dir().join("qm"))
    }

    fn marker(&self, vm: VmId) -> io::Result<File> {
        fs::create_dir_all(&self.0)?;
        let mut options = File::options();
        let options = options.read(true).write(true).create(true).truncate(false);
        let marker = options.open(self.0.join(vm.to_string()))?;
        // This does not wait for other commands, since all share the lock. A check of the lock takes only microseconds.
        marker.lock_shared()?;
        Ok(marker)
    }

    fn vms(&self) -> BTreeSet<VmId> {
        let held = self.files().filter(is_held);
        let vms = held.filter_map(|file| file.file_name()?.to_str()?.parse().ok());
        vms.collect()
    }

    fn clean_up(&self) {
        for file in self.files().filter(|file| !is_held(file)) {
            // A file that stays does no harm.
            let _ = fs::remove_file(file);
        }
    }

    fn files(&self) -> impl Iterator<Item = PathBuf> {
        let files = fs::read_dir(&self.0).into_iter().flatten().flatten();
        files.map(|file| file.path())
    }
}

/// Whether a process holds a lock on `file`.
fn is_held(file: &PathBuf) -> bool {
    let file = File::open(file);
    file.is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}

/// Counts the attempts, and determines the pause before the next one.
struct Tries {
    made: u32,
    most: u32,
    pause: Duration,
    /// Whether an attempt follows one that did not get the lock.
    waits_for_lock: bool,
}

impl Tries {
    fn new(limits: &CommandLimits) -> Self {
        Self { made: 1, most: limits.attempts, pause: limits.first_pause, waits_for_lock: true }
    }

    /// The pause before the next attempt; `None` if a retry cannot help, or no attempt is left.
    fn again_after(&mut self, cause: &Cause) -> Option<Duration> {
        let is_outdated = *cause == Cause::LockTimeout && !self.waits_for_lock;
        if !cause.retryable() || is_outdated || self.made >= self.most {
            return None;
        }
        self.made += 1;
        let pause = self.pause;
        self.pause = pause.saturating_mul(2);
        Some(pause)
    }
}

#[cfg(test)]
mod tests;
