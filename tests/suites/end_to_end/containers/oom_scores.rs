//! The OOM scores of a grown container, which also count at its own limit.

use std::fs;

use crate::hand::decides;
use crate::support::command::Command;
use crate::support::container::Ct;
use crate::support::{Daemon, Node, QUICK, eventually};

/// A process of container 200. The kernel's part is played here: a write to `oom_adj` sets `oom_score_adj`.
struct Process<'a> {
    node: &'a Node,
    pid: u32,
}

impl<'a> Process<'a> {
    /// Starts the process with the score 0, as SSH and `pct exec` do.
    fn start(node: &'a Node, pid: u32) -> Self {
        let group = format!("sys/fs/cgroup/lxc/200/ns/session-{pid}.scope");
        for directory in [&group, &format!("proc/{pid}")] {
            fs::create_dir_all(node.path(directory)).unwrap();
        }
        node.write(&format!("proc/{pid}/oom_adj"), "");
        node.write(&format!("proc/{pid}/oom_score_adj"), "0");
        node.write(&format!("{group}/cgroup.procs"), &format!("{pid}\n"));
        Self { node, pid }
    }

    fn score(&self) -> String {
        let file = |name| format!("proc/{}/{name}", self.pid);
        if let Ok(old) = self.node.read(&file("oom_adj")).parse::<u32>() {
            let score = (old * 1000 / 17).to_string();
            self.node.write(&file("oom_score_adj"), &score);
            self.node.write(&file("oom_adj"), "");
        }
        self.node.read(&file("oom_score_adj"))
    }
}

fn node_with_grown_container() -> (Node, Daemon) {
    let shape = |scenario: &mut crate::support::scenario::Scenario| {
        scenario.node.memory_mib = 64 * 1024;
        let container = Ct::new(200).set("memory", 1024);
        container.uses(0.1, 980.0).on(scenario);
    };
    let node = Node::shaped(shape, []);
    node.write_config(&format!("{QUICK}    memory: {{max: 2GiB}}\n"));
    let daemon = node.daemon();
    eventually("the container grows", || !node.ct_conf(200).contains("memory: 1024\n"));
    (node, daemon)
}

#[test]
fn all_processes_of_a_grown_container_are_raised_only_while_the_node_can_run_out() {
    let (node, daemon) = node_with_grown_container();
    let fill_node = |memory_mib| node.control(&Command::Base { cpu: 0.1, memory_mib });
    let database = Process::start(&node, 4_000_001);
    decides(&daemon, 3);
    assert_eq!(database.score(), "0");

    fill_node(56 * 1024);
    eventually("the database is raised", || database.score() == "823");
    let job = Process::start(&node, 4_000_002);
    eventually("a new process follows", || job.score() == "823");
    // A write that was already on its way has ended.
    decides(&daemon, 2);
    assert_eq!([database.score(), job.score()], ["823"; 2]);

    fill_node(2048);
    eventually("both are put back", || [database.score(), job.score()] == ["0"; 2]);
}

#[test]
fn a_grown_container_is_raised_while_the_agent_is_stopped() {
    let (node, daemon) = node_with_grown_container();
    let database = Process::start(&node, 4_000_001);
    decides(&daemon, 3);
    assert_eq!(database.score(), "0");
    daemon.stop();
    assert_eq!(database.score(), "823");

    let _daemon = node.daemon();
    eventually("the score is put back", || database.score() == "0");
}
