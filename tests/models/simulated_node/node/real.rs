//! A VM with a real QEMU and a real Linux guest, with KVM if possible: the monitor, the balloon, hotplug and the
//! threads are real. The node only provides the files of a VM in /run, /proc and /sys/fs/cgroup.
//!
//! Source of the command line: `qemu-server: src/PVE/QemuServer.pm: config_to_command`, `QemuServer/Memory.pm: config`.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::files::HZ;
use super::layout::{Layout, remove_ended};
use super::machine::{Config, MIB, Machine};
use super::scenario::RealSpec;
use super::vm::Beginning;

/// The time limit for QEMU to open its monitor.
const PATIENCE: Duration = Duration::from_secs(20);
/// The interval of the guest's statistics. Proxmox VE sets 2 s (`QemuServer.pm: vm_start_nolock`).
const POLLING_S: u64 = 2;

/// A running QEMU.
#[derive(Debug)]
pub(crate) struct RealVm {
    id: u32,
    child: Child,
    /// The start in clock ticks since the start of the node.
    started: u64,
    /// The CPU time at the last reading in seconds, and the time of the reading.
    used_s: f64,
    sampled_at: f64,
    /// The CPU usage since the reading before, in cores.
    pub(crate) cpu_used: f64,
    /// The memory of the process in bytes.
    pub(crate) resident: u64,
}

