//! Converts the files of guests that have an earlier form. Such a file says too little by itself, so it is completed from the guest's
//! configuration. A reader gets the converted data at once, and the agent of the guest's node stores them.

use serde_json::{Value, json};

use crate::authorization::read_config_text;
use crate::baseline::Baseline;
use crate::facts::VmFacts;
use crate::files::{FilesError, SharedFiles, VMS, facts_path, read_list};
use crate::owned_config::OwnedConfig;
use crate::preparation_records::{PREPARED, read_record, record_path, write_record};
use vm_autoscale_model::{DecodeError, Format, NodeName, Stored, VmId};
use vm_autoscale_options::VmConfig;
use vm_autoscale_preparation::{Record, migrate};
use vm_autoscale_pve::VmList;

fn node_of(files: &impl SharedFiles, vm: VmId) -> Result<Option<NodeName>, FilesError> {
    let mut list: VmList = read_list(files, ".vmlist")?;
    Ok(list.guests.remove(&vm).map(|guest| guest.node))
}

fn unreadable(why: impl ToString) -> FilesError {
    FilesError::Failed(why.to_string())
}

fn is_earlier(record: &str) -> bool {
    Format::Preparation.version_of(record) < Format::Preparation.version().into()
}

/// Decodes the record of `vm`, of any format.
pub(crate) fn decode_record(
    files: &impl SharedFiles,
    vm: VmId,
    text: &str,
) -> Result<Result<Record, DecodeError>, FilesError> {
    if is_earlier(text)
        && let Some(node) = node_of(files, vm)?
    {
        let guest = OwnedConfig::read(files, &node, vm).map_err(unreadable)?;
        return Ok(migrate(text, guest.file()).map_err(DecodeError::from));
    }
    Ok(Record::decode(text))
}

/// The shared data of `vm`, if `text` has their first form, which lacks the values that the agent has set. Each value that differs
/// from the baseline then counts as the agent's.
pub(crate) fn first_facts(
    files: &impl SharedFiles,
    vm: VmId,
    text: &str,
) -> Result<Option<VmFacts>, FilesError> {
    let decode = || {
        let mut json: Value = serde_json::from_str(text).ok()?;
        let baseline = json.get_mut("baseline")?.as_object_mut()?;
        let intents = baseline.entry("intents").or_insert(Value::Null);
        if !intents.is_null() {
            return None;
        }
        *intents = json!({});
        serde_json::from_value::<VmFacts>(json).ok()
    };
    let Some(mut facts) = decode() else {
        return Ok(None);
    };
    if let Some(node) = node_of(files, vm)? {
        let config = read_config_text(files, &node, vm).map_err(unreadable)?;
        let present = VmConfig::parse(&config).configured_options();
        facts.baseline = Baseline::from_configured_options(facts.baseline.own, &present);
    }
    Ok(Some(facts))
}

/// Stores the files of the guests of `node` in their present form. A file that cannot be used stays, and `doctor` names it.
pub fn migrate_guests(files: &impl SharedFiles, node: &NodeName) -> Result<(), FilesError> {
    let list: VmList = read_list(files, ".vmlist")?;
    let is_here = |vm: &VmId| list.guests.get(vm).is_some_and(|guest| guest.node == *node);
    for vm in files.guests(VMS)?.into_iter().filter(is_here) {
        let text = files.read(&facts_path(vm))?.unwrap_or_default();
        if let Ok(Some(facts)) = first_facts(files, vm, &text)
            && facts.owner == *node
            && Format::Facts.check(&text).is_ok()
        {
            facts.write(files, vm)?;
        }
    }
    for vm in files.guests(PREPARED)?.into_iter().filter(is_here) {
        let text = files.read(&record_path(vm))?;
        if text.is_some_and(|text| is_earlier(&text))
            && let Ok(record) = read_record(files, vm)
        {
            write_record(files, vm, &record)?;
        }
    }
    Ok(())
}
