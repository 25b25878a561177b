//! `vm-autoscale status --cluster`: every node's agent with its problems, and every VM that agents have changed or are
//! to release.

use anstyle::{AnsiColor, Style};

use super::output::OutputFormat;
use super::status::read_state;
use super::table::{Cell, Table, terminal_width};
use super::{CommandResult, print_stderr, show};
use crate::diagnose::inactivity_reason;
use vm_autoscale_cluster::{Mounted, Overview};
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{ClusterWarning, Viewer, sanitize, span};
use vm_autoscale_pve::{Members, VmList};

pub(super) fn run(viewer: Option<&Viewer>, layout: &Layout, format: OutputFormat) -> CommandResult {
    let files = Mounted::new(layout.clone());
    let members = Members::read(layout)?;
    let list = VmList::read(layout)?;
    let mut overview = Overview::read(&files, &members, &list, clock::now())
        .map_err(|e| format!("the state of the cluster cannot be read: {e}"))?;
    if let Some(viewer) = viewer {
        overview.restrict(viewer);
    }
    // The shared report of this node can be minutes old. Its local state shows at once that its agent does not work.
    let warning = match read_state(layout) {
        Ok(state) => inactivity_reason(&state, overview.at),
        Err(failure) => Some(failure.message),
    };
    if let Some(why) = &warning
        && format != OutputFormat::Text
    {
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
    if !overview.quorate {
        text += &format!(
            "{warning}This node has no quorum, so its agent only returns reclaimed memory. The data below can be out of \
             date: guests may run on other nodes by now. See `pvecm status`.{warning:#}\n\n"
        );
    }
    if let Some(pause) = &overview.pause {
        let ago = if pause.is_in_doubt() {
            String::new()
        } else {
            format!(" {} ago", span(overview.at.since(pause.since)))
        };
        let line = format!("{} paused the cluster{ago}: {}", pause.by, pause.reason);
        // A pause can have no reason.
        let line = sanitize(line.trim_end_matches([':', ' ']), width);
        text += &format!("{warning}{line}{warning:#}\n\n");
    }
    text += &nodes(overview).render(width);
    text += &problems(overview);
    if !overview.vms.is_empty() {
        text += "\n";
        text += &vms(overview).render(width);
    }
    text
}

/// The problems that the table of the nodes counts, one line each.
fn problems(overview: &Overview) -> String {
    let mut text = String::new();
    for node in &overview.nodes {
        let has_problems = |it: &ClusterWarning| matches!(it, ClusterWarning::Problems(_));
        let counted = node.attention.iter().any(has_problems);
        if !counted {
            continue;
        }
        let Some(agent) = node.agent.as_ref() else {
            continue;
        };
        text += &format!("\nProblems on {} (more: vm-autoscale doctor --cluster)\n", node.node);
        // A problem of the node can have two names.
        let mut seen = std::collections::BTreeSet::new();
        for problem in agent.problems.iter().filter(|it| it.vm.is_some() || seen.insert(&it.why)) {
            let guest = problem.vm.map(|vm| format!("guest {vm}: "));
            let why = sanitize(&problem.why, usize::MAX);
            text += &format!("  WARN {}{why}\n", guest.unwrap_or_default());
        }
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
        ("VMID", 12),
        ("NODE", 16),
        ("LAST CHANGE", usize::MAX),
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
            vm.node.as_ref().map_or("-".to_owned(), ToString::to_string).into(),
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
    use std::path::Path;
    use std::time::Duration;
    use vm_autoscale_cluster::{
        AgentReport, ReleaseRequest, SharedFiles, VmFacts, VmOverview, facts_path, note_managed,
        report_path, request_release,
    };
    use vm_autoscale_model::{Actor, Pause, Stored, VmId};
    use vm_autoscale_options::VmConfig;

    /// A cluster of four nodes: one healthy, one with another version and configuration, one stopped, one without agent.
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
        put("vm-autoscale/nodes/pve1.json", &report("1.0.0", true, "aaaaaaaa00"));
        put("vm-autoscale/nodes/pve2.json", &report("0.9.0", true, "bbbbbbbb00"));
        put("vm-autoscale/nodes/pve3.json", &report("1.0.0", false, "aaaaaaaa00"));
        put("vm-autoscale/vms/101.json", "torn");
        (dir, layout)
    }

    fn overview(layout: &Layout) -> Overview {
        let files = Mounted::new(layout.clone());
        let (members, list) = (Members::read(layout).unwrap(), VmList::read(layout).unwrap());
        Overview::read(&files, &members, &list, clock::now()).unwrap()
    }

    #[test]
    fn agents_that_are_missing_old_stopped_or_configured_otherwise_are_named() {
        let (_dir, layout) = cluster();
        let seen = overview(&layout);
        let found: Vec<String> = seen.nodes.iter().map(|n| joined(&n.attention)).collect();
        assert_eq!(found[0], "", "the others are compared with this node");
        assert_eq!(found[1], "version differs from 1.0.0; configuration differs");
        assert_eq!(found[2], "agent was stopped");
        assert_eq!(found[3], "node is offline; no agent");
        assert!(joined(&seen.vms[0].attention).contains("101.json is damaged"));
    }

    /// The cluster of the recordings with these `members`. `reports` changes the fresh report of each node.
    fn recorded(members: &str, reports: fn(&str, &mut AgentReport)) -> (tempfile::TempDir, Layout) {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let recordings =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/recordings/bad-days");
        fs::create_dir_all(layout.pve().join("vm-autoscale/nodes")).unwrap();
        fs::write(layout.version(), "{}").unwrap();
        for (recording, file) in [
            (format!("cluster-members-{members}.txt"), layout.members()),
            ("cluster-vmlist.txt".to_owned(), layout.vmlist()),
            ("cluster-rrd-three-nodes.txt".to_owned(), layout.rrd()),
        ] {
            fs::copy(recordings.join(recording), file).unwrap();
        }
        for node in ["pve1", "pve2", "pve3"] {
            let mut report = AgentReport::new("1.0.0", clock::now(), "same".to_owned(), None);
            report.set_interval(Duration::from_secs(10));
            report.managed = [101, 102, 111, 131].map(vm).into();
            reports(node, &mut report);
            let file = layout.pve().join(report_path(&node.parse().unwrap()));
            fs::write(file, report.encode().unwrap()).unwrap();
        }
        (dir, layout)
    }

    fn of_nodes(seen: &Overview) -> Vec<String> {
        seen.nodes.iter().map(|it| joined(&it.attention)).collect()
    }

    fn of_guests(seen: &Overview) -> Vec<String> {
        let line = |it: &VmOverview| format!("{}: {}", it.vmid, joined(&it.attention));
        seen.vms.iter().map(line).collect()
    }

    fn vm(id: u32) -> VmId {
        id.try_into().unwrap()
    }

    #[test]
    fn problems_and_a_dead_agent_show_and_a_lost_quorum_explains_old_reports() {
        let reports = |node: &str, report: &mut AgentReport| match node {
            "pve3" => report.add_problem(Some(vm(131)), "at max", "needs more than 2 cores"),
            _ => report.written = clock::now() - Duration::from_secs(300),
        };
        let silent = "agent does not report";
        let unreachable = "cannot be reached from here";
        for (members, expected) in [
            ("quorate", [silent, silent, "1 problem"]),
            ("one-offline", ["node is offline", silent, "1 problem"]),
            ("no-quorum", ["no quorum", unreachable, unreachable]),
        ] {
            let (_dir, layout) = recorded(members, reports);
            let mut seen = overview(&layout);
            assert_eq!(of_nodes(&seen), expected);
            let text = screen(&seen, 200);
            assert_eq!(text.contains("This node has no quorum"), !seen.quorate);
            let line = "guest 131: needs more than 2 cores";
            assert_eq!(text.contains(line), seen.quorate, "{text}");
            seen.restrict(&Viewer::default());
            let json = serde_json::to_string(&seen).unwrap();
            assert!(!json.contains("2 cores") && !json.contains("1 problem"), "{json}");
        }
    }

    #[test]
    fn open_releases_show_and_a_handover_only_for_a_guest_that_runs() {
        let (_dir, layout) = recorded("quorate", |node, report| {
            if node == "pve1" {
                report.releases.insert(vm(111), "the node lacks 1 GiB".to_owned());
            }
        });
        let files = Mounted::new(layout.clone());
        for id in [101, 102] {
            let config = VmConfig::parse("memory: 2048\n");
            let facts = VmFacts::new("pve3".parse().unwrap(), &config, "", clock::now());
            files.replace(&facts_path(vm(id)), &facts.encode().unwrap()).unwrap();
        }
        let request = ReleaseRequest { by: Actor::Root, since: clock::now(), force: false };
        request_release(&files, vm(131), &request).unwrap();
        assert_eq!(
            of_guests(&overview(&layout)),
            [
                "101: the handover from pve3 is not complete",
                "102: ",
                "111: its release is not finished: the node lacks 1 GiB",
                "131: its release waits for the agent of its node",
            ]
        );
    }

    #[test]
    fn a_release_on_a_failed_node_shows_until_the_next_manage() {
        let (_dir, layout) = recorded("one-offline", |node, report| {
            if node == "pve1" {
                report.releases.insert(vm(131), "locked".to_owned());
            }
        });
        let shown = of_guests(&overview(&layout)).concat();
        assert!(shown.contains("the request is on pve1"), "{shown}");
        let later = clock::now() + Duration::from_secs(1);
        note_managed(&Mounted::new(layout.clone()), vm(131), later).unwrap();
        assert!(overview(&layout).vms.is_empty());
    }

    #[test]
    fn no_handover_is_due_while_ha_works_on_the_guest_or_the_agent_does_not_manage_it() {
        let warns = |layout: &Layout| {
            let facts =
                VmFacts::new("pve3".parse().unwrap(), &VmConfig::parse(""), "", clock::now());
            let files = Mounted::new(layout.clone());
            files.replace(&facts_path(vm(101)), &facts.encode().unwrap()).unwrap();
            !overview(layout).vms[0].attention.is_empty()
        };
        let (_dir, layout) = recorded("quorate", |_, report| report.managed = [].into());
        assert!(!warns(&layout));

        let (_dir, layout) = recorded("quorate", |_, report| report.managed = [vm(101)].into());
        let ha = layout.pve().join("ha");
        fs::create_dir_all(&ha).unwrap();
        fs::write(ha.join("resources.cfg"), "vm: 101\n").unwrap();
        let steps =
            include_str!("../../tests/data/recordings/bad-days/cluster-ha-manager-status.jsonl");
        for step in steps.lines() {
            fs::write(ha.join("manager_status"), step).unwrap();
            let status: serde_json::Value = serde_json::from_str(step).unwrap();
            let state = &status["service_status"]["vm:101"]["state"];
            assert_eq!(warns(&layout), state == "started", "{state}");
        }
    }

    #[test]
    fn the_screen_fits_eighty_columns() {
        let (_dir, layout) = cluster();
        let text = anstream::adapter::strip_str(&screen(&overview(&layout), 80)).to_string();
        assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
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
