//! The format of a VM's configuration file, `/etc/pve/nodes/<node>/qemu-server/<vmid>.conf`. The module `container` has
//! the format for containers.
//!
//! The part before the first section header is the running configuration. The values in `[PENDING]` wait for a power
//! cycle, and the other sections are snapshots (qemu-server: QemuServer.pm: parse_vm_config and $confdesc). Parsing
//! never fails: invalid values of relevant options are listed in [`VmConfig::problems`], so that an invalid value
//! counts as unknown and not as the default.

mod container;
mod derived;
mod lines;
mod value;

use std::collections::{BTreeMap, BTreeSet};
use strum::{Display, EnumString};

pub use container::ContainerOptions;
pub use lines::ConfigLines;
pub use value::cpu_count;

use crate::vcpu_slots::VcpuSlots;
use crate::virtio_mem::Device;
use crate::{Args, OwnArgs};
use vm_autoscale_model::{Cores, Mib, Setting, VmName, sanitize};

/// Options that determine the amount of CPU and memory of a VM.
const SIZES: [&str; 10] = [
    "memory",
    "balloon",
    "hugepages",
    "hostpci",
    "virtiofs",
    "cores",
    "sockets",
    "smp",
    "vcpus",
    "cpulimit",
];

/// The maximum number of listed problems of one file.
const PROBLEMS_MAX: usize = 10;

/// A feature that can be plugged into the running VM (`hotplug`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, EnumString, Display)]
#[strum(serialize_all = "lowercase")]
pub enum Hotplug {
    Network,
    Disk,
    Cpu,
    /// DIMMs.
    Memory,
    Usb,
    CloudInit,
}

/// The page size that backs a VM's memory (`hugepages`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hugepages {
    Any,
    Mib2,
    /// 1 GiB pages; DIMMs then start at 1 GiB.
    Gib1,
}

/// The number of physical address bits of a VM's CPU (`cpu`). They limit the memory of the VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AddressBits {
    /// As many as the node has, but at most 40.
    #[default]
    Common,
    /// As many as the node has.
    Host,
    Exactly(u32),
}

