//! Runs a simulated node and the agent on it as processes under a temporary root directory. Both end when this value is
//! dropped.

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, Uid, mkdtemp};
use tokio::process::{Child, Command};
use tokio::time::sleep;

use pve_sim::node::command::Command as Order;
use pve_sim::node::pmxcfs::set_writable;
use pve_sim::node::scenario::{Load, STATE_DIR, Scenario, VmSpec};
use pve_sim::node::truth::Truth;

/// The largest age of the node's files. The counters of a real kernel are exact, and the agent counts 99 % of a second
/// as full use.
const UPDATE_MS: u64 = 10;
/// The time in which `qm` starts Perl and loads the libraries of Proxmox VE: one second on an idle node.
const DELAYS: &str = "startup_s: 1.0\n";
/// The agent's configuration: no settings, so all defaults apply.
const AGENT_CONFIG: &str = "# `man vm-autoscale.yaml` describes the keys and their defaults.\n";

/// The running node and the agent.
#[derive(Debug)]
pub(crate) struct Testbed {
    // The directory is dropped last, after the processes that use it.
    node: Child,
    agent: Child,
    root: PathBuf,
    _dir: Option<TemporaryDir>,
}

impl Testbed {
    /// Starts a node with one VM and the agent on it. Returns after the first decision of the agent.
    pub(crate) async fn build(id: u32, vm: VmSpec) -> Result<Self> {
        let mut scenario = Scenario { vms: [(id, vm)].into(), ..Scenario::default() };
        scenario.node.update_ms = UPDATE_MS;
        Self::start(&scenario, |_| Ok(())).await
    }

    /// The same for the node of `scenario`. `before_agent` gets the root directory when only the node runs.
    pub(crate) async fn start(
        scenario: &Scenario,
        before_agent: impl FnOnce(&Path) -> Result<()>,
    ) -> Result<Self> {
        let dir = TemporaryDir::new()?;
        let testbed = Self::under(dir.0.clone(), scenario, before_agent).await?;
        Ok(Self { _dir: Some(dir), ..testbed })
    }

    /// The same under a root directory that the caller removes.
    pub(crate) async fn under(
        root: PathBuf,
        scenario: &Scenario,
        before_agent: impl FnOnce(&Path) -> Result<()>,
    ) -> Result<Self> {
        let binary = std::env::current_exe().context("the path of this binary")?;
        let config = root.join("etc/vm-autoscale/config.yaml");
        write(&config, AGENT_CONFIG)?;
        // The permissions are the same as from the package.
        fs::set_permissions(&config, fs::Permissions::from_mode(0o640))?;
        let state = root.join(STATE_DIR);
        write(&state.join("delays.yaml"), DELAYS)?;
        write(&state.join("scenario.yaml"), &serde_yaml::to_string(&scenario)?)?;
        let node = start(
            Command::new(&binary).args(["node", "--with-parent", "--root"]),
            &root,
            &state.join("node.log"),
        )?;
        let log = || fs::read_to_string(state.join("node.log")).unwrap_or_default();
        let started = appears(&root.join("etc/pve/.vmlist")).await;
        started.with_context(|| format!("the simulated node wrote {:?}", log().trim()))?;
        appears(&state.join("truth.json")).await?;
        // The commands for users are links to this binary, like `qm` and `pvesh`.
        for name in ["vm-autoscale", "load", "systemctl"] {
            symlink(&binary, root.join("usr/bin").join(name))?;
        }
        before_agent(&root)?;
        Ok(Self { node, agent: start_agent(&root).await?, root, _dir: None })
    }

    /// Replaces the agent's configuration, and reloads it.
    pub(crate) fn configure(&self, text: &str) -> Result<()> {
        write(&self.path("etc/vm-autoscale/config.yaml"), text)?;
        let agent = self.agent.id().context("the agent has ended")?;
        Ok(kill(Pid::from_raw(agent.try_into()?), Signal::SIGHUP)?)
    }

    /// Ends the agent at once, as a loss of power does.
    pub(crate) async fn kill_agent(&mut self) -> Result<()> {
        Ok(self.agent.kill().await?)
    }

    /// Starts the agent again after a boot of the node.
    pub(crate) async fn start_agent(&mut self) -> Result<()> {
        self.agent = start_agent(&self.root).await?;
        Ok(())
    }

    /// Sends a command to the node, and waits until it is carried out.
    pub(crate) async fn order(&self, order: &Order) -> Result<()> {
        let file = send(&self.root, "testbed", order)?;
        let is_taken = within_20_s(|| !file.exists()).await;
        ensure!(is_taken, "the node did not take {order:?} within 20 s");
        let rejected = file.with_extension("rejected");
        if let Ok(reason) = fs::read_to_string(&rejected) {
            fs::remove_file(rejected)?;
            bail!("{}", reason.trim());
        }
        Ok(())
    }

    /// The root directory.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// The path of `relative` in the root directory.
    pub(crate) fn path(&self, relative: &str) -> PathBuf {
        self.root.join(relative)
    }

    /// The messages of the agent so far, without their time and level.
    pub(crate) fn journal(&self) -> Result<Vec<String>> {
        let log = fs::read_to_string(self.root.join(STATE_DIR).join("agent.log"))?;
        let message = |line: &str| {
            let (_time, rest) = line.strip_suffix('\n')?.split_once(' ')?;
            let (_level, message) = rest.trim_start().split_once(' ')?;
            Some(message.to_owned())
        };
        Ok(log.split_inclusive('\n').filter_map(message).collect())
    }

