//! The admin's policy programs. Each one is started once, in its own thread, and gets questions after each decision.
//!
//! The tick does not wait for the programs. It uses the answers that have arrived.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use vm_autoscale_host::clock;
use vm_autoscale_model::{
    Amount, Argv, Moment, PolicyKind, ProgramAnswer, ProgramQuestion, Resource, Selection,
    Settings, VmId, command_line, lock,
};
use vm_autoscale_observe::Readings;
use vm_autoscale_present::{failed_program, slow_program};
use vm_autoscale_pve::dialog::Dialog;
use vm_autoscale_record::HourlyWarnings;

/// The time after which a failed program is started again.
const RESTART_AFTER: Duration = Duration::from_secs(30);
/// The time limit for the end of all programs. A thread that waits for the first answer needs up to 12 s.
const STOP_WITHIN: Duration = Duration::from_secs(12);
/// The number of rounds of questions that can wait for a busy program: a minute at the default interval.
const WAITING_ROUNDS: usize = 60;

type Answers = BTreeMap<(VmId, Resource), ProgramAnswer>;

/// The running programs by command line.
#[derive(Default)]
pub(super) struct Programs {
    workers: BTreeMap<Argv, Worker>,
    /// The failure of each program whose thread cannot be started.
    without_thread: BTreeMap<Argv, ProgramAnswer>,
    warnings: HourlyWarnings,
}

impl Programs {
    /// Copies the latest answers into `readings`: for each VM, those of the program that its present settings select.
    pub(super) fn fill_in(&self, readings: &mut Readings, settings: &Settings) {
        if self.workers.is_empty() && self.without_thread.is_empty() {
            return;
        }
        let now = readings.at;
        for vm in readings.vms.values_mut() {
            let Selection::Managed(own) = settings.selection(&vm.candidate()) else {
                continue;
            };
            let own = own.scheduled_at(now, &settings.zone).settings;
            if own.policy != PolicyKind::Command {
                continue;
            }
            let Some(worker) = self.workers.get(&own.command) else {
                // Without this failure, the VM would wait for a first answer that does not come.
                if let Some(failure) = self.without_thread.get(&own.command) {
                    vm.answers = Resource::ALL.map(|of| (of, failure.clone())).into();
                }
                continue;
            };
            let answers = worker.answers();
            let of = |resource| Some((resource, answers.get(&(vm.id, resource))?.clone()));
            vm.answers = Resource::ALL.into_iter().filter_map(of).collect();
        }
    }

    /// Whether a question has no answer yet. A program that does not answer in time counts as failed, which is an
    /// answer.
    pub(super) fn are_busy(&self) -> bool {
        let mut workers = self.workers.values();
        workers.any(|worker| worker.answers().len() < worker.question_count)
    }

    pub(super) fn any_in_use(&self) -> bool {
        !self.workers.is_empty()
    }

    /// Stops the programs that are no longer in `settings`.
    pub(super) fn stop_unused(&mut self, settings: &Settings) {
        let own = settings.vms.values().flat_map(|vm| vm.by_profile.values());
        let all = own.flatten().map(|own| &own.command);
        let profiles = settings.profiles.values().map(|own| &own.command);
        let named: BTreeSet<&Argv> = all.chain(profiles).collect();
        self.workers.retain(|program, _| named.contains(program));
    }

    pub(super) fn retain_vms(&self, exists: impl Fn(VmId) -> bool) {
        for worker in self.workers.values() {
            worker.answers().retain(|(vm, _), _| exists(*vm));
        }
    }

    /// Removes the sizes that were asked for before `oldest` and are not among the present `questions`. Otherwise the time
    /// in which a VM was stopped or had another policy would count as silence of its program.
    fn remove_expired_answers(&self, questions: &[ProgramQuestion], oldest: Moment) {
        for (program, worker) in &self.workers {
            let own = questions.iter().filter(|q| q.program == *program);
            let own: BTreeSet<_> = own.map(|q| (q.vm, q.resource)).collect();
            worker.answers().retain(|about, answer| match answer {
                ProgramAnswer::Wants { asked, .. } | ProgramAnswer::Keeps { asked } => {
                    *asked >= oldest || own.contains(about)
                }
                ProgramAnswer::Failed { .. } => true,
            });
        }
    }

