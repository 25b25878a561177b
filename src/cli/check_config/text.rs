//! The text that `check-config` prints for people.

use std::io::{self, Write};

use anstyle::{AnsiColor, Style};

use super::{CheckConfig, CheckResult, ConfigReport, profiles};
use crate::cli::table::for_terminal;
use crate::diagnose::TaggedGuest;
use vm_autoscale_config::{
    self as config, Effective, EffectiveWindow, Fault, LoadError, Origin, Source, ValidConfig,
};
use vm_autoscale_model::{Moment, Zone, counted};
use vm_autoscale_notify as notify;

/// The maximum width of a column.
const COLUMN: usize = 60;
/// The largest width of the column of the values, so that a line fits a terminal of 80 columns. A longer value has a line of its
/// own.
const VALUES: usize = 16;

pub(super) fn print_faults(out: &mut dyn Write, error: &LoadError) -> io::Result<()> {
    match error {
        LoadError::Invalid(invalid) | LoadError::Cluster(invalid) => {
            let source = &invalid.source_text;
            print_findings(out, source, &invalid.faults, "fault")?;
            let count = counted(invalid.faults.len(), "fault");
            let red = Style::new().bold().fg_color(Some(AnsiColor::Red.into()));
            writeln!(out, "{red}{}: {count}{red:#}", invalid.file.display())
        }
        other => writeln!(out, "{other}"),
    }
}

pub(super) fn print_findings(
    out: &mut dyn Write,
    source: &Source,
    findings: &[Fault],
    kind: &str,
) -> io::Result<()> {
    let color = match kind {
        "fault" => AnsiColor::Red,
        _ => AnsiColor::Yellow,
    };
    for finding in findings.iter().take(config::SHOWN) {
        let text = source.render(finding, color);
        // The quoted line of the file keeps the mark below it only if it is not wrapped.
        let (message, quote) = text.split_once('\n').unwrap_or((&text, ""));
        writeln!(out, "{}{quote}", for_terminal(&format!("{message}\n")))?;
    }
    match findings.len().checked_sub(config::SHOWN) {
        Some(more @ 1..) => writeln!(out, "and {more} more\n"),
        _ => Ok(()),
    }
}

pub(super) fn print_summary(
    out: &mut dyn Write,
    report: &ConfigReport<'_>,
    loaded: &ValidConfig<notify::Settings>,
) -> io::Result<()> {
    let (color, word) = match report.result {
        CheckResult::Valid => (AnsiColor::Green, "valid".to_owned()),
        _ => {
            let count = counted(report.warnings.len(), "warning");
            (AnsiColor::Yellow, format!("usable, with {count}"))
        }
    };
    let style = Style::new().bold().fg_color(Some(color.into()));
    let profiles = counted(loaded.settings.profiles.len(), "profile");
    let vms = match loaded.settings.vms.len() {
        1 => "1 VM with a section of its own".to_owned(),
        n => format!("{n} VMs with a section of their own"),
    };
    let file = report.file.display();
    let summary = format!("{style}{file}: {word}{style:#} ({profiles}, {vms})\n");
    out.write_all(for_terminal(&summary).as_bytes())
}

pub(super) fn print_heading(
    out: &mut dyn Write,
    args: &CheckConfig,
    loaded: &ValidConfig<notify::Settings>,
    guest: &TaggedGuest,
) -> io::Result<()> {
    match args.vm {
        None => {
            let profiles = profiles(loaded);
            let heading =
                format!("\nSettings of the node (for a VM: --vm VMID; profiles: {profiles}):\n");
            out.write_all(for_terminal(&heading).as_bytes())
        }
        Some(id) => {
            for range in &guest.ranges {
                out.write_all(
                    for_terminal(&format!("{} {id}: {}\n", guest.kind, range.text)).as_bytes(),
                )?;
            }
            writeln!(out, "\nSettings of {} {id} while it is managed:", guest.kind)?;
            if guest.limits.has_values() {
                writeln!(out, "(`manage` or `limits` overrides these settings: {})", guest.limits)?;
            }
            let mut excluded = loaded.settings.select.exclude.iter();
            if excluded.any(|entry| entry.includes_id(id)) {
                writeln!(out, "(select.exclude lists this guest: it is not managed)")?;
            }
            let own = loaded.settings.vms.get(&id);
            let open = own.is_none_or(|vm| vm.profile.is_none()) && guest.profile.is_none();
            if open && loaded.settings.profiles.len() > 1 {
                writeln!(out, "(a tag can select another profile: --profile NAME)")?;
            }
            Ok(())
        }
    }
}

/// The settings that a file or a tag has set. The formats for programs have the defaults too.
pub(super) fn print_table(out: &mut dyn Write, effective: &[Effective]) -> io::Result<()> {
    let effective: Vec<_> = effective.iter().filter(|e| e.from != Origin::BuiltIn).collect();
    let width = |text: fn(&Effective) -> &str, most: usize| {
        let widths = effective.iter().map(|e| text(e).chars().count());
        widths.filter(|width| *width <= most).max().unwrap_or(0)
    };
    let keys = width(|e| &e.key, COLUMN);
    let values = width(|e| &e.value, VALUES);
    for Effective { key, value, from } in &effective {
        let from = from.to_string().replace(&format!(".{key}, "), ", ");
        let (value, long) = if value.chars().count() > VALUES {
            ("", format!("    {value}\n"))
        } else {
            (value.as_str(), String::new())
        };
        let line = format!("  {key:keys$}  {value:values$}  {from}\n{long}");
        out.write_all(for_terminal(&line).as_bytes())?;
    }
    let others = if effective.is_empty() { "" } else { " other" };
    let defaults =
        format!("  All{others} settings have their defaults; `--output-format yaml` lists them.\n");
    out.write_all(for_terminal(&defaults).as_bytes())
}

/// The windows of the schedule, one line each. Open windows are bold.
pub(super) fn print_windows(
    out: &mut dyn Write,
    windows: &[EffectiveWindow],
    zone: &Zone,
    at: Moment,
) -> io::Result<()> {
    if windows.is_empty() {
        return Ok(());
    }
    let clock = zone.clock(at);
    writeln!(out, "\nWindows of the schedule (time zone {zone}, now {clock}):")?;
    let width = |text: &dyn Fn(&EffectiveWindow) -> String| {
        let widths = windows.iter().map(|w| text(w).chars().count());
        widths.max().unwrap_or(0).min(COLUMN)
    };
    let names = width(&|w| w.window.name.clone());
    let times = width(&|w| w.window.to_string());
    for scheduled in windows {
        let name = &scheduled.window.name;
        let when = scheduled.window.to_string();
        let (style, open) = match scheduled.open_until {
            Some(until) => (Style::new().bold(), format!("; open until {}", zone.clock(until))),
            None => (Style::new().dimmed(), String::new()),
        };
        let sets = config::overrides_text(&scheduled.window.sets);
        let from = &scheduled.from;
        let line =
            format!("  {style}{name:names$}  {when:times$}  {sets}{open}{style:#}  {from}\n");
        out.write_all(for_terminal(&line).as_bytes())?;
    }
    Ok(())
}
