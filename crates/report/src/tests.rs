//! Verdicts, sizes and commands for guests with a given past.

use std::sync::Arc;
use std::time::Duration;

use super::assess::Assessor;
use super::node::NodeFacts;
use super::past::Past;
use vm_autoscale_history::NeedSpan;
use vm_autoscale_model::report::SizeVerdict::{Fits, Idle, Oversized, Starved, Unknown};
use vm_autoscale_model::report::{Evidence, GuestNeed, NeedReport};
use vm_autoscale_model::{Cores, Mib, Moment, Power};
use vm_autoscale_observe::{GuestReading, LocalGuest};
use vm_autoscale_pve::VmConfig;
use vm_autoscale_pve::rrd::CpuRecord;

const QUARTER: Duration = Duration::from_secs(900);
const WEEK: u32 = 7 * 96;
const PLAIN: &str = "cores: 4\nmemory: 8192\n";

/// A guest that has needed the same for a week, and occupies all of its memory.
struct Case {
    reading: GuestReading,
    cpu: Vec<NeedSpan>,
    memory: Vec<NeedSpan>,
}

fn quarter(index: u32) -> Moment {
    Moment::default() + QUARTER * index
}

fn case(config: &str, cores: f64, mib: u64) -> Case {
    let config = Arc::new(VmConfig::parse(config));
    let guest = LocalGuest {
        id: 101.try_into().unwrap(),
        kind: config.kind(),
        config: Ok(Arc::clone(&config)),
    };
    let week = |need, has| {
        Vec::from_iter((0..WEEK).map(|i| NeedSpan {
            from: quarter(i),
            length: QUARTER,
            mean: need,
            peak: need,
            has,
        }))
    };
    Case {
        cpu: week(cores, config.cores_given().as_f64()),
        memory: week(mib as f64, config.memory.as_f64()),
        reading: GuestReading {
            cpu_need: Some(Cores::from_f64(cores)),
            memory_need: Ok(Mib(mib)),
            occupied: Some(config.memory),
            ..GuestReading::unmeasured(guest, Power::Running)
        },
    }
}

impl Case {
    fn assess(&self) -> GuestNeed {
        let facts = NodeFacts {
            cpus: Some(16),
            fewest_cpus: Some(16),
            memory: Some(Mib::gib(64)),
            ..NodeFacts::default()
        };
        let assessor = Assessor {
            at: quarter(WEEK),
            node: "pve1".parse().unwrap(),
            facts,
        };
        assessor.assess(
            &self.reading,
            false,
            [self.cpu.clone(), self.memory.clone()].map(Past::of_samples),
        )
    }

    fn set_line(&self) -> String {
        let mut commands = self.assess().next.into_iter().map(|next| next.command);
        commands
            .find(|line| line.contains(" set "))
            .unwrap_or_default()
    }
}

#[test]
fn each_steady_load_has_its_verdict() {
    for (cores, mib, verdict) in [
        (3.9, 1000, Starved),
        (0.01, 8000, Starved),
        (1.5, 1000, Oversized),
        (0.01, 1000, Idle),
        (1.5, 5000, Fits),
        (0.3, 7500, Fits),
    ] {
        assert_eq!(
            case(PLAIN, cores, mib).assess().verdict,
            verdict,
            "{cores} cores, {mib} MiB"
        );
    }
}

#[test]
fn a_full_minute_keeps_the_size_and_full_hours_are_starvation() {
    let mut case = case(PLAIN, 0.3, 5000);
    case.cpu[9].peak = 4.0;
    let cpu = case.assess().cpu;
    assert_eq!(
        (cpu.verdict, cpu.size, cpu.days, cpu.chart[0]),
        (Fits, Some(4.0), 7.0, Some(4.0))
    );
    case.cpu[..16].iter_mut().for_each(|span| span.mean = 4.0);
    let cpu = case.assess().cpu;
    assert_eq!(
        (cpu.verdict, cpu.size, cpu.full_hours),
        (Starved, Some(8.0), 4.0)
    );

    case.reading.cores = Some(Cores::whole(8));
    assert_eq!(
        case.assess().verdict,
        Fits,
        "the admin has added cores since"
    );
}

#[test]
fn a_shortage_that_began_half_an_hour_ago_counts() {
    let mut case = case(PLAIN, 1.5, 5000);
    case.reading.cpu_need = Some(Cores::whole(4));
    assert_eq!(case.assess().verdict, Fits);
    case.cpu
        .iter_mut()
        .rev()
        .take(2)
        .for_each(|span| span.mean = 4.0);
    assert_eq!(case.assess().verdict, Starved);
}

#[test]
fn memory_that_was_full_once_does_not_fit() {
    for (peak, verdict, size) in [
        (7000.0, Fits, 8192.0),
        (7500.0, Fits, 10_752.0),
        (8150.0, Starved, 11_776.0),
    ] {
        let mut case = case(PLAIN, 1.5, 5000);
        case.memory[9].peak = peak;
        let memory = case.assess().memory;
        assert_eq!((memory.verdict, memory.size), (verdict, Some(size)));
    }
}

