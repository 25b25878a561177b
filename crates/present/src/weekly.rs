//! The sentences of the weekly summary: in sections for a mail, and in a few lines for a phone.

use serde::Serialize;

use vm_autoscale_model::failover::{Failover, FailoverAnswer, NodeLoss};
use vm_autoscale_model::report::PressureKind;
use vm_autoscale_model::weekly::{
    GrownGuest, MissingNode, OversizedGuest, StarvedGuest, Week, WeekGuest,
};
use vm_autoscale_model::{Mib, VmId, Zone, counted};

/// The most VMIDs in a sentence.
const MOST_NUMBERS: usize = 20;
/// The most newly starved guests that get a line on a phone.
const MOST_ON_A_PHONE: usize = 3;

/// One subject of a summary.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct WeekSection {
    pub title: &'static str,
    /// Whether somebody should act.
    pub needs_attention: bool,
    /// The result.
    pub lead: String,
    /// The guests or nodes.
    pub rows: Vec<WeekRow>,
    /// Further sentences.
    pub notes: Vec<String>,
    /// The next commands.
    pub commands: Vec<String>,
}

/// A guest or a node in a [`WeekSection`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct WeekRow {
    /// The guest or the node.
    pub name: String,
    /// The finding.
    pub text: String,
    /// The next command for it.
    pub command: Option<String>,
}

/// All sections, with dates in `zone`.
pub fn sections(week: &Week, zone: &Zone) -> Vec<WeekSection> {
    let has_guests = !week.nodes.is_empty();
    let sections = [
        missing_section(week),
        has_guests.then(|| starved_section(week, zone)),
        has_guests.then(|| memory_section(week)),
        Some(scale_up_section(week)),
        week.cluster.is_some().then(|| failover_section(week)),
    ];
    sections.into_iter().flatten().collect()
}

/// What the summary covers: `19 guests on 3 nodes, 2026-11-17 to 2026-11-24`.
pub fn scope(week: &Week, zone: &Zone) -> String {
    let nodes = match week.nodes.as_slice() {
        [node] => node.to_string(),
        nodes => counted(nodes.len(), "node"),
    };
    let [from, to] = [week.from, week.from + vm_autoscale_model::weekly::WEEK]
        .map(|at| zone.date(at).map_or(String::new(), |day| day.to_string()));
    format!("{} on {nodes}, {from} to {to}", counted(week.guests, "guest"))
}

/// The summary in a few lines, each with its next command.
pub fn brief(week: &Week) -> Vec<String> {
    let mut lines = Vec::new();
    if !week.missing.is_empty() {
        let nodes: Vec<_> = week.missing.iter().map(|it| it.node.as_str()).collect();
        lines.push(format!("No data from {}.", nodes.join(", ")));
    }
    let named = week.newly_starved.iter().take(MOST_ON_A_PHONE);
    lines.extend(named.map(|it| {
        let is = it.until.map_or("is", |_| "was");
        format!("{} {is} {}: {}", it.guest, lack(it,), it.next)
    }));
    let named = week.newly_starved.len().min(MOST_ON_A_PHONE);
    let others = week.new_count() - named + week.still_starved.len();
    if others > 0 {
        let which = if named > 0 { "more" } else { "still" };
        lines.push(format!("{others} {which} starved: {}", command(week, "report")));
    }
    if week.memory.guests > 0 {
        let lead = memory_lead(week);
        let command = command(week, "rightsize --all");
        lines.push(format!("{}: {command}", lead.trim_end_matches('.')));
    }
    if let Some(grown) = week.scale_ups.most.first() {
        let lead = scale_up_lead(week);
        lines.push(format!("{}: {}", lead.trim_end_matches('.'), history(grown)));
    }
    if let Some(failover) = &week.failover {
        lines.push(match worst(failover) {
            FailoverAnswer::No => {
                format!("{} See {}", failover.summary, command(week, "report"))
            }
            _ => failover.summary.clone(),
        });
    }
    if lines.is_empty() {
        let guests = counted(week.guests, "guest");
        lines.push(format!("Nothing to do for {guests}."));
    }
    lines
}

/// The command `words` for all nodes.
fn command(week: &Week, words: &str) -> String {
    let cluster = week.cluster.as_ref().map_or("", |_| " --cluster");
    format!("vm-autoscale {words}{cluster}")
}

fn name(week: &Week, guest: &WeekGuest) -> String {
    match week.cluster {
        Some(_) => format!("{guest} on {}", guest.node),
        None => guest.to_string(),
    }
}