impl RealVm {
    /// Starts QEMU with `config`. `up` is the node's uptime.
    ///
    /// The target of a migration waits on the socket `VMID.migrate`, and stays paused until [`RealVm::resume`].
    pub(crate) fn start(
        layout: &Layout,
        id: u32,
        config: &Config,
        spec: &RealSpec,
        (host_cpus, up, beginning): (u32, f64, Beginning),
    ) -> Result<Self> {
        // The model checks the configuration as Proxmox VE does, and determines the DIMMs for the memory size.
        let machine = Machine::start(config, 0, host_cpus)?;
        let log = fs::File::create(layout.state(&format!("qemu-{id}.log")))?;
        let mut words = arguments(layout, id, config, &machine, spec);
        if matches!(beginning, Beginning::Incoming { .. }) {
            let socket = format!("unix:{}", layout.runtime(id, "migrate").display());
            words.extend(["-incoming".to_owned(), socket, "-S".to_owned()]);
        }
        // QEMU must end with this process in all cases.
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "qemu-system-x86_64"])
            .args(words)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("qemu-system-x86_64")?;
        let mut vm = Self {
            id,
            child,
            started: ((up - beginning.age_s()) * HZ) as u64,
            used_s: 0.0,
            sampled_at: up,
            cpu_used: 0.0,
            resident: 0,
        };
        vm.appear(layout, config)?;
        vm.prepare_balloon(layout, config)?;
        vm.refresh(layout, up)?;
        Ok(vm)
    }

    /// Switches on the statistics and sets the target of the balloon, as Proxmox VE does at every start.
    fn prepare_balloon(&mut self, layout: &Layout, config: &Config) -> Result<()> {
        let target = config.get("balloon").and_then(|text| text.parse::<u64>().ok());
        let mut monitor = self.connect(layout)?;
        if target != Some(0) {
            let interval = json!({"path": "machine/peripheral/balloon0", "property": "guest-stats-polling-interval", "value": POLLING_S});
            ask(&mut monitor, "qom-set", interval)?;
        }
        if let Some(mib) = target.filter(|mib| *mib > 0) {
            ask(&mut monitor, "balloon", json!({"value": mib * MIB}))?;
        }
        Ok(())
    }

    /// Lets the guest run at the end of a migration.
    pub(crate) fn resume(&mut self, layout: &Layout) -> Result<()> {
        ask(&mut self.connect(layout)?, "cont", json!({}))
    }

    fn connect(&mut self, layout: &Layout) -> Result<BufReader<UnixStream>> {
        let until = Instant::now() + PATIENCE;
        loop {
            if let Some(status) = self.child.try_wait()? {
                let log = fs::read_to_string(layout.state(&format!("qemu-{}.log", self.id)));
                bail!("QEMU ended ({status}): {}", log.unwrap_or_default());
            }
            match UnixStream::connect(layout.runtime(self.id, "qmp")) {
                Ok(stream) => {
                    stream.set_read_timeout(Some(PATIENCE))?;
                    let mut monitor = BufReader::new(stream);
                    monitor.read_line(&mut String::new())?;
                    ask(&mut monitor, "qmp_capabilities", json!({}))?;
                    return Ok(monitor);
                }
                Err(error) if Instant::now() >= until => {
                    return Err(error).context("QEMU's monitor");
                }
                Err(_) => pause(),
            }
        }
    }

    /// Creates the files that exist while the VM runs.
    fn appear(&self, layout: &Layout, config: &Config) -> Result<()> {
        let (scope, pid) = (layout.scope(self.id), self.child.id());
        let process = layout.path(&format!("proc/{pid}"));
        fs::create_dir_all(&scope)?;
        fs::create_dir_all(process.join("task"))?;
        let limit = config.get("cpulimit").and_then(|text| text.parse::<f64>().ok());
        let quota = limit.filter(|limit| *limit > 0.0);
        let quota =
            quota.map_or("max".to_owned(), |limit| format!("{}", (limit * 100_000.0) as u64));
        for (name, text) in [
            ("cpu.max", format!("{quota} 100000\n")),
            ("cpu.weight", "100\n".to_owned()),
            ("cgroup.procs", format!("{pid}\n")),
            ("memory.max", "max\n".to_owned()),
            ("memory.swap.current", "0\n".to_owned()),
        ] {
            layout.replace_at(&scope.join(name), &text)?;
        }
        layout.replace_at(&layout.runtime(self.id, "pid"), &format!("{pid}\n"))
    }

    /// Updates the files with the kernel's data about the process. An error means that the process has ended.
    pub(crate) fn refresh(&mut self, layout: &Layout, up: f64) -> Result<()> {
        // The files of a killed process stay readable until its parent has waited for it.
        if let Some(status) = self.child.try_wait()? {
            bail!("QEMU ended ({status})");
        }
        let pid = self.child.id();
        let (real, shown) = (format!("/proc/{pid}"), layout.path(&format!("proc/{pid}")));
        let stat = fs::read_to_string(format!("{real}/stat"))?;
        layout.replace_at(&shown.join("stat"), &self.as_started_here(&stat))?;
        let command_line = fs::read_to_string(format!("{real}/cmdline"))?;
        layout.replace_at(&shown.join("cmdline"), &command_line)?;
        let mut threads = Vec::new();
        for entry in fs::read_dir(format!("{real}/task"))? {
            let (entry, thread) = (entry?, shown.join("task"));
            let (name, thread) = (entry.file_name(), thread.join(entry.file_name()));
            let read = |file: &str| fs::read_to_string(entry.path().join(file));
            let (Ok(comm), Ok(stat)) = (read("comm"), read("stat")) else {
                continue;
            };
            fs::create_dir_all(&thread)?;
            layout.replace_at(&thread.join("comm"), &comm)?;
            layout.replace_at(&thread.join("stat"), &stat)?;
            if let Ok(schedstat) = read("schedstat") {
                layout.replace_at(&thread.join("schedstat"), &schedstat)?;
            }
            threads.push(name);
        }
        for entry in fs::read_dir(shown.join("task"))? {
            let entry = entry?;
            if !threads.contains(&entry.file_name()) {
                remove_ended(&entry.path())?;
            }
        }
        self.refresh_scope(layout, &stat, up)
    }

    fn refresh_scope(&mut self, layout: &Layout, stat: &str, up: f64) -> Result<()> {
        let scope = layout.scope(self.id);
        let number = |field: usize| field_of(stat, field).and_then(|text| text.parse::<u64>().ok());
        let ticks = |field| number(field).unwrap_or(0) as f64;
        let used_s = (ticks(14) + ticks(15)) / HZ;
        if up > self.sampled_at {
            self.cpu_used = (used_s - self.used_s) / (up - self.sampled_at);
        }
        (self.used_s, self.sampled_at) = (used_s, up);
        self.resident = number(24).unwrap_or(0) * 4096;
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id()))?;
        let peak = peak_of(&status).unwrap_or(self.resident);
        let usage = (used_s * 1e6) as u64;
        let pressure = "some avg10=0.00 avg60=0.00 avg300=0.00 total=0\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=0\n";
        for (name, text) in [
            (
                "cpu.stat",
                format!(
                    "usage_usec {usage}\nuser_usec {usage}\nsystem_usec 0\nnr_periods 0\nnr_throttled 0\nthrottled_usec 0\n"
                ),
            ),
            ("memory.current", format!("{}\n", self.resident)),
            ("memory.peak", format!("{peak}\n")),
            ("memory.stat", format!("anon {}\nfile 0\n", self.resident)),
            ("cpu.pressure", pressure.to_owned()),
            ("memory.pressure", pressure.to_owned()),
            ("io.pressure", pressure.to_owned()),
        ] {
            layout.replace_at(&scope.join(name), &text)?;
        }
        Ok(())
    }

    /// `stat` with the start time by the clock of the simulated node (field 22 of proc_pid_stat(5)).
    fn as_started_here(&self, stat: &str) -> String {
        let Some((name, rest)) = stat.rsplit_once(") ") else {
            return stat.to_owned();
        };
        let mut fields: Vec<String> = rest.split(' ').map(str::to_owned).collect();
        if let Some(started) = fields.get_mut(22 - 3) {
            *started = self.started.to_string();
        }
        format!("{name}) {}", fields.join(" "))
    }

    /// The exit status if QEMU has ended without a request. A signal means that QEMU crashed.
    pub(crate) fn own_end(&mut self) -> Option<String> {
        let status = self.child.try_wait().ok().flatten()?;
        Some(format!("QEMU {} ended by itself: {status}", self.id))
    }

    /// Ends QEMU and removes its files.
    pub(crate) fn stop(mut self, layout: &Layout) {
        self.child.kill().ok();
        self.child.wait().ok();
        for file in ["migrate", "pid", "qga", "qmp", "serial0"] {
            fs::remove_file(layout.runtime(self.id, file)).ok();
        }
        remove_ended(&layout.path(&format!("proc/{}", self.child.id()))).ok();
        remove_ended(&layout.scope(self.id)).ok();
    }
}

