mod obstacles;
mod shortages;

use super::*;
use vm_autoscale_decide::{self as decide, Learned};
use vm_autoscale_fixture::{later, memory_need, node, vm, with_methods};
use vm_autoscale_model::{
    Allow, Amount, Cores, CpuMethod, HandOverObstacle, MemoryMethod, Mib, Missing, Pause,
    PolicyKind, Reading, Source, VmName,
};

const TICK: Duration = Duration::from_secs(1);

/// A node with one VM, evaluated once a second.
struct Life {
    snapshot: Snapshot,
    watch: ProblemTracker,
    /// The reason of the VM's verdict for each resource.
    reason: Option<Reason>,
    /// A further change of each verdict.
    adjust: fn(&mut Verdict),
    log: Vec<Event>,
}

impl Life {
    fn new() -> Self {
        Self {
            snapshot: node([vm(101)]),
            watch: ProblemTracker::default(),
            reason: None,
            adjust: |_| {},
            log: Vec::new(),
        }
    }

    fn verdicts(&self) -> Vec<Verdict> {
        let verdict = |reason: &Reason, resource| Verdict {
            vm: VmId::try_from(101).unwrap(),
            name: VmName::new("web"),
            resource,
            need: Reading::unknown(""),
            allocation: Reading::unknown(""),
            method: None,
            min: None,
            max: None,
            wanted: None,
            target: None,
            recommended: None,
            reason: reason.clone(),
            misses_own_size: false,
            is_starved: false,
            has_inferred_kill: false,
            leaves_vcpus_offline: false,
            keeps_vcpus: false,
            small_cache: None,
            bounds: Vec::new(),
            outlook: None,
            peaks: Vec::new(),
            windows: Vec::new(),
            allow: Allow::default(),
        };
        let reason = self.reason.iter();
        let mut verdicts: Vec<_> = reason
            .flat_map(|reason| Resource::ALL.map(|resource| verdict(reason, resource)))
            .collect();
        verdicts.iter_mut().for_each(self.adjust);
        verdicts
    }

    /// Simulates `seconds` seconds and calls `each` in every one. Returns the texts of the events.
    fn live(&mut self, seconds: u32, each: impl Fn(&mut Self)) -> Vec<String> {
        let mut lines = Vec::new();
        for _ in 0..seconds {
            self.snapshot = later(self.snapshot.clone(), TICK);
            each(self);
            let plan = Plan {
                live: Default::default(),
                watched: Default::default(),
                gaps: Default::default(),
                upkeep: Default::default(),
                safeguards: Default::default(),

                recommended: Vec::new(),
                at: self.snapshot.at,
                changes: Vec::new(),
                questions: Vec::new(),
                urgent: std::collections::BTreeSet::new(),
                by_hand: Vec::new(),
                full: None,
                memory_committed: vm_autoscale_model::Mib::ZERO,
                account: Ok(Default::default()),
                capacity: None,
                verdicts: self.verdicts(),
            };
            let events = self.watch.events(&self.snapshot, &plan, &Settings::default());
            lines.extend(events.iter().map(event::line));
            self.log.extend(events);
        }
        lines
    }
}

#[test]
fn a_change_that_is_never_made_is_reported_once_and_so_is_its_end() {
    let mut life = Life::new();
    let skipped = |life: &mut Life| {
        let (vm, at) = (VmId::try_from(101).unwrap(), life.snapshot.at);
        let why = "cannot write 101.json: no space left on device";
        life.watch.note_skipped(vm, Resource::Cpu, why, at);
    };
    let lines = life.live(600, skipped);
    assert_eq!(
        lines,
        [
            "VM 101 (web): the agent cannot make a necessary change of the VM's CPU: cannot write 101.json: no space left on \
             device"
        ]
    );
    let lasting = life.watch.lasting_problems();
    assert_eq!((lasting[0].vm.map(VmId::get), lasting.len()), (Some(101), 1));
    let lines = life.live(60, |_| {});
    assert_eq!(lines.len(), 1);
    assert!(lines[0].ends_with("the VM's CPU can be changed again"), "{lines:?}");
    assert!(life.watch.lasting_problems().is_empty());
}

