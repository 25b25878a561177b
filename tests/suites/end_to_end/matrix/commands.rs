//! Each command of the agent goes wrong in each way, at each place where it can.

use super::files::{Damage, Damaged};
use super::*;

/// The effects of the faults, in the words of `tests/models/simulated_node/faults.rs`, in the order of the page's columns.
const EFFECTS: [&str; 9] = [
    "do: fail, text: 'unable to open file - Input/output error', code: 5",
    "do: nothing",
    "do: warn, text: 'WARN: something is odd'",
    "do: delay, seconds: 4",
    "do: hang",
    "do: kill",
    "do: kill_agent",
    "do: kill_both",
    "do: leave_pending",
];

/// The outcome if the fault ended the agent.
const STOPPED: &str = "stopped";

/// Where in the command, as the simulated node names the places.
const PLACES: &[&str] =
    &["start", "locked", "pending_written", "unrecorded", "half_plugged", "end"];
/// The places in a `qm set` that makes its change in one step.
const ONE_STEP_PLACES: &[&str] = &["start", "locked", "pending_written", "unrecorded", "end"];
/// The places in a `pct set`.
const PLAIN_PLACES: &[&str] = &["start", "locked", "end"];

/// The commands of the agent, each with the places in it.
const COMMANDS: [(&str, &[&str]); 11] = [
    ("qm config 101", &["start"]),
    ("qm set 101 --cpulimit", ONE_STEP_PLACES),
    ("qm set 101 --memory", ONE_STEP_PLACES),
    ("qm set 101 --vcpus", PLACES),
    ("qm set 101 --balloon", ONE_STEP_PLACES),
    (REVERT, &["start", "end"]),
    ("pct set 200 --cpulimit", PLAIN_PLACES),
    ("pct set 200 --memory", PLAIN_PLACES),
    ("pct set 200 --cores", PLAIN_PLACES),
    ("pct config 200", &["start"]),
    (PVESH, &["start"]),
];
/// Follows on a value that waits for a power cycle.
const REVERT: &str = "qm set 101 --revert";
/// Asked for a VM whose use of the CPU cannot be read.
const PVESH: &str = "pvesh get /cluster/resources";

/// Works through the cells of one command and place.
fn work_through(row: &str, expected: &[String]) -> Vec<String> {
    let (command, place) = row.split_once(", ").unwrap();
    let (program, args) = command.split_once(' ').unwrap();
    let cell = |(at, effect): (usize, &&str)| {
        let name = format!("{row}: {effect}");
        // A new node, since a command that hangs and a method in its back-off would outlast their cell.
        let struck = if program == "pct" { CONTAINER } else { VM };
        let node = testbed_for(struck, args.rsplit(' ').next().unwrap());
        calm(&node);
        let mut daemon = node.daemon();
        knows_both(&daemon);
        let before = match command {
            REVERT => "- {command: qm, args: set 101 --vcpus, do: leave_pending, times: 1}\n",
            _ => "",
        };
        node.faults(&format!(
            "{before}- {{command: {program}, args: {args}, at: {place}, {effect}}}\n"
        ));
        let unread = (command == PVESH).then(|| {
            let file = "sys/fs/cgroup/qemu.slice/101.scope/cpu.stat";
            Damaged::new(&node, file, Damage::Missing)
        });
        rise(&node);
        if unread.is_some() {
            eventually("pvesh is asked", || node.commands().iter().any(|argv| argv[0] == "pvesh"));
        }
        let mut outcome = outcome(&node, &daemon, expected.get(at));
        if *effect == "do: hang" {
            // The guest keeps the size that it had when its command hung, which depends on timing.
            for whom in [&mut outcome.cpu, &mut outcome.memory] {
                *whom = Whom::new(false, *whom != Whom::Nobody);
            }
        }
        // A fault at the end of a command comes after the guest has more. Only `qm set` can leave a value pending.
        if *effect != "do: leave_pending" {
            eventually(&format!("{name}: the fault has struck"), || {
                node.fired().lines().count() > before.lines().count()
            });
        }
        pause(Duration::from_secs(2));
        node.faults("");
        if let Some(unread) = unread {
            unread.repair();
        }
        // If the fault killed the agent, systemd starts it again. The sizes of the VMs at that point depend on timing.
        let outcome = if daemon.is_alive() {
            outcome.as_cell(expected.get(at))
        } else {
            daemon = node.daemon();
            STOPPED.to_owned()
        };
        check_promises(&node, &mut daemon, &name);
        check_recovery(&node, &name);
        count_cell(&name, &outcome);
        outcome
    };
    let cells = EFFECTS.iter().enumerate();
    cells.take_while(|_| !time_is_over()).map(cell).collect()
}

#[test]
#[ignore = "takes minutes: tests/suites/campaign runs it"]
fn each_command_gone_wrong_in_each_way_at_each_place() {
    const TITLE: &str = "Commands";
    let only = std::env::var("ONLY").unwrap_or_default();
    let rows = COMMANDS.iter().flat_map(|(command, places)| {
        let row = move |place: &&str| format!("{command}, {place}");
        places.iter().map(row)
    });
    let (expected, none) = (expected(TITLE), Vec::new());
    let rows = missing(rows.filter(|row| row.contains(&only)), &expected, EFFECTS.len());
    let found = in_parallel(&rows, |row| work_through(row, expected.get(row).unwrap_or(&none)));
    if updates() {
        return update(TITLE, &rows, expected, found);
    }
    check_page(&found, &expected, &format!("{EFFECTS:?}"));
}
