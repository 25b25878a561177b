//! Runs a command of vm-autoscale as root on other nodes, with the SSH options of Proxmox VE (pve-cluster: SSHInfo.pm:
//! ssh_info_to_command). It is for the command line: root has no ticket for the API of another agent.
//!
//! sshd passes its command to root's shell, so that command is always the same: `vm-autoscale __relayed`. The words of
//! the user follow on standard input, as a [`Request`].

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::command::{self, CommandOutput, Termination};
use super::vmlist::Member;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{NodeName, sanitize};

/// The subcommand that reads a [`Request`] and runs it.
pub const RELAYED: &str = "__relayed";
/// The first line of both outputs of [`RELAYED`]. A banner of sshd or the profile of root's shell can print before it.
pub const BEGIN: &str = "-- vm-autoscale answers --\n";

/// The time limit of [`ask_nodes`]. A node can need `pvesh` for each of some hundred guests.
const WITHIN: Duration = Duration::from_secs(120);
/// The time after which a wait for a node is shown, and the time between two such messages.
const SHOWN_AFTER: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(60));
const PROGRAM: &str = "/usr/bin/vm-autoscale";
/// This program, even after an upgrade has replaced its file (proc_pid_exe(5)).
const SELF: &str = "/proc/self/exe";
/// The exit code of a usage error.
const USAGE: i32 = 2;
/// The errors with which OpenSSH ends before it has sent the command (sshconnect.c, sshconnect2.c, kex.c, packet.c).
const BEFORE_LOGIN: [&str; 5] = [
    "ssh: connect to host",
    "Host key verification failed",
    "Permission denied (",
    "kex_exchange_identification",
    "during banner exchange",
];
/// The longest reason of a [`NoAnswer`], in characters.
const WHY_MAX: usize = 300;

/// A command for one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The arguments of vm-autoscale.
    pub words: Vec<String>,
    /// The width of the user's terminal, if there is one.
    #[serde(default)]
    pub columns: Option<usize>,
}

/// The result of a command that has run to its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteOutput {
    /// The exit code: 0, 1 or 3.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

/// The reason why a node gave no [`RemoteOutput`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoAnswer {
    pub why: String,
    pub progress: Progress,
}

/// How far a command without an answer got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    NotRun,
    /// It can have run, or still runs.
    MayHaveRun,
}

impl NoAnswer {
    pub fn not_run(why: impl AsRef<str>) -> Self {
        Self { why: sanitize(why.as_ref(), WHY_MAX), progress: Progress::NotRun }
    }

    /// The command was sent, and its end is unknown.
    pub fn lost(why: impl AsRef<str>) -> Self {
        Self { progress: Progress::MayHaveRun, ..Self::not_run(why) }
    }
}

impl RemoteOutput {
    /// The output of a command with `--output-format json`, whatever its exit code is.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, String> {
        serde_json::from_str(last_line(&self.stdout)).map_err(|e| {
            let why = match self.code {
                1 => format!("{} (exit code 1)", last_line(&self.stderr)),
                _ => format!(
                    "its answer cannot be read ({e}); install the same version on all nodes"
                ),
            };
            sanitize(&why, WHY_MAX)
        })
    }
}

/// Runs `vm-autoscale WORDS` on all `nodes` at the same time. Returns the JSON output of each, whatever its exit code
/// is, or the reason why there is none. `show` gets the messages of [`wait_for`].
pub async fn ask_nodes<T: DeserializeOwned>(
    layout: &Layout,
    nodes: Vec<(NodeName, Member)>,
    words: &[&str],
    show: fn(String),
) -> Vec<(NodeName, Result<T, String>)> {
    ask_nodes_within(layout, nodes, words, WITHIN, show).await
}

