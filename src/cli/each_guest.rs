//! Runs a command for many guests at once.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::commands::GUESTS_AT_ONCE;
use vm_autoscale_host::map_in_threads;
use vm_autoscale_model::lock;

/// The results of `work` for all `guests`, in their order. Several run at once, unless each must run alone. `report` gets a result as
/// soon as all earlier ones are there.
pub(super) fn for_each_guest<G: Sync, R: Send>(
    guests: &[G],
    is_alone: bool,
    work: impl Fn(&G) -> R + Sync,
    report: impl Fn(&G, &R) + Sync,
) -> Vec<R> {
    let threads = if is_alone { 1 } else { GUESTS_AT_ONCE };
    let numbered: Vec<_> = guests.iter().enumerate().collect();
    let results = Mutex::new((Vec::new(), BTreeMap::new()));
    map_in_threads(&numbered, threads, |&(number, guest)| {
        let result = work(guest);
        let (reported, early) = &mut *lock(&results);
        early.insert(number, (guest, result));
        while let Some((guest, result)) = early.remove(&reported.len()) {
            report(guest, &result);
            reported.push(result);
        }
    });
    std::mem::take(&mut lock(&results).0)
}
