//! Stores the learned values under var/lib/vm-autoscale, so that they survive a restart.
//!
//! `memory.json` has all values. It is written every four hours and when the agent stops. In between, the values without
//! the state of the policies, which is most of them, are appended to `memory.log`, one line per VM: at once after a change,
//! so that no cooldown is lost in a crash, and every 15 minutes. After a crash, a policy observes a VM anew before it
//! shrinks it, and learns daily peaks again.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::figures::FailureLog;
use vm_autoscale_decide::{Learned, VmLearned};
use vm_autoscale_host::file::read_lines;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{self as host, LoadResult, OnDamage, Writer};
use vm_autoscale_model::{Boundary, Format, Moment, Stored, VmId};
use vm_autoscale_record::HourlyWarnings;

/// The interval at which all values are written. After three weeks they take 13 KB per VM.
const ALL_EVERY: Duration = Duration::from_secs(4 * 3600);
/// The interval at which the values of all VMs without the state of their policies are appended.
const APPEND_ALL_EVERY: Duration = Duration::from_secs(15 * 60);
/// The shortest interval at which modified values are appended.
const CHANGES_EVERY: Duration = Duration::from_secs(5);
/// The time limit for the disk when the agent stops.
const WRITE_WITHIN: Duration = Duration::from_secs(3);

/// Writes the learned values to disk.
#[derive(Debug)]
pub(super) struct Store {
    /// `None` if the store changes no file.
    writer: Option<Writer<SaveTask>>,
    /// VMs whose last change is not yet on disk.
    changed: BTreeSet<VmId>,
    all_written: Instant,
    /// The time of the last decision in the full file. Lines of the log with an earlier time are not read.
    all_decided: Moment,
    /// The time at which the values of all VMs were last marked as modified.
    all_appended: Instant,
    changes_written: Option<Instant>,
    /// VMs that did not exist at the time `all_appended`.
    absent: BTreeSet<VmId>,
}

#[derive(Debug)]
enum SaveTask {
    All(Box<Learned>),
    Changes(Vec<Line>),
}

/// A line of `memory.log`.
#[derive(Debug, Serialize, Deserialize)]
struct Line {
    at: Moment,
    vm: VmId,
    /// `None` if the values were deleted.
    learned: Option<VmLearned>,
}

impl Stored for Line {
    const FORMAT: Format = Format::LearnedLine;
}

impl Line {
    fn for_vm(learned: &Learned, vm: VmId) -> Self {
        Self {
            at: learned.decided(),
            vm,
            learned: learned.vm_state(vm).map(VmLearned::without_policies),
        }
    }
}

/// The files of the learned values.
#[derive(Debug, Clone)]
struct Files {
    all: PathBuf,
    changes: PathBuf,
}

impl Store {
    /// Loads the stored values. An unusable file is renamed and logged, and the agent starts without learned values. If
    /// `writes` is false, or a file has an unknown format, the store changes no file.
    pub(super) fn open(layout: &Layout, writes: bool, failures: &FailureLog) -> (Self, Learned) {
        let files = Files {
            all: layout.data_dir().join("memory.json"),
            changes: layout.data_dir().join("memory.log"),
        };
        let writes = files.have_known_formats() && writes;
        let learned = files.read_all(OnDamage::for_writer(writes));
        let store = Self {
            writer: writes.then(|| files.writer(failures.clone())),
            changed: BTreeSet::new(),
            all_written: Instant::now(),
            all_decided: learned.decided(),
            all_appended: Instant::now(),
            changes_written: None,
            absent: BTreeSet::new(),
        };
        (store, learned)
    }

    /// Marks the learned values of `vm` as modified by a change of the agent or of a person.
    pub(super) fn note_change(&mut self, vm: VmId) {
        self.changed.insert(vm);
    }

    /// Deletes the learned values of `vm`, also on disk.
    pub(super) fn delete_learned(&mut self, learned: &mut Learned, vm: VmId) {
        learned.retain(|other| other != vm);
        self.changed.insert(vm);
    }

