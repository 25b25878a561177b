//! The paragraph in the notes of a prepared VM. Its sentence tells a reader in Proxmox VE why the hardware shows more than the VM
//! has, and its hidden line tells the agent what a copy is.
//!
//! No program reads the sentence. It has no colon, which would turn empty notes into a YAML mapping.

use std::ops::Range;

use super::placement;
use vm_autoscale_model::Amount;
use vm_autoscale_preparation::{Notes, place_of_line};

const BEGIN: &str = "vm-autoscale has prepared this VM to grow from ";
const END: &str = " up to the values under Hardware.";

/// The places of the sentence and of the hidden line in one `line` of the notes.
pub(super) fn places(line: &str) -> Vec<Range<usize>> {
    let place = |start: usize| Some(start..start + line[start..].find(END)? + END.len());
    let sentence = line.find(BEGIN).and_then(place);
    let from = sentence.as_ref().map_or(0, |sentence| sentence.end);
    let hidden = place_of_line(&line[from..]).map(|it| from + it.start..from + it.end);
    sentence.into_iter().chain(hidden).collect()
}

/// Whether the notes in the configuration `text` have the paragraph.
pub(crate) fn is_in(text: &str) -> bool {
    placement::replace(text, places, None) != text
}

/// The configuration `text` with the paragraph for `notes`, or without one.
pub(crate) fn with(text: &str, notes: Option<&Notes>) -> String {
    let paragraph = notes.map(|Notes { line, size }| match size {
        Some((cpu, memory)) => format!("{BEGIN}{} and {memory}{END}{line}", Amount::Cpu(*cpu)),
        None => line.clone(),
    });
    // The paragraph keeps its place. Snapshots have notes of their own.
    let mut active = text.lines().take_while(|line| !line.starts_with('['));
    if active.any(|line| Some(line.trim_start_matches(['#', ' '])) == paragraph.as_deref()) {
        return text.to_owned();
    }
    placement::replace(text, places, paragraph.as_deref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notes::with_line;
    use vm_autoscale_model::{Cores, Mib};
    use vm_autoscale_pve::read_notes;

    const LINE: &str = "<!-- vm-autoscale, own settings: version=1 vcpus=2; set: vcpus=6 -->";

    const HIDDEN: &str = "<!-- vm-autoscale prepared version=1; hotplug=/cpu -->";

    /// The configuration `text` with the paragraph for a size in GiB, or without one.
    fn with(text: &str, gib: Option<u64>) -> String {
        let notes = gib.map(|gib| Notes {
            line: HIDDEN.to_owned(),
            size: Some((Cores::whole(2), Mib::gib(gib))),
        });
        super::with(text, notes.as_ref())
    }

    #[test]
    fn the_sentence_is_no_heading_in_notes_that_are_a_yaml_mapping() {
        let notes = read_notes(&with("#IP%3A 10.0.0.5\ncores: 8\n", Some(4))).unwrap();
        assert!(
            notes.starts_with("IP: 10.0.0.5\n\n#vm-autoscale has"),
            "{notes}"
        );
        let value = |notes: &str| serde_yaml::from_str::<serde_yaml::Value>(notes).unwrap();
        assert_eq!(value(&notes), value("IP: 10.0.0.5"));
    }

    #[test]
    fn the_sentence_follows_the_size() {
        let text = with(&with("#Web\ncores: 8\n", Some(4)), Some(6));
        assert_eq!(
            read_notes(&text).unwrap(),
            format!(
                "Web\n\nvm-autoscale has prepared this VM to grow from 2 cores and 6 GiB up to the values under Hardware.{HIDDEN}"
            )
        );
    }

    #[test]
    fn the_file_comes_back_in_each_order_of_the_sentence_and_the_line() {
        for notes in [
            "",
            "#Web\n",
            "#\n#Web\n#\n",
            "#owner%3A Ana\n",
            "#text%3A |\n#  a block\n",
            "#[1]\n",
        ] {
            let text = format!("{notes}cores: 8\n");
            for both in [
                with_line(&with(&text, Some(4)), Some(LINE)),
                with(&with_line(&text, Some(LINE)), Some(4)),
            ] {
                let both = with_line(&both, Some(LINE));
                assert_eq!(with_line(&both, Some(LINE)), both);
                assert_eq!(with(&with_line(&both, None), None), text, "{both}");
                assert_eq!(with_line(&with(&both, None), None), text, "{both}");
            }
        }
    }
}
