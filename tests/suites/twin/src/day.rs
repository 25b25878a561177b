//! The description of a day: a node, its guests and the events. Memory is in MiB, and time in seconds since midnight.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The second at which the admin releases all guests and takes their preparation back.
pub const END: u32 = 24 * 3600;
/// The memory that the node itself uses.
pub const OWN_USE: i64 = 2048;
/// The memory of a QEMU process beside that of its guest.
pub const QEMU: i64 = 150;
/// The tag of the profile whose guests may grow to twice their configured size, also for a cache. All other settings are the built-in ones.
pub const LARGE: &str = "autoscale-large";
/// The same with `policy: threshold`.
pub const LARGE_BY_THRESHOLD: &str = "autoscale-threshold";
/// The same as [`LARGE`] with `prepare: true` and `cpu.shrink: always`.
pub const PREPARING: &str = "autoscale-preparing";
/// The tag of the profile with `shrink: always`. Without that setting, the agent never reduces a container.
pub const SHRINKING: &str = "autoscale-shrinking";
/// The tags of the profiles with `mode: recommend`, and with both methods off.
pub const RECOMMENDING: &str = "autoscale-recommending";
pub const FIXED: &str = "autoscale-fixed";
/// The speed at which an ordinary job on KVM fills the page cache of its guest, in MiB a second.
pub const CACHES_FILL: i64 = 300;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(bound(deserialize = "'de: 'static"))]
pub struct Day {
    pub seed: u64,
    /// Whether the node has the memory for its reserve and for the configured sizes of all guests that ever run.
    pub sizes_fit: bool,
    pub memory: i64,
    pub swap: i64,
    /// The percentage that the admin has written as `host.max_memory`.
    #[serde(default)]
    pub max_memory: Option<i64>,
    /// Whether khugepaged takes back what balloons have freed, as it does unless `max_ptes_none` is 0.
    pub refills_huge_pages: bool,
    pub balloon: BalloonSpeed,
    pub guests: Vec<Guest>,
    /// The second from which the guests read their files.
    pub caches_fill_at: u32,
    /// The speed at which a page cache fills, in MiB a second.
    pub cache_speed: i64,
    /// In the order of their times.
    pub events: Vec<Event>,
    /// The commands for all guests at [`END`].
    pub last_commands: [Command; 2],
}

/// The speeds of a balloon in MiB a second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalloonSpeed {
    pub name: &'static str,
    pub takes_free: i64,
    /// For pages that the guest has touched.
    pub takes_touched: i64,
    pub takes_in_overload: i64,
    pub returns: i64,
}

impl BalloonSpeed {
    /// As measured on Proxmox's QEMU in emulation, which returned 215 to 292.
    pub const EMULATED: Self = Self {
        name: "emulated",
        takes_free: 201,
        takes_touched: 149,
        takes_in_overload: 45,
        returns: 215,
    };
    /// As published with HyperAlloc (EuroSys 2025). There, a balloon returned 2,396 alone, and 707 if the same thread also touched the
    /// memory. An overload slows it down as much as in emulation.
    pub const KVM: Self = Self {
        name: "KVM",
        takes_free: 1710,
        takes_touched: 973,
        takes_in_overload: 294,
        returns: 1024,
    };
}

/// A VM or a container as the admin created it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Guest {
    pub id: u32,
    pub memory: i64,
    /// The minimum of auto-ballooning.
    pub balloon: Option<i64>,
    pub cores: u32,
    /// The tag by which the guest opts in.
    pub tag: Option<&'static str>,
    /// What the configuration file says about a guest without a tag.
    #[serde(default)]
    pub listing: Option<Listing>,
    /// The option by which the admin gives a VM less CPU than its `cores`. Every container has a CPU limit.
    #[serde(default)]
    pub cap: Option<OwnOption>,
    pub system: System,
    /// Whether the kernel reports its stalls, reclaim and kills.
    pub reports_stalls: bool,
    pub onlines_dimms: bool,
    /// Whether the admin has given the VM `deflate-on-oom`.
    pub deflates_on_oom: bool,
    pub has_ha: bool,
    #[serde(default)]
    pub quirk: Option<Quirk>,
    /// How a Linux VM treats virtio-mem. Without this it has `kvm: 0`, and can grow only below a ceiling.
    #[serde(default)]
    pub plugs: Option<Plugs>,
    /// Whether the admin has set twice the size as `memory`, and the size as `balloon`, with `shares: 0`.
    #[serde(default)]
    pub has_ceiling: bool,
    #[serde(default)]
    pub sibling: Option<Sibling>,
    /// The memory of the programs that always run.
    pub base: i64,
    /// The size of the files that the guest reads into its cache.
    pub files: i64,
    pub begins: Begins,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum System {
    Linux,
    Windows,
    /// A container without swap. Its programs can use transparent huge pages, with which they pass the soft limit at once.
    Container {
        has_huge_pages: bool,
    },
}

