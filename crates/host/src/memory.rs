//! The memory of the node, from /proc/meminfo, and the reclaimable ZFS cache, from the statistics of ZFS.

use std::path::Path;

use super::file::{ReadError, read_text};
use vm_autoscale_model::Mib;

/// The node's memory at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeMemory {
    /// The memory that the kernel manages.
    pub total: Mib,
    /// The memory that programs can allocate without swapping (MemAvailable). The ZFS cache is not included.
    pub available: Mib,
    /// The part of the ZFS cache (ARC) that ZFS frees under memory pressure: its size above its minimum. Zero without
    /// ZFS.
    pub arc_reclaimable: Mib,
    /// The discarded parts of transparent huge pages. A balloon discards 4 KiB at a time, and the kernel splits such pages only under
    /// memory pressure (mm/huge_memory.c: deferred_split_scan), so MemAvailable does not include them.
    pub discarded: Mib,
    pub swapped: Mib,
}

impl NodeMemory {
    /// Reads `meminfo` and the ZFS statistics under `proc`.
    ///
    /// # Errors
    /// When `meminfo` cannot be read or parsed. If the ZFS statistics cannot be read, the reclaimable cache counts as
    /// zero.
    pub fn read(proc: &Path) -> Result<Self, ReadError> {
        let path = proc.join("meminfo");
        let meminfo = read_text(&path)?;
        let arc = Self::arc_reclaimable(proc).unwrap_or(Mib::ZERO);
        Self::parse(&meminfo, arc).map_err(|why| ReadError::content(&path, why))
    }

    /// The part of the ZFS cache that ZFS frees under memory pressure; zero without ZFS.
    pub fn arc_reclaimable(proc: &Path) -> Result<Mib, ReadError> {
        let path = proc.join("spl/kstat/zfs/arcstats");
        match read_text(&path) {
            Ok(text) => reclaimable(&text)
                .ok_or_else(|| ReadError::content(&path, "expected size and c_min")),
            Err(error) if error.is_missing() => Ok(Mib::ZERO),
            Err(error) => Err(error),
        }
    }

    /// The memory that KSM saves by merging equal pages (admin-guide/mm/ksm.rst: pages_sharing); `None` without KSM.
    pub fn merged(sys: &Path) -> Option<Mib> {
        let text = read_text(&sys.join("kernel/mm/ksm/pages_sharing")).ok()?;
        let pages: u64 = text.trim().parse().ok()?;
        Some(Mib::from_bytes(pages.saturating_mul(4096)))
    }

    /// The counters with these `names` in `vmstat`; `None` for each that the kernel does not report.
    pub fn counters<const N: usize>(proc: &Path, names: [&str; N]) -> [Option<u64>; N] {
        let text = read_text(&proc.join("vmstat")).unwrap_or_default();
        names.map(|name| {
            text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
        })
    }

    fn parse(meminfo: &str, arc_reclaimable: Mib) -> Result<Self, String> {
        let field = |name: &str| kib(meminfo, name).ok_or_else(|| format!("expected {name}"));
        let optional = |name| kib(meminfo, name).unwrap_or_default();
        let listed = optional("Active(anon)") + optional("Inactive(anon)");
        let in_use = kib(meminfo, "AnonPages")
            .map(|mapped| mapped + optional("Shmem") + optional("SwapCached"));
        Ok(Self {
            discarded: listed.saturating_sub(in_use.unwrap_or(listed)),
            total: field("MemTotal")?,
            available: field("MemAvailable")?,
            arc_reclaimable,
            swapped: optional("SwapTotal").saturating_sub(optional("SwapFree")),
        })
    }

    /// The memory that can be given to guests: available memory, the reclaimable ZFS cache, and discarded parts of huge pages.
    ///
    /// With swap space, the kernel swaps out used memory before it asks the shrinker that frees the discarded parts (mm/vmscan.c:
    /// shrink_node_memcgs). They therefore count only as far as they exceed the swap space in use. Leaving them out altogether
    /// would hide most of what a balloon frees, and the agent would reclaim three times as much from the guests.
    pub fn free(self) -> Mib {
        self.available + self.arc_reclaimable + self.discarded.saturating_sub(self.swapped)
    }
}

/// The value of a line `Name:   123 kB`.
fn kib(text: &str, name: &str) -> Option<Mib> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    let number: u64 = value.trim().strip_suffix("kB")?.trim_end().parse().ok()?;
    Some(Mib(number / 1024))
}

