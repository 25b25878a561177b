//! The files of the page. They are part of the program, and the page loads nothing from other servers.

use std::collections::HashMap;
use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::body::Bytes;
use hyper::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, ETAG, HeaderMap, IF_NONE_MATCH,
    VARY,
};
use hyper::{Response, StatusCode};
use sha2::{Digest, Sha256};

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";

/// A file of a library that `build.rs` has fetched.
macro_rules! library {
    ($file:literal) => {
        include_bytes!(concat!(env!("OUT_DIR"), "/node_modules/", $file))
    };
}

/// The entry of one of the page's own scripts.
macro_rules! script {
    ($file:literal) => {
        (concat!("/", $file), SCRIPT, include_bytes!(concat!("page/", $file)))
    };
}

/// The path, the type and the text of each file.
const FILES: &[(&str, &str, &[u8])] = &[
    ("/", HTML, include_bytes!("page/index.html")),
    ("/icon.svg", "image/svg+xml", include_bytes!("page/icon.svg")),
    ("/style.css", STYLE, include_bytes!("page/style.css")),
    script!("actions.js"),
    script!("advice.js"),
    script!("anyguest.js"),
    script!("attention.js"),
    script!("batch.js"),
    script!("bulk.js"),
    script!("chart.js"),
    script!("cluster.js"),
    script!("controls.js"),
    script!("data.js"),
    script!("events.js"),
    script!("examples.js"),
    script!("failover.js"),
    script!("gain.js"),
    script!("guest.js"),
    script!("guests.js"),
    script!("latest.js"),
    script!("ledger.js"),
    script!("limits.js"),
    script!("live.js"),
    script!("main.js"),
    script!("overview.js"),
    script!("pages.js"),
    script!("preact.js"),
    script!("ranges.js"),
    script!("recommendations.js"),
    script!("settings.js"),
    script!("show.js"),
    script!("sizecard.js"),
    script!("sizing.js"),
    script!("unmanaged.js"),
    script!("verdicts.js"),
    ("/htm.js", SCRIPT, library!("htm/dist/htm.mjs")),
    ("/preact-core.js", SCRIPT, library!("preact/dist/preact.mjs")),
    ("/preact-hooks.js", SCRIPT, library!("preact/hooks/dist/hooks.mjs")),
    ("/uplot.js", SCRIPT, library!("uplot/dist/uPlot.iife.min.js")),
    ("/uplot.css", STYLE, library!("uplot/dist/uPlot.min.css")),
];

/// The packages that scripts import by name, and their files.
const PACKAGES: [(&str, &str); 3] =
    [("htm", "htm.js"), ("preact", "preact-core.js"), ("preact/hooks", "preact-hooks.js")];