/// The ways in which the README's files select a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Listing {
    /// The guest has the section of the quick start.
    Grows,
    /// The guest has the profile with which all guests share the node.
    Shares,
    /// Only a pattern selects the guest, so it has no range.
    Pattern,
}

/// A way in which a Linux VM differs from the usual one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Quirk {
    NoBalloonDriver,
    /// The kernel writes to all memory before a driver loads, as with `init_on_free=1`.
    ClearsMemory,
    LeavesVcpusOffline,
    /// A device is passed through, so QEMU takes all memory of the VM at its start.
    PinsMemory,
}

/// How a guest treats the memory of virtio-mem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Plugs {
    /// A stock Debian 12 with the guest agent. It leaves memory offline until the guest agent has changed that.
    Stock,
    /// The same, and its slab keeps a third of the plugged memory for an hour.
    KeepsSlab,
    /// The guest brings memory online by itself, as Debian 13 does.
    Onlines,
    /// A stock Debian 12 without the guest agent.
    LeavesOffline,
    NoDriver,
}

impl Plugs {
    pub fn has_guest_agent(self) -> bool {
        matches!(self, Self::Stock | Self::KeepsSlab)
    }
}

/// A VM that never opts in, and comes from the same template as a prepared one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sibling {
    /// The prepared VM, whose creation time it has.
    pub of: u32,
    pub option: Option<OwnOption>,
}

/// An option that the admin has set, and that a preparation could have set too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OwnOption {
    CpuLimit(u32),
    Vcpus(u32),
    ZeroShares,
}

/// The place of a guest at midnight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Begins {
    Running,
    Stopped,
    /// On another node, whose agent can have reduced its balloon.
    Elsewhere {
        reduced_to: Option<i64>,
    },
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Event {
    pub at: u32,
    pub what: What,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum What {
    /// A program allocates `mib` at `speed` MiB a second, keeps it for `lasts` seconds, and ends.
    Rise {
        vm: u32,
        mib: i64,
        speed: i64,
        lasts: u32,
    },
    /// For `lasts` seconds, all guests read more files than they have memory, at [`CACHES_FILL`] each.
    CachesFill {
        lasts: u32,
    },
    /// For `lasts` seconds, a VM reads `mib` of files again and again. A database reads small pages, and a backup reads a stream; the agent
    /// sees no difference.
    Reads {
        vm: u32,
        mib: i64,
        is_stream: bool,
        lasts: u32,
    },
    /// The guest wants twice its configured cores.
    Busy {
        vm: u32,
        lasts: u32,
    },
    Start {
        vm: u32,
    },
    Stop {
        vm: u32,
    },
    PowerCycle {
        vm: u32,
    },
    /// The guest reboots, and its QEMU goes on.
    RebootInside {
        vm: u32,
    },
    /// The node loses its power and boots again.
    NodeReset,
    /// The node shuts its guests down one after the other, which takes `each` seconds for each, and boots again.
    NodeShutdown {
        each: u32,
    },
    /// High availability starts a guest of a failed node here.
    Failover {
        vm: u32,
    },
    /// A live migration to this node, at `speed` MiB a second.
    MigrateIn {
        vm: u32,
        speed: i64,
    },
    MigrateOut {
        vm: u32,
    },
    Trouble {
        trouble: Trouble,
        lasts: u32,
    },
    /// `systemctl stop`. Unlike after a crash, the agent makes its last changes before [`Trouble::AgentDown`] begins in the same second.
    StopService,
    /// Another tool calls `qm set`.
    Edit {
        vm: u32,
        edit: Edit,
    },
    /// The admin presses Revert on a row of the Hardware page, if that has a pending value.
    Revert {
        vm: u32,
        row: Row,
    },
    /// A snapshot without RAM.
    Snapshot {
        vm: u32,
    },
    /// A rollback to the snapshot of the second `to`. It leaves the VM stopped.
    Rollback {
        vm: u32,
        to: u32,
    },
    /// The admin saves the file of a VM with a backup.
    Save {
        vm: u32,
    },
    /// The admin replaces `vm` by the last backup of `from`, and starts it. Under another VMID, that is a clone.
    Restore {
        vm: u32,
        from: u32,
    },
    /// A command of vm-autoscale. The day without the agent leaves it out.
    Command {
        vm: u32,
        command: Command,
    },
}

/// A condition that hinders the agent for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trouble {
    /// The lock of a backup. For a stopped VM, `vzdump` also starts a QEMU that never executes the guest.
    Backup {
        vm: u32,
    },
    NoQuorum,
    HaFreeze,
    /// Each `qm` takes 17 s.
    SlowQm,
    FailingQm,
    /// The CPUs of the node are overloaded, so balloons inflate slowly.
    Overload,
    AgentDown,
    Pause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edit {
    /// As each update by Telmate's Terraform provider does.
    DeleteShares,
    /// The admin sets "Minimum memory", which turns auto-ballooning on.
    MinimumMemory(i64),
    /// A playbook sets `cores` to the number in its inventory.
    PutCoresBack,
    Memory(i64),
    /// The admin gives a VM another `memory`, and lowers a `balloon` with which Proxmox VE would refuse that.
    Resize(i64),
    /// A playbook sets `memory` and `balloon` to the same value.
    MemoryAndBalloon(i64),
    /// The Memory dialog with the same value in both fields, which deletes `balloon` and `shares`.
    MemoryDialog(i64),
    Cores(u32),
    /// The Processors dialog with an empty field for the vCPUs, which deletes `vcpus`.
    ProcessorsDialog(u32),
    /// A tool sets the `memory`, `balloon` and `cores` with which it has created the VM. Without auto-ballooning, its `balloon` is
    /// that `memory`.
    OldValues,
    OptOut(OptOut),
}

/// A row of the Hardware page of Proxmox VE.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Row {
    Memory,
    Processors,
}

