//! `notify-test`: sends a real message through each channel and shows the response of each channel.

use serde::Serialize;

use super::output::OutputFormat;
use super::{CommandResult, Exit, block_on, show};
use vm_autoscale_cluster as cluster;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_notify::{self as notify, Answer, NodeContext};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Only this channel; `heartbeat` tests the heartbeat
    #[arg(value_name = "CHANNEL")]
    channel: Option<String>,
}

/// The response of one channel.
#[derive(Serialize, schemars::JsonSchema)]
pub(super) struct ChannelResult {
    channel: String,
    #[serde(flatten)]
    answer: Answer,
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let settings = cluster::read_active_settings::<notify::Settings>(layout)?.notify;
    let only = args.channel.as_deref();
    if settings.channels.is_empty() && settings.heartbeat.is_none() && only.is_none() {
        let why = "no notification channels: add one under notify.channels in the configuration";
        return Err(why.into());
    }
    let node = NodeContext::new(vm_autoscale_pve::node_name(layout)?, layout.root());
    let answers = block_on(notify::test(&settings, only, &node))??;
    let tested = answers.into_iter();
    let tested: Vec<ChannelResult> = tested
        .map(|(channel, answer)| ChannelResult { channel, answer })
        .collect();
    let shown = show(format, &tested, || tested.iter().map(line).collect());
    match tested.iter().all(|test| test.answer == Answer::Delivered) {
        true => Ok(shown),
        false => Ok(Exit::Failed),
    }
}

fn line(tested: &ChannelResult) -> String {
    match tested.answer.failure_text() {
        None => format!("{}: delivered\n", tested.channel),
        Some(why) => format!("{}: FAILED: {why}\n", tested.channel),
    }
}
