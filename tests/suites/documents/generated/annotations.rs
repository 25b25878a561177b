//! The annotated examples as the one place where each key is explained: its comments, by key.

use std::collections::BTreeMap;
use std::fs;

use super::keys;

/// The description of each key: the comment above the key in the examples, or a sentence about the place of a secret.
pub(crate) fn of_the_examples() -> BTreeMap<String, Vec<String>> {
    let text: String = ["examples/config.yaml", "examples/notify.yaml"]
        .map(|file| fs::read_to_string(file).unwrap())
        .concat();
    let places = keys().keys().filter_map(|key| Some((key.clone(), vec![place(key)?])));
    let mut described: BTreeMap<String, Vec<String>> = places.collect();
    let mut parents: Vec<(usize, String)> = Vec::new();
    let mut comment: Vec<String> = Vec::new();
    for line in text.lines() {
        let bare = line.trim_start();
        let indent = line.len() - bare.len();
        if let Some(words) = bare.strip_prefix('#') {
            comment.push(words.strip_prefix(' ').unwrap_or(words).to_owned());
            continue;
        }
        let above = std::mem::take(&mut comment);
        let Some((key, rest)) = bare.split_once(':').filter(|_| !bare.starts_with('-')) else {
            continue;
        };
        parents.retain(|(depth, _)| *depth < indent);
        parents.push((indent, key.to_owned()));
        let path: Vec<&str> = parents.iter().map(|(_, key)| key.as_str()).collect();
        let is_section = rest.trim().is_empty() || rest.trim() == "{}";
        if let Some(key) = known(&path)
            && (is_section || !above.is_empty())
        {
            described.entry(key).or_insert(above);
        }
    }
    described
}

/// The sentence about a key that says where a value is, instead of the value itself.
fn place(key: &str) -> Option<String> {
    let place = match key.rsplit('.').next()? {
        "file" => "The path of a file with this value. Only root should be able to read the file.",
        "credential" => {
            "The name of a credential of the service with this value (LoadCredential=)."
        }
        _ => return None,
    };
    Some(place.to_owned())
}

/// The name of the key at `path` in documentation: with `NAME` or `VMID` where the name is free to choose.
fn known(path: &[&str]) -> Option<String> {
    let fits = |key: &&String| {
        let words: Vec<&str> = key.split('.').collect();
        words.len() == path.len()
            && words.iter().zip(path).all(|(word, given)| word == given || is_placeholder(word))
    };
    keys().keys().find(fits).cloned()
}

/// Whether a part of a key stands for a name that is free to choose.
pub(crate) fn is_placeholder(word: &str) -> bool {
    !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_uppercase())
}
