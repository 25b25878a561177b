//! The commands on files in memory. No step runs, unless a test makes it.

#[path = "../../../tests/models/files_in_memory.rs"]
mod files;

mod conversion;
mod dimms;
mod floors;
mod orders;
mod proxmox;
mod sequences;
mod starts;
mod states;

use std::collections::BTreeMap;

use files::Files;
use vm_autoscale_cluster::{OwnedConfig, authorize, config_path, record_intent};
use vm_autoscale_model::{
    Actor, AdminLimits, Amount, LimitValue, MemoryAccount, MemoryMethod, NodeName, RequestedLimits,
    Resource, Settings, Size, SizesSet, Stored, VmId,
};
use vm_autoscale_observe::VmReadings;
use vm_autoscale_options::config_file::ConfigLines;
use vm_autoscale_options::{StartNode, StartNodes};
use vm_autoscale_preparation::{Record, Resize};
use vm_autoscale_pve::Datacenter;
use vm_autoscale_pve::qmp::{Answers, Balloon, GuestStats, MemorySize};

use super::*;

const PLAIN: &str = "cores: 2\nmemory: 8192\nostype: l26\ntags: autoscale\n";
/// A VM of 2 GiB, which can get 12 GiB while it runs.
const CEILING: &str = "balloon: 2048\ncores: 2\nmemory: 12288\nostype: l26\nshares: 0\n";

const RECORD: &str = "vm-autoscale/prepared/101.json";

fn places() -> StartNodes {
    let here = StartNode { cpus: Some(16), limits: Default::default() };
    StartNodes {
        virtio_mem: Default::default(),
        cpus_elsewhere: Default::default(),
        ceiling: None,
        here,
        others: Vec::new(),
        memory: Some(Mib::gib(64)),
    }
}

fn node() -> NodeName {
    "pve1".parse().unwrap()
}

fn vm() -> VmId {
    "101".parse().unwrap()
}

/// A node with one running VM, whose monitor does not answer.
struct Node {
    files: Files,
    readings: CommandReadings,
    settings: Settings,
    places: StartNodes,
}

impl Node {
    fn with(config: &str) -> Self {
        let files = Files::default();
        files.put(&config_path(&node(), vm()), Some(config));
        let running = VmReadings {
            at: Default::default(),
            answers: Some(Err("timed out".to_owned())),
            vcpus: None,
            deflates_on_oom: false,
            may_be_booting: false,
            offline: None,
        };
        let readings = CommandReadings { vm: Some(Ok(running)), ..CommandReadings::default() };
        Self { files, readings, settings: Settings::default(), places: places() }
    }

    /// A VM with `config` whose balloon the agent has set to 2 GiB.
    fn reduced(config: &str) -> Self {
        let this = Self::with(config);
        let options = [("shares", "0".to_owned()), ("balloon", "2048".to_owned())];
        let now = this.guest().at;
        authorize(&this.files, &node(), vm(), now).unwrap();
        record_intent(&this.files, &node(), vm(), &options, now).unwrap();
        for (name, value) in options {
            this.set(name, &value);
        }
        this
    }

    /// The same node with this much `free` memory, in MiB, and at least 2 GiB unoccupied.
    /// The account has the VM with the size in its file.
    fn free(mut self, free: f64) -> Self {
        self.readings.memory = Some(Ok(MemoryAccount {
            free: Size(free),
            unoccupied: Size(free.max(2048.0)),
            capacity: Mib::gib(64).into(),
            vms: [(vm(), self.guest().config.memory_given())].into(),
            ..MemoryAccount::default()
        }));
        self
    }

    /// The same node with a monitor that answers: the VM has 2 GiB of its `memory`.
    fn answering(mut self, memory: Mib) -> Self {
        let running = self.readings.vm.as_mut().unwrap().as_mut().unwrap();
        running.answers = Some(Ok(Answers {
            balloon: Ok(Some(Balloon { actual: Mib(2048), max_mem: Some(memory) })),
            guest_stats: Ok(Some(GuestStats {
                last_update: Some(running.at),
                total: Some(Mib(2048)),
                available: Some(Mib(1024)),
                ..GuestStats::default()
            })),
            memory: Ok(MemorySize { virtio_mem: None, base: memory, plugged: Mib::ZERO }),
            cut_off: None,
            repeats_sizes: false,
            ..Answers::timed_out()
        }));
        self
    }

