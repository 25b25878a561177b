//! Runs a command on the nodes that have its guests.
//!
//! A command itself knows only the guests of its own node. For guests of other nodes, [`pass_on`] runs the same command
//! there, each node with its own VMIDs, and [`answers`] prints the results as one. A command that was passed on is not
//! passed on again.

mod answers;
mod words;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::{self, IsTerminal, Read, Write};
use std::process::ExitCode;
use std::sync::OnceLock;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, FromArgMatches};

use super::output::OutputFormat;
use super::selection::Selection;
use super::status::read_state;
use super::{CommandResult, Failure, block_on, etc_pve, fail, print_stderr, table};
use crate::diagnose::inactivity_reason;
use answers::{Answers, Shape};
use vm_autoscale_host::clock;
use vm_autoscale_host::file::{LIST_MAX, read_text_up_to};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{NodeName, Power, VmId};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::nodes::guest_power;
use vm_autoscale_pve::ssh::{self, NoAnswer, Progress, RemoteOutput, Request};
use vm_autoscale_pve::{Members, VmList, pmxcfs};
use words::{is_given, options};

pub(super) use answers::{ByNode, FromNodes};

/// The commands that get `--cluster` from this file, with its help.
const FOR_CLUSTER: [(&str, &str); 4] = [
    ("manage", ALL_NODES),
    ("prepare", ALL_NODES),
    ("rightsize", ALL_NODES),
    ("doctor", "Check every node of the cluster, through SSH"),
];
const ALL_NODES: &str = "With --all: the guests of every node of the cluster, through SSH";
/// The name of that option. `report` and `release` have a `--cluster` of their own, and then ask the nodes themselves.
pub(super) const ON_ALL_NODES: &str = "on_all_nodes";

/// The time limit for a node. The agent answers a command within 65 s.
const WITHIN: Duration = Duration::from_secs(75);
/// The time that is added for each further guest, which can need several calls of `qm`.
const PER_GUEST: Duration = Duration::from_secs(10);
/// The largest size of a request, in bytes.
const REQUEST_MAX: u64 = 4 << 20;

/// The request that this process serves for another one.
static RELAYED: OnceLock<Request> = OnceLock::new();

/// Whether another process, usually on another node, has passed the command on to this one.
pub(super) fn is_relayed() -> bool {
    RELAYED.get().is_some()
}

/// Adds `--cluster` to the subcommands of `program` that work on all nodes by [`pass_on`].
pub(super) fn with_cluster_options(program: clap::Command) -> clap::Command {
    program.mut_subcommands(|command| {
        let found = FOR_CLUSTER.iter().find(|it| it.0 == command.get_name());
        let option = Arg::new(ON_ALL_NODES).long("cluster");
        match found {
            Some((_, help)) => command.arg(option.action(ArgAction::SetTrue).help(help)),
            None => command,
        }
    })
}

/// `vm-autoscale __relayed`: runs the request on standard input.
pub(super) fn serve(layout: &Layout) -> ExitCode {
    let _ = io::stdout().write_all(ssh::BEGIN.as_bytes());
    let _ = io::stderr().write_all(ssh::BEGIN.as_bytes());
    let request = match serde_json::from_reader(io::stdin().take(REQUEST_MAX)) {
        Ok(request) => RELAYED.get_or_init(|| request),
        Err(e) => return fail(format_args!("the request cannot be read: {e}")).into(),
    };
    table::set_width_of_terminal(request.columns);
    // The process that prints the text removes the colours if its output is no terminal.
    anstream::ColorChoice::Always.write_global();
    let program: [OsString; 3] = ["vm-autoscale".into(), "--root".into(), layout.root().into()];
    super::main(program.into_iter().chain(request.words.iter().map(OsString::from)))
}

/// A command that can be passed on.
struct Order<'a> {
    name: &'a str,
    args: &'a ArgMatches,
    guests: Guests,
    /// Whether the command changes something.
    changes: bool,
}

/// The guests of an [`Order`].
enum Guests {
    One(VmId),
    Selected(Selection),
    /// Those of the node, or with `--cluster` those of all nodes.
    All,
}

