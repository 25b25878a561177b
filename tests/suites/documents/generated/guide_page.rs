//! `vm-autoscale-guests(7)` and the other guides: a page of `docs/` as a manual page.
//!
//! It knows the Markdown that these pages use: headings, paragraphs, lists, tables, code, links and bold words.

use std::fmt::Write;

use super::roff::{bold, escape, fill, italic};

/// The manual page `name` of section 7 with the content of `guide`.
pub(crate) fn page(name: &str, about: &str, guide: &str) -> String {
    // Without hyphens and justified lines, paths and commands stay whole.
    let template = format!(
        ".TH {} 7 \"\" \"vm\\-autoscale @VERSION@\" \"Proxmox VE\"\n.nh\n.ad l\n.SH NAME\n{} \\- {about}\n.SH DESCRIPTION\n@GUIDE@\n\
         .SH SEE ALSO\n.BR vm\\-autoscale (1),\n.BR vm\\-autoscale.yaml (5)\n",
        escape(&name.to_uppercase()),
        escape(name)
    );
    fill(&template, &[("GUIDE", body(guide))])
}

/// The text below the title.
fn body(guide: &str) -> String {
    let mut text = String::new();
    let mut lines = guide.lines().skip(1).peekable();
    while let Some(line) = lines.next() {
        // The lines that belong to the same block.
        let mut rest = |begins: fn(&str) -> bool| {
            let mut block = line.to_owned();
            while let Some(next) = lines.next_if(|next| !next.is_empty() && !begins(next)) {
                block += "\n";
                block += next;
            }
            block
        };
        if line.is_empty() || line.starts_with("<!--") || line.starts_with("![") {
            continue;
        } else if let Some(title) = line.strip_prefix("## ") {
            let _ = writeln!(text, ".SH {}", words(&title.to_uppercase()));
        } else if line.starts_with("```") {
            text += ".PP\n.RS\n.nf\n";
            for code in lines.by_ref().take_while(|line| !line.starts_with("```")) {
                let _ = writeln!(text, "{}", escape(code));
            }
            text += ".fi\n.RE\n";
        } else if line.starts_with('|') {
            text += &table(&rest(|_| false));
        } else if line.starts_with("- ") {
            let item = rest(|next| next.starts_with("- "));
            let _ = writeln!(text, ".IP \\(bu 2\n{}", words(&item[2..]));
        } else {
            let paragraph = rest(|next| next.starts_with("- "));
            let _ = writeln!(text, ".PP\n{}", words(&paragraph));
        }
    }
    text
}

/// A table as a list: the first cell of a row, and below it the others with the names of their columns.
fn table(block: &str) -> String {
    let cells = |line: &str| -> Vec<String> {
        let cells = line.trim_matches('|').split('|');
        cells.map(|cell| cell.trim().to_owned()).collect()
    };
    let mut rows = block
        .lines()
        .filter(|line| !line.starts_with("|---") && !line.starts_with("<!--"))
        .map(cells);
    let columns = rows.next().unwrap_or_default();
    let mut text = String::new();
    for row in rows {
        let mut entries = columns.iter().zip(&row);
        let first = entries.next().map(|(_, cell)| words(cell));
        let _ = writeln!(text, ".TP\n{}", first.unwrap_or_default());
        let filled = entries.filter(|(_, cell)| !cell.is_empty());
        let filled = filled.map(|(column, cell)| format!("{}: {}\n", italic(column), words(cell)));
        text += &filled.collect::<Vec<_>>().join(".br\n");
    }
    text
}

/// Where the package puts the files of the repository that the pages name.
pub(super) const INSTALLED: &str = "/usr/share/doc/vm-autoscale/";

/// The words of a link. The name of a file becomes its path on a node.
fn link_text(link: &str, target: &str) -> String {
    let file = target.split('#').next().unwrap_or(target);
    let file = match file.strip_prefix("../") {
        Some(file) => file.to_owned(),
        None => format!("docs/{file}"),
    };
    if file.ends_with(link) && !target.contains("://") {
        bold(&format!("{INSTALLED}{file}"))
    } else {
        words(link)
    }
}

/// The words of a block, with code and bold words in bold. Of a link, its text remains.
fn words(block: &str) -> String {
    let mut rest = block.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut text = String::new();
    while let Some(at) = rest.find(['`', '*', '[']) {
        text += &escape(&rest[..at]);
        let marked = &rest[at..];
        let (shown, length) = if let Some((code, _)) = between(marked, "`", "`") {
            // A long name can break after each `_`.
            (bold(code).replace('_', "_\\:"), code.len() + 2)
        } else if let Some((strong, _)) = between(marked, "**", "**") {
            (bold(strong), strong.len() + 4)
        } else if let Some((link, after)) = between(marked, "[", "](")
            && let Some((target, _)) = after.split_once(')')
        {
            (link_text(link, target), link.len() + target.len() + 4)
        } else {
            (escape(&marked[..1]), 1)
        };
        text += &shown;
        rest = marked[length..].to_owned();
    }
    text + &escape(&rest)
}

/// The text between two marks at the beginning of `text`, and the rest.
fn between<'t>(text: &'t str, begin: &str, end: &str) -> Option<(&'t str, &'t str)> {
    text.strip_prefix(begin)?.split_once(end)
}
