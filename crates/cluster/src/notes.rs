//! The line in the notes of a VM that contains the configured options for its copies.
//!
//! A clone, a template and a restored backup keep the notes, the tags and the present sizes. No other data of the agent
//! are copied, and `uuid` and `vmgenid` are new (API2/Qemu.pm: clone_vm; QemuServer.pm: restore_update_config_line).
//! The line is an HTML comment, which the web interface does not show.

mod placement;
mod rewrite;
pub(crate) mod sentence;

use std::collections::BTreeMap;
use std::ops::Range;

use vm_autoscale_model::{ConfiguredOptions, SizeOption, SizeValue, VmId};
use vm_autoscale_options::{VmConfig, read_notes};

use super::baseline::Baseline;
use super::restore::{SetCommand, command};
pub(super) use placement::with_line;
pub(super) use rewrite::text_for;
pub use rewrite::{Occasion, Rewrite, is_only_record};

/// The beginning of the line in each version.
const BEGIN: &str = "<!-- vm-autoscale,";
const OWN: &str = " own settings";
const SET: &str = "; set:";
const END: &str = "-->";

/// The key of the format version. It stands among the configured values, where the releases without a version skip it as an
/// unknown option. So these read and replace the line, and a cluster can be upgraded node by node.
const VERSION_KEY: &str = "version=";
/// The format version. A line without a version has the same format.
const VERSION: &str = "1";

/// The notes have a line in a format that this program does not know. The version is `None` if it is not a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the agent's line in the notes has {}, which this node cannot read, so the line stays as it is; upgrade this node, or \
     delete the line if the guest's current sizes are the ones you want",
    .0.map_or("an unknown format version".to_owned(), |version| format!("the format version {version}"))
)]
pub struct UnknownLine(Option<u32>);

/// A line of the agent within a text.
struct Found<'a> {
    place: Range<usize>,
    /// The text between [`BEGIN`] and [`END`].
    content: &'a str,
}

impl Found<'_> {
    fn version(&self) -> Option<&str> {
        let mut words = self.content.split_whitespace();
        words.find_map(|word| word.strip_prefix(VERSION_KEY))
    }

    fn unknown(&self) -> Option<UnknownLine> {
        let version = self.version().filter(|version| *version != VERSION)?;
        Some(UnknownLine(version.parse().ok()))
    }
}

/// The lines of the agent in `notes`, which can also be encoded as in the configuration file. A line without its end counts
/// as the admin's text.
fn find(notes: &str) -> impl Iterator<Item = Found<'_>> {
    notes.match_indices(BEGIN).filter_map(|(start, _)| {
        let rest = &notes[start + BEGIN.len()..];
        // A search that ends at the next `<` keeps the time linear for any notes.
        let (content, _) = rest.split(['\n', '<']).next()?.split_once(END)?;
        let found =
            Found { place: start..start + BEGIN.len() + content.len() + END.len(), content };
        (content.starts_with(OWN) || found.version().is_some()).then_some(found)
    })
}

/// The line of a later or unknown version in the notes of the configuration `text`, if there is one.
pub fn unknown_line(text: &str) -> Option<UnknownLine> {
    let active = text.lines().take_while(|line| !line.starts_with('['));
    active.flat_map(find).find_map(|line| line.unknown())
}

/// The line that records the configured options for the values `set` of the agent; `None` if there are no such values.
pub(super) fn line(
    baseline: &Baseline,
    set: impl Iterator<Item = (SizeOption, SizeValue)>,
) -> Option<String> {
    let mut configured = String::new();
    let mut agents = String::new();
    for (option, value) in set {
        let name = option.name();
        let text = |value| option.text(value).unwrap_or_default();
        configured += &format!(" {name}={}", text(baseline.own.get(option)));
        agents += &format!(" {name}={}", text(value));
        // The guest can refuse the change, and the line is written before that is known.
        if let Some(before) = baseline.value_before(option) {
            agents += &format!("..{}", text(before));
        }
    }
    (!agents.is_empty())
        .then(|| format!("{BEGIN}{OWN}: {VERSION_KEY}{VERSION}{configured}{SET}{agents} {END}"))
}

