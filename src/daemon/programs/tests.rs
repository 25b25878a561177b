//! Tests which answers are used, and what is logged about a program that fails repeatedly.

use tempfile::NamedTempFile;

use super::*;
use vm_autoscale_fixture::{NOW, vm};
use vm_autoscale_model::{VmEntry, VmName, VmSettings};

fn id(vm: u32) -> VmId {
    vm.try_into().unwrap()
}

/// A program that has given these answers about CPU.
fn worker(answers: &[(u32, u32)]) -> Worker {
    let answer = |(vm, cores): &(u32, u32)| {
        let wants = Ok(Amount::vcpus(*cores));
        let answer = ProgramAnswer::after_answer(None, wants, NOW);
        ((id(*vm), Resource::Cpu), answer)
    };
    Worker {
        was_late: false,
        questions: sync_channel(1).0,
        question_count: answers.len(),
        answers: Arc::new(Mutex::new(answers.iter().map(answer).collect())),
        thread: std::thread::spawn(|| {}),
    }
}

#[test]
fn only_the_answers_of_a_vms_own_program_count() {
    let program = |name: &str| -> Argv { [format!("/usr/local/bin/{name}")].into() };
    let mut settings = Settings::default();
    for (vm, name) in [(101, "four"), (102, "six")] {
        let own = VmSettings {
            policy: PolicyKind::Command,
            command: program(name),
            ..VmSettings::default()
        };
        let by_profile = BTreeMap::from([("default".to_owned(), Ok(Box::new(own)))]);
        let profile = None;
        settings.vms.insert(id(vm), VmEntry { profile, by_profile });
    }
    // VM 101 and VM 103 had the program six before the configuration changed.
    let workers = BTreeMap::from([
        (program("four"), worker(&[(101, 4)])),
        (program("six"), worker(&[(101, 6), (102, 6), (103, 6)])),
    ]);
    let programs = Programs { workers, ..Programs::default() };
    let mut readings = crate::fixture::readings_with([vm(101), vm(102), vm(103)]);
    programs.fill_in(&mut readings, &settings);
    let answers = readings.vms.values().map(|vm| {
        let answer = vm.answers.get(&Resource::Cpu);
        answer.map(|answer| match answer {
            ProgramAnswer::Wants { amount, .. } => amount.value(),
            other => panic!("{other:?}"),
        })
    });
    assert_eq!(answers.collect::<Vec<_>>(), [Some(4.0), Some(6.0), None]);
}

#[test]
fn a_program_without_a_thread_counts_as_failed() {
    let mut settings = Settings::default();
    let own = settings.profiles.get_mut("default").unwrap();
    (own.policy, own.command) = (PolicyKind::Command, script(""));
    let failure = ProgramAnswer::after_answer(None, Err("no thread".into()), Moment::default());
    let programs =
        Programs { without_thread: [(script(""), failure.clone())].into(), ..Programs::default() };
    let mut readings = crate::fixture::readings_with([vm(101)]);
    programs.fill_in(&mut readings, &settings);
    assert_eq!(readings.vms[&id(101)].answers[&Resource::Cpu], failure);
}

/// A shell script as a policy program.
fn script(text: &str) -> Argv {
    ["/bin/sh", "-c", text].map(str::to_owned).into()
}

/// Answers a question with one core.
const ANSWER: &str = r#"read -r q && id=${q#*:} && echo "{\"id\": ${id%%,*}, \"want\": 1}""#;

fn conversation(text: &str, answers: &Arc<Mutex<Answers>>) -> Conversation {
    Conversation {
        program: script(text),
        dialog: None,
        failed: None,
        warnings: HourlyWarnings::default(),
        is_reported: false,
        restart_after: Duration::ZERO,
        answers: Arc::downgrade(answers),
    }
}

fn question(vm: u32) -> ProgramQuestion {
    ProgramQuestion {
        program: Argv::default(),
        vm: id(vm),
        name: VmName::new("web"),
        resource: Resource::Cpu,
        time: NOW,
        allocation: Amount::vcpus(2),
        min: Amount::vcpus(1),
        max: Amount::vcpus(8),
        step: Amount::vcpus(1),
        used: vec![Amount::vcpus(1)],
        waiting: None,
        short: false,
    }
}

#[test]
fn a_busy_program_gets_one_question_with_the_usage_of_all_waiting_rounds() {
    let (sender, rounds) = sync_channel(WAITING_ROUNDS);
    for cores in [1, 7, 2] {
        let used = vec![Amount::vcpus(cores)];
        sender.send(vec![ProgramQuestion { used, ..question(101) }]).unwrap();
    }
    drop(sender);
    let (log, answers) = (NamedTempFile::new().unwrap(), Arc::default());
    let logs = format!(r#"&& echo "$q" >>{} &&"#, log.path().display());
    let program = format!("while {}; do :; done", ANSWER.replacen("&&", &logs, 1));
    conversation(&program, &answers).run(&rounds);
    let questions = std::fs::read_to_string(log.path()).unwrap();
    assert_eq!(questions.lines().count(), 1, "{questions}");
    assert!(questions.contains(r#""used":[1.0,7.0,2.0]"#), "{questions}");
}

#[test]
fn a_program_that_ends_at_each_second_question_is_one_line_in_the_journal() {
    let log = NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
    let answers = Arc::<Mutex<Answers>>::default();
    let mut conversation = conversation(ANSWER, &answers);
    let questions = [101, 102].map(question);
    tracing::subscriber::with_default(subscriber, || {
        for _ in 0..3 {
            conversation.round(&questions).unwrap();
            let answers = answers.lock().unwrap();
            let failed =
                |vm| matches!(answers[&(id(vm), Resource::Cpu)], ProgramAnswer::Failed { .. });
            assert_eq!([failed(101), failed(102)], [false, true]);
        }
        conversation.program = script(&format!("while {ANSWER}; do :; done"));
        conversation.round(&questions).unwrap();
        // The program ends after each good round.
        conversation.program = script(&format!("{ANSWER}; {ANSWER}"));
        conversation.dialog = None;
        for _ in 0..6 {
            conversation.round(&questions).unwrap();
        }
    });
    let log = std::fs::read_to_string(log.path()).unwrap();
    assert_eq!(log.matches("has ended").count(), 1, "{log}");
    assert_eq!(log.matches("answers again").count(), 1, "{log}");
}

#[test]
fn the_answers_about_a_deleted_vm_are_removed() {
    let workers = BTreeMap::from([(script(""), worker(&[(101, 4), (102, 6)]))]);
    let programs = Programs { workers, ..Programs::default() };
    programs.retain_vms(|vm| vm == id(102));
    let answers = programs.workers[&script("")].answers();
    assert!(answers.keys().eq([&(id(102), Resource::Cpu)]));
}

#[test]
fn an_old_answer_stays_only_while_the_program_gets_questions_about_the_vm() {
    let mut programs = Programs {
        workers: [(Argv::default(), worker(&[(101, 4), (102, 4)]))].into(),
        ..Programs::default()
    };
    for (oldest, kept) in
        [(NOW, vec![id(101), id(102)]), (NOW + Duration::from_secs(1), vec![id(101)])]
    {
        programs.send_questions(vec![question(101)], oldest);
        assert!(!programs.are_busy());
        let answers = programs.workers[&Argv::default()].answers();
        assert_eq!(Vec::from_iter(answers.keys().map(|(vm, _)| *vm)), kept);
    }
}
