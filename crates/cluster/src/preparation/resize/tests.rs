//! Tests `rightsize` with `prepare`, the agent, power cycles and both undos in every order, on files in memory.

use std::cell::{Cell, RefCell};

use super::super::is_prepared;
use super::*;
use crate::authorization::{adopt_requested_values, authorize, record_intent};
use crate::files::config_path;
use vm_autoscale_model::{Cores, Mib};
use vm_autoscale_pve::advice::advise_running;
use vm_autoscale_pve::ladder::DimmLimits;
use vm_autoscale_pve::{Methods, StartNode, TargetSize};

const PLAIN: &str = "cores: 2\nmemory: 4096\nostype: l26\n";
const SMALLER: Resize = Resize::To(Amount::Memory(Mib(2048)));
const LARGER: Resize = Resize::To(Amount::Memory(Mib(5120)));
const MORE_CORES: Resize = Resize::To(Amount::Cpu(Cores::whole(3)));
const FEWER_CORES: Resize = Resize::To(Amount::Cpu(Cores::whole(1)));

/// /etc/pve with one running VM.
#[derive(Clone)]
struct Files {
    texts: RefCell<BTreeMap<String, String>>,
    /// The number of writes after which the program is killed.
    writes_left: Cell<usize>,
}

impl SharedFiles for Files {
    fn read(&self, path: &str) -> Result<Option<String>, FilesError> {
        Ok(self.texts.borrow().get(path).cloned())
    }

    fn read_settled(&self, path: &str) -> Result<Option<String>, FilesError> {
        self.read(path)
    }

    fn list(&self, _: &str) -> Result<Vec<String>, FilesError> {
        Ok(Vec::new())
    }

    fn replace(&self, path: &str, text: &str) -> Result<(), FilesError> {
        let left = self.writes_left.get().checked_sub(1);
        self.writes_left.set(left.ok_or(FilesError::Busy)?);
        let mut texts = self.texts.borrow_mut();
        texts.insert(path.to_owned(), text.to_owned());
        Ok(())
    }

    fn remove(&self, path: &str) -> Result<bool, FilesError> {
        Ok(self.texts.borrow_mut().remove(path).is_some())
    }

    fn make_dir(&self, _: &str) -> Result<bool, FilesError> {
        Ok(true)
    }

    fn remove_dir(&self, _: &str) -> Result<bool, FilesError> {
        Ok(true)
    }

    fn ask_to_expire(&self, _: &str) {}

