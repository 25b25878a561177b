//! `vm-autoscale status --cluster`: every node's agent, and every VM that agents have changed.

use anstyle::{AnsiColor, Style};

use super::output::OutputFormat;
use super::status::read_state;
use super::table::{Cell, Table, terminal_width};
use super::{CommandResult, print_stderr, show};
use crate::diagnose::inactivity_reason;
use vm_autoscale_cluster::{Mounted, Overview};
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::present::span;
use vm_autoscale_model::{ClusterWarning, Viewer, sanitize};
use vm_autoscale_pve::{Members, VmList};

pub(super) fn run(viewer: Option<&Viewer>, layout: &Layout, format: OutputFormat) -> CommandResult {
    let files = Mounted::new(layout.clone());
    let (members, list) = (Members::read(layout)?, VmList::read(layout)?);
    let mut overview = Overview::read(&files, &members, &list, clock::now())
        .map_err(|e| format!("the state of the cluster cannot be read: {e}"))?;
    if let Some(viewer) = viewer {
        overview.restrict(viewer);
    }
    // The shared report of this node can be two hours old. Its local state shows at once that its agent does not work.
    let warning = match read_state(layout) {
        Ok(state) => inactivity_reason(&state, overview.at),
        Err(failure) => Some(failure.message),
    };
    if let (Some(why), true) = (&warning, format != OutputFormat::Text) {
        print_stderr(why);
    }
    let text = || {
        let first = warning.iter().map(|why| format!("{why}\n\n"));
        first.collect::<String>() + &screen(&overview, terminal_width())
    };
    let nodes = overview.nodes.iter().map(|node| &node.attention);
    let vms = overview.vms.iter().map(|vm| &vm.attention);
    let is_calm =
        warning.is_none() && overview.pause.is_none() && nodes.chain(vms).all(Vec::is_empty);
    Ok(show(format, &overview, text).or_attention(!is_calm))
}

fn screen(overview: &Overview, width: usize) -> String {
    let warning = AnsiColor::Yellow.on_default();
    let mut text = String::new();
    if let Some(pause) = &overview.pause {
        let ago = match pause.is_in_doubt() {
            true => String::new(),
            false => format!(" {} ago", span(overview.at.since(pause.since))),
        };
        let line = format!("{} paused the cluster{ago}: {}", pause.by, pause.reason);
        // A pause can have no reason.
        let line = sanitize(line.trim_end_matches([':', ' ']), width);
        text += &format!("{warning}{line}{warning:#}\n\n");
    }
    text += &nodes(overview).render(width);
    if !overview.vms.is_empty() {
        text += "\n";
        text += &vms(overview).render(width);
    }
    text
}

fn joined(warnings: &[ClusterWarning]) -> String {
    let texts: Vec<String> = warnings.iter().map(ToString::to_string).collect();
    texts.join("; ")
}

fn attention(found: &[ClusterWarning]) -> Cell {
    match found {
        [] => Cell::new("-", Style::new()),
        found => Cell::new(joined(found), AnsiColor::Yellow.on_default()),
    }
}

fn nodes(overview: &Overview) -> Table {
    let mut table = Table::new(&[
        ("NODE", 16),
        ("AGENT", 10),
        ("CONFIG", 8),
        ("REPORTED", 12),
        ("ATTENTION", usize::MAX),
    ])
    .keep_last();
    for node in &overview.nodes {
        let of = |text: Option<String>| Cell::from(text.unwrap_or_else(|| "-".to_owned()));
        let agent = node.agent.as_ref();
        table.row(vec![
            (&node.node).into(),
            of(agent.map(|agent| agent.agent.clone())),
            of(agent.map(|agent| agent.config.chars().take(8).collect())),
            of(agent.map(|agent| format!("{} ago", span(overview.at.since(agent.written))))),
            attention(&node.attention),
        ]);
    }
    table
}

