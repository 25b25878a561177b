//! The fuzz targets: every reader of bytes that another program, another node or a person wrote. Each reader takes any
//! bytes, and answers or refuses; it never panics and never fills the memory.

#[path = "api.rs"]
mod api;
#[path = "node_readers.rs"]
mod node_readers;

use std::hint::black_box;
use std::path::{Path, PathBuf};
use std::time::Duration;

use vm_autoscale_backtest::trace::{self, Trace};
use vm_autoscale_cluster::{
    AgentReport, FilesError, HaStatus, Member, Round, SharedFiles, VmFacts, pause,
    read_user_settings,
};
use vm_autoscale_config as config;
use vm_autoscale_decide::{Learned, VmLearned};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    ConfiguredOptions, Cores, Event, EventKind, LearnedState, Mib, Moment, NodeName, Resource,
    VmId, VmPresence,
};
use vm_autoscale_notify as notify;
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::dialog;
use vm_autoscale_record::{State, events};

use vm_autoscale_import as import;

/// A reader under test, by the name of its folder in `tests/data/fuzz`.
type Target = (&'static str, fn(&[u8]));

/// All targets.
pub(crate) const TARGETS: &[Target] = &[
    ("api", api::ask),
    ("config", read_config),
    ("import", import_config),
    ("vm-config", node_readers::read_vm_config),
    ("pve-lists", node_readers::read_lists),
    ("shared-files", read_shared),
    ("pvesh", node_readers::read_pvesh),
    ("pvedaemon", node_readers::ask_pvedaemon),
    ("kernel", node_readers::read_kernel),
    ("qmp", node_readers::talk_qmp),
    ("state", read_state),
    ("history", read_history),
    ("spool", read_spool),
    ("policy", read_policy_answer),
    ("learned", read_learned),
    ("trace", read_trace),
];

/// The admin's file, alone and over the cluster's file.
fn read_config(data: &[u8]) {
    let path = Path::new("config.yaml");
    let (cluster, own) = split(data);
    let _ = black_box(config::read::<notify::Settings>(data, path));
    let _ = black_box(config::read_over::<notify::Settings>(
        own,
        path,
        Some((Path::new("cluster.yaml"), &String::from_utf8_lossy(cluster))),
    ));
}

/// A file of the predecessor. The importer's output must load.
fn import_config(data: &[u8]) {
    let options = import::Options {
        hosts: Vec::new(),
        containers: None,
        node: Some("pve1".to_owned()),
        secrets: PathBuf::from("/etc/vm-autoscale"),
    };
    if let Ok(done) = import::import(data, Path::new("old.yaml"), &options) {
        let made = config::read::<notify::Settings>(done.text.as_bytes(), Path::new("new.yaml"));
        assert!(made.is_ok(), "{}\n{}", made.unwrap_err(), done.text);
    }
}

/// Files of other agents in `/etc/pve`: facts, reports, pause, orders, settings of users; and the state of HA.
fn read_shared(data: &[u8]) {
    let files = Same(String::from_utf8_lossy(data).into_owned());
    let vm = VmId::try_from(101).expect("101 is a VMID");
    if let Ok(Some(facts)) = VmFacts::read(&files, vm) {
        let config = VmConfig::parse("cores: 4\nmemory: 4096\n");
        black_box((facts.matches_config(&config), facts.learned().map(VmLearned::unpacked)));
    }
    let _ = black_box(AgentReport::read_all(&files));
    let _ = black_box(HaStatus::read(&files));
    let _ = black_box(pause::for_cluster(&files));
    let _ = black_box(read_user_settings(&files, |_| true));
    // A round reads the other shared files: orders to release VMs, and the mark of the daily work.
    let node: NodeName = "pve1".parse().expect("a name");
    let seen = VmPresence {
        owner: node.clone(),
        uuid: None,
        free: true,
        settings: Some(ConfiguredOptions::default()),
    };
    let now = Moment::from_millis(1_800_000_000_000);
    let round = Round {
        now,
        at: Duration::ZERO,
        quorate: true,
        vms: [(vm, seen)].into(),
        notes: Vec::new(),
        report: AgentReport::new("0.1.0", now, String::new(), None),
    };
    let _ = black_box(Member::new(node).round(&files, round));
}

/// The state file, which commands read.
fn read_state(data: &[u8]) {
    let root = Root::new();
    root.put(&root.layout.state_file(), data);
    let _ = black_box(State::read(&root.layout.state_file()));
}

/// The history of events.
fn read_history(data: &[u8]) {
    let root = Root::new();
    root.put(&root.layout.data_dir().join("history.jsonl"), data);
    let directory = root.layout.data_dir();
    let _ = black_box(events::resume(&directory));
    let _ = black_box(events::since(&directory, None));
    let search = events::Search { last: 10, ..Default::default() };
    let _ = black_box(events::latest(&directory, &search, |_| true));
}

/// The notifications that an earlier process has not sent.
fn read_spool(data: &[u8]) {
    let root = Root::new();
    let spool = root.layout.data_dir();
    root.put(&spool.join("hook.jsonl"), data);
    let mut settings = notify::Settings::default();
    let kind =
        notify::Kind::Command(notify::Command { program: "/bin/true".into(), args: Vec::new() });
    settings.channels.insert("hook".to_owned(), notify::ChannelSettings::new(kind));
    // The runtime never runs, so nothing is sent.
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let runtime = runtime.expect("a runtime");
    let _entered = runtime.enter();
    let node = notify::NodeContext::new("pve1".parse().expect("a name"), root.layout.root());
    let notifier = notify::Notifier::start(&settings, &spool, node);
    let why = "line 3: unknown key".to_owned();
    notifier.notify(&Event {
        at: Moment::from_millis(1_800_000_000_000),
        node: "pve1".parse().expect("a name"),
        vm: None,
        kind: EventKind::ConfigRejected { why },
    });
}

/// The answer of a policy program. An accepted size is at most 100 times the maximum.
fn read_policy_answer(data: &[u8]) {
    for resource in Resource::ALL {
        if let Ok(size) = dialog::requested_size(data, 1, resource.amount(8192.0)) {
            assert!((0.0..=819_200.0).contains(&size.value()), "{size}");
        }
    }
}

/// The learned state of a VM from an agent of any version. A state that parses can be stored again.
fn read_learned(data: &[u8]) {
    if let Ok(state) = serde_json::from_slice::<LearnedState>(data)
        && let Some(learned) = VmLearned::unpacked(state)
    {
        black_box(learned.packed());
    }
    // `memory.json`.
    if let Ok(mut learned) = serde_json::from_slice::<Learned>(data) {
        learned.postpone(Duration::from_secs(3600));
        black_box(learned.without_peaks().count());
    }
    // The part of a line of `memory.log` that belongs to a VM.
    if let Ok(later) = serde_json::from_slice::<VmLearned>(data) {
        let vm = VmId::try_from(101).expect("101 is a VMID");
        Learned::default().resume(vm, later);
    }
}

/// A recorded load for `backtest`: without options, with those that an export needs, and with numbered columns. An accepted
/// trace is in time order and within the limits.
fn read_trace(data: &[u8]) {
    let export = trace::Options {
        max_cores: Some(Cores::whole(4)),
        max_memory: Some(Mib::gib(8)),
        cpu_unit: trace::Unit::named(Resource::Cpu, "percent"),
        memory_unit: trace::Unit::named(Resource::Memory, "KiB"),
        time_zone: jiff::tz::TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").ok(),
        ..Default::default()
    };
    let numbered = trace::Options {
        time_column: Some("1".to_owned()),
        cpu_column: Some("2".to_owned()),
        time_unit: Some(trace::TimeUnit::Spreadsheet),
        ..export.clone()
    };
    for options in [trace::Options::default(), export, numbered] {
        let Ok((trace, _)) = Trace::read("trace", data, &options) else {
            continue;
        };
        for demand in trace.memory.iter().chain([&trace.cpu]) {
            let mut end = 0;
            for piece in demand.pieces() {
                assert!(end <= piece.start && piece.start < piece.end, "{piece:?}");
                assert!((0.0..5e6).contains(&piece.value), "{piece:?}");
                end = piece.end;
            }
            assert!((1..=1100 * 86_400_000).contains(&end), "{end}");
        }
    }
}

/// Two inputs in one: the first byte says where the second begins.
fn split(data: &[u8]) -> (&[u8], &[u8]) {
    let Some((at, rest)) = data.split_first() else {
        return (data, data);
    };
    rest.split_at(usize::from(*at).min(rest.len()))
}

/// A root in memory with a node's files.
struct Root {
    layout: Layout,
    _dir: tempfile::TempDir,
}

impl Root {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        Self { layout: Layout::new(dir.path()), _dir: dir }
    }

    fn put(&self, path: &Path, data: &[u8]) {
        std::fs::create_dir_all(path.parent().expect("a file has a directory"))
            .and_then(|()| std::fs::write(path, data))
            .expect("a new directory takes files");
    }
}

/// `/etc/pve` where every file has the same text.
struct Same(String);

impl SharedFiles for Same {
    fn read(&self, _: &str) -> Result<Option<String>, FilesError> {
        Ok(Some(self.0.clone()))
    }
    fn read_settled(&self, path: &str) -> Result<Option<String>, FilesError> {
        self.read(path)
    }
    fn list(&self, _: &str) -> Result<Vec<String>, FilesError> {
        Ok(vec!["pve1.json".to_owned(), "101.json".to_owned()])
    }
    fn replace(&self, _: &str, _: &str) -> Result<(), FilesError> {
        Err(FilesError::NoQuorum)
    }
    fn remove(&self, _: &str) -> Result<bool, FilesError> {
        Err(FilesError::NoQuorum)
    }
    fn make_dir(&self, _: &str) -> Result<bool, FilesError> {
        Err(FilesError::NoQuorum)
    }
    fn remove_dir(&self, _: &str) -> Result<bool, FilesError> {
        Err(FilesError::NoQuorum)
    }
    fn ask_to_expire(&self, _: &str) {}
    fn quorate(&self) -> Result<bool, FilesError> {
        Ok(false)
    }
}
