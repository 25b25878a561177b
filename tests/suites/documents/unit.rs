//! The limits of the systemd unit fit the agent's use of resources.

const UNIT: &str = include_str!("../../../debian/vm-autoscale.service");

/// The values of all lines with `key`.
fn values(key: &str) -> impl Iterator<Item = &'static str> {
    let lines = UNIT.lines().filter_map(|line| line.split_once('='));
    lines.filter_map(move |(name, value)| (name == key).then_some(value))
}

#[test]
fn the_memory_limit_suffices_for_the_agent_and_eight_commands() {
    // Four commands have a slot, and four more can wait without one.
    let (agent_mib, command_mib) = (60, 135);
    let high = values("MemoryHigh").last().unwrap();
    let high_mib: u32 = high.strip_suffix('M').unwrap().parse().unwrap();
    assert!(high_mib >= agent_mib + 8 * command_mib);
}

#[test]
fn capabilities_that_qm_does_not_need_are_dropped() {
    let lists = values("CapabilityBoundingSet").map(|list| list.strip_prefix('~').unwrap());
    let dropped: Vec<&str> = lists.flat_map(str::split_whitespace).collect();
    for name in ["NET_RAW", "AUDIT_WRITE", "SYS_CHROOT", "MKNOD", "IPC_OWNER", "SETPCAP"] {
        assert!(dropped.contains(&format!("CAP_{name}").as_str()), "{name}");
    }
}

#[test]
fn the_agent_stops_after_the_guests_and_they_do_not_depend_on_it() {
    let before = Vec::from_iter(values("Before").flat_map(str::split_whitespace));
    assert_eq!(before, ["pve-guests.service", "pve-ha-lrm.service"]);
    assert_eq!(values("RequiredBy").count(), 0);
}
