//! The commands that reach other nodes of a simulated cluster: `ssh` and `power`. The root directories of the nodes are beside
//! each other, so neither uses the network.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;

use super::super::testbed::truth;
use super::{bash, interactive, node_name};
use pve_sim::node::scenario::STATE_DIR;

/// The options of OpenSSH that have a value.
const WITH_VALUE: &str = "BbcDEeFIiJLlmOoPpRSWw";

#[derive(Deserialize)]
struct Members {
    nodelist: BTreeMap<String, Member>,
}

#[derive(Deserialize)]
struct Member {
    ip: String,
}

/// Adds the commands to the node under `root`.
pub(super) fn install(root: &Path) -> Result<()> {
    for name in ["ssh", "power"] {
        symlink(std::env::current_exe()?, root.join("usr/bin").join(name))?;
    }
    Ok(())
}

/// The nodes of the cluster to which `root` belongs; none for a standalone node.
fn members(root: &Path) -> BTreeMap<String, Member> {
    let text = fs::read_to_string(root.join("etc/pve/.members")).unwrap_or_default();
    serde_json::from_str(&text).map_or_else(|_| BTreeMap::new(), |it: Members| it.nodelist)
}

/// The root directories of the node and of all others in its cluster.
pub(super) fn roots(root: &Path) -> Vec<PathBuf> {
    let all = members(root).into_keys().map(|it| root.with_file_name(it));
    let others = all.filter(|other| other != root);
    std::iter::once(root.to_owned()).chain(others).collect()
}

/// The root directory of the node with the name or address `host`.
fn find(root: &Path, host: &str) -> Result<PathBuf> {
    let members = members(root);
    let found = (members.iter()).find(|(name, member)| *name == host || member.ip == host);
    let (name, _) = found.with_context(|| {
        let names = Vec::from_iter(members.keys().map(String::as_str)).join(", ");
        format!("{host:?} is no node of the simulated cluster, which has {names}")
    })?;
    Ok(root.with_file_name(name))
}

fn state(root: &Path, file: &str) -> PathBuf {
    root.join(STATE_DIR).join(file)
}

/// Notes whether the node under `root` is on.
pub(super) fn mark(root: &Path, on: bool) -> std::io::Result<()> {
    if on { fs::remove_file(state(root, "off")) } else { fs::write(state(root, "off"), "") }
}

/// Fails if the node under `root` is off.
pub(crate) fn check_power(root: &Path) -> Result<()> {
    let name = root.file_name().unwrap_or_default().display();
    ensure!(
        !state(root, "off").exists(),
        "{name} is off; use `ssh` to go to another node, or `power on {name}`"
    );
    Ok(())
}

/// Whether a user wants the node under `root` on or off, if a `power` waits.
pub(super) fn wish(root: &Path) -> Option<bool> {
    let text = fs::read_to_string(state(root, "wish")).ok()?;
    text.parse().ok()
}

/// Ends the `power` that waits for the node under `root`.
pub(super) fn grant(root: &Path) -> std::io::Result<()> {
    fs::remove_file(state(root, "wish"))
}

/// `ssh [OPTIONS] [root@]NODE [COMMAND]`: runs a shell on a node. Returns only with an error.
pub(crate) fn ssh(root: &Path, words: &[String]) -> Result<()> {
    let mut words = words.iter();
    let host = loop {
        let word = words.next().context("usage: ssh NODE [COMMAND]")?;
        match word.strip_prefix('-') {
            Some(option) if option.len() == 1 && WITH_VALUE.contains(option) => _ = words.next(),
            Some(_) => {}
            None => break word.trim_start_matches("root@"),
        }
    };
    let root = find(root, host)?;
    ensure!(check_power(&root).is_ok(), "ssh: connect to host {host} port 22: No route to host");
    let mut shell = bash(&root)?;
    let command = Vec::from_iter(words.map(String::as_str)).join(" ");
    if command.is_empty() {
        interactive(&mut shell, &root)?;
    } else if let Some(rest) = command.strip_prefix("/usr/bin/") {
        // The programs of the node come first in the shell's PATH.
        shell.args(["-c", rest]);
    } else {
        shell.args(["-c", &command]);
    }
    Err(shell.exec()).context("starting bash")
}

/// `power`: shows the nodes, or switches one on or off.
pub(crate) fn power(root: &Path, words: &[String]) -> Result<()> {
    match Vec::from_iter(words.iter().map(String::as_str))[..] {
        [] => show(root),
        [position @ ("on" | "off"), node] => switch(&find(root, node)?, position == "on"),
        _ => bail!("usage: power [off NODE | on NODE]"),
    }
}

#[expect(clippy::disallowed_methods, reason = "a process of its own with one thread")]
fn switch(root: &Path, on: bool) -> Result<()> {
    fs::write(state(root, "wish"), on.to_string())?;
    // The file also disappears when the cluster ends.
    while state(root, "wish").exists() {
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

fn show(root: &Path) -> Result<()> {
    let mut roots = roots(root);
    roots.sort();
    let mut text = format!("{:<6}{:<7}{:>9}  GUESTS\n", "NODE", "POWER", "AVAILABLE");
    for root in roots {
        let (name, truth) = (node_name(&root)?, truth(&root)?);
        let running = truth.vms.keys().chain(truth.containers.keys());
        let running = list(running);
        let free = truth.node.memory_available_mib as f64 / 1024.0;
        text += &match check_power(&root) {
            Ok(()) => format!("{name:<6}{:<7}{free:>5.1} GiB  {running}\n", "on"),
            Err(_) => format!("{name:<6}off\n"),
        };
        if !truth.node.killed.is_empty() {
            let killed = list(truth.node.killed.iter());
            text += &format!("{:<24}ended by the node's OOM killer: {killed}\n", "");
        }
    }
    Ok(std::io::stdout().write_all(text.as_bytes())?)
}

fn list<'a>(guests: impl Iterator<Item = &'a u32>) -> String {
    Vec::from_iter(guests.map(u32::to_string)).join(" ")
}
