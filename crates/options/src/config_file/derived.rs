//! Properties that are derived from a guest's configuration.

use std::collections::{BTreeMap, BTreeSet};

use super::value::{list, well_formed_tags};
use super::{Section, VmConfig, header, key_value, note_pending};
use crate::vcpu_slots::{self, Filling};
use crate::{Hotplug, OwnArgs, launch};
use vm_autoscale_model::{
    AutoBallooning, CapabilityCause, ConfiguredOptions, Cores, GuestKind, Identity, Mib, NextStart,
    SizeOption, VmId,
};

impl VmConfig {
    /// Whether `config` is that of a VM with a guest agent that runs Linux, or may do so.
    pub fn has_guest_agent(&self) -> bool {
        self.agent && (self.is_linux() || self.has_unknown_system())
    }

    pub fn identity(&self) -> Identity<'_> {
        Identity::new(&self.uuid, &self.uid)
    }

    pub fn kind(&self) -> GuestKind {
        match self.container {
            Some(_) => GuestKind::Lxc,
            None => GuestKind::Qemu,
        }
    }

    /// The reason why the guest `vm` must not be changed, if its configuration has an invalid line, with the remedy.
    ///
    /// Proxmox VE skips such a line, so the next `qm set` writes the file without it (QemuServer.pm: parse_vm_config,
    /// write_vm_config).
    pub fn fault(&self, vm: VmId) -> Option<String> {
        Some(self.fault_by(vm, self.problems.first()?))
    }

    /// The same for a `problem` that Proxmox VE reported.
    pub fn fault_by(&self, vm: VmId, problem: &str) -> String {
        let (program, folder) = match self.kind() {
            GuestKind::Qemu => ("qm", "qemu-server"),
            GuestKind::Lxc => ("pct", "lxc"),
        };
        format!(
            "{problem}; the next `{program} set` would delete what Proxmox VE does not understand, so the agent changes \
             nothing: correct or remove the line in /etc/pve/{folder}/{vm}.conf"
        )
    }

    /// The options that the agent can set, with their present values.
    pub fn configured_options(&self) -> ConfiguredOptions {
        let is_container = self.container.is_some();
        ConfiguredOptions {
            kind: self.kind(),
            max_vcpus: if is_container { 0 } else { self.max_vcpus() },
            cores: (is_container && self.cores > 0).then_some(self.cores),
            vcpus: self.vcpus,
            cpulimit: self.cpulimit,
            memory: self.memory,
            balloon: if !is_container { self.balloon } else { None },
            shares: self.shares,
            virtio_mem: self.virtio_mem.map_or(Mib::ZERO, |device| device.size),
            has_vcpu_slots: self.is_plugged_by_agent(),
            before_prepare: Default::default(),
        }
    }

    /// The options that differ from their configured value, and have no pending one.
    pub fn differing_from(
        &self,
        configured: &ConfiguredOptions,
    ) -> impl Iterator<Item = SizeOption> {
        let differs = |option: &SizeOption| {
            self.configured_options().get(*option) != configured.get(*option)
                && !self.is_pending(option.name())
        };
        SizeOption::ALL.into_iter().filter(differs)
    }

    /// The configuration of a VM at its next start, with the configured sizes in place of those of the agent.
    pub fn next_as_configured(&self, configured: &ConfiguredOptions) -> Self {
        let mut next = self.next().clone();
        for option in self.differing_from(configured) {
            match option {
                SizeOption::Vcpus => next.vcpus = configured.vcpus,
                SizeOption::Cpulimit => next.cpulimit = configured.cpulimit,
                SizeOption::Memory => next.memory = configured.memory,
                SizeOption::Balloon => next.balloon = configured.balloon,
                SizeOption::Shares => next.shares = configured.shares,
                SizeOption::Cores => {}
            }
        }
        next
    }

    pub fn own_args(&self) -> OwnArgs {
        OwnArgs { virtio_mem: self.virtio_mem, vcpu_slots: self.vcpu_slots }
    }

    pub fn set_own_args(&mut self, own: OwnArgs) {
        self.virtio_mem = own.virtio_mem;
        self.vcpu_slots = own.vcpu_slots;
    }

    /// sockets × cores.
    pub fn all_cores(&self) -> u32 {
        self.sockets.saturating_mul(self.cores)
    }

    /// The number of our slots for vCPUs, if they have this `filling`.
    pub fn slots_with(&self, filling: Filling) -> Option<u32> {
        let slots = self.vcpu_slots?;
        (slots.filling == filling && !self.has_broken_args).then(|| slots.count())
    }

    /// The number of vCPUs with which the VM starts without `vcpus`.
    pub fn max_vcpus(&self) -> u32 {
        self.slots_with(Filling::All).unwrap_or(self.all_cores())
    }

    /// The largest number of vCPUs that the running VM may get.
    pub fn most_vcpus(&self) -> u32 {
        match self.slots_with(Filling::Configured) {
            Some(count) if vcpu_slots::conflict(self, Filling::Configured).is_none() => count,
            _ => self.max_vcpus(),
        }
    }

    /// The same, but at most the number of node CPUs to which the VM is bound (`affinity`).
    pub fn useful_vcpus(&self) -> u32 {
        self.most_vcpus().min(self.affinity.unwrap_or(u32::MAX))
    }

    /// The number of plugged vCPUs according to the configuration.
    pub fn plugged_vcpus(&self) -> u32 {
        self.slots_with(Filling::All).or(self.vcpus).unwrap_or(self.all_cores())
    }

    /// Whether vCPUs can be plugged while the VM runs.
    pub fn has_vcpu_hotplug(&self) -> bool {
        self.hotplug.contains(&Hotplug::Cpu) || self.slots_with(Filling::Configured).is_some()
    }

    /// Whether the agent plugs the vCPUs itself, and not `qm set`. That command cannot reach our slots, and would drop the pending
    /// `vcpus` of a VM that is about to get them.
    pub fn is_plugged_by_agent(&self) -> bool {
        self.has_vcpu_hotplug() && self.vcpu_slots.or(self.next().vcpu_slots).is_some()
    }

    /// Whether the guest is any version of Windows (`ostype` wxp, w2k, wvista, win7 to win11).
    pub fn is_windows(&self) -> bool {
        self.ostype.starts_with('w')
    }

    /// Whether the guest is Linux 2.6 or later (`ostype: l26`).
    pub fn is_linux(&self) -> bool {
        self.ostype == "l26"
    }

    /// Whether `ostype` is missing or `other`, as in many VMs that are made from cloud images.
    pub fn has_unknown_system(&self) -> bool {
        self.ostype == "other"
    }

    /// This configuration with the `ostype` of Linux, if it names no system.
    #[must_use]
    pub fn as_linux(&self) -> Self {
        let mut config = self.clone();
        if config.has_unknown_system() {
            "l26".clone_into(&mut config.ostype);
        }
        config.with_pending = self.with_pending.as_ref().map(|next| next.as_linux().into());
        config
    }

    /// The CPU allocation according to the configuration: the vCPUs, or the CPU limit if it is lower.
    pub fn cores_given(&self) -> Cores {
        let vcpus = Cores::whole(self.plugged_vcpus());
        self.cpulimit.map_or(vcpus, |limit| limit.min(vcpus))
    }

    /// The memory that the VM can rely on. Above `balloon`, pvestatd takes memory back when the node has too little, or
    /// never gives it (`pve-manager: PVE/AutoBalloon.pm: compute_alg1`).
    pub fn memory_given(&self) -> Mib {
        let balloon = self.balloon.filter(|balloon| *balloon > Mib::ZERO);
        balloon.map_or(self.memory, |balloon| balloon.min(self.memory))
    }

    /// Whether the VM has the architecture x86_64 on this `node`. Without `arch`, it has that of the node (Helpers.pm:
    /// get_vm_arch). The other architectures in Proxmox VE have the machine type `virt` (Machine.pm: $default_machines).
    pub fn is_x86(&self, node: crate::ladder::DimmLimits) -> bool {
        let virt = self.machine.as_deref().is_some_and(|m| m.starts_with("virt"));
        !virt && self.arch.as_deref().map_or(!node.is_arm, |arch| arch == "x86_64")
    }

    /// The version in a machine type such as `pc-i440fx-9.2+pve1`; `None` means the newest version.
    pub fn machine_version(&self) -> Option<(u32, u32)> {
        let version = self.machine.as_deref()?.rsplit('-').next()?;
        let (major, rest) = version.split_once('.')?;
        let minor: String = rest.chars().take_while(char::is_ascii_digit).collect();
        Some((major.parse().ok()?, minor.parse().ok()?))
    }

    /// The reason why a balloon could not return memory to the node, if there is one.
    pub fn pinned_because(&self) -> Option<CapabilityCause> {
        if self.hugepages.is_some() {
            return Some(CapabilityCause::HugePages);
        }
        if self.passthrough {
            return Some(CapabilityCause::Passthrough);
        }
        if self.keeps_memory {
            return Some(CapabilityCause::PinnedByArgs);
        }
        self.confidential.then_some(CapabilityCause::Encrypted)
    }

    /// Whether the VM occupies all of its memory from its start. Proxmox VE preallocates only huge pages (`Memory.pm`);
    /// `args` can preallocate or lock any memory; and QEMU pins all memory for a passed-through device, because the
    /// device can write to any address.
    pub fn is_pinned(&self) -> bool {
        self.hugepages.is_some() || self.passthrough || self.keeps_memory
    }

    /// Whether QEMU takes all memory of the VM from the node's ordinary pages at its start, for a passed-through device.
    pub fn pins_for_device(&self) -> bool {
        self.passthrough && self.hugepages.is_none() && !self.keeps_memory
    }

    /// What pvestatd can do with the balloon.
    pub fn auto_ballooning(&self) -> AutoBallooning {
        AutoBallooning::of(self.memory, self.balloon, self.shares)
    }

    /// The memory of a VM at its next start; `None` for a template.
    pub fn next_start(&self) -> Option<NextStart> {
        let next = self.next();
        let has_ceiling =
            next.shares == Some(0) && next.balloon > Some(Mib::ZERO) && !next.is_windows();
        let size = if next.is_pinned() { next.memory } else { next.memory_given() };
        let is_expected = next.starts_with_node || has_ceiling && size < next.memory;
        (self.container.is_none() && !self.template).then_some(NextStart {
            size,
            ceiling: has_ceiling.then_some(next.memory),
            deflates: next.deflate_on_oom == Some(true),
            is_expected,
            // Huge pages come from a pool of their own.
            pins_memory: next.is_pinned() && next.hugepages.is_none(),
        })
    }

    pub fn has_balloon(&self) -> bool {
        self.balloon != Some(Mib::ZERO)
    }

    /// Notes whether raw QEMU arguments pass a device through, add a vhost device, keep the VM's memory allocated, or
    /// let the balloon deflate.
    pub(super) fn take_args(&mut self) {
        let args = self.args.words();
        let passed_through = args.iter().any(|word| launch::is_passthrough(word));
        let mut options = self.args.options();
        let keeps_memory = options.any(|option| launch::keeps_memory(option.name, option.value));
        let is_vhost = |part: &str| part == "vhost=on" || part.starts_with("vhost-");
        self.vhost |= args.iter().flat_map(|word| word.split(',')).any(is_vhost);
        self.passthrough |= passed_through;
        self.keeps_memory = keeps_memory;
        self.deflate_on_oom = launch::deflate_on_oom(args);
    }

    /// The configuration with which the guest starts next time.
    pub fn next(&self) -> &Self {
        self.with_pending.as_deref().unwrap_or(self)
    }

    /// The pending options that change a VM with the `configured` ones. A grown VM has its configured `vcpus` and `memory` pending, which do not count.
    pub fn pending_changes(&self, configured: &ConfiguredOptions) -> Vec<String> {
        let mut pending = self.pending.clone();
        pending.retain(|option| match option.as_str() {
            "vcpus" => self.next().vcpus != configured.vcpus,
            "memory" => self.container.is_some() || self.next().memory != configured.memory,
            _ => true,
        });
        pending
    }

    /// Whether the VM has saved its memory to a disk, and has stopped (QemuServer.pm: vm_suspend).
    pub fn is_hibernated(&self) -> bool {
        self.lock.as_deref() == Some("suspended")
    }

    /// Whether a value of `option` waits for a power cycle.
    pub fn is_pending(&self, option: &str) -> bool {
        self.pending.iter().any(|pending| pending == option)
    }

    /// The configuration of the guest at its next start, with the values of `[PENDING]` (QemuServer.pm:
    /// vmconfig_apply_pending). `text` is the content of the file, as in [`VmConfig::parse`].
    pub(super) fn at_next_start(text: &str) -> Self {
        let mut active = Vec::new();
        let mut pending = Vec::new();
        let mut section = Section::Active;
        for line in text.lines() {
            match section {
                _ if line.starts_with('[') => section = header(line.trim_end()),
                Section::Active => active.push(line),
                Section::Pending => {
                    pending.extend(key_value(line.trim_end()).map(|pair| (pair, line)))
                }
                Section::Other => {}
            }
        }
        let mut replaced = BTreeSet::new();
        for ((key, value), _) in &pending {
            note_pending(&mut replaced, key, value);
        }
        active.retain(|line| {
            key_value(line.trim_end()).is_none_or(|(key, _)| !replaced.contains(key))
        });
        let set = pending.iter().filter(|((key, _), _)| !matches!(*key, "delete" | "meta"));
        active.extend(set.map(|(_, line)| *line));
        Self::parse(&active.join("\n"))
    }

    /// Whether the configuration `text` has the result of `qm set` or `pct set` with `options`. Pending values do not count.
    pub fn has_options(text: &str, options: &[(&str, String)]) -> bool {
        let active = text.lines().take_while(|line| !line.starts_with('['));
        let active: BTreeMap<_, _> = active.filter_map(|line| key_value(line.trim_end())).collect();
        options.iter().all(|(option, value)| match (*option, active.get(option)) {
            ("delete", _) => list(value).all(|deleted| !active.contains_key(deleted)),
            // Proxmox VE sorts the tags.
            ("tags", Some(tags)) => well_formed_tags(tags) == well_formed_tags(value),
            (_, written) => written == Some(&value.as_str()),
        })
    }

    /// The configuration `text` with `value` as the active value of `option`. All other lines stay as they are.
    pub fn text_with(text: &str, option: &str, value: u64) -> String {
        let mut lines: Vec<&str> = text.split('\n').collect();
        let first_section = lines.iter().position(|line| line.starts_with('['));
        let active = &lines[..first_section.unwrap_or(lines.len())];
        let new = format!("{option}: {value}");
        // If an option has several lines, the last one counts.
        let is_option = |line: &&str| key_value(line).is_some_and(|(key, _)| key == option);
        match active.iter().rposition(is_option) {
            Some(old) => lines[old] = &new,
            None => {
                let last = active.iter().rposition(|line| !line.is_empty());
                lines.insert(last.map_or(0, |last| last + 1), &new);
            }
        }
        lines.join("\n")
    }

    /// The configurations in the VM's snapshots. `text` is the content of the file, as in [`VmConfig::parse`].
    pub fn at_snapshots(text: &str) -> Vec<Self> {
        let mut snapshots: Vec<String> = Vec::new();
        let mut section = Section::Active;
        for line in text.lines() {
            if line.starts_with('[') {
                section = header(line.trim_end());
                if section == Section::Other {
                    snapshots.push(String::new());
                }
            } else if let Section::Other = section
                && let Some(snapshot) = snapshots.last_mut()
            {
                *snapshot += line;
                snapshot.push('\n');
            }
        }
        snapshots.iter().map(|text| Self::parse(text)).collect()
    }
}