impl Row {
    /// The options of the row that a VM of the twin can have. The first one is its size.
    pub fn options(self) -> [&'static str; 3] {
        match self {
            Self::Memory => ["memory", "balloon", "shares"],
            Self::Processors => ["cores", "vcpus", "cpulimit"],
        }
    }
}

/// The ways in which an admin tells the agent to leave a guest alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OptOut {
    ExcludingTag,
    TagRemoved,
    ModeRecommend,
    MethodsOff,
}

impl OptOut {
    pub const ALL: [Self; 4] =
        [Self::ExcludingTag, Self::TagRemoved, Self::ModeRecommend, Self::MethodsOff];

    fn tags(self) -> Option<&'static str> {
        match self {
            Self::ExcludingTag => Some("autoscale;no-autoscale"),
            Self::TagRemoved => None,
            Self::ModeRecommend => Some(RECOMMENDING),
            Self::MethodsOff => Some(FIXED),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    Manage,
    Release,
    Prepare {
        deflate_on_oom: bool,
    },
    /// `prepare --undo`.
    Undo,
    MakeRoom,
    /// `rightsize` gives the guest this memory.
    Rightsize(i64),
    UndoRightsize,
    /// The preparation that the agent makes by itself. No day has it as an event.
    Automatic,
}

impl Day {
    /// Whether the agent is installed at midnight with a file of the README, beside guests whose page caches are full.
    pub fn is_ordinary(&self) -> bool {
        self.guests.iter().any(|guest| guest.listing.is_some())
    }

    /// The guests that run at midnight, or have an event that starts them.
    pub fn guests_that_run(&self) -> impl Iterator<Item = &Guest> {
        self.guests.iter().filter(|guest| {
            let starts = |event: &Event| match event.what {
                What::Start { vm }
                | What::Failover { vm }
                | What::MigrateIn { vm, .. }
                | What::Restore { vm, .. } => vm == guest.id,
                _ => false,
            };
            guest.begins == Begins::Running || self.events.iter().any(starts)
        })
    }

    /// The largest configured size that `guest` is to get in this day.
    pub fn largest_size(&self, guest: &Guest) -> i64 {
        let sizes = self.events.iter().filter_map(|event| match event.what {
            What::Command { vm, command: Command::Rightsize(mib) }
            | What::Edit {
                vm,
                edit: Edit::Resize(mib) | Edit::MemoryAndBalloon(mib) | Edit::MemoryDialog(mib),
            } if vm == guest.id => Some(mib),
            _ => None,
        });
        sizes.fold(guest.memory, i64::max)
    }

