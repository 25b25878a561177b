//! The only process of the test VM. It loads the drivers for memory, brings a new vCPU online, and prints what the guest has on
//! the serial console.

use std::fs::{self, File};
use std::hint::black_box;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::kmod::{ModuleInitFlags, finit_module};
use nix::mount::{MsFlags, mount};
use serde::{Deserialize, Serialize};

use vm_autoscale_host::NodeMemory;
use vm_autoscale_model::{Mib, VirtioMem};

/// The path of this program in the guest.
pub(super) const INIT: &str = "/vm-autoscale-self-test";
/// The directory of the kernel modules, which are loaded in the order of their names.
pub(super) const MODULES: &str = "/modules";
/// The kernel passes the variable on to this program. The last two options are for [`touch_memory`].
pub(super) const KERNEL_OPTIONS: &str = "console=ttyS0 quiet LD_LIBRARY_PATH=/lib64 memhp_default_state=online transparent_hugepage=never sysctl.vm.compaction_proactiveness=0";
pub(super) const REPORTS_EVERY: Duration = Duration::from_millis(100);
/// `MODULE_INIT_COMPRESSED_FILE` of finit_module(2).
const COMPRESSED: ModuleInitFlags = ModuleInitFlags::from_bits_retain(4);

/// One line on the console, as JSON.
pub(super) type Message = Result<GuestState, String>;

/// The online CPUs and the `MemTotal` of the guest.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct GuestState {
    pub(super) cpus: usize,
    pub(super) memory: Mib,
}

impl GuestState {
    pub(super) fn is_about(self, other: Self) -> bool {
        self.cpus == other.cpus && self.memory.0.abs_diff(other.memory.0) < VirtioMem::REMAINDER.0
    }
}

/// Never returns in the test VM, and does nothing elsewhere.
#[allow(clippy::disallowed_methods, reason = "the guest has no runtime")]
pub(crate) fn run_if_init() {
    if std::process::id() != 1 || std::env::args_os().next().is_none_or(|name| name != INIT) {
        return;
    }
    let kept = set_up().and_then(|()| touch_memory());
    let mut was_online = false;
    loop {
        // Only once, because the kernel takes the vCPU offline before it removes it.
        if !was_online && fs::write("/sys/devices/system/cpu/cpu1/online", "1").is_ok() {
            was_online = true;
            // The executor counts a vCPU once it has used CPU time, as in a guest that needs it.
            let until = Instant::now() + Duration::from_secs(1);
            for _ in 0..2 {
                std::thread::spawn(move || while Instant::now() < until {});
            }
        }
        let message: Message = match &kept {
            Ok(_) => read_state().map_err(|why| format!("{why:#}")),
            Err(why) => Err(format!("{why:#}")),
        };
        println!("{}", serde_json::json!(message));
        std::thread::sleep(REPORTS_EVERY);
    }
}

fn set_up() -> Result<()> {
    for (kind, path) in [("proc", "/proc"), ("sysfs", "/sys")] {
        mount(Some(kind), path, Some(kind), MsFlags::empty(), None::<&str>).context(path)?;
    }
    let mut modules: Vec<_> = fs::read_dir(MODULES)?.flatten().map(|entry| entry.path()).collect();
    modules.sort();
    for module in modules {
        let flags = if module.extension() == Some("ko".as_ref()) {
            ModuleInitFlags::empty()
        } else {
            COMPRESSED
        };
        finit_module(File::open(&module)?, c"", flags)
            .with_context(|| format!("cannot load {}", module.display()))?;
    }
    Ok(())
}

/// Makes the guest's free memory occupy the node, as a page cache does: a balloon takes untouched pages faster, and frees
/// nothing with them. Linux reports each free block of 2 MiB to QEMU by itself, so the result keeps one page in 256 KiB.
fn touch_memory() -> Result<Vec<Vec<u8>>> {
    let available = NodeMemory::read(Path::new("/proc"))?.available;
    let count = available.0.saturating_sub(32) * 4;
    let mut blocks: Vec<_> = (0..count).map(|_| black_box(vec![1; 255 << 10])).collect();
    for block in &mut blocks {
        block.truncate(1);
        block.shrink_to_fit();
    }
    Ok(black_box(blocks))
}

fn read_state() -> Result<GuestState> {
    // The first line has the sum of all CPUs.
    let cpus = fs::read_to_string("/proc/stat")?.matches("\ncpu").count();
    let memory = NodeMemory::read(Path::new("/proc"))?.total;
    Ok(GuestState { cpus, memory })
}
