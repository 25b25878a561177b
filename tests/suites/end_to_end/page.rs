//! Tables in docs/ that are generated from the cases of the tests.

use std::fs;
use std::path::Path;

const END: &str = "<!-- end -->\n";

/// Fails unless `page` has the table `made` below the mark of the test file `maker`; with `UPDATE=1` writes it there.
#[track_caller]
pub(crate) fn has_table(page: &str, maker: &str, made: &str) {
    let begin = format!("<!-- made by tests/suites/end_to_end/{maker}.rs -->\n");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(page);
    let text = fs::read_to_string(&path).unwrap();
    let (before, rest) = text.split_once(&begin).unwrap();
    let (kept, after) = rest.split_once(END).unwrap();
    if std::env::var_os("UPDATE").is_some() {
        return fs::write(&path, format!("{before}{begin}{made}{END}{after}")).unwrap();
    }
    assert_eq!(kept, made, "UPDATE=1 cargo test --test end_to_end {maker} writes it");
}
