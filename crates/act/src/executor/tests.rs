use std::time::Duration;

use super::decision::SHRINKS_EXPIRE_AFTER;
use super::*;
use vm_autoscale_model::{Cores, Method, Mib, Moment, Reason, VmName};

/// The time after which a waiting command gives up.
const PATIENCE: Duration = Duration::from_secs(15);

/// An executor on a node that does not exist: every command that it starts fails.
fn executor(root: &std::path::Path) -> Executor {
    let layout = Layout::new(root);
    let qm = Qm::new(&layout, CommandLimits::default());
    Executor::new(layout, "pve1".parse().unwrap(), qm)
}

fn two_vcpus_less() -> Change {
    Change {
        vm: "101".parse().unwrap(),
        name: VmName::default(),
        method: Method::Vcpus,
        from: Amount::Cpu(Cores::whole(4)),
        to: Amount::Cpu(Cores::whole(2)),
        reason: Reason::Fits,
    }
}

#[tokio::test(start_paused = true)]
async fn an_order_waits_for_a_slot_as_every_change_does() {
    let root = tempfile::tempdir().unwrap();
    let executor = executor(root.path());
    let taken: Vec<Slot> = std::iter::from_fn(|| executor.free_slot(false)).collect();
    let (vm, tags) = ("101".parse().unwrap(), [("tags", "autoscale".to_owned())]);
    let config = VmConfig::default();
    let began = Instant::now();
    let refused = executor.set_configured_options(vm, &config, &tags).await;
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("changing other VMs"), "{refused}");
    assert!(began.elapsed() >= PATIENCE);
    drop(taken);
    let failed = executor.set_configured_options(vm, &config, &tags).await;
    let failed = failed.unwrap_err().to_string();
    assert!(!failed.contains("changing other VMs"), "{failed}");
}

#[tokio::test(start_paused = true)]
async fn a_change_that_waited_for_long_is_not_made_any_more() {
    let root = tempfile::tempdir().unwrap();
    let executor = executor(root.path());
    let taken: Vec<Slot> = std::iter::from_fn(|| executor.free_slot(false)).collect();
    let (reports, mut reported) = mpsc::unbounded_channel();
    let made = executor.carry_out(None, vec![two_vcpus_less()], &[], reports);
    let frees = async {
        sleep(SHRINKS_EXPIRE_AFTER + Duration::from_secs(1)).await;
        drop(taken);
    };
    tokio::join!(made, frees);
    let Some(ExecutorUpdate::Done(done)) = reported.recv().await else {
        panic!("no outcome");
    };
    let Outcome::Skipped(why) = &done.outcome else {
        panic!("{done:?}");
    };
    assert_eq!(*why, OutcomeCause::Expired { seconds: 10 });
}

#[tokio::test]
async fn dimms_are_skipped_and_not_refused_while_qemu_does_not_answer() {
    let root = tempfile::tempdir().unwrap();
    let change = Change {
        vm: "101".parse().unwrap(),
        name: VmName::default(),
        method: Method::Dimm,
        from: Amount::Memory(Mib::gib(2)),
        to: Amount::Memory(Mib::gib(3)),
        reason: Reason::Fits,
    };
    let (executor, config) = (executor(root.path()), VmConfig::parse("memory: 2048\n"));
    let agreed = executor.qemu.reconcile(&change, &config).await;
    assert!(matches!(agreed, Err(Outcome::Skipped(_))), "{agreed:?}");
}

#[tokio::test]
async fn an_unreadable_pause_stops_a_change_and_is_named() {
    let root = tempfile::tempdir().unwrap();
    let executor = executor(root.path());
    let file = executor.layout.pause_file();
    std::fs::create_dir_all(&file).unwrap();
    let (reports, _reported) = mpsc::unbounded_channel();
    let why = executor.prepare(&two_vcpus_less(), &reports).await.unwrap_err();
    assert!(matches!(&why, OutcomeCause::PauseUnknown(named, _) if *named == file), "{why}");
}

#[test]
fn a_declined_command_gets_credit_only_if_it_has_written_something() {
    let root = tempfile::tempdir().unwrap();
    let (qemu, change) = (executor(root.path()).qemu, two_vcpus_less());
    let before = VmConfig::parse("vcpus: 4\n");
    let seen = Reading::known(change.to, Moment::default(), vm_autoscale_model::Source::Qemu);
    for (after, word) in [("vcpus: 4\n", "skipped"), ("vcpus: 4\n[PENDING]\nvcpus: 2\n", "applied")]
    {
        let declined = CommandResult::Declined(OutcomeCause::NoQuorum);
        let ran = qemu.confirm(&change, declined, &before, &VmConfig::parse(after));
        let outcome = judge(&change, &ran, &seen, &GuestReaction::UsesAll, false);
        assert_eq!(outcome.word(), word);
    }
}
