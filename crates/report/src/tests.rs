//! SizeVerdicts, sizes and commands for guests with a given past.

mod floors;
mod pressure_events;
mod records;

use std::sync::Arc;
use std::time::Duration;

use super::assess::Assessor;
use super::node::NodeFacts;
use super::past::Past;
use super::verdicts::SizeVerdicts;
use vm_autoscale_history::{DailyPeak, NeedSpan};
use vm_autoscale_model::failover::{MoreGuests, NodeMemory};
use vm_autoscale_model::report::SizeVerdict::{Fits, Idle, Oversized, Starved, Unknown};
use vm_autoscale_model::report::{
    GuestNeed, NeedReport, NoAdvice, PeakSource, PressureEvent, Rightsized,
};
use vm_autoscale_model::{ConfiguredOptions, Cores, Mib, Moment, Power, Settings};
use vm_autoscale_observe::{GuestReading, LocalGuest};
use vm_autoscale_options::VmConfig;
use vm_autoscale_options::ladder::DimmLimits;

const QUARTER: Duration = Duration::from_secs(900);
const WEEK: u32 = 7 * 96;
const PLAIN: &str = "cores: 4\nmemory: 8192\nostype: l26\n";
const CONTAINER: &str = "cores: 2\nmemory: 8192\nrootfs: local:1\n";

/// A guest that has needed the same for a week, and occupies all of its memory.
struct Case {
    reading: GuestReading,
    cpu: Vec<NeedSpan>,
    memory: Vec<NeedSpan>,
    /// The pressure events of the memory.
    pressure_events: Vec<PressureEvent>,
    recorded_peak: Option<f64>,
    /// The peaks of the memory before the samples.
    earlier: Vec<DailyPeak>,
    settings: Settings,
    rightsized: Option<Rightsized>,
    /// The configured options of a managed guest.
    configured: Option<ConfiguredOptions>,
    cpu_maximum: Option<(Moment, f64)>,
    /// The address bits of the node's CPUs.
    address_bits: Option<u32>,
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
        pressure_events: Vec::new(),
        recorded_peak: None,
        earlier: Vec::new(),
        settings: Settings::default(),
        rightsized: None,
        configured: None,
        cpu_maximum: None,
        address_bits: None,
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
        let id = self.reading.guest.id;
        let facts = NodeFacts {
            rightsized: self.rightsized.iter().map(|it| (id, *it)).collect(),
            baselines: self.configured.iter().map(|it| (id, *it)).collect(),
            cpus: Some(16),
            fewest_cpus: Some(16),
            memory: Some(Mib::gib(64)),
            dimms: DimmLimits { address_bits: self.address_bits, ..DimmLimits::default() },
            ..NodeFacts::default()
        };
        let assessor = Assessor {
            at: quarter(WEEK),
            node: "pve1".parse().unwrap(),
            facts,
            settings: Arc::new(self.settings.clone()),
        };
        let [mut cpu, mut memory] = [self.cpu.clone(), self.memory.clone()].map(Past::of_samples);
        (cpu.maximum, memory.earlier) = (self.cpu_maximum, self.earlier.clone());
        (memory.pressure_events, memory.recorded_peak) =
            (self.pressure_events.clone(), self.recorded_peak);
        assessor.assess(&self.reading, self.configured.is_some(), [cpu, memory])
    }

    fn commands(&self) -> Vec<String> {
        let commands = self.assess().next.into_iter();
        Vec::from_iter(commands.map(|next| next.command.replace("vm-autoscale ", "")))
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
        assert_eq!(case(PLAIN, cores, mib).assess().verdict, verdict, "{cores} cores, {mib} MiB");
    }
}

#[test]
fn a_full_minute_keeps_the_size_and_full_hours_are_starvation() {
    let mut case = case(PLAIN, 0.3, 5000);
    case.cpu[9].peak = 4.0;
    let cpu = case.assess().cpu;
    assert_eq!((cpu.verdict, cpu.size, cpu.days, cpu.chart[0]), (Fits, Some(4.0), 7.0, Some(4.0)));
    case.cpu[..16].iter_mut().for_each(|span| span.mean = 4.0);
    let cpu = case.assess().cpu;
    assert_eq!((cpu.verdict, cpu.size, cpu.full_hours), (Starved, Some(8.0), 4.0));

    case.reading.cores = Some(Cores::whole(8));
    assert_eq!(case.assess().verdict, Fits, "the admin has added cores since");
}