fn missing_section(week: &Week) -> Option<WeekSection> {
    let row = |MissingNode { node, why }: &MissingNode| WeekRow {
        name: node.to_string(),
        text: why.to_string(),
        command: None,
    };
    (!week.missing.is_empty()).then(|| WeekSection {
        title: "Missing data",
        needs_attention: true,
        lead: format!("This summary lacks the guests of {}.", counted(week.missing.len(), "node")),
        rows: week.missing.iter().map(row).collect(),
        commands: vec![command(week, "status")],
        ..WeekSection::default()
    })
}

fn starved_section(week: &Week, zone: &Zone) -> WeekSection {
    let row = |starved: &StarvedGuest| {
        let day = starved.until.and_then(|until| zone.date(until));
        let day = day.map_or(String::new(), |day| format!(" on {}", day.strftime("%A")));
        let pressure_event = starved
            .pressure_event
            .map(|pressure_event| format!(" ({})", pressure_words(pressure_event)));
        WeekRow {
            name: name(week, &starved.guest),
            text: format!("{}{day}{}", lack(starved,), pressure_event.unwrap_or_default()),
            command: Some(starved.next.clone()),
        }
    };
    let lists =
        [("Also newly starved", &week.more_newly_starved), ("Still starved", &week.still_starved)];
    let lists = lists.into_iter().filter(|(_, guests)| !guests.is_empty());
    let notes: Vec<_> =
        lists.map(|(what, guests)| format!("{what}: {}.", numbers(guests))).collect();
    WeekSection {
        title: "Starved guests",
        needs_attention: week.new_count() + week.still_starved.len() > 0,
        lead: match week.new_count() {
            0 => "No guest is newly starved.".to_owned(),
            1 => "1 guest is newly starved.".to_owned(),
            count => format!("{count} guests are newly starved."),
        },
        rows: week.newly_starved.iter().map(row).collect(),
        commands: (!notes.is_empty()).then(|| command(week, "report")).into_iter().collect(),
        notes,
    }
}

fn memory_lead(week: &Week) -> String {
    let memory = &week.memory;
    let guests = counted(memory.guests, "oversized guest");
    let excess = rounded_memory(memory.excess_mib);
    match memory.freed_mib {
        _ if memory.guests == 0 => "No smaller size is recommended.".to_owned(),
        Mib::ZERO => format!(
            "{guests} can shrink by {excess}. None of that is occupied, so nothing would be freed today."
        ),
        freed => format!(
            "{guests} can shrink by {excess}. Of that, {} is occupied and would be freed.",
            rounded_memory(freed)
        ),
    }
}

fn memory_section(week: &Week) -> WeekSection {
    let memory = &week.memory;
    let row = |it: &OversizedGuest| WeekRow {
        name: name(week, &it.guest),
        text: format!("has {}, recommended: {}", it.has_mib, it.size_mib),
        command: None,
    };
    let provisional = (memory.provisional_mib > Mib::ZERO).then(|| {
        format!(
            "Guests with less than a week of data could free {}; that is provisional.",
            rounded_memory(memory.provisional_mib)
        )
    });
    let unlisted = unlisted(memory.largest.len(), memory.guests, "free the most");
    let command = match memory.guests {
        0 => provisional.as_ref().map(|_| command(week, "report")),
        _ => Some(command(week, "rightsize --all")),
    };
    WeekSection {
        title: "Memory to free",
        needs_attention: false,
        lead: memory_lead(week),
        rows: memory.largest.iter().map(row).collect(),
        notes: unlisted.into_iter().chain(provisional).collect(),
        commands: command.into_iter().collect(),
    }
}

fn scale_up_lead(week: &Week) -> String {
    match week.scale_ups.count {
        0 => "No managed guest had to grow.".to_owned(),
        count => format!(
            "The agent made {} for {}.",
            counted(count, "scale-up"),
            counted(week.scale_ups.vmids.len(), "guest")
        ),
    }
}

fn scale_up_section(week: &Week) -> WeekSection {
    let row = |grown: &GrownGuest| {
        let sizes: Vec<_> = grown.up_to.iter().map(ToString::to_string).collect();
        let count = counted(grown.count, "scale-up");
        WeekRow {
            name: name(week, &grown.guest),
            text: format!("{count}, up to {}", sizes.join(" and ")),
            command: None,
        }
    };
    WeekSection {
        title: "Scale-ups",
        lead: scale_up_lead(week),
        rows: week.scale_ups.most.iter().map(row).collect(),
        notes: unlisted(week.scale_ups.most.len(), week.scale_ups.vmids.len(), "grew most often")
            .into_iter()
            .collect(),
        commands: week.scale_ups.most.first().map(history).into_iter().collect(),
        ..WeekSection::default()
    }
}

