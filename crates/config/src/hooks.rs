//! The section `hooks`: requests that are signed with a shared secret, each for one fixed hint.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::keys::{CORES, MEMORY};
use super::provenance::Effective;
use super::resolve::origin;
use super::section::{Section, Spanned};
use super::units::{ProfileName, Scalar};
use vm_autoscale_model::{Amount, Cores, Hook, LONGEST_HINT, Mib, VmId};

/// The largest number of hooks.
const HOOKS: usize = 256;
/// The duration of a hint.
const LASTS: RangeInclusive<Duration> = Duration::from_secs(60)..=LONGEST_HINT;
/// The duration without the key `for`, as that of `vm-autoscale hint`.
const LASTS_DEFAULT: Duration = Duration::from_secs(1800);

/// The hooks of the file by name.
pub(super) type Hooks = Vec<(String, Spanned<Hook>)>;

/// Reads the section. A hook without a secret, a VM or a size is a fault.
pub(super) fn read(section: Section<'_>) -> Hooks {
    let mut hooks = Hooks::new();
    for (name, mut section) in section.subsections::<ProfileName>("NAME", HOOKS) {
        let place = section.place();
        let path = section.path().to_owned();
        let secret_file = section.required::<PathBuf>("secret_file");
        let vm = section.required::<VmId>("vm");
        let cpu = section.get_within::<Cores>("cpu", CORES);
        let memory = section.get_within::<Mib>("memory", MEMORY);
        let lasts = section.get_within("for", LASTS).unwrap_or(LASTS_DEFAULT);
        let sizes = cpu.map(Amount::Cpu).into_iter();
        let at_least: Vec<Amount> = sizes.chain(memory.map(Amount::Memory)).collect();
        // An invalid size also leaves `at_least` empty, but that size already has its own fault.
        if at_least.is_empty() && !section.is_at_fault() {
            section.fault("cpu", "a hook needs the key cpu, the key memory, or both");
        }
        section.finish();
        let Some(secret_file) = secret_file else { continue };
        let Some(vm) = vm else { continue };
        let value = Hook { secret_file, vm, at_least, lasts };
        hooks.push((name.value.0, Spanned { value, place, path }));
    }
    hooks
}

/// The settings. Each hook is added to `trace`.
pub(super) fn settings(hooks: &Hooks, trace: &mut Vec<Effective>) -> BTreeMap<String, Hook> {
    let effective = hooks.iter().map(|(name, written)| Effective {
        key: format!("hooks.{name}"),
        value: show(&written.value),
        from: origin(Some(written)),
    });
    trace.extend(effective);
    let hooks = hooks.iter();
    hooks.map(|(name, written)| (name.clone(), written.value.clone())).collect()
}

/// A hook in the notation of the file.
fn show(hook: &Hook) -> String {
    let mut text = format!("vm {}", hook.vm);
    for amount in &hook.at_least {
        text += &match amount {
            Amount::Cpu(cores) => format!(", cpu {}", cores.show()),
            Amount::Memory(mib) => format!(", memory {}", mib.show()),
        };
    }
    format!("{text}, for {}", hook.lasts.show())
}
