//! The runtime of the daemon has a thread for each place in each pool of `Threads`, also if all of them hang.

use std::fs;
use std::path::Path;

#[test]
fn the_daemon_has_a_thread_for_each_kind_of_work_even_if_all_others_hang() {
    // The commands are processes of their own.
    let code = product_code(Path::new("src/daemon")) + &product_code(Path::new("crates"));
    let sum_after = |text: &str| -> usize {
        let numbers = code.split(text).skip(1);
        let number = |rest: &str| rest.split([',', ';']).next()?.parse::<usize>().ok();
        numbers.map(|rest| number(rest).unwrap()).sum()
    };
    let pools = sum_after("Threads::new(");
    let most = sum_after("const BACKGROUND_THREADS: usize = ");
    assert!(pools > 0 && pools + 30 <= most, "{pools} of {most}");
}

/// The source under `path`, without its tests.
fn product_code(path: &Path) -> String {
    if path.file_stem().is_some_and(|name| name == "tests") {
        return String::new();
    }
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        return entries
            .map(|entry| product_code(&entry.unwrap().path()))
            .collect();
    }
    if path.extension().is_none_or(|ending| ending != "rs") {
        return String::new();
    }
    let text = fs::read_to_string(path).unwrap();
    text.split("mod tests {").next().unwrap().to_owned()
}
