//! A relative link on a written page leads to a file of the repository, and a fragment to a heading of that file.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

use std::fs;
use std::path::{Path, PathBuf};

/// The written pages: at the top, and under docs.
pub(crate) fn pages() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let in_directory = |directory: PathBuf| {
        let entries = fs::read_dir(directory).unwrap();
        entries.map(|entry| entry.unwrap().path())
    };
    let mut pages: Vec<_> = in_directory(root.to_owned())
        .chain(in_directory(root.join("docs")))
        .chain(in_directory(root.join("docs/dev")))
        .collect();
    pages.retain(|path| path.extension().is_some_and(|e| e == "md"));
    pages
}

/// The targets of `[text](target)`.
fn links(text: &str) -> Vec<&str> {
    let after = text.split("](").skip(1);
    after.filter_map(|rest| rest.split(')').next()).collect()
}

/// Headings as a forge names them in a link.
fn anchors(text: &str) -> Vec<String> {
    let headings = text.lines().filter(|line| line.starts_with('#'));
    let anchor = |line: &str| {
        let words = line.trim_start_matches('#').trim().to_lowercase();
        let kept = words.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        kept.collect::<String>().replace(' ', "-")
    };
    headings.map(anchor).collect()
}

/// Whether the package installs the file beside its pages, as the repository has it.
fn is_installed(file: &Path) -> bool {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let file = file.canonicalize().unwrap();
    let file = file.strip_prefix(root).unwrap().to_str().unwrap();
    let installed = fs::read_to_string(root.join("tests/suites/package/files.txt")).unwrap();
    let path = format!(" /usr/share/doc/vm-autoscale/{file}");
    // The list leaves out the pages directly under docs: the package has all of them.
    let is_page = Path::new(file).parent() == Some(Path::new("docs")) && file.ends_with(".md");
    is_page || installed.lines().any(|line| line.ends_with(&path))
}

#[test]
fn every_link_among_the_pages_leads_somewhere_in_the_repository_and_in_the_package() {
    let mut checked = 0;
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        for link in links(&text) {
            if link.contains("://") || link.starts_with("mailto:") {
                continue;
            }
            checked += 1;
            let (path, fragment) = link.split_once('#').unwrap_or((link, ""));
            let file = match path {
                "" => page.clone(),
                path => page.parent().unwrap().join(path),
            };
            assert!(file.exists(), "{}: {link} leads nowhere", page.display());
            let is_there = is_installed(&file) || !is_installed(&page);
            assert!(is_there, "{}: {link} is not installed", page.display());
            if !fragment.is_empty() {
                let target = fs::read_to_string(&file).unwrap();
                let found = anchors(&target).iter().any(|anchor| anchor == fragment);
                assert!(found, "{}: {link} has no such heading", page.display());
            }
        }
    }
    assert!(checked >= 30, "found only {checked} links");
}

/// The site takes its pages from the index.
#[test]
fn every_page_of_the_manual_is_in_the_index() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let index = root.join("docs/index.md");
    let mut listed = vec![root.join("README.md"), index.clone()];
    let text = fs::read_to_string(&index).unwrap();
    for row in text.lines().filter(|line| line.starts_with("| [")) {
        let page = index.with_file_name(links(row)[0]);
        listed.push(page.canonicalize().unwrap());
    }
    for page in pages().iter().filter(|page| is_installed(page)) {
        assert!(listed.contains(page), "{} is not listed", page.display());
    }
}