#[test]
fn one_reading_gives_an_estimate_and_no_smaller_fixed_size() {
    let case = Case {
        cpu: Vec::new(),
        memory: Vec::new(),
        ..case(PLAIN, 0.01, 1000)
    };
    let guest = case.assess();
    assert_eq!((guest.verdict, guest.cpu.size), (Oversized, Some(4.0)));
    assert!(guest.memory.provisional && guest.memory.evidence == Some(Evidence::Now));
    assert_eq!(case.set_line(), "");
}

#[test]
fn a_guest_without_statistics_gets_no_memory_size() {
    let mut case = case(PLAIN, 1.5, 8190);
    case.reading.memory_need = Err("no driver".to_owned());
    assert_eq!(
        case.assess().verdict,
        Starved,
        "one failed reading hides no samples"
    );
    case.memory.truncate(WEEK as usize - 4);
    let guest = case.assess();
    assert_eq!(
        (guest.verdict, guest.memory.size, guest.freed_mib),
        (Unknown, None, Mib::ZERO)
    );
}

#[test]
fn only_occupied_memory_is_freed_and_pinned_memory_not_live() {
    let freed = |config: &str, occupied| {
        let mut case = case(config, 1.5, 1000);
        case.reading.occupied = Some(Mib(occupied));
        let guest = case.assess();
        [guest.freed_mib.0, guest.freed_live_mib.0]
    };
    assert_eq!(freed(PLAIN, 1100), [0, 0]);
    assert_eq!(freed(PLAIN, 5536), [4000, 4000]);
    assert_eq!(freed(PLAIN, 9000), [6656, 6656]);
    assert_eq!(
        freed(&format!("{PLAIN}hostpci0: 0000:01:00\n"), 0),
        [6656, 0]
    );
}

#[test]
fn the_set_line_suits_the_other_options_and_the_node() {
    for (config, cores, mib, line) in [
        (PLAIN, 0.3, 1000, "qm set 101 --cores 1 --memory 1536"),
        (PLAIN, 1.5, 5000, ""),
        (
            "cores: 4\nmemory: 8192\nostype: win11\n",
            0.3,
            1000,
            "qm set 101 --cores 2 --memory 4096",
        ),
        (
            "cores: 4\nsockets: 2\nmemory: 8192\nballoon: 4096\n",
            1.5,
            1000,
            "qm set 101 --cores 2 --memory 1536 --balloon 1536",
        ),
        (
            "cores: 4\nvcpus: 3\nmemory: 8192\n",
            3.0,
            5000,
            "qm set 101 --cores 6 --vcpus 6",
        ),
        (
            "cores: 4\ncpulimit: 2\nmemory: 8192\n",
            2.0,
            5000,
            "qm set 101 --cpulimit 4",
        ),
        (
            "cores: 12\nmemory: 8192\n",
            12.0,
            5000,
            "qm set 101 --cores 16",
        ),
        (
            "cores: 4\nmemory: 8192\nnuma: 1\nnuma0: cpus=0-3,memory=8192\n",
            0.3,
            1000,
            "",
        ),
        (
            "cores: 4\nmemory: 8192\n\n[PENDING]\ncores: 1\n",
            0.3,
            1000,
            "qm set 101 --memory 1536",
        ),
        (
            "cores: 2\nmemory: 512\nrootfs: local:1\n",
            0.3,
            510,
            "pct set 101 --memory 768",
        ),
    ] {
        assert_eq!(case(config, cores, mib).set_line(), line, "{config}");
    }
}

#[test]
fn a_nearly_full_container_is_offered_room() {
    let guest = case("cores: 2\nmemory: 2048\nrootfs: local:1\n", 0.5, 1900).assess();
    assert_eq!(guest.verdict, Fits);
    assert_eq!(
        guest.next[0].command,
        "vm-autoscale manage 101 --memory ..2688MiB"
    );
}

#[test]
fn the_records_of_an_earlier_guest_with_the_same_number_are_ignored() {
    let records = [0, 1, 2].map(|i| CpuRecord {
        from: quarter(i),
        to: quarter(i + 1),
        mean: 1.0,
        peak: 2.0,
        cpus: 4.0,
    });
    let config = VmConfig::parse(&format!("{PLAIN}meta: creation-qemu=9.0.0,ctime=1000\n"));
    assert_eq!(Past::of_records(&records, &config).length(), QUARTER);
}

#[test]
fn a_name_stays_text_and_the_totals_follow_the_guests() {
    let mut guest = case(PLAIN, 1.5, 1000).assess();
    guest.name = "=1,<script>".to_owned().into();
    let mut report = NeedReport::new(quarter(WEEK), guest.node.clone(), vec![guest]);
    let csv = super::csv(&report);
    assert!(csv.ends_with("\r\npve1,101,qemu,\"'=1,<script>\",false,oversized,fits,4,1.5,4,samples,7,false,oversized,8192,1000,1536,samples,7,false,6656,6656\r\n"), "{csv}");
    report.notes.push("Run `<script>`.".to_owned());
    let page = super::page(&report).unwrap();
    assert!(page.contains("<kbd>&lt;script&gt;</kbd>") && !page.contains("<script"));
    assert_eq!(page.matches("<svg").count(), 2);
    assert_eq!(report.totals.freed_mib, Mib(6656));
    report.retain(|_| false);
    assert_eq!(report.totals, Default::default());
}
