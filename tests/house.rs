//! The house: which room may import which. Dependencies go in one direction, so that each room can be read, tested and replaced
//! without the rooms that use it.
//!
//! A room is a folder or a file directly under `src/`. An arrow is a path `crate::ROOM` in the code of another room; code
//! for tests does not count. The table below is the plan. Nothing is exempt from it.

#![allow(
    clippy::unwrap_used,
    reason = "a test may end where what it needs is missing"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// Each room and the rooms that it may import.
const ARROWS: &[(&str, &[&str])] = &[
    ("model", &[]),
    ("paths", &["model"]),
    ("host", &["model"]),
    ("present", &["model"]),
    ("pve", &["model", "paths", "host"]),
    ("config", &["model"]),
    ("cluster", &["model", "paths", "host", "pve", "config"]),
    ("observe", &["model", "paths", "host", "pve"]),
    ("decide", &["model"]),
    ("act", &["model", "paths", "host", "pve", "cluster"]),
    ("record", &["model", "paths", "host", "present"]),
    ("history", &["model", "host"]),
    ("notify", &["model", "host", "present", "pve", "config"]),
    (
        "backtest",
        &[
            "model", "paths", "host", "present", "pve", "config", "cluster", "decide", "history",
        ],
    ),
    ("metrics", &["model", "paths", "host", "record"]),
    ("access", &["model"]),
    (
        "api",
        &[
            "model", "host", "config", "record", "history", "metrics", "access",
        ],
    ),
    ("web", &[]),
    (
        "diagnose",
        &[
            "model", "paths", "host", "present", "pve", "config", "cluster", "observe", "record",
            "notify", "metrics",
        ],
    ),
    (
        "daemon",
        &[
            "model", "paths", "host", "present", "pve", "config", "cluster", "observe", "decide",
            "act", "record", "history", "notify", "metrics", "access", "api",
        ],
    ),
    (
        "cli",
        &[
            "model", "paths", "host", "present", "pve", "config", "cluster", "observe", "record",
            "history", "notify", "backtest", "api", "daemon", "web", "diagnose",
        ],
    ),
    // A module of the executable.
    (
        "import",
        &["model", "paths", "host", "pve", "config", "notify", "cli"],
    ),
];

