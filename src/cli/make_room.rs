//! `vm-autoscale make-room 120`: reclaims memory from VMs before a guest starts, and waits until the memory is free.

use std::time::{Duration, Instant};

use hyper::Method;
use serde::Serialize;
use serde_json::json;

use super::output::OutputFormat;
use super::status::read_state;
use super::{CommandResult, Failure, agent, other_nodes, show, sleep};
use vm_autoscale_api::MemoryHeld;
use vm_autoscale_config::Scalar;
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Mib, VmId, order, span};
use vm_autoscale_record::State;

/// The longest wait for the memory.
pub(super) const LONGEST_WAIT: Duration = Duration::from_secs(120);
/// The time without progress after which no more memory is expected: the agent reclaims in steps that are ten seconds apart.
const STALLED_AFTER: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The guest that is to start, such as 120, or memory to free on this node, such as 16GiB. For a stopped guest, the memory is freed on its own node; for one that migrates or runs elsewhere, on this node
    #[arg(value_name = "VMID|SIZE", value_parser = start)]
    start: Start,
}

/// The guest or its memory.
#[derive(Debug, Clone, Copy)]
enum Start {
    Guest(VmId),
    Memory(Mib),
}

fn start(text: &str) -> Result<Start, String> {
    let size = || Mib::read(text).ok().filter(|size| *size > Mib::ZERO);
    let start = text.parse().ok().map(Start::Guest);
    start.or_else(|| size().map(Start::Memory)).ok_or_else(|| {
        "expected a VMID such as 120, or a size with its unit such as 16GiB".to_owned()
    })
}

/// The guest in the parsed `args` of the command, unless they name a size.
pub(super) fn guest(args: &clap::ArgMatches) -> Option<VmId> {
    match args.get_one::<Start>("start")? {
        Start::Guest(vm) => Some(*vm),
        Start::Memory(_) => None,
    }
}

/// The result of `make-room`.
#[derive(Debug, Serialize, schemars::JsonSchema)]
#[schemars(rename = "Room")]
pub(super) struct MakeRoomResult {
    #[serde(flatten)]
    held: MemoryHeld,
    /// The memory that the node still lacks; 0 if the guest can start.
    lacks: Mib,
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let fields = match args.start {
        Start::Guest(vmid) => json!(order::MakeRoom { vmid: Some(vmid), memory: None }),
        Start::Memory(memory) => json!(order::MakeRoom { vmid: None, memory: Some(memory) }),
    };
    if agent::is_absent(layout) {
        return Err(
            "the agent does not run, so it cannot reclaim memory: `systemctl start vm-autoscale`"
                .into(),
        );
    }
    let held = agent::send_command(layout, Method::POST, "node/room", fields)?;
    let (state, lacks) = wait_for_memory(layout)?;
    let result = MakeRoomResult { held, lacks };
    Ok(show(format, &result, || text(&result, &state)).or_attention(lacks > Mib::ZERO))
}

/// Waits until the node lacks nothing, or no more can be reclaimed. Returns the state then, and the memory that the node lacks.
fn wait_for_memory(layout: &Layout) -> Result<(State, Mib), Failure> {
    let began = Instant::now();
    let mut least = Mib(u64::MAX);
    let mut progressed = began;
    loop {
        let state = read_state(layout)?;
        let unknown = "the agent cannot read the node's memory: see `vm-autoscale doctor`";
        let capacity = state.host.capacity.ok_or(unknown)?;
        if capacity.lacks < least {
            least = capacity.lacks;
            progressed = Instant::now();
        }
        let is_stalled =
            capacity.lacks_after_reclaiming > Mib::ZERO && progressed.elapsed() >= STALLED_AFTER;
        let is_held = state.pause.is_some();
        if capacity.lacks == Mib::ZERO || is_stalled || is_held || began.elapsed() >= LONGEST_WAIT {
            return Ok((state, capacity.lacks));
        }
        sleep(POLL_INTERVAL);
    }
}

fn text(MakeRoomResult { held, lacks }: &MakeRoomResult, state: &State) -> String {
    let memory = held.memory;
    let left = span(held.until.since(clock::now()));
    let purpose = held.vmid.map_or("the next start".to_owned(), |vm| format!("guest {vm}"));
    let (place, node) = if other_nodes::is_relayed() {
        (format!(" on {}", state.node), format!("Node {}", state.node))
    } else {
        (String::new(), "The node".to_owned())
    };
    if *lacks == Mib::ZERO {
        return format!("{memory} are free{place} for {purpose}, and held for {left}.\n");
    }
    let is_under_way =
        state.host.capacity.is_some_and(|node| node.lacks_after_reclaiming == Mib::ZERO);
    let why = match state.pause {
        Some(_) => "the agent is paused; `vm-autoscale resume` lets it reclaim memory",
        None if is_under_way => {
            "the VMs have enough unused memory, but ballooning has not finished; run the command again"
        }
        None => {
            "the agent cannot reclaim more from the managed VMs; stop or migrate a guest, or manage more VMs"
        }
    };
    format!("{node} lacks {lacks} of the memory for {purpose} ({memory}): {why}.\n")
}
