//! The sentences of a report, which the terminal and the page share.

use strum::VariantArray;

use super::judge::{IDLE_CORES, TIGHT};
use vm_autoscale_model::report::{
    GuestNeed, NeedReport, NoAdvice, PeakSource, PressureEvent, PressureKind, ResourceNeed,
    SizeVerdict,
};
use vm_autoscale_model::{GuestKind, Mib, Moment, NodeName, Remedy, Resource, counted};

/// The most starved guests that the summary names.
const NAMED: usize = 3;

/// `VM 105 (nextcloud)`, or `CT 200` without a name.
pub fn title(guest: &GuestNeed) -> String {
    match guest.name.as_str() {
        "" => format!("{} {}", guest.kind, guest.vmid),
        name => format!("{} {} ({name})", guest.kind, guest.vmid),
    }
}

/// `19 guests on pve1`.
pub fn subject(report: &NeedReport) -> String {
    let nodes: Vec<&str> = report.nodes.iter().map(NodeName::as_str).collect();
    format!("{} on {}", counted(report.guests.len(), "guest"), nodes.join(", "))
}

/// `1 starved, 9 oversized, 6 fit`.
pub fn counts(report: &NeedReport) -> String {
    let is_excluded = |guest: &&GuestNeed| guest.excluded && guest.verdict == SizeVerdict::Unknown;
    let excluded = report.guests.iter().filter(is_excluded).count();
    let number = |verdict: SizeVerdict| match verdict {
        SizeVerdict::Unknown => report.count(verdict) - excluded,
        _ => report.count(verdict),
    };
    let count = |verdict: &SizeVerdict| match (number(*verdict), verdict) {
        (0, _) => None,
        (count @ 2.., SizeVerdict::Fits) => Some(format!("{count} fit")),
        (count, _) => Some(format!("{count} {verdict}")),
    };
    let counts = SizeVerdict::VARIANTS.iter().filter_map(count);
    counts
        .chain((excluded > 0).then(|| format!("{excluded} excluded")))
        .collect::<Vec<_>>()
        .join(", ")
}

/// The result against the present sizes.
pub fn summary(report: &NeedReport) -> Vec<String> {
    let totals = &report.totals;
    let starved = report.guests.iter().filter(|guest| guest.verdict == SizeVerdict::Starved);
    let mut lines: Vec<_> = starved
        .take(NAMED)
        .map(|guest| {
            let lacking = Resource::ALL
                .into_iter()
                .filter(|r| guest.resource(*r).verdict == SizeVerdict::Starved);
            let lacking: Vec<_> = lacking.map(|resource| resource.to_string()).collect();
            format!("{} is starved of {}.", title(guest), lacking.join(" and "))
        })
        .collect();
    if totals.starved > NAMED {
        lines = vec![format!("{} guests are starved.", totals.starved)];
    }
    lines.extend(report.guests.iter().filter_map(|guest| {
        guest.starved_after_rightsize(report.at).first()?;
        Some(format!(
            "{} {} needs more than rightsize gave it: `{}`",
            guest.kind,
            guest.vmid,
            Remedy::UndoRightsize.command(guest.kind, guest.vmid)?
        ))
    }));
    let tight = report.guests.iter().filter(|guest| {
        guest.verdict != SizeVerdict::Starved && !guest.excluded && is_tight(&guest.memory)
    });
    lines.extend(match tight.collect::<Vec<_>>().as_slice() {
        [] => None,
        [guest] => Some(format!("{} has little memory left at its peak.", title(guest))),
        all => Some(format!("{} guests have little memory left at their peaks.", all.len())),
    });
    if totals.excess_mib > Mib::ZERO {
        lines.push(format!(
            "Oversized guests have {} more memory than recommended.",
            gib(totals.excess_mib),
        ));
        lines.extend(gain(totals.freed_mib, totals.freed_live_mib));
    }
    let early = report.guests.iter().map(|guest| &guest.memory);
    let early: Vec<_> = early.filter(|need| need.no_advice == Some(NoAdvice::TooEarly)).collect();
    if let Some(from) = early.iter().filter_map(|need| need.holds_from).max() {
        lines.push(format!(
            "For {} that is provisional until {}: it takes a week of data.",
            counted(early.len(), "guest"),
            day(from)
        ));
    }
    let marks = report.guests.iter().filter_map(|guest| guest.rightsized);
    lines.extend(match marks.filter(|done| done.is_pending()).count() {
        0 => None,
        1 => Some("The new size of 1 guest waits for a power cycle (`qm reboot`).".to_owned()),
        pending => {
            Some(format!("The new sizes of {pending} guests wait for power cycles (`qm reboot`)."))
        }
    });
    lines
}