#[test]
fn a_node_gets_three_minutes_after_its_boot_to_join_the_cluster() {
    let mut life = Life::new();
    life.watch.note_boot(life.snapshot.at);
    let alone = |life: &mut Life| {
        life.snapshot.cluster.quorate = Reading::known(false, life.snapshot.at, Source::Pvestatd)
    };
    assert_eq!([170, 20].map(|seconds| life.live(seconds, alone).len()), [0, 1]);
}

#[test]
fn an_offline_node_is_one_event_and_no_lasting_problem() {
    let (mut life, problem) = (Life::new(), Problem::NodeOffline("pve3".parse().unwrap()));
    life.watch.set_problem(problem.clone(), Some("off".to_owned()));
    assert_eq!(life.live(600, |_| {}).len(), 1);
    assert!(life.watch.is_reported(&problem) && life.watch.lasting_problems().is_empty());
}

#[test]
fn facts_that_are_damaged_a_pause_that_cannot_be_read_and_shared_files_that_refuse_are_reported() {
    let mut life = Life::new();
    let messages = life.live(100, |life| {
        let why = Some("no space".to_owned());
        life.watch.set_problem(Problem::SharedFiles, why);
        life.snapshot.cluster.pause = Some(Pause {
            by: "the file /var/lib/vm-autoscale/pause.json".to_owned(),
            since: Moment::default(),
            reason: String::new(),
            cluster: false,
        });
        let vm = life.snapshot.vms.values_mut().next().unwrap();
        let why = HandOverObstacle::Text("101.json cannot be understood".to_owned());
        vm.hold = Some(Hold::HandOver { why });
    });
    for part in ["pause.json", "no space", "101.json cannot be understood"] {
        let lines = messages.iter().filter(|line| line.contains(part));
        assert_eq!(lines.count(), 1, "{part}: {messages:?}");
    }
}

#[test]
fn a_problem_that_comes_and_goes_is_reported_three_times_and_not_each_time() {
    let mut life = Life::new();
    let mut lines = Vec::new();
    for _ in 0..50 {
        let lost = |life: &mut Life| life.snapshot.cluster.quorate = Reading::unknown("no answer");
        lines.extend(life.live(10, lost));
        let back = |life: &mut Life| {
            life.snapshot.cluster.quorate =
                Reading::known(true, life.snapshot.at, vm_autoscale_model::Source::Proc);
        };
        lines.extend(life.live(10, back));
    }
    assert_eq!(lines.len(), 3, "{lines:?}");
    assert!(life.watch.lasting_problems()[0].comes_and_goes);
    let lines = life.live(3700, |_| {});
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert!(lines[0].contains("/etc/pve can be read again"));
}

#[test]
fn the_end_of_a_problem_of_etc_pve_names_its_cause_and_its_duration() {
    let known = |is, life: &Life| Reading::known(is, life.snapshot.at, Source::Proc);
    for (is_lost, end) in [
        (false, "recovered after 1.0 s: /etc/pve can be read again"),
        (true, "recovered after 1.0 s: the cluster has quorum again"),
    ] {
        let mut life = Life::new();
        life.live(1, |life| {
            life.snapshot.cluster.quorate =
                if is_lost { known(false, life) } else { Reading::unknown("no answer") };
        });
        let lines = life.live(1, |life| life.snapshot.cluster.quorate = known(true, life));
        assert_eq!(lines, [end]);
    }
}

#[test]
fn a_disk_and_a_pvedaemon_that_come_and_go_are_reported_three_times_each() {
    let mut life = Life::new();
    let mut lines = Vec::new();
    for round in 0..100 {
        let why = (round % 2 == 0).then(|| "no answer".to_owned());
        for problem in [Problem::History, Problem::PveApi] {
            life.watch.set_problem(problem, why.clone());
        }
        lines.extend(life.live(10, |_| {}));
    }
    assert_eq!(lines.len(), 6, "{lines:?}");
}

/// A VM that needed more than its maximum of CPU, which has been reported.
fn at_its_maximum() -> Life {
    let mut life = Life::new();
    let cores = |cores| Amount::Cpu(Cores::whole(cores));
    life.reason = Some(Reason::AtMax { max: cores(2), wants: cores(4), is_ceiling: false });
    assert_eq!(life.live(70, |_| {}).len(), 2, "one for each resource");
    life
}

