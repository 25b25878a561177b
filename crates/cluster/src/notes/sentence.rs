//! The visible sentence in the notes of a prepared VM, which tells a reader in Proxmox VE why its hardware shows more than it has.
//!
//! No program reads the sentence. It has no colon, which would turn empty notes into a YAML mapping.

use std::ops::Range;

use super::placement;
use vm_autoscale_model::{Amount, Cores, Mib};

const BEGIN: &str = "vm-autoscale has prepared this VM to grow from ";
const END: &str = " up to the values under Hardware.";

/// The place of the sentence in one `line` of the notes.
pub(super) fn places(line: &str) -> Vec<Range<usize>> {
    let place = |start: usize| Some(start..start + line[start..].find(END)? + END.len());
    Vec::from_iter(line.find(BEGIN).and_then(place))
}

/// Whether the notes in the configuration `text` have the sentence.
pub(crate) fn is_in(text: &str) -> bool {
    placement::replace(text, places, None) != text
}

/// The configuration `text` with the sentence for the configured `size`, or without one.
pub(crate) fn with(text: &str, size: Option<(Cores, Mib)>) -> String {
    let sentence =
        size.map(|(cpu, memory)| format!("{BEGIN}{} and {memory}{END}", Amount::Cpu(cpu)));
    if sentence
        .as_ref()
        .is_some_and(|sentence| is_in(text) && text.contains(sentence))
    {
        return text.to_owned();
    }
    placement::replace(text, places, sentence.as_deref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notes::with_line;
    use vm_autoscale_pve::read_notes;

    const LINE: &str = "<!-- vm-autoscale, own settings: version=1 vcpus=2; set: vcpus=6 -->";

    fn size(gib: u64) -> Option<(Cores, Mib)> {
        Some((Cores::whole(2), Mib::gib(gib)))
    }

    #[test]
    fn the_sentence_follows_the_size() {
        let text = with(&with("#Web\ncores: 8\n", size(4)), size(6));
        assert_eq!(
            read_notes(&text).unwrap(),
            "Web\n\nvm-autoscale has prepared this VM to grow from 2 cores and 6 GiB up to the values under Hardware."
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
                with_line(&with(&text, size(4)), Some(LINE)),
                with(&with_line(&text, Some(LINE)), size(4)),
            ] {
                let both = with_line(&both, Some(LINE));
                assert_eq!(with_line(&both, Some(LINE)), both);
                assert_eq!(with(&with_line(&both, None), None), text, "{both}");
                assert_eq!(with_line(&with(&both, None), None), text, "{both}");
            }
        }
    }
}