    fn account(&mut self) -> &mut MemoryAccount {
        self.readings.memory.as_mut().unwrap().as_mut().unwrap()
    }

    fn set(&self, name: &str, value: &str) {
        let mut lines = ConfigLines::new(&self.guest().text);
        lines.set_now(name, Some(value));
        self.files.put(&config_path(&node(), vm()), Some(&lines.text()));
    }

    fn guest(&self) -> OwnedConfig {
        OwnedConfig::read(&self.files, &node(), vm()).unwrap()
    }

    /// The next plan of `command`. Planning must write nothing.
    fn plan(&self, command: &mut impl GuestCommand) -> Result<Plan, Refusal> {
        let version = self.files.version.get();
        let plan = command.plan(&Inputs {
            files: &self.files,
            guest: &self.guest(),
            settings: &self.settings,
            datacenter: Ok(Datacenter::default()),
            places: Ok(self.places.clone()),
            readings: &self.readings,
        });
        assert_eq!(self.files.version.get(), version);
        plan
    }

    /// The memory that the first plan of a release commits.
    fn release(&self, force: bool) -> Result<Option<Mib>, Refusal> {
        let plan = self.plan(&mut Release::new(vm(), Actor::Root, force));
        plan.map(|plan| plan.commits)
    }

    /// Runs `order`, and makes the steps that set memory. Returns the answer, and the memory that was committed.
    fn rightsize(&self, order: Resize, is_preview: bool) -> (SizesSet, Option<Mib>) {
        let before = self.files.version.get();
        let (command, commits) = self.run(Rightsize::new(vm(), [order], is_preview));
        assert!(!is_preview || self.files.version.get() == before);
        (command.set, commits)
    }
}

fn prepare_for_12_gib() -> Prepare {
    let memory = Some(RequestedLimits { min: None, max: Some(LimitValue::Size(Mib(12288))) });
    let order = PrepareOrder {
        is_root: true,
        vm: vm(),
        deflate_on_oom: false,
        only_needed: false,
        limits: AdminLimits { memory, ..AdminLimits::default() },
    };
    Prepare::new(order, false)
}

fn to_gib(size: u64) -> Resize {
    Resize::To(Amount::Memory(Mib::gib(size)))
}

#[test]
fn a_release_gives_only_the_memory_that_the_account_has() {
    let (reduced, all) = (|| Node::reduced(PLAIN), Ok(Some(Mib(8192))));
    let needs_account = Err(Refusal::Needs(Needed::Memory));
    assert_eq!(reduced().release(false), needs_account);
    assert_eq!(reduced().free(6144.0).release(false), all);
    let lacks = Err(Refusal::Waits(MemoryWait::NodeLacks(Mib(2844))));
    assert_eq!(reduced().free(3300.0).release(false), lacks);
    assert_eq!(reduced().release(true), all);

    let mut unknown = reduced();
    unknown.readings.memory = Some(Err("no meminfo".to_owned()));
    let refusal = unknown.release(false);
    assert!(matches!(&refusal, Err(Refusal::Failed(why)) if why.contains("no meminfo")));
}

#[test]
fn only_an_admins_release_gets_the_memory_of_a_vm_that_has_just_stopped() {
    let mut node = Node::reduced(PLAIN).free(6144.0);
    node.account().just_stopped = Mib(4096);
    assert_eq!(node.release(false), Ok(Some(Mib(8192))));
    let mut retry = Release::new(vm(), Actor::Root, false);
    retry.is_retry = true;
    assert_eq!(node.plan(&mut retry).err(), Some(Refusal::Waits(MemoryWait::NodeLacks(Mib(4096)))));
}