/// The configuration file of a VM. The values are those of the running VM, not those of `[PENDING]`.
#[derive(Debug, Clone, PartialEq)]
pub struct VmConfig {
    /// The name, sanitised; empty if there is none.
    pub name: VmName,
    /// The number of cores per socket.
    pub cores: u32,
    /// The number of sockets. The old option `smp` counts if `sockets` is missing.
    pub sockets: u32,
    /// The number of plugged vCPUs; `None` means all, [`VmConfig::max_vcpus`].
    pub vcpus: Option<u32>,
    /// The CPU limit; `None` means no limit.
    pub cpulimit: Option<Cores>,
    pub memory: Mib,
    /// `balloon`, if set. 0 means that the VM has no balloon device.
    pub balloon: Option<Mib>,
    /// `shares`, if set. Only an explicit 0 keeps pvestatd from moving the balloon.
    pub shares: Option<u32>,
    /// The features that can be plugged while the VM runs.
    pub hotplug: BTreeSet<Hotplug>,
    /// Whether the VM has a NUMA topology, which memory hotplug requires.
    pub numa: bool,
    /// The options `numa0` to `numa7` of a custom topology, each with its `memory` if that is a whole number.
    pub numa_nodes: BTreeMap<String, Option<Mib>>,
    /// The page size, if the VM's memory is in huge pages.
    pub hugepages: Option<Hugepages>,
    /// The type of the guest system in Proxmox VE; `other` if not set.
    pub ostype: String,
    pub machine: Option<String>,
    /// The architecture (`arch`); `None` means that of the node.
    pub arch: Option<String>,
    /// Additional arguments for QEMU (`args`). They come last on the command line, so they override earlier ones. Our own words are
    /// left out.
    pub args: Args,
    /// Whether `args` has a quote or an escape without an end. QEMU then gets none of its words, not even ours.
    pub has_broken_args: bool,
    /// Whether the VM has a hookscript other than our example `make-room.sh`.
    pub has_foreign_hookscript: bool,
    /// Our virtio-mem device in `args`.
    pub virtio_mem: Option<Device>,
    /// Our slots for vCPUs in `args`.
    pub vcpu_slots: Option<VcpuSlots>,
    /// Whether the guest cannot see that it runs on KVM (`cpu: hidden=1`).
    pub hides_kvm: bool,
    /// `acpi: 0`.
    pub lacks_acpi: bool,
    /// Whether the VM runs without KVM (`kvm: 0`).
    pub is_emulated: bool,
    pub cpu_model: Option<String>,
    /// Whether the CPU model is defined by the admin (`custom-…`). Its properties are in another file.
    pub custom_cpu: bool,
    /// The number of node CPUs to which the VM is bound (`affinity`), if it is bound.
    pub affinity: Option<u32>,
    /// The NUMA nodes of the host to which the VM's NUMA nodes are bound (`numaN: …,hostnodes=…,policy=bind`).
    pub bound_to: BTreeSet<u64>,
    /// Whether the VM's memory is encrypted (`amd-sev`, `intel-tdx`). The node cannot reclaim any of it.
    pub confidential: bool,
    /// Whether the VM shares a directory through virtiofs, which prevents memory hotplug.
    pub virtiofs: bool,
    /// Whether a device of the node is passed through to the VM. QEMU then pins all of the VM's memory.
    pub passthrough: bool,
    /// The number of `hostpciN` options.
    pub pci_devices: u32,
    /// Whether a device of the VM uses the kernel's vhost, which limits the number of DIMMs.
    pub vhost: bool,
    /// Whether `args` lock or preallocate the VM's memory, or place it in huge pages.
    pub keeps_memory: bool,
    /// The value that `args` give to the balloon's `deflate-on-oom`, if any.
    pub deflate_on_oom: Option<bool>,
    pub address_bits: AddressBits,
    /// Whether the guest agent is enabled.
    pub agent: bool,
    /// The tags, in lower case, sorted, without duplicates.
    pub tags: Vec<String>,
    /// The tags with their original spelling and order.
    pub tags_as_written: Vec<String>,
    /// The configuration lock (`backup`, `migrate`, …), while one is held.
    pub lock: Option<String>,
    pub template: bool,
    /// `onboot`: whether the VM starts with its node.
    pub starts_with_node: bool,
    /// The UUID of the firmware (`smbios1: uuid=…`), in lower case. Proxmox VE gives each new VM its own UUID, which
    /// stays the same when the VM moves (qemu-server: API2/Qemu.pm: create_vm, clone_vm).
    pub uuid: Option<String>,
    /// The `uid` in `meta`, which Proxmox VE 9.3 gives to each guest.
    pub uid: Option<String>,
    /// The VM's generation ID (`vmgenid`). Proxmox VE creates a new one for each clone and each restored backup, and at
    /// each rollback to a snapshot (QemuConfig.pm: __snapshot_rollback_hook; QemuServer.pm:
    /// restore_update_config_line).
    pub generation: Option<String>,
    /// The creation time in seconds since 1970 (`meta: ctime=…`). A clone has the time of its source (API2/Qemu.pm:
    /// clone_vm).
    pub created: Option<u64>,
    /// The names of the options that `[PENDING]` sets or deletes, sorted.
    pub pending: Vec<String>,
    /// The configuration with its pending values, if the guest has any. See [`VmConfig::next`].
    pub with_pending: Option<Box<Self>>,
    /// The `memory` that `[PENDING]` of a VM sets.
    pub pending_memory: Option<Mib>,
    /// The problems of the file. If there are any, the other fields are not reliable.
    pub problems: Vec<String>,
    /// The first problem that leaves the amount of CPU or memory unknown.
    pub size_problem: Option<String>,
    /// The options that only a container has; `None` for a VM.
    pub container: Option<ContainerOptions>,
}

