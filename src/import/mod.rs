//! Converts the configuration of proxmox-vm-autoscale, the predecessor, and of proxmox-lxc-autoscale, with a report
//! line for each setting.
//!
//! This module belongs to the executable and uses only the public interface of the library. `command` reads and writes
//! the files. The rest is pure: text in, text and report out.
//!
//! `old` parses values of the old tools; `convert`, `machines` and `channels` convert the keys of the predecessor,
//! `containers` those of the other tool; `draft` is the new file; `report` has the report lines. The result is checked
//! with the reader of the configuration. A value with a fault is left out and reported, so the result is always valid.

mod channels;
pub(crate) mod command;
mod containers;
mod convert;
mod draft;
mod machines;
mod old;
mod report;

use std::path::{Path, PathBuf};

use vm_autoscale::config::{
    ConfigLayer, Fault, FaultKind, Invalid, OldTool, Section, Source, known_keys, tree,
};
use vm_autoscale::model::VmId;
use vm_autoscale::notify::{self, Secret};

use draft::Value;
pub(crate) use report::{Line, LineResult, counts};

/// Information that the old file does not have.
#[derive(Debug, Clone, Default)]
pub(crate) struct Options {
    /// The names of this node and of the other nodes of its cluster in `proxmox_hosts`. If empty: the host with the
    /// name of this node, or the only host.
    pub(crate) hosts: Vec<String>,
    /// The name of this node, if known.
    pub(crate) node: Option<String>,
    /// The containers on this node; `None` on a machine without Proxmox VE.
    pub(crate) containers: Option<Vec<VmId>>,
    /// The folder for files with secrets: an absolute path.
    pub(crate) secrets: PathBuf,
}

/// The result of the conversion.
#[derive(Debug)]
pub(crate) struct Import {
    /// The tool that the old file belongs to.
    pub(crate) tool: OldTool,
    /// The new file. It has no faults.
    pub(crate) text: String,
    /// The files for its secrets.
    pub(crate) secrets: Vec<SecretFile>,
    /// The report, in the order of the old file.
    pub(crate) lines: Vec<Line>,
}

/// A file for a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SecretFile {
    /// The path in the new configuration.
    pub(crate) path: PathBuf,
    /// The content.
    pub(crate) secret: Secret,
}

/// The reason why the old file cannot be converted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ImportError {
    /// The file is not valid YAML.
    #[error(transparent)]
    Unreadable(Invalid),
    /// The file is an INI file of the first versions of proxmox-lxc-autoscale.
    #[error(
        "{} is an INI file of the first versions of proxmox-lxc-autoscale; only the YAML file of later versions can be \
         converted: write its settings in that form, below DEFAULT:, and convert the result", .0.display()
    )]
    FirstFormat(PathBuf),
    /// The file is not a configuration of an old tool.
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
    /// The file does not have this host.
    #[error("the file has no host {asked:?}; its hosts: {}", .known.join(", "))]
    NoHost {
        /// The host.
        asked: String,
        /// The hosts of the file.
        known: Vec<String>,
    },
    /// The result exceeds the maximum size of a configuration.
    #[error(
        "the result would be larger than 1 MiB, the maximum for a configuration; split the list of virtual machines"
    )]
    TooLarge,
}

/// Converts the file of an old tool. `file` is its name in messages.
///
/// # Errors
/// The file is not valid YAML or not from an old tool, the host of this node cannot be found in the file, or the
/// result is too large.
pub(crate) fn import(bytes: &[u8], file: &Path, options: &Options) -> Result<Import, ImportError> {
    let unreadable = |faults| {
        ImportError::Unreadable(Invalid {
            file: file.to_owned(),
            faults,
            source_text: Source::default(),
        })
    };
    let text =
        str::from_utf8(bytes).map_err(|error| unreadable(vec![tree::not_utf8(bytes, error)]))?;
    if containers::is_first_format(text) {
        return Err(ImportError::FirstFormat(file.to_owned()));
    }

    let report = tree::Report::new(known_keys::<notify::Settings>);
    let texts = [tree::Text {
        layer: ConfigLayer::Node,
        file,
        text,
    }];
    let Some(tree) = tree::read(text, ConfigLayer::Node, &report) else {
        return Err(unreadable(report.finish(&texts).faults));
    };

    // From here on, a faulty key becomes a line of the report and does not stop the import.
    let tool =
        OldTool::from_tree(&tree).ok_or_else(|| ImportError::OtherFormat(file.to_owned()))?;
    let tree = old::normal(tree);
    let root = Section::root(&tree, &report);
    let (mut draft, mut lines) = match tool {
        OldTool::Vms => convert::convert(root, options)?,
        OldTool::Containers => containers::convert(&root, options),
    };
    let faults = report.finish(&texts).faults;
    if let Some(fault) = faults
        .iter()
        .find(|fault| may_have_prevented_changes(fault))
    {
        let why = "the faulty key may have prevented changes in the old tool: check the new file, then set auto";
        let from = (Some(fault.place.line), "a faulty key".to_owned());
        draft.replace(Value::new("profiles.default.mode", "recommend", from).new_meaning(why));
    }
    lines.extend(faults.into_iter().map(Line::fault));

    let text = draft.finish(file, &mut lines);
    if text.len() as u64 > tree::SIZE_MAX {
        return Err(ImportError::TooLarge);
    }
    lines.extend(draft.lines());
    // The sort is stable: findings of the same line keep their order.
    lines.sort_by_key(|line| line.line.unwrap_or(usize::MAX));
    Ok(Import {
        tool,
        text,
        secrets: draft.secrets(),
        lines,
    })
}

/// Whether the old tool may have read the faulty key as an order to leave guests unchanged. It used the last of two
/// equal keys, which can be a whole section.
fn may_have_prevented_changes(fault: &Fault) -> bool {
    let is_at = |key: &&str| fault.path.contains(key);
    fault.kind == FaultKind::DuplicateKey || ["dry_run", "ignore_lxc", "_scaling"].iter().any(is_at)
}