#[test]
fn every_arrow_between_rooms_is_in_the_table() {
    let allowed: BTreeMap<&str, &[&str]> = ARROWS.iter().copied().collect();
    let mut wrong = Vec::new();
    for (room, imports) in rooms() {
        let Some(allowed) = allowed.get(room.as_str()) else {
            wrong.push(format!("the room {room} is not in the table"));
            continue;
        };
        for (to, place) in imports {
            if to != room && !allowed.contains(&to.as_str()) {
                wrong.push(format!("{room} → {to}: {place}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_table_has_no_cycle() {
    // Rooms are listed so that each imports only rooms above it: then there can be no cycle.
    for (index, (room, imports)) in ARROWS.iter().enumerate() {
        for import in *imports {
            let above = ARROWS[..index].iter().any(|(name, _)| name == import);
            assert!(above, "{room} imports {import}, which is listed below it");
        }
    }
}

#[test]
fn every_arrow_of_the_table_is_used() {
    let rooms = rooms();
    let mut unused = Vec::new();
    for (room, allowed) in ARROWS {
        let used: BTreeSet<&str> = match rooms.get(*room) {
            Some(imports) => imports.keys().map(String::as_str).collect(),
            None => {
                unused.push(format!("there is no room {room}"));
                continue;
            }
        };
        let extra = allowed.iter().filter(|import| !used.contains(*import));
        unused.extend(extra.map(|import| format!("{room} → {import}")));
    }
    assert!(unused.is_empty(), "{}", unused.join("\n"));
}

/// The table does not cover the standard library and other crates, so it alone does not keep these rooms pure.
#[test]
fn the_model_and_the_decision_read_no_clock_no_file_and_no_random_number() {
    let impure = [
        "::now(",
        ".elapsed(",
        "Zone::system",
        "Zone::try_system",
        "Zone::get",
        "std::fs",
        "std::io",
        "std::env",
        "std::net",
        "std::process",
        "std::thread",
        "fastrand",
        "HashMap",
        "HashSet",
        "tokio",
        "tracing",
    ];
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    for file in ["model", "decide"]
        .iter()
        .flat_map(|room| files(&src.join(room)))
    {
        let code = without_tests(&fs::read_to_string(&file).unwrap());
        let found = impure.iter().find(|word| code.contains(**word));
        assert_eq!(found, None, "{}", file.display());
    }
}

/// The decision and the rules of the levers give their reasons as data, and `present` has the words.
#[test]
fn the_decision_contains_no_sentence() {
    let mut wrong = Vec::new();
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    for file in ["decide", "pve/capability.rs"]
        .iter()
        .flat_map(|path| files(&source.join(path)))
    {
        let found = sentences(&without_tests(&fs::read_to_string(&file).unwrap()));
        wrong.extend(
            found
                .iter()
                .map(|text| format!("{}: {text}", file.display())),
        );
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_sentence_in_a_comment_or_an_attribute_does_not_count() {
    let code = r#"
        #[allow(
            unused, reason = "a ] b"
        )]
        f('"', "word", "c \" d"); // "e f"
        g(["h://i
j k"]);"#;
    assert_eq!(sentences(code), ["c \" d", "h://i\nj k"]);
}

#[test]
fn an_arrow_in_test_code_does_not_count() {
    let text = "use crate::model::Mib;\n#[cfg(test)]\nmod tests {\n    use crate::decide::plan;\n}\nfn f() {}\n";
    assert_eq!(without_tests(text), "use crate::model::Mib;\nfn f() {}\n");
    assert_eq!(arrows("use crate::{model::Mib, pve};"), ["model", "pve"]);
    assert_eq!(arrows("crate::host::save(path)"), ["host"]);
}

#[test]
fn the_daemon_has_a_thread_for_each_kind_of_work_even_if_all_others_hang() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    // The commands are processes of their own.
    let of_daemon = files(&source).into_iter();
    let of_commands = ["cli", "diagnose"].map(|room| source.join(room));
    let of_daemon = of_daemon.filter(|file| !of_commands.iter().any(|room| file.starts_with(room)));
    let code: String = of_daemon
        .map(|file| without_tests(&fs::read_to_string(file).unwrap()))
        .collect();
    let sum_after = |text: &str| -> usize {
        let numbers = code.split(text).skip(1);
        let number = |rest: &str| rest.split([',', ';']).next()?.parse::<usize>().ok();
        numbers.map(|rest| number(rest).unwrap()).sum()
    };
    let pools = sum_after("Threads::new(");
    let most = sum_after("const BACKGROUND_THREADS: usize = ");
    assert!(pools > 0 && pools + 30 <= most, "{pools} of {most}");
}

#[test]
fn each_call_in_the_walk_of_a_reading_is_in_the_files_of_its_row() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(root.join("ARCHITECTURE.md")).unwrap();
    let mut checked = 0;
    for line in page.lines() {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let ["", number, calls, files, ..] = cells[..] else {
            continue;
        };
        if number.parse::<u32>().is_err() {
            continue;
        }
        let code = |file| without_tests(&fs::read_to_string(root.join(file)).unwrap());
        let code: String = files.split(", ").map(code).collect();
        let parts: Vec<&str> = calls.split('`').collect();
        for pair in parts.chunks_exact(2) {
            let (follows_arrow, call) = (pair[0].contains('→'), pair[1]);
            let name = call.rsplit("::").next().unwrap();
            let count = |text: String| code.matches(&text).count();
            let is_defined = count(format!("fn {name}(")) + count(format!("fn {name}<")) > 0;
            assert!(is_defined, "row {number}: {call} is not in {files}");
            let is_called = count(format!("{name}(")) > count(format!("fn {name}("));
            assert!(
                is_called || !follows_arrow,
                "row {number}: {files} do not call {call}"
            );
            checked += 1;
        }
    }
    assert!(checked > 0, "ARCHITECTURE.md has no walk");
}

/// The rooms with their imports, and one place for each import.
fn rooms() -> BTreeMap<String, BTreeMap<String, String>> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut rooms = BTreeMap::new();
    for entry in fs::read_dir(&source).unwrap() {
        let path = entry.unwrap().path();
        let room = path.file_stem().unwrap().to_str().unwrap().to_owned();
        if room == "lib" || room == "main" {
            continue;
        }
        let imports: &mut BTreeMap<String, String> = rooms.entry(room).or_default();
        for file in files(&path) {
            let text = fs::read_to_string(&file).unwrap();
            for to in arrows(&without_tests(&text)) {
                let place = file.strip_prefix(&source).unwrap().display().to_string();
                imports.entry(to).or_insert(place);
            }
        }
    }
    rooms
}

/// The source files under `path` that are not for tests alone.
fn files(path: &Path) -> Vec<std::path::PathBuf> {
    let name = path.file_name().unwrap().to_str().unwrap();
    let for_tests = ["tests", "tests.rs", "testing.rs", "fixture.rs"];
    if for_tests.contains(&name) {
        return Vec::new();
    }
    if path.is_file() {
        return match path.extension().is_some_and(|e| e == "rs") {
            true => vec![path.to_owned()],
            false => Vec::new(),
        };
    }
    let entries = fs::read_dir(path).unwrap();
    entries
        .flat_map(|entry| files(&entry.unwrap().path()))
        .collect()
}

/// `text` without comments and without blocks under `#[cfg(test)]`.
fn without_tests(text: &str) -> String {
    let mut kept = String::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if line.trim_start().starts_with("//") {
            continue;
        }
        if line.trim() != "#[cfg(test)]" {
            kept.push_str(line);
            kept.push('\n');
            continue;
        }
        // The item ends with its line, or with the brace that closes at its own indentation.
        let Some(item) = lines.next() else { break };
        if item.trim_end().ends_with('{') {
            let indentation = &item[..item.len() - item.trim_start().len()];
            let end = format!("{indentation}}}");
            lines.by_ref().find(|line| line.trim_end() == end);
        }
    }
    kept
}

/// The string literals with a space in `code`, outside of line comments and attributes.
fn sentences(code: &str) -> Vec<String> {
    let code = code.replace("'\"'", "").replace("#![", "#[");
    let mut chars = code.chars().peekable();
    let mut found = Vec::new();
    // The open brackets of an attribute.
    let mut depth = 0;
    while let Some(c) = chars.next() {
        match c {
            '/' if chars.peek() == Some(&'/') => while chars.next_if(|c| *c != '\n').is_some() {},
            '#' if chars.next_if_eq(&'[').is_some() => depth += 1,
            '[' if depth > 0 => depth += 1,
            ']' if depth > 0 => depth -= 1,
            '"' => {
                let mut text = String::new();
                while let Some(c) = chars.next().filter(|c| *c != '"') {
                    text.extend(if c == '\\' { chars.next() } else { Some(c) });
                }
                if depth == 0 && text.contains(' ') {
                    found.push(text);
                }
            }
            _ => {}
        }
    }
    found
}

/// The rooms that `code` names after `crate::` or the name of the library, also in braces.
fn arrows(code: &str) -> Vec<String> {
    let mut found = Vec::new();
    let code = code.replace("vm_autoscale::", "crate::");
    for after in code.split("crate::").skip(1) {
        match after.strip_prefix('{') {
            None => found.extend(word(after)),
            Some(list) => {
                let mut depth = 0;
                let mut start = true;
                for (at, c) in list.char_indices() {
                    if depth == 0 && start && c.is_alphabetic() {
                        found.extend(word(&list[at..]));
                        start = false;
                    }
                    match c {
                        '{' => depth += 1,
                        '}' if depth == 0 => break,
                        '}' => depth -= 1,
                        ',' if depth == 0 => start = true,
                        _ => {}
                    }
                }
            }
        }
    }
    found
}

/// The lower-case word at the start of `text`: a room. A word with a capital first letter is a type
/// of the crate's root.
fn word(text: &str) -> Option<String> {
    let is_part = |c: char| c.is_ascii_lowercase() || c == '_';
    let word: String = text.chars().take_while(|c| is_part(*c)).collect();
    (!word.is_empty()).then_some(word)
}
