//! Reads the node's certificate for web pages. The choice is the same as in pveproxy (pve-manager:
//! PVE/Service/pveproxy.pm: init).

use std::path::PathBuf;

use vm_autoscale_host::ReadError;
use vm_autoscale_host::file::read_text;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::NodeName;

/// The certificate with its chain, and the private key: the first line is `#` and the certificate's file name, then
/// both follow in PEM. The administrator's own certificate (`pveproxy-ssl.pem`) is used if its key exists, too. Blocks.
pub fn page_certificate(layout: &Layout) -> Result<String, ReadError> {
    let local = |name: &str| layout.pve_local().join(name);
    let own = (local("pveproxy-ssl.pem"), own_key(layout));
    let (certificate, key) = if own.0.is_file() && own.1.is_file() {
        own
    } else {
        (local("pve-ssl.pem"), local("pve-ssl.key"))
    };
    let name = certificate.display();
    let texts = (read_text(&certificate)?, read_text(&key)?);
    Ok(format!("# {name}\n{}\n{}", texts.0, texts.1))
}

/// The certificates of `node` in PEM: the administrator's own, if there is one, and that of Proxmox VE. Blocks.
pub fn certificates_of(layout: &Layout, node: &NodeName) -> Result<Vec<String>, ReadError> {
    let directory = layout.pve().join("nodes").join(node.as_str());
    let mut found = Vec::new();
    for name in ["pveproxy-ssl.pem", "pve-ssl.pem"] {
        match read_text(&directory.join(name)) {
            Ok(text) => found.push(text),
            Err(e) if e.is_missing() => {}
            Err(e) => return Err(e),
        }
    }
    Ok(found)
}

/// The path of the key of the administrator's own certificate. `TLS_KEY_FILE` in /etc/default/pveproxy can change it.
fn own_key(layout: &Layout) -> PathBuf {
    let defaults = read_text(&layout.pveproxy_defaults()).unwrap_or_default();
    let set = defaults.lines().find_map(|line| line.trim().strip_prefix("TLS_KEY_FILE="));
    match set.map(|path| path.trim().trim_matches(['"', '\''])) {
        Some(path) if !path.is_empty() => layout.root().join(path.trim_start_matches('/')),
        _ => layout.pve_local().join("pveproxy-ssl.key"),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_certificate_is_the_one_that_pveproxy_uses() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let write = |path: &str, text: &str| {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        assert!(page_certificate(&layout).unwrap_err().is_missing());
        write("etc/pve/local/pve-ssl.pem", "by Proxmox VE");
        write("etc/pve/local/pve-ssl.key", "its key");
        write("etc/pve/local/pveproxy-ssl.pem", "the admin's");
        let lines =
            || page_certificate(&layout).unwrap().lines().skip(1).collect::<Vec<_>>().join(", ");
        assert_eq!(lines(), "by Proxmox VE, its key", "the other one has no key");
        write("etc/pve/local/pveproxy-ssl.key", "the admin's key");
        assert_eq!(lines(), "the admin's, the admin's key");
        write(
            "etc/default/pveproxy",
            "ALLOW_FROM=\"10.0.0.0/8\"\nTLS_KEY_FILE=\"/etc/ssl/own.key\"\n",
        );
        write("etc/ssl/own.key", "moved key");
        assert_eq!(lines(), "the admin's, moved key");
    }
}
