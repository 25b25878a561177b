//! Shrinks containers at random with the agent's own code for changes, without the policy, which would avoid most of
//! these shrinks. The kernel must not kill a process because of any of them.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::sync::mpsc;
use vm_autoscale_act::{Executor, ExecutorUpdate};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    Amount, Change, Method, Mib, Outcome, OutcomeCause, Reason, VmId, VmName,
};
use vm_autoscale_pve::{CommandLimits, ContainerCgroup, Qm};

/// The containers that share the slots of one executor. Each shrink is watched for two seconds, so one executor for fifty
/// containers takes too long; fifty executors overload an emulated guest.
const PER_EXECUTOR: usize = 13;

/// The outcomes of the shrinks.
#[derive(Debug, Default)]
struct Tally {
    shrinks: u32,
    applied: u32,
    undone: u32,
    /// The attempts that the executor did not start because the emulated guest was too slow. They are no shrinks.
    late: u32,
    other: u32,
}

/// Shrinks each of the `containers` `times` times, and prints the number of each outcome.
pub(crate) fn run(root: &Path, containers: &[u32], times: u32, seed: u64) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let tally = runtime.block_on(async {
        let layout = Layout::new(root);
        let mut running = tokio::task::JoinSet::new();
        for group in containers.chunks(PER_EXECUTOR) {
            let qm = Qm::new(&layout, CommandLimits::default());
            let executor = Executor::new(layout.clone(), "pve1".parse()?, qm);
            for id in group {
                running.spawn(shrink(layout.clone(), executor.clone(), *id, times, seed));
            }
        }
        let mut all = Tally::default();
        while let Some(one) = running.join_next().await {
            let one = one??;
            all.shrinks += one.shrinks;
            all.applied += one.applied;
            all.undone += one.undone;
            all.late += one.late;
            all.other += one.other;
        }
        Ok::<_, anyhow::Error>(all)
    })?;
    println!(
        "shrinks {} applied {} undone {} late {} other {}",
        tally.shrinks, tally.applied, tally.undone, tally.late, tally.other
    );
    Ok(())
}

async fn shrink(
    layout: Layout,
    executor: Executor,
    id: u32,
    times: u32,
    seed: u64,
) -> Result<Tally> {
    let vm = VmId::try_from(id)?;
    let group = ContainerCgroup::new(&layout, vm);
    let whole = group.memory_limit()?.context("it has no limit")?;
    let mut random = seed ^ u64::from(id).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut tally = Tally::default();
    while tally.shrinks < times {
        // Random sizes (xorshift), which are the same for the same seed.
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        let percentage = 20 + random % 75;
        let to = Mib((whole.0 * percentage / 100).max(16));
        let outcome = change(&executor, vm, whole, to).await?;
        match outcome {
            Outcome::Skipped(why) if is_late(&why) => tally.late += 1,
            Outcome::Refused(why) if is_late_check(&why) => tally.late += 1,
            Outcome::Applied => tally.applied += 1,
            Outcome::Undone(_) => tally.undone += 1,
            other => {
                eprintln!("CT {id}: {whole} → {to}: {other}");
                tally.other += 1;
            }
        }
        tally.shrinks = tally.applied + tally.undone + tally.other;
        while group.memory_limit()? != Some(whole) {
            change(&executor, vm, to, whole).await?;
        }
        wait_until_configured(&executor, vm, whole).await;
    }
    Ok(tally)
}

/// Waits up to two minutes until the configuration has `size`. After a slow `pct set`, the executor repeats the write of a
/// scale-up, and skips a shrink that overlaps this write. In the agent, the cooldown separates the two.
async fn wait_until_configured(executor: &Executor, vm: VmId, size: Mib) {
    for _second in 0..120 {
        if executor.config(vm).await.is_ok_and(|it| it.memory == size) {
            return;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Whether a change was skipped for one of the time limits of the executor.
fn is_late(why: &OutcomeCause) -> bool {
    matches!(why, OutcomeCause::Expired { .. } | OutcomeCause::EtcPveSilent { .. })
}

/// Whether `pct config` or a read of the control group exceeded its time limit. The executor has set no hard limit then.
fn is_late_check(why: &OutcomeCause) -> bool {
    let why = why.to_string();
    why.starts_with("pct config") && why.contains("did not end in time")
        || why.starts_with("cannot read") && why.contains("no answer within")
}

/// Makes a change as soon as a slot is free. A scale-up can use the slot for urgent changes.
async fn change(executor: &Executor, vm: VmId, from: Mib, to: Mib) -> Result<Outcome> {
    let slot = loop {
        match executor.free_slot(to > from) {
            None => tokio::time::sleep(Duration::from_millis(200)).await,
            slot => break slot,
        }
    };
    let (reports, mut reported) = mpsc::unbounded_channel();
    let change = Change {
        vm,
        name: VmName::default(),
        method: Method::Limit,
        from: Amount::Memory(from),
        to: Amount::Memory(to),
        reason: Reason::Fits,
    };
    let tags = executor.config(vm).await.map_err(anyhow::Error::msg)?.tags;
    executor.carry_out(slot, vec![change], &tags, reports).await;
    while let Some(report) = reported.recv().await {
        if let ExecutorUpdate::Done(done) = report {
            return Ok(done.outcome);
        }
    }
    anyhow::bail!("the change came to no end")
}
