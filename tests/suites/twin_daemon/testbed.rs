//! Plays a day on a simulated node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use vm_autoscale_options::config_file::ConfigLines;
use vm_autoscale_support::command::{Command as Control, HaState};
use vm_autoscale_support::scenario::{
    Curve, GuestSpec, Load, OtherSpec, Ramp, Scenario, Statistics, VmSpec,
};
use vm_autoscale_support::{Daemon, Node, SLOW_QM, pause};
use vm_autoscale_twin::day::{
    Begins, CACHES_FILL, Command, Day, END, Event, Guest, OWN_USE, Trouble, What,
};
use vm_autoscale_twin::generate::{RESERVE, SLOW_RISE};
use vm_autoscale_twin::judge::differences;

/// The built-in settings, apart from the waiting times that the compressed day leaves out.
const SETTINGS: &str = "\
profiles:
  default: {watch_first: 0s, hand_hold: 10s, cooldown: {down: 10s}}
  large: {watch_first: 0s, hand_hold: 10s, cooldown: {down: 10s}, cpu: {max: 200%}, memory: {max: 200%}}
";
/// The seconds that are played after an event, and after one from which caches fill.
const AFTER_EVENT: u32 = 6;
const AFTER_START: u32 = 60;
/// The time that the agent gets to catch up after a trouble.
const CATCHES_UP: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(crate) struct Harm {
    pub(crate) at: u32,
    pub(crate) vm: u32,
    pub(crate) what: String,
    /// Whether the harm has a cause for which the agent is known to fail on an overcommitted node.
    pub(crate) has_known_cause: bool,
}

#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) harms: Vec<Harm>,
    pub(crate) unrestored: Vec<String>,
    pub(crate) log: String,
}

/// The state of a guest beside that in the simulator.
struct State {
    /// The file as the admin configured it.
    configured: ConfigLines,
    rise: Option<(Event, Instant)>,
    is_busy: bool,
    files: f64,
    kills: u64,
}

pub(crate) struct Testbed<'a> {
    day: &'a Day,
    has_agent: bool,
    now: u32,
    /// The commands that were started. Some wait for a long time.
    commands: Vec<Daemon>,
    daemon: Option<Daemon>,
    node: Node,
    guests: BTreeMap<u32, State>,
    troubles: Vec<Trouble>,
    /// The last times at which the agent was absent, and at which it could not reclaim memory.
    absent: Option<Instant>,
    hindered: Option<Instant>,
    filled: Instant,
    /// The number of [`What::CachesFill`] that last.
    jobs: u32,
    harms: Vec<Harm>,
    log: String,
}

/// The part of `day` that a testbed can play, and the names of what it leaves out.
pub(crate) fn playable(mut day: Day) -> (Day, BTreeSet<&'static str>) {
    let mut left_out = BTreeSet::new();
    let guests = day.guests.clone();
    let guest = |vm| guests.iter().find(|guest| guest.id == vm).unwrap();
    day.events.retain(|event| {
        let name = match event.what {
            what if what.guest().is_some_and(|vm| guest(vm).is_container()) => "containers",
            What::NodeShutdown { .. } => "the shutdown of the node",
            What::Revert { .. } => "Revert",
            What::Stop { .. } => "the stop of a VM",
            What::Snapshot { .. } | What::Rollback { .. } => "snapshots",
            What::Trouble { trouble: Trouble::Overload, .. } => "overloaded CPUs",
            What::Trouble { trouble: Trouble::Backup { vm }, .. }
                if guest(vm).begins == Begins::Stopped =>
            {
                "the backup of a stopped VM"
            }
            // The real command takes its size from days of data.
            What::Command { command: Command::Rightsize(_) | Command::UndoRightsize, .. } => {
                "rightsize"
            }
            _ => return true,
        };
        left_out.insert(name);
        false
    });
    left_out.extend(guests.iter().any(Guest::is_container).then_some("containers"));
    day.guests.retain(|guest| !guest.is_container());
    (day, left_out)
}

fn behaviour(guest: &Guest) -> GuestSpec {
    GuestSpec {
        onlines_memory: guest.onlines_dimms,
        statistics: if guest.reports_stalls {
            Statistics::NewQemuNewKernel
        } else {
            Statistics::NewQemu
        },
        ..GuestSpec::with_udev_rule()
    }
}