    /// The largest configured sizes of the guests that run, as a percentage of the node's memory.
    pub fn overcommit(&self) -> i64 {
        let sizes = self.guests_that_run().map(|guest| self.largest_size(guest));
        sizes.sum::<i64>() * 100 / self.memory
    }
}

impl Guest {
    pub fn is_windows(&self) -> bool {
        self.system == System::Windows
    }

    pub fn pins_memory(&self) -> bool {
        self.quirk == Some(Quirk::PinsMemory)
    }

    /// Whether the guest's profile allows twice its configured size.
    pub fn may_grow(&self) -> bool {
        matches!(self.tag, Some(LARGE | LARGE_BY_THRESHOLD | PREPARING))
            || self.listing == Some(Listing::Grows)
    }

    /// Whether the admin has given the guest a minimum or a maximum, or wants it to shrink.
    pub fn has_range(&self) -> bool {
        self.may_grow() || self.listing == Some(Listing::Shares) || self.tag == Some(SHRINKING)
    }

    pub fn opts_in(&self) -> bool {
        self.tag.is_some() || self.listing.is_some()
    }

    /// The CPU that the admin lets the guest use.
    pub fn capped_cores(&self) -> u32 {
        match self.cap {
            _ if self.is_container() => self.cores / 2,
            Some(OwnOption::CpuLimit(cores) | OwnOption::Vcpus(cores)) => cores,
            Some(OwnOption::ZeroShares) | None => self.cores,
        }
    }

    pub fn is_container(&self) -> bool {
        matches!(self.system, System::Container { .. })
    }

    /// Whether the agent of the other node has written the reduced size to the file, as version 0.3.0 did. Otherwise only
    /// the running QEMU has it, and a failover starts the VM with all its memory.
    pub fn has_reduced_file(&self) -> bool {
        matches!(self.begins, Begins::Elsewhere { reduced_to: Some(_) })
            && self.id.is_multiple_of(3)
    }

    /// The memory that the guest needs without a rise.
    pub fn need_at_rest(&self) -> i64 {
        if self.is_container() { self.base } else { self.base + Self::kernel(self.memory) }
    }

    /// The configuration file.
    pub fn config(&self) -> String {
        let Self { id, memory, cores, .. } = self;
        let balloon = self.balloon.map_or(String::new(), |least| format!("balloon: {least}\n"));
        let ostype = if self.is_windows() { "win11" } else { "l26" };
        let tags = self.tag.map_or(String::new(), |tag| format!("tags: {tag}\n"));
        if self.is_container() {
            let limit = self.capped_cores();
            return format!(
                "cores: {cores}\ncpulimit: {limit}\nhostname: ct{id}\nmemory: {memory}\n\
                 rootfs: local-lvm:vm-{id}-disk-0,size=8G\nswap: 0\n{tags}"
            );
        }
        let args = if self.deflates_on_oom {
            "args: -global virtio-balloon-pci.deflate-on-oom=on\n"
        } else {
            ""
        };
        // A copy has the creation time of its source. Only these VMs are copied.
        let meta = if self.tag == Some(PREPARING) || self.sibling.is_some() {
            format!(
                "meta: creation-qemu=9.2.0,ctime=1760000{}\nvmgenid: {}\n",
                self.sibling.map_or(*id, |sibling| sibling.of),
                generation(*id, 0)
            )
        } else {
            String::new()
        };
        let of_sibling = self.sibling.and_then(|sibling| sibling.option);
        let own = match of_sibling.or(self.cap) {
            Some(OwnOption::Vcpus(vcpus)) if self.cap.is_some() => {
                format!("hotplug: disk,network,usb,cpu\nvcpus: {vcpus}\n")
            }
            Some(OwnOption::CpuLimit(limit)) => format!("cpulimit: {limit}\n"),
            Some(OwnOption::Vcpus(vcpus)) => format!("vcpus: {vcpus}\n"),
            Some(OwnOption::ZeroShares) => "shares: 0\n".to_owned(),
            None => String::new(),
        };
        let (agent, kvm) = match self.plugs {
            Some(plugs) if plugs.has_guest_agent() => ("agent: 1\n", ""),
            None if !self.is_windows() => ("", "kvm: 0\n"),
            _ => ("", ""),
        };
        let device = if self.pins_memory() { "hostpci0: 0000:01:00.0\n" } else { "" };
        let (balloon, memory) = if self.has_ceiling {
            (format!("balloon: {memory}\nshares: 0\n"), 2 * memory)
        } else {
            (balloon, *memory)
        };
        format!(
            "{agent}{args}{balloon}cores: {cores}\n{device}{kvm}memory: {memory}\n{meta}name: vm{id}\nostype: {ostype}\n{own}{tags}"
        )
    }