impl<'a> Order<'a> {
    /// `None` for a command that stays on this node, or that asks other nodes itself.
    fn new(matches: &'a ArgMatches) -> Option<Self> {
        let (name, args) = matches.subcommand()?;
        let any = |ids: &[&str]| ids.iter().any(|id| is_given(args, id));
        // The daemon runs commands with --viewer, and never uses SSH. The file of --html belongs on this node.
        if any(&["viewer", "cluster", "html"]) {
            return None;
        }
        let changes = match name {
            "manage" | "release" | "apply" | "make-room" => true,
            "prepare" | "rightsize" => any(&["yes", "undo"]),
            "hint" | "limits" => any(&super::limits::ARGUMENTS) || any(&["withdraw", "remove"]),
            "doctor" | "explain" | "trends" | "report" => false,
            "history" if any(&["samples"]) => false,
            _ => return None,
        };
        let guests = match name {
            "manage" | "release" | "prepare" | "rightsize" | "report" => {
                let selection = Selection::from_arg_matches(args).ok()?;
                match selection.single() {
                    Some(vm) => Guests::One(vm),
                    None if name == "report" => return None,
                    None if selection.is_whole_node() => Guests::All,
                    None => Guests::Selected(selection),
                }
            }
            "make-room" => Guests::One(super::make_room::guest(args)?),
            _ => (args.get_one::<VmId>("vm").copied()).map_or(Guests::All, Guests::One),
        };
        Some(Self { name, args, guests, changes })
    }

    /// The part of a node with `guests`. Without guests, the command keeps its `--all`.
    fn request(&self, format: OutputFormat, guests: &[VmId]) -> Request {
        let mut words = vec![words::format(format), self.name.to_owned()];
        words.extend(options(self.name, self.args));
        words.extend(guests.iter().map(VmId::to_string));
        // A lone VMID has another output than a selection, and `prepare` does more for it. Named twice, it is a selection.
        if let Guests::Selected(_) = &self.guests
            && let [only] = guests
        {
            words.push(only.to_string());
        }
        Request { words, columns: table::width_of_terminal() }
    }

    fn time_limit(&self, guests: usize) -> Duration {
        let further = u32::try_from(guests.saturating_sub(1)).unwrap_or(u32::MAX);
        match self.name {
            "make-room" => WITHIN + super::make_room::LONGEST_WAIT,
            _ => WITHIN + PER_GUEST * further,
        }
    }

    /// The message about a node without an answer.
    fn unanswered(&self, node: &NodeName, none: &NoAnswer) -> String {
        let effect = match (self.changes, none.progress == Progress::MayHaveRun) {
            (false, _) => "",
            (true, true) => {
                "; the command may have taken effect there: see `vm-autoscale history` for its guests"
            }
            (true, false) if self.name == "release" && !is_given(self.args, "cancel") => {
                "; nothing was changed there, and with --cluster the release waits for its agent"
            }
            (true, false) => "; nothing was changed there",
        };
        format!("node {node} did not answer: {}{effect}", none.why)
    }
}

/// Runs the command of `matches` on the nodes of its guests. `None` if it is a command for this node alone.
pub(super) fn pass_on(
    matches: &ArgMatches,
    layout: &Layout,
    format: OutputFormat,
) -> Option<CommandResult> {
    let order = Order::new(matches)?;
    match &order.guests {
        Guests::One(vm) => for_one(&order, *vm, layout, format),
        _ if is_relayed() => None,
        Guests::Selected(selection) => for_selection(&order, selection, layout, format).transpose(),
        Guests::All => {
            is_given(order.args, ON_ALL_NODES).then(|| for_cluster(&order, layout, format))
        }
    }
}

fn for_one(
    order: &Order,
    vm: VmId,
    layout: &Layout,
    format: OutputFormat,
) -> Option<CommandResult> {
    let (members, node) = other_node_of(layout, vm)?;
    if is_relayed() {
        let why = format!("guest {vm} has moved to node {node} meanwhile: run the command again");
        return Some(Err(why.into()));
    }
    if order.name == "make-room" && is_coming_here(layout, &members, &node, vm) {
        return None;
    }
    let request = order.request(format, &[vm]);
    let asked = run(layout.clone(), members, node.clone(), request, order.time_limit(1));
    Some(match block_on(asked) {
        Ok(Ok(answer)) => Ok(answers::print_whole(&node, &answer)),
        Ok(Err(none)) => Err(order.unanswered(&node, &none).into()),
        Err(why) => Err(why.into()),
    })
}

/// The node of `vm`, if that is another one. The command itself reports an /etc/pve that cannot be read.
pub(super) fn other_node_of(layout: &Layout, vm: VmId) -> Option<(Members, NodeName)> {
    // The state of a working agent answers also while /etc/pve hangs.
    if let Ok(state) = read_state(layout)
        && inactivity_reason(&state, clock::now()).is_none()
        && state.vm(vm).is_some_and(|guest| guest.node == state.node)
    {
        return None;
    }
    let (members, list) = lists(layout).ok()?;
    let node = list.get(vm)?.node.clone();
    (node != members.nodename).then_some((members, node))
}

