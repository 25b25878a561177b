//! The settings that keep khugepaged from taking back what a balloon has freed.
//!
//! By default, khugepaged makes partly discarded huge pages whole again (mm/khugepaged.c: max_ptes_none). The agent turns that off, but
//! replaces only the kernel's defaults. Before each write it leaves an empty file as a mark. The marks are in /run, so they outlast the
//! agent, and a reboot ends them together with the settings. A marked setting that has its default again was put back by the admin, and stays.

use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;

use crate::file::read_text;
use crate::paths::Layout;

/// A file under /sys that the agent sets to 0.
#[derive(Debug, Clone, Copy)]
pub struct Setting {
    /// The path below /sys.
    pub file: &'static str,
    default: &'static str,
    mark: &'static str,
}

/// The number of missing pages that khugepaged may add to make a huge page. The default is all but one.
pub const MAX_PTES_NONE: Setting = Setting {
    file: "kernel/mm/transparent_hugepage/khugepaged/max_ptes_none",
    default: "511",
    mark: "changed-max_ptes_none",
};
/// Lets the kernel split each huge page with more zero-filled pages than [`MAX_PTES_NONE`] (mm/huge_memory.c: thp_underused). With a
/// limit of 0, one such page is enough. Older kernels lack the file.
pub const SHRINK_UNDERUSED: Setting = Setting {
    file: "kernel/mm/transparent_hugepage/shrink_underused",
    default: "1",
    mark: "changed-shrink_underused",
};

/// Whether khugepaged takes back what balloons have freed, and [`stop_refills`] would not end that.
pub fn keeps_refilling(layout: &Layout) -> bool {
    refills(layout) && !MAX_PTES_NONE.is_untouched(layout)
}

/// Prepares [`stop_refills`], and changes nothing without it. It must precede the start of the VMs, because it only keeps new huge pages
/// off the kernel's list of those to split (mm/huge_memory.c: deferred_split_folio).
pub fn keep_huge_pages_whole(layout: &Layout) -> io::Result<()> {
    if refills(layout)
        && MAX_PTES_NONE.is_untouched(layout)
        && SHRINK_UNDERUSED.is_untouched(layout)
    {
        SHRINK_UNDERUSED.set(layout)?;
    }
    Ok(())
}

/// Keeps khugepaged from refilling huge pages, unless the admin has set it. Returns whether it has changed the setting.
pub fn stop_refills(layout: &Layout) -> io::Result<bool> {
    if !refills(layout) || !MAX_PTES_NONE.is_untouched(layout) {
        return Ok(false);
    }
    keep_huge_pages_whole(layout)?;
    MAX_PTES_NONE.set(layout)?;
    Ok(true)
}

/// Undoes [`stop_refills`], except for a value that the admin has set since. Returns whether it has changed a setting.
pub fn restore(layout: &Layout) -> io::Result<bool> {
    let limit = MAX_PTES_NONE.restore(layout)?;
    let shrinker = SHRINK_UNDERUSED.restore(layout)?;
    Ok(limit || shrinker)
}

/// A kernel without transparent huge pages has neither file.
fn refills(layout: &Layout) -> bool {
    let modes = layout.sys().join("kernel/mm/transparent_hugepage/enabled");
    MAX_PTES_NONE.read(layout).is_some_and(|most| most != "0")
        && read_text(&modes).is_ok_and(|modes| !modes.contains("[never]"))
}

impl Setting {
    fn read(self, layout: &Layout) -> Option<String> {
        let text = read_text(&layout.sys().join(self.file)).ok()?;
        Some(text.trim().to_owned())
    }

    fn write(self, layout: &Layout, value: &str) -> io::Result<()> {
        let path = layout.sys().join(self.file);
        let opened = fs::File::options().write(true).truncate(true).open(&path);
        let written = opened.and_then(|mut file| file.write_all(format!("{value}\n").as_bytes()));
        written.map_err(|why| {
            io::Error::other(format!("cannot write {value} to {}: {why}", path.display()))
        })
    }

    fn mark(self, layout: &Layout) -> PathBuf {
        layout.run_dir().join(self.mark)
    }

    /// Whether neither the admin nor the agent has changed the setting.
    fn is_untouched(self, layout: &Layout) -> bool {
        self.read(layout).as_deref() == Some(self.default) && !self.mark(layout).exists()
    }

    fn set(self, layout: &Layout) -> io::Result<()> {
        let mark = self.mark(layout);
        fs::write(&mark, "")
            .map_err(|why| io::Error::other(format!("cannot create {}: {why}", mark.display())))?;
        self.write(layout, "0")
    }

    fn restore(self, layout: &Layout) -> io::Result<bool> {
        if !self.mark(layout).exists() {
            return Ok(false);
        }
        let is_ours = self.read(layout).as_deref() == Some("0");
        if is_ours {
            self.write(layout, self.default)?;
        }
        match fs::remove_file(self.mark(layout)) {
            // The daemon and a command can restore at the same time.
            Err(why) if why.kind() != io::ErrorKind::NotFound => Err(why),
            _ => Ok(is_ours),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(modes: &str, values: [&str; 2]) -> (tempfile::TempDir, Layout) {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        let settings = layout.sys().join("kernel/mm/transparent_hugepage");
        fs::create_dir_all(settings.join("khugepaged")).unwrap();
        fs::create_dir_all(layout.run_dir()).unwrap();
        fs::write(settings.join("enabled"), modes).unwrap();
        fs::write(layout.sys().join(MAX_PTES_NONE.file), values[0]).unwrap();
        fs::write(layout.sys().join(SHRINK_UNDERUSED.file), values[1]).unwrap();
        (root, layout)
    }

    fn values(layout: &Layout) -> [String; 2] {
        [MAX_PTES_NONE, SHRINK_UNDERUSED].map(|setting| setting.read(layout).unwrap())
    }

    #[test]
    fn only_the_kernels_defaults_are_replaced_and_restored() {
        for (modes, before, after, refills) in [
            ("[madvise] never", ["511", "1"], ["0", "0"], false),
            ("[madvise] never", ["511", "0"], ["0", "0"], false),
            ("[madvise] never", ["0", "1"], ["0", "1"], false),
            ("[madvise] never", ["64", "1"], ["64", "1"], true),
            ("madvise [never]", ["511", "1"], ["511", "1"], false),
        ] {
            let (_root, layout) = node(modes, before);
            assert_eq!(keeps_refilling(&layout), refills, "{before:?}");
            assert_eq!(stop_refills(&layout).unwrap(), before != after);
            assert_eq!(values(&layout), after);
            assert_eq!(restore(&layout).unwrap(), before != after);
            assert_eq!(values(&layout), before);
            assert_eq!(fs::read_dir(layout.run_dir()).unwrap().count(), 0);
        }
    }

    #[test]
    fn a_value_that_the_admin_sets_afterwards_stays() {
        for value in ["511", "64"] {
            let (_root, layout) = node("[always]", ["511", "1"]);
            stop_refills(&layout).unwrap();
            MAX_PTES_NONE.write(&layout, value).unwrap();
            assert!(!stop_refills(&layout).unwrap() && keeps_refilling(&layout));
            restore(&layout).unwrap();
            assert_eq!(values(&layout), [value, "1"]);
        }
    }

    #[test]
    fn nothing_is_set_that_could_not_be_restored() {
        let (_root, layout) = node("[always]", ["511", "1"]);
        fs::remove_dir(layout.run_dir()).unwrap();
        assert!(stop_refills(&layout).is_err());
        assert_eq!(values(&layout), ["511", "1"]);
    }
}
