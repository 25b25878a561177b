//! Changes of memory with outdated inputs: the guest's statistics or the decision are older than QEMU's state.

use vm_autoscale_model::OutcomeCause;
use vm_autoscale_pve::qmp;

use super::*;

/// A node with one VM of 4 GiB, whose balloon follows `qm set`.
fn node_with_dimms(onlines_memory: bool) -> Node {
    let vm = Vm::new(101).memory(4096).balloon(4096).set("shares", 0);
    let node = Node::with([vm]);
    // The DIMMs that the guest has are online in either case.
    node.behave(101, |guest| guest.onlines_memory = onlines_memory);
    node
}

/// Makes changes of memory (method, from and to in MiB) with a new executor, which knows of no earlier change.
fn change_memory(root: &Path, steps: &[(Method, u64, u64)]) -> Vec<Outcome> {
    let layout = Layout::new(root);
    let qm = Qm::new(&layout, CommandLimits::default());
    let executor = Executor::new(layout, "pve1".parse().unwrap(), qm);
    let changes = steps.iter().map(|&(method, from, to)| Change {
        vm: 101.try_into().unwrap(),
        name: VmName::new("web"),
        method,
        from: Amount::Memory(Mib(from)),
        to: Amount::Memory(Mib(to)),
        reason: Reason::Fits,
    });
    let (sender, mut reports) = tokio::sync::mpsc::unbounded_channel();
    let runtime = runtime();
    for change in changes {
        runtime.block_on(make(&executor, change, sender.clone()));
    }
    let mut outcomes = Vec::new();
    while let Ok(report) = reports.try_recv() {
        if let ExecutorUpdate::Done(done) = report {
            outcomes.push(done.outcome);
        }
    }
    outcomes
}

/// Returns right after the guest has sent statistics, so the next ones come in 2 s.
fn await_statistics(node: &Node) {
    let (socket, runtime) =
        (Layout::new(node.root()).qmp_socket(101.try_into().unwrap()), runtime());
    let sent = || {
        let answers = runtime.block_on(qmp::query_monitor(&socket, Duration::from_secs(10)));
        answers.unwrap().guest_stats.unwrap()?.last_update
    };
    let last = sent();
    eventually_within(Duration::from_secs(30), "the guest sends statistics", || sent() > last);
}

/// The outcome of 1 GiB of DIMMs that the guest ignores.
fn ignored() -> Outcome {
    Outcome::Partial(OutcomeCause::MemoryOffline { plugged: Mib(1024), online: Mib(0) })
}

/// A deflating balloon also raises the guest's total. That rise must not count for a DIMM that the guest ignores.
#[test]
fn a_dimm_is_not_taken_for_used_because_the_balloon_gave_memory_back() {
    let steps =
        [(Method::Balloon, 4096, 2048), (Method::Balloon, 2048, 4096), (Method::Dimm, 4096, 5120)];
    let outcomes = change_memory(node_with_dimms(false).root(), &steps);
    assert_eq!(outcomes, [Outcome::Applied, Outcome::Applied, ignored()]);
}

/// pvestatd, an admin or an earlier process of the agent can move the balloon.
#[test]
fn a_dimm_is_not_taken_for_used_because_another_program_moved_the_balloon() {
    let node = node_with_dimms(false);
    change_memory(node.root(), &[(Method::Balloon, 4096, 3072)]);
    await_statistics(&node);
    change_memory(node.root(), &[(Method::Balloon, 3072, 4096)]);
    assert_eq!(change_memory(node.root(), &[(Method::Dimm, 4096, 5120)]), [ignored()]);
}

#[test]
fn a_dimm_is_not_taken_for_ignored_because_another_program_inflated_the_balloon() {
    let node = node_with_dimms(true);
    await_statistics(&node);
    change_memory(node.root(), &[(Method::Balloon, 4096, 3072)]);
    assert_eq!(change_memory(node.root(), &[(Method::Dimm, 4096, 5120)]), [Outcome::Applied]);
}

#[test]
fn a_scale_up_takes_no_memory_from_a_vm_that_an_admin_has_enlarged_meanwhile() {
    let node = node_with_dimms(true);
    let skipped = Outcome::Skipped(OutcomeCause::MovedMeanwhile(Amount::Memory(Mib(4096))));
    for method in [Method::Balloon, Method::Dimm] {
        assert_eq!(change_memory(node.root(), &[(method, 2048, 3072)]).first(), Some(&skipped));
    }
    assert!(!node.commands().concat().contains(&"set".to_owned()));
}

/// The guest needs the DIMMs at once. This one sends no statistics between the two changes, so a wait would fail.
#[test]
fn dimms_after_the_balloon_are_compared_with_the_statistics_from_before_both() {
    let vm = Vm::new(101).memory(4096).balloon(3584).set("shares", 0);
    let node = Node::with([vm]);
    await_statistics(&node);
    node.behave(101, |guest| guest.fresh_statistics = false);
    let root = node.root().to_owned();
    let steps = [(Method::Balloon, 3584, 4096), (Method::Dimm, 4096, 5120)];
    let changes = std::thread::spawn(move || change_memory(&root, &steps));
    support::eventually("the DIMMs are plugged", || node.vm(101).memory_mib == 5120);
    node.behave(101, |guest| guest.fresh_statistics = true);
    assert_eq!(changes.join().unwrap(), [Outcome::Applied, Outcome::Applied]);
}