/// The size of the ARC above its minimum, from lines `name type value`.
fn reclaimable(arcstats: &str) -> Option<Mib> {
    let value = |name: &str| {
        arcstats.lines().find_map(|line| {
            let mut words = line.split_whitespace();
            let found = words.next()? == name;
            found.then(|| words.nth(1)?.parse::<u64>().ok()).flatten()
        })
    };
    Some(Mib::from_bytes(value("size")?.saturating_sub(value("c_min")?)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MEMINFO: &str = "MemTotal:       24683656 kB\nMemFree:        18948972 kB\n\
        MemAvailable:   22986128 kB\nBuffers:           21236 kB\nHugePages_Total:       0\n";

    /// The format of arcstats: two header lines, then name, type, value.
    fn arcstats(size: u64, minimum: u64) -> String {
        format!(
            "9 1 0x01 147 39984 5016498041 1055262331391\nname                            type data\n\
             hits                            4    1\nc                               4    8589934592\n\
             c_min                           4    {minimum}\nc_max                           4    8589934592\n\
             size                            4    {size}\noverhead_size                   4    7\n"
        )
    }

    #[test]
    fn a_node_without_zfs_has_nothing_more_than_the_kernel_says() {
        let memory = NodeMemory::parse(MEMINFO, Mib::ZERO).unwrap();
        assert_eq!((memory.total, memory.available), (Mib(24105), Mib(22447)));
        assert_eq!(memory.arc_reclaimable, Mib::ZERO);
        assert_eq!(memory.free(), Mib(22447));
    }

    #[test]
    fn discarded_parts_of_huge_pages_are_free_but_shared_memory_is_not() {
        let lists = "Active(anon): 1048576 kB\nInactive(anon): 3145728 kB\nShmem: 1048576 kB\nSwapCached: 524288 kB\n";
        let free = |rest: &str| {
            NodeMemory::parse(&format!("{MEMINFO}{lists}{rest}"), Mib::ZERO).unwrap().free()
        };
        assert_eq!(free("AnonPages: 2097152 kB\n"), Mib(22447 + 512));
        assert_eq!(free("AnonPages: 4194304 kB\n"), Mib(22447));
        assert_eq!(free(""), Mib(22447));
    }

    #[test]
    fn discarded_parts_of_huge_pages_are_not_free_as_far_as_the_node_has_swapped() {
        let free = |swapped_mib: u64| {
            let lists = "Active(anon): 3145728 kB\nAnonPages: 2097152 kB\n";
            let left = (8192 - swapped_mib) * 1024;
            let text = format!("{MEMINFO}{lists}SwapTotal: 8388608 kB\nSwapFree: {left} kB\n");
            NodeMemory::parse(&text, Mib::ZERO).unwrap().free()
        };
        assert_eq!(free(0), Mib(22447 + 1024));
        assert_eq!(free(768), Mib(22447 + 256));
        assert_eq!(free(4096), Mib(22447));
    }

    #[test]
    fn the_reclaimable_arc_is_its_size_above_the_minimum_and_never_negative() {
        assert_eq!(reclaimable(&arcstats(6 << 30, 1 << 30)), Some(Mib::gib(5)));
        let memory = NodeMemory::parse(MEMINFO, Mib::gib(5)).unwrap();
        assert_eq!(memory.free(), Mib(22447) + Mib::gib(5));
        assert_eq!(reclaimable(&arcstats(1 << 20, 1 << 30)), Some(Mib::ZERO));
        let dir = tempfile::tempdir().unwrap();
        let zfs = dir.path().join("spl/kstat/zfs");
        assert_eq!(NodeMemory::arc_reclaimable(dir.path()).unwrap(), Mib::ZERO);
        std::fs::create_dir_all(&zfs).unwrap();
        std::fs::write(zfs.join("arcstats"), "size 4 much\n").unwrap();
        let error = NodeMemory::arc_reclaimable(dir.path()).unwrap_err();
        assert!(error.to_string().contains("arcstats"), "{error}");
    }

    #[test]
    fn memory_that_is_not_reported_is_an_error_and_not_zero() {
        for bad in ["", "MemTotal: 5 kB\n", "MemTotal: x kB\nMemAvailable: 5 kB\n"] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join("meminfo"), bad).unwrap();
            let error = NodeMemory::read(dir.path()).unwrap_err().to_string();
            assert!(error.contains("/meminfo: expected Mem"), "{error}");
        }
    }

    #[test]
    fn both_files_are_found_under_the_given_directory() {
        let dir = tempfile::tempdir().unwrap();
        let zfs = dir.path().join("spl/kstat/zfs");
        std::fs::create_dir_all(&zfs).unwrap();
        std::fs::write(dir.path().join("meminfo"), MEMINFO).unwrap();
        std::fs::write(zfs.join("arcstats"), arcstats(3 << 30, 1 << 30)).unwrap();
        let memory = NodeMemory::read(dir.path()).unwrap();
        assert_eq!(memory.arc_reclaimable, Mib::gib(2));
    }

    #[test]
    fn this_machine_can_be_read() {
        let memory = NodeMemory::read(Path::new("/proc")).unwrap();
        assert!(memory.total > memory.available && memory.available > Mib::ZERO);
    }

    proptest! {
        #[test]
        fn no_content_makes_it_panic(text in "(MemTotal|MemAvailable|size|c_min)?[ -~\u{e9}\n]{0,40}") {
            let _ = (NodeMemory::parse(&text, Mib::ZERO), reclaimable(&text));
        }
    }
}
