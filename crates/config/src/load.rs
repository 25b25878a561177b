//! Loads the configuration: from the files to the settings, or to a list of all faults.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::str::Utf8Error;

use super::fault::{ConfigLayer, Fault, Invalid, LoadError, Place, Source};
use super::file::known_keys;
use super::provenance::Provenance;
use super::report::Diagnostics;
use super::section::Section;
use super::{merge, parse, resolve};
use vm_autoscale_model::Settings;

/// The maximum size of a file. A thousand VMs with a section each need a tenth of it.
pub const SIZE_MAX: u64 = 1 << 20;

/// The section `notify`. The crate `notify` reads it, in the same run as the rest of the file.
pub trait NotifySection: Sized {
    /// YAML text with all subsections of the section.
    fn every_section() -> String;

    /// Whether the file of the node replaces the whole value at `path`, instead of merging it key by key.
    fn is_one_value(path: &[&str]) -> bool;

    fn read(section: Section<'_>) -> Self;
}

#[derive(Debug, Clone)]
pub struct ValidConfig<N> {
    /// The settings, with defaults.
    pub settings: Settings,
    pub notify: N,
    /// The warnings, in the order of the lines.
    pub warnings: Vec<Fault>,
    /// The values of the cluster's file that the node's own file overrides.
    pub overridden: Vec<Fault>,
    /// The origin of each value.
    pub provenance: Provenance,
    /// The text of the files, to show the lines of the warnings.
    pub source: Source,
}

pub fn load<N: NotifySection>(path: &Path) -> Result<ValidConfig<N>, LoadError> {
    read(&contents(path)?, path)
}

pub fn contents(path: &Path) -> Result<Vec<u8>, LoadError> {
    let unreadable = |source: io::Error| match source.kind() {
        io::ErrorKind::NotFound => LoadError::Missing(path.to_owned()),
        _ => LoadError::Unreadable { file: path.to_owned(), source },
    };
    let unfit = |why: &str| LoadError::Unfit { file: path.to_owned(), why: why.to_owned() };
    // Checked before the file is opened, because opening a pipe waits for a writer.
    let what = std::fs::metadata(path).map_err(unreadable)?;
    if !what.is_file() {
        return Err(unfit("is not a regular file"));
    }
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(SIZE_MAX + 1).read_to_end(&mut bytes))
        .map_err(unreadable)?;
    if bytes.len() as u64 > SIZE_MAX {
        return Err(unfit(
            "is larger than 1 MiB, the maximum for a configuration; is it the right file?",
        ));
    }
    Ok(bytes)
}

/// The text of a file.
#[derive(Debug, Clone, Copy)]
pub struct Text<'a> {
    /// Whether the file belongs to the node or to the cluster.
    pub layer: ConfigLayer,
    /// The name of the file in messages.
    pub file: &'a Path,
    pub text: &'a str,
}

/// Parses the content of a file; `path` is the name of the file in messages.
pub fn read<N: NotifySection>(bytes: &[u8], path: &Path) -> Result<ValidConfig<N>, LoadError> {
    read_over(bytes, path, None)
}

/// Parses the content of the node's file over the settings of the cluster (name and text of their file).
pub fn read_over<N: NotifySection>(
    bytes: &[u8],
    path: &Path,
    cluster: Option<(&Path, &str)>,
) -> Result<ValidConfig<N>, LoadError> {
    let text = match str::from_utf8(bytes) {
        Ok(text) => text,
        Err(error) => {
            return Err(LoadError::Invalid(Invalid {
                file: path.to_owned(),
                faults: vec![not_utf8(bytes, error)],
                source_text: Source::without_text(path),
            }));
        }
    };
    let own = Text { layer: ConfigLayer::Node, file: path, text };
    let Some((file, text)) = cluster else {
        return resolved(&[own]).map_err(LoadError::Invalid);
    };
    let below = Text { layer: ConfigLayer::Cluster, file, text };

    // The cluster's file must be valid alone, before the node's file overrides any of it.
    resolved::<N>(&[below]).map_err(LoadError::Cluster)?;
    resolved(&[own, below]).map_err(LoadError::Invalid)
}

/// The settings of `texts`; the first text overrides the others.
fn resolved<N: NotifySection>(texts: &[Text<'_>]) -> Result<ValidConfig<N>, Invalid> {
    let report = Diagnostics::new(known_keys::<N>);
    let trees = texts.iter().map(|text| parse::tree(text.text, text.layer, &report));
    let root = trees.collect::<Option<Vec<_>>>();
    let mut overridden = Vec::new();
    let merge = |own, below| merge::merge_over::<N>(own, below, &mut overridden);
    let root = root.and_then(|trees| trees.into_iter().reduce(merge));
    let resolved = root.map(|root| {
        let (file, notify) = super::file::read(Section::root(&root, &report));
        (resolve::settings(file, &report), notify)
    });
    let shown = report.take_shown();
    let found = report.finish(texts);
    match resolved {
        Some(((settings, provenance), notify)) if found.faults.is_empty() => Ok(ValidConfig {
            settings,
            notify,
            warnings: found.warnings,
            overridden,
            provenance: provenance.extended(shown),
            source: found.source,
        }),
        _ => Err(Invalid {
            file: texts.first().map(|text| text.file.to_owned()).unwrap_or_default(),
            faults: found.faults,
            source_text: found.source,
        }),
    }
}

/// The fault at the first byte of `bytes` that is not UTF-8.
pub fn not_utf8(bytes: &[u8], error: Utf8Error) -> Fault {
    let valid = &bytes[..error.valid_up_to()];
    let line_start = valid.iter().rposition(|b| *b == b'\n').map_or(0, |n| n + 1);
    let line = valid.iter().filter(|b| **b == b'\n').count() + 1;
    let before = String::from_utf8_lossy(&valid[line_start..]);
    let place = Place { layer: ConfigLayer::Node, line, column: before.chars().count() + 1 };
    Fault::new(place, "", "not UTF-8 text", Some("save the file as UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHIPPED: &str = include_str!("../../../etc/vm-autoscale/config.yaml");

    struct NoChannels;

    impl NotifySection for NoChannels {
        fn every_section() -> String {
            "{}".to_owned()
        }

        fn is_one_value(_: &[&str]) -> bool {
            false
        }

        fn read(section: Section<'_>) -> Self {
            section.finish();
            Self
        }
    }

    #[test]
    fn only_tags_that_the_admin_wrote_override_those_of_the_cluster() {
        let prod = "select: {tags: [prod]}\n";
        for (own, cluster, tags) in [
            (SHIPPED, prod, "prod"),
            (SHIPPED, "check_interval: 7s\n", "autoscale"),
            ("select:\n  # tags: [autoscale]\n", prod, "prod"),
            ("select:\n  tags: [autoscale]\n", prod, "autoscale"),
        ] {
            let cluster = Some((Path::new("cluster.yaml"), cluster));
            let read = read_over::<NoChannels>(own.as_bytes(), Path::new("node.yaml"), cluster);
            assert_eq!(read.unwrap().settings.select.tags.join(" "), tags, "{own}");
        }
    }
}