    /// The memory that the kernel of a VM with `memory` uses or reserves: 160 MiB and its page structures, as recorded.
    pub fn kernel(memory: i64) -> i64 {
        160 + memory / 64
    }
}

impl Edit {
    /// The options of `qm set` for `guest`; without a value, one is deleted.
    pub fn settings(self, guest: &Guest) -> Vec<(&'static str, Option<String>)> {
        let set = |option, value: i64| (option, Some(value.to_string()));
        match self {
            Self::DeleteShares => vec![("shares", None)],
            Self::MinimumMemory(mib) => vec![set("balloon", mib)],
            Self::PutCoresBack => vec![set("cores", guest.cores.into())],
            Self::Memory(mib) | Self::Resize(mib) => vec![set("memory", mib)],
            Self::MemoryAndBalloon(mib) => vec![set("memory", mib), set("balloon", mib)],
            Self::MemoryDialog(mib) => {
                vec![set("memory", mib), ("balloon", None), ("shares", None)]
            }
            Self::Cores(cores) => vec![set("cores", cores.into())],
            Self::ProcessorsDialog(cores) => vec![set("cores", cores.into()), ("vcpus", None)],
            Self::OldValues => vec![
                set("memory", guest.memory),
                set("balloon", guest.balloon.unwrap_or(guest.memory)),
                set("cores", guest.cores.into()),
            ],
            Self::OptOut(way) => vec![("tags", way.tags().map(str::to_owned))],
        }
    }
}

impl What {
    /// The guest that the event is about.
    pub fn guest(self) -> Option<u32> {
        match self {
            Self::Rise { vm, .. }
            | Self::Reads { vm, .. }
            | Self::Busy { vm, .. }
            | Self::Start { vm }
            | Self::Stop { vm }
            | Self::PowerCycle { vm }
            | Self::RebootInside { vm }
            | Self::Failover { vm }
            | Self::MigrateIn { vm, .. }
            | Self::MigrateOut { vm }
            | Self::Edit { vm, .. }
            | Self::Revert { vm, .. }
            | Self::Snapshot { vm }
            | Self::Rollback { vm, .. }
            | Self::Save { vm }
            | Self::Restore { vm, .. }
            | Self::Command { vm, .. }
            | Self::Trouble { trouble: Trouble::Backup { vm }, .. } => Some(vm),
            Self::CachesFill { .. }
            | Self::NodeReset
            | Self::StopService
            | Self::NodeShutdown { .. }
            | Self::Trouble { .. } => None,
        }
    }
}

impl Event {
    /// The second at which an event that lasts has ended.
    pub fn end(&self) -> u32 {
        self.at
            + match self.what {
                What::Rise { mib, speed, lasts, .. } => (mib / speed) as u32 + lasts,
                What::Busy { lasts, .. }
                | What::Reads { lasts, .. }
                | What::Trouble { lasts, .. }
                | What::CachesFill { lasts } => lasts,
                _ => 0,
            }
    }
}

/// The time of day of `second`.
pub fn time(second: u32) -> String {
    format!("{:02}:{:02}:{:02}", second / 3600, second / 60 % 60, second % 60)
}

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let configured: i64 = self.guests_that_run().map(|guest| guest.memory).sum();
        let (seed, memory, fills) = (self.seed, self.memory, time(self.caches_fill_at));
        writeln!(
            f,
            "TWIN_SEED={seed}: {configured} MiB of guests on a node of {memory} MiB, with {} balloons and max_memory {:?}",
            self.balloon.name, self.max_memory
        )?;
        for guest in &self.guests {
            let config = guest.config().replace('\n', ", ");
            let Guest { id, base, files, begins, quirk, plugs, listing, .. } = guest;
            writeln!(
                f,
                "  guest {id}: {config}needs {base}, files {files}, {begins:?}, quirk {quirk:?}, plugs {plugs:?}, listing {listing:?}"
            )?;
        }
        writeln!(f, "  {fills} the caches begin to fill, at {} MiB/s", self.cache_speed)?;
        for event in &self.events {
            writeln!(f, "  {} {:?}", time(event.at), event.what)?;
        }
        writeln!(f, "  {} for all guests: {:?}", time(END), self.last_commands)
    }
}

/// The `vmgenid` that Proxmox VE gives the VM `id` when it creates it, restores it or rolls it back in the second `at`.
pub(crate) fn generation(id: u32, at: u32) -> String {
    format!("{id:08}-0000-4000-8000-{at:012}")
}
