//! A real Linux guest: its kernel, its initial file system, and the serial line for commands.
//!
//! The kernel is Debian's kernel for clouds, unpacked into `target/guest/` or the directory in `VM_AUTOSCALE_GUEST`.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use super::scenario::RealSpec;
use super::{POLL_INTERVAL, pause};

/// The time limit for the boot, which is slow in software emulation on a busy machine.
const BOOT: Duration = Duration::from_secs(180);
/// The time limit for one command in the guest.
const WORK: Duration = Duration::from_secs(180);
/// The size of the disk that the guest can read. It contains only zeros.
const DISK_MIB: u64 = 1100;

/// Guests run one after the other, because two in software emulation would slow each other down.
static ALONE: Mutex<()> = Mutex::new(());

/// The exclusive right to run a guest, and the files for its start. The files are removed when this value is dropped.
pub struct Turn {
    /// The argument for [`super::Vm::real`].
    pub spec: RealSpec,
    _dir: tempfile::TempDir,
    _alone: MutexGuard<'static, ()>,
}

/// Waits until no other guest runs. Fails if QEMU or the kernel is missing.
#[track_caller]
pub fn turn() -> Turn {
    let alone = ALONE.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    match build() {
        Ok((spec, dir)) => Turn { spec, _dir: dir, _alone: alone },
        Err(why) => panic!("no real guest here: {why}"),
    }
}

/// As [`turn`], for the stock Debian that `tests/models/guest_image/build-debian` has installed in `target/guest/debian`.
#[track_caller]
pub fn turn_of_debian() -> Turn {
    let [kernel, initrd, disk] =
        ["kernel", "initrd", "disk"].map(|name| home().join("debian").join(name));
    assert!(disk.exists(), "no Debian guest here: {} is missing", disk.display());
    Turn {
        spec: RealSpec { kernel, initrd, disk, is_installed: true, kernel_options: String::new() },
        ..turn()
    }
}

fn home() -> PathBuf {
    let home = std::env::var_os("VM_AUTOSCALE_GUEST").map(PathBuf::from);
    home.unwrap_or_else(|| super::repository().join("target/guest"))
}

fn build() -> Result<(RealSpec, tempfile::TempDir), String> {
    for program in ["qemu-system-x86_64", "busybox", "cpio"] {
        let found = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())
            .any(|dir| dir.join(program).exists());
        if !found {
            return Err(format!("{program} is not installed"));
        }
    }
    let home = home();
    let kernel = find(&home.join("boot"), "vmlinuz-")
        .ok_or_else(|| format!("there is no kernel under {}", home.display()))?;
    let modules = find(&home.join("lib/modules"), "").ok_or("there are no kernel modules")?;
    let dir = tempfile::tempdir().map_err(|e| e.to_string())?;
    let initrd = dir.path().join("initrd");
    add_guest_agent(&home, &dir.path().join("root")).map_err(|e| format!("qemu-ga: {e}"))?;
    pack(&dir.path().join("root"), &modules, &initrd).map_err(|e| format!("initrd: {e}"))?;
    let disk = dir.path().join("disk");
    let file = fs::File::create(&disk).map_err(|e| e.to_string())?;
    file.set_len(DISK_MIB << 20).map_err(|e| e.to_string())?;
    let spec =
        RealSpec { kernel, initrd, disk, is_installed: false, kernel_options: String::new() };
    Ok((spec, dir))
}

