//! Puts the agent's line into the text of a configuration file, so that the admin's notes keep their bytes and their meaning.
//!
//! The admin's lines are never decoded and encoded again. Other programs read notes as JSON or YAML: JSON has no comments and
//! gets no line, and in YAML the line is a comment.

use std::ops::Range;

use granit_parser::{Event, Parser, ScalarStyle};
use serde::de::IgnoredAny;

use super::{find, sentence};
use vm_autoscale_options::read_notes;

/// The longest notes that Proxmox VE accepts, in characters (QemuServer.pm: $confdesc). The file can have longer notes, but
/// the admin could not save them again.
const LONGEST: usize = 8192;

/// The configuration `text` with `line` as the only line of the agent, or without one if the notes have no place for it.
pub(crate) fn with_line(text: &str, line: Option<&str>) -> String {
    let places = |line: &str| find(line).map(|found| found.place).collect();
    replace(text, places, line)
}

/// The configuration `text` with `new` in place of the parts that `places` finds in each line of its notes.
pub(super) fn replace(
    text: &str,
    places: impl Fn(&str) -> Vec<Range<usize>>,
    new: Option<&str>,
) -> String {
    let rest = without(text, places);
    let added = new.and_then(|line| add_line(&rest, line));
    added.unwrap_or(rest)
}

/// The number of lines before the first section, whose notes belong to a snapshot.
fn active_count(lines: &[&str]) -> usize {
    let first_section = lines.iter().position(|line| line.starts_with('['));
    first_section.unwrap_or(lines.len())
}

fn is_notes(line: &str) -> bool {
    line.starts_with('#') || line.starts_with("description:")
}

fn without(text: &str, places: impl Fn(&str) -> Vec<Range<usize>>) -> String {
    let lines: Vec<&str> = text.split('\n').collect();
    let (active, sections) = lines.split_at(active_count(&lines));
    let mut kept: Vec<String> = Vec::new();
    let mut numbered = active.iter().enumerate();
    while let Some((index, line)) = numbered.next() {
        // The admin can have written beside the agent's line.
        let mut rest = String::new();
        let mut from = 0;
        if is_notes(line) {
            for place in places(line) {
                rest += &line[from..place.start];
                from = place.end;
            }
        }
        rest += &line[from..];
        if from == 0 || !matches!(rest.trim_end(), "#" | "##" | "description:") {
            kept.push(rest);
        } else if kept.pop_if(|before| before == "#").is_none() && kept.is_empty() {
            // The empty line before it is the agent's too, or the one between its two lines at the start of the notes.
            let is_own =
                |line: &&str| find(line).next().is_some() || !sentence::places(line).is_empty();
            if matches!(&active[index + 1..], ["#", next, ..] if is_own(next)) {
                numbered.next();
            }
        }
    }
    kept.extend(sections.iter().map(ToString::to_string));
    kept.join("\n")
}

fn add_line(text: &str, line: &str) -> Option<String> {
    let notes = read_notes(text)?;
    if notes.chars().count() > LONGEST || serde_json::from_str::<IgnoredAny>(&notes).is_ok() {
        return None;
    }
    let lines: Vec<&str> = text.split('\n').collect();
    let active = &lines[..active_count(&lines)];
    let end = active.iter().rposition(|line| is_notes(line));
    let inserted = |place: usize, new: &[&str]| {
        let text = [&lines[..place], new, &lines[place..]].concat().join("\n");
        // `pct` adds a line break at the end.
        let notes = read_notes(&text).filter(|notes| notes.chars().count() < LONGEST)?;
        Some((text, notes))
    };
    let at_end = |line: &str| match end {
        Some(last) => inserted(last + 1, &["#", line]),
        None => inserted(0, &[line]),
    };

    // The colon is the only character of the line that Proxmox VE encodes.
    let line = line.replace(':', "%3A");
    let Some(mapping) = yaml_mapping(&notes) else {
        return Some(at_end(&format!("#{line}"))?.0);
    };
    // Proxmox VE shows notes as Markdown, in which `#` and a space begin a heading. That of a hidden line stays empty.
    let space = if line.starts_with('<') { " " } else { "" };
    let comment = format!("##{space}{line}");
    let last = if !ends_with_block(&mapping) { at_end(&comment) } else { None };
    let mut places = [last, inserted(0, &[&comment])].into_iter().flatten();
    let keeps_value = |notes: &str| yaml_mapping(notes).is_some_and(|new| new == mapping);
    Some(places.find(|(_, notes)| keeps_value(notes))?.0)
}