    /// Stops all programs and waits for their end, at most for [`STOP_WITHIN`].
    pub(super) async fn stop(&mut self) {
        let workers = std::mem::take(&mut self.workers).into_values();
        let threads: Vec<JoinHandle<()>> = workers.map(|worker| worker.thread).collect();
        let began = Instant::now();
        while !threads.iter().all(JoinHandle::is_finished) && began.elapsed() < STOP_WITHIN {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Passes the questions to the programs. Answers to other questions from before `oldest` expire.
    pub(super) fn send_questions(&mut self, questions: Vec<ProgramQuestion>, oldest: Moment) {
        self.remove_expired_answers(&questions, oldest);
        for worker in self.workers.values_mut() {
            worker.question_count = 0;
        }
        let mut by_program: BTreeMap<Argv, Vec<ProgramQuestion>> = BTreeMap::new();
        for question in questions {
            let program = Arc::clone(&question.program);
            by_program.entry(program).or_default().push(question);
        }
        let failed_before = std::mem::take(&mut self.without_thread);
        for (program, questions) in by_program {
            let worker = match self.workers.entry(Arc::clone(&program)) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => match Worker::start(Arc::clone(&program)) {
                    Ok(worker) => new.insert(worker),
                    // The next decision tries again.
                    Err(e) => {
                        let why = format!("cannot be started: {e}");
                        self.warnings.warn(&failed_program(&program, &why));
                        let before = failed_before.get(&program);
                        let failure = ProgramAnswer::after_answer(before, Err(why), clock::now());
                        self.without_thread.insert(program, failure);
                        continue;
                    }
                },
            };
            // After a pause of the agent itself, the answers are outdated for one decision only.
            let is_late = worker.has_answer_from_before(oldest);
            if std::mem::replace(&mut worker.was_late, is_late) && is_late {
                self.warnings.warn(&slow_program(&program));
            }
            worker.question_count = questions.len();
            worker.queue_questions(questions);
        }
    }
}

/// The thread that communicates with one program. The program ends soon after this value is dropped.
struct Worker {
    questions: SyncSender<Vec<ProgramQuestion>>,
    /// The number of questions in the last round.
    question_count: usize,
    /// Whether the last decision found an outdated answer.
    was_late: bool,
    answers: Arc<Mutex<Answers>>,
    thread: JoinHandle<()>,
}

impl Worker {
    fn start(program: Argv) -> io::Result<Self> {
        let (sender, questions) = sync_channel(WAITING_ROUNDS);
        let answers = Arc::<Mutex<Answers>>::default();
        let conversation = Conversation {
            program,
            dialog: None,
            failed: None,
            warnings: HourlyWarnings::default(),
            is_reported: false,
            restart_after: RESTART_AFTER,
            answers: Arc::downgrade(&answers),
        };
        Ok(Self {
            questions: sender,
            question_count: 0,
            was_late: false,
            answers,
            thread: thread::Builder::new().spawn(move || conversation.run(&questions))?,
        })
    }

    fn answers(&self) -> std::sync::MutexGuard<'_, Answers> {
        lock(&self.answers)
    }

    fn has_answer_from_before(&self, oldest: Moment) -> bool {
        self.answers().values().any(|answer| match answer {
            ProgramAnswer::Wants { asked, .. } | ProgramAnswer::Keeps { asked } => *asked < oldest,
            ProgramAnswer::Failed { .. } => false,
        })
    }

    fn queue_questions(&self, questions: Vec<ProgramQuestion>) {
        // The round is dropped if the queue is full.
        let _ = self.questions.try_send(questions);
    }
}

/// The data of the thread.
struct Conversation {
    program: Argv,
    dialog: Option<Dialog>,
    /// The time and the reason of the last failure. `None` after a round without failures.
    failed: Option<(Instant, String)>,
    warnings: HourlyWarnings,
    /// Whether the journal has a failure without its end.
    is_reported: bool,
    restart_after: Duration,
    /// The answers; dropped when the agent no longer needs them.
    answers: Weak<Mutex<Answers>>,
}

impl Conversation {
    fn run(mut self, rounds: &Receiver<Vec<ProgramQuestion>>) {
        while let Ok(questions) = rounds.recv() {
            let questions =
                rounds.try_iter().take(WAITING_ROUNDS - 1).fold(questions, merge_rounds);
            if self.round(&questions).is_none() {
                return;
            }
        }
    }

    /// Sends all questions of a round to the program. Returns `None` if the agent no longer needs the answers.
    fn round(&mut self, questions: &[ProgramQuestion]) -> Option<()> {
        let mut all_answered = true;
        for question in questions {
            let wants = self.answer(question);
            all_answered &= wants.is_ok();
            let answers = self.answers.upgrade()?;
            let mut answers = lock(&answers);
            let about = (question.vm, question.resource);
            let answer = ProgramAnswer::after_question(answers.get(&about), question, wants);
            answers.insert(about, answer);
        }
        // A program that fails at one VM only answers the questions about the others after each start.
        if all_answered && self.failed.take().is_some() && std::mem::take(&mut self.is_reported) {
            let name = command_line(&self.program);
            tracing::info!("the policy program {name} answers again");
        }
        Some(())
    }

    /// The size that the program requests. A failed program gets no question for `restart_after`, and each reason is
    /// logged at most once an hour.
    fn answer(&mut self, question: &ProgramQuestion) -> Result<Amount, String> {
        if let Some((at, why)) = &self.failed
            && at.elapsed() < self.restart_after
        {
            return Err(why.clone());
        }
        let answer = self.start_and_query(question);
        if let Err(why) = &answer {
            self.dialog = None;
            let before = self.failed.replace((Instant::now(), why.clone()));
            let is_same = self.is_reported && before.is_some_and(|(_, before)| before == *why);
            if !is_same && self.warnings.is_new(why) {
                tracing::warn!("{}", failed_program(&self.program, why));
                self.is_reported = true;
            }
        }
        answer
    }

    fn start_and_query(&mut self, question: &ProgramQuestion) -> Result<Amount, String> {
        let dialog = match self.dialog.take() {
            Some(dialog) => self.dialog.insert(dialog),
            None => {
                self.dialog.insert(Dialog::start(&self.program, |line| tracing::info!("{line}"))?)
            }
        };
        dialog.query_program(question)
    }
}

/// The questions of the `later` round. They also have the CPU usage of the `earlier` one, so that a busy program misses
/// no peak.
fn merge_rounds(
    earlier: Vec<ProgramQuestion>,
    mut later: Vec<ProgramQuestion>,
) -> Vec<ProgramQuestion> {
    let of_cpu = earlier.into_iter().filter(|q| q.resource == Resource::Cpu);
    let mut used: BTreeMap<_, _> = of_cpu.map(|q| ((q.vm, q.resource), q.used)).collect();
    for question in &mut later {
        let before = used.remove(&(question.vm, question.resource));
        question.used.splice(..0, before.unwrap_or_default());
    }
    later
}

#[cfg(test)]
mod tests;