/// `2026-11-24`, in UTC.
pub fn day(at: Moment) -> String {
    at.rfc3339().chars().take(10).collect()
}

/// Whether the peak was just below the present size.
fn is_tight(need: &ResourceNeed) -> bool {
    let both = need.peak.zip(need.has);
    need.earlier_peak.is_none()
        && !need.is_grown()
        && both.is_some_and(|(peak, has)| has * TIGHT < peak && peak <= has)
}

/// How much of the excess memory the node would get back, and how.
fn gain(freed: Mib, live: Mib) -> Vec<String> {
    if freed == Mib::ZERO {
        return vec![
            "None of that is occupied on the node, so resizing frees nothing today.".to_owned(),
        ];
    }
    let by_agent =
        |part: &str| format!("The agent can reclaim {part} from managed VMs while they run.");
    vec![
        format!("Of that, {} is occupied on the node, and resizing would free it.", gib(freed)),
        match live {
            Mib::ZERO => "That takes a power cycle (`qm reboot`).".to_owned(),
            _ if live == freed => by_agent("all of it"),
            _ => by_agent(&gib(live)),
        },
    ]
}

/// `12.5 GiB`.
pub fn gib(size: Mib) -> String {
    format!("{} GiB", number(Resource::Memory, size.as_f64()))
}

/// Cores or GiB, with two decimals below 1, and one from there on.
pub fn number(resource: Resource, value: f64) -> String {
    let value = if resource == Resource::Memory { value / 1024.0 } else { value };
    let scale = if value < 1.0 { 100.0 } else { 10.0 };
    ((value * scale).round() / scale).to_string()
}

/// The reasons for the verdict about one resource.
pub fn reasons(resource: Resource, need: &ResourceNeed) -> Vec<String> {
    let amount = |value: f64| resource.amount(need.shown(value));
    let mut lines = Vec::new();
    match (need.has, need.peak, need.size) {
        (Some(has), Some(peak), Some(size)) => {
            lines.push(format!("has {}; {}", amount(has), peak_and_days(resource, peak, need)));
            if need.full_hours > 0.0 {
                lines.push(format!("used nearly all of it for {}", time(need.full_hours / 24.0)));
            }
            lines.extend(need.pressure_events.iter().map(|it| pressure_event(resource, it)));
            if need.has_lasting(PressureKind::NodeMemoryLimit) {
                lines.push(Remedy::ShareMemory.step(GuestKind::Qemu, "VMID"));
            }
            if need.verdict == SizeVerdict::Idle {
                lines.push(format!("nearly always below {IDLE_CORES} cores"));
            }
            lines.extend(match need.verdict {
                SizeVerdict::Starved if size > has => Some(format!(
                    "try {}: the real need cannot be measured while the guest is full",
                    amount(size)
                )),
                SizeVerdict::Starved if need.no_advice.is_none() => Some(
                    "no larger size is recommended: it would only hold more page cache".to_owned(),
                ),
                SizeVerdict::Starved | SizeVerdict::Unknown => None,
                SizeVerdict::Oversized if need.least < Some(size) => Some(format!(
                    "recommended: {}, because one step removes at most half",
                    amount(size)
                )),
                _ if size != has && need.configured == Some(size) => {
                    Some(format!("recommended: its configured {}", amount(size)))
                }
                _ if need.is_grown() => need.configured.map(|configured| {
                    format!(
                        "recommended as a fixed size: {}; the agent has grown it from {}",
                        amount(size),
                        amount(configured)
                    )
                }),
                _ if size != has => Some(format!("recommended: {}, with headroom", amount(size))),
                _ if is_tight(need) => Some("little headroom is left at the peak".to_owned()),
                _ => None,
            });
            lines.extend(floors(resource, need));
            if need.may_be_cache && size > has {
                lines.push(
                    "has almost no page cache: if ZFS or a database caches in the guest,"
                        .to_owned(),
                );
                lines.push("that cache fills any size; limit it first (zfs_arc_max)".to_owned());
            }
            // Fewer cores are never recommended, so a provisional CPU size needs no date.
            if resource == Resource::Memory || need.no_advice != Some(NoAdvice::TooEarly) {
                lines.extend(no_advice(resource, need));
            }
        }
        (has, ..) => lines.extend(has.map(|has| format!("has {}", amount(has)))),
    }
    lines.extend(need.missing.iter().cloned());
    lines
}