/// Whether the last value is a block of text, to which some parsers add a line break if another line follows.
fn ends_with_block(mapping: &[Event<'_>]) -> bool {
    let style = mapping.iter().rev().find_map(|event| match event {
        Event::Scalar { style, .. } => Some(*style),
        _ => None,
    });
    matches!(style, Some(ScalarStyle::Literal { .. } | ScalarStyle::Folded { .. }))
}

/// The content of `notes`, if they are a YAML mapping. Aliases are not expanded, so the size is bounded by that of the notes.
fn yaml_mapping(notes: &str) -> Option<Vec<Event<'_>>> {
    let events = Parser::new_from_str(notes).map(|step| step.map(|(event, _)| event));
    let events: Vec<Event<'_>> = events.collect::<Result<_, _>>().ok()?;
    let is_frame = |event: &&Event<'_>| {
        matches!(event, Event::StreamStart { .. } | Event::DocumentStart { .. })
    };
    let is_mapping =
        matches!(events.iter().find(|event| !is_frame(event)), Some(Event::MappingStart { .. }));
    is_mapping.then_some(events)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str = "<!-- vm-autoscale, own settings: version=1 vcpus=2; set: vcpus=6 -->";
    const OPTIONS: &str =
        "cores: 8\n\n[before]\n#<!-- vm-autoscale, own settings%3A vcpus=1; set%3A vcpus=3 -->\n";

    /// A configuration file with `notes`.
    fn file(notes: &str) -> String {
        let encoded = |line: &str| format!("#{}\n", line.replace(':', "%3A"));
        notes.lines().map(encoded).collect::<String>() + OPTIONS
    }

    /// The notes after the agent has added its line to `notes`.
    fn added(notes: &str) -> String {
        read_notes(&with_line(&file(notes), Some(LINE))).unwrap()
    }

    #[test]
    fn the_file_comes_back_byte_for_byte() {
        let notes = [
            "",
            "Web server",
            "spaces at the end  \nof both lines\t ",
            "\n\nempty lines\n\n\n",
            "# Web\n\n- Ana\n- D:\\Backup",
            "W%c3%a9b %00 100 %25 ü",
            "a <!-- b --> c",
            "<!-- vm-autoscale, own settings: vcpus=2\nThe owner wrote this. a --> b",
            "<!-- vm-autoscale, a remark of the owner -->",
            "owner: Ana",
            "text: |\n  a block",
        ];
        let files = notes.map(file).into_iter();
        for text in files.chain([format!("description: Lager\n{OPTIONS}")]) {
            let ours = with_line(&text, Some(LINE));
            assert!(read_notes(&ours).unwrap().contains(LINE), "{ours}");
            assert!(ours.ends_with(OPTIONS), "{ours}");
            assert_eq!(with_line(&ours, Some(LINE)), ours, "once");
            assert_eq!(with_line(&ours, None), text);
        }
    }

    #[test]
    fn text_that_the_admin_adds_around_the_line_stays() {
        for (notes, left) in [
            (format!("a\n\n{LINE}\nb"), "a\nb"),
            (format!("a {LINE} b"), "a  b"),
            (format!("a\n\n{LINE}\n\n{LINE}"), "a"),
        ] {
            assert_eq!(with_line(&file(&notes), None), file(left));
        }
    }

    #[test]
    fn json_gets_no_line_and_loses_that_of_an_earlier_release() {
        let old = "<!-- vm-autoscale, own settings: vcpus=2; set: vcpus=4..3 -->";
        for json in [r#"{"groups": ["web"]}"#, "[\n  1,\n  2\n]", "42"] {
            assert_eq!(added(json), json);
            assert_eq!(added(&format!("{json}\n\n{old}")), json);
        }
    }

    #[test]
    fn a_yaml_mapping_keeps_its_value() {
        let value = |notes: &str| serde_yaml::from_str::<serde_yaml::Value>(notes).unwrap();
        for yaml in [
            "groups: [web]\nowner: Ana",
            "#cloud-config\nusers:\n  - name: ana",
            "---\na: &x 1\nb: *x\n...",
            "{a: 1}",
            "empty:",
            "text: |\n  a block",
            "text: >+\n  a block",
        ] {
            let notes = added(yaml);
            assert!(notes.contains(&format!("# {LINE}")), "{notes}");
            assert_eq!(value(&notes), value(yaml), "{notes}");
        }
        assert!(added("#cloud-config\na: 1").starts_with("#cloud-config\n"));
        assert_eq!(added("Web server"), format!("Web server\n\n{LINE}"));
    }

    #[test]
    fn notes_that_are_too_long_or_no_text_get_no_line() {
        for notes in ["x".repeat(LONGEST - 10), "x".repeat(9000), "%ff".to_owned()] {
            assert_eq!(with_line(&file(&notes), Some(LINE)), file(&notes));
        }
    }

    #[test]
    fn deep_nesting_and_many_aliases_take_no_memory() {
        let aliases = format!("a: &a [{}]\nb: [{}]", "1,".repeat(1500), "*a,".repeat(1500));
        for notes in ["[".repeat(8000), "- ".repeat(3900) + "a", aliases] {
            assert!(added(&notes).ends_with(LINE));
        }
    }
}