impl Default for VmConfig {
    /// The defaults of Proxmox VE (QemuServer.pm: $confdesc).
    fn default() -> Self {
        Self {
            name: VmName::default(),
            cores: 1,
            sockets: 1,
            vcpus: None,
            cpulimit: None,
            memory: Mib(512),
            balloon: None,
            shares: None,
            hotplug: value::HOTPLUG_DEFAULT.into(),
            numa: false,
            numa_nodes: BTreeMap::new(),
            hugepages: None,
            ostype: "other".to_owned(),
            machine: None,
            arch: None,
            args: Args::default(),
            has_broken_args: false,
            has_foreign_hookscript: false,
            virtio_mem: None,
            vcpu_slots: None,
            hides_kvm: false,
            lacks_acpi: false,
            is_emulated: false,
            cpu_model: None,
            custom_cpu: false,
            affinity: None,
            bound_to: BTreeSet::new(),
            confidential: false,
            virtiofs: false,
            passthrough: false,
            pci_devices: 0,
            vhost: false,
            keeps_memory: false,
            deflate_on_oom: None,
            address_bits: AddressBits::Common,
            agent: false,
            tags: Vec::new(),
            tags_as_written: Vec::new(),
            lock: None,
            template: false,
            starts_with_node: false,
            uuid: None,
            uid: None,
            generation: None,
            created: None,
            pending: Vec::new(),
            with_pending: None,
            pending_memory: None,
            problems: Vec::new(),
            size_problem: None,
            container: None,
        }
    }
}

/// The part of the file that a line belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Section {
    Active,
    Pending,
    Other,
}

impl VmConfig {
    /// Parses the text of a configuration file. Never fails: see [`VmConfig::problems`].
    pub fn parse(text: &str) -> Self {
        if container::is_container(text) {
            return Self::parse_container(text);
        }
        let mut config = Self::default();
        let mut sockets = None;
        let mut smp = None;
        let mut pending = BTreeSet::new();
        let mut sets_memory = false;
        let mut section = Section::Active;
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.trim_end();
            // Lines with `#` are the notes of the VM and contain no options.
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            if line.starts_with('[') {
                section = header(line);
                continue;
            }
            if section == Section::Other {
                continue;
            }
            let Some((key, value)) = key_value(line) else {
                let got = sanitize(line, 60);
                config.problem(format!("line {number} is not 'key: value': {got:?}"), true);
                continue;
            };
            if section == Section::Pending {
                note_pending(&mut pending, key, value);
                sets_memory |= key == "memory";
                continue;
            }
            let understood = match key {
                "sockets" => value::count(value).map(|n| sockets = Some(n)),
                "smp" => value::count(value).map(|n| smp = Some(n)),
                _ => config.set_option(key, value),
            };
            if let Err(why) = understood {
                let got = sanitize(value, 60);
                let of_size = SIZES.iter().any(|option| key.starts_with(option));
                config.problem(format!("line {number}: {key}: {why}, not {got:?}"), of_size);
            }
        }