#[test]
fn a_release_counts_a_balloon_with_its_target_and_stops_it_at_the_configured_size() {
    // The guest has 2 GiB, on the way from its ceiling to the agent's target.
    let node = |free, target| {
        let config = CEILING.replace("2048", "1536");
        let mut node = Node::with(&config).free(free).answering(Mib(12288));
        node.account().shrinking.insert(vm(), Mib(target));
        node
    };
    let targets = |node: Node| {
        let mut release = Release::new(vm(), Actor::Root, false);
        let steps = (0..3).flat_map(|_| node.plan(&mut release).unwrap().steps);
        Vec::from_iter(steps.filter_map(|step| match step {
            Step::LowerBalloon(size) | Step::RaiseBalloon(size) => Some(size),
            _ => None,
        }))
    };
    assert_eq!(targets(node(0.0, 1024)), [Mib(1536); 2]);
    assert_eq!(targets(node(-100.0, 1536)), [Mib(1536)]);
    assert_eq!(
        node(-100.0, 1024).release(false),
        Err(Refusal::Waits(MemoryWait::NodeLacks(Mib(100))))
    );
}

#[test]
fn a_release_asks_only_for_memory_on_which_the_vm_can_rely() {
    // Only the monitor knows whether a VM with an unchanged file is reduced.
    let refusal = Node::with(PLAIN).release(false);
    assert!(matches!(&refusal, Err(Refusal::Failed(why)) if why.contains("--force")));
    assert_eq!(Node::with(PLAIN).release(true), Ok(None));
    assert_eq!(Node::with(&format!("balloon: 0\n{PLAIN}")).release(false), Ok(None));
    let auto_ballooned = Node::reduced(&format!("balloon: 3072\n{PLAIN}")).free(1024.0);
    assert_eq!(auto_ballooned.release(false), Ok(Some(Mib(3072))));

    let with_dimms = Node::reduced(PLAIN);
    let options = [("memory", "10240".to_owned())];
    let now = with_dimms.guest().at;
    record_intent(&with_dimms.files, &node(), vm(), &options, now).unwrap();
    with_dimms.set("memory", "10240");
    assert_eq!(with_dimms.guest().configured.memory, Mib(8192));
    assert_eq!(with_dimms.release(true), Ok(Some(Mib(10240))));
}

#[test]
fn a_release_waits_for_a_lock_and_for_the_quorum() {
    let mut node = Node::with(&format!("lock: backup\n{PLAIN}"));
    let waits_for = |node: &Node, word| {
        let refusal = node.release(false);
        matches!(refusal, Err(Refusal::Failed(why)) if why.contains(word))
    };
    assert!(waits_for(&node, "backup"));
    node.files.lacks_quorum = true;
    assert!(waits_for(&node, "quorum"));
}

#[test]
fn a_release_restores_the_sizes_before_it_removes_its_tag_and_leaves_other_tags_as_written() {
    let commands = |tags: &str| {
        let node = Node::reduced(&PLAIN.replace("autoscale", tags));
        let (mut release, mut lines) = (Release::new(vm(), Actor::Root, true), Vec::new());
        loop {
            let plan = node.plan(&mut release).unwrap();
            let commands = plan.steps.iter().flat_map(|step| match step {
                Step::Restore(commands) => commands.clone(),
                Step::RemoveTags(command) => vec![command.clone()],
                _ => Vec::new(),
            });
            lines.extend(commands.map(|command| command.command(Default::default(), vm())));
            if plan.is_last {
                assert!(matches!(plan.steps.last(), Some(Step::Forget(_))));
                assert_eq!(
                    lines[..2],
                    ["qm set 101 --delete shares", "qm set 101 --delete balloon"]
                );
                return lines.split_off(2).join("\n");
            }
        }
    };
    assert_eq!(commands("Prod;AutoScale;Ubuntu-24.04"), "qm set 101 --tags 'Prod;Ubuntu-24.04'");
    assert_eq!(commands("zeta;autoscale;Alpha"), "qm set 101 --tags 'zeta;Alpha'");
    assert_eq!(commands("autoscale"), "qm set 101 --delete tags");
    assert_eq!(commands("Prod;autoscale-node"), "");
}

