//! A process that writes samples with the agent's crate `history` until `tests/suites/end_to_end/history.rs` kills it.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use vm_autoscale_history::{Recorder, Sample};
use vm_autoscale_model::{Mib, Moment};

/// Writes samples of ten VMs to `database`, starting with `minute`, and prints each minute.
pub(crate) fn run(database: &Path, minute: i64) -> Result<()> {
    set_pdeathsig(Signal::SIGKILL)?;
    let mut recorder = Recorder::start(database.to_owned())?;
    let hour = Duration::from_secs(3600);
    for minute in minute..i64::MAX {
        let vms = (101..111).filter_map(|id: u32| id.try_into().ok());
        let samples =
            vms.map(|vm| Sample::from_amounts(vm, Some([1.0, 2.0]), Some([2048.0, 4096.0]), 0.0));
        let now = Moment::from_millis(minute * 60_000);
        recorder.record(now, &samples.collect::<Vec<_>>(), hour, Mib(64));
        println!("{minute}");
        #[allow(clippy::disallowed_methods, reason = "the process of a test, without a runtime")]
        std::thread::sleep(Duration::from_micros(300));
    }
    Ok(())
}