    fn quorate(&self) -> Result<bool, FilesError> {
        Ok(true)
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Event {
    Rightsize(Resize),
    UndoRightsize,
    Prepare,
    UndoPrepare,
    PowerCycle,
    /// The agent sets the balloon to this size.
    Balloon(u64),
}

fn node() -> NodeName {
    "pve1".parse().unwrap()
}

fn vm() -> VmId {
    "101".parse().unwrap()
}

fn limits() -> ResizeLimits {
    let here = StartNode {
        cpus: Some(16),
        limits: DimmLimits::default(),
    };
    ResizeLimits {
        places: StartNodes {
            ceiling: None,
            here,
            others: Vec::new(),
            memory: Some(Mib::gib(64)),
        },
        keeps_ceiling: false,
    }
}

impl Files {
    fn with(config: &str) -> Self {
        Self {
            texts: RefCell::new([(config_path(&node(), vm()), config.to_owned())].into()),
            writes_left: Cell::new(usize::MAX),
        }
    }

    fn after(config: &str, events: &[Event]) -> Self {
        let files = Self::with(config);
        events.iter().for_each(|event| files.apply(*event));
        files
    }

    fn guest(&self) -> OwnedConfig {
        OwnedConfig::read(self, &node(), vm()).unwrap()
    }

    fn edit(&self, change: impl FnOnce(&mut ConfigLines)) {
        let mut lines = ConfigLines::new(&self.guest().text);
        change(&mut lines);
        self.replace(&config_path(&node(), vm()), &lines.text())
            .unwrap();
    }

    fn plan(&self, order: Resize) -> Result<Option<ResizePlan>, String> {
        match self.guest().plan_resize(self, order, &limits()).unwrap() {
            ResizeOutcome::Unchanged => Ok(None),
            ResizeOutcome::LeftOut(why) => Err(why),
            ResizeOutcome::Change(plan) => Ok(Some(*plan)),
        }
    }

    fn resize(&self, order: Resize) -> Result<(), Denied> {
        let plan = self.plan(order).unwrap();
        plan.map_or(Ok(()), |plan| self.guest().resize(self, &plan, true))
    }

    /// `qm set` applies `balloon` and `shares` at once. The VMs of these tests get no other value while they run.
    fn qm_set(&self, settings: &[(&str, String)]) {
        self.edit(|lines| {
            for (name, value) in settings {
                match *name {
                    "balloon" | "shares" => lines.set_now(name, Some(value)),
                    _ => lines.set_pending(name, Some(value)),
                }
            }
        });
    }

    fn prepare(&self) {
        let guest = self.guest();
        let base = guest.percentage_base(self);
        let wish = TargetSize {
            cpu: Cores::whole(2 * base.cpu_size().unwrap().ceil()),
            memory: Mib(base.most_memory().0 * 3 / 2),
            host_cpus: 16,
        };
        let methods = Methods {
            vcpus: true,
            cpu_limit: false,
            dimms: false,
            balloon: true,
            ceiling: true,
        };
        let advice = advise_running(
            &guest.config,
            &guest.configured,
            &limits().places,
            wish,
            methods,
        );
        let pending = advice.settings();
        if pending.is_empty() {
            return;
        }
        guest.record_intent(self, &pending, false).unwrap();
        let set = pending
            .iter()
            .filter(|it| guest.set_by_agent(&it.option).is_none());
        let set = Vec::from_iter(set.map(|it| (it.option.as_str(), it.value.clone())));
        self.qm_set(&set);
        let names = Vec::from_iter(set.iter().map(|(name, _)| *name));
        adopt_requested_values(self, &node(), vm(), &names).unwrap();
        let values = pending
            .iter()
            .map(|it| (it.option.as_str(), Some(it.value.as_str())));
        guest.set_baseline(self, values).unwrap();
    }

    /// Returns the options that the agent would report as changed by hand.
    fn power_cycle(&self) -> Vec<SizeOption> {
        let guest = self.guest();
        let facts = VmFacts::read(self, vm()).unwrap();
        let has_facts = facts.is_some();
        let mut facts = facts.unwrap_or(VmFacts::new(node(), &guest.config, "", clock::now()));
        facts.accept(&guest.text, clock::now());
        self.edit(|lines| {
            for name in &guest.config.pending {
                let value = lines.at_next_start(name).map(str::to_owned);
                lines.set_now(name, value.as_deref());
            }
        });
        let mut edits = facts.accept(&self.guest().text, clock::now());
        if has_facts {
            facts.write(self, vm()).unwrap();
        }
        edits.retain(|edit| !edit.is_same_size && !is_prepared(self, vm(), edit));
        edits.iter().map(|edit| edit.option).collect()
    }

    fn apply(&self, event: Event) {
        match event {
            Event::Rightsize(order) => self.resize(order).unwrap(),
            Event::UndoRightsize => {
                for resource in Resource::ALL {
                    self.resize(Resize::Undo(resource)).unwrap();
                }
            }
            Event::Prepare => self.prepare(),
            Event::UndoPrepare => drop(self.guest().undo(self, true).unwrap()),
            Event::PowerCycle => drop(self.power_cycle()),
            Event::Balloon(size) => {
                let options = [("shares", "0".to_owned()), ("balloon", size.to_string())];
                authorize(self, &node(), vm(), clock::now()).unwrap();
                record_intent(self, &node(), vm(), &options, clock::now()).unwrap();
                self.qm_set(&options);
                self.guest().repair(self, true, false).unwrap();
            }
        }
    }

    /// The configured values at the next start.
    fn as_configured(&self) -> ConfiguredOptions {
        let guest = self.guest();
        guest
            .config
            .next_as_configured(&guest.configured)
            .configured_options()
    }

    fn rightsized(&self) -> Option<Rightsized> {
        rightsized(self, &node(), vm()).unwrap()
    }
}

/// Calls `check` with the files after each sequence of `events` in which each occurs at most once.
fn in_every_order(
    files: &Files,
    events: &[Event],
    past: &[Event],
    check: &dyn Fn(&Files, &[Event]),
) {
    check(files, past);
    for (place, event) in events.iter().enumerate() {
        let (next, mut rest) = (files.clone(), events.to_vec());
        rest.remove(place);
        let (before, past) = (files.guest().config, [past, &[*event]].concat());
        match event {
            Event::PowerCycle => assert_eq!(next.power_cycle(), [], "{past:?}"),
            _ => next.apply(*event),
        }
        let after = next.guest();
        if !matches!(event, Event::PowerCycle | Event::Balloon(_)) {
            let has =
                |config: &VmConfig| (config.plugged_vcpus(), config.memory, config.memory_given());
            assert_eq!(has(&after.config), has(&before), "{past:?}");
        }
        assert_eq!(super::super::start_fault(&after.config), None, "{past:?}");
        in_every_order(&next, &rest, &past, check);
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn in_every_order_the_vm_starts_keeps_what_it_has_and_gets_its_file_back() {
    use Event::{PowerCycle, Prepare, Rightsize, UndoPrepare, UndoRightsize};
    for order in [SMALLER, LARGER, MORE_CORES, FEWER_CORES] {
        let Resize::To(size) = order else { panic!() };
        let events = [
            Rightsize(order),
            Prepare,
            PowerCycle,
            UndoPrepare,
            UndoRightsize,
        ];
        in_every_order(&Files::with(PLAIN), &events, &[], &|files, past| {
            let last = past
                .iter()
                .rfind(|it| matches!(it, Rightsize(_) | UndoRightsize));
            let is_resized = last == Some(&Rightsize(order));
            assert_eq!(files.rightsized().is_some(), is_resized, "{past:?}");
            let has = size_of(&files.as_configured(), size.resource());
            // A later `prepare` adds the memory that the kernel needs for the ceiling.
            let mut later = past.iter().rev().take_while(|it| **it != Rightsize(order));
            let is_prepared_later =
                later.find(|it| matches!(it, Prepare | UndoPrepare)) == Some(&Prepare);
            let overhead = if is_prepared_later && size.resource() == Resource::Memory {
                256.0
            } else {
                0.0
            };
            let has_size =
                has.is_some_and(|has| (0.0..=overhead).contains(&(has.value() - size.value())));
            assert_eq!(has_size, is_resized, "{past:?}");
            let findings = files.guest().next_start(files, false).unwrap();
            assert_eq!(findings.sentences(vm()), [""; 0], "{past:?}");

            for undos in [[UndoPrepare, UndoRightsize], [UndoRightsize, UndoPrepare]] {
                let files = files.clone();
                files.apply(undos[0]);
                if is_resized && undos[0] == UndoPrepare {
                    assert_eq!(
                        size_of(&files.as_configured(), size.resource()),
                        Some(size),
                        "{past:?}"
                    );
                }
                files.apply(undos[1]);
                files.power_cycle();
                assert_eq!(files.guest().text, PLAIN, "{past:?}, {undos:?}");
            }
        });
    }
}

#[test]
fn a_reduced_vm_gets_the_new_configured_size_and_the_agent_sees_no_edit_by_hand() {
    use Event::{Balloon, PowerCycle, Prepare, Rightsize, UndoRightsize};
    let auto = format!("balloon: 3072\n{PLAIN}");
    for (config, start) in [
        (PLAIN, &[][..]),
        (&auto, &[]),
        (PLAIN, &[Prepare, PowerCycle]),
    ] {
        for (order, size) in [(SMALLER, 2048), (LARGER, 5120)] {
            let files = Files::after(config, &[start, &[Balloon(3500)]].concat());
            let before = files.as_configured();
            let events = [Rightsize(order), Balloon(1536), PowerCycle, UndoRightsize];
            in_every_order(&files, &events, &[], &|files, past| {
                let last = past
                    .iter()
                    .rfind(|it| matches!(it, Rightsize(_) | UndoRightsize));
                let files = files.clone();
                files.power_cycle();
                // This is what a release restores.
                let configured = files.guest().configured;
                match last {
                    Some(Rightsize(_)) => {
                        assert_eq!(configured.most_memory(), Mib(size), "{config}{past:?}")
                    }
                    _ => assert_eq!(configured, before, "{config}{start:?}{past:?}"),
                }
            });
        }
    }
}

#[test]
fn the_ceiling_of_a_prepared_vm_follows_and_prepare_has_nothing_to_add() {
    use Event::{PowerCycle, Prepare, Rightsize};
    let events = [
        Prepare,
        PowerCycle,
        Rightsize(SMALLER),
        Rightsize(MORE_CORES),
    ];
    let files = Files::after(PLAIN, &events);
    let as_configured = files.as_configured();
    assert_eq!(
        (as_configured.memory, as_configured.balloon),
        (Mib(3072), Some(Mib(2048)))
    );
    assert_eq!((as_configured.max_vcpus, as_configured.vcpus), (6, Some(3)));
    let pending = |from, to| {
        Some(Resized {
            from,
            to,
            pending: true,
        })
    };
    let done = files.rightsized().unwrap();
    assert_eq!(
        (done.cpu, done.memory),
        (pending(2.0, 3.0), pending(4151.0, 2048.0))
    );
    files.power_cycle();
    assert!(!files.rightsized().unwrap().is_pending());
    files.prepare();
    assert_eq!(files.as_configured(), as_configured);
}

#[test]
fn after_a_kill_at_any_write_the_command_can_be_repeated_or_undone() {
    for start in [
        &[][..],
        &[Event::Prepare, Event::PowerCycle, Event::Balloon(3500)],
    ] {
        let whole = Files::after(PLAIN, start);
        let before = whole.as_configured();
        whole.resize(SMALLER).unwrap();
        for writes in 0.. {
            let files = Files::after(PLAIN, start);
            files.writes_left.set(writes);
            let was_killed = files.resize(SMALLER).is_err();
            files.writes_left.set(usize::MAX);
            let repeated = files.clone();
            repeated.resize(SMALLER).unwrap();
            assert_eq!(repeated.guest().text, whole.guest().text, "{writes}");
            for files in [files, repeated] {
                files.apply(Event::UndoRightsize);
                assert_eq!(files.as_configured(), before, "{writes}");
                files.apply(Event::UndoPrepare);
                assert_eq!(
                    files.as_configured(),
                    VmConfig::parse(PLAIN).configured_options()
                );
            }
            if !was_killed {
                assert!(writes > 2);
                break;
            }
        }
    }
}

#[test]
fn a_size_that_somebody_else_has_set_stays() {
    let files = Files::with(PLAIN);
    files.qm_set(&[("memory", "3000".to_owned())]);
    assert!(
        files
            .plan(SMALLER)
            .unwrap_err()
            .contains("pending change of `memory`")
    );
    files.resize(MORE_CORES).unwrap();
    files.qm_set(&[("cores", "8".to_owned())]);
    assert_eq!(files.rightsized(), None);
    let why = files.plan(Resize::Undo(Resource::Cpu)).unwrap_err();
    assert!(why.contains("before, it was 2 cores"), "{why}");
}

#[test]
fn after_a_rollback_the_undo_of_prepare_keeps_the_size_of_the_snapshot() {
    use Event::{PowerCycle, Prepare, Rightsize, UndoPrepare, UndoRightsize};
    let prepared = [Prepare, PowerCycle];
    let resized = [Prepare, PowerCycle, Rightsize(SMALLER), PowerCycle];
    for (start, event, memory) in [
        (&prepared[..], Rightsize(SMALLER), 4096),
        (&resized, UndoRightsize, 2048),
    ] {
        let files = Files::after(PLAIN, start);
        let snapshot = files.guest().text;
        files.apply(event);
        files
            .replace(&config_path(&node(), vm()), &snapshot)
            .unwrap();
        assert_eq!(files.rightsized(), None);
        let findings = files.guest().next_start(&files, false).unwrap();
        assert_eq!(findings.sentences(vm()), [""; 0]);
        files.apply(UndoPrepare);
        assert_eq!(files.as_configured().memory, Mib(memory));
    }
}

#[test]
fn an_earlier_ceiling_is_a_rollback_only_with_a_new_generation_also_if_the_agent_scales_first() {
    use Event::{Balloon, PowerCycle, Prepare};
    let generation = |n: u8| format!("vmgenid: 00000000-0000-4000-8000-00000000000{n}\n");
    let edit = |files: &Files| {
        let edit = files.guest().size_edit(files, Resource::Memory, |_| None);
        edit.unwrap().unwrap()
    };
    let resize = |files: &Files, size: u64| {
        files.qm_set(&[("memory", size.to_string())]);
        let (guest, ceiling) = (files.guest(), Setting::new("memory", size * 3 / 2));
        let plan = guest.plan_edit(files, &edit(files), &[ceiling]).unwrap();
        guest.resize(files, &plan, true).unwrap();
        files.apply(PowerCycle);
    };
    let plain = format!("{PLAIN}{}", generation(1));
    let files = Files::after(&plain, &[Prepare, PowerCycle, Balloon(3000)]);
    let snapshot = files.guest().text;
    resize(&files, 5120);

    let by_hand = files.clone();
    by_hand.apply(Balloon(3000));
    let path = config_path(&node(), vm());
    let with_snapshot = format!("{}[before]\n{snapshot}", by_hand.guest().text);
    by_hand.replace(&path, &with_snapshot).unwrap();
    by_hand.qm_set(&[("memory", "6144".to_owned())]);
    assert_eq!(edit(&by_hand).to, Amount::Memory(Mib(6144)));

    let rolled_back = snapshot.replace(&generation(1), &generation(2));
    files.replace(&path, &rolled_back).unwrap();
    files.apply(Balloon(3500));
    assert_eq!(edit(&files).to, Amount::Memory(Mib(4096)));
}

#[test]
fn a_repair_of_shares_during_a_pending_undo_ends_also_after_a_kill_and_in_a_stopped_vm() {
    use Event::{PowerCycle, Prepare, UndoPrepare};
    // A VM keeps its pending values while it is off after a reset of the node.
    for runs in [true, false] {
        for writes in 0..10 {
            let files = Files::after(PLAIN, &[Prepare, PowerCycle, UndoPrepare]);
            files.edit(|lines| lines.set_now("shares", None));
            files.writes_left.set(writes);
            files.guest().repair(&files, runs, false).ok();
            files.writes_left.set(usize::MAX);
            for _ in 0..2 {
                files.guest().repair(&files, runs, false).unwrap();
            }
            let guest = files.guest();
            let left = guest.next_start(&files, false).unwrap().repairs;
            assert_eq!(left, [], "runs: {runs}, killed after {writes} writes");
            let shares = (guest.config.shares, guest.config.next().shares);
            assert_eq!(shares, (Some(0), None), "{runs} {writes}");
        }
    }
}

#[test]
fn the_undo_brings_back_the_last_size_that_the_guest_had() {
    use Event::{PowerCycle, Rightsize, UndoRightsize};
    let memory = |events: &[Event]| Files::after(PLAIN, events).as_configured().memory;
    let (first, second) = (Rightsize(SMALLER), Rightsize(LARGER));
    assert_eq!(memory(&[first, second, UndoRightsize]), Mib(4096));
    assert_eq!(
        memory(&[first, PowerCycle, second, UndoRightsize]),
        Mib(2048)
    );
}

#[test]
fn a_record_of_0_2_0_is_extended_and_stays_readable_for_that_release() {
    let files = Files::with("balloon: 4096\ncores: 2\nmemory: 6144\nostype: l26\nshares: 0\n");
    let record = r#"{"uuid":null,"uid":null,"deflate_on_oom":false,"format":1,"options":{
        "balloon":{"before":null,"staged":["4096"]},"memory":{"before":"4096","staged":["6144"]},
        "shares":{"before":null,"staged":["0"]}}}"#;
    let path = super::super::record::path(vm());
    files.replace(&path, record).unwrap();
    files.resize(SMALLER).unwrap();
    let stored = files.read(&path).unwrap().unwrap();
    let stored: serde_json::Value = serde_json::from_str(&stored).unwrap();
    let memory = serde_json::json!({"before": "2048", "staged": ["3072", "6144"]});
    assert_eq!(
        (&stored["format"], &stored["options"]["memory"]),
        (&1.into(), &memory)
    );
    files.apply(Event::UndoPrepare);
    files.power_cycle();
    assert_eq!(files.guest().text, PLAIN.replace("4096", "2048"));
}

#[test]
fn a_change_that_0_3_0_left_planned_applies_once_the_guest_has_its_values() {
    let (done, files) = (Files::with(PLAIN), Files::with(PLAIN));
    done.resize(SMALLER).unwrap();
    let path = super::super::record::path(vm());
    let after: serde_json::Value =
        serde_json::from_str(&done.read(&path).unwrap().unwrap()).unwrap();
    // That release nested a whole record, and marked the command with an empty `resized`.
    let values = &after["resized"]["memory"]["after"]["actual"];
    let killed = serde_json::json!({
        "uuid": null, "uid": null, "options": {}, "deflate_on_oom": false, "format": 1,
        "written": after["written"], "resized": {}, "planned": [values, after],
    });
    files.replace(&path, &killed.to_string()).unwrap();
    assert_eq!(files.rightsized(), None);
    files.qm_set(&[("memory", "2048".to_owned())]);
    assert_eq!(files.rightsized(), done.rightsized());
    files.apply(Event::UndoRightsize);
    assert_eq!(files.guest().text, PLAIN);
}
