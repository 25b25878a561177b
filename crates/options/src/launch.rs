//! The options with which a VM's QEMU process was started, from its command line. They show the real state if the
//! configuration file is not readable or was changed since the start.
//!
//! Source of the formats: `qemu-server: QemuServer.pm: config_to_command`, `QemuServer/Memory.pm: config`.

use vm_autoscale_model::Mib;

/// The relevant start options of a QEMU process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Launch {
    /// The guest's memory at the start, including the DIMMs at that time. `None` if the command line does not contain
    /// it.
    pub memory: Option<Mib>,
    /// Whether DIMMs can have been plugged since the start.
    pub grows: bool,
    /// Whether the guest occupies all of its memory from the start: huge pages, locked memory, or a passed-through
    /// device.
    pub pinned: bool,
    /// Whether the guest continued instead of booting: after a live migration, a hibernation or a rollback with its memory
    /// (`QemuServer/StateFile.pm: statefile_cmdline_option`).
    pub resumed: bool,
    /// Whether the balloon device offers `deflate-on-oom` to the guest.
    pub deflates_on_oom: bool,
}

impl Launch {
    /// Parses a command line from /proc, whose words are separated by NUL.
    pub fn parse(command_line: &[u8]) -> Self {
        let words: Vec<String> = command_line
            .split(|byte| *byte == 0)
            .map(|word| String::from_utf8_lossy(word).into_owned())
            .collect();
        let mut launch = Self::default();
        let mut dimms = Mib::ZERO;
        for pair in words.windows(2) {
            let option = pair[0].trim_start_matches('-');
            let value = pair[1].as_str();
            if !pair[0].starts_with('-') {
                continue;
            }
            match option {
                "m" => {
                    launch.memory = boot_memory(value);
                    launch.grows = property(value, "maxmem").is_some();
                }
                // `-m` does not include the DIMMs. Each DIMM has its own `-object`.
                "object" if property(value, "id").is_some_and(|id| id.starts_with("mem-dimm")) => {
                    dimms =
                        dimms + property(value, "size").and_then(parse_size).unwrap_or_default();
                }
                "incoming" | "loadstate" => launch.resumed = true,
                _ => {}
            }
            let passed_through = option == "device" && is_passthrough(value);
            launch.pinned |= passed_through || keeps_memory(option, value);
        }
        launch.memory = launch.memory.map(|boot| boot + dimms);
        launch.deflates_on_oom = deflate_on_oom(&words) == Some(true);
        launch
    }
}

/// The value that the arguments `words` of QEMU give to the balloon's property `deflate-on-oom`, if any. A property of the
/// device overrides a `-global`, and a later argument an earlier one.
pub(super) fn deflate_on_oom(words: &[impl AsRef<str>]) -> Option<bool> {
    const NAME: &str = "deflate-on-oom";
    const DRIVERS: [&str; 2] = ["virtio-balloon-pci", "virtio-balloon-device"];
    let mut global = None;
    let mut of_device = None;
    for pair in words.windows(2) {
        let option = pair[0].as_ref();
        let value = pair[1].as_ref();
        let of = |owner: &str| property(value.strip_prefix(owner)?.strip_prefix('.')?, NAME);
        match option.strip_prefix("--").or(option.strip_prefix('-')) {
            Some("global") => {
                let is_long_form = property(value, "property") == Some(NAME)
                    && property(value, "driver").is_some_and(|name| DRIVERS.contains(&name));
                let long = if is_long_form { property(value, "value") } else { None };
                global = DRIVERS.into_iter().find_map(of).or(long).or(global);
            }
            Some("set") => of_device = of("device.balloon0").or(of_device),
            Some("device") => of_device = property(value, NAME).or(of_device),
            _ => {}
        }
    }
    let value = of_device.or(global)?;
    Some(matches!(value, "on" | "yes" | "true" | "y"))
}

/// Whether a `-device` argument passes a device of the node through. VFIO then pins all of the guest's memory.
pub(super) fn is_passthrough(device: &str) -> bool {
    device.starts_with("vfio-") || device.contains("\"driver\":\"vfio-")
}