/// A field of proc_pid_stat(5). The first field has the number 1.
fn field_of(stat: &str, field: usize) -> Option<&str> {
    stat.rsplit_once(") ")?.1.split(' ').nth(field - 3)
}

/// The highest resident memory in bytes, from proc_pid_status(5). A process that has ended has none.
fn peak_of(status: &str) -> Option<u64> {
    let (_, line) = status.split_once("VmHWM:")?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

fn ask(monitor: &mut BufReader<UnixStream>, command: &str, arguments: Value) -> Result<()> {
    let request = json!({"execute": command, "arguments": arguments});
    monitor.get_mut().write_all(format!("{request}\n").as_bytes())?;
    loop {
        let mut line = String::new();
        if monitor.read_line(&mut line)? == 0 {
            bail!("QEMU closed its monitor");
        }
        let reply: Value = serde_json::from_str(&line)?;
        if let Some(error) = reply.get("error") {
            bail!("{command}: {error}");
        }
        if reply.get("return").is_some() {
            return Ok(());
        }
    }
}

/// The command line of QEMU for this configuration.
fn arguments(
    layout: &Layout,
    id: u32,
    config: &Config,
    machine: &Machine,
    spec: &RealSpec,
) -> Vec<String> {
    let socket =
        |name: &str| format!("path={},server=on,wait=off", layout.runtime(id, name).display());
    let boot = machine.boot_memory / MIB;
    let (sockets, cores) = machine.topology.configured;
    let plugged = machine.vcpus.iter().filter(|vcpu| vcpu.id.is_some());
    // As with KVM, each vCPU has a thread, but only if vCPUs can be plugged: QEMU 7.2 often crashes in that mode.
    let threads =
        if machine.vcpus.len() < machine.max_vcpus() as usize { "multi" } else { "single" };
    // On some machines, /dev/kvm opens but boots no guest.
    let kvm = std::env::var_os("VM_AUTOSCALE_KVM");
    let accelerator = kvm.map_or(format!("tcg,thread={threads}"), |_| "kvm".to_owned());
    let is_q35 = config.get("machine").is_some_and(|it| it.contains("q35"));
    let (options, access) = if spec.is_installed {
        ("root=/dev/vda rw systemd.debug_shell=ttyS0", "snapshot=on")
    } else {
        ("memhp_default_state=online", "readonly=on")
    };
    let mut words: Vec<String> = [
        "-name",
        &format!("vm{id},debug-threads=on"),
        "-pidfile",
        &layout.runtime(id, "pid").display().to_string(),
        "-nodefaults",
        "-no-user-config",
        "-display",
        "none",
        "-accel",
        &accelerator,
        "-machine",
        if is_q35 { "q35" } else { "pc" },
        "-cpu",
        machine.cpu_type.trim_end_matches("-x86_64-cpu"),
        "-smp",
        &machine.topology.option,
        "-chardev",
        &format!("socket,id=qmp,{}", socket("qmp")),
        "-mon",
        "chardev=qmp,mode=control",
        "-chardev",
        &format!("socket,id=serial0,{}", socket("serial0")),
        "-serial",
        "chardev:serial0",
        "-serial",
        &format!("file:{}", layout.state(&format!("console-{id}.log")).display()),
        "-kernel",
        &spec.kernel.display().to_string(),
        "-initrd",
        &spec.initrd.display().to_string(),
        "-append",
        &format!("console=ttyS1 quiet panic=-1 {options} {}", spec.kernel_options),
        "-drive",
        &format!("file={},if=none,id=disk,format=raw,{access}", spec.disk.display()),
        "-device",
        "virtio-blk-pci,drive=disk",
    ]
    .map(str::to_owned)
    .into();
    let mut add = |option: &str, value: String| words.extend([option.to_owned(), value]);
    // PCI.pm: get_pci_addr_map; pve-q35-4.0.cfg.
    if is_q35 {
        add("-device", "i82801b11-bridge,id=pcidmi,bus=pcie.0,addr=0x1e".to_owned());
        add("-device", "pci-bridge,id=pci.2,chassis_nr=3,bus=pcidmi,addr=0x3".to_owned());
    } else {
        add("-device", "pci-bridge,id=pci.2,chassis_nr=2,bus=pci.0,addr=0x1f".to_owned());
    }
    if machine.memory_hotplug {
        add("-m", format!("size={boot},slots=255,maxmem=524288M"));
        add("-object", format!("memory-backend-ram,id=ram-node0,size={boot}M"));
        add("-numa", format!("node,nodeid=0,cpus=0-{},memdev=ram-node0", sockets * cores - 1));
        for dimm in &machine.dimms {
            add("-object", format!("memory-backend-ram,id={},size={}", dimm.memdev, dimm.size));
            add("-device", format!("pc-dimm,id={},memdev={},node=0", dimm.id, dimm.memdev));
        }
    } else {
        add("-m", boot.to_string());
        // A guest can be larger than this machine, as long as it leaves its memory untouched.
        add("-object", format!("memory-backend-ram,id=pc.ram,size={boot}M,reserve=off"));
        add("-machine", "memory-backend=pc.ram".to_owned());
    }
    for vcpu in plugged {
        let (socket, core) = (vcpu.index / cores, vcpu.index % cores);
        let id = vcpu.id.as_deref().unwrap_or_default();
        add(
            "-device",
            format!("{},id={id},socket-id={socket},core-id={core},thread-id=0", machine.cpu_type),
        );
    }
    if config.get("agent").is_some_and(|agent| agent == "1") {
        add("-chardev", format!("socket,id=qga0,{}", socket("qga")));
        add("-device", "virtio-serial,id=qga0".to_owned());
        add("-device", "virtserialport,chardev=qga0,name=org.qemu.guest_agent.0".to_owned());
    }
    if config.get("balloon").is_none_or(|size| size != "0") {
        let balloon = "virtio-balloon-pci,id=balloon0,free-page-reporting=on";
        add("-device", balloon.to_owned());
    }
    words.extend(super::start::extra_arguments(config).map(str::to_owned));
    words
}

#[expect(
    clippy::disallowed_methods,
    reason = "the simulated node has one thread, and nothing to do before QEMU answers"
)]
fn pause() {
    std::thread::sleep(Duration::from_millis(50));
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use super::*;

    #[test]
    fn qemu_starts_with_the_cpu_model_that_qm_plugs() {
        let layout = Layout::new(Path::new("/node"), "pve1");
        let spec = RealSpec {
            kernel: PathBuf::new(),
            initrd: PathBuf::new(),
            disk: PathBuf::new(),
            is_installed: false,
            kernel_options: String::new(),
        };
        for (option, model) in [
            (("kvm", "1"), "kvm64"),
            (("kvm", "0"), "qemu64"),
            (("cpu", "x86-64-v2-AES"), "qemu64"),
            (("cpu", "host"), "host"),
        ] {
            let lines = [("cores", "4"), ("vcpus", "2"), ("hotplug", "cpu"), option];
            let config = Config::from_iter(lines.map(|(key, value)| (key.into(), value.into())));
            let machine = Machine::start(&config, 0, 4).unwrap();
            let line = arguments(&layout, 101, &config, &machine, &spec).join(" ");
            assert!(line.contains(&format!(" -cpu {model} ")), "{line}");
            assert!(line.contains(&format!(" {model}-x86_64-cpu,id=cpu2,")), "{line}");
        }
    }
}