/// As [`ask_nodes`], with the time limit `within`.
pub async fn ask_nodes_within<T: DeserializeOwned>(
    layout: &Layout,
    nodes: Vec<(NodeName, Member)>,
    words: &[&str],
    within: Duration,
    show: fn(String),
) -> Vec<(NodeName, Result<T, String>)> {
    let words = ["--output-format", "json"].iter().chain(words);
    let request = Request { words: words.map(|word| (*word).to_owned()).collect(), columns: None };
    let start = |(node, member): (NodeName, Member)| {
        let layout = layout.clone();
        let name = node.clone();
        let request = request.clone();
        let run = async move {
            let asked = run_on(&layout, &name, &member, &request, within);
            wait_for(&name, within, show, Box::pin(asked)).await
        };
        (node, tokio::spawn(run))
    };
    let mut answers = Vec::new();
    for (node, running) in nodes.into_iter().map(start).collect::<Vec<_>>() {
        let answer = match running.await {
            Ok(answer) => answer.map_err(|none| none.why).and_then(|it| it.json()),
            Err(e) => Err(e.to_string()),
        };
        answers.push((node, answer));
    }
    answers
}

/// Waits for the `answer` of `node`, which ends `within` a time limit. During a long wait, `show` gets messages that name the node.
pub async fn wait_for<T>(
    node: &NodeName,
    within: Duration,
    show: impl Fn(String),
    mut answer: impl Future<Output = T> + Unpin,
) -> T {
    let mut left = within;
    let mut pause = SHOWN_AFTER.0;
    loop {
        if let Ok(answer) = tokio::time::timeout(pause, &mut answer).await {
            return answer;
        }
        left = left.saturating_sub(pause);
        pause = SHOWN_AFTER.1;
        if !left.is_zero() {
            show(format!("waiting for node {node}, for at most {} s more", left.as_secs()));
        }
    }
}

/// Runs `request` on `node`.
pub async fn run_on(
    layout: &Layout,
    node: &NodeName,
    member: &Member,
    request: &Request,
    within: Duration,
) -> Result<RemoteOutput, NoAnswer> {
    let args = ssh_arguments(layout, node, member)?;
    let done = relay(&layout.ssh(), &args, request, within).await;
    let has_begun = done.stdout.contains(BEGIN) || done.stderr.contains(BEGIN);
    if !has_begun && matches!(done.ended, Termination::Exited(0 | 1 | 3)) {
        return Err(NoAnswer::not_run(
            "root's shell ended before it ran vm-autoscale; check its startup files, such as .bashrc",
        ));
    }
    answer(done, within)
}

/// Runs `request` on this node as [`run_on`] does on another one, but without SSH.
pub async fn run_here(
    layout: &Layout,
    request: &Request,
    within: Duration,
) -> Result<RemoteOutput, NoAnswer> {
    let args = ["--root", &layout.root().to_string_lossy(), RELAYED].map(str::to_owned);
    answer(relay(Path::new(SELF), &args, request, within).await, within)
}

async fn relay(
    program: &Path,
    args: &[String],
    request: &Request,
    within: Duration,
) -> CommandOutput {
    let input = serde_json::to_vec(request).unwrap_or_default();
    command::feed(program, args, &input, within).await
}

fn ssh_arguments(
    layout: &Layout,
    node: &NodeName,
    member: &Member,
) -> Result<Vec<String>, NoAnswer> {
    if member.online == 0 {
        return Err(NoAnswer::not_run("the node is offline"));
    }
    let address = member.ip.as_ref().and_then(|ip| ip.parse::<IpAddr>().ok());
    let address =
        address.ok_or_else(|| NoAnswer::not_run("/etc/pve/.members has no address of the node"))?;
    let mut options = vec![
        "BatchMode=yes".to_owned(),
        "ConnectTimeout=5".to_owned(),
        // A node that dies during a long command is noticed after three of these intervals.
        "ServerAliveInterval=5".to_owned(),
        format!("HostKeyAlias={node}"),
    ];
    let known_hosts = layout.ssh_known_hosts(node);
    if known_hosts.is_file() {
        options.push(format!("UserKnownHostsFile={}", known_hosts.display()));
        options.push("GlobalKnownHostsFile=none".to_owned());
    }
    let mut args = vec!["-e".to_owned(), "none".to_owned()];
    args.extend(options.into_iter().flat_map(|option| ["-o".to_owned(), option]));
    args.extend([format!("root@{address}"), PROGRAM.to_owned(), RELAYED.to_owned()]);
    Ok(args)
}

