//! One run of `qm` or `pvesh`: the root directory of the node, the speed of its time, the output, and the faults.

use std::cell::Cell;
use std::collections::hash_map::DefaultHasher;
use std::env;
use std::fs;
use std::hash::{Hash, Hasher};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill, raise};
use nix::unistd::Pid;
use serde::Deserialize;

use super::failure::{Done, Failure};
use crate::faults::{Effect, Faults, OVERLOAD_FILE, Point};

/// The waiting times of Proxmox VE in real time, and the factor by which the simulation is faster.
///
/// They are read from `var/lib/pve-sim/delays.yaml`. The environment variable `PVE_SIM_SPEED` overrides the speed.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Delays {
    /// The factor by which all waiting times are divided.
    pub(crate) speed: f64,
    /// The time in which Perl loads its modules, in seconds. Measured: 0.75.
    pub(crate) startup_s: f64,
    /// The time that `qm` waits for the VM's lock, in seconds.
    pub(crate) flock_s: f64,
    /// Fixes the order of Perl's hashes. Without it, the order differs in each run, as in Perl.
    pub(crate) hash_seed: Option<u64>,
    /// The real seconds that each command needs in addition, from the file [`OVERLOAD_FILE`].
    #[serde(skip)]
    overload_s: f64,
}

impl Default for Delays {
    fn default() -> Self {
        Self { speed: 1.0, startup_s: 0.0, flock_s: 10.0, hash_seed: None, overload_s: 0.0 }
    }
}

/// The shortest timeout for another process, because a working QEMU can need that time on a busy machine.
const SHORTEST_TIMEOUT: Duration = Duration::from_secs(3);

impl Delays {
    fn load(root: &Path) -> Result<Self> {
        let path = root.join("var/lib/pve-sim/delays.yaml");
        let mut delays = match fs::read_to_string(&path) {
            Ok(text) => {
                serde_yaml::from_str(&text).with_context(|| format!("{}", path.display()))?
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Self::default(),
            Err(error) => return Err(error).with_context(|| format!("{}", path.display())),
        };
        if let Ok(speed) = env::var("PVE_SIM_SPEED") {
            delays.speed = speed.parse().context("PVE_SIM_SPEED")?;
        }
        if let Ok(text) = fs::read_to_string(root.join(OVERLOAD_FILE)) {
            delays.overload_s = text.parse().context(OVERLOAD_FILE)?;
        }
        ensure!(
            delays.speed.is_finite() && delays.speed > 0.0,
            "the speed must be a positive number"
        );
        for seconds in [delays.startup_s, delays.flock_s] {
            Duration::try_from_secs_f64(seconds / delays.speed)
                .context("a delay must be a number of seconds")?;
        }
        Ok(delays)
    }

    /// The time before a command does anything, in seconds of a real node.
    pub(crate) fn start_s(&self) -> f64 {
        self.startup_s + self.overload_s * self.speed
    }

    /// The simulated time for a wait that takes `seconds` on a real node.
    pub(crate) fn scaled(&self, seconds: f64) -> Duration {
        Duration::try_from_secs_f64(seconds / self.speed).unwrap_or(Duration::ZERO)
    }

    /// The simulated timeout for the answer of another process.
    pub(crate) fn timeout(&self, seconds: f64) -> Duration {
        let real = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::ZERO);
        self.scaled(seconds).max(SHORTEST_TIMEOUT.min(real))
    }
}

/// One run of a command.
#[derive(Debug)]
pub(crate) struct Session {
    root: PathBuf,
    node: String,
    delays: Delays,
    faults: Faults,
    hash_seed: u64,
    in_worker: Cell<bool>,
}

impl Session {
    /// Reads the settings for the run. An error means that the simulation has an invalid setup.
    pub(crate) fn new(root: PathBuf, command: &str, args: &[String]) -> Result<Self> {
        let local = root.join("etc/pve/local");
        let target =
            fs::read_link(&local).with_context(|| format!("{} is no link", local.display()))?;
        let node = target
            .file_name()
            .and_then(|name| name.to_str())
            .context("etc/pve/local names no node")?
            .to_owned();
        let delays = Delays::load(&root)?;
        let hash_seed = delays.hash_seed.unwrap_or_else(|| u64::from(std::process::id()));
        let faults = Faults::load(&root, command, args)?;
        Ok(Self { root, node, delays, faults, hash_seed, in_worker: Cell::new(false) })
    }

