//! Follows the README and the tasks of the manual: runs their commands in the order of the page, and checks the
//! results that the page describes.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::support::scenario::{Curve, Ramp};
use crate::support::{self, Daemon, Node, Vm, eventually};

/// The commands that build, install or test the program. `tests/suites/package` and `tests/suites/real_guests` cover them.
const INSTALLATION: [&str; 4] = ["apt ", "cargo ", "debian/", "vm-autoscale doctor --self-test"];
/// The exit code 3 means that a command worked, and found something that needs attention.
const CHECK: &str = "case $? in 0|3) ;; *) echo FAILED; exit;; esac";
const FINISHED: &str = "All commands worked.";
/// `await COMMAND` repeats a command until it succeeds, and otherwise ends the script.
const AWAIT: &str = "await() { for _ in $(seq 200); do eval \"$1\" </dev/null && return; sleep 1; done; echo \"never: $1\"; exit; }\n";

/// The page at `path`. With `#Heading` after the path, only that section.
fn read_page(path: &str) -> String {
    let (path, heading) = path.split_once('#').unwrap_or((path, ""));
    let page = fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let mut sections = page.split("\n## ");
    match heading {
        "" => page.clone(),
        _ => sections.find(|it| it.starts_with(heading)).unwrap().to_owned(),
    }
}

/// The fenced blocks of `page`, each with its language.
fn blocks(page: &str) -> impl Iterator<Item = (&str, &str)> {
    let fenced = page.split("```").skip(1).step_by(2);
    fenced.filter_map(|block| block.split_once('\n'))
}

fn blocks_in<'p>(page: &'p str, language: &str) -> Vec<&'p str> {
    let matching = blocks(page).filter(|(found, _)| *found == language);
    matching.map(|(_, text)| text).collect()
}

/// A script that runs the `sh` blocks of `page`, and installs its `yaml` blocks as the configuration. Each of `steps` has the
/// start of a command on the page, and shell code to run after that command.
fn script(page: &str, steps: &[(&str, &str)]) -> String {
    let mut script = AWAIT.to_owned();
    let mut steps = steps.iter().peekable();
    for (language, text) in blocks(page) {
        if language == "yaml" {
            let file = "$PVE_SIM_ROOT/etc/vm-autoscale/config.yaml";
            script += &format!("cat >\"{file}\" <<'END'\n{text}END\n");
        }
        for line in text.lines().filter(|_| language == "sh") {
            if !INSTALLATION.iter().any(|start| line.starts_with(start)) {
                script +=
                    &format!("cat <<'END'\n# {line}\nEND\n{{ {line}\n}} </dev/null\n{CHECK}\n");
            }
            if let Some((_, code)) = steps.next_if(|(start, _)| line.starts_with(start)) {
                script += &format!("{code}\n");
            }
        }
    }
    assert_eq!(steps.next(), None, "the page lacks this command");
    script + &format!("echo {FINISHED}\n")
}

/// What is left after following a page.
struct Followed {
    screen: String,
    events: String,
    /// The configuration files of all guests of the first node.
    guests: String,
}

impl Followed {
    #[track_caller]
    fn shows(&self, text: &str) {
        assert!(self.screen.contains(text), "no command printed {text:?}");
    }

    #[track_caller]
    fn has_released_guests(&self) {
        let Self { events, guests, .. } = self;
        assert!(events.contains("release"), "{events}");
        assert!(guests.contains("name: erp"), "{guests}");
        assert!(!guests.contains("virtio-mem"), "{guests}");
    }
}