/// Reads values such as `vcpus=2`. An unfinished change has the new value and the one before: `vcpus=3..8`.
fn values(words: &str) -> impl Iterator<Item = (SizeOption, [SizeValue; 2])> {
    words.split_whitespace().filter_map(|word| {
        let (name, text) = word.split_once('=')?;
        let mut options = SizeOption::ALL.into_iter();
        let option = options.find(|option| option.name() == name)?;
        let read = |text: &str| {
            let value = option.parse(text);
            (value.is_some() || text.is_empty()).then_some(value)
        };
        let (new, before) = text.split_once("..").unwrap_or((text, text));
        Some((option, [read(new)?, read(before)?]))
    })
}

/// The configured values and the agent's values in the line, as text.
fn configured_and_agent_values(notes: &str) -> (&str, &str) {
    let line = find(notes).find(|line| line.unknown().is_none());
    let values = line.and_then(|line| line.content.strip_prefix(OWN)?.strip_prefix(':'));
    let values = values.and_then(|values| values.split_once(SET));
    values.unwrap_or_default()
}

/// Whether the agent set `option` to `value`, according to `notes`.
pub(super) fn was_set(notes: &str, option: SizeOption, value: SizeValue) -> bool {
    let mut set = values(configured_and_agent_values(notes).1);
    set.any(|(set, [new, _])| (set, new) == (option, value))
}

/// Returns the configured values in `notes` for the options that still have the agent's value in `is`. The boolean shows
/// whether the value counts.
///
/// Users with few permissions can write notes. So a value from the notes counts only if it gives the guest no more than
/// the guest has. `cores` and `memory` of a VM are no measure for that: `prepare` raises them to the maximum.
fn configured_values(is: ConfiguredOptions, notes: &str) -> Vec<(SizeOption, SizeValue, bool)> {
    let (own, set) = configured_and_agent_values(notes);
    let is_as_set = |option: SizeOption| {
        let has = is.get(option);
        values(set).any(|(set, [new, before])| {
            // Proxmox VE makes these changes in steps.
            let in_steps = matches!(option, SizeOption::Vcpus | SizeOption::Memory);
            set == option
                && (has == new
                    || has == before
                    || in_steps && SizeOption::is_between(has, new, before))
        })
    };
    let is_of_kind = |option| option == SizeOption::Memory || is.restorable().contains(&option);
    let own = values(own).filter(|(option, _)| is_of_kind(*option) && is_as_set(*option));
    // Of several values for one option, the last one counts.
    let own: BTreeMap<_, _> = own.map(|(option, [value, _])| (option, value)).collect();
    let mut noted = is;
    own.iter().for_each(|(option, value)| noted.set(*option, *value));
    let gives_no_more = |option: SizeOption| match option {
        SizeOption::Vcpus => noted.cpu_size() <= is.cpu_size(),
        SizeOption::Balloon | SizeOption::Shares => has_no_larger_balloon(&noted, &is),
        SizeOption::Cpulimit | SizeOption::Cores | SizeOption::Memory => {
            SizeOption::rank(noted.get(option)) <= SizeOption::rank(is.get(option))
        }
    };
    own.into_iter().map(|(option, value)| (option, value, gives_no_more(option))).collect()
}

/// Whether `balloon` and `shares` of `noted` give a VM no more than those of `is`. They count only together: `shares`
/// decides whether `balloon` is the size or the minimum.
fn has_no_larger_balloon(noted: &ConfiguredOptions, is: &ConfiguredOptions) -> bool {
    let noted = ConfiguredOptions { memory: is.memory, ..*noted };
    let least = |of: &ConfiguredOptions| of.balloon_minimum().unwrap_or(of.memory);
    // Without `shares`, Proxmox VE gives a VM the weight 1000.
    let weight = |of: &ConfiguredOptions| of.shares.unwrap_or(1000);
    noted.balloon.is_none_or(|size| size <= is.memory)
        && noted.most_memory() <= is.most_memory()
        && least(&noted) <= least(is)
        && (least(is) == is.memory && weight(&noted) <= 1000 || weight(&noted) <= weight(is))
}

/// The baseline according to `notes`, also with values that do not count. Only a record of root can confirm it.
pub(super) fn baseline_in_notes(config: &VmConfig, notes: &str) -> Baseline {
    let is = config.configured_options();
    let mut settings = is;
    for (option, value, _) in configured_values(is, notes) {
        settings.set(option, value);
    }
    Baseline::from_configured_options(settings, &is)
}

