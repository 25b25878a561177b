//! Reads the histories: from trace files, or from recorded data.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use super::{Args, printable_name, records};
use crate::backtest::run::{History, map_in_parallel};
use crate::backtest::trace::Trace;
use crate::config::DEFAULT_PROFILE;
use crate::model::{Mib, Settings, VmEntry, VmId, VmSettings, sanitize};
use crate::paths::Layout;

/// The histories, and notes about them.
pub(super) struct Sources {
    /// One for each VM, in the order of the arguments.
    pub(super) histories: Vec<History>,
    /// One sentence each.
    pub(super) notes: Vec<String>,
}

/// Reads the histories that the arguments name.
///
/// # Errors
/// A sentence: a file is not a trace, a VM has no record, an argument is repeated, or the profile does not exist.
pub(super) fn read(args: &Args, layout: &Layout, settings: &Settings) -> Result<Sources, String> {
    let twice = |what: String| format!("{what} is named twice; name it once");
    if let Some(id) = named_twice(&args.vm) {
        return Err(twice(format!("VM {id}")));
    }
    if let Some(file) = named_twice(&args.trace) {
        return Err(twice(printable_name(file)));
    }
    if !args.vm.is_empty() {
        return records::read(args, layout, settings);
    }
    let mut sources = Sources {
        histories: Vec::new(),
        notes: Vec::new(),
    };
    for trace in map_in_parallel(&args.trace, |file| from_file(file)) {
        let trace = trace?;
        let (own, note) = sized_by(&trace.name, args.profile.as_deref(), settings)?;
        let history = History::new(trace, &with_methods(own.clone(), args));
        sources.histories.push(history);
        sources.notes.extend(note);
    }
    Ok(sources)
}

/// The settings with the methods of the command line.
pub(super) fn with_methods(mut own: VmSettings, args: &Args) -> VmSettings {
    own.cpu.method = args.cpu_method.unwrap_or(own.cpu.method);
    if let Some(method) = args.memory_method {
        own.memory.method = method;
        own.memory.unplug = true;
    }
    own
}

/// The settings of a VM without a section in the configuration.
pub(super) fn default(settings: &Settings) -> VmSettings {
    let own = settings.profiles.get(DEFAULT_PROFILE);
    own.cloned().unwrap_or_default()
}

fn named_twice<T: Ord>(names: &[T]) -> Option<&T> {
    let mut seen = BTreeSet::new();
    names.iter().find(|name| !seen.insert(*name))
}

/// The largest trace in bytes: three months with a line for each second.
const TRACE_MAX: u64 = 256 << 20;

fn from_file(file: &Path) -> Result<Trace, String> {
    let fault = |why: &dyn std::fmt::Display| format!("{}: {why}", printable_name(file));
    let mut bytes = Vec::new();
    let read = File::open(file).and_then(|file| file.take(TRACE_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|e| fault(&e))? as u64 > TRACE_MAX {
        let most = Mib::from_bytes(TRACE_MAX);
        return Err(fault(&format!("larger than {most}; split the trace")));
    }
    let text =
        String::from_utf8(bytes).map_err(|_| fault(&"not UTF-8 text; is the file a trace?"))?;
    let name = file.file_stem().unwrap_or_default().to_string_lossy();
    Trace::parse(&name, &text).map_err(|e| fault(&e))
}

/// The settings for the trace `name` with the profile `asked` or else the VM's own profile; and a note if they are the
/// settings of a VM.
fn sized_by<'a>(
    name: &str,
    asked: Option<&str>,
    settings: &'a Settings,
) -> Result<(&'a VmSettings, Option<String>), String> {
    let vm = vm_called(name, settings);
    let own = vm.and_then(|(_, entry)| entry.profile.as_deref());
    let profile = asked.or(own).unwrap_or(DEFAULT_PROFILE);
    let missing = || no_profile(profile, settings);
    let Some((id, entry)) = vm else {
        let own = settings.profiles.get(profile).ok_or_else(missing)?;
        return Ok((own, None));
    };
    match entry.by_profile.get(profile) {
        Some(Ok(own)) => Ok((
            own,
            Some(format!(
                "{}: uses the settings of VM {id} with the profile {profile}, up to the ceilings of the trace.",
                sanitize(name, 80)
            )),
        )),
        Some(Err(why)) => Err(format!("VM {id}: {why}")),
        None => Err(missing()),
    }
}

/// The VM whose number is at the beginning of `name`, if the configuration has a section for that VM.
fn vm_called<'a>(name: &str, settings: &'a Settings) -> Option<(VmId, &'a VmEntry)> {
    let end = name.find(|c: char| !c.is_ascii_digit());
    let id: VmId = name[..end.unwrap_or(name.len())].parse().ok()?;
    Some((id, settings.vms.get(&id)?))
}

fn no_profile(name: &str, settings: &Settings) -> String {
    let names: Vec<&str> = settings.profiles.keys().map(String::as_str).collect();
    let names = names.join(", ");
    format!("there is no profile {name:?}; the configuration has: {names}")
}
