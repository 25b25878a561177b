//! The hidden line of a preparation in the notes of a VM, which tells the agent what a copy is. Up to version 0.8, a sentence stood
//! before it, which goes with the next write.

use std::ops::Range;

use super::placement;
use vm_autoscale_preparation::place_of_line;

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

/// Whether the notes in the configuration `text` have the line.
pub(crate) fn is_in(text: &str) -> bool {
    placement::replace(text, places, None) != text
}

/// The configuration `text` with this hidden `line`, or without one.
pub(crate) fn with(text: &str, line: Option<&str>) -> String {
    // The line keeps its place. Snapshots have notes of their own.
    let mut active = text.lines().take_while(|line| !line.starts_with('['));
    if active.any(|present| Some(present.trim_start_matches(['#', ' '])) == line) {
        return text.to_owned();
    }
    placement::replace(text, places, line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notes::with_line;
    use vm_autoscale_options::read_notes;

    const LINE: &str = "<!-- vm-autoscale, own settings: version=1 vcpus=2; set: vcpus=6 -->";

    const HIDDEN: &str = "<!-- vm-autoscale prepared version=1; hotplug=/cpu -->";

    #[test]
    fn notes_that_are_a_yaml_mapping_keep_their_value() {
        let notes = read_notes(&with("#IP%3A 10.0.0.5\ncores: 8\n", Some(HIDDEN))).unwrap();
        assert!(notes.contains(HIDDEN), "{notes}");
        let value = |notes: &str| serde_yaml::from_str::<serde_yaml::Value>(notes).unwrap();
        assert_eq!(value(&notes), value("IP: 10.0.0.5"));
    }

    #[test]
    fn the_sentence_of_an_earlier_version_goes_with_the_next_write() {
        let old = format!("#Web\n#\n#{BEGIN}2 cores and 6 GiB{END}{HIDDEN}\ncores: 8\n");
        let notes = read_notes(&with(&old, Some(HIDDEN))).unwrap();
        assert_eq!(notes, format!("Web\n\n{HIDDEN}"));
        assert_eq!(with(&old, None), "#Web\ncores: 8\n");
    }

    #[test]
    fn the_file_comes_back_in_each_order_of_the_two_lines() {
        for notes in
            ["", "#Web\n", "#\n#Web\n#\n", "#owner%3A Ana\n", "#text%3A |\n#  a block\n", "#[1]\n"]
        {
            let text = format!("{notes}cores: 8\n");
            for both in [
                with_line(&with(&text, Some(HIDDEN)), Some(LINE)),
                with(&with_line(&text, Some(LINE)), Some(HIDDEN)),
            ] {
                let both = with_line(&both, Some(LINE));
                assert_eq!(with_line(&both, Some(LINE)), both);
                assert_eq!(with(&with_line(&both, None), None), text, "{both}");
                assert_eq!(with_line(&with(&both, None), None), text, "{both}");
            }
        }
    }
}