/// The baseline of a VM without shared data: the baseline in its notes if it is a copy. A value that differs from the
/// agent's value was changed in the copy and counts as configured.
pub(super) fn baseline_of_copy(config: &VmConfig, notes: &str) -> Baseline {
    let is = config.configured_options();
    let mut settings = is;
    for (option, value, counts) in configured_values(is, notes) {
        if counts {
            settings.set(option, value);
        }
    }
    Baseline::from_configured_options(settings, &is)
}

/// The command that restores the configured sizes according to the notes of the guest `vm`, if they are larger than the
/// present ones. Users with few permissions can write notes, so only an admin can judge whether they are true.
pub fn restore_command_from_notes(vm: VmId, text: &str) -> Option<String> {
    let config = VmConfig::parse(text);
    let values = configured_values(config.configured_options(), &read_notes(text)?);
    let larger = values.into_iter().filter(|(_, _, counts)| !counts);
    let step = |(option, value, _): (SizeOption, SizeValue, bool)| match option.text(value) {
        Some(value) => SetCommand::Set(vec![(option.name().to_owned(), value)]),
        None => SetCommand::Delete(option.name()),
    };
    let steps: Vec<SetCommand> = larger.map(step).collect();
    (!steps.is_empty()).then(|| command(config.kind(), vm, &steps))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(text: &str) -> VmConfig {
        VmConfig::parse(&format!("cores: 8\nmemory: 8192\n{text}"))
    }

    const OWN: &str = "vcpus: 2\nballoon: 1024\n";
    const SCALED: &str = "vcpus: 6\nballoon: 5000\nshares: 0\n";

    /// The baseline of a VM whose owner wrote `own`, and which the agent has changed to `is`.
    fn baseline(own: &str, is: &str) -> Baseline {
        Baseline::from_configured_options(
            config(own).configured_options(),
            &config(is).configured_options(),
        )
    }

    /// The notes of an owner who wrote `written`, with the line for `baseline`.
    fn notes(written: &str, baseline: &Baseline) -> String {
        let line = line(baseline, baseline.agent_values()).unwrap();
        format!("{written}\n\n{line}")
    }

    #[test]
    fn the_line_has_a_version_and_a_line_without_one_is_read() {
        let values = "vcpus=2 balloon=1024 shares=; set: vcpus=6 balloon=5000 shares=0 -->";
        let new = format!("<!-- vm-autoscale, own settings: version=1 {values}");
        let old = format!("<!-- vm-autoscale, own settings: {values}");
        assert_eq!(notes("", &baseline(OWN, SCALED)).trim(), new);
        for line in [old, new] {
            let known = baseline_in_notes(&config(SCALED), &line);
            assert_eq!(known.own, config(OWN).configured_options(), "{line}");
            assert_eq!(unknown_line(&format!("#{line}\n")), None);
        }
        let unchanged = baseline(OWN, OWN);
        assert_eq!(line(&unchanged, unchanged.agent_values()), None);
    }

    #[test]
    fn a_line_of_another_version_is_named_and_not_read() {
        let values = "vcpus=2; set: vcpus=6 -->";
        for (begin, named) in [
            ("own settings: version=2", "the format version 2,"),
            ("version=17 sizes:", "the format version 17,"),
            ("own settings: version=secret", "an unknown format version,"),
        ] {
            let line = format!("<!-- vm-autoscale, {begin} {values}");
            let text = format!("#{}\ncores: 8\n", line.replace(':', "%3A"));
            let unknown = unknown_line(&text).unwrap().to_string();
            assert!(unknown.contains(named), "{unknown}");
            let known = baseline_of_copy(&config(SCALED), &line);
            assert_eq!(known.own, config(SCALED).configured_options());
            assert_eq!(unknown_line(&format!("cores: 8\n[before]\n{text}")), None);
        }
    }

    #[test]
    fn the_baseline_of_a_copy_has_the_configured_settings_and_the_later_edits() {
        let line = notes("Web", &baseline(OWN, SCALED));
        // Each copy, and the settings that its owner made: the values that the agent did not set.
        for (copy, own) in [
            (SCALED, OWN),
            ("vcpus: 4\nballoon: 5000\nshares: 0\n", "vcpus: 4\nballoon: 1024\n"),
            ("vcpus: 6\nballoon: 8000\n", "vcpus: 2\nballoon: 8000\n"),
            (OWN, OWN),
        ] {
            let known = baseline_in_notes(&config(copy), &line);
            assert_eq!(known.own, config(own).configured_options(), "{copy}");
            assert!(
                known.is_settled(&config(copy).configured_options()),
                "the rest is the agent's"
            );
        }
        assert_eq!(
            baseline_of_copy(&config(SCALED), "Web").own,
            config(SCALED).configured_options()
        );
    }

    #[test]
    fn notes_alone_lower_the_sizes_of_a_vm_and_never_raise_them() {
        let prepared = "vcpus: 2\nballoon: 4096\nshares: 0\n";
        for (own, counts) in [
            ("vcpus: 1\nballoon: 2048\nshares: 0\n", true),
            ("vcpus: 8\nballoon: 8192\nshares: 0\n", false),
            ("shares: 0\n", false),
            ("vcpus: 2\nballoon: 0\nshares: 0\n", false),
            // Auto-ballooning would give the VM all of its memory.
            ("vcpus: 2\nballoon: 4096\n", false),
            ("vcpus: 2\nballoon: 1024\n", false),
        ] {
            let known = baseline_of_copy(&config(prepared), &notes("", &baseline(own, prepared)));
            let expected = config(if counts { own } else { prepared });
            assert_eq!(known.own, expected.configured_options(), "{own}");
        }
        let full = "balloon: 8192\nshares: 0\n";
        let known = baseline_of_copy(&config(full), &notes("", &baseline("", full)));
        assert_eq!(known.own, config("").configured_options());
    }

    #[test]
    fn a_copy_knows_the_memory_that_its_source_had_without_dimms() {
        let own = VmConfig::parse("cores: 8\nmemory: 2048\n").configured_options();
        let is = config("");
        let line = notes("", &Baseline::from_configured_options(own, &is.configured_options()));
        assert_eq!(baseline_of_copy(&is, &line).own, own, "{line}");
    }

    #[test]
    fn a_copy_of_a_vm_that_refused_a_change_knows_its_configured_settings() {
        let mut refused = baseline("vcpus: 2\n", "vcpus: 8\n");
        let at = vm_autoscale_model::Moment::default();
        let is = config("vcpus: 8\n").configured_options();
        refused.record_intent(&is, &[("vcpus", "3".to_owned())], at);
        let line = notes("", &refused);
        assert!(line.contains("; set: vcpus=3..8 -->"), "{line}");
        for has in ["vcpus: 8\n", "vcpus: 5\n", "vcpus: 3\n"] {
            assert_eq!(baseline_of_copy(&config(has), &line).own.vcpus, Some(2));
        }
    }

    #[test]
    fn a_copy_of_a_reduced_container_is_not_enlarged_by_its_notes_and_an_admin_hears_of_them() {
        let config = |text: &str| VmConfig::parse(&format!("rootfs: x\n{text}"));
        let [own, is] = ["memory: 4096\ncores: 4\n", "memory: 3328\ncores: 2\n"].map(config);
        let reduced =
            Baseline::from_configured_options(own.configured_options(), &is.configured_options());
        let line = notes("", &reduced).trim().replace(':', "%3A");
        let copy = |sizes: &str| format!("#{line}\nrootfs: x\n{sizes}");
        let text = copy("memory: 3328\ncores: 2\n");
        let known = baseline_of_copy(&VmConfig::parse(&text), &read_notes(&text).unwrap());
        assert_eq!(known.own, is.configured_options());
        let command = restore_command_from_notes("300".parse().unwrap(), &text);
        assert_eq!(command.as_deref(), Some("pct set 300 --memory 4096 --cores 4"));
        let enlarged = copy("memory: 4096\ncores: 4\n");
        assert_eq!(restore_command_from_notes("300".parse().unwrap(), &enlarged), None);
    }

    #[test]
    fn forged_notes_give_a_vm_no_more_than_it_has() {
        let has = config("vcpus: 2\ncpulimit: 1\nshares: 100\nballoon: 1024\n");
        let forged = "<!-- vm-autoscale, own settings: vcpus=64 cpulimit= shares=50000 balloon=999999 memory=999999 \
                      cores=64 vcpus=x x; set: vcpus=2 cpulimit=1 shares=100 balloon=1024 memory=8192 -->";
        assert_eq!(baseline_of_copy(&has, forged).own, has.configured_options());
    }
}