    /// Writes the values that are due. `exists` returns whether a VM exists in the cluster. The values of a VM that was
    /// missing for 15 minutes are deleted.
    pub(super) fn write_due(&mut self, learned: &mut Learned, exists: impl Fn(VmId) -> bool) {
        // The queue is full while the disk is slow. The values then stay due for a later call.
        let Some(place) = self.writer.as_ref().and_then(Writer::reserve) else {
            return;
        };
        if self.all_appended.elapsed() >= APPEND_ALL_EVERY {
            // The log also gets a line for each VM that is deleted here.
            self.changed.extend(learned.vms());
            let absent = learned.vms().filter(|vm| !exists(*vm)).collect();
            let before = std::mem::replace(&mut self.absent, absent);
            learned.retain(|vm| !(before.contains(&vm) && self.absent.contains(&vm)));
            self.all_appended = Instant::now();
        }
        // A restart ignores log lines older than the full file, so a clock that was set back needs a new full file.
        let clock_was_set_back = learned.decided() < self.all_decided;
        if self.all_written.elapsed() >= ALL_EVERY || clock_was_set_back {
            self.all_written = Instant::now();
            self.all_decided = learned.decided();
            self.changed.clear();
            return place.send(SaveTask::All(Box::new(learned.clone())));
        }
        let is_due = self.changes_written.is_none_or(|at| at.elapsed() >= CHANGES_EVERY);
        if !self.changed.is_empty() && is_due {
            self.changes_written = Some(Instant::now());
            let changed = std::mem::take(&mut self.changed).into_iter();
            let lines = changed.map(|vm| Line::for_vm(learned, vm));
            place.send(SaveTask::Changes(lines.collect()));
        }
    }

    /// Writes all values, with a time limit, and stops the writer.
    pub(super) async fn close(&mut self, learned: &Learned) {
        let Some(writer) = self.writer.take() else {
            return;
        };
        let all = SaveTask::All(Box::new(learned.clone()));
        if writer.close(Some(all), WRITE_WITHIN).await.is_err() {
            tracing::warn!(
                "the disk does not respond: the learned values of the last minutes are lost"
            );
        }
    }
}

impl Files {
    /// A writer for which one task can wait.
    fn writer(self, failures: FailureLog) -> Writer<SaveTask> {
        let mut warnings = HourlyWarnings::default();
        Writer::start(1, move |task| {
            let written = match task {
                SaveTask::All(learned) => self.replace_all(&learned),
                SaveTask::Changes(lines) => self.add(&lines),
            };
            if let Err(e) = written {
                let path = self.all.display();
                failures.count(Boundary::Disk, &format!("{path}: {e}"));
                warnings.warn(&format!(
                    "cannot write {path}: {e}; cooldowns and learned values are lost at a restart"
                ));
            }
        })
    }

    /// Logs each file that has an unknown format.
    fn have_known_formats(&self) -> bool {
        let mut are_known = true;
        for (path, format) in [(&self.all, Format::Learned), (&self.changes, Format::LearnedLine)] {
            if let Err(unknown) = host::check_format(path, format) {
                tracing::warn!(
                    "a restart loses cooldowns and learned values, because {} cannot be used: {unknown}",
                    path.display()
                );
                are_known = false;
            }
        }
        are_known
    }

    fn read_all(&self, on_damage: OnDamage) -> Learned {
        let path = &self.all;
        let mut learned = match host::load(path, on_damage) {
            Ok(LoadResult::Value(learned)) => learned,
            Ok(LoadResult::Missing) => Learned::default(),
            Ok(LoadResult::SetAside(aside, why)) => {
                tracing::warn!(
                    "{} cannot be used ({why}): it was renamed to {}, and the agent starts without learned values",
                    path.display(),
                    aside.display()
                );
                Learned::default()
            }
            Err(e) => {
                tracing::warn!(
                    "{} cannot be read ({e}): the agent starts without learned values",
                    path.display()
                );
                Learned::default()
            }
        };

        // Replay the changes that were logged since the full file was written.
        // An incomplete line, written during a crash, is skipped. If the file is missing, there is nothing to add.
        let since = learned.decided();
        let _ = read_lines(&self.changes, |line| {
            if let Ok(line) = Line::decode(line)
                && line.at >= since
            {
                match line.learned {
                    Some(later) => learned.resume(line.vm, later),
                    None => learned.retain(|vm| vm != line.vm),
                }
            }
            ControlFlow::Continue(())
        });
        learned
    }

