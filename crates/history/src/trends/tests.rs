use super::*;

/// Days up to yesterday, with the busy need from `need`.
fn days(count: i64, need: impl Fn(i64) -> f64) -> Vec<(i64, Usage)> {
    let day = |day: i64| {
        let busy = (need(day) * 1000.0) as i64;
        let usage = Usage { seconds: DAY, need: busy * DAY, busy, peak: busy, has: 4000 * DAY };
        (1000 - count + day, usage)
    };
    (0..count).map(day).collect()
}

fn cpu(days: &[(i64, Usage)], max: f64) -> Trend {
    trend(GuestKind::Qemu, Resource::Cpu, days, &[], Some(max), 1000 * DAY)
}

#[test]
fn steady_growth_reaches_the_maximum_on_a_date_that_unusual_days_do_not_change() {
    // From 1 core, 0.02 more each day: 2.2 after 60 days, and 4 after another 90.
    let odd = |day| {
        if day % 10 == 0 { 9.0 } else { 1.0 + 0.02 * day as f64 }
    };
    let found = cpu(&days(60, odd), 4.0);
    let growth = found.growth_per_month.unwrap();
    assert!((0.55..0.65).contains(&growth), "{growth}");
    let ahead = seconds(found.reaches_max.unwrap()) / DAY - 1000;
    assert!((85..=95).contains(&ahead), "{ahead}");
}

#[test]
fn there_is_no_date_if_the_need_does_not_grow_or_is_known_for_a_few_days_only() {
    assert_eq!(cpu(&days(60, |_| 2.0), 4.0).reaches_max, None);
    assert_eq!(cpu(&days(60, |day| 3.0 - 0.01 * day as f64), 4.0).reaches_max, None);
    let few = cpu(&days(13, |day| 1.0 + day as f64 * 0.1), 4.0);
    assert_eq!((few.growth_per_month, few.reaches_max), (None, None));
    assert_eq!(cpu(&days(60, |day| 1.0 + 0.0001 * day as f64), 4.0).reaches_max, None);
}

#[test]
fn a_fixed_size_for_a_part_of_the_time_ignores_rare_peaks() {
    let quarter =
        |busy: i64| Usage { seconds: 900, need: busy * 900, busy, peak: busy, has: 2000 * 900 };
    let mut quarters = vec![quarter(1000); 97];
    quarters.extend([quarter(3000), quarter(3000), quarter(7500), Usage::default()]);
    let size = fixed_size(GuestKind::Qemu, Resource::Cpu, &quarters).unwrap();
    let sizes = (size.for_95_percent, size.for_99_percent, size.for_all, size.had);
    assert_eq!(sizes, (2.0, 6.0, 15.0, 2.0));
    assert!(!size.at_least);
    // The VM never had more than two cores, and used them.
    quarters.extend([quarter(1990); 10]);
    assert!(fixed_size(GuestKind::Qemu, Resource::Cpu, &quarters).unwrap().at_least);
    assert_eq!(fixed_size(GuestKind::Qemu, Resource::Cpu, &[Usage::default()]), None);
}

#[test]
fn a_fixed_size_comes_from_the_highest_memory_and_the_busiest_minute_of_cpu() {
    let quarter = |busy: i64, peak: i64| Usage {
        seconds: 900,
        need: busy * 900,
        busy,
        peak,
        has: 2048 * 900,
    };
    let memory = fixed_size(GuestKind::Qemu, Resource::Memory, &[quarter(653, 1200)]).unwrap();
    assert_eq!((memory.for_95_percent, memory.for_all), (2048.0, 2048.0));
    let cpu = fixed_size(GuestKind::Qemu, Resource::Cpu, &[quarter(4800, 6060)]).unwrap();
    assert_eq!((cpu.for_99_percent, cpu.for_all), (10.0, 10.0));
}
