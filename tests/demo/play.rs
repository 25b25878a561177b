//! `pve-sim play`: runs a simulated node with a shell, in which `qm`, `pct`, `pvesh`, `vm-autoscale` and `load` are
//! available. With `--nodes` it runs a cluster, which also has `ssh` and `power`.

mod bill;
pub(super) mod cluster;
mod fleet;
mod page;
mod past;
pub(super) mod remote;

use std::env;
use std::ffi::OsString;
use std::fs;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::signal::unix::{SignalKind, signal};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_record::State;

use self::cluster::Cluster;
use super::testbed::{Testbed, set_load, truth};
use pve_sim::node::scenario::{Curve, Load, Ramp, STATE_DIR, Scenario};
use pve_sim::node::truth::Truth;

const WELCOME: &str = "\
A simulated node with ordinary guests and two weeks of generated data. The agent
runs, but manages no guest yet. This machine is not touched.

  vm-autoscale report            which guests are too small or too large
  vm-autoscale backtest --all    what the agent would have done
  vm-autoscale trends 118        the need of one guest over time
  vm-autoscale report 117        the lines of the file that let one VM grow
  vm-autoscale top               need and allocation, live
  vm-autoscale ledger --by pool --month last       a generated bill
  vm-autoscale --help            all commands, such as status, explain, doctor
  load 117 cpu 4                 VM 117 needs 4 cores from now on
  load 117 memory 6GiB           the programs in VM 117 take 6 GiB
  load                           the load and the size of each guest
  qm config 101                  Proxmox VE's own commands: qm, pct, pvesh

The agent's configuration: $PVE_SIM_ROOT/etc/vm-autoscale/config.yaml
                           (`systemctl reload vm-autoscale` after a change)
The agent's journal:       $PVE_SIM_ROOT/var/lib/pve-sim/agent.log
`exit` ends everything. `pve-sim play --page` also serves the web page.
";

const WELCOME_TO_CLUSTER: &str = "\
A simulated cluster with an agent on each node. Each node has 64 GiB and six VMs
of 8 GiB under high availability. No guest is managed. This machine is not
touched.

  power                          the nodes and the guests that run on them
  power off pve3                 pve3 fails; its VMs start on the others in 10 s
  power on pve3                  it comes back
  ssh pve2                       a shell on pve2; `exit` returns
  vm-autoscale report --cluster  can the cluster lose a node?
  vm-autoscale manage --all --cluster        let the agents scale all guests
  vm-autoscale status --cluster  the agents of all nodes
  load 201 memory 6GiB           the programs in VM 201 take 6 GiB
  qm config 101                  Proxmox VE's own commands: qm, pct, pvesh

Settings for all nodes: $PVE_SIM_ROOT/etc/pve/vm-autoscale/config.yaml
This agent's journal:   $PVE_SIM_ROOT/var/lib/pve-sim/agent.log
`exit` in the first shell ends everything.
";

/// The rate at which programs allocate memory, in MiB a second. The agent can follow it before the guest's kernel kills
/// a program.
const RATE: f64 = 100.0;

/// Runs one node, or a cluster of `nodes`, until the shell ends.
pub(crate) fn play(nodes: u32, with_page: bool) -> Result<()> {
    ensure!(
        !with_page || cfg!(feature = "tls"),
        "the web page needs a build with `--features tls`"
    );
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        // The shell and its programs handle Ctrl-C.
        let _interrupts = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut hang_up = signal(SignalKind::hangup())?;
        let played = async {
            match nodes {
                1 => play_node(with_page).await,
                _ => play_cluster(nodes, with_page).await,
            }
        };
        tokio::select! {
            ended = Box::pin(played) => ended,
            _ = terminate.recv() => Ok(()),
            _ = hang_up.recv() => Ok(()),
        }
    })
}

async fn play_node(with_page: bool) -> Result<()> {
    let scenario = fleet::scenario()?;
    let testbed = Testbed::start(&scenario, |root| {
        fleet::write_pools(root)?;
        past::write(root, &scenario, true)?;
        bill::write(root, &scenario)
    })
    .await?;
    visit(testbed.root(), WELCOME, with_page).await
}

async fn play_cluster(nodes: u32, with_page: bool) -> Result<()> {
    let mut cluster = Cluster::start(nodes, true).await?;
    let root = cluster.first_root();
    tokio::select! {
        ended = visit(&root, WELCOME_TO_CLUSTER, with_page) => ended,
        failed = cluster.run() => failed,
    }
}

