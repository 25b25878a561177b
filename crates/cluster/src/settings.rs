//! The configuration of the cluster, `/etc/pve/vm-autoscale/config.yaml`. The node's own file overrides it.
//!
//! If the file has faults, the last valid version stays active; each node keeps a copy of it on its own disk. Without a
//! valid version the agent does not know what it may change, so it changes nothing.

use std::path::Path;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use vm_autoscale_config::{self as config, LoadError, NotifySection, ValidConfig};
use vm_autoscale_host::clock;
use vm_autoscale_host::file::read_own;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Format, Moment, Pause, Stored};

use super::files::{CONFIG, FilesError, SharedFiles};
use super::mounted::Mounted;

/// The configuration of the cluster, as far as it is readable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SharedSettings {
    /// The text; `None` if there is no file.
    Text(Option<String>),
    Unread(String),
}

/// The settings that are active on a node, and why newer ones are not.
#[derive(Debug)]
pub struct ActiveSettings<N> {
    pub loaded: ValidConfig<N>,
    /// The reason why the present file is not active, if so.
    pub rejected: Option<LoadError>,
    /// A pause, if no valid configuration of the cluster is known.
    pub hold: Option<Pause>,
    /// See [`own_file_modified`].
    pub modified: Option<Moment>,
}

/// The copy of the last active configuration.
#[derive(Serialize, Deserialize)]
struct LastGood {
    text: Option<String>,
}

impl Stored for LastGood {
    const FORMAT: Format = Format::ConfigCopy;
}

/// Reads the configuration of the cluster, if there is one. Blocks.
pub fn read_settings(files: &impl SharedFiles) -> Result<Option<String>, FilesError> {
    files.read_settled(CONFIG)
}

