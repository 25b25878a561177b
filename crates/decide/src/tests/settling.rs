//! Tests that a VM reaches its size in few changes, and then stays there.

use super::*;
use vm_autoscale_model::{Actor, Hint, Percent, PolicyKind, ProgramAnswer, VmSettings};

/// VM 101 with the `policy` and the settings that `edit` makes.
fn harness(policy: PolicyKind, edit: impl FnOnce(&mut VmSettings)) -> Harness {
    let mut harness = Harness::with_vms([vm(101)]);
    let own = harness.profile();
    own.policy = policy;
    edit(own);
    harness
}

/// Runs one tick and returns the new size of `resource`, if it changes.
fn new_size(harness: &mut Harness, resource: Resource) -> Option<f64> {
    // The readings of the fixtures get the present time.
    harness.snapshot = later(harness.snapshot.clone(), Duration::ZERO);
    let mut sizes = harness.step().changes.into_iter().map(|change| change.to);
    sizes.find(|to| to.resource() == resource).map(Amount::value)
}

/// The sizes that the VM gets while it needs `cores` for `minutes`.
fn cpu_sizes(harness: &mut Harness, cores: f64, minutes: u64) -> Vec<f64> {
    let tick = |_| {
        let cpu = &mut harness.vm(101).cpu;
        let vcpus = Cores::whole(cpu.vcpus.get().unwrap());
        let has = cpu.limit.get().flatten().unwrap_or(vcpus);
        cpu.usage = cpu_usage(cores.min(has.as_f64()));
        new_size(harness, Resource::Cpu)
    };
    (0..minutes * 60 / TICK.as_secs()).filter_map(tick).collect()
}

#[test]
fn a_cpu_limit_returns_to_its_minimum() {
    for (policy, expected) in
        [(PolicyKind::Adaptive, &[1.0][..]), (PolicyKind::Threshold, &[3.0, 1.0])]
    {
        let mut harness = harness(policy, |own| own.cpu.method = CpuMethod::Cpulimit);
        let vm = harness.vm(101);
        vm.cpu.vcpus = Reading::known(8, NOW, Source::Qemu);
        vm.cpu.limit = Reading::known(Some(Cores::whole(5)), NOW, Source::Cgroup);
        assert_eq!(cpu_sizes(&mut harness, 0.1, 120), expected, "{policy:?}");
    }
}

#[test]
fn threshold_does_not_shrink_to_a_size_at_which_it_would_grow() {
    let mut harness = harness(PolicyKind::Threshold, |own| {
        own.cpu.rule.low = Percent::whole(50);
        own.cpu.rule.headroom = Percent::whole(10);
    });
    assert_eq!(cpu_sizes(&mut harness, 0.85, 30), [0.0; 0]);
    assert_eq!(cpu_sizes(&mut harness, 0.75, 30), [1.0]);
}

#[test]
fn a_long_cooldown_does_not_turn_a_rise_into_a_staircase() {
    let mut harness = harness(PolicyKind::Adaptive, |own| {
        own.cooldown.up = Duration::from_secs(30);
    });
    for cores in [7.0, 4.6, 3.0, 1.5] {
        cpu_sizes(&mut harness, cores, 2);
    }
    assert_eq!(cpu_sizes(&mut harness, 0.3, 180).last(), Some(&1.0));
    assert_eq!(cpu_sizes(&mut harness, 7.5, 5), [4.0, 8.0]);
}

#[test]
fn a_scale_up_that_the_need_did_not_cause_is_no_reversal() {
    let minimum = |harness: &mut Harness| {
        let own = harness.profile();
        own.cpu.min = Some(Cores::whole(4));
    };
    let hint = |harness: &mut Harness| {
        harness.snapshot.hints.push(Hint {
            vm: 101.try_into().unwrap(),
            at_least: Amount::vcpus(4),
            until: harness.snapshot.at + Duration::from_secs(600),
            by: Actor::Pve("ci@pve".to_owned()),
            reason: String::new(),
            name: String::new(),
        });
    };
    let start = |harness: &mut Harness| {
        harness.vm(101).configured_options.vcpus = Some(4);
        harness.vm(101).uptime = Reading::known(TICK, NOW, Source::Proc);
    };
    for cause in [minimum, hint, start] {
        let mut harness = harness(PolicyKind::Adaptive, |_| {});
        assert_eq!(cpu_sizes(&mut harness, 0.3, 70), [1.0]);
        cause(&mut harness);
        assert_eq!(cpu_sizes(&mut harness, 0.3, 1), [4.0]);
        let outlook = harness.tick().verdicts.remove(0).outlook.unwrap();
        assert_eq!(outlook.window, Some(Duration::from_secs(1800)));
    }
}

