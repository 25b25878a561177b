//! The versions of the packages of Proxmox VE, where they differ in what they do.

use std::ops::ControlFlow;

use vm_autoscale_host::file::read_lines;
use vm_autoscale_host::paths::Layout;

/// The first three numbers of the installed version of `package`. Blocks.
pub fn version(layout: &Layout, package: &str) -> Option<[u32; 3]> {
    let mut is_package = false;
    let mut version = Vec::<u32>::new();
    let read = read_lines(&layout.root().join("var/lib/dpkg/status"), |line| {
        match line.trim_end().split_once(": ") {
            Some(("Package", name)) => is_package = name == package,
            Some(("Version", text)) if is_package => {
                version.extend(
                    text.split(['.', '-', '+', '~']).map_while(|it| it.parse::<u32>().ok()),
                );
                return ControlFlow::Break(());
            }
            _ => {}
        }
        ControlFlow::Continue(())
    });
    read.ok()?;
    version.first_chunk().copied()
}

/// The warning about a qemu-server that applies pending values when it resumes a hibernated VM. QEMU then refuses the saved state if
/// `memory` or `cores` differ (Proxmox bug 6934). Blocks.
pub fn hibernation_warning(layout: &Layout) -> Option<String> {
    let installed @ [major, minor, patch] = version(layout, "qemu-server")?;
    let fixed @ [a, b, c] = if major < 9 { [8, 4, 5] } else { [9, 0, 28] };
    (installed < fixed).then(|| {
        format!(
            "qemu-server {major}.{minor}.{patch} cannot resume a hibernated VM that has pending options, and only the running \
             agent takes its own out of such a VM; upgrade it to {a}.{b}.{c} or later, or power-cycle the VM before you hibernate it"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_series_of_qemu_server_has_its_own_first_version_that_resumes() {
        let root = tempfile::tempdir().unwrap();
        let (layout, dpkg) = (Layout::new(root.path()), root.path().join("var/lib/dpkg"));
        assert_eq!(hibernation_warning(&layout), None);
        std::fs::create_dir_all(&dpkg).unwrap();
        for (version, warns) in [
            ("8.0.6", true),
            ("8.4.4", true),
            ("8.4.5", false),
            ("9.0.27", true),
            ("9.0.28", false),
            ("9.1.1", false),
        ] {
            let text = format!(
                "Package: pve-qemu-kvm\nVersion: 8.0.2-3\n\nPackage: qemu-server\nVersion: {version}\n"
            );
            std::fs::write(dpkg.join("status"), text).unwrap();
            assert_eq!(hibernation_warning(&layout).is_some(), warns, "{version}");
        }
    }
}
