//! Draws the full screen into a buffer: a pure function of content, time and area.

use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Line;
use ratatui::widgets::{Block, Borders, LineGauge, Paragraph, RenderDirection, Sparkline, Widget};

use super::trail::NeedHistory;
use super::{Page, Top};
use crate::cli::table::{cut, wrapped};
use crate::cli::words::{self, Tone};
use crate::cli::{explain, status};
use vm_autoscale_model::{Moment, counted, span};
use vm_autoscale_record::{ResourceState, VmState};

/// The lines of one VM: CPU and memory.
const LINES: u16 = 2;

/// From this number of columns on, limits, whole changes and whole reasons are shown.
const WIDE: u16 = 140;

/// The keys, as `?` explains them.
const HELP: &str = "Keys
  ↑ ↓ j k        select a VM
  Enter          explain the selected VM; again: its next page, then the list
  Space, PgUp    the next and the previous page of the explanation
  P M T N        sort by CPU, memory, last change, number
  /              list only VMs whose number or name contains what you type
  Esc            go back
  q              quit";

/// Draws everything. Returns the part of the explanation that is on the screen.
pub(super) fn draw(top: &Top, now: Moment, area: Rect, buffer: &mut Buffer) -> Page {
    // The heights of the notices and of the explanation decide how much space the list gets.
    let notices = notices(top, now);
    let explanation = explanation(top, now, area.width);
    let lines = explanation.as_ref().map_or(0, |text| text.lines().count() + 1);
    let [warnings, title, heading, list, below, keys] = Layout::vertical([
        Constraint::Length(u16::try_from(notices.len()).unwrap_or(u16::MAX)),
        Constraint::Length(1),
        Constraint::Length(1),
        Constraint::Min(LINES),
        Constraint::Max(u16::try_from(lines).unwrap_or(u16::MAX)),
        Constraint::Length(1),
    ])
    .areas(area);
    let bold = Style::new().add_modifier(Modifier::BOLD);
    let summary = status::summary(&top.state, title.width.into());
    put(&summary, bold, title, buffer);
    for (notice, line) in notices.iter().zip(warnings.rows()) {
        put(notice, Style::new().fg(Color::Yellow), line, buffer);
    }
    // The help takes the place of the list.
    if top.help {
        Paragraph::new(HELP).render(list, buffer);
    } else {
        draw_heading(heading, buffer);
        draw_list(top, now, list, buffer);
    }
    let dim = Style::new().add_modifier(Modifier::DIM);
    put(&last_line(top), dim, keys, buffer);
    explanation
        .map_or(Page::default(), |text| draw_explanation(&text, top.page.above, below, buffer))
}

/// Draws the explanation from line `above` on, under a border with the number of lines that follow.
fn draw_explanation(text: &str, above: u16, area: Rect, buffer: &mut Buffer) -> Page {
    let lines = u16::try_from(text.lines().count()).unwrap_or(u16::MAX);
    let shown = area.height.saturating_sub(1).min(lines);
    let above = above.min(lines - shown);
    let rest = lines - shown - above;
    let more = match rest {
        0 => String::new(),
        rest => format!(" {} more: Enter ", counted(rest, "line")),
    };
    let frame = Block::new().borders(Borders::TOP).title_top(Line::raw(more).right_aligned());
    Paragraph::new(text).scroll((above, 0)).block(frame).render(area, buffer);
    Page { lines, above, shown }
}

fn last_line(top: &Top) -> String {
    let filter = top.list.filter();
    let order = top.list.order.word();
    if top.list.is_typing() {
        return format!("only VMs with: {filter}▏   Enter keep   Esc show all");
    }
    match filter {
        "" => format!("q quit   ? help   ↑↓ select   Enter explain   / filter   by {order}"),
        _ => format!("only \"{filter}\", by {order}   Esc show all   Enter explain   ? help"),
    }
}

/// Writes a text, which ends in "…" if the place is too narrow.
fn put(text: &str, style: Style, place: Rect, buffer: &mut Buffer) {
    let text = cut(text, usize::from(place.width));
    Line::styled(text, style).render(place, buffer);
}

fn notices(top: &Top, now: Moment) -> Vec<String> {
    let trouble = top.trouble.iter().cloned();
    trouble.chain(status::notices(&top.state, now)).collect()
}

/// The explanation of the selected VM in lines of at most `width` characters; `None` while it is closed.
fn explanation(top: &Top, now: Moment, width: u16) -> Option<String> {
    if !top.open || top.help {
        return None;
    }
    let vm = top.vm()?;
    let text = explain::text(&top.state, vm, &top.changes.1, now);
    Some(wrapped(&text, usize::from(width)))
}

/// The places of one line, from left to right.
fn columns(line: Rect) -> [Rect; 7] {
    let [spark, gauge, sizes, change] =
        if line.width < WIDE { [8, 8, 11, 10] } else { [40, 20, 20, 40] };
    Layout::horizontal([
        Constraint::Length(if line.width < WIDE { 15 } else { 30 }),
        Constraint::Length(3),
        Constraint::Length(spark),
        Constraint::Length(gauge),
        Constraint::Length(sizes),
        Constraint::Length(change),
        Constraint::Min(0),
    ])
    .spacing(1)
    .areas(line)
}

