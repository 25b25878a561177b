//! What keeps a recommended size up: exclusions, minimums, earlier peaks, and the half that one cut leaves.

use proptest::prelude::*;

use super::pressure_events::pressure_event;
use super::*;
use crate::words;
use strum::VariantArray;
use vm_autoscale_model::report::{PressureKind, Resized};
use vm_autoscale_model::{GuestKind, LimitValue, Percentage, Resource};

impl Case {
    fn set_minimum(&mut self, minimum: LimitValue<Mib>) {
        let own = self.settings.profiles.get_mut("default").unwrap();
        (own.memory.min, own.relative.memory_min) = minimum.split();
    }
}

fn percent(number: u64) -> LimitValue<Mib> {
    LimitValue::Percentage(Percentage::try_from(format!("{number}%")).unwrap())
}

fn earlier(peak: f64, has: f64) -> DailyPeak {
    DailyPeak { day: quarter(0), peak, has }
}

#[test]
fn an_excluded_guest_is_measured_and_gets_no_verdict_and_no_command() {
    for mib in [1000, 8100] {
        let tagged = case(&format!("{PLAIN}tags: No-Autoscale\n"), 4.0, mib);
        let mut listed = case(PLAIN, 4.0, mib);
        listed.settings.select.exclude = vec![listed.reading.guest.id.into()];
        for guest in [tagged.assess(), listed.assess()] {
            assert_eq!(
                (guest.verdict, guest.memory.peak, guest.excess()),
                (Unknown, Some(mib as f64), Mib::ZERO)
            );
            assert!(
                guest.next.is_empty()
                    && guest.grow_command().is_none()
                    && guest.memory.pressure_events.is_empty()
            );
            let report = NeedReport::new(quarter(WEEK), guest.node.clone(), vec![guest]);
            assert_eq!(
                (words::counts(&report).as_str(), words::summary(&report)),
                ("1 excluded", vec![])
            );
        }
    }
}

#[test]
fn a_minimum_is_a_floor_for_an_unmanaged_guest_and_makes_none_grow() {
    for (minimum, advised) in [
        (LimitValue::Size(Mib(2048)), Some(4096.0)),
        (LimitValue::Size(Mib(5000)), Some(5120.0)),
        (percent(75), Some(6144.0)),
        (LimitValue::Size(Mib(8192)), None),
        (LimitValue::Size(Mib(16_384)), None),
    ] {
        let mut case = case(PLAIN, 1.5, 1000);
        case.set_minimum(minimum);
        assert_eq!(case.assess().memory.advised, advised, "{minimum}");
    }
}

#[test]
fn only_the_largest_size_that_starts_can_be_below_the_minimum() {
    // With 36 address bits, Proxmox VE refuses more than 32 GiB with memory hotplug.
    for (address_bits, size) in [(36, 32_768.0), (46, 35_840.0)] {
        let mut case = case("memory: 27648\nhotplug: memory\nnuma: 1\n", 0.5, 1000);
        case.memory[0].peak = 25_000.0;
        case.address_bits = Some(address_bits);
        case.set_minimum(LimitValue::Size(Mib(32_901)));
        assert_eq!(case.assess().memory.size, Some(size), "{address_bits}");
    }
}

#[test]
fn a_second_cut_needs_a_week_at_the_new_size_and_keeps_the_percentage_of_the_old_one() {
    let mut case = case(PLAIN, 1.5, 1000);
    case.rightsized = Some(Rightsized {
        at: quarter(0),
        cpu: None,
        memory: Some(Resized { from: 16_384.0, to: 8192.0, pending: false }),
    });
    assert_eq!(case.assess().memory.advised, Some(4096.0));
    case.set_minimum(percent(35));
    assert_eq!(case.assess().memory.advised, Some(5760.0));
    case.memory[..96].iter_mut().for_each(|span| span.has = 16_384.0);
    assert_eq!(case.assess().memory.no_advice, Some(NoAdvice::TooEarly));
}