impl<'a> Testbed<'a> {
    pub(crate) fn new(day: &'a Day, has_agent: bool) -> Self {
        let shape = |scenario: &mut Scenario| {
            let node = &mut scenario.node;
            (node.cpus, node.memory_mib, node.base_memory_mib) =
                (64, day.memory as u64, OWN_USE as u64);
            (node.cluster, node.update_ms) = (Some("twin".to_owned()), 200);
            scenario.others.insert("pve2".to_owned(), OtherSpec::default());
            for guest in &day.guests {
                if let Begins::Elsewhere { .. } = guest.begins {
                    let files = scenario.elsewhere.entry("pve2".to_owned()).or_default();
                    files.insert(guest.id, guest.config());
                    continue;
                }
                let spec = VmSpec {
                    config: Some(guest.config()),
                    running: guest.begins == Begins::Running,
                    guest: behaviour(guest),
                    ..VmSpec::default()
                };
                scenario.vms.insert(guest.id, spec);
            }
        };
        let state = |guest: &Guest| State {
            configured: ConfigLines::new(&guest.config()),
            rise: None,
            is_busy: false,
            files: 0.0,
            kills: 0,
        };
        let mut testbed = Self {
            day,
            has_agent,
            now: 0,
            commands: Vec::new(),
            daemon: None,
            node: Node::shaped(shape, []),
            guests: day.guests.iter().map(|it| (it.id, state(it))).collect(),
            troubles: Vec::new(),
            absent: None,
            hindered: None,
            filled: Instant::now(),
            jobs: 0,
            harms: Vec::new(),
            log: String::new(),
        };
        testbed.node.write_config(SETTINGS);
        for guest in &day.guests {
            testbed.node.behave(guest.id, |it| *it = behaviour(guest));
            testbed.set_load(guest.id);
        }
        testbed.set_ha(HaState::Started);
        testbed.follow_agent();
        testbed
    }

    pub(crate) fn play(mut self) -> Outcome {
        let day = self.day;
        let mut plays_until = AFTER_START;
        while self.now < END && self.node.truth().node.killed.is_empty() {
            self.now += 1;
            let now = self.now;
            for event in &day.events {
                if event.at == now {
                    self.begin(*event);
                    let starts = matches!(
                        event.what,
                        What::NodeReset
                            | What::Failover { .. }
                            | What::Start { .. }
                            | What::Command { command: Command::MakeRoom, .. }
                    );
                    plays_until =
                        plays_until.max(now + if starts { AFTER_START } else { AFTER_EVENT });
                } else if event.end() == now {
                    self.end(*event);
                    plays_until = plays_until.max(now + AFTER_EVENT);
                }
            }
            if now == day.caches_fill_at {
                plays_until = plays_until.max(now + 2 * AFTER_START);
            }
            if now < plays_until || self.jobs > 0 || self.is_rising() {
                self.play_second();
            }
        }
        let unrestored =
            if self.has_agent && self.now == END { self.restore() } else { Vec::new() };
        self.watch();
        self.troubles.push(Trouble::AgentDown);
        self.follow_agent();
        Outcome { harms: self.harms, unrestored, log: self.log }
    }

