//! A month of many VMs on three nodes. Every four hours a VM migrates, one is backed up, one is edited and others change their
//! load; each day a node restarts, a VM is deleted and a new one is created.

use crate::schedule::Fault;
use crate::simulation::Simulation;

const DAYS: usize = 30;
/// The times of a day at which something happens.
const TIMES: usize = 6;
const BETWEEN: u64 = 4 * 3_600;
/// The interval between the agents' decisions while nothing happens.
const TICK_MS: u64 = 3_600_000;

/// The events at one of the times of a day.
fn events(simulation: &Simulation, vms: u32, day: usize, time: usize) -> Vec<Fault> {
    let mut world = simulation.world.borrow_mut();
    let mut any = || world.dice.below(vms.into()) as u8;
    let node = (day % 3) as u8;
    let (to, tenths) = (any() % 3, 2 + any() % 70);
    let mut events = vec![
        Fault::Load { vm: any(), tenths },
        Fault::Migrate { vm: any(), to, fails: false },
        Fault::Backup { vm: any(), seconds: 50 },
        Fault::Edit { vm: any() },
        Fault::Load { vm: any(), tenths },
    ];
    // A VM's file gets the learned state with its first change. Each VM has one in the first two weeks, so that later growth is
    // a leak.
    let turn = (day * TIMES + time) as u32;
    let in_turn = (0..vms).filter(|vm| vm % (14 * TIMES as u32) == turn);
    events.extend(in_turn.map(|vm| Fault::Load { vm: vm as u8, tenths: 70 }));
    match time {
        1 => events.push(Fault::NodeDies { node, abruptly: false }),
        2 => events.push(Fault::NodeReturns { node }),
        3 => events.extend([Fault::Destroy { vm: any() }, Fault::Create { node }]),
        _ => {}
    }
    events
}

/// The bytes of all files that the agents share.
fn shared_bytes(simulation: &Simulation) -> usize {
    let files = &simulation.world.borrow().fs.agreed();
    let directories = ["vm-autoscale", "vm-autoscale/vms", "vm-autoscale/nodes"];
    let texts = directories.into_iter().flat_map(|directory| {
        let names = files.names(directory).into_iter();
        names.filter_map(move |name| files.text(&format!("{directory}/{name}")))
    });
    texts.map(|text| text.len()).sum()
}

/// Lets the month pass. Returns the bytes of the shared files for each existing VM, after each day. The number of VMs
/// varies: a VM that is locked or on a stopped node cannot be deleted.
fn month(vms: u32) -> Vec<usize> {
    let mut simulation = Simulation::new(crate::seed(), vms);
    let mut faults = 0;
    let mut shared = Vec::new();
    for day in 0..DAYS {
        for time in 0..TIMES {
            for event in events(&simulation, vms, day, time) {
                simulation.happen((1, event));
                faults += 1;
            }
            simulation.run_for(BETWEEN, TICK_MS);
        }
        let existing = simulation.world.borrow().guests.len();
        shared.push(shared_bytes(&simulation) / existing);
        let violations = simulation.world.borrow().violations.join("\n");
        assert!(violations.is_empty(), "day {day}: {violations}");
    }
    let changes = simulation.world.borrow().changes;
    println!(
        "{DAYS} virtual days of {vms} VMs, faults: {faults}, changes: {changes}, shared bytes per VM: {shared:?}"
    );
    shared
}

#[test]
fn in_a_month_of_ten_vms_no_rule_is_broken_and_the_shared_files_stay_small() {
    let shared = month(10);
    assert!(shared.iter().all(|bytes| *bytes < 2048), "{shared:?}");
}

#[test]
#[ignore = "takes minutes: tests/suites/campaign runs it"]
fn after_three_weeks_the_shared_files_of_two_hundred_vms_hardly_grow() {
    let shared = month(200);
    assert!(shared[DAYS - 1] * 20 <= shared[DAYS - 8] * 21, "{shared:?}");
}
