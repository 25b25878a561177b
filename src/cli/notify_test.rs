//! `notify-test`: sends a real message through each channel and shows the response of each channel.

use serde::Serialize;

use super::output::OutputFormat;
use super::{CommandResult, Exit, Failure, block_on, etc_pve, report, show};
use crate::daemon::weekly;
use vm_autoscale_cluster as cluster;
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Event, NodeName};
use vm_autoscale_notify::{self as notify, NodeContext, SendResult};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Only this channel; `heartbeat` tests the heartbeat
    #[arg(value_name = "CHANNEL")]
    channel: Option<String>,
    /// Send the weekly summary now; the regular one is still sent
    #[arg(long)]
    weekly: bool,
}

#[derive(Serialize, schemars::JsonSchema)]
pub(super) struct ChannelResult {
    channel: String,
    #[serde(flatten)]
    answer: SendResult,
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let settings = cluster::read_active_settings::<notify::Settings>(layout)?.notify;
    let only = args.channel.as_deref();
    if settings.channels.is_empty() && settings.heartbeat.is_none() && only.is_none() {
        let why = "no notification channels: add one under notify.channels in the configuration";
        return Err(why.into());
    }
    let node = NodeContext::new(vm_autoscale_pve::node_name(layout)?, layout.root());
    let answers = if args.weekly {
        if only.is_none() && !settings.has_weekly_channel() {
            let why = "no channel takes the weekly summary: add `weekly` to the events of a channel, or name the channel";
            return Err(why.into());
        }
        let event = summary(layout, &node.node)?;
        block_on(notify::send_now(&settings, only, &node, &event))??
    } else {
        block_on(notify::test(&settings, only, &node))??
    };
    let tested = answers.into_iter();
    let tested: Vec<ChannelResult> =
        tested.map(|(channel, answer)| ChannelResult { channel, answer }).collect();
    let shown = show(format, &tested, || tested.iter().map(line).collect());
    if tested.iter().all(|test| test.answer == SendResult::Delivered) {
        Ok(shown)
    } else {
        Ok(Exit::Failed)
    }
}

/// The weekly summary, with a new report of this node.
fn summary(layout: &Layout, node: &NodeName) -> Result<Event, Failure> {
    let report = report::of_this_node(layout)?;
    let own = weekly::own_week(layout, node, clock::now(), Some(&report));
    let layout = layout.clone();
    let draft = etc_pve::with_deadline(move || weekly::draft(&layout, own))??;
    Ok(weekly::weekly_event(node, draft.week))
}

fn line(tested: &ChannelResult) -> String {
    match tested.answer.failure_text() {
        None => format!("{}: delivered\n", tested.channel),
        Some(why) => format!("{}: FAILED: {why}\n", tested.channel),
    }
}
