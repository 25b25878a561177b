//! Converts the configuration of proxmox-vm-autoscale, the predecessor, and of proxmox-lxc-autoscale, with a report
//! line for each setting.
//!
//! The conversion is pure: text in, text and report out.
//!
//! `ini` reads the first format of the other tool; `tidy` brings the tree into one form; `old` parses values; `convert`,
//! `machines` and `channels` convert the keys of the predecessor, `containers` those of the other tool; `draft` is the
//! new file; `report` has the report lines. The result is checked with the reader of the configuration. A value with a
//! fault is left out and reported, so the result is always valid. Such a value may have limited the old tool, so the
//! result then has `mode: recommend`.

mod channels;
mod containers;
mod convert;
mod draft;
mod ini;
mod machines;
mod old;
mod report;
mod tidy;

use std::path::{Path, PathBuf};

use vm_autoscale_config::{ConfigLayer, Invalid, OldTool, Section, Source, known_keys, tree};
use vm_autoscale_model::VmId;
use vm_autoscale_notify::{self as notify, Secret};

use convert::Converter;
pub use report::{Line, LineResult, counts};

/// Information that the old file does not have.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The names of this node and of the other nodes of its cluster in `proxmox_hosts`. If empty: the host with the
    /// name of this node, or the only host.
    pub hosts: Vec<String>,
    /// The name of this node, if known.
    pub node: Option<String>,
    /// The containers on this node; `None` on a machine without Proxmox VE.
    pub containers: Option<Vec<VmId>>,
    /// The folder for files with secrets: an absolute path.
    pub secrets: PathBuf,
}

#[derive(Debug)]
pub struct Import {
    /// The tool that the old file belongs to.
    pub tool: OldTool,
    /// The new file. It has no faults.
    pub text: String,
    /// The files for its secrets.
    pub secrets: Vec<SecretFile>,
    /// The report, in the order of the old file.
    pub lines: Vec<Line>,
    /// Whether the new file only recommends changes, because a part of the old file was not understood.
    pub in_doubt: bool,
}

/// A file for a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretFile {
    pub path: PathBuf,
    /// The content.
    pub secret: Secret,
}

#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The file is not valid YAML.
    #[error(transparent)]
    Unreadable(Invalid),
    #[error(
        "{} is not a file of proxmox-vm-autoscale or proxmox-lxc-autoscale: it has none of the sections {}, DEFAULT", .0.display(), OldTool::Vms.sections().join(", ")
    )]
    OtherFormat(PathBuf),
    /// The file has several hosts, and not exactly one matches this node.
    #[error(
        "the file has the hosts {}, and their names do not identify this node: name this node with --host NAME, and repeat the \
         option for the other nodes of its cluster", .0.join(", ")
    )]
    WhichHost(Vec<String>),
    #[error("the file has no host {asked:?}; its hosts: {}", .known.join(", "))]
    NoHost {
        asked: String,
        /// The hosts of the file.
        known: Vec<String>,
    },
    #[error(
        "the result would be larger than 1 MiB, the maximum for a configuration; split the list of virtual machines"
    )]
    TooLarge,
}

/// Converts the file of an old tool. `file` is its name in messages.
pub fn import(bytes: &[u8], file: &Path, options: &Options) -> Result<Import, ImportError> {
    let unreadable = |faults| {
        ImportError::Unreadable(Invalid {
            file: file.to_owned(),
            faults,
            source_text: Source::default(),
        })
    };
    let text =
        str::from_utf8(bytes).map_err(|error| unreadable(vec![tree::not_utf8(bytes, error)]))?;

    let report = tree::Diagnostics::new(known_keys::<notify::Settings>);
    let texts = [tree::Text { layer: ConfigLayer::Node, file, text }];
    let mut converter = Converter::default();
    let is_ini = ini::is_ini(text);
    let tree = if is_ini {
        Some(ini::read(text, &mut converter))
    } else {
        tree::Node::with_duplicates(text, &report)
    };
    let Some(tree) = tree else {
        return Err(unreadable(report.finish(&texts).faults));
    };

    // From here on, a faulty key becomes a line of the report and does not stop the import.
    let tool =
        OldTool::from_tree(&tree).ok_or_else(|| ImportError::OtherFormat(file.to_owned()))?;
    let tree = tidy::tidy(tree, tool, &mut converter);
    let root = Section::root(&tree, &report);
    match tool {
        OldTool::Vms => convert::convert(root, options, &mut converter)?,
        OldTool::Containers => containers::convert(&root, is_ini, options, &mut converter),
    }
    let Converter { mut draft, mut lines } = converter;
    for fault in report.finish(&texts).faults {
        draft.doubt();
        lines.push(Line::fault(fault));
    }

    let text = draft.finish(file, &mut lines);
    if text.len() as u64 > tree::SIZE_MAX {
        return Err(ImportError::TooLarge);
    }
    lines.extend(draft.lines());
    // The sort is stable: findings of the same line keep their order.
    lines.sort_by_key(|line| line.line.unwrap_or(usize::MAX));
    Ok(Import { tool, text, secrets: draft.secrets(), lines, in_doubt: draft.is_in_doubt() })
}
