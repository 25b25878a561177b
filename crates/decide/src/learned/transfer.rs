//! The form in which the state of a VM moves from node to node. It is small, bounded and versioned: agents of different
//! versions lose only the state of the policies.

use serde_json::{Map, Number, Value};

use super::VmLearned;
use vm_autoscale_model::LearnedState;

/// The version of the policies' state. The agent drops the policies' state of another version and keeps the rest.
const LEARNED_VERSION: u64 = 1;
/// The key of the version.
const VERSION: &str = "learned_version";
/// The largest size as JSON in bytes: each write goes to the memory and the disk of every node of the cluster.
pub const LEARNED_MAX: usize = 16 * 1024;
/// The number of significant digits of amounts. More digits change no decision.
const DIGITS: i32 = 6;
/// The keys of the policies' state in each resource.
const POLICIES: [&str; 3] = ["policy", "parked", "kills"];

impl VmLearned {
    /// The state that moves with the VM: at most [`LEARNED_MAX`] bytes. If it is larger, the state of the policies is
    /// left out.
    pub fn packed(&self) -> Option<LearnedState> {
        let mut value = serde_json::to_value(self).ok()?;
        value.as_object_mut()?.insert(VERSION.to_owned(), LEARNED_VERSION.into());
        round(&mut value);
        if value.to_string().len() > LEARNED_MAX {
            forget_policies(&mut value);
        }
        (value.to_string().len() <= LEARNED_MAX).then(|| value.into())
    }

    /// Reads the output of [`VmLearned::packed`] of any version. `None` if even the state without the policies is not
    /// readable.
    pub fn unpacked(state: LearnedState) -> Option<Self> {
        let mut value = Value::from(state);
        if value.get(VERSION).and_then(Value::as_u64) != Some(LEARNED_VERSION) {
            forget_policies(&mut value);
        }
        Self::from_json(value.clone()).or_else(|| {
            forget_policies(&mut value);
            Self::from_json(value)
        })
    }

    fn from_json(value: Value) -> Option<Self> {
        serde_json::from_value(value).ok()
    }
}

fn forget_policies(memory: &mut Value) {
    let resources = memory.as_object_mut().into_iter().flat_map(Map::values_mut);
    for resource in resources.filter_map(Value::as_object_mut) {
        for policy in POLICIES {
            if let Some(learned) = resource.get_mut(policy) {
                *learned = Value::Null;
            }
        }
    }
}

/// Rounds every number that is not an integer.
fn round(value: &mut Value) {
    match value {
        Value::Number(number) => {
            if number.is_f64()
                && let Some(rounded) = number.as_f64().map(rounded)
                && let Some(new) = Number::from_f64(rounded)
            {
                *number = new;
            }
        }
        Value::Array(items) => items.iter_mut().for_each(round),
        Value::Object(map) => map.values_mut().for_each(round),
        Value::Null | Value::Bool(_) | Value::String(_) => {}
    }
}

fn rounded(value: f64) -> f64 {
    if value == 0.0 || !value.is_finite() {
        return value;
    }
    let above = value.abs().log10().floor() as i32 + 1;
    // A power of ten above one keeps 0.1 exact.
    match DIGITS - above {
        down @ 0.. => {
            let power = 10f64.powi(down.min(300));
            (value * power).round() / power
        }
        up => {
            let power = 10f64.powi((-up).min(300));
            (value / power).round() * power
        }
    }
}
