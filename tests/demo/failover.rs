//! The loss of a node in real time, on two equal simulated clusters. In one of them, the agent manages all guests. The bars
//! show the real state of the nodes, not the agents' view.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anstyle::{AnsiColor, Style};
use anyhow::{Context, Result, bail, ensure};
use tokio::time::{Instant, sleep};
use vm_autoscale_model::failover::{Failover, FailoverAnswer};
use vm_autoscale_model::report::NeedReport;

use super::REDRAW;
use super::play::cluster::{Cluster, VMS_OF_A_NODE};
use super::screen::{Screen, styled};
use super::testbed::{run, truth};
use pve_sim::node::truth::Truth;

const MANAGED: &str = "VMs managed";
const UNMANAGED: &str = "VMs not managed";
const AGENT: &str = "usr/bin/vm-autoscale";
const LOST: &str = "pve3";
const SURVIVORS: [&str; 2] = ["pve1", "pve2"];
/// The time limit of each step. A busy machine needs longer than usual.
const PATIENCE: Duration = Duration::from_secs(150);
/// The time for which all VMs must run after their boots. Their page caches fill in it.
const LASTS: Duration = Duration::from_secs(15);
/// The columns of a node's memory.
const BAR: usize = 32;

const PROGRAMS: Style = AnsiColor::Cyan.on_default();
const GOOD: Style = AnsiColor::Green.on_default().bold();
const BAD: Style = AnsiColor::Red.on_default().bold();

/// Says what to watch.
pub(super) fn announce(screen: &mut Screen) {
    screen.heading(
        "\n2. Watch a node fail: its VMs restart on the other two nodes, which run out of\n   \
         memory unless the agent reclaims some by ballooning.",
    );
    screen.draw("Starting the simulated clusters...\n");
}

/// Prepares both clusters, and shows the failure as soon as the `screen` is free. Fails if the report's answer was wrong.
pub(super) async fn show(screen: impl Future<Output = Result<Screen>>) -> Result<()> {
    // Only the answer for managed VMs depends on their history.
    let start = |samples| Box::pin(Cluster::start(3, samples));
    let (mut managed, mut unmanaged) = tokio::try_join!(start(true), start(false))?;
    let roots = [managed.first_root(), unmanaged.first_root()];
    let steps = async {
        run(&roots[0].join(AGENT), &["manage", "--all", "--cluster"]).await?;
        let without = ask(&roots[1], FailoverAnswer::No).await?;
        let with = ask(&roots[0], FailoverAnswer::WithBallooning).await?;
        let text = format!(
            "Two equal clusters have three nodes of 64 GiB, each with six VMs of 8 GiB.\n\
             Can they lose {LOST}? `vm-autoscale report --cluster` answers:\n\
             {UNMANAGED:<18}{}\n{MANAGED:<18}{}\n",
            styled(BAD, without),
            styled(GOOD, with),
        );
        let mut screen = screen.await?;
        fail(&roots, &text, &mut screen).await
    };
    tokio::select! {
        ended = Box::pin(steps) => ended,
        failed = Box::pin(managed.run()) => failed,
        failed = Box::pin(unmanaged.run()) => failed,
    }
}

/// Repeats `report --cluster` until all agents have reported and the answer is the `expected` one. Returns its text.
async fn ask(root: &Path, expected: FailoverAnswer) -> Result<String> {
    let began = Instant::now();
    loop {
        let json =
            run(&root.join(AGENT), &["report", "--cluster", "--output-format", "json"]).await?;
        let report: NeedReport = serde_json::from_slice(&json)?;
        let Failover { nodes, summary, .. } =
            report.failover.context("the report has no answer")?;
        if nodes.iter().all(|loss| loss.agent.is_none() && loss.ha.answer == expected) {
            let lost = nodes.into_iter().find(|loss| loss.node.as_str() == LOST);
            return Ok(lost.context("the report lacks the node")?.ha.text);
        }
        ensure!(began.elapsed() < PATIENCE, "the answer is not {:?}: {summary}", expected.words());
    }
}

/// Switches a node of both clusters off, and shows the others until its VMs have run there for a while.
async fn fail(roots: &[PathBuf; 2], before: &str, screen: &mut Screen) -> Result<()> {
    for root in roots {
        run(&root.join("usr/bin/power"), &["off", LOST]).await?;
    }
    let survivors = |root: &PathBuf| {
        SURVIVORS
            .map(|node| truth(&root.with_file_name(node)))
            .into_iter()
            .collect::<Result<Vec<_>>>()
    };
    let (began, mut booted) = (Instant::now(), None);
    loop {
        let (with, without) = (survivors(&roots[0])?, survivors(&roots[1])?);
        let picture = format!(
            "{before}\n{:<24}{} programs  ░ page cache and the rest\n{}{}",
            format!("{LOST} failed {} s ago", began.elapsed().as_secs()),
            styled(PROGRAMS, "█"),
            rows(UNMANAGED, &without),
            rows(MANAGED, &with),
        );
        let vms = || with.iter().flat_map(|node| node.vms.values());
        if vms().any(|vm| vm.oom_kills > 0)
            || with.iter().any(|truth| !truth.node.killed.is_empty())
        {
            screen.leave(&picture);
            bail!("the failover had an OOM kill although the report answered yes");
        }
        if vms().filter(|vm| !vm.booting).count() == 3 * VMS_OF_A_NODE {
            booted.get_or_insert_with(Instant::now);
        }
        let has_killed = without.iter().any(|truth| !truth.node.killed.is_empty());
        if has_killed && booted.is_some_and(|at| at.elapsed() >= LASTS) {
            screen.leave(&format!(
                "{picture}\nAll {} managed VMs run: the agent reclaimed memory that held only page cache.\n",
                vms().count()
            ));
            return Ok(());
        }
        ensure!(began.elapsed() < PATIENCE, "the failover has not ended:\n{picture}");
        screen.draw(&picture);
        sleep(REDRAW).await;
    }
}

/// The memory and the VMs of the surviving nodes of one cluster.
fn rows(title: &str, nodes: &[Truth]) -> String {
    let row = |((name, title), truth): ((&str, &str), &Truth)| {
        let Truth { node, vms, .. } = truth;
        let columns =
            |mib: f64| ((mib / node.memory_mib as f64 * BAR as f64).round() as usize).min(BAR);
        let used = columns(node.memory_mib.saturating_sub(node.memory_available_mib) as f64);
        let programs = columns(vms.values().map(|vm| vm.memory_used_mib).sum()).min(used);
        let killed = match node.killed.len() {
            0 => String::new(),
            count => styled(BAD, format_args!(", {count} OOM-killed")),
        };
        format!(
            "{title:<18}{name}  {}{}{} {} VMs{killed}\n",
            styled(PROGRAMS, "█".repeat(programs)),
            "░".repeat(used - programs),
            "·".repeat(BAR - used),
            vms.len(),
        )
    };
    SURVIVORS.into_iter().zip([title, ""]).zip(nodes).map(row).collect()
}
