//! Runs a command of vm-autoscale as root on other nodes, with the SSH options of Proxmox VE (pve-cluster: SSHInfo.pm:
//! ssh_info_to_command). It is for the command line: root has no ticket for the API of another agent.

use std::net::IpAddr;
use std::time::Duration;

use serde::de::DeserializeOwned;

use super::command::{self, CommandOutput, Termination};
use super::vmlist::Member;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{NodeName, sanitize};

/// The time limit for a node, which can need `pvesh` for each of some hundred guests.
const WITHIN: Duration = Duration::from_secs(120);
const PROGRAM: [&str; 3] = ["/usr/bin/vm-autoscale", "--output-format", "json"];

/// Runs `vm-autoscale WORDS` on all `nodes` at the same time. Returns the JSON output of each, whatever its exit code
/// is, or the reason why there is none.
///
/// sshd passes the words to root's shell, so a word with other characters than letters, digits and `-_.:,/` is refused.
pub async fn ask_nodes<T: DeserializeOwned>(
    layout: &Layout,
    nodes: Vec<(NodeName, Member)>,
    words: &[&str],
) -> Vec<(NodeName, Result<T, String>)> {
    let start = |(node, member)| {
        let ssh = layout.ssh();
        let run = |args: Vec<String>| {
            tokio::spawn(async move { command::run(&ssh, &args, WITHIN).await })
        };
        let running = arguments(layout, &node, member, words).map(run);
        (node, running)
    };
    let mut answers = Vec::new();
    for (node, running) in Vec::from_iter(nodes.into_iter().map(start)) {
        let answer = async { parse(running?.await.map_err(|e| e.to_string())?) }.await;
        answers.push((node, answer.map_err(|why| sanitize(&why, 300))));
    }
    answers
}

fn arguments(
    layout: &Layout,
    node: &NodeName,
    member: Member,
    words: &[&str],
) -> Result<Vec<String>, String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:,/".contains(c);
    if let Some(word) = words
        .iter()
        .find(|word| word.is_empty() || !word.chars().all(is_plain))
    {
        return Err(format!("{word:?} cannot be passed to another node"));
    }
    if member.online == 0 {
        return Err("the node is offline".to_owned());
    }
    let address = member.ip.and_then(|ip| ip.parse::<IpAddr>().ok());
    let address = address.ok_or("/etc/pve/.members has no address of the node")?;
    let mut options = vec![
        "BatchMode=yes".to_owned(),
        "ConnectTimeout=5".to_owned(),
        format!("HostKeyAlias={node}"),
    ];
    let known_hosts = layout.ssh_known_hosts(node);
    if known_hosts.is_file() {
        options.push(format!("UserKnownHostsFile={}", known_hosts.display()));
        options.push("GlobalKnownHostsFile=none".to_owned());
    }
    let mut args = vec!["-e".to_owned(), "none".to_owned()];
    args.extend(
        options
            .into_iter()
            .flat_map(|option| ["-o".to_owned(), option]),
    );
    args.push(format!("root@{address}"));
    args.extend(PROGRAM.iter().chain(words).map(|word| (*word).to_owned()));
    Ok(args)
}

fn parse<T: DeserializeOwned>(done: CommandOutput) -> Result<T, String> {
    // The profile of root's shell can print lines before the output.
    let [output, error] =
        [&done.stdout, &done.stderr].map(|text| text.trim().lines().last().unwrap_or_default());
    serde_json::from_str(output).map_err(|e| match done.ended {
        Termination::TimedOut => format!("no answer within {} s", WITHIN.as_secs()),
        Termination::SpawnFailed(why) | Termination::WaitFailed(why) => {
            format!("ssh cannot be run: {why}")
        }
        Termination::Signalled(signal) => format!("ssh was ended by signal {signal}"),
        Termination::Exited(127) => "vm-autoscale is not installed there".to_owned(),
        Termination::Exited(2) => {
            "its vm-autoscale does not know this command; upgrade it".to_owned()
        }
        Termination::Exited(0 | 3) => {
            format!("its answer cannot be read ({e}); install the same version on all nodes")
        }
        Termination::Exited(code) => format!("{error} (exit code {code})"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_words_reach_the_shell_of_another_node() {
        let root = tempfile::tempdir().unwrap();
        let line = |word| {
            let member = Member {
                online: 1,
                ip: Some("192.0.2.2".to_owned()),
            };
            arguments(
                &Layout::new(root.path()),
                &"pve2".parse().unwrap(),
                member,
                &[word],
            )
            .map(|args| args.join(" "))
        };
        assert_eq!(
            line("report").unwrap(),
            "-e none -o BatchMode=yes -o ConnectTimeout=5 -o HostKeyAlias=pve2 root@192.0.2.2 \
             /usr/bin/vm-autoscale --output-format json report"
        );
        assert!(
            ["", "a b", "web*", "a;b"]
                .into_iter()
                .all(|word| line(word).is_err())
        );
    }
}
