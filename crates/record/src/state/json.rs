//! The form of a [`ResourceState`] in the state file.

use serde::{Deserialize, Serialize};

use super::ResourceState;
use vm_autoscale_model::{
    Amount, ChangeResult, KnownPeak, Method, Moment, Outlook, Reading, Reason, Resource, SizeBound,
    SmallCache,
};
use vm_autoscale_present::reason;
use vm_autoscale_present::reason::Tone;

/// The fields of a [`ResourceState`] in the state file.
#[derive(Serialize, Deserialize, schemars::JsonSchema)]
pub(super) struct ResourceJson {
    #[schemars(extend("enum" = ["cores", "MiB"]))]
    unit: String,
    need: Option<f64>,
    allocation: Option<f64>,
    method: Option<Method>,
    min: Option<f64>,
    max: Option<f64>,
    wanted: Option<f64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    bounds: Vec<SizeBound>,
    target: Option<f64>,
    recommended: Option<f64>,
    why: String,
    reason: Reason,
    #[serde(skip_deserializing)]
    tone: Option<Tone>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    acts_when: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    outlook: Option<Outlook>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    peaks: Vec<KnownPeak>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    small_cache: Option<SmallCache>,
    outcome: Option<String>,
    outcome_at: Option<Moment>,
    last: Option<ChangeResult>,
    readings: Readings,
}

/// The sources and ages of the numbers, or the reasons why they are unknown.
#[derive(Serialize, Deserialize, schemars::JsonSchema)]
struct Readings {
    need: Reading<Amount>,
    allocation: Reading<Amount>,
}

impl ResourceJson {
    fn resource(&self) -> Resource {
        if self.unit == Resource::Memory.unit() { Resource::Memory } else { Resource::Cpu }
    }
}

impl From<ResourceState> for ResourceJson {
    fn from(state: ResourceState) -> Self {
        let tone = if state.reason.lacks_only_margin(state.need.get()) {
            Tone::Calm
        } else {
            reason::tone(&state.reason)
        };
        Self {
            unit: state.resource.unit().to_owned(),
            need: state.need.get().map(Amount::value),
            allocation: state.allocation.get().map(Amount::value),
            method: state.method,
            min: state.min.map(Amount::value),
            max: state.max.map(Amount::value),
            wanted: state.wanted.map(Amount::value),
            bounds: state.bounds,
            target: state.target.map(Amount::value),
            recommended: state.recommended.map(Amount::value),
            why: state.why,
            tone: Some(tone),
            reason: state.reason,
            acts_when: state.acts_when,
            outlook: state.outlook,
            peaks: state.peaks,
            small_cache: state.small_cache,
            outcome: state.last.as_ref().map(|done| done.outcome.word().to_owned()),
            outcome_at: state.last.as_ref().map(|done| done.at),
            last: state.last,
            readings: Readings { need: state.need, allocation: state.allocation },
        }
    }
}

impl From<ResourceJson> for ResourceState {
    fn from(json: ResourceJson) -> Self {
        let resource = json.resource();
        Self {
            resource,
            need: json.readings.need,
            allocation: json.readings.allocation,
            method: json.method,
            min: json.min.map(|value| resource.amount(value)),
            max: json.max.map(|value| resource.amount(value)),
            wanted: json.wanted.map(|value| resource.amount(value)),
            bounds: json.bounds,
            target: json.target.map(|value| resource.amount(value)),
            recommended: json.recommended.map(|value| resource.amount(value)),
            why: json.why,
            reason: json.reason,
            acts_when: json.acts_when,
            outlook: json.outlook,
            peaks: json.peaks,
            small_cache: json.small_cache,
            last: json.last,
        }
    }
}
