//! Memory that only some programs can use: free huge pages, and the free memory of single NUMA nodes.

use std::path::Path;

use super::file::{ReadError, read_text};
use vm_autoscale_model::Mib;

/// The memory in free huge pages of `size` under `sys`; zero if the kernel has no huge pages of that size (kernel:
/// Documentation/admin-guide/mm/hugetlbpage.rst).
pub fn huge_pages_free(sys: &Path, size: Mib) -> Mib {
    let pool = format!("kernel/mm/hugepages/hugepages-{}kB/free_hugepages", size.0 * 1024);
    let pages = read_text(&sys.join(pool)).ok();
    let pages = pages.and_then(|text| text.trim().parse::<u64>().ok());
    Mib(pages.unwrap_or(0).saturating_mul(size.0))
}

/// The memory of the NUMA node `number` under `sys` that programs can allocate: free memory and inactive file cache.
pub fn memory_node_free(sys: &Path, number: u64) -> Result<Mib, ReadError> {
    let path = sys.join(format!("devices/system/node/node{number}/meminfo"));
    let text = read_text(&path)?;
    let field = |name: &str| {
        let line = text.lines().find_map(|line| line.split_once(name));
        let kib = line?.1.trim().strip_suffix("kB")?.trim_end().parse::<u64>();
        kib.ok().map(|kib| Mib(kib / 1024))
    };
    match (field("MemFree:"), field("Inactive(file):")) {
        (Some(free), cached) => Ok(free + cached.unwrap_or_default()),
        (None, _) => Err(ReadError::content(&path, "expected MemFree")),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn pools_of_each_size_and_single_nodes_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let sys = dir.path();
        assert_eq!(huge_pages_free(sys, Mib(2)), Mib::ZERO);
        let pool = sys.join("kernel/mm/hugepages/hugepages-1048576kB");
        fs::create_dir_all(&pool).unwrap();
        fs::write(pool.join("free_hugepages"), "3\n").unwrap();
        assert_eq!(huge_pages_free(sys, Mib::gib(1)), Mib::gib(3));
        assert!(memory_node_free(sys, 1).is_err());
        let node = sys.join("devices/system/node/node1");
        fs::create_dir_all(&node).unwrap();
        let text = "Node 1 MemTotal:       32819212 kB\nNode 1 MemFree:        4194304 kB\n\
                    Node 1 Inactive(file):  1048576 kB\n";
        fs::write(node.join("meminfo"), text).unwrap();
        assert_eq!(memory_node_free(sys, 1).unwrap(), Mib::gib(5));
    }
}