/// The first entry of `dir` whose name begins with `prefix`.
fn find(dir: &Path, prefix: &str) -> Option<PathBuf> {
    let mut entries = fs::read_dir(dir).ok()?.flatten();
    entries
        .find(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
        .map(|entry| entry.path())
}

/// Copies the guest agent with its libraries to `root`, if its package is unpacked in `home`.
fn add_guest_agent(home: &Path, root: &Path) -> std::io::Result<()> {
    let agent = home.join("usr/sbin/qemu-ga");
    if !agent.exists() {
        return Ok(());
    }
    fs::create_dir_all(root.join("bin"))?;
    fs::copy(&agent, root.join("bin/qemu-ga"))?;
    let copy = r#"ldd "$0" | grep -o '/[^ ]*' | xargs cp -L --parents -t "$1""#;
    run(Command::new("sh").args(["-c", copy]).arg(agent).arg(root))
}

/// Packs busybox, the drivers, `init` and `hog` into the initial file system of the guest.
fn pack(root: &Path, modules: &Path, initrd: &Path) -> std::io::Result<()> {
    for dir in ["bin", "dev", "proc", "sys", "modules", "tmp"] {
        fs::create_dir_all(root.join(dir))?;
    }
    fs::copy("/bin/busybox", root.join("bin/busybox"))?;
    symlink("busybox", root.join("bin/sh"))?;
    let drivers = modules.join("kernel/drivers");
    for module in [
        "virtio/virtio_ring",
        "virtio/virtio",
        "virtio/virtio_pci_modern_dev",
        "virtio/virtio_pci_legacy_dev",
        "virtio/virtio_pci",
        "virtio/virtio_balloon",
        "char/virtio_console",
        "block/virtio_blk",
    ] {
        let file = format!("{module}.ko");
        let name = Path::new(&file).file_name().unwrap_or_default();
        fs::copy(drivers.join(&file), root.join("modules").join(name))?;
    }
    let guest = super::repository().join("tests/models/guest_image");
    fs::copy(guest.join("init"), root.join("init"))?;
    fs::set_permissions(root.join("init"), fs::Permissions::from_mode(0o755))?;
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    run(Command::new(rustc)
        .args(["--edition=2024", "-O", "-C", "target-feature=+crt-static", "-o"])
        .arg(root.join("bin/hog"))
        .arg(guest.join("hog.rs")))?;
    let archive = format!("find . | cpio -o -H newc --quiet > '{}'", initrd.display());
    run(Command::new("sh").arg("-c").arg(archive).current_dir(root))
}

fn run(command: &mut Command) -> std::io::Result<()> {
    if command.stdin(Stdio::null()).status()?.success() {
        Ok(())
    } else {
        Err(std::io::Error::other(format!("{command:?} failed")))
    }
}

/// The serial line of a guest.
pub struct Serial {
    line: BufReader<UnixStream>,
}

impl Serial {
    /// Connects to the serial line and waits until the guest has booted.
    #[track_caller]
    pub fn connect(socket: &Path) -> Self {
        Self::open(socket).when_ready()
    }

    /// The same for a guest with the debug shell of systemd on that line. Waits until its services have started.
    #[track_caller]
    pub fn connect_to_shell(socket: &Path) -> Self {
        let mut serial = Self::open(socket);
        serial.send("");
        serial.line.skip_until(b'#').unwrap();
        serial.send(r#"stty raw -echo; exec sh -c 'echo; echo READY; while read -r line; do eval "$line" </dev/null; echo "=== $?"; done'"#);
        while serial.receive() != "READY" {}
        serial.run("systemctl is-system-running --wait");
        serial
    }

    #[track_caller]
    fn open(socket: &Path) -> Self {
        let until = Instant::now() + BOOT;
        let stream = loop {
            match UnixStream::connect(socket) {
                Ok(stream) => break stream,
                Err(error) => assert!(Instant::now() < until, "{}: {error}", socket.display()),
            }
            pause(POLL_INTERVAL);
        };
        stream.set_read_timeout(Some(BOOT)).unwrap();
        Self { line: BufReader::new(stream) }
    }

    #[track_caller]
    fn when_ready(mut self) -> Self {
        // The first output may have been sent before this connection, so an empty command asks for a new line.
        self.send("");
        loop {
            let line = self.receive();
            if line == "READY" || line.starts_with("=== ") {
                break;
            }
        }
        self.run("true");
        self.line.get_ref().set_read_timeout(Some(WORK)).unwrap();
        self
    }

    /// Runs a line in the guest's shell and returns its output.
    #[track_caller]
    pub fn run(&mut self, line: &str) -> String {
        let mark = format!("mark{}", line.len());
        self.send(&format!("echo {mark}; {line}"));
        while self.receive() != mark {}
        let mut printed = Vec::new();
        loop {
            let line = self.receive();
            if line.starts_with("=== ") {
                return printed.join("\n");
            }
            printed.push(line);
        }
    }

    /// Runs a line that prints a number, and returns the number.
    #[track_caller]
    pub fn number(&mut self, line: &str) -> u64 {
        let printed = self.run(line);
        printed.trim().parse().unwrap_or_else(|_| panic!("{line}: {printed:?}"))
    }

    /// The number of CPUs in the guest.
    pub fn cpus(&mut self) -> u64 {
        self.number("grep -c ^processor /proc/cpuinfo")
    }

    /// The seconds since the start of the guest.
    pub fn uptime(&mut self) -> u64 {
        self.number("cut -d. -f1 /proc/uptime")
    }

    /// A value of /proc/meminfo in MiB.
    pub fn meminfo(&mut self, key: &str) -> u64 {
        self.number(&format!("awk '/^{key}:/ {{print int($2/1024)}}' /proc/meminfo"))
    }

    /// The number of programs that the guest's kernel killed because of missing memory.
    pub fn oom_kills(&mut self) -> u64 {
        self.number("awk '/^oom_kill / {print $2}' /proc/vmstat")
    }

    fn send(&mut self, line: &str) {
        let stream = self.line.get_mut();
        stream.write_all(format!("{line}\n").as_bytes()).unwrap();
    }

    #[track_caller]
    fn receive(&mut self) -> String {
        let mut line = String::new();
        let read = self.line.read_line(&mut line);
        assert!(read.is_ok_and(|n| n > 0), "the guest says no more after {line:?}");
        line.trim_end().to_owned()
    }
}
