//! The files of one VM in /run, /proc and /sys/fs/cgroup, in the formats of QEMU, Proxmox VE and the kernel.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::cpu::parse_cpu_max;
use super::layout::{Layout, read_limit, remove_ended};
use super::machine::{Config, MIB, Machine};
use super::vm::Vm;

/// The number of clock ticks per second (USER_HZ).
pub(crate) const HZ: f64 = 100.0;
/// The size of a memory page in bytes.
const PAGE: u64 = 4096;

/// The CPU settings of a scope in systemd.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ContainerCpuLimit {
    /// The quota in cores; `None` means no limit.
    pub(crate) limit: Option<f64>,
    /// The period in µs.
    pub(crate) period: f64,
    /// `cpu.weight`.
    pub(crate) weight: f64,
}

impl Default for ContainerCpuLimit {
    /// A scope without settings.
    fn default() -> Self {
        Self { limit: None, period: 100_000.0, weight: 100.0 }
    }
}

/// The files of a VM that exist only at times.
#[derive(Debug, Default)]
pub(crate) struct Written {
    /// The threads that have a directory.
    threads: Vec<u32>,
    has_pid_file: bool,
}

/// Creates the files that do not change while the VM runs. QEMU's command line ends with `options`.
pub(crate) fn appear(layout: &Layout, vm: &Vm, config: &Config, options: &[&str]) -> Result<()> {
    let scope = layout.scope(vm.id);
    let process = layout.path(&format!("proc/{}", vm.pid));
    for dir in [&scope, &process, &kvm_counters(layout, vm)] {
        fs::create_dir_all(dir).with_context(|| format!("making {}", dir.display()))?;
    }
    let pidfile = layout.runtime(vm.id, "pid");
    let mut words: Vec<&str> = super::start::extra_arguments(config).collect();
    words.extend(options);
    layout.replace_at(&process.join("cmdline"), &command_line(vm, &pidfile, &words))?;
    layout.replace_at(&process.join("comm"), "kvm\n")?;
    layout.replace_at(&process.join("oom_score_adj"), "0\n")?;
    layout.replace_at(&process.join("cgroup"), &format!("0::/qemu.slice/{}.scope\n", vm.id))?;
    let number = |key: &str| config.get(key).and_then(|text| text.parse::<f64>().ok());
    let quota = number("cpulimit").filter(|limit| *limit > 0.0);
    let quota =
        quota.map_or("max".to_owned(), |limit| format!("{}", (limit * 100.0).floor() * 1000.0));
    let weight = number("cpuunits").unwrap_or(100.0).clamp(1.0, 10_000.0);
    for (name, text) in [
        ("cpu.max", format!("{quota} 100000\n")),
        ("cpu.weight", format!("{weight}\n")),
        ("cgroup.procs", format!("{}\n", vm.pid)),
        ("memory.max", "max\n".to_owned()),
    ] {
        layout.replace_at(&scope.join(name), &text)?;
    }
    Ok(())
}

/// The directory of a VM in debugfs. Its name ends with the file descriptor that QEMU has for the VM.
fn kvm_counters(layout: &Layout, vm: &Vm) -> PathBuf {
    layout.path(&format!("sys/kernel/debug/kvm/{}-12", vm.pid))
}

/// Removes the files.
pub(crate) fn vanish(layout: &Layout, vm: &Vm) {
    for file in ["pid", "qmp"] {
        fs::remove_file(layout.runtime(vm.id, file)).ok();
    }
    for dir in
        [layout.path(&format!("proc/{}", vm.pid)), layout.scope(vm.id), kvm_counters(layout, vm)]
    {
        remove_ended(&dir).ok();
        layout.forget(&dir);
    }
}

/// The present quota and weight of a VM's scope; `None` if a file is being written.
pub(crate) fn quota(layout: &Layout, vm: u32) -> Option<ContainerCpuLimit> {
    let scope = layout.scope(vm);
    let (limit, period) = parse_cpu_max(&read_limit(&scope.join("cpu.max"))?)?;
    let weight = read_limit(&scope.join("cpu.weight"))?;
    Some(ContainerCpuLimit { limit, period, weight: weight.trim().parse().ok()? })
}