/// The minimum and the earlier peak, where they keep the size above the recent peak with headroom.
pub fn floors(resource: Resource, need: &ResourceNeed) -> Vec<String> {
    let minimum =
        need.minimum.map(|size| format!("its {}.min is {}", resource.key(), resource.amount(size)));
    let earlier = need.earlier_peak.filter(|earlier| Some(earlier.size_without) < need.least);
    let earlier = if resource == Resource::Memory {
        earlier.map(|earlier| {
            let size = resource.amount(earlier.size_without);
            format!("if the peak of {} is obsolete, set {size} in Proxmox VE", day(earlier.at))
        })
    } else {
        None
    };
    minimum.into_iter().chain(earlier).collect()
}

/// A pressure event, with the size at which it showed.
pub fn pressure_event(resource: Resource, pressure_event: &PressureEvent) -> String {
    let size = resource.amount(pressure_event.size);
    let lasts = pressure_event.lasts;
    let what = match pressure_event.kind {
        PressureKind::OomKill => "had an OOM kill",
        PressureKind::Pressure if lasts => "swaps or is under memory pressure",
        PressureKind::Pressure => "swapped or was under memory pressure",
        PressureKind::Full if lasts => "is full",
        PressureKind::Full => "was full",
        PressureKind::CacheMisses if lasts => "keeps reading from disk with a full page cache",
        PressureKind::CacheMisses => "kept reading from disk with a full page cache",
        PressureKind::AtLimit if lasts => "needs more than the agent can give",
        PressureKind::AtLimit => "needed more than the agent could give",
        PressureKind::MemoryLimit if lasts => "has too little memory for more vCPUs",
        PressureKind::MemoryLimit => "had too little memory for more vCPUs",
        PressureKind::NodeMemoryLimit if lasts => {
            "gets too little memory from the node for more vCPUs"
        }
        PressureKind::NodeMemoryLimit => "got too little memory from the node for more vCPUs",
    };
    if !lasts {
        format!("{what} at {size}, last on {}", day(pressure_event.last))
    } else if pressure_event.kind == PressureKind::OomKill {
        format!("has just {what} at {size}")
    } else {
        format!("{what} at {size}")
    }
}

