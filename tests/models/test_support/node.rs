//! A running simulated node: its files, its real state, and the programs on it.

use std::cell::{Cell, RefCell};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Process, Stdio};

use super::clock::unix_millis;
use super::command::Command;
use super::scenario::{GuestSpec, Load, MonitorState, NodeSpec, STATE_DIR, Scenario, VmSpec};
use super::truth::{Truth, VmTruth};
use super::{Daemon, Monitor, Run, Scratch, Vm, eventually, process};

/// The factor by which the commands wait for less time than in Proxmox VE, unless a test sets another one: a vCPU can
/// take 2 s instead of 11 s to appear, and the unplug of a DIMM is checked every 0.6 s instead of 3 s.
const SPEED: f64 = 5.0;

/// The content of `delays.yaml`, unless a test changes it.
pub(super) fn usual_delays() -> String {
    format!("speed: {SPEED}\n")
}

/// A running simulated node.
#[derive(Debug)]
pub struct Node {
    dir: Scratch,
    child: Child,
    pub(super) scenario: RefCell<Scenario>,
    sent: Cell<u32>,
    variables: Vec<(&'static str, PathBuf)>,
}

impl Node {
    /// Starts a node with 16 CPUs, 64 GiB and these VMs.
    pub fn with(vms: impl IntoIterator<Item = Vm>) -> Self {
        Self::shaped(|_| {}, vms)
    }

    /// Starts the ordinary node of tests/data/fleet.yaml, on which no guest has opted in.
    pub fn fleet() -> Self {
        let shape = |scenario: &mut Scenario| {
            *scenario = serde_yaml::from_str(include_str!("../../data/fleet.yaml")).unwrap();
            scenario.node.oom_killer = true;
        };
        Self::shaped(shape, [])
    }

    /// Starts a node with these VMs. `shape` sets its hardware and the other nodes.
    pub fn shaped(shape: impl FnOnce(&mut Scenario), vms: impl IntoIterator<Item = Vm>) -> Self {
        Self::under(Scratch::new(), &[], shape, vms)
    }