/// Updates the files that change continuously.
pub(crate) fn refresh(layout: &Layout, vm: &mut Vm, node_started: f64) -> Result<()> {
    let scope = layout.scope(vm.id);
    let charged = vm.charged();
    let discarded = (vm.holes.discarded * 256.0) as u64 * PAGE;
    for (name, text) in [
        ("cpu.stat", vm.cpu_stat.text()),
        ("memory.current", format!("{}\n", charged + discarded)),
        ("memory.peak", format!("{}\n", vm.peak())),
        ("memory.stat", memory_stat(charged, discarded)),
        ("memory.swap.current", format!("{}\n", vm.swapped())),
        ("cpu.pressure", vm.cpu_pressure.text()),
        ("memory.pressure", vm.memory_pressure.text()),
        ("io.pressure", vm.io_pressure.text()),
    ] {
        layout.update_at(scope.join(name), text)?;
    }
    let counters = kvm_counters(layout, vm);
    let polled = format!("{}\n", (vm.polled_s * 1e9) as u64);
    layout.update_at(counters.join("halt_poll_success_ns"), polled)?;
    layout.update_at(counters.join("halt_poll_fail_ns"), "0\n".to_owned())?;
    refresh_process(layout, vm, node_started)?;
    vm.written.threads = threads(vm).collect();
    // The pid file is the last one, so that all other files exist when a process finds it.
    if !vm.written.has_pid_file && vm.machine.incoming.is_none_or(|it| it.age_s >= 0.0) {
        vm.written.has_pid_file = true;
        layout.replace_at(&layout.runtime(vm.id, "pid"), &format!("{}\n", vm.pid))?;
    }
    Ok(())
}

fn threads(vm: &Vm) -> impl Iterator<Item = u32> {
    std::iter::once(vm.pid).chain(vm.machine.vcpus.iter().map(|vcpu| vcpu.tid))
}

fn refresh_process(layout: &Layout, vm: &Vm, node_started: f64) -> Result<()> {
    let process = layout.path(&format!("proc/{}", vm.pid));
    let tasks = process.join("task");
    let started = ((vm.started - node_started) * HZ) as u64;
    let vcpu_time: f64 = vm.machine.vcpus.iter().map(|vcpu| vcpu.used_s).sum();
    let whole =
        Thread { id: vm.pid, name: "kvm", used_s: vcpu_time + vm.emulator_s, waited_s: 0.0 };
    let count = threads(vm).count();
    let stat = |thread: &Thread<'_>| stat_line(thread, (count, started), vm);
    layout.update_at(process.join("stat"), stat(&whole))?;
    layout.update_at(process.join("status"), status(vm, count))?;
    let write = |thread: &Thread<'_>| {
        let is_new = !vm.written.threads.contains(&thread.id);
        write_task(layout, &tasks, (thread, is_new), stat(thread))
    };
    let main = Thread { used_s: vm.emulator_s, ..whole };
    write(&main)?;
    for vcpu in &vm.machine.vcpus {
        let name = format!("CPU {}/KVM", vcpu.index);
        let thread =
            Thread { id: vcpu.tid, name: &name, used_s: vcpu.used_s, waited_s: vcpu.waited_s };
        write(&thread)?;
    }
    let has_ended = |id: &&u32| threads(vm).all(|alive| alive != **id);
    for id in vm.written.threads.iter().filter(has_ended) {
        let dir = tasks.join(id.to_string());
        remove_ended(&dir)?;
        layout.forget(&dir);
    }
    Ok(())
}

/// One thread in /proc.
struct Thread<'a> {
    id: u32,
    name: &'a str,
    used_s: f64,
    /// The time for which the thread was ready to run but had no CPU.
    waited_s: f64,
}

