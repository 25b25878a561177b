//! The tables of `outcomes.md`: reads them, compares outcomes with them, and writes them with `UPDATE=1`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use super::{system, time_is_over};

/// The rows of one of the tables in `outcomes.md`: the outcome of each column by row.
pub(super) type Rows = BTreeMap<String, Vec<String>>;

fn page() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/suites/end_to_end/matrix/outcomes.md")
}

/// The table under the heading `title`.
pub(super) fn expected(title: &str) -> Rows {
    let text = std::fs::read_to_string(page()).unwrap_or_default();
    let table = text.split("\n## ").find(|part| part.starts_with(title));
    let lines = table.unwrap_or_default().lines();
    let rows = lines.skip_while(|line| !line.starts_with("|--")).skip(1);
    let rows = rows.take_while(|line| line.starts_with('|'));
    rows.filter_map(|line| {
        let cells = line.trim_matches('|').split('|');
        let code = |cell: &'_ str| Some(cell.strip_prefix('`')?.strip_suffix('`')?.to_owned());
        let mut cells = cells.map(|cell| code(cell.trim()).unwrap_or(cell.trim().to_owned()));
        Some((cells.next()?, cells.collect()))
    })
    .collect()
}

/// Whether the tests write the page. To work through a row again, delete it there.
pub(super) fn updates() -> bool {
    std::env::var_os("UPDATE").is_some()
}

/// All `rows`; with `UPDATE=1` those of which the page has fewer than `columns` cells.
pub(super) fn missing(
    rows: impl Iterator<Item = String>,
    page: &Rows,
    columns: usize,
) -> Vec<String> {
    let is_whole = |row: &String| page.get(row).is_some_and(|cells| cells.len() == columns);
    rows.filter(|row| !updates() || !is_whole(row)).collect()
}

/// Fails if the outcomes are not those on the page, also where the page lacks one.
pub(super) fn check_page(found: &Rows, page: &Rows, columns: &str) {
    assert!(
        found.values().any(|cells| !cells.is_empty()),
        "no cell was run: ONLY matches no row, or the time was over"
    );
    for (row, outcomes) in found {
        let known = page.get(row).map_or(&[][..], Vec::as_slice);
        let reached = if time_is_over() { known.len().min(outcomes.len()) } else { known.len() };
        let known = &known[..reached];
        assert_eq!(
            outcomes, known,
            "{row}: found and known, in the order {columns}; `UPDATE=1 tests/suites/campaign matrix` adds what the page lacks"
        );
    }
}

/// Adds the `found` rows to the table `title`. A row that failed is left out, so the next run begins with it.
pub(super) fn update(title: &str, rows: &[String], page: Rows, found: Rows) {
    let failed: Vec<&String> = rows.iter().filter(|row| !found.contains_key(*row)).collect();
    let failed = format!("{failed:?}");
    write_table(title, &page.into_iter().chain(found).collect());
    assert_eq!(failed, "[]", "these rows failed");
}

/// Puts the table under the heading `title` in place of the present one.
fn write_table(title: &str, rows: &Rows) {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _alone = ONE_AT_A_TIME.lock().unwrap();
    let text = std::fs::read_to_string(page()).unwrap();
    let lines = rows.iter().map(|(name, cells)| match title {
        system::TITLE => format!("| {name} | {} |\n", cells.join(" | ")),
        _ => format!("| `{name}` | {} |\n", cells.join(" | ")),
    });
    let table: String = lines.collect();
    let (before, part) = text.split_once(&format!("\n## {title}")).unwrap();
    let rest = part.lines().skip_while(|line| !line.starts_with("|--"));
    let after: Vec<&str> = rest.skip(1).skip_while(|line| line.starts_with('|')).collect();
    let head: Vec<&str> = part.lines().take_while(|line| !line.starts_with("|--")).collect();
    let rule = part.lines().find(|line| line.starts_with("|--")).unwrap();
    let made =
        format!("{before}\n## {title}{}\n{rule}\n{table}{}\n", head.join("\n"), after.join("\n"));
    std::fs::write(page(), counted(&made)).unwrap();
}

/// The page with the present number of outcomes.
fn counted(text: &str) -> String {
    const COUNT: &str = "The tables have ";
    let words = ["all", "other", "none", "stopped"];
    let cells = text.lines().filter(|line| line.starts_with("| ")).flat_map(|line| line.split('|'));
    let outcomes = cells.filter(|cell| {
        cell.trim().trim_end_matches('+').split('/').all(|word| words.contains(&word))
    });
    // Four of them stand in the table that explains the words.
    let count = outcomes.count() - words.len();
    let line = |line: &str| {
        if line.starts_with(COUNT) {
            format!("{COUNT}{count} outcomes.\n")
        } else {
            format!("{line}\n")
        }
    };
    text.lines().map(line).collect()
}
