//! The name of a node in `EHLO`. RFC 5321, 4.1.4 requires a full name or an address literal; a strict server refuses
//! the short name `pve1` with 504.

use std::net::IpAddr;

use super::channel::NodeContext;
use super::files::access;
use vm_autoscale_host::file::read_start;

/// The maximum number of bytes that are read from `/etc/hosts`.
const LONGEST: u64 = 64 * 1024;

/// The full name of the node in `/etc/hosts`, where the installer of Proxmox VE writes it; else the node's address
/// there, as a literal; else the short name.
pub(super) async fn mail_name(around: &NodeContext) -> String {
    let node = around.node.to_string();
    let hosts = around.root.join("etc/hosts");
    let Ok(Ok(text)) = access(&hosts, |file| read_start(file, LONGEST)).await else {
        return node;
    };
    name_in(&String::from_utf8_lossy(&text), &node).unwrap_or(node)
}

/// The name of `node` in the text of `/etc/hosts` (`hosts(5)`).
fn name_in(hosts: &str, node: &str) -> Option<String> {
    let prefix = format!("{node}.");
    let mut literal = None;
    for line in hosts.lines() {
        let line = line.split('#').next().unwrap_or_default();
        let mut words = line.split_whitespace();
        let Some(Ok(address)) = words.next().map(str::parse::<IpAddr>) else {
            continue;
        };
        let names: Vec<&str> = words.collect();
        if let Some(full) = names.iter().find(|name| name.starts_with(&prefix)) {
            return Some((*full).to_owned());
        }
        if names.contains(&node) && !address.is_loopback() && !address.is_unspecified() {
            literal.get_or_insert_with(|| match address {
                IpAddr::V4(address) => format!("[{address}]"),
                IpAddr::V6(address) => format!("[IPv6:{address}]"),
            });
        }
    }
    literal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_its_full_name_else_its_address_else_none() {
        for (hosts, name) in [
            ("127.0.0.1 localhost\n192.0.2.1 pve1.example.com pve1\n", Some("pve1.example.com")),
            ("192.0.2.1 pve1 pve1.example.com # the node\n", Some("pve1.example.com")),
            ("192.0.2.2 pve10.example.com pve10\n192.0.2.1 pve1\n", Some("[192.0.2.1]")),
            ("::1 pve1\n2001:db8::1 pve1\n", Some("[IPv6:2001:db8::1]")),
            ("127.0.1.1 pve1\n", None),
            ("# 192.0.2.1 pve1.example.com\npve1\n", None),
            ("", None),
        ] {
            assert_eq!(name_in(hosts, "pve1").as_deref(), name, "{hosts:?}");
        }
    }
}