    fn guest(&self, vm: u32) -> &'a Guest {
        self.day.guests.iter().find(|it| it.id == vm).unwrap()
    }

    fn state(&mut self, vm: u32) -> &mut State {
        self.guests.get_mut(&vm).unwrap()
    }

    fn file(&self, node: &str, vm: u32) -> std::path::PathBuf {
        self.node.path(&format!("etc/pve/nodes/{node}/qemu-server/{vm}.conf"))
    }

    fn is_here(&self, vm: u32) -> bool {
        self.file("pve1", vm).exists()
    }

    /// Whether Proxmox VE accepts a command for the VM.
    fn is_free(&self, vm: u32) -> bool {
        self.is_here(vm)
            && !self
                .troubles
                .iter()
                .any(|it| [Trouble::NoQuorum, Trouble::Backup { vm }].contains(it))
    }

    fn is_up(&self, vm: u32) -> bool {
        self.node.truth().vms.get(&vm).is_some_and(|it| !it.booting)
    }

    /// The memory that the rise of a guest has reached, its end, and its speed: at least that of the fastest slow rise.
    fn risen(state: &State) -> (f64, f64, f64) {
        let Some((Event { what: What::Rise { mib, speed, .. }, .. }, since)) = state.rise else {
            return (0.0, 0.0, 1.0);
        };
        let (mib, speed) = (mib as f64, speed.max(SLOW_RISE) as f64);
        (mib.min(speed * since.elapsed().as_secs_f64()), mib, speed)
    }

    fn is_rising(&self) -> bool {
        self.guests.values().map(Self::risen).any(|(has, all, _)| has < all)
    }

    fn set_load(&self, vm: u32) {
        let (guest, state) = (self.guest(vm), &self.guests[&vm]);
        let ((has, all, speed), base) = (Self::risen(state), guest.base as f64);
        let ramp =
            Ramp { from: base + has, to: base + all, over_s: (all - has) / speed, after_s: 0.0 };
        let cores = if state.is_busy { f64::from(guest.cores * 2) } else { 0.3 };
        let load = Load {
            cpu: cores.into(),
            memory_mib: Curve::Ramp(ramp),
            files_mib: state.files,
            ..Load::default()
        };
        self.node.set_load(vm, |it| *it = load);
    }

    /// The programs and the cache of a guest end with its boot.
    fn forget_programs(&mut self, vm: u32) {
        self.watch();
        let state = self.state(vm);
        (state.rise, state.is_busy, state.files) = (None, false, 0.0);
        self.set_load(vm);
    }

    /// Lets about a second pass, in which the caches of the running guests grow.
    fn play_second(&mut self) {
        let began = Instant::now();
        if self.filled.elapsed() >= Duration::from_secs(4) {
            let seconds = std::mem::replace(&mut self.filled, began).elapsed().as_secs_f64();
            let has_jobs = self.jobs > 0;
            let speed = if has_jobs { CACHES_FILL } else { self.day.cache_speed };
            let more = seconds.min(6.0) * speed as f64;
            let truth = self.node.truth().vms;
            for guest in self
                .day
                .guests
                .iter()
                .filter(|_| has_jobs || self.day.caches_fill_at <= self.now)
                .collect::<Vec<_>>()
            {
                let Some(cache) = truth.get(&guest.id).map(|it| it.cache_mib) else {
                    continue;
                };
                let most = if has_jobs { f64::MAX } else { cache.max(guest.files as f64) };
                let files = (cache + more).min(most);
                if (files - self.guests[&guest.id].files).abs() > more / 2.0 {
                    self.state(guest.id).files = files;
                    self.set_load(guest.id);
                }
            }
        }
        self.watch();
        pause(Duration::from_secs(1).saturating_sub(began.elapsed()));
    }

    /// Notes the new damage, and ends the migrations whose memory has arrived.
    fn watch(&mut self) {
        let (truth, now) = (self.node.truth(), Instant::now());
        for trouble in &self.troubles {
            if let Trouble::AgentDown | Trouble::Pause = trouble {
                self.absent = Some(now);
            }
            if !matches!(trouble, Trouble::Backup { .. }) {
                self.hindered = Some(now);
            }
        }
        let [was_absent, was_hindered] =
            [self.absent, self.hindered].map(|at| at.is_some_and(|at| at.elapsed() < CATCHES_UP));
        for (vm, is) in &truth.vms {
            let guest = self.guest(*vm);
            if is.outstanding_mib == Some(0) && !self.troubles.contains(&Trouble::NoQuorum) {
                self.node.switch_over(*vm);
                self.node.set_conf(*vm, "lock", None);
            }
            let state = self.state(*vm);
            if is.oom_kills > std::mem::replace(&mut state.kills, is.oom_kills) {
                let size: f64 = state.configured.at_next_start("memory").unwrap().parse().unwrap();
                let need = Self::risen(state).0
                    + (guest.base + Guest::kernel(is.memory_mib as i64)) as f64;
                let what = match state.rise.take() {
                    Some((rise, _)) => format!("lost the program of {rise:?}"),
                    None => "lost its system".to_owned(),
                };
                let is_full =
                    was_hindered && (truth.node.memory_available_mib as i64) < RESERVE + 256;
                // On an overcommitted node, the twin has no guest to compare with one that has not opted in.
                self.harm(
                    *vm,
                    what,
                    was_absent || is_full || need + 256.0 > size || guest.tag.is_none(),
                );
                self.set_load(*vm);
            }
        }
        for vm in truth.node.killed {
            self.harm(vm, "killed by the host".to_owned(), was_hindered);
        }
        for vm in truth.node.failed_starts.into_keys() {
            self.harm(vm, "does not start".to_owned(), false);
        }
    }

    fn harm(&mut self, vm: u32, what: String, has_known_cause: bool) {
        if !self.harms.iter().any(|it| (it.vm, &it.what) == (vm, &what)) {
            self.harms.push(Harm { at: self.now, vm, what, has_known_cause });
        }
    }

    fn start(&mut self, vm: u32) {
        if self.node.qm(["start", &vm.to_string()]).code != Some(0) {
            self.harm(vm, "does not start".to_owned(), false);
        }
    }

    /// Carries an event out. An event that does not fit the state of its guest has no effect.
    fn begin(&mut self, event: Event) {
        let truth = self.node.truth_now().vms;
        let can_arrive = |testbed: &Self, vm| {
            testbed.file("pve2", vm).exists()
                && !truth.contains_key(&vm)
                && !testbed.troubles.contains(&Trouble::NoQuorum)
        };
        match event.what {
            What::Rise { vm, .. } if self.is_up(vm) && self.is_here(vm) => {
                self.state(vm).rise = Some((event, Instant::now()));
                self.set_load(vm);
            }
            What::Busy { vm, .. } => {
                self.state(vm).is_busy = true;
                self.set_load(vm);
            }
            What::CachesFill { .. } => self.jobs += 1,
            What::Start { vm } if self.is_free(vm) && !truth.contains_key(&vm) => self.start(vm),
            What::PowerCycle { vm } if self.is_free(vm) && truth.contains_key(&vm) => {
                self.forget_programs(vm);
                self.node.control(&Control::Stop { vm });
                self.start(vm);
            }
            What::RebootInside { vm } if self.is_up(vm) && self.is_here(vm) => {
                self.forget_programs(vm);
                self.node.reboot_inside(vm);
            }
            What::NodeReset => {
                self.troubles.push(Trouble::AgentDown);
                self.follow_agent();
                truth.keys().for_each(|vm| self.forget_programs(*vm));
                self.node.power_cycle();
                self.troubles.pop();
                self.follow_agent();
                self.node.start_all();
            }
            What::Failover { vm } if can_arrive(self, vm) => {
                self.node.control(&Control::Recover { vm })
            }
            What::MigrateIn { vm, speed } if can_arrive(self, vm) => {
                self.state(vm).files = self.guest(vm).files as f64;
                self.set_load(vm);
                self.node.begin_migration(vm, speed as f64, None);
            }
            What::MigrateOut { vm } if self.is_free(vm) => {
                self.forget_programs(vm);
                self.node.control(&Control::Stop { vm });
                std::fs::create_dir_all(self.file("pve3", vm).parent().unwrap()).unwrap();
                std::fs::rename(self.file("pve1", vm), self.file("pve3", vm)).unwrap();
            }
            What::Trouble { trouble, .. } => {
                self.troubles.push(trouble);
                self.follow(trouble);
            }
            What::Edit { vm, edit } => {
                let settings = edit.settings(self.guest(vm));
                let words = settings.iter().flat_map(|(option, value)| match value {
                    Some(value) => [format!("--{option}"), value.clone()],
                    None => ["--delete".to_owned(), (*option).to_owned()],
                });
                if self.node.qm(["set".to_owned(), vm.to_string()].into_iter().chain(words)).code
                    == Some(0)
                {
                    for (option, value) in settings {
                        self.state(vm).configured.set_now(option, value.as_deref());
                    }
                }
            }
            What::Command { vm, command } if self.daemon.is_some() => {
                if let Some(words) = self.words(vm, command) {
                    self.commands.push(self.node.beside(words.split(' ')));
                }
            }
            _ => {}
        }
    }

    fn end(&mut self, event: Event) {
        match event.what {
            What::Rise { vm, .. } => {
                self.watch();
                self.state(vm).rise = None;
                self.set_load(vm);
            }
            What::Busy { vm, .. } => {
                self.state(vm).is_busy = false;
                self.set_load(vm);
            }
            What::CachesFill { .. } => self.jobs -= 1,
            What::Trouble { trouble, .. } => {
                self.watch();
                let index = self.troubles.iter().position(|it| *it == trouble);
                self.troubles.remove(index.unwrap());
                self.follow(trouble);
            }
            _ => {}
        }
    }

    /// The command line of `command`; `None` for a guest that never opts in.
    fn words(&self, vm: u32, command: Command) -> Option<String> {
        Some(match command {
            Command::Manage => match self.guest(vm).tag?.strip_prefix("autoscale-") {
                Some(profile) => format!("manage {vm} --profile {profile}"),
                None => format!("manage {vm}"),
            },
            Command::Release => format!("release {vm}"),
            Command::Prepare { deflate_on_oom: true } => {
                format!("prepare {vm} --yes --deflate-on-oom")
            }
            Command::Prepare { .. } => format!("prepare {vm} --yes"),
            Command::Undo => format!("prepare {vm} --undo"),
            Command::MakeRoom => format!("make-room {vm}"),
            Command::Rightsize(_) | Command::UndoRightsize | Command::Automatic => {
                unreachable!("see `playable`")
            }
        })
    }

    /// Makes the node have `trouble`, or ends it.
    fn follow(&mut self, trouble: Trouble) {
        let lasts = self.troubles.contains(&trouble);
        match trouble {
            Trouble::Backup { vm } if self.is_here(vm) => {
                self.node.set_conf(vm, "lock", lasts.then_some("backup"))
            }
            Trouble::NoQuorum => self.node.control(&Control::Quorum { quorate: !lasts }),
            Trouble::HaFreeze => {
                self.set_ha(if lasts { HaState::Freeze } else { HaState::Started })
            }
            Trouble::SlowQm => {
                self.node.slow_commands(if lasts { SLOW_QM } else { Duration::ZERO })
            }
            Trouble::FailingQm if lasts => {
                self.node.faults("- {command: qm, args: set, do: fail, text: broken, code: 255}\n")
            }
            Trouble::FailingQm => self.node.faults("[]\n"),
            Trouble::AgentDown => self.follow_agent(),
            Trouble::Pause if self.has_agent => {
                let offline = self.daemon.is_none().then_some("--offline");
                self.node
                    .agent([if lasts { "pause" } else { "resume" }].into_iter().chain(offline));
            }
            Trouble::Backup { .. } | Trouble::Pause => {}
            Trouble::Overload => unreachable!("see `playable`"),
        }
    }

    fn set_ha(&self, state: HaState) {
        for guest in self.day.guests.iter().filter(|it| it.has_ha && self.is_here(it.id)) {
            self.node.set_ha(guest.id, state);
        }
    }

    /// Starts or kills the daemon.
    fn follow_agent(&mut self) {
        let runs = self.has_agent && !self.troubles.contains(&Trouble::AgentDown);
        if let Some(daemon) = self.daemon.take_if(|_| !runs) {
            // The log includes the earlier processes.
            self.log = daemon.log();
            daemon.crash();
        } else if runs && self.daemon.is_none() {
            let daemon = self.daemon.insert(self.node.daemon());
            daemon.eventually("the agent has decided", |_| true);
        }
    }

    /// Runs the last commands. Returns the guests that are not as the admin configured them.
    fn restore(&mut self) -> Vec<String> {
        let here = Vec::from_iter(self.guests.keys().copied().filter(|vm| self.is_here(*vm)));
        let mut waiting = BTreeSet::new();
        for command in self.day.last_commands {
            for vm in &here {
                let run = self.node.agent(self.words(*vm, command).unwrap().split(' '));
                // On an overcommitted node, a release may wait for memory.
                waiting.extend((!self.day.sizes_fit && run.code == Some(3)).then_some(*vm));
            }
        }
        self.jobs += 1;
        (0..AFTER_START).for_each(|_| self.play_second());
        let mut unrestored = Vec::new();
        for vm in here.into_iter().filter(|vm| !waiting.contains(vm)) {
            let (guest, configured) = (self.guest(vm), &self.guests[&vm].configured);
            let differences = differences(&configured.text(), &self.node.conf(vm));
            unrestored.extend((!differences.is_empty()).then(|| format!("VM {vm}: {differences}")));
            let size: u64 = configured.at_next_start("memory").unwrap().parse().unwrap();
            if let Some(is) = self.node.running_vm(vm)
                && ((guest.balloon.is_none() && is.balloon_mib + 1 < size.min(is.memory_mib))
                    || is.vcpus < guest.cores)
            {
                unrestored
                    .push(format!("VM {vm} keeps {} MiB and {} vCPUs", is.balloon_mib, is.vcpus));
            }
        }
        unrestored
    }
}