#[test]
fn a_full_guest_has_no_peak_above_its_cores() {
    let mut case = case(PLAIN, 4.0, 5000);
    case.cpu[9].peak = 4.1;
    assert_eq!(case.assess().cpu.size, Some(8.0));
    case.configured = Some(VmConfig::parse(PLAIN).configured_options());
    assert_eq!(case.assess().cpu.size, Some(8.0));
}

#[test]
fn a_shortage_that_began_half_an_hour_ago_counts() {
    let mut case = case(PLAIN, 1.5, 5000);
    case.reading.cpu_need = Some(Cores::whole(4));
    assert_eq!(case.assess().verdict, Fits);
    case.cpu.iter_mut().rev().take(2).for_each(|span| span.mean = 4.0);
    assert_eq!(case.assess().verdict, Starved);
}

#[test]
fn memory_that_was_nearly_full_once_gets_a_larger_size() {
    for (peak, verdict, size) in
        [(7000.0, Fits, 8192.0), (7500.0, Fits, 10_752.0), (8150.0, Fits, 11_776.0)]
    {
        let mut case = case(PLAIN, 1.5, 5000);
        case.memory[9].peak = peak;
        let memory = case.assess().memory;
        assert_eq!((memory.verdict, memory.size), (verdict, Some(size)));
    }
}

#[test]
fn one_reading_gives_an_estimate_and_no_smaller_fixed_size() {
    let case = Case { cpu: Vec::new(), memory: Vec::new(), ..case(PLAIN, 0.01, 1000) };
    let guest = case.assess();
    assert_eq!((guest.verdict, guest.cpu.size), (Oversized, Some(4.0)));
    assert!(guest.memory.provisional && guest.memory.peak_source == Some(PeakSource::Now));
    assert_eq!(case.commands(), ["manage 101"]);
}

#[test]
fn a_smaller_size_needs_a_week_and_a_larger_one_does_not() {
    let mut oversized = case(PLAIN, 1.5, 1000);
    let memory = oversized.assess().memory;
    assert_eq!((memory.advised, memory.holds_from), (Some(4096.0), None));
    assert_eq!(oversized.commands(), ["rightsize 101", "manage 101"]);

    oversized.memory.drain(..96);
    let memory = oversized.assess().memory;
    assert_eq!(
        (memory.size, memory.advised, memory.no_advice),
        (Some(4096.0), None, Some(NoAdvice::TooEarly))
    );
    assert_eq!(memory.holds_from, Some(quarter(WEEK + 96)));

    let mut starved = case(PLAIN, 4.0, 8100);
    (starved.cpu, starved.memory) = Default::default();
    assert_eq!(
        starved.commands(),
        ["manage 101 --max-cpu 8 --max-memory 11776MiB --prepare", "rightsize 101"]
    );
}

#[test]
fn idle_cores_and_the_limit_of_a_container_stay() {
    let idle = case("cores: 16\nmemory: 8192\n", 0.3, 5000);
    let (guest, cpu) = (idle.assess(), idle.assess().cpu);
    assert_eq!((guest.verdict, cpu.size, cpu.least), (Fits, Some(16.0), Some(1.0)));
    assert_eq!(cpu.no_advice, Some(NoAdvice::GainsNothing));
    assert_eq!(guest.next, []);
    let container = case(CONTAINER, 0.5, 400).assess();
    assert_eq!(
        (container.verdict, container.memory.size, container.next),
        (Fits, Some(8192.0), vec![])
    );
    assert_eq!(container.memory.no_advice, Some(NoAdvice::GainsNothing));
}

#[test]
fn a_managed_guest_is_judged_by_its_configured_size_and_its_maximum() {
    let mut reclaimed = case(PLAIN, 1.5, 1000);
    reclaimed.configured = Some(VmConfig::parse(PLAIN).configured_options());
    reclaimed.reading.memory = Some(Mib(2048));
    assert_eq!(reclaimed.assess().memory.advised, Some(4096.0));

    let mut nightly = case(PLAIN, 0.3, 5000);
    nightly.configured = reclaimed.configured;
    for span in &mut nightly.cpu[..32] {
        (span.mean, span.peak) = (4.0, 4.0);
    }
    for (since, most, verdict) in [(0, 4.0, Starved), (99, 8.0, Fits), (0, 8.0, Starved)] {
        nightly.cpu_maximum = Some((quarter(since), most));
        assert_eq!(nightly.assess().verdict, verdict, "{most} cores since {since}");
    }
}