#[test]
fn a_problem_that_a_pause_or_a_lock_hides_has_not_ended() {
    let (by, lock) = ("root@pam".to_owned(), "backup".to_owned());
    for hides in [Reason::Paused { by }, Reason::Locked { lock }, Reason::NoQuorum] {
        let mut life = at_its_maximum();
        life.reason = Some(hides);
        assert_eq!(life.live(600, |_| {}), [""; 0]);
        assert_eq!(life.watch.lasting_problems().len(), 2);
        life.reason = Some(Reason::Fits);
        let lines = life.live(20, |_| {});
        let needs_no_more = "the VM needs no more CPU than its limit";
        assert!(lines[0].ends_with(needs_no_more), "{lines:?}");
    }
}

#[test]
fn the_end_of_a_problem_says_that_the_vm_was_stopped_moved_or_released() {
    let node = "pve2".parse().unwrap();
    for (reason, text) in [
        (Some(Reason::NotRunning), "the guest is not running any more"),
        (Some(Reason::OtherNode { node }), "the guest is on another node now"),
        (None, "the guest is not managed any more"),
    ] {
        let mut life = at_its_maximum();
        if reason.is_none() {
            life.snapshot.vms.clear();
        }
        life.reason = reason;
        let ended = life.live(20, |_| {});
        assert_eq!(ended.len(), 2, "{ended:?}");
        assert!(ended.iter().all(|end| end.ends_with(text)), "{ended:?}");
    }
}

/// The texts of the events from two minutes of decisions about VM 101.
fn messages_about(vm: VmView, settings: &Settings) -> Vec<String> {
    let (mut snapshot, mut learned) = (node([vm]), Learned::default());
    let mut watch = ProblemTracker::default();
    let mut lines = Vec::new();
    for _ in 0..120 {
        snapshot = with_methods(later(snapshot, TICK));
        let plan = decide::plan(&snapshot, &mut learned, settings, snapshot.at);
        let events = watch.events(&snapshot, &plan, settings);
        lines.extend(events.iter().map(event::line));
    }
    lines
}

#[test]
fn a_resource_that_is_switched_off_and_a_vm_of_one_core_are_no_problems() {
    let mut settings = Settings::default();
    let mut small = vm(101);
    small.configured_options.max_vcpus = 1;
    small.can.vcpus = vm_autoscale_model::Capability::blocked_by("the VM has only one core");
    assert_eq!(messages_about(small.clone(), &settings), [""; 0]);
    let own = settings.profiles.get_mut("default").unwrap();
    own.cpu.max = Some(vm_autoscale_model::Cores::whole(4));
    let lines = messages_about(small, &settings);
    assert!(lines[0].contains("only one core"), "{lines:?}");
    let own = settings.profiles.get_mut("default").unwrap();
    (own.cpu.method, own.memory.method) = (CpuMethod::Off, MemoryMethod::Off);
    assert_eq!(messages_about(vm(101), &settings), [""; 0]);
}

#[test]
fn full_memory_nodes_are_a_problem_of_the_vm_that_is_bound_to_them() {
    let mut bound = vm(101);
    bound.memory.need = memory_need(3700);
    bound.memory.bound_free = Some(Reading::known(Mib(10), Moment::default(), Source::Proc));
    let lines = messages_about(bound, &Settings::default());
    assert_eq!(lines.len(), 1, "{lines:?}");
    let why = "can have at most 4 GiB: the NUMA nodes to which the VM is bound have 10 MiB free";
    assert!(lines[0].ends_with(why), "{lines:?}");
}

#[test]
fn a_policy_program_that_fails_is_a_problem_whatever_the_decision_says() {
    let mut settings = Settings::default();
    let own = settings.profiles.get_mut("default").unwrap();
    own.policy = PolicyKind::Command;
    own.command = ["/usr/bin/python3", "/opt/policy.py"].map(str::to_owned).into();
    let mut asked = vm(101);
    let failed = ProgramAnswer::after_answer(None, Err("has ended".to_owned()), Moment::default());
    asked.answers.insert(Resource::Memory, failed);
    let text = messages_about(asked, &settings);
    assert_eq!(
        text,
        [
            "VM 101 (web): the policy program /usr/bin/python3 /opt/policy.py has ended; the policy adaptive decides until it \
             answers"
        ]
    );
}