/// Runs the user's shell on the node pve1 under `root`, and its web page.
async fn visit(root: &Path, welcome: &str, with_page: bool) -> Result<()> {
    let _web = if with_page { Some(page::serve(root).await?) } else { None };
    let mut shell = bash(root)?;
    if interactive(&mut shell, root)? {
        anstream::print!("{welcome}\n");
    }
    let mut shell = tokio::process::Command::from(shell);
    let mut shell = shell.kill_on_drop(true).spawn().context("starting bash")?;
    shell.wait().await.map(drop).context("waiting for bash")
}

/// A bash that finds the commands of the node first.
fn bash(root: &Path) -> Result<Command> {
    let places = [root.join("usr/sbin"), root.join("usr/bin")];
    let others = env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    let path = env::join_paths(places.into_iter().chain(env::split_paths(&others)))?;
    let mut bash = Command::new("bash");
    bash.env("PATH", path).env("PVE_SIM_ROOT", root);
    Ok(bash)
}

/// On a terminal, gives `bash` the prompt of the node and the completion for `vm-autoscale`. Returns whether there is one.
fn interactive(bash: &mut Command, root: &Path) -> Result<bool> {
    if !std::io::stdin().is_terminal() {
        return Ok(false);
    }
    let (rc, name) = (root.join(STATE_DIR).join("bashrc"), node_name(root)?);
    let completion = "eval \"$(vm-autoscale completions bash)\"";
    fs::write(&rc, format!("PS1='root@{name} (simulated)# '\n{completion}\n"))?;
    bash.arg("--rcfile").arg(rc).arg("-i");
    Ok(true)
}

fn node_name(root: &Path) -> Result<String> {
    let local = fs::read_link(root.join("etc/pve/local"))?;
    Ok(local.file_name().unwrap_or_default().display().to_string())
}

/// `load`: shows or changes the loads of the VMs on the node under `root`.
pub(crate) fn load(root: &Path, words: &[String]) -> Result<()> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        [] => show(root),
        [vm, what, amount] => change(root, vm, what, amount),
        _ => bail!("usage: load [VMID cpu CORES | VMID memory SIZE]"),
    }
}

fn show(root: &Path) -> Result<()> {
    let mut text =
        format!("{:<16}{:>6}{:>6}  cores {:>6}{:>6}  GiB\n", "VM", "wants", "has", "wants", "has");
    let mut row = |guest: String, cpu: (f64, f64), memory: (f64, f64)| {
        let ((wants, has), gib) = (cpu, |mib: f64| mib / 1024.0);
        text += &format!(
            "{guest:<16}{wants:>6.1}{has:>6}        {:>6.1}{:>6.1}\n",
            gib(memory.0),
            gib(memory.1),
        );
    };
    let Truth { vms, containers, .. } = truth(root)?;
    for (id, vm) in vms {
        row(
            format!("{id} {}", vm.name),
            (vm.cpu_wanted, f64::from(vm.vcpus_online)),
            (wanted(root, id, vm.memory_used_mib), vm.balloon_mib as f64),
        );
    }
    for (id, ct) in containers {
        let cpus = f64::from(ct.cpus);
        row(
            format!("CT {id}"),
            (ct.cpu_wanted, ct.cpu_limit.unwrap_or(cpus)),
            (wanted(root, id, ct.kept_mib), ct.memory_mib),
        );
    }
    Ok(std::io::stdout().write_all(text.as_bytes())?)
}

fn change(root: &Path, vm: &str, what: &str, amount: &str) -> Result<()> {
    let id: u32 = vm.parse().with_context(|| format!("{vm:?} is not a VMID"))?;
    let roots = remote::roots(root);
    let used = roots.iter().find_map(|root| {
        let truth = truth(root).ok()?;
        let of_vm = truth.vms.get(&id).map(|vm| vm.memory_used_mib);
        let used = of_vm.or_else(|| truth.containers.get(&id).map(|ct| ct.kept_mib));
        Some((root, used?))
    });
    let place = if roots.len() > 1 { "any" } else { "this" };
    let (root, used) = used.with_context(|| format!("VM {id} does not run on {place} node"))?;
    let mut load = last_load(root, id)?;
    let mut memory = asked(&load);
    match what {
        "cpu" => load.cpu = Curve::Constant(cores(amount)?),
        "memory" => memory = Some(gibibytes(amount)? * 1024.0),
        _ => bail!("{what:?}: must be cpu or memory"),
    }
    // The time of a new load starts at zero, so its memory begins at the present usage.
    if let Some(to) = memory {
        load.memory_mib =
            Curve::Ramp(Ramp { from: used, to, over_s: (to - used).abs() / RATE, after_s: 0.0 });
    }
    // The load follows the guest to another node.
    for root in &roots {
        fs::write(kept(root, id), serde_yaml::to_string(&load)?)?;
        set_load(root, id, load.clone())?;
    }
    Ok(())
}

