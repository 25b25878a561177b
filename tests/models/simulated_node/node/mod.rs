//! The simulated node: provides all files and sockets under a root directory that the kernel, QEMU, pmxcfs and pvestatd
//! provide on a real node. It shares no code with the product, so that both cannot have the same error.
//!
//! `run` has the side effects: it advances the model by the elapsed time, writes files, and answers on sockets. The
//! model itself (`machine`, `guest`, `cpu`, `memory`, `vm`, `ballooning`, `monitor`, `load`) has none.

mod ballooning;
pub mod clock;
pub mod command;
pub(crate) mod container;
mod control;
mod cpu;
mod files;
mod guest;
mod guest_agent;
mod host;
mod huge_pages;
pub mod kept_open;
pub(crate) mod layout;
mod load;
mod machine;
mod memory;
mod monitor;
pub mod pmxcfs;
pub(crate) mod power;
pub mod priority;
mod pvedaemon;
mod qmp;
mod reaction;
mod real;
mod report;
pub mod scenario;
pub(crate) mod start;
mod state;
pub mod truth;
mod virtio_mem;
mod vm;

use std::cell::RefCell;
use std::io::Write;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::signal::unix::{SignalKind, signal};

use layout::Layout;
use scenario::{STATE_DIR, Scenario};
use state::Node;
use vm::Vm;

/// The node, which the loop and the sockets share. Everything runs in one thread.
#[derive(Debug)]
pub(crate) struct Shared(RefCell<Node>);

impl Shared {
    /// Calls `does` with a running VM and the node's present time.
    fn with_vm<T>(&self, id: u32, does: impl FnOnce(&mut Vm, f64) -> T) -> Option<T> {
        let mut node = self.0.borrow_mut();
        let now = node.now();
        node.vm_mut(id).map(|vm| does(vm, now))
    }

    /// Appends a `request` to the monitor of the VM `id` to the file `qmp.log` in the node's state, if a test has created that.
    fn log_request(&self, id: u32, request: &serde_json::Value) {
        let path = self.0.borrow().layout.state("qmp.log");
        if let Ok(mut log) = std::fs::File::options().append(true).open(path) {
            log.write_all(format!("{id} {request}\n").as_bytes()).ok();
        }
    }
}

/// Runs the node under `root` until SIGTERM or SIGINT or, with `with_parent`, until standard input ends.
pub fn run(root: &Path, scenario: Option<&Path>, with_parent: bool) -> Result<()> {
    let scenario = read_scenario(root, scenario)?;
    // A real QEMU would inherit the priority, and starve the agent.
    if scenario.vms.values().all(|vm| vm.real.is_none()) {
        priority::raise_to(priority::NODE);
    }
    let binary = std::env::current_exe().context("the path of this binary")?;
    let layout = Layout::new(root, &scenario.node.name);
    layout.create(&binary)?;
    if !scenario.node.shares_etc_pve {
        layout.create_etc_pve()?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ended =
        tokio::task::LocalSet::new().block_on(&runtime, live(layout, scenario, with_parent));
    // A pending read of standard input cannot be cancelled.
    runtime.shutdown_background();
    ended
}

/// Reads the scenario at `path`, or else that of the root directory, or else returns an empty node.
fn read_scenario(root: &Path, path: Option<&Path>) -> Result<Scenario> {
    let of_root = root.join(STATE_DIR).join("scenario.yaml");
    let path = match path {
        Some(path) => path,
        None if of_root.exists() => &of_root,
        None => return Ok(Scenario::default()),
    };
    let text = std::fs::read_to_string(path).with_context(|| format!("{}", path.display()))?;
    serde_yaml::from_str(&text).with_context(|| format!("{}", path.display()))
}

async fn live(layout: Layout, scenario: Scenario, with_parent: bool) -> Result<()> {
    let step = Duration::from_millis(scenario.node.update_ms.max(10));
    pvedaemon::serve(layout.root())?;
    let shared = Rc::new(Shared(RefCell::new(Node::new(layout, scenario)?)));
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut timer = tokio::time::interval(step);
    timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let orphaned = end_of_input(with_parent);
    tokio::pin!(orphaned);
    loop {
        tokio::select! {
            _ = timer.tick() => {}
            () = &mut orphaned => break,
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
        }
        take_step(&shared).await?;
        attend_sockets(&shared)?;
    }
    shared.0.borrow_mut().shut_down();
    Ok(())
}

/// Advances the model and writes the files. The files of a thousand VMs take longer than a client waits for QEMU, so the
/// monitors answer in between.
async fn take_step(shared: &Shared) -> Result<()> {
    /// The number of VMs whose files are written without an interruption.
    const AT_ONCE: usize = 32;
    let running = shared.0.borrow_mut().advance()?;
    for (count, id) in running.into_iter().enumerate() {
        shared.0.borrow_mut().write_vm(id)?;
        if count >= AT_ONCE {
            tokio::task::yield_now().await;
        }
    }
    shared.0.borrow_mut().write()
}

/// Returns when standard input has ended; never returns without `with_parent`.
async fn end_of_input(with_parent: bool) {
    if !with_parent {
        return std::future::pending().await;
    }
    let (ended, end) = tokio::sync::oneshot::channel();
    // This needs a separate thread, because a read of standard input cannot be cancelled and must not delay the end.
    std::thread::spawn(move || {
        // The input itself is ignored, and an error also counts as the end.
        std::io::copy(&mut std::io::stdin(), &mut std::io::sink()).ok();
        ended.send(()).ok();
    });
    end.await.ok();
}

/// Opens the missing sockets of VMs, and closes those that must not exist.
fn attend_sockets(shared: &Rc<Shared>) -> Result<()> {
    let missing = shared.0.borrow_mut().socket_changes();
    for (id, path) in missing {
        let handle = qmp::serve(shared, id, &path)?;
        shared.0.borrow_mut().keep_socket(id, handle);
    }
    let missing = shared.0.borrow().missing_guest_agents();
    for (id, path) in missing {
        let handle = guest_agent::serve(shared, id, &path)?;
        shared.0.borrow_mut().guest_agents.insert(id, handle);
    }
    Ok(())
}