#[test]
fn rightsize_raises_a_running_vm_only_into_free_memory_and_its_preview_agrees() {
    for is_preview in [true, false] {
        let full = Node::with(CEILING).free(1024.0);
        let (set, commits) = full.rightsize(to_gib(10), is_preview);
        assert_eq!(set.left_out[0].why, "the node lacks 7 GiB for 10 GiB");
        assert_eq!((set.memory, commits), (None, None));
        assert_eq!(full.guest().text, CEILING);

        let free = Node::with(CEILING).free(8192.0);
        let (set, commits) = free.rightsize(to_gib(10), is_preview);
        assert!(set.memory.is_some_and(|change| !change.pending), "{set:?}");
        assert_eq!(commits, (!is_preview).then_some(Mib::gib(10)));
    }
}

#[test]
fn rightsize_leaves_the_memory_of_a_vm_that_has_just_stopped() {
    let mut node = Node::with(CEILING).free(8192.0);
    node.account().just_stopped = Mib(4096);
    let (set, commits) = node.rightsize(to_gib(10), false);
    let why = "the node lacks 4 GiB for 10 GiB if a VM that has just stopped starts again";
    assert!(set.left_out[0].why.starts_with(why), "{set:?}");
    assert_eq!((set.memory, commits), (None, None));

    // Waiting does not help a size that lacks more than that VM's memory.
    let mut node = Node::with(CEILING).free(7168.0);
    node.account().just_stopped = Mib(4096);
    let (set, _) = node.rightsize(to_gib(10), false);
    assert_eq!(set.left_out[0].why, "the node lacks 5 GiB for 10 GiB");
}

#[test]
fn a_smaller_size_needs_no_account() {
    let (set, commits) = Node::with(PLAIN).rightsize(to_gib(4), false);
    assert!(set.done && commits.is_none(), "{set:?}");
}

#[test]
fn an_undo_for_which_the_node_lacks_memory_waits_for_the_power_cycle() {
    for (free, is_pending) in [(4096.0, false), (4000.0, true)] {
        let node = Node::with(&CEILING.replace("2048", "8192"));
        node.rightsize(to_gib(4), false);
        // The power cycle.
        node.set("balloon", "4096");
        let node = node.free(free);
        let (set, commits) = node.rightsize(Resize::Undo(Resource::Memory), false);
        assert_eq!(set.memory.map(|change| change.pending), Some(is_pending));
        assert_eq!(commits.is_none(), is_pending);
    }
}

#[test]
fn prepare_writes_what_its_preview_shows() {
    let node = Node::with_range(&format!("balloon: 0\nhotplug: cpu\n{PLAIN}"));
    let order = PrepareOrder { only_needed: false, ..PrepareOrder::for_limits(vm()) };
    let mut preview = Prepare::new(order, true);
    let plan = node.plan(&mut preview).unwrap();
    assert!(plan.is_last && plan.steps.is_empty() && preview.prepared.has_changes());

    node.run(Prepare::new(order, false));
    let lines = node.guest().lines;
    assert_eq!(preview.prepared.set.len(), 2);
    for setting in preview.prepared.set {
        let (option, value) = setting.target();
        assert_eq!(lines.at_next_start(option), value);
    }
    let slots = node.guest().config.next().vcpu_slots;
    assert_eq!(slots.map(|slots| slots.count()), preview.prepared.vcpu_slots);
}

#[test]
fn prepare_sets_nothing_if_an_admin_changes_the_cores_meanwhile() {
    let node = Node::with(PLAIN).free(0.0);
    let (planned, mut command) = (node.guest(), prepare_for_12_gib());
    node.plan(&mut command).unwrap();
    let Step::Edit(edit) = node.plan(&mut command).unwrap().steps.remove(0) else {
        panic!("the plan edits the file first")
    };
    node.set("cores", "4");
    let edited = node.guest();
    let refusal = edit.apply(&node.files, &planned, &edited, true).unwrap_err();
    assert!(refusal.to_string().contains("run the command again"));
    assert_eq!((node.guest().text, node.record()), (edited.text, None));
}
