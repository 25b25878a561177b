//! Files as people type or paste them.

use super::*;

fn read(text: &str) -> Result<config::ValidConfig<notify::Settings>, LoadError> {
    config::read(text.as_bytes(), Path::new("c.yaml"))
}

#[test]
fn a_no_break_space_in_the_place_of_any_space_is_named_with_its_line_and_column() {
    let clean = "\
check_interval: 5s
select:
  tags: [web, db]
  exclude:
    - 101
profiles:
  default:
    mode: recommend
    cpu: {min: 1, max: 4}
";
    read(clean).unwrap();
    for (at, _) in clean.match_indices(' ') {
        let (before, after) = (&clean[..at], &clean[at + 1..]);
        let line = before.matches('\n').count() + 1;
        let column = at + 1 - before.rfind('\n').map_or(0, |end| end + 1);
        let why = read(&format!("{before}\u{a0}{after}")).unwrap_err();
        let named = format!("line {line} has a no-break space (U+00A0) in column {column}");
        assert!(why.to_string().contains(&named), "{named}: {why}");
    }
}

#[test]
fn a_no_break_space_in_a_comment_is_not_blamed_for_a_fault() {
    let why = read("# a\u{a0}b\ncheck_interval: 5 # a\u{a0}b\n").unwrap_err();
    assert!(why.to_string().ends_with("write 5s or 5m"), "{why}");
}

#[test]
fn a_no_break_space_at_the_end_of_a_token_is_a_warning_that_does_not_show_the_token() {
    let channel = "{type: gotify, url: 'http://gotify.example.com', token: hunter2\u{a0}}";
    let loaded = read(&format!("notify: {{channels: {{a: {channel}}}}}\n")).unwrap();
    let [warning] = loaded.warnings.as_slice() else {
        panic!("{:?}", loaded.warnings);
    };
    let shown = loaded.source.render(warning, anstyle::AnsiColor::Yellow);
    assert!(shown.contains("a no-break space"), "{shown}");
    assert!(!shown.contains("hunter2"), "{shown}");
}

#[test]
fn the_fence_of_a_copied_code_block_is_named() {
    let why = read("```yaml\ncheck_interval: 5s\n```\n").unwrap_err();
    assert!(why.to_string().contains("a copied code block"), "{why}");
}
