//! Packs the only file system of the test VM: this program, its libraries, and the drivers of the balloon and of virtio-mem.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::guest::{INIT, MODULES};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_pve::{CommandLimits, command, error};

/// The dynamic loader of x86-64. It lists libraries by the names that it searches; /proc/self/maps resolves their links.
const LOADER: &str = "/lib64/ld-linux-x86-64.so.2";
const DIRECTORY: usize = 0o040_755;
const PROGRAM: usize = 0o100_755;

/// The archive for the kernel `release`.
pub(super) async fn build(layout: &Layout, release: &str) -> Result<Vec<u8>> {
    let read =
        |path: &Path| fs::read(path).with_context(|| format!("cannot read {}", path.display()));
    let program = std::env::current_exe()?;
    let args = ["--list".to_owned(), program.display().to_string()];
    let listed = command::run(Path::new(LOADER), &args, CommandLimits::default().read);
    let listed = error::check(listed.await)?.stdout;

    let mut files = vec![(INIT.to_owned(), program)];
    for path in listed.split_whitespace().filter(|word| word.contains('/')) {
        files.push((format!("/lib64/{}", file_name(path)), PathBuf::from(path)));
    }
    let modules = layout.root().join("lib/modules").join(release);
    let dependencies = String::from_utf8(read(&modules.join("modules.dep"))?)?;
    for (position, path) in memory_modules(&dependencies).into_iter().enumerate() {
        let name = format!("{MODULES}/{position:02}-{}", file_name(path));
        files.push((name, modules.join(path)));
    }

    let mut archive = Vec::new();
    for directory in ["/lib64", "/proc", "/sys", MODULES] {
        append(&mut archive, directory, DIRECTORY, &[]);
    }
    for (name, source) in files {
        append(&mut archive, &name, PROGRAM, &read(&source)?);
    }
    append(&mut archive, "TRAILER!!!", 0, &[]);
    Ok(archive)
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// The kernel modules for the balloon and for virtio-mem, in the order of loading. A line of modules.dep(5) is loaded from its end, and a
/// driver that is built into the kernel has no line.
pub(super) fn memory_modules(dependencies: &str) -> Vec<&str> {
    let mut modules = Vec::new();
    for (module, needs) in dependencies.lines().filter_map(|line| line.split_once(':')) {
        if let Some(("virtio_pci" | "virtio_balloon" | "virtio_mem", _)) =
            file_name(module).split_once('.')
        {
            for path in needs.split_whitespace().rev().chain([module]) {
                if !modules.contains(&path) {
                    modules.push(path);
                }
            }
        }
    }
    modules
}

/// Appends an entry in the cpio format "newc". Its header has 13 numbers, of which only the mode, the number of links and
/// the two lengths matter here.
pub(super) fn append(archive: &mut Vec<u8>, path: &str, mode: usize, content: &[u8]) {
    let name = path.trim_start_matches('/');
    let mut numbers = [0; 13];
    numbers[1] = mode;
    numbers[4] = 1;
    numbers[6] = content.len();
    numbers[11] = name.len() + 1;
    let numbers = numbers.map(|number| format!("{number:08x}")).concat();
    for part in [format!("070701{numbers}{name}\0").as_bytes(), content] {
        archive.extend_from_slice(part);
        archive.resize(archive.len().next_multiple_of(4), 0);
    }
}