/// The file with the last load that was set. The node itself does not report it.
fn kept(root: &Path, vm: u32) -> PathBuf {
    root.join(STATE_DIR).join(format!("load-{vm}.yaml"))
}

fn last_load(root: &Path, vm: u32) -> Result<Load> {
    match fs::read_to_string(kept(root, vm)) {
        Ok(text) => Ok(serde_yaml::from_str(&text)?),
        Err(_) => first_load(root, vm),
    }
}

/// The final memory of a load, in MiB.
fn asked(load: &Load) -> Option<f64> {
    match &load.memory_mib {
        Curve::Constant(mib) => Some(*mib),
        Curve::Ramp(ramp) => Some(ramp.to),
        Curve::Square(_) | Curve::Trace(_) => None,
    }
}

/// The memory that was set with `load`, or the used memory if none was set.
fn wanted(root: &Path, vm: u32, used: f64) -> f64 {
    let load = fs::read_to_string(kept(root, vm)).ok();
    let load: Option<Load> = load.and_then(|text| serde_yaml::from_str(&text).ok());
    load.and_then(|load| asked(&load)).unwrap_or(used)
}

fn cores(amount: &str) -> Result<f64> {
    let cores = amount.parse().ok().filter(|cores| (0.0..=1024.0).contains(cores));
    cores.with_context(|| format!("{amount:?}: must be a number of cores, 0 to 1024"))
}

fn gibibytes(amount: &str) -> Result<f64> {
    let number = amount.trim_end_matches("GiB");
    let size = number.parse().ok().filter(|size| (0.0..=1024.0).contains(size));
    size.with_context(|| format!("{amount:?}: must be a size such as 3GiB, 0 to 1024"))
}

/// The load of the VM at its start.
fn first_load(root: &Path, vm: u32) -> Result<Load> {
    let text = fs::read_to_string(root.join(STATE_DIR).join("scenario.yaml"))?;
    let scenario: Scenario = serde_yaml::from_str(&text)?;
    let of_vm = scenario.vms.get(&vm).map(|vm| &vm.load);
    let of_container = || scenario.containers.get(&vm).map(|ct| &ct.load);
    Ok(of_vm.or_else(of_container).cloned().unwrap_or_default())
}

/// `systemctl reload vm-autoscale`, with the same behaviour as the agent's unit: an invalid configuration is reported
/// and not loaded.
pub(crate) fn reload(root: &Path, words: &[String]) -> Result<()> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    ensure!(
        matches!(words[..], ["reload", "vm-autoscale" | "vm-autoscale.service"]),
        "the simulated node has only `systemctl reload vm-autoscale`"
    );
    let agent = root.join("usr/bin/vm-autoscale");
    let checked = Command::new(agent).args(["check-config", "--quiet"]).status()?;
    ensure!(checked.success(), "the configuration was not reloaded");
    let state = State::read(&Layout::new(root).state_file())?;
    let agent = Pid::from_raw(i32::try_from(state.agent.pid)?);
    Ok(kill(agent, Signal::SIGHUP)?)
}

/// The arguments of `vm-autoscale` from the shell, with the root of the node unless the user sets another one.
pub(crate) fn with_root(root: &Path, args: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let mut args: Vec<OsString> = args.collect();
    let names_root =
        |arg: &OsString| arg == "--root" || arg.to_string_lossy().starts_with("--root=");
    if args.iter().any(names_root) {
        return args;
    }
    let mut option = OsString::from("--root=");
    option.push(root);
    // `vm-autoscale __complete INDEX -- vm-autoscale WORDS…`: the root must be among the words, so INDEX increases by
    // one.
    let index = args.get(2).and_then(|index| index.to_str()?.parse().ok());
    match (args.get(1), index) {
        (Some(command), Some::<usize>(index)) if command == "__complete" && args.len() > 4 => {
            args[2] = (index + 1).to_string().into();
            args.insert(5, option);
        }
        _ => args.insert(1.min(args.len()), option),
    }
    args
}