#[test]
fn a_guest_without_statistics_gets_no_memory_size() {
    let mut case = case(PLAIN, 1.5, 8190);
    case.reading.memory_need = Err("no driver".to_owned());
    assert_eq!(case.assess().verdict, Starved, "one failed reading hides no samples");
    case.memory.truncate(WEEK as usize - 4);
    let guest = case.assess();
    assert_eq!((guest.verdict, guest.memory.size, guest.freed_mib), (Unknown, None, Mib::ZERO));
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
    assert_eq!(freed(PLAIN, 5536), [1440, 1440]);
    assert_eq!(freed(PLAIN, 9000), [4096, 4096]);
    assert_eq!(freed(&format!("{PLAIN}hostpci0: 0000:01:00\n"), 0), [4096, 0]);
}

#[test]
fn the_size_suits_the_other_options_and_the_node() {
    for (config, cores, mib, least) in [
        (PLAIN, 0.3, 1000, [1.0, 1536.0]),
        ("cores: 4\nmemory: 8192\nostype: win11\n", 0.3, 1000, [2.0, 4096.0]),
        ("cores: 4\nsockets: 2\nmemory: 8192\n", 1.5, 1000, [4.0, 1536.0]),
        ("cores: 12\nmemory: 8192\n", 12.0, 5000, [16.0, 7168.0]),
        ("cores: 2\nmemory: 512\nrootfs: local:1\n", 0.3, 510, [1.0, 768.0]),
    ] {
        let guest = case(config, cores, mib).assess();
        assert_eq!([guest.cpu.least, guest.memory.least], least.map(Some), "{config}");
    }
}

#[test]
fn a_nearly_full_container_is_offered_more_memory() {
    let guest = case("cores: 2\nmemory: 2048\nrootfs: local:1\n", 0.5, 1900).assess();
    assert_eq!(guest.verdict, Fits);
    assert_eq!(guest.next[0].command, "vm-autoscale manage 101 --max-memory 2688MiB");
}

#[test]
fn a_command_is_suggested_only_if_it_would_change_something() {
    let windows = case("cores: 4\nmemory: 8192\nostype: win11\n", 4.0, 8100);
    assert_eq!(windows.commands(), ["rightsize 101"]);
    assert!(windows.assess().cpu.cannot_grow && windows.assess().memory.cannot_grow);
    let pinned = case(&format!("{PLAIN}hostpci0: 0000:01:00\n"), 4.0, 8100);
    assert_eq!(pinned.commands()[0], "manage 101 --max-cpu 8 --prepare");

    let mut without_tags = case(PLAIN, 1.5, 1000);
    without_tags.settings.select.tags.clear();
    assert_eq!(without_tags.commands(), ["rightsize 101"]);

    for (pending, commands) in [("", &["prepare 101"][..]), ("[PENDING]\ndelete: balloon\n", &[])] {
        let mut silent = case(&format!("{PLAIN}balloon: 0\n{pending}"), 1.5, 1000);
        (silent.memory, silent.reading.memory_need) = (Vec::new(), Err("no balloon".to_owned()));
        assert_eq!(silent.commands(), commands);
    }
}

#[test]
fn a_name_stays_text_and_the_totals_follow_the_guests() {
    let mut guest = case(PLAIN, 1.5, 1000).assess();
    guest.name = "=1,<script>".to_owned().into();
    let mut report = NeedReport::new(quarter(WEEK), guest.node.clone(), vec![guest]);
    let csv = super::csv(&report);
    assert!(csv.ends_with("\r\npve1,101,qemu,\"'=1,<script>\",false,oversized,fits,4,1.5,4,samples,7,false,oversized,8192,1000,4096,samples,7,false,4096,4096\r\n"), "{csv}");
    report.notes.push("Run `<script>`.".to_owned());
    let page = super::page(&report).unwrap();
    assert!(page.contains("<kbd>&lt;script&gt;</kbd>") && !page.contains("<script"));
    assert_eq!(page.matches("<svg").count(), 2);
    assert_eq!(report.totals.freed_mib, Mib(4096));
    report.retain(|_| false);
    assert_eq!(report.totals, Default::default());
}