fn write_task(
    layout: &Layout,
    tasks: &Path,
    (thread, is_new): (&Thread<'_>, bool),
    stat: String,
) -> Result<()> {
    let dir = tasks.join(thread.id.to_string());
    if is_new {
        fs::create_dir_all(&dir).with_context(|| format!("making {}", dir.display()))?;
        layout.replace_at(&dir.join("comm"), &format!("{}\n", thread.name))?;
    }
    let nanoseconds = |seconds: f64| (seconds * 1e9) as u64;
    // A thread that the guest never uses has still run for a moment, when QEMU created it.
    let (ran, waited) = (nanoseconds(thread.used_s) + 100_000, nanoseconds(thread.waited_s));
    layout.update_at(dir.join("schedstat"), format!("{ran} {waited} {}\n", ran / 4_000_000))?;
    layout.update_at(dir.join("stat"), stat)
}

/// The 52 fields of `proc_pid_stat(5)`. Guest time counts as user time, as with KVM.
fn stat_line(thread: &Thread<'_>, (threads, started): (usize, u64), vm: &Vm) -> String {
    let ticks = (thread.used_s * HZ) as u64;
    let system = ticks / 10;
    let (user, guest) = (ticks - system, ticks - system);
    let pages = vm.charged() / PAGE;
    let size = vm.machine.ram() + (1 << 30);
    format!(
        "{} ({}) S 1 {} {} 0 -1 138412416 {pages} 0 0 0 {user} {system} 0 0 20 0 {threads} 0 {started} {size} {pages} \
         18446744073709551615 1 1 0 0 0 0 268444224 4096 16963 0 0 0 -1 0 0 0 0 {guest} 0 0 0 0 0 0 0 0 0\n",
        thread.id, thread.name, vm.pid, vm.pid,
    )
}

fn status(vm: &Vm, threads: usize) -> String {
    let kib = vm.charged() / 1024;
    format!(
        "Name:\tkvm\nUmask:\t0022\nState:\tS (sleeping)\nTgid:\t{pid}\nNgid:\t0\nPid:\t{pid}\nPPid:\t1\n\
         TracerPid:\t0\nUid:\t0\t0\t0\t0\nGid:\t0\t0\t0\t0\nFDSize:\t256\nGroups:\t\n\
         VmPeak:\t{size} kB\nVmSize:\t{size} kB\nVmLck:\t0 kB\nVmPin:\t0 kB\nVmHWM:\t{kib} kB\nVmRSS:\t{kib} kB\n\
         RssAnon:\t{kib} kB\nRssFile:\t0 kB\nRssShmem:\t0 kB\nVmSwap:\t{swapped} kB\nThreads:\t{threads}\n",
        pid = vm.pid,
        swapped = vm.swapped() / 1024,
        size = vm.machine.ram() / 1024 + (1 << 20),
    )
}

fn memory_stat(resident: u64, discarded: u64) -> String {
    let kernel = 8 << 20;
    let anonymous = resident.saturating_sub(kernel) / PAGE * PAGE;
    let listed = anonymous + discarded;
    format!(
        "anon {anonymous}\nfile 0\nkernel {kernel}\nkernel_stack 98304\npagetables 4194304\nsec_pagetables 0\n\
         percpu 0\nsock 0\nvmalloc 0\nshmem 0\nzswap 0\nzswapped 0\nfile_mapped 0\nfile_dirty 0\n\
         file_writeback 0\nswapcached 0\nanon_thp 0\nfile_thp 0\nshmem_thp 0\ninactive_anon {listed}\n\
         active_anon 0\ninactive_file 0\nactive_file 0\nunevictable 0\nslab_reclaimable 131072\n\
         slab_unreclaimable 262144\nslab 393216\nworkingset_refault_anon 0\nworkingset_refault_file 0\n\
         pgscan 0\npgsteal 0\npgfault 0\npgmajfault 0\n"
    )
}

/// A kvm command line in the form of Proxmox VE, with the options that identify the VM, separated by NUL.
fn command_line(vm: &Vm, pidfile: &Path, options: &[&str]) -> String {
    let machine = &vm.machine;
    let qmp = pidfile.with_extension("qmp");
    let name = format!("{},debug-threads=on", vm.name);
    let chardev = format!("socket,id=qmp,path={},server=on,wait=off", qmp.display());
    let id = vm.id.to_string();
    let pidfile = pidfile.display().to_string();
    let words = [
        "/usr/bin/kvm",
        "-id",
        &id,
        "-name",
        &name,
        "-no-shutdown",
        "-chardev",
        &chardev,
        "-mon",
        "chardev=qmp,mode=control",
        "-pidfile",
        &pidfile,
        "-daemonize",
        "-smp",
        &machine.topology.option,
        "-nodefaults",
    ];
    let memory = memory_options(machine);
    let memory = Vec::from_iter(memory.iter().map(String::as_str));
    [&words[..], &memory, options].concat().join("\0") + "\0"
}

/// The options for the boot memory and the DIMMs (`qemu-server: QemuServer/Memory.pm: config`).
fn memory_options(machine: &Machine) -> Vec<String> {
    let boot = machine.boot_memory / MIB;
    let size = if machine.memory_hotplug {
        format!("size={boot},slots=255,maxmem=4194304M")
    } else {
        boot.to_string()
    };
    let mut words = vec!["-m".to_owned(), size];
    for dimm in &machine.dimms {
        let (id, memdev, mib) = (&dimm.id, &dimm.memdev, dimm.size / MIB);
        words.extend([
            "-object".to_owned(),
            format!("memory-backend-ram,id={memdev},size={mib}M"),
            "-device".to_owned(),
            format!("pc-dimm,id={id},memdev={memdev},node={}", dimm.node),
        ]);
    }
    words
}