fn draw_heading(line: Rect, buffer: &mut Buffer) {
    let sizes = if line.width < WIDE { "NEED/HAS" } else { "NEED/HAS (MAX)" };
    let titles = ["VM", "", "NEED", "USES", sizes, "CHANGED", "NEXT STEP"];
    let bold = Style::new().add_modifier(Modifier::BOLD);
    for (title, place) in titles.into_iter().zip(columns(line)) {
        put(title, bold, place, buffer);
    }
}

/// Draws the VMs, scrolled to the selected one.
fn draw_list(top: &Top, now: Moment, area: Rect, buffer: &mut Buffer) {
    let shown = usize::from(area.height / LINES).max(1);
    let first = (top.row() + 1).saturating_sub(shown);
    for (place, (row, vm)) in area
        .rows()
        .step_by(usize::from(LINES))
        .zip(top.vms().into_iter().enumerate().skip(first).take(shown))
    {
        let both = Rect { height: LINES, ..place }.intersection(area);
        draw_vm(vm, &top.trail, now, both, buffer);
        if row == top.row() {
            let [name, ..] = columns(place);
            buffer.set_style(name, Style::new().add_modifier(Modifier::REVERSED));
        }
    }
}

fn draw_vm(vm: &VmState, trail: &NeedHistory, now: Moment, area: Rect, buffer: &mut Buffer) {
    for (line, state) in area.rows().zip([&vm.cpu, &vm.memory]) {
        let [_, kind, spark, gauge, sizes, change, next] = columns(line);
        let label = if line.y == area.y { "CPU" } else { "mem" };
        put(label, Style::new(), kind, buffer);
        draw_trail(vm, state, trail, spark, buffer);
        draw_gauge(state, gauge, buffer);
        put(&sizes_of(state, line.width), Style::new(), sizes, buffer);
        draw_change(state, now, line.width, change, buffer);
        let (tone, step) = words::next(state, now);
        let text = if line.width < WIDE { step } else { words::next_and_why(vm.kind, state, now) };
        put(&text, style(tone), next, buffer);
    }
    let [name, ..] = columns(area);
    put(&format!("{} {}", vm.kind.number(vm.vmid), vm.name), Style::new(), name, buffer);
}

fn sizes_of(state: &ResourceState, width: u16) -> String {
    let sizes = words::need_and_has(state);
    if width < WIDE { sizes } else { format!("{sizes} ({})", words::maximum(state)) }
}

/// Draws the largest need of each of the last minutes, the newest at the right. The full height is the allocation, or a
/// higher need.
fn draw_trail(
    vm: &VmState,
    state: &ResourceState,
    trail: &NeedHistory,
    place: Rect,
    buffer: &mut Buffer,
) {
    // Thousandths, because a sparkline takes whole numbers and cores have fractions.
    let fine = |value: f64| (value * 1000.0) as u64;
    let needs: Vec<Option<u64>> = trail
        .needs(vm.vmid, state.resource)
        .take(usize::from(place.width))
        .map(|need| need.map(fine))
        .collect();
    let has = state.allocation.get().map_or(0, |has| fine(has.value()));
    let most = needs.iter().flatten().copied().chain([has, 1]).max();
    Sparkline::default()
        .data(needs)
        .max(most.unwrap_or(1))
        .direction(RenderDirection::RightToLeft)
        .absent_value_symbol("?")
        .style(Style::new().fg(Color::Cyan))
        .render(place, buffer);
}

/// Draws the needed fraction of the allocation; nothing if it is unknown.
fn draw_gauge(state: &ResourceState, place: Rect, buffer: &mut Buffer) {
    let Some(used) = words::utilization(state) else {
        return;
    };
    let colour = match used {
        s if s >= 0.95 => Color::Red,
        s if s >= 0.8 => Color::Yellow,
        _ => Color::Green,
    };
    LineGauge::default()
        .label("")
        .ratio(used.clamp(0.0, 1.0))
        .filled_symbol("█")
        .unfilled_symbol("░")
        .filled_style(Style::new().fg(colour))
        .render(place, buffer);
}

fn draw_change(state: &ResourceState, now: Moment, width: u16, place: Rect, buffer: &mut Buffer) {
    let Some(done) = &state.last else {
        return;
    };
    let text = if width < WIDE {
        format!("{} ago", span(now.since(done.at)))
    } else {
        status::last_change(done, now)
    };
    put(&text, style(status::tone_of(done)), place, buffer);
}

fn style(tone: Tone) -> Style {
    match tone {
        Tone::Calm => Style::new(),
        Tone::Acts => Style::new().fg(Color::Cyan),
        Tone::Waits => Style::new().fg(Color::Yellow),
        Tone::Stuck => Style::new().fg(Color::Red),
    }
}
