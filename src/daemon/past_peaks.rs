//! Reads daily peaks from the samples for policies that have none, because the learned state was lost or could not be
//! read.

use std::collections::BTreeSet;
use std::path::PathBuf;

use vm_autoscale_decide::Learned;
use vm_autoscale_history::{FILE, Guest, Reader};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{Job, clock};
use vm_autoscale_model::{Moment, Resource, Size, Snapshot, VmId, Zone};

/// The number of resources that are read at a time, which limits the memory.
const AT_A_TIME: usize = 20;

/// A resource with the largest need of each earlier quarter of an hour, oldest first.
type Peaks = (VmId, Resource, Vec<(Moment, f64)>);

/// Reads peaks in parallel to the ticks.
#[derive(Debug)]
pub(super) struct PastPeaks {
    database: PathBuf,
    /// The resources whose samples were read. Each is read once.
    read: BTreeSet<(VmId, Resource)>,
    reading: Job<Vec<Peaks>>,
}

impl PastPeaks {
    pub(super) fn new(layout: &Layout) -> Self {
        Self {
            database: layout.data_dir().join(FILE),
            read: BTreeSet::new(),
            reading: Job::default(),
        }
    }

    pub(super) fn retain_vms(&mut self, exists: impl Fn(VmId) -> bool) {
        self.read.retain(|(vm, _)| exists(*vm));
    }

    /// Passes the peaks that were read to the policies, and starts to read the samples for other policies without
    /// peaks. Does not wait for the disk.
    pub(super) fn load_daily_peaks(
        &mut self,
        learned: &mut Learned,
        snapshot: &Snapshot,
        zone: &Zone,
    ) {
        for (vm, resource, peaks) in self.reading.take_result().unwrap_or_default() {
            let peaks = peaks.into_iter();
            let peaks = peaks.map(|(at, peak)| (zone.second_of_week(at), Size(peak)));
            learned.learn_peaks(vm, resource, peaks);
        }

        // One read runs at a time, and each resource of a VM is read only once.
        if !self.reading.is_idle() {
            return;
        }
        // A policy that has its peaks loses them when the clock is set back. Then they are read again.
        let without: BTreeSet<_> = learned.without_peaks().collect();
        self.read.retain(|one| without.contains(one));
        let new = without.difference(&self.read).copied();
        let new = new.filter_map(|(vm, resource)| {
            let guest = Guest::from(snapshot.vms.get(&vm)?);
            Some((vm, resource, guest))
        });
        let new: Vec<_> = new.take(AT_A_TIME).collect();
        if new.is_empty() {
            return;
        }
        self.read.extend(new.iter().map(|(vm, resource, _)| (*vm, *resource)));

        let database = self.database.clone();
        self.reading.start_blocking(move || {
            // Without samples, the policies learn the peaks again.
            let Ok(reader) = Reader::open(&database) else {
                return Vec::new();
            };
            let peaks = new.into_iter().filter_map(|(vm, resource, guest)| {
                let peaks = reader.peaks(&guest, resource, clock::now()).ok()?;
                Some((vm, resource, peaks))
            });
            peaks.collect()
        });
    }
}