/// The SHA-256 of a text in hexadecimal. A client that replaces the configuration sends the digest of the version that
/// it read.
pub fn text_digest(text: &str) -> String {
    let digest = Sha256::digest(text);
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The active settings, for commands. Blocks.
pub fn read_active_settings<N: NotifySection>(
    layout: &Layout,
) -> Result<ValidConfig<N>, LoadError> {
    active_settings(layout, &SharedSettings::read_current(layout)).map(|active| active.loaded)
}

/// Combines the node's own file with the configuration of the cluster, or with its last valid version.
pub fn active_settings<N: NotifySection>(
    layout: &Layout,
    known: &SharedSettings,
) -> Result<ActiveSettings<N>, LoadError> {
    let file = layout.config_file();
    // An edit between the two calls is reported once too often, and is not missed.
    let modified = own_file_modified(layout);
    let active = active_settings_with(layout, &config::contents(&file)?, &file, known)?;
    Ok(ActiveSettings { modified, ..active })
}

/// The time of the last change of the node's own file.
pub fn own_file_modified(layout: &Layout) -> Option<Moment> {
    let modified = std::fs::metadata(layout.config_file()).ok()?.modified().ok()?;
    Some(Moment::default() + modified.duration_since(std::time::UNIX_EPOCH).ok()?)
}

/// Like [`active_settings`], with `own` as the node's settings. `file` is their name in messages.
pub fn active_settings_with<N: NotifySection>(
    layout: &Layout,
    own: &[u8],
    file: &Path,
    known: &SharedSettings,
) -> Result<ActiveSettings<N>, LoadError> {
    let name = layout.pve().join(CONFIG);
    let over = |shared: Option<&str>| {
        let shared = shared.map(|text| (name.as_path(), text));
        config::read_over(own, file, shared)
    };

    // First choice: the present file of the cluster.
    let rejected = match known {
        SharedSettings::Text(text) => match over(text.as_deref()) {
            Ok(loaded) => {
                return Ok(ActiveSettings { loaded, rejected: None, hold: None, modified: None });
            }
            Err(error) => Some(error),
        },
        SharedSettings::Unread(_) => None,
    };

    // Second choice: the last valid copy of that file.
    if let Some(good) = last_good(&layout.last_good_config())
        && let Ok(loaded) = over(good.text.as_deref())
    {
        return Ok(ActiveSettings { loaded, rejected, hold: None, modified: None });
    }

    // Last resort: the node's file alone, with all changes paused.
    let loaded = over(None)?;
    let why = match known {
        SharedSettings::Text(_) => "its settings have faults, see `vm-autoscale check-config`",
        SharedSettings::Unread(why) => why,
    };
    let by = format!("vm-autoscale, without a valid /etc/pve/{CONFIG},");
    Ok(ActiveSettings {
        loaded,
        rejected,
        hold: Some(Pause::new(&by, clock::now(), why, true)),
        modified: None,
    })
}

impl SharedSettings {
    /// Reads the present configuration of the cluster. Blocks.
    pub fn read_current(layout: &Layout) -> Self {
        match read_settings(&Mounted::new(layout.clone())) {
            Ok(text) => Self::Text(text),
            Err(why) => Self::Unread(why.to_string()),
        }
    }

    /// Stores a copy of valid settings on the node's own disk.
    pub fn write_local_copy(&self, layout: &Layout) -> std::io::Result<()> {
        let Self::Text(text) = self else {
            return Ok(());
        };
        let path = layout.last_good_config();
        if last_good(&path).is_some_and(|good| good.text == *text) {
            return Ok(());
        }
        let good = LastGood { text: text.clone() };
        vm_autoscale_host::save(&path, &good)
    }
}

/// A copy that is damaged or has an unknown format counts as missing.
fn last_good(path: &Path) -> Option<LastGood> {
    LastGood::decode(read_own(path).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_notify as notify;

    fn active_settings(
        layout: &Layout,
        known: &SharedSettings,
    ) -> Result<ActiveSettings<notify::Settings>, LoadError> {
        super::active_settings(layout, known)
    }

    fn node(own: &str) -> (tempfile::TempDir, Layout) {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        std::fs::create_dir_all(layout.config_dir()).unwrap();
        std::fs::write(layout.config_file(), own).unwrap();
        (dir, layout)
    }

    fn text(text: &str) -> SharedSettings {
        SharedSettings::Text(Some(text.to_owned()))
    }

    #[test]
    fn a_faulty_file_of_the_cluster_leaves_the_last_good_one_active() {
        let (_dir, layout) = node("check_interval: 7s\n");
        let good = text("host: {max_cpu: 70%}\n");
        let first = active_settings(&layout, &good).unwrap();
        assert_eq!(first.loaded.settings.host.max_cpu.to_string(), "70 %");
        good.write_local_copy(&layout).unwrap();
        let bad = active_settings(&layout, &text("host: {max_cpu: 700%}\n")).unwrap();
        assert!(matches!(bad.rejected, Some(LoadError::Cluster(_))));
        assert_eq!(bad.loaded.settings, first.loaded.settings);
        assert_eq!(bad.hold, None);
        let hanging =
            active_settings(&layout, &SharedSettings::Unread("no answer".to_owned())).unwrap();
        assert_eq!(hanging.loaded.settings, first.loaded.settings);
        assert!(hanging.hold.is_none() && hanging.rejected.is_none());
    }

    #[test]
    fn without_a_good_version_of_the_clusters_file_nothing_may_be_changed() {
        let (_dir, layout) = node("");
        let faulty = active_settings(&layout, &text("nonsense: 1\n")).unwrap();
        assert!(faulty.hold.is_some() && faulty.rejected.is_some());
        let unread =
            active_settings(&layout, &SharedSettings::Unread("no answer".to_owned())).unwrap();
        assert_eq!(unread.hold.unwrap().reason, "no answer");
    }

    #[test]
    fn a_fault_of_the_nodes_own_file_is_not_blamed_on_the_cluster() {
        let (_dir, layout) = node("nonsense: 1\n");
        let error = active_settings(&layout, &text("check_interval: 9s\n")).unwrap_err();
        assert!(matches!(error, LoadError::Invalid(_)), "{error}");
    }
}
