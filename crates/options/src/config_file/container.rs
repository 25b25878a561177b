//! The format of a container's configuration file, `/etc/pve/nodes/<node>/lxc/<vmid>.conf`.
//!
//! It has four differences to that of a VM (pve-container: Config.pm: parse_pct_config): the section that waits for a
//! restart is `[pve:pending]`, keys contain no `-`, the name is in `hostname`, and lines `lxc.KEY: VALUE` go to LXC
//! unchanged.

use std::collections::BTreeSet;

use super::{Section, VmConfig, note_pending, numbered, value};
use vm_autoscale_model::{Cores, Mib, VmName, sanitize};

/// Options that determine the amount of CPU and memory of a container.
const SIZES: [&str; 4] = ["memory", "swap", "cores", "cpulimit"];
/// The maximum number of stored raw lines. Only few are relevant.
const RAW_MAX: usize = 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerOptions {
    /// `swap`: the memory that the container may swap out in addition to `memory`; none if not set (LXC.pm:
    /// update_lxc_config). `pct create` writes a line with 512 MiB.
    pub swap: Mib,
    /// The keys of raw lines about control groups, such as `lxc.cgroup2.memory.max`. They override the options of
    /// Proxmox VE.
    pub raw: Vec<String>,
}

impl ContainerOptions {
    /// The first raw line with one of these keys.
    pub fn raw_line(&self, names: &[&str]) -> Option<&str> {
        self.raw.iter().map(String::as_str).find(|key| names.contains(key))
    }

    pub fn has_raw_memory_limit(&self) -> bool {
        self.raw_line(&Self::MEMORY_LIMITS).is_some()
    }

    /// The keys of the raw lines that override `memory`.
    pub(crate) const MEMORY_LIMITS: [&str; 2] =
        ["lxc.cgroup2.memory.max", "lxc.cgroup2.memory.high"];
}

/// Whether `text` is the configuration file of a container. Each container has `rootfs`, which cannot be deleted
/// (Config.pm: update_pct_config). A VM can have such a line by mistake, but then also has `smbios1`, which no
/// container has (API2/Qemu.pm: create_vm).
pub(super) fn is_container(text: &str) -> bool {
    let has = |key: &str| {
        let mut active = text.lines().take_while(|line| !line.starts_with('['));
        active.any(|line| line.starts_with(key))
    };
    has("rootfs:") && !has("smbios1:")
}

impl VmConfig {
    /// Parses the text of a container's configuration file. Never fails: see [`VmConfig::problems`].
    ///
    /// `cores` is 0 if it is not set: the container then uses all CPUs of the node.
    pub(super) fn parse_container(text: &str) -> Self {
        let mut config = Self {
            cores: 0,
            balloon: Some(Mib::ZERO),
            ostype: "unmanaged".to_owned(),
            ..Self::default()
        };
        let mut options = ContainerOptions { swap: Mib::ZERO, raw: Vec::new() };
        let mut pending = BTreeSet::new();
        let mut section = Section::Active;
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.trim_end();
            if line.starts_with('[') {
                section = super::header(line);
            }
            // Raw `lxc.` lines can use `=` as the separator. Lines with `#` are notes and match no option.
            let is_raw = line.starts_with("lxc.");
            let Some((key, text)) = line.split_once(|c: char| c == ':' || (c == '=' && is_raw))
            else {
                let is_empty = line.is_empty() || line.starts_with(['#', '[']);
                if !is_empty && section != Section::Other {
                    let got = sanitize(line, 60);
                    config.problem(format!("line {number} is not 'key: value': {got:?}"), true);
                }
                continue;
            };
            let key = key.trim_end();
            let text = text.trim();
            match section {
                Section::Active if key.starts_with("lxc.cgroup") => {
                    // There can be many raw lines for devices and for I/O.
                    if options.raw.len() < RAW_MAX
                        && (key.contains(".cpu") || key.contains(".memory."))
                    {
                        options.raw.push(sanitize(key, 60));
                    }
                }
                Section::Active => {
                    if let Err(why) = config.take_of_container(&mut options, key, text) {
                        let got = sanitize(text, 60);
                        let of_size = SIZES.contains(&key);
                        config
                            .problem(format!("line {number}: {key}: {why}, not {got:?}"), of_size);
                    }
                }
                Section::Pending if is_key(key) => note_pending(&mut pending, key, text),
                Section::Pending | Section::Other => {}
            }
        }
        config.set_pending(pending, text);
        if text.trim().is_empty() {
            config.problem("the file is empty".to_owned(), true);
        }
        config.container = Some(options);
        config
    }

    /// Sets one option of the running configuration.
    fn take_of_container(
        &mut self,
        options: &mut ContainerOptions,
        key: &str,
        text: &str,
    ) -> Result<(), &'static str> {
        match key {
            "hostname" => self.name = VmName::new(text),
            "memory" => self.memory = value::memory(text)?,
            "swap" => options.swap = value::mib(text)?,
            "cores" => self.cores = value::count(text)?,
            "cpulimit" => self.cpulimit = cpulimit(text)?,
            "meta" => self.uid = value::uid(text),
            "tags" => self.take_tags(text)?,
            "lock" => self.lock = Some(value::word(text)?),
            "template" => self.template = value::boolean(text)?,
            _ if numbered(key, "net") && self.uuid.is_none() => self.uuid = hardware_address(text),
            _ => {}
        }
        Ok(())
    }
}

