//! `vm-autoscale ledger [GUEST…]`: the resource use of each guest or customer in a month or on some days, and its cost.
//! For one guest also the hints.

mod text;

use std::path::{Path, PathBuf};

use clap::builder::{PossibleValuesParser, TypedValueParser};
use jiff::civil::Date;
use serde::Serialize;

use super::output::OutputFormat;
use super::selection::Selection;
use super::{
    CommandResult, Exit, Failure, block_on, etc_pve, other_nodes, print, print_stderr,
    read_active_settings, show,
};
use vm_autoscale_history::{CustomerKey, LEDGER_FILE, Ledger, Line, Reader};
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::report::UnansweredNode;
use vm_autoscale_model::{Candidate, Command, CommandOutcome, EventKind, Period, VmId, VmPattern};
use vm_autoscale_pve::{Members, node_name, ssh};
use vm_autoscale_record::events::{self, EventWithText};

/// The ledger, with the hints of its days if it is the ledger of one VM.
#[derive(Serialize, schemars::JsonSchema)]
pub(super) struct WithHints<'a> {
    #[serde(flatten)]
    ledger: &'a Ledger,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    hints: Vec<EventWithText<'a>>,
}

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    selection: Selection,
    /// The month, such as 2026-12, or `last`; by default the current month
    #[arg(long, value_name = "MONTH", value_parser = read_month)]
    month: Option<Month>,
    /// The first day, such as 2026-12-01, instead of a month
    #[arg(long, value_name = "DAY", value_parser = read_day, requires = "to", conflicts_with = "month")]
    from: Option<Date>,
    /// The last day
    #[arg(long, value_name = "DAY", value_parser = read_day, requires = "from")]
    to: Option<Date>,
    /// Include the other nodes, through SSH. The exit code is 3 if a node does not answer
    #[arg(long)]
    cluster: bool,
    /// One total for each pool or tag, as the guests had them at the time
    #[arg(long, value_name = "KEY", value_parser = customer_keys())]
    by: Option<CustomerKey>,
    /// Print comma-separated values, for spreadsheets
    #[arg(long)]
    csv: bool,
    /// Copy the whole ledger of this node to a new file; the agent can run meanwhile
    #[arg(long, value_name = "FILE")]
    #[arg(conflicts_with_all = ["guests", "pool", "tag", "month", "from", "cluster", "by", "csv"])]
    backup: Option<PathBuf>,
    /// Accept the VMID of a deleted VM without lines. For a caller that adds the lines of other nodes
    #[arg(long, hide = true)]
    any_vmid: bool,
}

#[derive(Debug, Clone, Copy)]
enum Month {
    Last,
    Named(Period),
}

impl Args {
    fn period(&self, today: Date) -> Result<Period, Failure> {
        Ok(match (self.month, self.from.zip(self.to)) {
            (Some(Month::Named(month)), _) => month,
            (Some(Month::Last), _) => Period::month_of(today.first_of_month().yesterday()?)?,
            (None, Some((first, last))) => Period::new(first, last)?,
            (None, None) => Period::month_of(today)?,
        })
    }

    fn tags(&self) -> Vec<String> {
        let tag = |pattern: &VmPattern| match pattern {
            VmPattern::Tag(tag) => Some(tag.clone()),
            _ => None,
        };
        self.selection.patterns().filter_map(tag).collect()
    }
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let file = layout.data_dir().join(LEDGER_FILE);
    if let Some(to) = &args.backup {
        return back_up(&file, to);
    }
    let settings = read_active_settings(layout)?;
    let now = clock::now();
    let vm = args.selection.single();
    let day = |at| settings.zone.date(at);
    let period = args.period(day(now).ok_or("the clock of this node has no valid date")?)?;
    let mut ledger = Reader::open(&file)?.ledger(node_name(layout)?, &settings, period, vm, now)?;
    let elsewhere = if !args.cluster && !args.any_vmid { vm } else { None };
    let elsewhere = elsewhere.and_then(|vm| Some((vm, other_nodes::other_node_of(layout, vm)?.1)));
    // Without --cluster, the lines of this node stay the whole result, so that a sum over all nodes counts each once.
    if args.cluster || elsewhere.is_some() && ledger.lines.is_empty() {
        add_other_nodes(&mut ledger, vm, layout)?;
    } else if let Some((vm, node)) = elsewhere {
        print_stderr(format_args!(
            "guest {vm} is on node {node} now: --cluster adds its use on other nodes"
        ));
    }
    // A deleted VM can still have lines. Without lines, an unknown number is probably a typing error.
    if ledger.lines.is_empty()
        && ledger.missing.is_empty()
        && !args.any_vmid
        && let Some(why) = vm.and_then(|vm| etc_pve::no_such_vm(layout, vm))
    {
        return Err(why.into());
    }
    let uncovered = if vm.is_some() || args.selection.is_whole_node() {
        Vec::new()
    } else {
        keep_selected(&mut ledger, args, layout)?
    };
    uncovered.iter().for_each(print_stderr);
    if let Some(key) = args.by {
        ledger.group(key, &args.tags());
    }