fn answer(done: CommandOutput, within: Duration) -> Result<RemoteOutput, NoAnswer> {
    let has_begun = done.stdout.contains(BEGIN);
    let [stdout, stderr] = [&done.stdout, &done.stderr]
        .map(|text| text.split_once(BEGIN).map_or(text.as_str(), |(_, own)| own));
    Err(match done.ended {
        Termination::Exited(code @ (0 | 1 | 3)) => {
            return Ok(RemoteOutput { code, stdout: stdout.to_owned(), stderr: stderr.to_owned() });
        }
        Termination::Exited(USAGE) => {
            NoAnswer::not_run("its vm-autoscale does not know this command; upgrade it")
        }
        Termination::Exited(127) => NoAnswer::not_run(
            "vm-autoscale is not installed there, or root's shell profile keeps it from running",
        ),
        Termination::Exited(code) => {
            let why = format!("{} (exit code {code})", last_line(stderr));
            if !has_begun && BEFORE_LOGIN.iter().any(|it| stderr.contains(it)) {
                NoAnswer::not_run(why.trim())
            } else {
                NoAnswer::lost(why.trim())
            }
        }
        Termination::SpawnFailed(why) => NoAnswer::not_run(format!("ssh cannot be run: {why}")),
        Termination::WaitFailed(why) => NoAnswer::lost(format!("the end of ssh is unknown: {why}")),
        Termination::TimedOut => NoAnswer::lost(format!("no answer within {} s", within.as_secs())),
        Termination::Signalled(signal) => {
            NoAnswer::lost(format!("ssh was ended by signal {signal}"))
        }
    })
}

fn last_line(text: &str) -> &str {
    text.trim().lines().last().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_login_has_the_options_of_proxmox_ve_and_no_word_of_the_user() {
        let root = tempfile::tempdir().unwrap();
        let member = Member { online: 1, ip: Some("192.0.2.2".to_owned()) };
        let login = ssh_arguments(&Layout::new(root.path()), &"pve2".parse().unwrap(), &member);
        assert_eq!(
            login.unwrap().join(" "),
            "-e none -o BatchMode=yes -o ConnectTimeout=5 -o ServerAliveInterval=5 -o HostKeyAlias=pve2 \
             root@192.0.2.2 /usr/bin/vm-autoscale __relayed"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_wait_names_the_node() {
        let (node, shown) = ("pve2".parse().unwrap(), std::cell::RefCell::new(Vec::new()));
        for seconds in [9, 75] {
            let answer = Box::pin(tokio::time::sleep(Duration::from_secs(seconds)));
            wait_for(&node, WITHIN, |it| shown.borrow_mut().push(it), answer).await;
        }
        let expected =
            [110, 50].map(|it| format!("waiting for node pve2, for at most {it} s more"));
        assert_eq!(shown.into_inner(), expected);
    }

    #[test]
    fn a_command_can_have_run_unless_the_error_rules_that_out() {
        let ended = |ended, stdout: &str, stderr: &str| {
            let done = CommandOutput {
                argv: Vec::new(),
                ended,
                stdout: stdout.to_owned(),
                stderr: stderr.to_owned(),
                elapsed: Duration::ZERO,
            };
            answer(done, WITHIN)
        };
        let refused = "ssh: connect to host 192.0.2.2 port 22: No route to host\n";
        let reset = "Connection to 192.0.2.2 closed by remote host.\n";
        for (end, stdout, stderr, progress) in [
            (Termination::Exited(255), "", refused, Progress::NotRun),
            (Termination::Exited(127), "", "", Progress::NotRun),
            (Termination::Exited(2), BEGIN, "", Progress::NotRun),
            (Termination::Exited(255), "", reset, Progress::MayHaveRun),
            (Termination::Exited(255), BEGIN, refused, Progress::MayHaveRun),
            (Termination::TimedOut, "", "", Progress::MayHaveRun),
        ] {
            let none = ended(end, stdout, stderr).unwrap_err();
            assert_eq!(none.progress, progress, "{none:?}");
        }
        let (stdout, stderr) = (format!("Welcome\n{BEGIN}7\n"), format!("Banner\n{BEGIN}"));
        let answer = ended(Termination::Exited(3), &stdout, &stderr).unwrap();
        assert_eq!((&*answer.stdout, &*answer.stderr), ("7\n", ""));
        assert_eq!(answer.json(), Ok(7));
    }
}