#[test]
fn a_vm_keeps_its_size_for_five_minutes_after_a_live_migration() {
    let mut harness =
        harness(PolicyKind::Adaptive, |own| own.watch_first = Duration::from_secs(3600));
    // After a start, the VM would get this size back.
    harness.vm(101).configured_options.vcpus = Some(8);
    assert_eq!(cpu_sizes(&mut harness, 0.1, 59), [0.0; 0]);
    let (vm, now) = (101.try_into().unwrap(), harness.snapshot.at);
    let stored = harness.learned.vm_state(vm).unwrap().packed();
    harness.learned.take_over(vm, stored, now, now);
    let first_change = (0..100).find_map(|tick| {
        harness.vm(101).uptime = Reading::known(TICK * tick, NOW, Source::Proc);
        new_size(&mut harness, Resource::Cpu).map(|size| (TICK * tick, size))
    });
    assert_eq!(first_change, Some((Duration::from_secs(300), 1.0)));
}

#[test]
fn the_rate_of_threshold_limits_a_cpu_limit_to_one_step_in_each_period() {
    let mut harness = harness(PolicyKind::Threshold, |own| {
        own.cpu.method = CpuMethod::Cpulimit;
        own.cpu.rule.damping.rate.up = Some(Percent::whole(10));
        own.cpu.rule.damping.rate.period = Duration::from_secs(600);
    });
    let vm = harness.vm(101);
    vm.cpu.vcpus = Reading::known(8, NOW, Source::Qemu);
    vm.cpu.limit = Reading::known(Some(Cores::whole(2)), NOW, Source::Cgroup);
    assert_eq!(cpu_sizes(&mut harness, 8.0, 9), [3.0]);
    assert_eq!(cpu_sizes(&mut harness, 8.0, 9), [4.0]);
}

#[test]
fn a_vm_keeps_its_size_for_five_minutes_after_a_reboot() {
    for policy in [PolicyKind::Adaptive, PolicyKind::Threshold] {
        let mut harness = harness(policy, |own| own.watch_first = Duration::from_secs(3600));
        let up = |seconds| Reading::known(Duration::from_secs(seconds), NOW, Source::Proc);
        assert_eq!(cpu_sizes(&mut harness, 0.1, 59), [0.0; 0]);
        for minute in 0..5 {
            harness.vm(101).uptime = up(minute * 60);
            assert_eq!(cpu_sizes(&mut harness, 0.1, 1), [0.0; 0], "{policy:?}");
        }
        harness.vm(101).uptime = up(300);
        assert_eq!(cpu_sizes(&mut harness, 0.1, 1), [1.0], "{policy:?}");
    }
}

#[test]
fn a_policy_program_that_starts_is_not_overruled() {
    let mut harness = harness(PolicyKind::Command, |_| {});
    harness.vm(101).cpu.usage = wants_four();
    assert_eq!(new_size(&mut harness, Resource::Cpu), None);
}

#[test]
fn the_reserve_of_a_small_guest_grows_in_whole_steps() {
    for policy in [PolicyKind::Threshold, PolicyKind::Command] {
        let mut harness = harness(policy, |_| {});
        harness.vm(101).memory.balloon.actual = Reading::known(Mib(1536), NOW, Source::Qemu);
        let tick = |need| {
            // The program asks for too little.
            let (amount, asked) = (Amount::Memory(Mib::gib(1)), harness.snapshot.at);
            let vm = harness.vm(101);
            vm.answers = [(Resource::Memory, ProgramAnswer::Wants { amount, asked })].into();
            vm.memory.need = memory_need(need);
            new_size(&mut harness, Resource::Memory)
        };
        let sizes: Vec<f64> = (1000..2400).step_by(10).filter_map(tick).collect();
        assert_eq!(sizes, [2048.0, 2560.0, 3072.0], "{policy:?}");
    }
}

#[test]
fn a_program_that_wants_about_the_reserve_does_not_make_a_noisy_guest_flap() {
    for wants in [1024, 1536] {
        let mut harness = harness(PolicyKind::Command, |own| own.memory.min = Some(Mib::gib(1)));
        let tick = |tick: u64| {
            let (amount, asked) = (Amount::Memory(Mib(wants)), harness.snapshot.at);
            let vm = harness.vm(101);
            vm.answers = [(Resource::Memory, ProgramAnswer::Wants { amount, asked })].into();
            vm.memory.need = memory_need(950 + tick / 7 % 2 * 150);
            new_size(&mut harness, Resource::Memory)
        };
        let sizes: Vec<f64> = (0..2000).filter_map(tick).collect();
        assert!(sizes.last().is_some_and(|last| *last <= 2304.0), "{sizes:?}");
        assert!(sizes.is_sorted_by(|before, after| before > after), "{sizes:?}");
    }
}