    let shown = if args.csv {
        ledger.notes.iter().for_each(print_stderr);
        print(&ledger.csv(args.by))
    } else {
        // The hints of the period show who asked for a larger size.
        let mut events = match vm {
            Some(vm) => events::vm_events(&layout.data_dir(), vm, is_hint, usize::MAX)?,
            None => Vec::new(),
        };
        events.retain(|event| day(event.at).is_some_and(|day| period.has(day)));
        let whole = WithHints { ledger: &ledger, hints: events::with_texts(&events) };
        show(format, &whole, || text::bill(&ledger, args.by, vm.is_some()) + &text::hints(&events))
    };
    Ok(if uncovered.is_empty() { shown.or_attention(ledger.has_lost_time()) } else { Exit::Failed })
}

fn back_up(file: &Path, to: &Path) -> CommandResult {
    Reader::open(file)?.back_up(to).map_err(|why| {
        format!("the ledger cannot be copied to {}: {why}; name a new file in a directory with free space", to.display())
    })?;
    Ok(Exit::Done)
}

/// Adds the lines of the same days on all other nodes: those of `vm`, or all.
fn add_other_nodes(ledger: &mut Ledger, vm: Option<VmId>, layout: &Layout) -> Result<(), Failure> {
    let root = layout.clone();
    let mut nodes = etc_pve::with_deadline(move || Members::read(&root))??.nodes;
    nodes.remove(&ledger.node);
    let from = ledger.from.to_string();
    let to = ledger.to.to_string();
    let vm = vm.map(|vm| vm.to_string());
    let mut words = vec!["ledger", "--any-vmid", "--from", &from, "--to", &to];
    words.extend(vm.as_deref());
    for (node, answer) in block_on(ssh::ask_nodes::<Ledger>(
        layout,
        nodes.into_iter().collect(),
        &words,
        super::print_stderr,
    ))? {
        ledger.add(answer.map_err(|why| UnansweredNode { node, why }));
    }
    Ok(())
}

/// Drops the lines that are not selected, by the pool and the tags of their time. Returns a message for each part of
/// the selection that this ledger does not cover.
fn keep_selected(
    ledger: &mut Ledger,
    args: &Args,
    layout: &Layout,
) -> Result<Vec<String>, Failure> {
    let selects = |pattern: &VmPattern, line: &Line| {
        let mut guest = Candidate::new(line.vmid, &line.tags);
        guest.name = &line.name;
        guest.member.pool = line.pool.clone();
        pattern.matches(&guest)
    };
    ledger.retain(|line| args.selection.patterns().any(|pattern| selects(pattern, line)));
    let mut selected = args.selection.resolve(layout)?;
    selected.unmatched.retain(|pattern| !ledger.lines.iter().any(|line| selects(pattern, line)));
    selected.unreadable.clear();
    let elsewhere = std::mem::take(&mut selected.elsewhere);
    if args.cluster {
        return Ok(selected.not_here().into_iter().collect());
    }
    let elsewhere =
        elsewhere.iter().map(|guest| format!("{guest} is on node {}: add --cluster", guest.node));
    Ok(elsewhere.chain(selected.not_here()).collect())
}

/// Whether the event is a hint that the agent accepted.
fn is_hint(event: &EventKind) -> bool {
    let EventKind::Command(record) = event else {
        return false;
    };
    matches!(record.order, Command::Hint { .. }) && record.outcome == CommandOutcome::Done
}

fn read_month(text: &str) -> Result<Month, &'static str> {
    match text {
        "last" => Ok(Month::Last),
        _ => Period::month_from(text).map(Month::Named),
    }
}

fn read_day(text: &str) -> Result<Date, &'static str> {
    let day = if text.len() == 10 { text.parse().ok() } else { None };
    day.ok_or("expected a day such as 2026-12-01")
}

fn customer_keys() -> impl TypedValueParser<Value = CustomerKey> {
    PossibleValuesParser::new(["pool", "tag"]).map(|key| match key.as_str() {
        "pool" => CustomerKey::Pool,
        _ => CustomerKey::Tag,
    })
}
