//! Runs the commands of the README and of the tutorial in `pve-sim play`, in the order of the page.

use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;

use crate::support;

/// The commands that build or install the program. `tests/suites/package` covers them.
const INSTALLATION: [&str; 4] = ["apt ", "cargo ", "debian/", "systemctl enable "];
/// The exit code 3 means that a command worked, and found something that needs attention.
const CHECK: &str = "case $? in 0|3) ;; *) echo FAILED; exit;; esac";
const FINISHED: &str = "All commands worked.";

/// A script that runs the `sh` blocks of `page`, and installs its `yaml` blocks as the configuration.
fn script(page: &str) -> String {
    let mut script = String::new();
    for block in page.split("```").skip(1).step_by(2) {
        if let Some(yaml) = block.strip_prefix("yaml\n") {
            let file = "$PVE_SIM_ROOT/etc/vm-autoscale/config.yaml";
            script += &format!("cat >\"{file}\" <<'END'\n{yaml}END\n");
        }
        for line in block.strip_prefix("sh\n").unwrap_or_default().lines() {
            if !INSTALLATION.iter().any(|start| line.starts_with(start)) {
                script +=
                    &format!("cat <<'END'\n# {line}\nEND\n{{ {line}\n}} </dev/null\n{CHECK}\n");
            }
        }
    }
    script + &format!("echo {FINISHED}\n")
}

/// Follows `page`, which must end with all guests released.
fn follow(page: &str) {
    let page = fs::read_to_string(format!("{}/{page}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (input, output) = (dir.path().join("input"), dir.path().join("output"));
    let last = "vm-autoscale history --last 1000 >events\ncat \"$PVE_SIM_ROOT\"/etc/pve/nodes/pve1/*/*.conf >guests\n";
    fs::write(&input, script(&page) + last).unwrap();
    let screen = File::create(&output).unwrap();
    let mut play = Command::new(env!("CARGO_BIN_EXE_pve-sim"))
        .arg("play")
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
    assert!(screen.contains("starved"), "the report found nothing");
    let (events, guests) = (read("events"), read("guests"));
    assert!(events.contains("manage"), "{events}");
    assert!(guests.contains("name: erp"), "{guests}");
    let opts_in = |line: &str| line.starts_with("tags:") && line.contains("autoscale");
    assert!(!guests.lines().any(opts_in), "{guests}");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_commands_of_the_readme_work() {
    follow("README.md");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_commands_of_the_first_week_work() {
    follow("docs/first-week.md");
}