/// A key has the form `[a-z][a-z_]*[0-9]*`.
fn is_key(key: &str) -> bool {
    let name = key.trim_end_matches(|c: char| c.is_ascii_digit());
    name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_')
}

/// Parses `cpulimit`: 0 to 8192 cores with decimals; 0 means no limit.
fn cpulimit(text: &str) -> Result<Option<Cores>, &'static str> {
    value::limit_up_to(text, 8192.0, "expected a number of cores from 0 to 8192")
}

/// The hardware address of a network card. Proxmox VE creates a new one for each container that is created or cloned,
/// and keeps it when the container moves (pve-container: Config.pm: update_pct_config; API2/LXC.pm: clone_vm).
fn hardware_address(text: &str) -> Option<String> {
    let mut pairs = text.split(',').filter_map(|part| part.split_once('='));
    let (_, address) = pairs.find(|(name, _)| name.trim() == "hwaddr")?;
    let address = address.trim();
    let well_formed =
        address.len() == 17 && address.bytes().all(|b| b.is_ascii_hexdigit() || b == b':');
    well_formed.then(|| address.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEXT: &str = "#cores%3A 64\narch: amd64\ncores: 2\ncpulimit: 1.5\nfeatures: nesting=1\nhostname: dns\n\
        memory: 1024\nnet0: name=eth0,bridge=vmbr0,hwaddr=BC:24:11:5A:3B:01,ip=dhcp,type=veth\nostype: debian\n\
        rootfs: local-zfs:subvol-200-disk-0,size=8G\nswap: 0\ntags: Infra;autoscale\nunprivileged: 1\n\
        lxc.cgroup2.devices.allow: c 10:200 rwm\nlxc.mount.entry = /dev/net dev/net none bind\n\n\
        [pve:pending]\nfeatures: nesting=1,keyctl=1\ndelete: swap\n\n[before]\nmemory: 64\nlock: x\n";

    #[test]
    fn the_running_part_is_read_and_snapshots_are_not() {
        let config = VmConfig::parse(TEXT);
        assert_eq!(config.problems, Vec::<String>::new());
        assert_eq!(config.name.as_str(), "dns");
        assert_eq!((config.cores, config.memory), (2, Mib(1024)));
        assert_eq!(config.cpulimit, Some(Cores::milli(1500)));
        assert_eq!(config.tags, ["autoscale", "infra"]);
        assert_eq!(config.tags_as_written, ["Infra", "autoscale"]);
        assert_eq!(config.pending, ["features", "swap"]);
        assert_eq!((config.lock.as_deref(), config.template), (None, false));
        assert_eq!(config.uuid.as_deref(), Some("bc:24:11:5a:3b:01"));
        let options = config.container.unwrap();
        assert_eq!(options.swap, Mib::ZERO);
        assert_eq!(options.raw_line(&["lxc.cgroup2.memory.max"]), None);
    }

    #[test]
    fn a_raw_line_for_the_same_limit_is_found_in_both_notations() {
        for line in [
            "lxc.cgroup2.memory.max: 1G",
            "lxc.cgroup2.memory.max = 1G",
            "lxc.cgroup2.memory.max=1G",
        ] {
            let options = VmConfig::parse_container(line).container.unwrap();
            let found = options.raw_line(&["lxc.cgroup2.memory.max"]);
            assert_eq!(found, Some("lxc.cgroup2.memory.max"), "{line}");
            assert_eq!(options.raw_line(&["lxc.cgroup2.memory.high"]), None);
        }
    }

    #[test]
    fn a_line_of_a_container_makes_no_container_of_a_vm() {
        let vm = "smbios1: uuid=5f2b3a44-5a0e-4c3f-8f0e-3d1f6e8d9a10\nrootfs: x\nmemory: 2048\n";
        assert_eq!(VmConfig::parse(vm).container, None);
        assert!(VmConfig::parse("rootfs: x\n").container.is_some());
    }

    #[test]
    fn unset_options_have_the_defaults_of_pve() {
        let config = VmConfig::parse_container("hostname: bare\n");
        assert_eq!((config.cores, config.memory), (0, Mib(512)));
        assert_eq!(config.cpulimit, None);
        assert_eq!(config.container.unwrap().swap, Mib::ZERO);
    }

    #[test]
    fn a_size_that_cannot_be_read_is_reported_and_unknown_keys_are_not() {
        let config = VmConfig::parse_container("memory: lots\nfuture_key: 7\n");
        assert!(config.size_problem.unwrap().contains("line 1: memory"));
        assert_eq!(config.problems.len(), 1);
    }

    #[test]
    fn a_line_that_pve_would_delete_is_a_problem() {
        let odd = VmConfig::parse("#a note\nrootfs: x\nmemory 2048\n\n[before]\nnonsense\n");
        assert_eq!(odd.problems, ["line 3 is not 'key: value': \"memory 2048\""]);
    }

    proptest! {
        #[test]
        fn no_text_makes_it_panic(text in "((memory|cores|net0|lxc.cgroup2|\\[pve:pending\\])?[ -~\n]{0,40}){0,5}") {
            VmConfig::parse_container(&text);
        }
    }
}