fn failover_section(week: &Week) -> WeekSection {
    let unknown = WeekSection {
        title: "Can the cluster lose a node?",
        lead: "The answer is unknown.".to_owned(),
        commands: vec![command(week, "report")],
        ..WeekSection::default()
    };
    let Some(failover) = &week.failover else {
        return unknown;
    };
    let row = |loss: &NodeLoss| WeekRow {
        name: loss.node.to_string(),
        text: match (failover.main_of(loss), &loss.all) {
            (main, all) if main.answer == all.answer => main.text.clone(),
            (ha, all) => format!("{} (for all its guests: {})", ha.text, all.words()),
        },
        command: None,
    };
    let tight = failover
        .nodes
        .iter()
        .filter(|loss| loss.ha.answer.max(loss.all.answer) != FailoverAnswer::Yes);
    let effects = failover.next.iter().map(|next| WeekRow {
        name: String::new(),
        text: next.effect.clone(),
        command: Some(next.command.clone()),
    });
    WeekSection {
        needs_attention: worst(failover) == FailoverAnswer::No,
        lead: failover.summary.clone(),
        rows: tight.map(row).chain(effects).collect(),
        notes: failover.notes.clone(),
        ..unknown
    }
}

/// `starved of CPU and memory`
fn lack(guest: &StarvedGuest) -> String {
    let resources: Vec<_> = guest.resources.iter().map(ToString::to_string).collect();
    format!("starved of {}", resources.join(" and "))
}

/// The note under a list that has only `listed` of `all` guests.
fn unlisted(listed: usize, all: usize, criterion: &str) -> Option<String> {
    (listed < all).then(|| format!("The list shows the {listed} of {all} guests that {criterion}."))
}

fn pressure_words(pressure_event: PressureKind) -> &'static str {
    match pressure_event {
        PressureKind::OomKill => "OOM kill",
        PressureKind::Pressure => "swapping or memory pressure",
        PressureKind::Full => "almost nothing free",
        PressureKind::CacheMisses => "page cache too small",
        PressureKind::AtLimit => "at its limit",
        PressureKind::MemoryLimit | PressureKind::NodeMemoryLimit => {
            "too little memory for more vCPUs"
        }
    }
}

/// The worst of the answers that matter.
fn worst(failover: &Failover) -> FailoverAnswer {
    failover.worst().map(|(_, it)| it.answer).unwrap_or_default()
}

fn history(grown: &GrownGuest) -> String {
    format!("vm-autoscale history {}", grown.guest.vmid)
}

/// `101, 102 and 30 more`
fn numbers(guests: &[VmId]) -> String {
    let named: Vec<_> = guests.iter().take(MOST_NUMBERS).map(ToString::to_string).collect();
    match guests.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// `2 newly starved, 28 GiB to free, 14 scale-ups, failover: yes`
pub fn in_one_line(week: &Week) -> String {
    let mut parts = Vec::new();
    match (week.new_count(), week.still_starved.len()) {
        _ if week.nodes.is_empty() => {}
        (0, 0) => parts.push("no starved guest".to_owned()),
        (0, still) => parts.push(format!("{still} still starved")),
        (new, _) => parts.push(format!("{new} newly starved")),
    }
    if week.memory.freed_mib > Mib::ZERO {
        parts.push(format!("{} to free", rounded_memory(week.memory.freed_mib)));
    }
    if week.scale_ups.count > 0 {
        parts.push(counted(week.scale_ups.count, "scale-up"));
    }
    if let Some((_, worst)) = week.failover.as_ref().and_then(Failover::worst) {
        parts.push(format!("failover: {}", worst.words()));
    }
    if !week.missing.is_empty() {
        parts.push(format!("{} missing", counted(week.missing.len(), "node")));
    }
    parts.join(", ")
}

/// A sum in the precision of the report: `28.3 GiB`, `768 MiB`.
pub fn rounded_memory(sum: Mib) -> String {
    match sum {
        Mib(..1024) => sum.to_string(),
        _ => format!("{} GiB", (sum.as_f64() / 102.4).round() / 10.0),
    }
}

#[cfg(test)]
mod tests;
