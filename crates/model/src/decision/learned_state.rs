//! The learned state of one guest, in the form in which it moves between nodes.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The learned state of one guest, as stored and sent: any JSON value.
///
/// Only `decide` creates and reads it. All other crates pass it on unread, because another version of the agent may have
/// written it. The agent keeps one for each guest that it has changed, so the type holds text: a tree of values takes
/// more than ten times the memory.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "Value", into = "Value")]
pub struct LearnedState(Arc<str>);

impl From<Value> for LearnedState {
    fn from(value: Value) -> Self {
        Self(value.to_string().into())
    }
}

impl From<LearnedState> for Value {
    /// A state that is nested too deeply for the parser becomes `null`, which `decide` treats as unreadable.
    fn from(state: LearnedState) -> Self {
        serde_json::from_str(&state.0).unwrap_or_default()
    }
}