/// Follows the page at `path` in `pve-sim play` with `options`. See [`script`] for `steps`.
fn follow(path: &str, options: &[&str], steps: &[(&str, &str)]) -> Followed {
    let dir = tempfile::tempdir().unwrap();
    let (input, output) = (dir.path().join("input"), dir.path().join("output"));
    let last = "vm-autoscale history --last 1000 >events\ncat \"$PVE_SIM_ROOT\"/etc/pve/nodes/pve1/*/*.conf >guests\n";
    fs::write(&input, script(&read_page(path), steps) + last).unwrap();
    let screen = File::create(&output).unwrap();
    let mut play = Command::new(env!("CARGO_BIN_EXE_pve-sim"))
        .arg("play")
        .args(options)
        .current_dir(dir.path())
        .stdin(File::open(input).unwrap())
        .stdout(screen.try_clone().unwrap())
        .stderr(screen)
        .spawn()
        .unwrap();
    support::eventually_within(Duration::from_secs(600), "the shell ends", || {
        play.try_wait().unwrap().is_some()
    });
    let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
    let screen = read("output");
    println!("{screen}");
    assert!(screen.contains(FINISHED), "the last command above failed");
    Followed { screen, events: read("events"), guests: read("guests") }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_quick_start_scales_a_vm_and_undoes_it() {
    let grows = "await 'vm-autoscale history 117 | grep \"vCPUs 2 → .*; applied\"'
        await 'vm-autoscale history 117 | grep \"GiB → \"'";
    // This guest never stops using its growth, so its release ends when it is shut down.
    let is_restored = "qm shutdown 117; await 'vm-autoscale release --all --undo-prepare'
        qm start 117; await 'qm config 117 | grep -x \"memory: 4096\"'";
    let is_prepared = "await 'vm-autoscale status | head -1 | grep \"Run .qm reboot 117\"'";
    let steps = [
        ("systemctl reload", is_prepared),
        ("qm reboot", grows),
        ("vm-autoscale release", is_restored),
    ];
    let followed = follow("README.md", &[], &steps);
    followed.shows("starved");
    followed.has_released_guests();
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_task_of_excluding_a_guest_protects_it_from_commands_for_all() {
    let change_all = "both() { qm config 117; qm config 118; }; both >before
        vm-autoscale rightsize --all --yes </dev/null
        vm-autoscale manage --all --max-cpu 200% --prepare </dev/null
        both | diff before - || exit";
    let followed = follow(
        "docs/configuration.md#Never touch this guest",
        &[],
        &[("systemctl reload", change_all)],
    );
    followed.shows("excluded");
    for command in ["rightsize by", "manage by"] {
        assert!(followed.events.contains(command), "{}", followed.events);
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_task_of_overcommitting_shows_the_safe_limit() {
    // The node is far from full until another VM starts.
    let has_limit = "qm set 124 --memory 32768; qm start 124
        await 'vm-autoscale status | grep \"safe up to 1.10\"'";
    follow("docs/overcommit.md", &[], &[("vm-autoscale status", has_limit)]);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_task_of_maintenance_works_around_the_reboot_of_a_node() {
    let reboot = "await 'vm-autoscale report --cluster | grep \"Can I lose a node\"'
        power off pve3; power on pve3
        await 'ssh pve3 vm-autoscale manage --all'";
    let steps = [("vm-autoscale report", reboot)];
    let page = "docs/failover.md#Reboot a node for maintenance";
    let followed = follow(page, &["--nodes", "3"], &steps);
    assert!(followed.events.contains("resume"), "{}", followed.events);
}

/// Runs the commands of an `sh` block on `node`, and returns their output.
fn run(node: &Node, daemon: &Daemon, block: &str) -> String {
    let mut output = String::new();
    for line in block.lines() {
        let words = Vec::from_iter(line.split_whitespace());
        let run = match words.as_slice() {
            ["vm-autoscale", arguments @ ..] => node.agent(arguments),
            ["qm", arguments @ ..] => node.qm(arguments),
            _ => {
                assert_eq!(line, "systemctl reload vm-autoscale");
                daemon.signal(Signal::SIGHUP);
                continue;
            }
        };
        assert!(matches!(run.code, Some(0 | 3)), "{line}: {run:?}");
        output += &run.stdout;
    }
    output
}

/// Whether `output` has the `line` that a page quotes, apart from the numbers and the unit of a duration.
fn has_line(output: &str, line: &str) -> bool {
    let wording = |text: &str| {
        let words = text.split_whitespace().filter(|word| {
            !word.contains(|c: char| c.is_ascii_digit()) && !["s", "ms"].contains(word)
        });
        Vec::from_iter(words).join(" ")
    };
    wording(output).contains(&wording(line))
}

/// A Linux VM as Proxmox VE creates it.
fn plain_vm(memory_mib: u64) -> Vm {
    let vm = Vm::new(101).name("web").without_hotplug().without("balloon");
    vm.cores(2).memory(memory_mib).cpu(0.1).uses_memory(500.0)
}

/// A server that accepts every message. Returns its URL, and the requests with their headers.
pub(crate) fn gotify() -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, requests) = mpsc::channel();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let lines = (&mut stream).lines().map(Result::unwrap);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            let length = head.iter().find_map(|line| line.strip_prefix("content-length: "));
            let mut request = head.join("\n");
            let mut body = (&mut stream).take(length.unwrap().parse().unwrap());
            body.read_to_string(&mut request).unwrap();
            let message = r#"{"id":1,"appid":1,"message":"","date":"2027-01-01T00:00:00Z"}"#;
            let status = "HTTP/1.1 200 OK\r\nconnection: close";
            let answer = format!("{status}\r\ncontent-length: {}\r\n\r\n{message}", message.len());
            stream.get_mut().write_all(answer.as_bytes()).unwrap();
            if sender.send(request).is_err() {
                return;
            }
        }
    });
    (url, requests)
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_task_with_thresholds_scales_both_ways_and_tells_gotify() {
    const TOKEN: &str = "etc/pve/priv/vm-autoscale/gotify.token";
    const NO_WAITING: &str = "profiles: {default: {policy: threshold, watch_first: 0s, hand_hold: 0s, cooldown: {down: 1s}, \
                              threshold: {stabilization: {down: 2s}}}}\n";
    let page = read_page("docs/thresholds.md");
    let [activate, reboot, explain, undo] = blocks_in(&page, "sh").try_into().unwrap();
    let vm = Vm::stock(101).name("web").memory(4096);
    let node = Node::with([vm.cpu(0.1).uses_memory(500.0)]);
    node.write_config("");
    let daemon = node.daemon();
    daemon.eventually("the agent runs", |_| true);
    let (url, requests) = gotify();
    node.write(TOKEN, "YOUR-TOKEN\n");
    fs::set_permissions(node.path(TOKEN), fs::Permissions::from_mode(0o600)).unwrap();
    let config = blocks_in(&page, "yaml")[0]
        .replace("https://gotify.example.com", &url)
        .replace(&format!("/{TOKEN}"), node.path(TOKEN).to_str().unwrap());
    node.write_config(&config);
    run(&node, &daemon, activate);
    daemon.eventually("the VM is managed", |state| state["vms"][0]["vmid"] == 101);
    eventually("the journal asks for a power cycle", || {
        daemon.log().contains("Run `qm reboot 101`")
    });
    run(&node, &daemon, reboot);
    node.await_boot(101);
    node.await_test_of_virtio_mem();

    // A faster rise would get its memory before the threshold.
    let rise = Ramp { from: 500.0, to: 3300.0, over_s: 60.0, after_s: 0.0 };
    node.set_load(101, |load| (load.cpu, load.memory_mib) = (7.5.into(), Curve::Ramp(rise)));
    eventually("the VM grows", || {
        let vm = node.vm(101);
        vm.vcpus == 8 && vm.plugged_mib > 400
    });
    eventually("Gotify hears of it", || {
        let is_change =
            |request: String| request.contains("YOUR-TOKEN") && request.contains("vCPUs 2 → ");
        requests.try_iter().any(is_change)
    });
    run(&node, &daemon, explain);

    node.write_config(&(config + NO_WAITING));
    daemon.signal(Signal::SIGHUP);
    node.set_load(101, |load| (load.cpu, load.memory_mib) = (0.1.into(), 50.0.into()));
    eventually("the VM shrinks", || {
        let vm = node.vm(101);
        vm.vcpus == 2 && vm.balloon_mib < 4096
    });
    for line in blocks_in(&page, "text")[0].lines() {
        eventually(line, || has_line(&daemon.log(), line));
    }
    run(&node, &daemon, undo);
    node.qm(["reboot", "101"]).succeeded();
    let conf = node.conf(101);
    assert!(conf.contains("cores: 2\n") && !conf.contains("args:"), "{conf}");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_task_about_a_slow_vm_finds_reclaimed_memory_and_returns_it() {
    let page = read_page("docs/troubleshooting.md#A VM is slow");
    let [explain, history, release] = blocks_in(&page, "sh").try_into().unwrap();
    let neighbour = Vm::new(102).without_hotplug().without("balloon").tags("");
    let vms = [plain_vm(8192), neighbour.memory(8192).uses_memory(7000.0)];
    let node = Node::shaped(|scenario| scenario.node.memory_mib = 16 * 1024, vms);
    node.write_config("profiles: {default: {watch_first: 0s}}\n");
    let daemon = node.daemon();
    eventually("memory is reclaimed", || node.vm(101).balloon_mib < 8000);
    eventually("the history has the change", || run(&node, &daemon, history).contains('→'));
    eventually("`explain` says what the page quotes", || {
        let output = run(&node, &daemon, explain);
        println!("{output}");
        blocks_in(&page, "text")[0].lines().all(|line| has_line(&output, line))
    });
    node.qm(["stop", "102"]).succeeded();
    run(&node, &daemon, release);
    eventually("the memory is back", || node.vm(101).balloon_mib == 8192);
}
