use std::time::Duration;

use super::*;
use crate::cli::fixture::{NOW, state};
use vm_autoscale_model::{Missing, NextShrink, Outlook, Pause, Reason, Resource, VmName};
use vm_autoscale_record::ReducedCopy;

fn plain(state: &State, width: usize) -> String {
    anstream::adapter::strip_str(&screen(state, NOW, width, &LastDay::new())).to_string()
}

#[test]
fn one_line_a_vm_at_80_columns() {
    insta::assert_snapshot!("at_80", plain(&state(), 80));
}

#[test]
fn one_line_a_vm_with_everything_at_200_columns() {
    insta::assert_snapshot!("at_200", plain(&state(), 200));
}

#[test]
fn a_long_reason_continues_below_its_row() {
    let mut state = state();
    state.vms[5].cpu.reason = Reason::Unmeasured { why: Missing::Text("no reply ".repeat(40)) };
    assert_eq!(plain(&state, 200).matches("reply").count(), 40);
}

#[test]
fn without_a_terminal_the_table_has_every_next_step_within_100_columns() {
    let state = state();
    let table = guest_table(&state, NOW, WITHOUT_TERMINAL, &LastDay::new());
    let table = anstream::adapter::strip_str(&table).to_string();
    assert!(table.lines().all(|line| line.chars().count() <= 100), "{table}");
    for vm in own_guests(&state) {
        let (_, next) = next_step::short(&state, vm, NOW);
        assert!(table.contains(&next), "no {next:?} in\n{table}");
    }
}

#[test]
fn the_vms_of_other_nodes_have_no_row_and_are_counted_apart() {
    let mut state = state();
    state.vms[0].node = "pve2".parse().unwrap();
    let text = plain(&state, 80);
    assert!(text.contains("pve1: 5 VMs managed"), "{text}");
    assert!(!text.contains("101"), "{text}");
    assert!(text.contains("On other nodes: 1 managed guest;"), "{text}");
    state.vms[1].kind = GuestKind::Lxc;
    let text = plain(&state, 80);
    assert!(text.contains("pve1: 4 VMs and 1 container managed"), "{text}");
}

#[test]
fn a_wide_screen_has_the_need_of_the_last_day() {
    let state = state();
    let needed = [vec![None, Some(0.5), Some(4.0)], vec![Some(1.0), Some(1.0), None]];
    let lines = needed.map(|needed| words::sparkline(&needed));
    let last_day = LastDay::from([(state.vms[0].vmid, lines)]);
    let text = screen(&state, NOW, 200, &last_day);
    let text = anstream::adapter::strip_str(&text).to_string();
    let line = text.lines().find(|line| line.contains("web")).unwrap();
    assert!(line.contains("·▂█") && line.contains("██·"), "{text}");
    assert!(text.contains("LAST 24 h"), "{text}");
}

#[test]
fn no_line_of_the_table_is_longer_than_the_terminal_is_wide() {
    let mut state = state();
    state.vms[2].vmid = "999999999".parse().unwrap();
    state.vms[2].memory.max = Some(vm_autoscale_model::Resource::Memory.amount(1_234_567.0));
    for width in [1, 20, 40, 80, 100, 120, 179, 180, 200] {
        let text = plain(&state, width);
        let (_, below) = text.split_once("\n\n").unwrap();
        let (table, legend) = below.split_once("\n\n").unwrap();
        let rows = table.lines().filter(|line| !line.starts_with(' '));
        assert_eq!(rows.count(), 7);
        assert!(width < 80 || legend.trim_end().chars().count() <= width);
        for line in table.lines() {
            assert!(line.chars().count() <= width, "{width}: {line:?}");
        }
    }
}

#[test]
fn a_calm_vm_in_its_first_hour_says_until_when_it_keeps_its_size() {
    let mut state = state();
    let cores = |cores| Resource::Cpu.amount(cores);
    state.vms[0].cpu.outlook = Some(Outlook {
        grows_at: Some(cores(1.9)),
        grows_after: Duration::ZERO,
        shrinks_below: None,
        window: None,
        patience: None,
        shrink: Some(NextShrink {
            to: cores(1.0),
            not_before: NOW + Duration::from_secs(3600),
            peak: None,
            watch_first: true,
        }),
        lower: None,
        upper: None,
    });
    let text = plain(&state, 100);
    let line = text.lines().find(|line| line.contains("web")).unwrap();
    assert!(line.ends_with("CPU: shrinks to 1 core in 60 min"), "{text}");
}

#[test]
fn a_vm_with_a_fault_is_red_and_a_vm_that_waits_is_yellow() {
    let text = screen(&state(), NOW, 80, &LastDay::new());
    let line = |name: &str| text.lines().find(|l| l.contains(name)).unwrap();
    assert!(line("windows").contains("\x1b[31m"), "{text:?}");
    assert!(line("mail").contains("\x1b[33m"), "{text:?}");
    assert!(!line("web").contains("\x1b["), "{text:?}");
}

#[test]
fn a_state_from_before_the_clock_was_set_back_is_not_fresh() {
    let mut state = state();
    state.at = NOW + Duration::from_secs(3600);
    let text = plain(&state, 200);
    assert!(text.contains("since the clock was set back"), "{text}");
}

#[test]
fn a_pause_an_old_state_and_a_faulty_file_come_before_the_table() {
    let mut state = state();
    state.at = NOW - Duration::from_secs(90);
    state.pause = Some(Pause {
        by: "root@pam".to_owned(),
        since: NOW - std::time::Duration::from_secs(600),
        reason: "maintenance".to_owned(),
        cluster: false,
    });
    state.agent.config_rejected = Some("line 3: unknown key".to_owned());
    let text = plain(&state, 80);
    let notices: Vec<&str> = text.lines().take(3).collect();
    assert_eq!(
        notices,
        [
            "The agent hangs: it has decided nothing for 90 s (`systemctl restart vm-autoscale`).",
            "Paused by root@pam 10 min ago: maintenance",
            "The configuration file is faulty; the previous one stays active: line 3: unknown key",
        ]
    );
}

#[test]
fn with_no_vm_it_says_how_to_begin() {
    let mut state = state();
    state.vms.clear();
    let text = plain(&state, 80);
    assert!(text.contains("`select: {vms: [VMID]}`"), "{text}");
}

#[test]
fn long_names_keep_the_end_that_tells_them_apart() {
    let mut state = state();
    state.vms[0].name = VmName::new("customer-example-web");
    state.vms[1].name = VmName::new("customer-example-db");
    let text = plain(&state, 80);
    assert!(text.contains("custome…mple-web") && text.contains("custome…ample-db"), "{text}");
}

#[test]
fn guests_that_wait_for_a_power_cycle_or_a_command_are_listed_also_without_a_managed_one() {
    let mut state = state();
    let ids = [301, 302, 303].map(|id| VmId::try_from(id).unwrap());
    state.power_cycles = ids.to_vec();
    state.reduced_copies =
        vec![ReducedCopy { vmid: ids[0], command: "qm set 301 --delete balloon".to_owned() }];
    state.vms[0].pending = vec!["cores".to_owned()];
    assert!(plain(&state, 80).contains("for vm in 101 301 302 303; do qm reboot $vm; done"));
    state.vms.clear();
    let text = plain(&state, 200);
    assert!(
        text.contains("for vm in 301 302 303; do")
            && text.contains("`qm set 301 --delete balloon`"),
        "{text}"
    );
}