    /// The same, with a root directory that the test has prepared, and more variables in the environment of the node and
    /// the agent.
    pub fn under(
        dir: Scratch,
        variables: &[(&'static str, PathBuf)],
        shape: impl FnOnce(&mut Scenario),
        vms: impl IntoIterator<Item = Vm>,
    ) -> Self {
        let mut scenario = Scenario {
            node: NodeSpec { update_ms: 50, oom_killer: true, ..NodeSpec::default() },
            vms: vms.into_iter().map(Vm::into_spec).collect(),
            ..Scenario::default()
        };
        shape(&mut scenario);
        let child = Self::launch(dir.path(), variables, &scenario);
        let node = Self {
            dir,
            child,
            scenario: RefCell::new(scenario),
            sent: Cell::new(0),
            variables: variables.to_vec(),
        };
        eventually("the simulated node is up", || node.is_up());
        node.speed(SPEED);
        node
    }

    fn launch(root: &Path, variables: &[(&str, PathBuf)], scenario: &Scenario) -> Child {
        let state = root.join(STATE_DIR);
        fs::create_dir_all(&state).unwrap();
        let text = serde_yaml::to_string(scenario).unwrap();
        fs::write(state.join("scenario.yaml"), text).unwrap();
        let log = fs::File::create(state.join("node.log")).unwrap();
        Process::new(super::programs::simulator())
            .args(["node", "--with-parent", "--root"])
            .arg(root)
            .envs(variables.iter().cloned())
            // The pipe closes when the test ends or is killed, and the node then ends, too.
            .stdin(Stdio::piped())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap()
    }

    fn is_up(&self) -> bool {
        let log = fs::read_to_string(self.state("node.log")).unwrap_or_default();
        assert!(log.is_empty(), "the simulated node says: {log}");
        let sockets = || {
            let running = self.truth().vms.into_keys();
            running.into_iter().all(|id| {
                let refuses = self.spec(id).monitor == MonitorState::Refuses;
                let socket = self.path(&format!("run/qemu-server/{id}.qmp"));
                refuses || UnixStream::connect(socket).is_ok()
            })
        };
        self.state("truth.json").exists() && self.path("etc/pve/.vmlist").exists() && sockets()
    }

    /// The root directory.
    pub fn root(&self) -> &Path {
        self.dir.path()
    }

    /// The path of `relative` in the root directory.
    pub fn path(&self, relative: &str) -> PathBuf {
        self.root().join(relative)
    }

    pub fn state(&self, relative: &str) -> PathBuf {
        self.root().join(STATE_DIR).join(relative)
    }

    /// The text of a file in the root directory.
    #[track_caller]
    pub fn read(&self, relative: &str) -> String {
        fs::read_to_string(self.path(relative))
            .unwrap_or_else(|error| panic!("{relative}: {error}"))
    }

    /// Replaces a file in the root directory, and creates its directory if necessary.
    pub fn write(&self, relative: &str, text: &str) {
        let path = self.path(relative);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let made = self.state("tmp").join("by-test");
        fs::write(&made, text).unwrap();
        fs::rename(&made, path).unwrap();
    }

    /// Writes the agent's configuration file, as an admin does.
    pub fn write_config(&self, yaml: &str) {
        self.write("etc/vm-autoscale/config.yaml", yaml);
        let path = self.path("etc/vm-autoscale/config.yaml");
        fs::set_permissions(path, fs::Permissions::from_mode(0o640)).unwrap();
    }

    /// Sets the faults of `qm` and `pvesh` from now on. The format is in `tests/models/simulated_node/faults.rs`.
    pub fn faults(&self, yaml: &str) {
        self.write(&format!("{STATE_DIR}/faults.yaml"), yaml);
    }

    /// Sets the factor by which the commands wait for less time than in Proxmox VE.
    pub fn speed(&self, times: f64) {
        let yaml = format!("speed: {times}\n");
        self.write(&format!("{STATE_DIR}/delays.yaml"), &yaml);
    }

    /// The arguments of all `qm` and `pvesh` processes that were started.
    pub fn commands(&self) -> Vec<Vec<String>> {
        let started = self.commands_with_times().into_iter();
        started.map(|(_, argv)| argv).collect()
    }

    /// The same without `config`, with which the agent checks a file before it has to change the guest.
    pub fn commands_but_checks(&self) -> Vec<Vec<String>> {
        let mut commands = self.commands();
        commands.retain(|argv| argv.get(1).is_none_or(|word| word != "config"));
        commands
    }

    /// All commands, with the time of each start in milliseconds.
    pub fn commands_with_times(&self) -> Vec<(u64, Vec<String>)> {
        let log = fs::read_to_string(self.state("commands.log")).unwrap_or_default();
        let command = |line: &str| {
            let started: serde_json::Value = serde_json::from_str(line).unwrap();
            let argv = serde_json::from_value(started["argv"].clone()).unwrap();
            (started["at_ms"].as_u64().unwrap(), argv)
        };
        // The last line may be incomplete.
        let whole = log.rsplit_once('\n').map_or("", |(whole, _)| whole);
        whole.lines().map(command).collect()
    }

    /// The faults that have occurred: one line each, with the command.
    pub fn fired(&self) -> String {
        fs::read_to_string(self.state("faults.log")).unwrap_or_default()
    }

    /// The real state of the node, as last written.
    #[track_caller]
    pub fn truth(&self) -> Truth {
        let text = fs::read_to_string(self.state("truth.json")).unwrap_or_default();
        if text.is_empty() {
            return Truth::default();
        }
        serde_json::from_str(&text).unwrap()
    }

    /// The real state of the node at this moment, from an update that began after this call. It includes all earlier
    /// actions of the agent.
    #[track_caller]
    pub fn truth_now(&self) -> Truth {
        let called = unix_millis();
        let mut truth = self.truth();
        eventually("the node takes a step", || {
            truth = self.truth();
            truth.at_ms > called
        });
        truth
    }

    /// The real state of a running VM.
    #[track_caller]
    pub fn vm(&self, id: u32) -> VmTruth {
        self.running_vm(id).unwrap_or_else(|| panic!("VM {id} does not run"))
    }

    /// The real state of a VM; `None` if the VM does not run.
    pub fn running_vm(&self, id: u32) -> Option<VmTruth> {
        self.truth_now().vms.remove(&id)
    }

    /// Connects to the QEMU of a VM and reads the greeting.
    #[track_caller]
    pub fn monitor(&self, id: u32) -> Monitor {
        Monitor::connect(&self.path(&format!("run/qemu-server/{id}.qmp"))).unwrap()
    }

    /// The text of the VM's configuration file on this node.
    #[track_caller]
    pub fn conf(&self, id: u32) -> String {
        super::settle::commands(self.root());
        self.read(&format!("etc/pve/local/qemu-server/{id}.conf"))
    }

    /// The `oom_score_adj` of the VM's QEMU.
    #[track_caller]
    pub fn oom_score(&self, id: u32) -> String {
        let pid = self.read(&format!("run/qemu-server/{id}.pid"));
        let score = self.read(&format!("proc/{}/oom_score_adj", pid.trim()));
        score.trim().to_owned()
    }

    /// Sets or removes an option in the active part of the VM's configuration file, without Proxmox VE.
    pub fn set_conf(&self, id: u32, key: &str, value: Option<&str>) {
        let text = self.read(&format!("etc/pve/local/qemu-server/{id}.conf"));
        let (active, sections) = match text.find("\n[") {
            Some(at) => text.split_at(at + 1),
            None => (text.as_str(), ""),
        };
        let mut lines: Vec<String> = active
            .lines()
            .filter(|line| line.split(':').next() != Some(key))
            .map(str::to_owned)
            .collect();
        if let Some(value) = value {
            let blank = lines.iter().rposition(|line| !line.is_empty());
            lines.insert(blank.map_or(0, |at| at + 1), format!("{key}: {value}"));
        }
        let name = self.scenario.borrow().node.name.clone();
        self.write(
            &format!("etc/pve/nodes/{name}/qemu-server/{id}.conf"),
            &(lines.join("\n") + "\n" + sections),
        );
    }

    /// Takes the lock of `qm` for the VM's configuration, until the file is dropped.
    pub fn lock_config(&self, id: u32) -> fs::File {
        let path = self.path(&format!("var/lock/qemu-server/lock-{id}.conf"));
        let file = fs::File::options().create(true).append(true).open(path);
        let file = file.unwrap();
        file.lock().unwrap();
        file
    }

    /// Changes the load of a VM.
    pub fn set_load(&self, vm: u32, change: impl FnOnce(&mut Load)) {
        let load = self.change_spec(vm, |spec| {
            change(&mut spec.load);
            spec.load.clone()
        });
        self.control(&Command::Load { vm, load });
    }

    /// Changes the behaviour of a VM's guest.
    pub fn behave(&self, vm: u32, change: impl FnOnce(&mut GuestSpec)) {
        let guest = self.change_spec(vm, |spec| {
            change(&mut spec.guest);
            spec.guest.clone()
        });
        self.control(&Command::Guest { vm, guest });
    }

    fn spec(&self, vm: u32) -> VmSpec {
        let scenario = self.scenario.borrow();
        scenario.vms.get(&vm).cloned().unwrap_or_default()
    }

    fn change_spec<T>(&self, vm: u32, change: impl FnOnce(&mut VmSpec) -> T) -> T {
        change(self.scenario.borrow_mut().vms.entry(vm).or_default())
    }

    /// Sends a command to the running node, and waits until it is carried out.
    #[track_caller]
    pub fn control(&self, command: &Command) {
        self.sent.set(self.sent.get() + 1);
        let name = format!("{:06}", self.sent.get());
        let file = format!("{STATE_DIR}/control/{name}.json");
        let before = self.truth().commands;
        self.write(&file, &serde_json::to_string(command).unwrap());
        eventually("the node takes a command", || !self.path(&file).exists());
        // The effects are in the real state after its next update.
        eventually("the node has carried it out", || self.truth().commands > before);
        let rejected = self.state(&format!("control/{name}.rejected"));
        if let Ok(reason) = fs::read_to_string(rejected) {
            panic!("the node cannot do {command:?}: {reason}");
        }
    }

    /// Runs `vm-autoscale` with these arguments and waits for its end.
    pub fn agent<A: AsRef<str>>(&self, arguments: impl IntoIterator<Item = A>) -> Run {
        Run::execute(self.agent_process(arguments), "vm-autoscale")
    }

    /// Starts the daemon (`vm-autoscale run`).
    pub fn daemon(&self) -> Daemon {
        self.daemon_with(std::iter::empty::<&str>())
    }

    /// Starts the daemon with additional arguments.
    pub fn daemon_with<A: AsRef<str>>(&self, arguments: impl IntoIterator<Item = A>) -> Daemon {
        let run = std::iter::once("run".to_owned());
        let more = arguments.into_iter().map(|word| word.as_ref().to_owned());
        Daemon::start(self.agent_process(run.chain(more)), self.root())
    }

    /// Starts the daemon in a time zone in POSIX format: `X+5` is five hours behind UTC.
    pub fn daemon_in(&self, zone: &str) -> Daemon {
        self.daemon_where([("TZ", zone)])
    }

    /// Starts the daemon with more variables in its environment.
    pub fn daemon_where<V: AsRef<OsStr>>(
        &self,
        variables: impl IntoIterator<Item = (&'static str, V)>,
    ) -> Daemon {
        let mut process = self.agent_process(["run"]);
        process.envs(variables);
        Daemon::start(process, self.root())
    }

    /// Starts another command of `vm-autoscale` in the background.
    pub fn beside<A: AsRef<str>>(&self, arguments: impl IntoIterator<Item = A>) -> Daemon {
        Daemon::start(self.agent_process(arguments), self.root())
    }

    /// The output of `status` on a terminal that is wide enough for the whole reasons.
    pub fn wide_status(&self) -> String {
        let mut process = self.agent_process(["status"]);
        process.env("COLUMNS", "1000");
        Run::execute(process, "status").stdout
    }

    /// The command line of `vm-autoscale` on this node.
    pub fn agent_process<A: AsRef<str>>(&self, arguments: impl IntoIterator<Item = A>) -> Process {
        self.process_of(&super::programs::agent(), arguments)
    }

    /// Starts another build of the daemon.
    pub fn daemon_of(&self, program: &Path) -> Daemon {
        Daemon::start(self.process_of(program, ["run"]), self.root())
    }

    /// The requests that the monitors get while `during` runs, each with its VM.
    pub fn monitor_requests(&self, during: impl FnOnce()) -> Vec<(u32, serde_json::Value)> {
        let log = self.state("qmp.log");
        fs::write(&log, "").unwrap();
        during();
        let text = fs::read_to_string(&log).unwrap();
        fs::remove_file(log).unwrap();
        let request = |line: &str| {
            let (vm, request) = line.split_once(' ')?;
            Some((vm.parse().ok()?, serde_json::from_str(request).ok()?))
        };
        text.lines().filter_map(request).collect()
    }

    fn process_of<A: AsRef<str>>(
        &self,
        program: &Path,
        arguments: impl IntoIterator<Item = A>,
    ) -> Process {
        let mut process = process::bound(program);
        process.arg("--root").arg(self.root());
        let unit = include_str!("../../../debian/vm-autoscale.service").lines();
        process.envs(unit.filter_map(|line| line.strip_prefix("Environment=")?.split_once('=')));
        process.envs(self.variables.iter().cloned());
        for argument in arguments {
            process.arg(argument.as_ref());
        }
        process
    }

    /// Runs `qm` of the node.
    pub fn qm<A: AsRef<str>>(&self, arguments: impl IntoIterator<Item = A>) -> Run {
        self.tool("usr/sbin/qm", arguments)
    }

    /// Runs `pvesh` of the node.
    pub fn pvesh<A: AsRef<str>>(&self, arguments: impl IntoIterator<Item = A>) -> Run {
        self.tool("usr/bin/pvesh", arguments)
    }

    pub(super) fn tool<A: AsRef<str>>(
        &self,
        path: &str,
        arguments: impl IntoIterator<Item = A>,
    ) -> Run {
        let mut process = process::bound(&self.path(path));
        for argument in arguments {
            process.arg(argument.as_ref());
        }
        Run::execute(process, path)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = fs::read_to_string(self.state("node.log")).unwrap_or_default();
            eprintln!("the simulated node wrote:\n{log}");
            let truth = fs::read_to_string(self.state("truth.json")).unwrap_or_default();
            if let Ok(Truth { node, .. }) = serde_json::from_str(&truth) {
                eprintln!("its last state: {node:?}");
            }
        }
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