/// Whether the next start of `vm`, which is on `node`, is not there: the guest migrates, runs already, or has lost its
/// node. The hookscript of a live migration runs on the target while the source still has the configuration, and with
/// this variable (qemu-server: QemuServer.pm: vm_start_nolock).
fn is_coming_here(layout: &Layout, members: &Members, node: &NodeName, vm: VmId) -> bool {
    let is_online = members.nodes.get(node).is_some_and(|it| it.online == 1);
    if std::env::var_os("PVE_MIGRATED_FROM").is_some() || !is_online {
        return true;
    }
    let layout = layout.clone();
    let node = node.clone();
    let read = move || {
        let config = pmxcfs::read_vm_config(&layout, &node, vm).ok().flatten();
        let lock = VmConfig::parse(&config.unwrap_or_default()).lock;
        let statuses = read_text_up_to(&layout.rrd(), LIST_MAX).unwrap_or_default();
        let is_started = guest_power(&statuses, vm).is_some_and(|power| power != Power::Stopped);
        is_started || lock.as_deref() == Some("migrate")
    };
    etc_pve::with_deadline(read).unwrap_or(true)
}

/// Returns `None` if no selected guest is on another node.
fn for_selection(
    order: &Order,
    selection: &Selection,
    layout: &Layout,
    format: OutputFormat,
) -> Result<Option<super::Exit>, Failure> {
    let mut selected = selection.resolve(layout)?;
    if selected.elsewhere.is_empty() {
        return Ok(None);
    }
    let mut by_node = BTreeMap::<NodeName, Vec<VmId>>::new();
    for guest in selected.here.drain(..).chain(selected.elsewhere.drain(..)) {
        by_node.entry(guest.node).or_default().push(guest.id);
    }
    let answers = Answers::new(format, Shape::Merged, selected.not_here());
    let part = |(node, guests): (NodeName, Vec<VmId>)| {
        let request = order.request(answers.format_of_parts(), &guests);
        (node, request, order.time_limit(guests.len()))
    };
    let parts = by_node.into_iter().map(part).collect();
    run_all(order, layout, &lists(layout)?.0, parts, answers).map(Some)
}

fn for_cluster(order: &Order, layout: &Layout, format: OutputFormat) -> CommandResult {
    let (members, list) = lists(layout)?;
    let shape = match order.name {
        "doctor" => Shape::ByNode,
        _ => Shape::Merged,
    };
    let guests_of = |node: &NodeName| list.valid_guests().filter(|it| it.1.node == *node).count();
    let mut nodes: BTreeSet<_> = members.nodes.keys().cloned().collect();
    // A node without guests has nothing to do, so it may be off.
    nodes.retain(|node| shape == Shape::ByNode || guests_of(node) > 0);
    nodes.insert(members.nodename.clone());
    let answers = Answers::new(format, shape, Vec::new());
    let request = order.request(answers.format_of_parts(), &[]);
    let part = |node: NodeName| {
        let within = order.time_limit(guests_of(&node));
        (node, request.clone(), within)
    };
    let parts = nodes.into_iter().map(part).collect();
    run_all(order, layout, &members, parts, answers)
}

/// Runs the `parts` on their nodes at the same time, and prints the results in the order of the nodes.
fn run_all(
    order: &Order,
    layout: &Layout,
    members: &Members,
    parts: Vec<(NodeName, Request, Duration)>,
    mut answers: Answers,
) -> CommandResult {
    if order.changes && io::stderr().is_terminal() {
        print_stderr("each node answers when it has done all its guests; Ctrl-C does not stop it");
    }
    block_on(async {
        let start = |(node, request, within): (NodeName, Request, Duration)| {
            let asked = run(layout.clone(), members.clone(), node.clone(), request, within);
            (node, tokio::spawn(asked))
        };
        for (node, running) in parts.into_iter().map(start).collect::<Vec<_>>() {
            let answer = running.await;
            match answer.unwrap_or_else(|e| Err(NoAnswer::lost(e.to_string()))) {
                Ok(answer) => answers.add(node, &answer),
                Err(none) => {
                    let message = order.unanswered(&node, &none);
                    answers.add_unanswered(node, none.why, message, order.changes);
                }
            }
        }
    })?;
    Ok(answers.finish())
}

async fn run(
    layout: Layout,
    members: Members,
    node: NodeName,
    request: Request,
    within: Duration,
) -> Result<RemoteOutput, NoAnswer> {
    let answer = async {
        match members.nodes.get(&node) {
            _ if node == members.nodename => ssh::run_here(&layout, &request, within).await,
            Some(member) => ssh::run_on(&layout, &node, member, &request, within).await,
            None => Err(NoAnswer::not_run("it is not a member of the cluster")),
        }
    };
    ssh::wait_for(&node, within, print_stderr, Box::pin(answer)).await
}

