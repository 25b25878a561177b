//! `check-config` warns of missing files with secrets, because the first message or the first signed request would
//! fail.

use std::fs::metadata;

use serde_json::Value;

use vm_autoscale_config::{ConfigLayer, Fault, Place, ValidConfig};
use vm_autoscale_notify as notify;

/// A warning for each file that the configuration names for a secret and that is missing or empty.
pub(crate) fn missing_secrets(loaded: &ValidConfig<notify::Settings>) -> Vec<Fault> {
    // The secrets themselves are redacted in this form, and the names of their files are not.
    let notify = serde_json::to_value(&loaded.notify).unwrap_or_default();
    let hooks = loaded.settings.hooks.iter();
    let mut files: Vec<(String, String)> = hooks
        .map(|(name, hook)| {
            let path = format!("hooks.{name}.secret_file");
            (path, hook.secret_file.display().to_string())
        })
        .collect();
    collect_named_files("notify", &notify, &mut files);
    let warning = |(path, file): (String, String)| {
        let why = match metadata(&file) {
            Ok(found) if !found.is_file() => "the path is not a regular file".to_owned(),
            Ok(found) if found.len() == 0 => "the file is empty".to_owned(),
            Ok(_) => return None,
            Err(e) => e.to_string(),
        };
        let first = Place { layer: ConfigLayer::Node, line: 1, column: 1 };
        let place = loaded.source.place_of(&file).unwrap_or(first);
        let message = format!("the secret in {file} cannot be read: {why}");
        Some(Fault::new(place, &path, message, None))
    };
    files.into_iter().filter_map(warning).collect()
}

/// Adds the files that `value` at `path` names: `{file: …}`.
fn collect_named_files(path: &str, value: &Value, files: &mut Vec<(String, String)>) {
    for (key, value) in value.as_object().into_iter().flatten() {
        let path = format!("{path}.{key}");
        match value {
            Value::String(file) if key == "file" => files.push((path, file.clone())),
            value => collect_named_files(&path, value, files),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_file_with_a_secret_that_does_not_exist_is_named_with_its_line() {
        let folder = tempfile::tempdir().unwrap();
        let (there, gone) = (folder.path().join("there"), folder.path().join("gone"));
        std::fs::write(&there, "token").unwrap();
        let (there, gone) = (there.display(), gone.display());
        let text = format!(
            "notify:\n  channels:\n    phone:\n      type: webhook\n      url: {{file: {there}}}\n      \
             headers: {{X-Key: {{file: {gone}}}}}\nhooks:\n  ci: {{secret_file: {gone}.ci, vm: 101, cpu: 2, for: 1h}}\n"
        );
        let loaded = vm_autoscale_config::read(text.as_bytes(), Path::new("config.yaml")).unwrap();
        let faults: Vec<String> = missing_secrets(&loaded).iter().map(Fault::to_string).collect();
        let why = "cannot be read: No such file or directory (os error 2)";
        assert_eq!(
            faults,
            [
                format!("8:21: hooks.ci.secret_file: the secret in {gone}.ci {why}"),
                format!(
                    "6:31: notify.channels.phone.headers.X-Key.file: the secret in {gone} {why}"
                ),
            ]
        );
        std::fs::write(there.to_string(), "").unwrap();
        assert_eq!(missing_secrets(&loaded).len(), 3, "an empty file has no secret either");
    }
}
