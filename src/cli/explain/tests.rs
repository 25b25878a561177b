use super::*;
use crate::cli::fixture::{NOW, done, state};
use std::time::Duration;
use vm_autoscale_model::{
    BoundCause, BoundSide, KnownPeak, NextShrink, Outcome, Outlook, Reading, Reason, Resource,
    SizeBound, Source, VmRef,
};

fn explanation(number: u32, changes: &[Event]) -> String {
    let state = state();
    let vm = state.vms.iter().find(|vm| vm.vmid.get() == number).unwrap();
    text(&state, vm, changes, NOW)
}

#[test]
fn a_growing_vm_is_explained_with_its_figures() {
    let state = state();
    let vm = &state.vms[1];
    let change = Event {
        at: NOW - std::time::Duration::from_secs(300),
        node: state.node.clone(),
        vm: Some(VmRef { id: vm.vmid, name: vm.name.clone(), tags: Vec::new(), kind: vm.kind }),
        kind: EventKind::Changed(Box::new(done(vm, Outcome::Applied, 300))),
    };
    let many = wrapped(&explanation(102, &vec![change.clone(); 20]), 80);
    assert_eq!(many.lines().count(), 22, "{many}");
    insta::assert_snapshot!("growing", explanation(102, &[change]));
}

#[test]
fn the_limit_that_cuts_the_size_is_named() {
    insta::assert_snapshot!("at_maximum", explanation(103, &[]));
}

#[test]
fn only_a_floor_that_overrules_the_policy_is_shown() {
    let floor = |mib, cause, overrules| SizeBound {
        side: BoundSide::Floor,
        size: Resource::Memory.amount(mib),
        cause,
        overrules,
    };
    let mut state = state();
    state.vms[1].memory.bounds =
        vec![floor(6144.0, BoundCause::Rise, true), floor(2048.0, BoundCause::Hint, false)];
    let text = text(&state, &state.vms[1], &[], NOW);
    let rules = Vec::from_iter(text.lines().filter(|line| line.starts_with("  rule ")));
    assert_eq!(rules, ["  rule       at least 6 GiB, because the need is rising"]);
}

#[test]
fn an_unknown_need_is_shown_with_the_reason() {
    let text = explanation(106, &[]);
    assert!(text.contains("needs      unknown: the balloon driver does not answer"));
    assert!(text.contains("acts when  the values can be read"));
}

#[test]
fn a_recommendation_names_the_command_that_applies_it() {
    assert!(explanation(104, &[]).contains("acts when  you run `vm-autoscale apply 104`"));
}

#[test]
fn a_recommendation_reports_whether_its_size_is_only_a_first_step() {
    let cores = |cores| Some(Resource::Cpu.amount(cores));
    for (upper, expected) in [
        (cores(7.0), "at least 3 cores for the last 10 minutes, 7 cores for the last 24 hours"),
        (
            None,
            "at least 3 cores; the VM used its whole allocation, so it can need more after this change",
        ),
    ] {
        let mut state = state();
        state.vms[3].cpu.outlook = Some(Outlook {
            grows_at: None,
            grows_after: Duration::ZERO,
            shrinks_below: None,
            window: None,
            patience: None,
            shrink: None,
            lower: cores(3.0),
            upper,
        });
        let recommended = state.vms[3].recommendations().next().unwrap();
        assert_eq!(recommended.first_step, upper.is_none());
        let text = text(&state, &state.vms[3], &[], NOW);
        assert!(text.contains(&format!("  enough     {expected}\n")), "{text}");
    }
}

#[test]
fn a_balloon_that_proxmox_ve_also_changes_has_a_note() {
    let (mut state, note) = (state(), "note       Proxmox VE also changes the balloon");
    assert!(!text(&state, &state.vms[0], &[], NOW).contains(note));
    state.vms[0].auto_ballooning = true;
    assert!(text(&state, &state.vms[0], &[], NOW).contains(note));
}