    /// The name of the node.
    pub(crate) fn node(&self) -> &str {
        &self.node
    }

    /// The waiting times.
    pub(crate) fn delays(&self) -> &Delays {
        &self.delays
    }

    /// A path in the root directory of the node.
    pub(crate) fn path(&self, below_root: impl AsRef<Path>) -> PathBuf {
        self.root.join(below_root)
    }

    /// The text of a file; `None` if the file is not readable.
    pub(crate) fn read(&self, below_root: impl AsRef<Path>) -> Option<String> {
        crate::faults::read_plain(self.path(below_root)).ok()
    }

    /// Prints to stdout. If the pipe is closed, the error is ignored.
    pub(crate) fn print(&self, text: &str) {
        let mut stdout = std::io::stdout().lock();
        let _ = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
    }

    /// Prints to stderr. In a worker task, both streams go to the log of the task, which `qm` and `pvesh` print to
    /// stdout.
    pub(crate) fn warn(&self, text: &str) {
        if self.in_worker.get() {
            self.print(text);
        } else {
            let _ = std::io::stderr().lock().write_all(text.as_bytes());
        }
    }

    /// Runs a worker task of Proxmox VE and waits for its end. If it fails, returns its last message in one line.
    pub(crate) fn worker(&self, work: impl FnOnce() -> Done<()>) -> Done<Result<(), String>> {
        self.in_worker.set(true);
        let result = work();
        self.in_worker.set(false);
        match result {
            Ok(()) => Ok(Ok(())),
            Err(injected @ Failure::Injected(_)) => Err(injected),
            Err(failure) => {
                let text = failure.text();
                Ok(Err(text.strip_suffix('\n').unwrap_or(&text).replace('\n', " ")))
            }
        }
    }

    /// Sleeps for the time that Proxmox VE waits, divided by the speed of the simulation.
    #[expect(
        clippy::disallowed_methods,
        reason = "a process of its own with one thread, as the real one"
    )]
    pub(crate) fn sleep(&self, seconds: f64) {
        std::thread::sleep(self.delays.scaled(seconds));
    }

    /// The keys in the order of a Perl hash, which differs in each run unless the seed is fixed.
    pub(crate) fn perl_order<K: Hash + Ord>(&self, keys: impl IntoIterator<Item = K>) -> Vec<K> {
        let mut keys: Vec<K> = keys.into_iter().collect();
        keys.sort_by_cached_key(|key| {
            let mut hasher = DefaultHasher::new();
            (self.hash_seed, key).hash(&mut hasher);
            hasher.finish()
        });
        keys
    }

    /// Applies the faults for this point.
    pub(crate) fn reach(&self, point: Point) -> Done<()> {
        let effect =
            self.faults.at(point).map_err(|error| Failure::died(format!("pve-sim: {error:#}")))?;
        effect.map_or(Ok(()), |effect| self.suffer(effect))
    }

    /// Whether a fault keeps options pending this time.
    pub(crate) fn leaves_pending(&self) -> Done<bool> {
        self.faults.leaves_pending().map_err(|error| Failure::died(format!("pve-sim: {error:#}")))
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "a process of its own with one thread; hanging is the purpose"
    )]
    fn suffer(&self, effect: Effect) -> Done<()> {
        match effect {
            Effect::Hang => loop {
                std::thread::sleep(Duration::from_secs(3600));
            },
            Effect::Delay(time) => std::thread::sleep(time),
            Effect::Fail { text, code } => {
                self.warn(&format!("{text}\n"));
                return Err(Failure::Injected(code));
            }
            Effect::Nothing => return Err(Failure::Injected(0)),
            Effect::Warn(text) => self.warn(&format!("{text}\n")),
            Effect::Kill => {
                let _ = raise(Signal::SIGKILL);
            }
            Effect::KillAgent => self.kill_agent(),
            Effect::KillBoth => {
                self.kill_agent();
                let _ = raise(Signal::SIGKILL);
            }
            Effect::LeavePending => {}
        }
        Ok(())
    }

    /// The lock file of the agent contains its process ID.
    fn kill_agent(&self) {
        let lock = self.read("run/vm-autoscale/lock");
        if let Ok(pid) = lock.unwrap_or_default().trim().parse() {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}
