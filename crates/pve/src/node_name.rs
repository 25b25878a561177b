//! The name of the node on which the agent runs.

use std::io;
use std::path::{Path, PathBuf};

use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::NodeName;

/// The node's own name is unknown.
#[derive(Debug, thiserror::Error)]
pub enum NodeNameError {
    /// `etc/pve/local` is not a readable link, because /etc/pve is not mounted.
    #[error("cannot determine this node's name from the link {}: {error}; is the service pve-cluster running?", path.display())]
    NoLink { path: PathBuf, error: io::Error },
    #[error("cannot determine this node's name: the link {} points to {target:?}, not to nodes/NAME", path.display())]
    BadTarget { path: PathBuf, target: PathBuf },
}

/// Reads the name of this node from the target of the link `etc/pve/local`, which is `nodes/NAME` (pmxcfs.c:
/// create_symlinks).
pub fn node_name(layout: &Layout) -> Result<NodeName, NodeNameError> {
    let path = layout.pve_local();
    let target = match path.read_link() {
        Ok(target) => target,
        Err(error) => return Err(NodeNameError::NoLink { path, error }),
    };
    let name =
        target.strip_prefix("nodes").ok().and_then(Path::to_str).and_then(|name| name.parse().ok());
    name.ok_or(NodeNameError::BadTarget { path, target })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn the_nodes_name_is_where_the_link_points() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        std::fs::create_dir_all(layout.pve()).unwrap();
        let missing = node_name(&layout).unwrap_err().to_string();
        assert!(missing.contains("pve-cluster"), "{missing}");
        symlink("nodes/pve1", layout.pve_local()).unwrap();
        assert_eq!(node_name(&layout).unwrap().as_str(), "pve1");
    }

    #[test]
    fn a_link_that_leads_elsewhere_names_no_node() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        std::fs::create_dir_all(layout.pve()).unwrap();
        for target in ["nodes/../../etc", "/etc", "nodes", "nodes/a/b"] {
            symlink(target, layout.pve_local()).unwrap();
            assert!(node_name(&layout).is_err(), "{target}");
            std::fs::remove_file(layout.pve_local()).unwrap();
        }
    }
}