fn vms(overview: &Overview) -> Table {
    let mut table = Table::new(&[
        ("VMID", 9),
        ("NODE", 16),
        ("LAST CHANGE", 34),
        ("ATTENTION", usize::MAX),
    ])
    .keep_last();
    for vm in &overview.vms {
        let changed = vm.changed.as_ref().map_or("-".to_owned(), |change| {
            let ago = span(overview.at.since(change.at));
            format!("{} → {}, {ago} ago", change.from, change.to)
        });
        table.row(vec![
            vm.kind.unwrap_or_default().number(vm.vmid).into(),
            vm.node
                .as_ref()
                .map_or("-".to_owned(), ToString::to_string)
                .into(),
            changed.into(),
            attention(&vm.attention),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use vm_autoscale_model::Pause;

    /// A cluster of four nodes: one well, one with another version and configuration, one stopped, one without agent.
    fn cluster() -> (tempfile::TempDir, Layout) {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let put = |path: &str, text: &str| {
            let path = layout.pve().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let member =
            |id: u8, online: u8| format!(r#"{{"id":{id},"online":{online},"ip":"10.0.0.{id}"}}"#);
        put(
            ".members",
            &format!(
                r#"{{"nodename":"pve1","version":4,"cluster":{{"name":"c","version":4,"nodes":4,"quorate":1}},
                   "nodelist":{{"pve1":{},"pve2":{},"pve3":{},"pve4":{}}}}}"#,
                member(1, 1),
                member(2, 1),
                member(3, 1),
                member(4, 0)
            ),
        );
        put(".version", "{}");
        put(
            ".vmlist",
            r#"{"version":3,"ids":{"101":{"node":"pve2","type":"qemu","version":1},
               "102":{"node":"pve1","type":"qemu","version":2}}}"#,
        );
        let now = serde_json::to_string(&clock::now()).unwrap();
        let report = |agent: &str, running: bool, config: &str| {
            format!(
                r#"{{"version":1,"agent":"{agent}","running":{running},"started":{now},"written":{now},
                   "config":"{config}","problem":null}}"#
            )
        };
        put(
            "vm-autoscale/nodes/pve1.json",
            &report("1.0.0", true, "aaaaaaaa00"),
        );
        put(
            "vm-autoscale/nodes/pve2.json",
            &report("0.9.0", true, "bbbbbbbb00"),
        );
        put(
            "vm-autoscale/nodes/pve3.json",
            &report("1.0.0", false, "aaaaaaaa00"),
        );
        put("vm-autoscale/vms/101.json", "torn");
        (dir, layout)
    }

    fn overview(layout: &Layout) -> Overview {
        let files = Mounted::new(layout.clone());
        let (members, list) = (
            Members::read(layout).unwrap(),
            VmList::read(layout).unwrap(),
        );
        Overview::read(&files, &members, &list, clock::now()).unwrap()
    }

    #[test]
    fn agents_that_are_missing_old_stopped_or_configured_otherwise_are_named() {
        let (_dir, layout) = cluster();
        let seen = overview(&layout);
        let found: Vec<String> = seen.nodes.iter().map(|n| joined(&n.attention)).collect();
        assert_eq!(found[0], "", "the node that asks is the measure");
        assert_eq!(
            found[1],
            "version differs from 1.0.0; configuration differs"
        );
        assert_eq!(found[2], "agent was stopped");
        assert_eq!(found[3], "node is offline; no agent");
        assert!(joined(&seen.vms[0].attention).contains("101.json is damaged"));
    }

    #[test]
    fn the_screen_fits_eighty_columns() {
        let (_dir, layout) = cluster();
        let text = anstream::adapter::strip_str(&screen(&overview(&layout), 80)).to_string();
        assert!(
            text.lines().all(|line| line.chars().count() <= 80),
            "{text}"
        );
        assert!(text.contains("pve4") && text.contains("101"), "{text}");
    }

    #[test]
    fn a_pause_without_a_reason_ends_with_its_time() {
        let (_dir, layout) = cluster();
        let mut overview = overview(&layout);
        overview.pause = Some(Pause::new("root@pam", overview.at, "", true));
        let text = anstream::adapter::strip_str(&screen(&overview, 80)).to_string();
        let first = text.lines().next().unwrap_or_default();
        assert!(first.ends_with(" ago"), "{first}");
    }
}