/// Whether an option of QEMU keeps all of the guest's memory on the node: locked, preallocated or in huge pages (QEMU's
/// manual: `-overcommit`, `-mem-prealloc`, `-mem-path`; `-realtime` in earlier versions).
pub(super) fn keeps_memory(option: &str, value: &str) -> bool {
    let is_on = |key| matches!(property(value, key), Some("on" | "yes" | "true" | "on-fault"));
    match option {
        "mem-prealloc" => true,
        "overcommit" => is_on("mem-lock"),
        "realtime" => is_on("mlock"),
        "mem-path" => value.contains("hugepages"),
        "object" => value.contains("hugepages") || is_on("prealloc"),
        _ => false,
    }
}

/// The value of `-m`: `4096` or `size=1024,slots=255,maxmem=524288M`.
fn boot_memory(value: &str) -> Option<Mib> {
    property(value, "size").or_else(|| value.split(',').next()).and_then(parse_size)
}

/// The value of `key` in `a=b,c=d`.
fn property<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.split(',')
        .find_map(|part| part.split_once('=').filter(|(name, _)| *name == key))
        .map(|(_, value)| value)
}

/// Parses a size in QEMU's format. Without a suffix, `-m` counts MiB; Proxmox VE uses no suffix other than `M`.
fn parse_size(text: &str) -> Option<Mib> {
    let (number, factor) = match text.strip_suffix(['G', 'g']) {
        Some(number) => (number, 1024),
        None => (text.trim_end_matches(['M', 'm']), 1),
    };
    let number: u64 = number.parse().ok()?;
    Some(Mib(number.checked_mul(factor)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn launch(words: &str) -> Launch {
        Launch::parse(words.replace(' ', "\0").as_bytes())
    }

    #[test]
    fn the_memory_size_comes_from_the_command_line_of_qemu() {
        let plain = launch("/usr/bin/kvm -id 101 -smp 2,sockets=1 -m 4096 -object x");
        assert_eq!(plain.memory, Some(Mib(4096)));
        assert!(!plain.grows && !plain.pinned);
        // The format is that of qemu-server: src/test/cfg2cmd/memory-hotplug.conf.cmd.
        let dimms = launch(
            "kvm -m size=1024,slots=255,maxmem=524288M -object memory-backend-ram,id=ram-node0,size=1024M \
             -object memory-backend-ram,id=mem-dimm0,size=512M -device pc-dimm,id=dimm0,memdev=mem-dimm0,node=0",
        );
        assert_eq!((dimms.memory, dimms.grows), (Some(Mib(1536)), true));
        assert_eq!(launch("kvm -name x").memory, None);
    }

    #[test]
    fn huge_pages_and_passed_through_devices_pin_it() {
        for words in [
            "kvm -m 1024 -device vfio-pci,host=0000:01:00.0,id=hostpci0",
            "kvm -m 1024 -object memory-backend-file,id=ram-node0,size=1024M,mem-path=/run/hugepages/kvm/2048kB",
            "kvm -m 1024 -overcommit mem-lock=on",
            "kvm -m 1024 -mem-prealloc -name x",
        ] {
            assert!(launch(words).pinned, "{words}");
        }
        assert!(!launch("kvm -m 1024 -name vfio-pci -overcommit mem-lock=off").pinned);
    }

    #[test]
    fn deflate_on_oom_is_found_in_each_spelling() {
        let global = "-global virtio-balloon-pci.deflate-on-oom=on";
        for words in [
            global,
            "--global virtio-balloon-device.deflate-on-oom=true",
            "-global driver=virtio-balloon-pci,property=deflate-on-oom,value=on",
            "-set device.balloon0.deflate-on-oom=on",
            "-device virtio-balloon-pci,id=balloon0,deflate-on-oom=on",
        ] {
            assert!(launch(words).deflates_on_oom, "{words}");
        }
        for words in [
            "-name virtio-balloon-pci.deflate-on-oom=on",
            "-global virtio-balloon-ccw.deflate-on-oom=on",
            &format!("{global} -global virtio-balloon-pci.deflate-on-oom=off"),
            &format!("-set device.balloon0.deflate-on-oom=off {global}"),
        ] {
            assert!(!launch(words).deflates_on_oom, "{words}");
        }
    }

    #[test]
    fn a_migrated_or_hibernated_guest_has_not_booted() {
        for (words, resumed) in [
            ("kvm -incoming unix:/run/qemu-server/101.migrate -S", true),
            ("kvm -loadstate /dev/pve/vm-101-state", true),
            ("kvm -name incoming -S", false),
        ] {
            assert_eq!(launch(words).resumed, resumed, "{words}");
        }
    }
}