/// The nodes and the guests of the cluster.
pub(super) fn lists(layout: &Layout) -> Result<(Members, VmList), Failure> {
    etc_pve::check_answers(layout)?;
    let layout = layout.clone();
    etc_pve::with_deadline(move || Ok((Members::read(&layout)?, VmList::read(&layout)?)))?
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The words for a node with `guests`, and whether they change something; `None` if the command stays here.
    fn passed(line: &[&str], guests: &[u32]) -> Option<(Vec<String>, bool)> {
        let parse = |words: &[&str]| {
            let words = ["vm-autoscale"].iter().chain(words);
            crate::cli::command().try_get_matches_from(words).unwrap()
        };
        let matches = parse(line);
        let order = Order::new(&matches)?;
        let guests = Vec::from_iter(guests.iter().map(|id| VmId::try_from(*id).unwrap()));
        let words = order.request(OutputFormat::Json, &guests).words;
        // The other node accepts them.
        parse(&Vec::from_iter(words.iter().map(String::as_str)));
        Some((words[1..].to_vec(), order.changes))
    }

    #[test]
    fn a_node_gets_the_options_as_typed_and_its_own_guests() {
        let note = "--reason=it's \"$(date)\"; *\n--for 1h";
        for (line, guests, words, changes) in [
            (
                &["hint", "201", "--cpu", "4", note][..],
                &[201][..],
                &["hint", "--cpu=4", note, "201"][..],
                true,
            ),
            (
                &["manage", "201", "--max-cpu=200%", "--min-cpu=2", "--max-memory=8GiB"],
                &[201],
                &["manage", "--min-cpu=2", "--max-cpu=200%", "--max-memory=8GiB", "201"],
                true,
            ),
            (
                &["limits", "201", "--min-memory=2GiB", "--for=1h"],
                &[201],
                &["limits", "--min-memory=2GiB", "--for=1h", "201"],
                true,
            ),
            (&["hint", "201"], &[201], &["hint", "201"], false),
            (
                &["--root=/x", "manage", "--tag", "web", "--memory", "..150%"],
                &[201, 202],
                &["manage", "--memory=..150%", "201", "202"],
                true,
            ),
            (
                &["prepare", "--pool", "shop", "--yes"],
                &[201],
                &["prepare", "--yes", "201", "201"],
                true,
            ),
            (&["prepare", "--all", "--cluster"], &[], &["prepare", "--all"], false),
            (&["doctor", "--cluster"], &[], &["doctor"], false),
            (
                &["history", "201", "--samples", "--from", "2026-12-30 03:00"],
                &[201],
                &["history", "--from=2026-12-30 03:00", "--samples", "201"],
                false,
            ),
            (&["make-room", "201"], &[201], &["make-room", "201"], true),
        ] {
            let (sent, is_change) = passed(line, guests).unwrap();
            assert_eq!(sent, words);
            assert_eq!(is_change, changes, "{line:?}");
        }
    }

    #[test]
    fn only_a_stopped_guest_of_an_online_node_gets_its_memory_there() {
        let recorded = |name: &str| {
            let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/recordings/bad-days");
            std::fs::read_to_string(format!("{directory}/cluster-{name}.txt")).unwrap()
        };
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        let configs = layout.pve().join("nodes/pve1/qemu-server");
        std::fs::create_dir_all(&configs).unwrap();
        std::fs::write(layout.rrd(), recorded("rrd-three-nodes")).unwrap();
        // VM 101 runs; 102 and 112 are stopped.
        for (vm, config, members, comes) in [
            (102, "memory: 2048\n", "members-quorate", false),
            (101, "memory: 2048\n", "members-quorate", true),
            (112, "lock: migrate\n", "members-quorate", true),
            (102, "memory: 2048\n", "members-one-offline", true),
        ] {
            std::fs::write(configs.join(format!("{vm}.conf")), config).unwrap();
            let members: Members = serde_json::from_str(&recorded(members)).unwrap();
            let (node, id) = ("pve1".parse().unwrap(), VmId::try_from(vm).unwrap());
            assert_eq!(is_coming_here(&layout, &members, &node, id), comes, "{vm}");
        }
    }

    #[test]
    fn commands_for_this_node_or_with_their_own_way_stay() {
        for line in [
            &["status"][..],
            &["make-room", "16GiB"],
            &["history", "201"],
            &["release", "201", "--cluster"],
            &["report", "201", "--html", "page.html"],
        ] {
            assert_eq!(passed(line, &[201]), None, "{line:?}");
        }
    }
}