/// The files, prepared for sending.
pub(super) struct Page(HashMap<&'static str, File>);

struct File {
    kind: &'static str,
    plain: Bytes,
    compressed: Bytes,
    /// The digest of the text. A browser sends it to check whether its copy is still up to date.
    tag: String,
}

impl Page {
    /// Compresses each file once.
    pub(super) fn new() -> Self {
        let ready = |(path, kind, text): &(&'static str, &'static str, &'static [u8])| {
            let text = match *kind {
                SCRIPT => with_paths(without_comments(&String::from_utf8_lossy(text))).into(),
                STYLE => without_comments(&String::from_utf8_lossy(text)).into(),
                _ => Bytes::from_static(text),
            };
            let digest = Sha256::digest(&text);
            let tag = digest.iter().take(8).map(|byte| format!("{byte:02x}"));
            let file = File {
                kind,
                compressed: compress(&text, Compression::best()),
                plain: text,
                tag: format!("\"{}\"", tag.collect::<String>()),
            };
            (*path, file)
        };
        Self(FILES.iter().map(ready).collect())
    }

    /// The response with the file at `path`, if the file exists.
    pub(super) fn get(&self, path: &str, headers: &HeaderMap) -> Option<Response<Bytes>> {
        let file = self.0.get(path)?;
        let response = Response::builder()
            .header(CONTENT_TYPE, file.kind)
            .header(CACHE_CONTROL, "no-cache")
            .header(ETAG, &file.tag)
            .header(VARY, "accept-encoding");
        let has = headers
            .get(IF_NONE_MATCH)
            .and_then(|tags| tags.to_str().ok())
            // A proxy that compresses the file marks its tag as weak.
            .is_some_and(|tags| {
                tags.split(',').any(|tag| tag.trim().trim_start_matches("W/") == file.tag)
            });
        let response = match (has, accepts_gzip(headers)) {
            (true, _) => response.status(StatusCode::NOT_MODIFIED).body(Bytes::new()),
            (false, true) => {
                response.header(CONTENT_ENCODING, "gzip").body(file.compressed.clone())
            }
            (false, false) => response.body(file.plain.clone()),
        };
        response.ok()
    }
}

/// A script or a style sheet with empty lines in place of those that are only a comment. The types are comments, and a sixth of the
/// page's weight. The browser's messages keep the line numbers of the source, and a library its `/*!` with the licence.
///
/// Markup also loses its indentation, which htm ignores. Other lines keep theirs, because they can be YAML.
fn without_comments(source: &str) -> String {
    let mut kept = String::new();
    let mut in_block = false;
    for line in source.lines() {
        let text = line.trim();
        let ends_here = text.find("*/").is_some_and(|at| at + 2 == text.len());
        let is_one_line = (text.starts_with("/**") || text.starts_with("/* ")) && ends_here;
        let is_block = in_block || text == "/**" || is_one_line;
        in_block = is_block && !ends_here;
        if !is_block && !text.starts_with("//") {
            let is_markup = text.starts_with('<') || text.starts_with("${");
            kept += if is_markup { text } else { line };
        }
        kept.push('\n');
    }
    kept
}

/// A script that imports files in place of packages. A browser could resolve the names with an import map, but that is an
/// inline script, which the page's security policy forbids.
fn with_paths(mut script: String) -> String {
    for (package, file) in PACKAGES {
        // The page's own form, and that of a minified library.
        for import in [format!("from '{package}'"), format!("from\"{package}\"")] {
            script = script.replace(&import, &format!("from './{file}'"));
        }
    }
    script
}

/// Whether the sender of `headers` accepts gzip, as every browser does.
pub(super) fn accepts_gzip(headers: &HeaderMap) -> bool {
    let accepts = headers.get(ACCEPT_ENCODING).and_then(|value| value.to_str().ok());
    accepts.is_some_and(|accepts| accepts.split(',').any(|one| one.trim() == "gzip"))
}

pub(super) fn compress(text: &[u8], level: Compression) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), level);
    // Writing to a vector does not fail.
    let _ = encoder.write_all(text);
    encoder.finish().map(Bytes::from).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The largest total size of the page at the first visit, in bytes, compressed.
    const BUDGET: usize = 96 << 10;

    #[test]
    fn the_page_stays_light() {
        let weight: usize = Page::new().0.values().map(|file| file.compressed.len()).sum();
        println!("the page weighs {weight} bytes");
        assert!(weight <= BUDGET, "{weight} bytes");
    }

    #[test]
    fn each_file_that_the_page_names_is_there_and_no_other_server_is_asked() {
        let page = Page::new();
        for (path, file) in &page.0 {
            let text = String::from_utf8_lossy(&file.plain);
            let named = |mark: &str| -> Vec<String> {
                let after = text.split(mark).skip(1);
                after
                    .map(|rest| rest.split(['"', '\'']).next().unwrap_or_default().to_owned())
                    .collect()
            };
            let from = named("from './").into_iter().map(|file| format!("/{file}"));
            let linked =
                named("href=\"").into_iter().chain(named("src=\"")).map(|file| format!("/{file}"));
            for file in from.chain(linked.filter(|_| *path == "/")) {
                assert!(page.0.contains_key(file.as_str()), "{path} names {file}");
            }
        }
    }

    #[test]
    fn only_lines_without_code_are_emptied() {
        let comments = "// a\n/** b */\n  /**\n   * c\n   */\n";
        let code = "/*! licence */\n/** d */ e(/** f */\n  * g); // h\n";
        assert_eq!(without_comments(&format!("{comments}{code}")), format!("\n\n\n\n\n{code}"));
        assert_eq!(without_comments("  <p>\n  a: 1\n"), "<p>\n  a: 1\n");
    }

    #[test]
    fn a_browser_that_has_the_file_is_informed() {
        let page = Page::new();
        let first = page.get("/main.js", &HeaderMap::new()).unwrap();
        assert_eq!(first.status(), StatusCode::OK);
        let mut headers = HeaderMap::new();
        headers.insert(IF_NONE_MATCH, first.headers()[ETAG].clone());
        let second = page.get("/main.js", &headers).unwrap();
        assert_eq!((second.status(), second.body().len()), (StatusCode::NOT_MODIFIED, 0));
        assert!(page.get("/../main.js", &headers).is_none());
    }
}