    /// The real state of the node.
    pub(crate) fn truth(&self) -> Result<Truth> {
        truth(self.root())
    }

    /// The reason if the node or the agent has ended.
    pub(crate) fn failure(&mut self) -> Option<String> {
        for (name, child, log) in [
            ("the simulated node", &mut self.node, "node.log"),
            ("the agent", &mut self.agent, "agent.log"),
        ] {
            if let Ok(Some(status)) = child.try_wait() {
                let log = self.root.join(STATE_DIR).join(log);
                let log = fs::read_to_string(log).unwrap_or_default();
                return Some(format!("{name} ended ({status}):\n{log}"));
            }
        }
        None
    }
}

/// The real state of the node under `root`.
pub(crate) fn truth(root: &Path) -> Result<Truth> {
    let path = root.join(STATE_DIR).join("truth.json");
    let text = fs::read_to_string(&path).with_context(|| format!("{}", path.display()))?;
    Ok(serde_json::from_str(&text)?)
}

/// Runs a program of a node, and returns its output.
pub(crate) async fn run(program: &Path, words: &[&str]) -> Result<Vec<u8>> {
    let mut command = Command::new(program);
    command.args(words).kill_on_drop(true).stdin(Stdio::null());
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let ended = child.wait_with_output().await?;
    // With 3, a command asks for attention.
    ensure!(
        matches!(ended.status.code(), Some(0 | 3)),
        "{} {}: {}",
        program.display(),
        words.join(" "),
        String::from_utf8_lossy(&ended.stderr)
    );
    Ok(ended.stdout)
}

/// Changes the load of the VM or container `vm` on the node under `root`.
pub(crate) fn set_load(root: &Path, vm: u32, load: Load) -> Result<()> {
    send(root, &vm.to_string(), &Order::Load { vm, load }).map(drop)
}

/// Sends a command to the node under `root`, and returns its file. Each process sends one for a `subject` at a time.
fn send(root: &Path, subject: &str, order: &Order) -> Result<PathBuf> {
    let state = root.join(STATE_DIR);
    let name = format!("{:010}-{subject}.json", std::process::id());
    let (made, file) = (state.join("tmp").join(&name), state.join("control").join(&name));
    // The file is renamed, so that the node reads it completely.
    fs::write(&made, serde_json::to_string(order)?)?;
    fs::rename(&made, &file).context("the node takes no command")?;
    Ok(file)
}

/// Starts the agent on the node under `root`. Returns after its first decision.
async fn start_agent(root: &Path) -> Result<Child> {
    let program = root.join("usr/bin/vm-autoscale");
    let mut command = Command::new(&program);
    // Without quorum, /etc/pve refuses root too. The simulator's directories do that only for a root without these capabilities.
    if Uid::effective().is_root() {
        command = Command::new("setpriv");
        command.args(["--bounding-set=-dac_override,-dac_read_search", "--"]).arg(program);
    }
    let log = root.join(STATE_DIR).join("agent.log");
    let agent = start(command.args(["run", "--root"]), root, &log)?;
    appears(&root.join("run/vm-autoscale/state.json")).await?;
    Ok(agent)
}

/// Waits until `file` exists.
async fn appears(file: &Path) -> Result<()> {
    let has_appeared = within_20_s(|| file.exists()).await;
    ensure!(has_appeared, "{} did not appear within 20 s", file.display());
    Ok(())
}

/// Waits until `is_so` is true, for a limited time. Returns whether it is.
pub(crate) async fn within_20_s(is_so: impl Fn() -> bool) -> bool {
    for _ in 0..1000 {
        if is_so() {
            return true;
        }
        sleep(Duration::from_millis(20)).await;
    }
    false
}

/// A directory that is removed when this value is dropped.
#[derive(Debug)]
pub(crate) struct TemporaryDir(PathBuf);

impl TemporaryDir {
    /// Creates the directory in memory if possible, because a node replaces hundreds of files a second.
    pub(crate) fn new() -> Result<Self> {
        let made = mkdtemp("/dev/shm/pve-sim-XXXXXX")
            .or_else(|_| mkdtemp(&std::env::temp_dir().join("pve-sim-XXXXXX")));
        Ok(Self(made.context("making a temporary directory")?))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        // A cluster without quorum has read-only directories, and a process that was just killed can still create a file.
        for _ in 0..3 {
            if fs::remove_dir_all(&self.0).is_ok() {
                return;
            }
            set_writable(&self.0, true).ok();
        }
    }
}

fn start(command: &mut Command, root: &Path, log: &Path) -> Result<Child> {
    let log = File::options().create(true).append(true).open(log)?;
    command
        .arg(root)
        // The process has its own process group, so Ctrl-C ends only the demo, and the demo ends the process.
        .process_group(0)
        .kill_on_drop(true)
        .stdin(Stdio::piped())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .with_context(|| format!("starting {command:?}"))
}

fn write(path: &Path, text: &str) -> Result<()> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir)?;
    }
    fs::write(path, text).with_context(|| format!("writing {}", path.display()))
}