#[test]
fn dimms_follow_as_soon_as_late_ones_are_online() {
    let mut harness = Harness::with_vms([super::methods::hungry(3700)]);
    let change = harness.tick().changes.remove(0);
    let (plugged, online) = (Mib(512), Mib::ZERO);
    harness.learned.record_outcome(&ChangeResult {
        now: Reading::known(change.to, NOW, Source::Qemu),
        change,
        outcome: Outcome::Partial(vm_autoscale_model::OutcomeCause::MemoryOffline {
            plugged,
            online,
        }),
        at: NOW,
        took: Duration::ZERO,
    });
    for (offline, changes) in [(plugged, 0), (Mib::ZERO, 1)] {
        harness.vm(101).memory.offline = Some(offline);
        harness.snapshot = later(harness.snapshot.clone(), TICK);
        assert_eq!(harness.tick().changes.len(), changes, "{offline}");
    }
}

/// Lets the policy program answer the questions of the next decision with `want(allocation)`.
fn answer_questions(harness: &mut Harness, want: impl Fn(Amount) -> Amount) {
    harness.snapshot = later(harness.snapshot.clone(), Duration::ZERO);
    for question in harness.tick().questions {
        let answer = ProgramAnswer::after_question(None, &question, Ok(want(question.allocation)));
        harness.vm(101).answers.insert(question.resource, answer);
    }
}

#[test]
fn a_program_gets_the_cpu_limit_that_it_asks_for() {
    for milli in [2500, 2900, 3200, 4000] {
        let mut harness = harness(PolicyKind::Command, |own| own.cpu.method = CpuMethod::Cpulimit);
        let vm = harness.vm(101);
        vm.cpu.vcpus = Reading::known(8, NOW, Source::Qemu);
        vm.cpu.limit = Reading::known(Some(Cores::whole(3)), NOW, Source::Cgroup);
        let wants = Amount::Cpu(Cores::milli(milli));
        let tick = |_| {
            answer_questions(&mut harness, |has| match has {
                Amount::Cpu(_) => wants,
                Amount::Memory(_) => has,
            });
            new_size(&mut harness, Resource::Cpu)
        };
        let sizes: Vec<f64> = (0..1000).filter_map(tick).collect();
        assert_eq!(sizes, [wants.value()]);
    }
}

#[test]
fn a_program_that_keeps_the_size_does_not_undo_a_move_of_the_balloon() {
    let mut harness = harness(PolicyKind::Command, |_| {});
    let balloon = |mib| Reading::known(Mib(mib), NOW, Source::Qemu);
    harness.vm(101).memory.balloon.actual = balloon(6144);
    answer_questions(&mut harness, |has| has);
    harness.vm(101).memory.balloon.actual = balloon(6044);
    assert_eq!(new_size(&mut harness, Resource::Memory), None);
}

#[test]
fn a_shortage_at_the_maximum_is_reported_before_and_after_a_program_answers() {
    let mut harness = harness(PolicyKind::Command, |own| own.cpu.max = Some(Cores::whole(2)));
    harness.vm(101).cpu.usage = cpu_usage(2.0);
    for _ in 0..2 {
        let reason = harness.reason(101, Resource::Cpu);
        assert!(matches!(reason, Reason::AtMax { .. }), "{reason:?}");
        answer_questions(&mut harness, |has| has);
    }
}

#[test]
fn after_an_interruption_the_vm_is_observed_for_the_window_that_a_reversal_lengthened() {
    let mut harness = harness(PolicyKind::Adaptive, |_| {});
    assert_eq!(cpu_sizes(&mut harness, 0.3, 70), [1.0]);
    assert_eq!(cpu_sizes(&mut harness, 3.0, 1), [4.0]);
    harness.snapshot = later(harness.snapshot.clone(), Duration::from_secs(6 * 3600));
    assert_eq!(cpu_sizes(&mut harness, 0.3, 59), [0.0; 0]);
    assert_eq!(cpu_sizes(&mut harness, 0.3, 2), [1.0]);
}

#[test]
fn a_busy_vm_whose_scale_up_is_delayed_is_not_said_to_fit() {
    let delays: [fn(&mut VmSettings); 2] = [
        |own| own.cpu.rule.damping.up = Duration::from_secs(600),
        |own| {
            let rate = &mut own.cpu.rule.damping.rate;
            (rate.up, rate.period) = (Some(Percent::whole(10)), Duration::from_secs(600));
        },
    ];
    for delay in delays {
        let mut harness = harness(PolicyKind::Threshold, delay);
        cpu_sizes(&mut harness, 7.0, 2);
        let reason = harness.reason(101, Resource::Cpu);
        assert!(matches!(reason, Reason::GrowthDelayed { .. }), "{reason:?}");
    }
}

#[test]
fn a_program_gets_the_waiting_time_of_the_vcpus() {
    let mut harness = harness(PolicyKind::Command, |_| {});
    harness.vm(101).cpu.usage = wants_four();
    let questions = harness.tick().questions.into_iter();
    let waiting: Vec<_> = questions.map(|question| question.waiting).collect();
    assert_eq!(waiting, [Some(Amount::Cpu(Cores::whole(1))), None]);
}