#[test]
fn control_characters_in_a_reason_are_removed() {
    let mut state = state();
    state.vms[0].cpu.why = "\x1b[2Jfine\rall good".to_owned();
    let text = text(&state, &state.vms[0], &[], NOW);
    assert!(!text.contains(['\x1b', '\r']), "{text:?}");
}

#[test]
fn the_peaks_of_the_day_are_listed() {
    let mut state = state();
    state.vms[0].cpu.peaks = vec![KnownPeak {
        at: "09:00".to_owned(),
        days: "mon tue wed thu fri".to_owned(),
        needs: Resource::Cpu.amount(5.2),
        followed: true,
    }];
    let text = text(&state, &state.vms[0], &[], NOW);
    assert!(
        text.contains("  peak       5.2 cores from about 09:00, mon tue wed thu fri\n"),
        "{text}"
    );
}

#[test]
fn the_next_scale_up_and_the_next_shrink_are_explained() {
    let mut state = state();
    state.vms[0].cpu.reason = Reason::Fits;
    state.vms[0].cpu.target = None;
    let cores = |cores| Resource::Cpu.amount(cores);
    state.vms[0].cpu.allocation = Reading::known(cores(8.0), NOW, Source::Proc);
    state.vms[0].cpu.outlook = Some(Outlook {
        grows_at: Some(cores(7.92)),
        grows_after: Duration::from_secs(2),
        shrinks_below: None,
        window: Some(Duration::from_secs(90 * 60)),
        patience: Some(Duration::from_secs(20 * 60)),
        shrink: Some(NextShrink {
            to: cores(4.0),
            not_before: NOW + Duration::from_secs(38 * 60),
            peak: Some(cores(3.6)),
            watch_first: false,
        }),
        lower: None,
        upper: None,
    });
    let text = text(&state, &state.vms[0], &[], NOW);
    assert!(
        text.contains(
            "acts when  usage stays at 7.92 cores of 8 cores for 2 s: the VM grows; the VM shrinks to 4 cores in 38 min at \
             the earliest, when the peak of 3.6 cores has passed\n"
        ),
        "{text}"
    );
    assert!(!text.contains("last 90 min"), "{text}");
    assert!(rules(&state.vms[0]).contains("last 90 min"));
}

#[test]
fn a_scale_up_for_the_page_cache_is_explained_by_its_rule_also_at_a_limit() {
    let mut state = state();
    let most = Resource::Memory.amount(4096.0);
    state.vms[1].memory.reason = Reason::CutShort {
        why: Box::new(Reason::CacheTooSmall { reads: Resource::Memory.amount(8.0) }),
        wanted: Resource::Memory.amount(6144.0),
        by: vm_autoscale_model::GrowthLimit::Maximum(most),
    };
    let text = rules(&state.vms[1]);
    assert!(text.contains("If the guest keeps reading"), "{text}");
}

#[test]
fn the_first_lines_compare_with_the_configured_size_and_name_only_a_known_cause() {
    let lines = |vm: &VmState, config: &str| {
        let options = vm_autoscale_options::VmConfig::parse(config).configured_options();
        size::lines(
            vm,
            Some(&size::Configured { options, overhead: vm_autoscale_model::Mib::ZERO }),
            &[],
        )
    };
    let mut vm = state().vms.remove(1);
    assert_eq!(
        lines(&vm, "cores: 8\nvcpus: 1\nmemory: 4096\n"),
        [
            "  memory     all of its configured 4 GiB",
            "  CPU        4 cores, more than its configured 1 core; the agent has added 3 cores because usage was high",
        ]
    );
    let original = Resource::Memory.amount(8192.0);
    vm.memory.reason = Reason::Reclaimable { original };
    assert_eq!(
        lines(&vm, "cores: 8\nmemory: 8192\n"),
        [
            "  memory     4 of 8 GiB; the agent has reclaimed 4 GiB because the node was low on memory",
            "  CPU        4 of 8 cores; the agent's recent changes do not explain the difference",
        ]
    );
}