        // QemuServer.pm: config_to_command: `smp` is the old name, and `sockets` has precedence.
        config.sockets = sockets.or(smp).unwrap_or(1);
        config.set_pending(pending, text);
        config.pending_memory = sets_memory.then_some(config.next().memory);
        config.take_args();
        if text.trim().is_empty() {
            config.problem("the file is empty".to_owned(), true);
        }
        config
    }

    /// Stores the names of the `pending` options, and the configuration that follows from their values in `text`.
    fn set_pending(&mut self, pending: BTreeSet<String>, text: &str) {
        self.with_pending = (!pending.is_empty()).then(|| Self::at_next_start(text).into());
        self.pending = pending.into_iter().collect();
    }

    fn problem(&mut self, problem: String, of_size: bool) {
        if of_size && self.size_problem.is_none() {
            self.size_problem = Some(problem.clone());
        }
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(problem);
        }
    }

    /// Sets one option of the running configuration. Irrelevant options are ignored, as in Proxmox VE.
    fn set_option(&mut self, key: &str, text: &str) -> Result<(), &'static str> {
        match key {
            "name" => self.name = VmName::new(text),
            "cores" => self.cores = value::count(text)?,
            "vcpus" => self.vcpus = Some(value::count(text)?),
            "cpulimit" => self.cpulimit = value::cpulimit(text)?,
            "memory" => self.memory = value::memory(text)?,
            "balloon" => self.balloon = Some(value::mib(text)?),
            "shares" => self.shares = Some(value::shares(text)?),
            "hotplug" => self.hotplug = value::hotplug(text)?,
            "numa" => self.numa = value::boolean(text)?,
            "hugepages" => self.hugepages = Some(value::hugepages(text)?),
            "ostype" => self.ostype = value::word(text)?,
            "cpu" => {
                self.address_bits = value::address_bits(text)?;
                self.cpu_model = value::cpu_model(text);
                self.hides_kvm = value::hides_kvm(text);
                self.custom_cpu = self.cpu_model.as_ref().is_some_and(|m| m.starts_with("custom-"));
            }
            "arch" => self.arch = Some(value::word(text)?),
            "args" => {
                let (own, rest) = OwnArgs::find(text);
                let args = Args::split(&rest);
                self.has_broken_args = args.is_none();
                self.args = args.unwrap_or_default();
                self.set_own_args(own);
            }
            "hookscript" => self.has_foreign_hookscript = !text.ends_with("/make-room.sh"),
            "acpi" => self.lacks_acpi = value::boolean(text) == Ok(false),
            "kvm" => self.is_emulated = value::boolean(text) == Ok(false),
            "affinity" => self.affinity = Some(value::cpu_count(text)?),
            "amd-sev" | "intel-tdx" => self.confidential = true,
            "machine" => self.machine = value::machine(text),
            "agent" => self.agent = value::agent(text)?,
            "tags" => self.take_tags(text)?,
            "lock" => self.lock = Some(value::word(text)?),
            "smbios1" => self.uuid = value::uuid(text),
            "vmgenid" => self.generation = value::well_formed_uuid(text),
            "meta" => (self.created, self.uid) = (value::created(text), value::uid(text)),
            "template" => self.template = value::boolean(text)?,
            "onboot" => self.starts_with_node = value::boolean(text).is_ok_and(|onboot| onboot),
            _ if numbered(key, "numa") => {
                self.numa_nodes.insert(key.to_owned(), value::numa_memory(text));
                self.bound_to.extend(value::bound_nodes(text));
            }
            _ if numbered(key, "virtiofs") => self.virtiofs = true,
            _ if numbered(key, "hostpci") => {
                self.passthrough = true;
                self.pci_devices = self.pci_devices.saturating_add(1);
            }
            _ if numbered(key, "net") => self.vhost |= value::uses_vhost(text),
            _ => {}
        }
        Ok(())
    }

    /// Sets the tags. A guest with an invalid tag still counts as opted in, but is not changed.
    fn take_tags(&mut self, text: &str) -> Result<(), &'static str> {
        self.tags = value::well_formed_tags(text);
        self.tags_as_written = value::list_as_written(text);
        value::tags(text).map(drop)
    }

    /// Whether one of `numa0` to `numa7` defines a custom topology, which prevents memory hotplug.
    pub fn has_custom_numa(&self) -> bool {
        !self.numa_nodes.is_empty()
    }

    pub(super) fn with(&self, settings: &[&Setting]) -> Self {
        let mut config = self.clone();
        for setting in settings {
            // The only option that is ever advised to go.
            if setting.target() == ("balloon", None) {
                config.balloon = None;
            } else if let Err(why) = config.set_option(&setting.option, &setting.value) {
                config.problem(format!("{}: {why}", setting.option), true);
            }
        }
        config
    }
}

/// The section that a header line starts. Only `[PENDING]` and a container's `[pve:pending]` are relevant, in upper or
/// lower case.
fn header(line: &str) -> Section {
    if line.eq_ignore_ascii_case("[pending]") || line.eq_ignore_ascii_case("[pve:pending]") {
        Section::Pending
    } else {
        Section::Other
    }
}

/// Splits `key: value`. A key is `[a-z][a-z_-]*[0-9]*` at the start of the line.
fn key_value(line: &str) -> Option<(&str, &str)> {
    let (key, value) = line.split_once(':')?;
    let name = key.trim_end_matches(|c: char| c.is_ascii_digit());
    let well_formed = name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_' || b == b'-');
    well_formed.then(|| (key, value.trim()))
}

/// Whether `key` is `prefix` with a number.
fn numbered(key: &str, prefix: &str) -> bool {
    key.strip_prefix(prefix).is_some_and(|n| !n.is_empty() && n.bytes().all(|b| b.is_ascii_digit()))
}

/// Adds the options that a line of `[PENDING]` sets or deletes (`delete: vcpus,!balloon`; `!` forces the deletion).
fn note_pending(pending: &mut BTreeSet<String>, key: &str, value: &str) {
    if key == "delete" {
        let names = value::list(value).map(|name| name.trim_start_matches('!'));
        pending.extend(names.map(|name| sanitize(name, 60)));
    } else if key != "meta" {
        // No start applies the `meta` of an unfinished restore (GuestIdentity.pm: set_pending_uid).
        pending.insert(key.to_owned());
    }
}

#[cfg(test)]
mod tests;