#[test]
fn an_earlier_peak_forbids_a_cut_until_the_admin_has_set_a_size_below_it() {
    let mut case = case(PLAIN, 1.5, 1000);
    case.earlier = vec![earlier(7900.0, 8192.0), earlier(1000.0, 8192.0)];
    let memory = case.assess().memory;
    assert_eq!((memory.peak, memory.size, memory.advised), (Some(7900.0), Some(8192.0), None));
    let way = "if the peak of 1970-01-01 is obsolete, set 4 GiB in Proxmox VE";
    assert_eq!(words::floors(Resource::Memory, &memory), [way]);

    case.earlier.push(earlier(12_000.0, 16_384.0));
    assert_eq!(case.assess().memory.advised, Some(4096.0));
    case.configured = Some(VmConfig::parse(PLAIN).configured_options());
    assert_eq!(case.assess().memory.advised, None, "the agent can have added that memory");
}

proptest! {
    #[test]
    fn no_recommended_size_is_below_a_known_peak_or_a_minimum(
        options in prop::sample::select(vec![
            "ostype: l26\n", "ostype: win11\n", "hotplug: memory\nnuma: 1\n", "sockets: 2\nnuma: 1\n", "hugepages: 1024\n",
            "rootfs: local:1\n",
        ]),
        // The node has 64 GiB. With memory hotplug, the largest size also depends on its address bits.
        (gib, (address_bits, most_by_dimms)) in (1u64..100, prop::sample::select(vec![(36, 32_768.0), (46, 64_512.0)])),
        // Thousandths of the configured memory.
        need in 1u64..1000,
        peaks in prop::collection::vec((0..WEEK as usize, 0u64..1000), 0..3),
        earlier_peaks in prop::collection::vec(0u64..1000, 0..3),
        pressure_events in prop::collection::vec((prop::sample::select(PressureKind::VARIANTS), 0u32..30, 100u64..=1000, any::<bool>()), 0..2),
        most_used in 0u64..1000,
        minimum in prop::option::of((1u64..120, any::<bool>())),
        pending in prop::option::of(100u64..1000),
        (is_managed, is_excluded) in (any::<bool>(), prop::bool::weighted(0.1)),
    ) {
        let own = gib * 1024;
        let part = |thousandths: u64| (own * thousandths / 1000) as f64;
        let tags = if is_excluded { "tags: no-autoscale\n" } else { "" };
        let config = format!("cores: 4\nmemory: {own}\n{options}{tags}");
        let mut case = case(&config, 1.5, part(need) as u64);
        case.address_bits = Some(address_bits);
        let largest = if options.contains("hotplug") { most_by_dimms } else { 65_536.0 };
        let is_container = case.reading.guest.kind == GuestKind::Lxc;
        let mut floor = part(need);
        for (index, peak) in peaks {
            case.memory[index].peak = case.memory[index].peak.max(part(peak));
            floor = floor.max(part(peak));
        }
        case.earlier = earlier_peaks.iter().map(|peak| earlier(part(*peak), own as f64)).collect();
        case.pressure_events = pressure_events.iter().map(|(kind, ago, size, lasts)| pressure_event(*kind, *ago, part(*size), *lasts)).collect();
        case.reading.most_used = is_container.then(|| Mib::from_f64(part(most_used)));
        let known = earlier_peaks.into_iter().chain(is_container.then_some(most_used));
        floor = known.map(part).fold(floor, f64::max);
        if let Some((number, is_percentage)) = minimum {
            let size = Mib(own * number / 100);
            case.set_minimum(if is_percentage { percent(number) } else { LimitValue::Size(size) });
            floor = floor.max(size.as_f64());
        }
        case.configured = is_managed.then(|| VmConfig::parse(&config).configured_options());
        case.rightsized = pending.filter(|_| !is_container).map(|to| Rightsized {
            at: quarter(WEEK),
            cpu: None,
            memory: Some(Resized { from: own as f64, to: part(to), pending: true }),
        });

        let (guest, own) = (case.assess(), own as f64);
        let memory = &guest.memory;
        // `least` is what a named container gets. The configured size is no change.
        for size in [memory.size, memory.advised, memory.least.filter(|least| *least < own)].into_iter().flatten() {
            prop_assert!(size == own || size >= floor || (size > own && size == largest), "{size} < {floor}: {memory:?}");
        }
        let most_taken = if is_container { 0.0 } else { own / 2.0 };
        prop_assert!(memory.advised.is_none_or(|size| size >= own - most_taken), "{memory:?}");
        prop_assert!(!is_excluded || (memory.advised.or(guest.cpu.advised).is_none() && guest.next.is_empty()));
    }
}
