//! The key `policy`: the name of a policy, or `{command: [PROGRAM, ARGUMENT, …]}`.

use std::sync::Arc;

use super::form::ValueForm;
use super::keys::{Assignment, Key};
use super::section::{Section, Spanned, ValueOrSection};
use super::units::Scalar;
use vm_autoscale_model::{Argv, PolicyKind, VmSettings};

/// The path of a program, or one of its arguments.
struct Word(String);

impl Scalar for Word {
    fn expected() -> String {
        "the path of a program, or an argument for it".to_owned()
    }

    fn form() -> ValueForm {
        ValueForm::Text
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        if text.contains('\0') { Err(None) } else { Ok(Self(text.to_owned())) }
    }

    fn show(&self) -> String {
        self.0.clone()
    }
}

/// The name of a policy. Instead of the name `command`, the file names the program.
struct Name(PolicyKind);

impl Scalar for Name {
    fn expected() -> String {
        "adaptive or threshold".to_owned()
    }

    fn form() -> ValueForm {
        ValueForm::Words(vec!["adaptive", "threshold"])
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        match PolicyKind::read(text)? {
            PolicyKind::Command => Err(Some("write policy: {command: [PROGRAM]}".to_owned())),
            named => Ok(Self(named)),
        }
    }

    fn show(&self) -> String {
        self.0.show()
    }
}

/// The entry for `policy` in the table of keys.
pub(super) fn key() -> Key<VmSettings> {
    let mut key: Key<VmSettings> =
        Key::any("policy", (|own| &own.policy, |own, policy| own.policy = policy));
    // `policy` needs its own reader: the value is a name or a section with a command, and sets two fields.
    key.read = Box::new(|section, key| {
        let (kind, command, at) = match section.value_or_section::<Name>(key)? {
            ValueOrSection::Value(written) => {
                (written.value.0, Argv::default(), (written.place, written.path))
            }
            ValueOrSection::Section(child) => {
                let at = (child.place(), child.path().to_owned());
                (PolicyKind::Command, program(child)?, at)
            }
        };
        let shown = if command.is_empty() {
            kind.show()
        } else {
            format!("{{command: [{}]}}", command.join(", "))
        };
        let set = move |own: &mut VmSettings| (own.policy, own.command) = (kind, command.clone());
        let (place, path) = at;
        let value = Assignment { shown, set: Arc::new(set) };
        Some(Spanned { value, place, path })
    });
    key
}

/// The program in the section; `None` after a fault.
fn program(mut section: Section<'_>) -> Option<Argv> {
    let command = section.list::<Word>("command");
    let words: Vec<String> =
        command.into_iter().flat_map(|list| list.value).map(|word| word.value.0).collect();
    let absolute = words.first().is_some_and(|program| program.starts_with('/'));
    if !absolute {
        let message = "expected a list that begins with the absolute path of a program";
        section.fault("command", message);
    }
    section.finish();
    absolute.then(|| words.into())
}

impl<S> Assignment<S> {
    /// Whether the value is a program instead of the name of a policy.
    pub(super) fn is_command(&self) -> bool {
        self.shown.starts_with('{')
    }
}
