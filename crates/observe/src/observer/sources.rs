//! Reads the sources of a tick: files, processes, control groups, monitors, and `pvesh` as the fallback.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Observer, needed};
use crate::clock::TimePoint;
use crate::container::{ContainerReading, HostSize, WatchedContainer};
use crate::files::{Files, GuestEntry};
use crate::monitors::{Ended, GuestState};
use crate::other_guests::{self, OtherGuest, OtherReading};
use crate::reader::{Depth, Numbers, Reader, ReaderResult};
use crate::vm::PollingState;
use crate::workers::Results;
use vm_autoscale_model::{
    Boundary, HostView, MemoryDemand, OtherNode, Power, Reading, Selector, Settings, Source,
    Unselected, VmId, VmView,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::qmp::{Answers, Polling};

/// The time limit for /etc/pve in a tick. It usually answers in milliseconds.
const FILES_LIMIT: Duration = Duration::from_millis(50);
/// The time limit without an earlier answer that is still valid.
const FIRST_LIMIT: Duration = Duration::from_secs(1);
/// The time for which an answer of /etc/pve is valid while it does not answer again. Before each change, the agent
/// reads the conditions again.
const ANSWER_VALID: Duration = Duration::from_secs(3);
/// The time that a tick can take after it has read /etc/pve.
const REST_OF_TICK: Duration = Duration::from_millis(750);
/// The interval for `pvesh`, which costs a second of CPU time. It is called only for missing readings.
const FALLBACK_EVERY: Duration = Duration::from_secs(30);

impl Observer {
    /// Reads the containers among `own`, and stores their reports for the decision.
    pub(super) async fn read_containers(
        &mut self,
        own: &BTreeMap<VmId, Arc<VmConfig>>,
        point: TimePoint,
        host: &HostView,
    ) {
        let containers = own.iter().filter(|(_, config)| config.container.is_some());
        let containers: Vec<(VmId, Arc<VmConfig>)> =
            containers.map(|(vm, config)| (*vm, Arc::clone(config))).collect();
        self.container_ids = containers.iter().map(|(vm, _)| *vm).collect();
        if containers.is_empty() {
            return;
        }
        let layout = Arc::clone(&self.layout);
        let node = self.node.clone();
        let host = HostSize::new(host, self.host.logical_cpus(), self.alarm());
        let read = move |vm, watched: &mut WatchedContainer, config: Arc<VmConfig>| {
            let report = watched.report(&layout, point, (vm, &node), config, &host);
            ContainerReading::View(Box::new(report))
        };
        let readings = self.containers.run(containers, read).await;
        self.add_container_readings(readings);
    }

    /// Stores the reports among `readings`. Returns whether a sample among them shows a shortage.
    pub(super) fn add_container_readings(
        &mut self,
        readings: Results<VmId, ContainerReading>,
    ) -> bool {
        let mut is_under_pressure = false;
        for (vm, reading) in readings.late.into_iter().chain(readings.prompt) {
            match reading {
                ContainerReading::Calm => {}
                ContainerReading::UnderPressure => is_under_pressure = true,
                ContainerReading::View(report) => self.undelivered.add_report(vm, *report),
            }
        }
        is_under_pressure
    }

    /// Reads the kernel's numbers of `vms`. A VM whose reading is late gets the numbers of its previous reading, if
    /// that was late too; otherwise it is missing in the result.
    pub(super) async fn read_numbers(
        &mut self,
        vms: Vec<VmId>,
        depth: Depth,
    ) -> BTreeMap<VmId, Numbers> {
        let mut items = Vec::with_capacity(vms.len());
        for vm in vms {
            // The node must confirm the need of a rising guest with a new reading of its memory.
            let all = depth == Depth::Usual
                && (self.undelivered.is_changed(vm)
                    || self.visits.has_risen(vm)
                    || self.stirred.contains(&vm));
            items.push((vm, if all { Depth::All } else { depth }));
        }
        let read = self.read_by_reader();
        let results = self.readers.run(items, read).await;
        let samples = self.add_reader_results(results);
        let numbers = match depth {
            Depth::CpuTime => samples,
            Depth::Usual | Depth::All => self.undelivered.take_numbers(),
        };
        let failed = |(vm, numbers): (&VmId, &Numbers)| {
            let why = numbers.process.as_ref().err()?;
            Some((Boundary::Processes, format!("VM {vm}: {why}")))
        };
        self.failures.extend(numbers.iter().filter_map(failed));
        let hanging = self.readers.hanging_count();
        if hanging > 0 {
            let why = format!("VMs whose files do not answer: {hanging}");
            self.failures.push((Boundary::Processes, why));
        }
        numbers
    }

    /// The work of a reader that begins now.
    pub(super) fn read_by_reader(
        &self,
    ) -> impl Fn(VmId, &mut Reader, Depth) -> ReaderResult + use<> {
        let layout = Arc::clone(&self.layout);
        let clock = self.clock;
        let began = clock.elapsed();
        move |vm, reader: &mut Reader, depth| {
            let numbers = Box::new(reader.read_numbers(&layout, vm, clock.elapsed(), depth));
            ReaderResult { began, depth, numbers }
        }
    }

    /// Stores the numbers for a decision and the CPU times among `results`. Returns the samples of the CPU time.
    pub(super) fn add_reader_results(
        &mut self,
        results: Results<VmId, ReaderResult>,
    ) -> BTreeMap<VmId, Numbers> {
        let mut samples = BTreeMap::new();
        for (vm, ReaderResult { began, depth, numbers }) in
            results.late.into_iter().chain(results.prompt)
        {
            self.visits.record_cpu_time(vm, numbers.cpu.worked, numbers.cpu.at);
            if depth == Depth::CpuTime {
                samples.insert(vm, *numbers);
            } else {
                self.undelivered.add_numbers(vm, began, *numbers);
            }
        }
        samples
    }

    /// The resources of all running guests of this node that `decide` does not see. `own` are the managed ones.
    pub(super) async fn unselected(
        &mut self,
        own: &BTreeMap<VmId, Arc<VmConfig>>,
        depth: Depth,
    ) -> (Unselected, MemoryDemand) {
        // `decide` counts guests with a readable configuration. All others count with the most that they can use.
        let is_decided = |vm| own.get(vm).is_some_and(|config| config.problems.is_empty());
        let others = self.listed.iter();
        let others = others.filter(|(vm, listed)| listed.owner == self.node && !is_decided(vm));
        let others: Vec<(VmId, GuestEntry)> = others.map(|(vm, l)| (*vm, l.clone())).collect();
        let layout = Arc::clone(&self.layout);
        let at = self.clock.elapsed();
        let read = move |vm, guest: &mut OtherGuest, listed: GuestEntry| {
            guest.read_resources(&layout, vm, &listed, at, depth)
        };
        let read = self.other_guests.run(others.clone(), read).await;
        let mut latest = std::mem::take(&mut self.other_resources);
        latest.extend(read.late.into_iter().chain(read.prompt));
        let resources = |(vm, listed): &(VmId, GuestEntry)| {
            let known = latest.get(vm).copied();
            (*vm, known.unwrap_or_else(|| OtherReading::late(listed)))
        };
        self.other_resources = others.iter().map(resources).collect();
        let arrivals = self.arrivals.read(&self.layout, &self.node, &self.listed);
        let (all, mut demand) =
            other_guests::sum(&self.other_resources, arrivals, self.ballooning_target);
        demand.starts = other_guests::starts(&self.listed, &self.node);
        (all, demand)
    }

    /// Queries the monitors of all running VMs that are due.
    pub(super) async fn ask_all(&mut self, numbers: &BTreeMap<VmId, Numbers>) {
        let process = |vm: &VmId| numbers.get(vm)?.process.as_ref().ok()?.as_ref();
        // A VM whose numbers are late can still run, and its monitor can be slow.
        let is_late = |vm: &VmId| !numbers.contains_key(vm) && self.watched.contains_key(vm);
        self.monitors.retain_vms(|vm| process(&vm).is_some() || is_late(&vm));

        // A visit that began before a change is outdated, and the monitor can take the next query only after it.
        let lacks_answers = |observer: &Self, vm: &VmId| {
            observer.watched.get(vm).is_some_and(|it| it.lacks_answers())
        };
        let outdated = self.monitors.running().filter(|vm| lacks_answers(self, vm));
        self.monitors.wait_for(outdated.collect()).await;
        self.take_answers();

        let point = self.clock.now();
        let mut questions = Vec::new();
        for (vm, numbers) in numbers {
            let Some(process) = process(vm) else { continue };
            let watched = self.watched.entry(*vm).or_default();
            let is_quiet = self.visits.is_quiet(*vm, point.at)
                && watched.renew_answers(process.pid, point.own);
            let question = watched.question_of_tick(*vm, &numbers.cpu, process, point.own);
            if !is_quiet || question.guest_state == GuestState::Busy {
                questions.push(question);
            }
        }
        // A running visit would keep such a question from being asked.
        let busy = questions.iter().filter(|it| it.guest_state == GuestState::Busy);
        let busy: Vec<VmId> = busy.map(|it| it.vm).collect();
        let visited = self.monitors.running().filter(|vm| busy.contains(vm));
        self.monitors.wait_for(visited.collect()).await;
        self.take_answers();

        let mut awaited = self.monitors.start_due(&self.layout, questions);
        // A rising guest cannot wait for a busy monitor of another VM, whose last answers are still valid.
        if self.visits.has_rise() {
            awaited.retain(|vm| lacks_answers(self, vm) || busy.contains(vm));
        }
        self.monitors.wait_for(awaited).await;
        self.take_answers();
    }

    /// Stores the answers of the queries that have ended.
    pub(super) fn take_answers(&mut self) {
        for ended in self.monitors.take_ended() {
            let Ended { vm, polling, answers, is_outdated, .. } = ended;
            let point = self.clock.now();
            let is_whole = answers.as_ref().is_ok_and(|it| !it.is_memory_cut_off());
            let mut need = None;
            if let Some(watched) = self.watched.get_mut(&vm) {
                if is_whole && polling != Polling::Leave {
                    watched.polling = PollingState::On;
                }
                if !is_outdated {
                    let failure = answers.as_ref().map_or_else(Some, Answers::failure);
                    self.failures
                        .extend(failure.map(|why| (Boundary::Monitors, format!("VM {vm}: {why}"))));
                    watched.answered(point, answers);
                    if is_whole {
                        need = watched.memory_need(point);
                    }
                }
            }
            if polling == Polling::Fetch {
                self.visits.end(vm, need.as_ref(), point.at);
            } else if is_whole && !is_outdated {
                self.visits.record_query(vm, need.is_some(), point.at);
            }
        }
    }

    /// Reads /etc/pve and updates the list of guests. Returns whether writes are accepted, and the other nodes. If
    /// /etc/pve is slow, the last answer stays valid for a moment.
    pub(super) async fn read_files(
        &mut self,
        settings: &Settings,
    ) -> (Reading<bool>, Reading<Vec<OtherNode>>) {
        let needed = needed(settings);
        let selector = Selector::of(settings);
        let node = self.node.clone();
        let read_sizes = self.read_sizes;
        let read = move |files: &mut Files| {
            let listing = files.read_listing(needed);
            files.add_sizes(listing, (&node, &selector), read_sizes)
        };
        // The wait is short if an earlier answer can take the place of this one until the tick has ended.
        let last = self.answer_valid_for(REST_OF_TICK);
        let limit = last.as_ref().map_or(FIRST_LIMIT, |_| FILES_LIMIT);
        let files = Arc::clone(&self.files);
        let read = move || read(&mut vm_autoscale_model::lock(&files));
        let Some(listing) = self.listing.run_within(limit, read).await else {
            if let Some(last) = last {
                return last;
            }
            let why = format!("/etc/pve has not answered for {} s", FIRST_LIMIT.as_secs());
            self.failures.push((Boundary::EtcPve, why.clone()));
            return (Reading::Unknown(why.clone()), Reading::Unknown(why));
        };
        self.ballooning_target = listing.ballooning_target;
        // Without a readable list, the previous guests stay listed and the quorum counts as unknown.
        let (quorate, others) = match listing.vms {
            Err(why) => (Err(why), listing.others),
            Ok(vms) => {
                self.listed = vms;
                self.datacenter = listing.datacenter;
                (listing.quorate, listing.others)
            }
        };
        let quorate = match quorate {
            Ok(quorate) => Reading::known(quorate, self.clock.now().now, Source::ConfigFile),
            Err(why) => {
                self.failures.push((Boundary::EtcPve, why.clone()));
                Reading::Unknown(why)
            }
        };
        self.answer = Some((Instant::now(), quorate.clone(), others.clone()));
        (quorate, others)
    }

    /// The last answer of /etc/pve, while it is valid.
    pub(super) fn valid_answer(&self) -> Option<(Reading<bool>, Reading<Vec<OtherNode>>)> {
        self.answer_valid_for(Duration::ZERO)
    }

    /// The last answer of /etc/pve, if it is still valid after `span`.
    fn answer_valid_for(&self, span: Duration) -> Option<(Reading<bool>, Reading<Vec<OtherNode>>)> {
        let last = self.answer.as_ref();
        let (_, quorate, others) = last.filter(|(at, ..)| at.elapsed() + span < ANSWER_VALID)?;
        Some((quorate.clone(), others.clone()))
    }

    /// Starts `pvesh` in the background if direct readings of a running VM are missing.
    pub(super) fn start_fallback(&mut self, vms: &BTreeMap<VmId, VmView>) {
        // The report has no effect on containers.
        let mut vms = vms.values().filter(|vm| vm.container.is_none());
        let blind = |vm: &VmView| {
            let blind = vm.cpu.usage.value().is_none() || vm.memory.need.value().is_none();
            // In the first seconds there are no measurements yet.
            let started = vm.uptime.get().is_some_and(|uptime| uptime > FALLBACK_EVERY);
            vm.owner == self.node && vm.power == Power::Running && blind && started
        };
        let is_due = self.fallback_started_at.is_none_or(|at| at.elapsed() >= FALLBACK_EVERY);
        let watched_for_long = self.clock.elapsed() >= FALLBACK_EVERY;
        if self.fallback.is_idle() && is_due && watched_for_long && vms.any(blind) {
            let pvesh = self.pvesh.clone();
            self.fallback_started_at = Some(Instant::now());
            let ask = async move { pvesh.cluster_resources().await.map_err(|e| e.to_string()) };
            let _entered = self.background.enter();
            self.fallback.start(ask);
        }
    }

    /// Stores the report of `pvesh` when it has arrived. Drops an old report, so that `pvesh` is asked again if needed.
    pub(super) fn take_fallback(&mut self) {
        let at = self.clock.now().own;
        for watched in self.watched.values_mut() {
            watched.reported.take_if(|(then, _)| at.since(*then) >= FALLBACK_EVERY);
        }
        let guests = match self.fallback.take_result() {
            Some(Ok(guests)) => guests,
            Some(Err(why)) => return self.failures.push((Boundary::Pvesh, why)),
            None => return,
        };
        for guest in guests {
            if let Some(watched) = self.watched.get_mut(&guest.vmid) {
                watched.reported = Some((at, guest));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::path::Path;

    use nix::sys::stat::Mode;
    use nix::unistd::mkfifo;

    use super::*;
    use vm_autoscale_host::paths::Layout;

    #[tokio::test]
    async fn while_etc_pve_is_slow_its_last_answer_is_valid() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        fs::create_dir_all(layout.pve().join("nodes/vm/qemu-server")).unwrap();
        symlink("nodes/vm", layout.pve_local()).unwrap();
        let recordings = Path::new(env!("CARGO_MANIFEST_DIR"));
        let recordings = recordings.join("../../tests/data/recordings/samples-base");
        let members = fs::read(recordings.join("etc-pve-members.txt")).unwrap();
        fs::write(layout.members(), &members).unwrap();
        fs::copy(recordings.join("etc-pve-version.txt"), layout.version()).unwrap();
        fs::write(layout.vmlist(), r#"{"version":1,"ids":{}}"#).unwrap();
        let mut observer =
            Observer::new(layout.clone(), "vm".parse().unwrap(), |_, _| BTreeMap::new());
        let (answer, _) = observer.read_files(&Settings::default()).await;
        assert_eq!(answer.get(), Some(true), "{answer:?}");

        // Opening a pipe for reading blocks until another process opens it for writing.
        fs::remove_file(layout.members()).unwrap();
        mkfifo(&layout.members(), Mode::S_IRWXU).unwrap();
        let (meanwhile, _) = observer.read_files(&Settings::default()).await;
        let is_waiting = !observer.listing.is_idle();
        fs::write(layout.members(), &members).unwrap();
        assert_eq!(meanwhile.get(), Some(true), "{meanwhile:?}");
        assert!(is_waiting);

        // An answer that expires during the tick would make /etc/pve count as silent after only the short wait.
        observer.listing.wait(Duration::from_secs(60)).await.unwrap();
        observer.answer.as_mut().unwrap().0 = Instant::now() - (ANSWER_VALID - REST_OF_TICK);
        let (after_long_wait, _) = observer.read_files(&Settings::default()).await;
        fs::write(layout.members(), &members).unwrap();
        assert_eq!(after_long_wait.get(), None);
    }
}