/// The reason why no other size is advised; `None` if one is, or if the guest simply fits.
pub fn no_advice(resource: Resource, need: &ResourceNeed) -> Option<String> {
    if let Some(why) = &need.left_out {
        return Some(format!("rightsize cannot set this size: {why}"));
    }
    Some(match need.no_advice? {
        NoAdvice::TooEarly => format!(
            "provisional until {}, if it keeps running: needs a week of data",
            day(need.holds_from?)
        ),
        NoAdvice::WasUnderPressure if need.unseen_kills.is_some() => format!(
            "keep this size: {} since the guest started",
            counted(usize::try_from(need.unseen_kills?).unwrap_or(usize::MAX), "OOM kill")
        ),
        NoAdvice::WasUnderPressure => {
            let sizes = need.pressure_events.iter().map(|pressure_event| pressure_event.size);
            let size = resource.amount(sizes.reduce(f64::max).or(need.has)?);
            format!("keep this size: the guest was starved at {size}")
        }
        NoAdvice::GainsNothing if resource == Resource::Memory => {
            "keep this size: a container's unused limit costs nothing".to_owned()
        }
        NoAdvice::GainsNothing => "keep this size: idle cores cost the node nothing".to_owned(),
        NoAdvice::Pending => "the new size waits for a power cycle".to_owned(),
        NoAdvice::NoCapacity => "the node has no capacity for a larger size".to_owned(),
        NoAdvice::HeldBelow => format!(
            "is held below its {}: free {resource} on the node, or raise its minimum",
            resource.amount(need.shown(need.configured?))
        ),
    })
}

fn peak_and_days(resource: Resource, peak: f64, need: &ResourceNeed) -> String {
    let peak = resource.amount(peak);
    let time = time(need.days);
    let cache = if resource == Resource::Memory { " without page cache" } else { "" };
    if let Some(earlier) = need.earlier_peak {
        return format!("peak {peak}{cache} on {}", day(earlier.at));
    }
    match need.peak_source {
        Some(PeakSource::Records) => format!("peak {peak} in {time} of Proxmox VE's records"),
        Some(PeakSource::Samples) => format!("peak {peak}{cache} in {time} of samples"),
        Some(PeakSource::Now) | None => format!("needs {peak}{cache} now"),
    }
}

pub(crate) fn time(days: f64) -> String {
    match days * 24.0 {
        ..1.0 => format!("{:.0} min", days * 1440.0),
        hours @ ..48.0 => format!("{hours:.0} h"),
        _ => format!("{days:.0} days"),
    }
}

/// What the node would gain from one guest, and what waits for its power cycle.
pub fn remarks(guest: &GuestNeed) -> Vec<String> {
    let mut lines = Vec::new();
    if guest.excluded {
        lines.push(
            "select.exclude or the tag no-autoscale excludes it, so it gets no advice.".to_owned(),
        );
    }
    if guest.excess() > Mib::ZERO {
        lines.push(format!("The guest has {} more memory than recommended.", gib(guest.excess())));
        lines.extend(match (guest.kind, guest.freed_mib) {
            (GuestKind::Lxc, Mib::ZERO) => {
                vec!["A lower limit frees nothing, but a failover needs that much less.".to_owned()]
            }
            _ => gain(guest.freed_mib, guest.freed_live_mib),
        });
    }
    if guest.memory.verdict == SizeVerdict::Oversized && guest.memory.advised.is_some() {
        lines.push(
            "Check its logs first: Windows and Linux before 6.12 do not report OOM kills."
                .to_owned(),
        );
    }
    if let Some(done) = guest.rightsized {
        lines.extend(Resource::ALL.into_iter().filter_map(|resource| {
            let resized = done.resource(resource)?;
            let [from, to] = [resized.from, resized.to].map(|size| resource.amount(size));
            let pending = if resized.pending { " (pending)" } else { "" };
            Some(format!("rightsize set {to}{pending} in place of {from} on {}.", day(done.at)))
        }));
    }
    if !guest.pending.is_empty() {
        lines.push(format!(
            "Pending for the next power cycle: {}. A crash applies that too.",
            guest.pending.join(", ")
        ));
    }
    lines
}

/// The nodes and the data that the report lacks.
pub fn omissions(report: &NeedReport) -> Vec<String> {
    let silent = report.unanswered.iter();
    let silent =
        silent.map(|silent| format!("Node {} did not answer: {}.", silent.node, silent.why));
    silent.chain(report.notes.iter().cloned()).collect()
}