#[test]
fn an_idle_guest_with_too_much_memory_is_counted_and_shown_as_oversized() {
    let guests = [1000, 5000].map(|mib| case(PLAIN, 0.01, mib).assess());
    assert!(guests.iter().all(|guest| guest.verdict == Idle));
    let report = NeedReport::new(quarter(WEEK), "pve1".parse().unwrap(), guests.to_vec());
    assert_eq!(super::words::counts(&report), "1 oversized, 1 idle");
    let page = super::page(&report).unwrap();
    assert!(page.contains(r#"<b class="oversized">oversized (idle)</b>"#));
}

/// A managed guest of 2 cores and 4 GiB that has needed `peak` once, and now `has` and `needs` this much.
fn after_a_rise(options: &str, peak: u64, has: u64, needs: u64) -> GuestNeed {
    let configured = VmConfig::parse(&format!("cores: 2\nmemory: 4096\n{options}"));
    let mut case = case(&format!("cores: 2\nmemory: 4096\n{options}"), 0.5, 2400);
    case.configured = Some(configured.configured_options());
    (case.memory[9].peak, case.memory[9].has) = (peak as f64, 8192.0);
    case.reading.memory = Some(Mib(has));
    case.reading.memory_need = Ok(Mib(needs));
    case.reading.occupied = Some(Mib(needs));
    case.assess()
}

#[test]
fn the_recommended_size_follows_the_peak_and_not_what_the_guest_has_now() {
    for (options, peak, size) in [
        ("ostype: l26\n", 5300, 7680.0),
        ("ostype: l26\n", 3000, 4096.0),
        ("rootfs: local:1\n", 5300, 7424.0),
    ] {
        for has in [3072, 4096, 6338, 8192] {
            let guest = after_a_rise(options, peak, has, 2400);
            assert_eq!(
                (guest.memory.verdict, guest.memory.size, guest.excess()),
                (Fits, Some(size), Mib::ZERO),
                "{options} with {has} MiB"
            );
        }
    }
}

#[test]
fn a_new_recommended_size_outdates_the_reports_that_the_page_has() {
    let mut verdicts = SizeVerdicts::default();
    for (index, peak, changed) in [(0, 4200, 0), (1, 4210, 0), (2, 5300, 2)] {
        let guest = after_a_rise("ostype: l26\n", peak, 8192, 2400);
        let here = [guest.vmid].into();
        let report = NeedReport::new(quarter(WEEK), guest.node.clone(), vec![guest]);
        verdicts.merge(Some((report, false)), &here, quarter(index));
        assert_eq!(verdicts.changed(), Some(quarter(changed)), "{peak} MiB");
    }
}

#[test]
fn a_guest_with_added_cores_gets_a_size_above_its_peak() {
    for (peak, size) in [(1.5, 2.0), (2.1, 5.0)] {
        for has in [2, 8] {
            let mut case = case("cores: 8\nvcpus: 2\nmemory: 8192\n", 0.5, 5000);
            case.configured =
                case.reading.guest.config.as_ref().ok().map(|it| it.configured_options());
            (case.cpu[9].peak, case.cpu[9].has) = (peak, 8.0);
            case.reading.cores = Some(Cores::whole(has));
            assert_eq!(case.assess().cpu.size, Some(size), "{peak} of {has} cores");
        }
    }
}

#[test]
fn a_passing_rise_does_not_change_how_many_more_guests_fit() {
    // With the larger own use of the node, its available memory decides.
    for (own_use, count) in [(0, 6), (20_480, 4)] {
        for (has, needs) in [(4096, 800), (6338, 5300), (8192, 5300), (8192, 800)] {
            let guest = after_a_rise("ostype: l26\n", 5300, has, needs);
            let node = NodeMemory {
                node: guest.node.clone(),
                total: Mib::gib(64),
                available: Mib(65_536 - own_use - needs),
            };
            let report = NeedReport::new(quarter(WEEK), guest.node.clone(), vec![guest]);
            let more = MoreGuests::at_sufficient_sizes(&[&report], &[node], None).unwrap();
            assert_eq!((more.count, more.each_mib), (count, Mib(7680)), "{needs} of {has} MiB");
        }
    }
}