    fn replace_all(&self, learned: &Learned) -> io::Result<()> {
        host::save(&self.all, learned)?;
        match fs::remove_file(&self.changes) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
            _ => Ok(()),
        }
    }

    fn add(&self, lines: &[Line]) -> io::Result<()> {
        let mut bytes = Vec::new();
        for line in lines {
            // The line break comes first, so that an earlier incomplete line does not damage this one.
            bytes.push(b'\n');
            bytes.extend(line.encode()?.into_bytes());
        }
        if let Some(folder) = self.changes.parent() {
            fs::create_dir_all(folder)?;
        }
        let mut file =
            OpenOptions::new().create(true).append(true).mode(0o640).open(&self.changes)?;
        file.write_all(&bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_decide as decide;
    use vm_autoscale_fixture::{
        self as fixture, cpu_usage, later, memory_need, node, with_methods,
    };
    use vm_autoscale_model::{Resource, Settings, Size};

    fn open(layout: &Layout, writes: bool) -> (Store, Learned) {
        Store::open(layout, writes, &FailureLog::default())
    }

    fn vm(number: u32) -> VmId {
        number.try_into().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_crash_costs_no_cooldown_and_a_torn_line_only_itself() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        let (mut store, mut learned) = open(&layout, true);
        for number in [101, 102] {
            learned.resume(vm(number), VmLearned::default());
            store.note_change(vm(number));
        }
        store.write_due(&mut learned, |_| true);
        let log = layout.data_dir().join("memory.log");
        while fs::read_to_string(&log).map_or(0, |text| text.lines().count()) < 3 {
            tokio::task::yield_now().await;
        }
        // The process is killed while it writes the last line.
        let text = fs::read_to_string(&log).unwrap();
        fs::write(&log, &text[..text.len() - 5]).unwrap();
        let (mut again, found) = open(&layout, true);
        assert_eq!(found.vms().collect::<Vec<_>>(), [vm(101)]);
        again.close(&learned).await;
        assert!(!log.exists(), "all of it is in the other file");
        let (_, found) = open(&layout, false);
        assert_eq!(found, learned);
    }

    #[tokio::test(start_paused = true)]
    async fn the_learned_state_of_a_vm_that_is_gone_is_dropped_at_the_second_check() {
        let root = tempfile::tempdir().unwrap();
        let (mut store, mut learned) = open(&Layout::new(root.path()), true);
        learned.resume(vm(101), VmLearned::default());
        learned.resume(vm(102), VmLearned::default());
        for left in [2, 1] {
            tokio::time::sleep(APPEND_ALL_EVERY).await;
            store.write_due(&mut learned, |vm| vm.get() == 101);
            assert_eq!(learned.vms().count(), left);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_thousand_changes_in_ten_seconds_are_written_in_two_steps() {
        let root = tempfile::tempdir().unwrap();
        let (mut store, mut learned) = open(&Layout::new(root.path()), false);
        let (disk, written) = std::sync::mpsc::channel();
        store.writer = Some(Writer::start(1000, move |task| disk.send(task).unwrap()));
        for _ in 0..1000 {
            store.note_change(vm(101));
            store.write_due(&mut learned, |_| true);
            tokio::time::advance(Duration::from_millis(10)).await;
        }
        store.writer.unwrap().close(None, WRITE_WITHIN).await.unwrap();
        let written = Vec::from_iter(written);
        assert_eq!(written.len(), 2);
        assert!(matches!(&written[0], SaveTask::Changes(lines) if lines.len() == 1));
    }

    /// An agent's learned state for a hundred busy VMs after three weeks.
    fn known() -> Learned {
        let mut learned = Learned::default();
        let mut snapshot = node((101..201).map(fixture::vm));
        for tick in 0..30 {
            // Each need that no later one exceeds is kept.
            let falling = 0.94_f64.powi(tick);
            for vm in snapshot.vms.values_mut() {
                vm.cpu.usage = cpu_usage(7.0 * falling);
                vm.memory.need = memory_need((14_000.0 * falling) as u64);
            }
            snapshot = with_methods(later(snapshot, Duration::from_secs(10)));
            decide::plan(&snapshot, &mut learned, &Settings::default(), snapshot.at);
        }
        for (vm, resource) in learned.without_peaks().collect::<Vec<_>>() {
            let least = match resource {
                Resource::Cpu => 1.0,
                Resource::Memory => 4096.0,
            };
            let quarters = 0..21 * 96;
            let peaks = quarters.map(|n| (n * 900, Size(least * (1.0 + f64::from(n % 97) / 97.0))));
            learned.learn_peaks(vm, resource, peaks);
        }
        learned
    }

    /// With 30 MB for samples and ledger (`history::recorder::tests::files`), these are 50 MB.
    #[test]
    fn the_learned_state_of_a_hundred_vms_costs_at_most_20_mb_of_writes_a_day() {
        const CHANGES_A_DAY: usize = 50;
        let learned = known();
        let a_day = |every: Duration| (24 * 3600 / every.as_secs()) as usize;
        let all = serde_json::to_vec(&learned).unwrap().len();
        let lines = learned.vms().map(|vm| Line::for_vm(&learned, vm));
        let rest: usize = lines.map(|line| line.encode().unwrap().len()).sum();
        let bytes = all * a_day(ALL_EVERY) + rest * (a_day(APPEND_ALL_EVERY) + CHANGES_A_DAY);
        println!("{all} bytes in all, {rest} without policies, {bytes} a day");
        assert!(all > 1_000_000, "{all} bytes: the peaks are missing");
        assert!(bytes <= 20_000_000, "{bytes} bytes");
    }
}