#[test]
fn a_clock_that_is_set_back_does_not_delay_a_report() {
    let mut life = Life::new();
    life.reason = Some(Reason::Unmeasured { why: Missing::Text("gone".to_owned()) });
    assert!(life.live(10, |_| ()).is_empty());
    life.snapshot.at = life.snapshot.at - RECURRENCE_WINDOW;
    assert!(!life.live(15, |_| ()).is_empty());
}

#[test]
fn a_clock_that_is_set_forward_does_not_hasten_a_report() {
    let mut life = Life::new();
    life.reason = Some(Reason::Unmeasured { why: Missing::Text("gone".to_owned()) });
    assert!(life.live(10, |_| ()).is_empty());
    life.snapshot.at = life.snapshot.at + RECURRENCE_WINDOW;
    life.watch.postpone(RECURRENCE_WINDOW);
    assert!(life.live(5, |_| ()).is_empty());
    assert!(!life.live(10, |_| ()).is_empty());
}

#[test]
fn a_guest_without_statistics_is_reported_only_after_the_time_of_a_boot() {
    let mut life = Life::new();
    life.reason = Some(Reason::Unmeasured { why: Missing::PageCache });
    let silent = |life: &mut Life| {
        let vm = life.snapshot.vms.values_mut().next().unwrap();
        vm.memory.need = Reading::unknown("the guest's balloon driver does not answer");
    };
    let mut about_memory = |seconds| {
        let lines = life.live(seconds, silent).into_iter();
        lines.filter(|line| line.contains("not change memory")).count()
    };
    assert_eq!(about_memory(290), 0);
    assert_eq!(about_memory(20), 1);
}

/// A report in which the guest `vmid` is starved of memory or not, after `rightsize` has reduced it at `at`.
fn report_after_cut(vmid: u32, verdict: &str, at: Moment) -> Option<Arc<NeedReport>> {
    let need = |verdict: &str| {
        serde_json::json!({"verdict": verdict, "days": 7, "provisional": false, "full_hours": 0, "missing": [],
            "chart": [], "grow_to": 6144})
    };
    let mut guest: GuestNeed = serde_json::from_value(serde_json::json!({
        "vmid": vmid, "kind": "qemu", "name": "erp", "node": "pve1", "tags": [], "managed": false, "verdict": verdict,
        "cpu": need("fits"), "memory": need(verdict), "freed_mib": 0, "freed_live_mib": 0, "pending": [], "next": [],
        "rightsized": {"at": at, "memory": {"from": 8192, "to": 4096, "pending": false}},
    }))
    .unwrap();
    guest.cpu.grow_to = None;
    Some(Arc::new(NeedReport::new(at, guest.node.clone(), vec![guest])))
}

#[test]
fn an_unmanaged_guest_that_starves_after_rightsize_is_one_warning_with_the_undo() {
    let mut life = Life::new();
    let at = life.snapshot.at;
    life.watch.note_report(report_after_cut(117, "fits", at));
    assert_eq!(life.live(10, |_| {}), [""; 0]);
    life.watch.note_report(report_after_cut(117, "starved", at));
    let lines = life.live(300, |_| {});
    assert!(
        matches!(&lines[..], [line] if line.starts_with("VM 117 (erp)") && line.contains("rightsize 117 --undo")),
        "{lines:?}"
    );
    life.watch.note_report(report_after_cut(117, "fits", at));
    let lines = life.live(10, |_| {});
    assert!(lines.concat().contains("no longer starved"), "{lines:?}");

    let long_ago = at - Duration::from_secs(40 * 86_400);
    life.watch.note_report(report_after_cut(117, "starved", long_ago));
    assert_eq!(life.live(300, |_| {}), [""; 0]);
}

#[test]
fn the_alert_for_a_starved_guest_has_the_line_of_the_report() {
    let mut life = Life::new();
    life.watch.note_report(report_after_cut(101, "starved", Moment::default()));
    life.reason = Some(Reason::AtMax {
        max: Amount::Memory(Mib::gib(4)),
        wants: Amount::Memory(Mib::gib(5)),
        is_ceiling: true,
    });
    let lines = life.live(90, |_| {}).concat();
    assert!(
        lines.contains("add `vms: {101: {prepare: true, memory: {max: 6GiB}}}` to /etc/"),
        "{lines}"
    );
}
