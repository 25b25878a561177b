//! The responses of the API: the data of each command, and problems.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::access::{AccessError, MINUTE};
use vm_autoscale_history::HistoryError;
use vm_autoscale_model::{
    AdminLimits, Allow, ChangeResult, GuestKind, GuestReach, Hint, Mib, Moment, NodeName, Pause,
    Prepared, Released, SizesSet, UserLimits, VmId,
};

/// The result of a command. The API sends it with status 200, and [`CommandResult::Waiting`] with 202.
#[derive(Debug, Clone, PartialEq, Serialize, schemars::JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "Answer")]
pub enum CommandResult {
    /// The agent is paused and changes no VM.
    Paused(Paused),
    Resumed(Resumed),
    /// The configuration was read again.
    Reloaded(Reloaded),
    /// The changes were made; each has its outcome.
    Applied(Vec<ChangeResult>),
    Managed(Box<Managed>),
    /// The settings of `prepare` were applied, or only shown.
    Prepared(Box<Prepared>),
    /// The configured size was changed, or the change is only shown.
    SizesSet(SizesSet),
    /// The VM is no longer managed.
    Released(Released),
    ReleaseCancelled(Cancelled),
    /// The request to release a VM is stored for the agent of its node.
    ReleaseRequested(ReleaseRequested),
    /// The agent reclaims memory for a guest that is about to start.
    MemoryHeld(MemoryHeld),
    /// Hints were added or withdrawn.
    Hinted(Hinted),
    /// The limits of users were set or removed.
    Limited(Box<LimitsSet>),
    /// The command is not finished.
    Waiting(Waiting),
}

/// The memory that the agent frees and holds for a start. `host.room` of the node's state says when it is free.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct MemoryHeld {
    /// The guest that is to start, if one was named.
    pub vmid: Option<VmId>,
    pub memory: Mib,
    /// The time at which the agent stops holding the memory, unless the guest starts before.
    pub until: Moment,
}

/// The hints that are valid for a VM after the command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Hinted {
    pub vmid: VmId,
    /// All valid hints.
    pub hints: Vec<Hint>,
    /// The reason for each size of the request that the VM cannot get, and that is not stored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<String>,
}

/// The limits that users set for a VM, and the ranges in which they can.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct LimitsSet {
    pub vmid: VmId,
    /// The limits that are valid.
    pub limits: UserLimits,
    /// The ranges that the profile of the VM allows.
    pub allow: Allow,
}

/// The pause that is active after the command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Paused {
    pub pause: Pause,
    /// The error of the node's disk, if the pause is only in memory and ends with a reboot of the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_reboot: Option<String>,
}

/// The end of a pause.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Resumed {
    pub was_paused: bool,
    /// The pause that is still active: that of the cluster if the node was resumed, or that of the node if the
    /// cluster was resumed.
    pub still: Option<Pause>,
}

/// The present configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Reloaded {
    /// The files of the configuration.
    pub origin: String,
}

/// A VM that opted in.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Managed {
    pub vmid: VmId,
    #[serde(default)]
    pub kind: GuestKind,
    pub profile: String,
    /// The command line that opted the VM in; `None` if it was already managed with this profile.
    pub command: Option<String>,
    /// How far the guest can grow towards its maximums.
    #[serde(default)]
    pub reach: GuestReach,
    /// The result of `prepare`, if the command has asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preparation: Option<Prepared>,
    /// The limits from `manage` that the guest had before, if the command has limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_limits: Option<AdminLimits>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, schemars::JsonSchema)]
pub struct Cancelled {
    pub vmid: VmId,
}

/// A stored request to release a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct ReleaseRequested {
    pub vmid: VmId,
    /// The node that has the VM now.
    pub node: NodeName,
}

/// A command that has not ended. The agent continues it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Waiting {
    /// The number of the command in the history.
    pub id: u64,
    /// The reason why the command has not ended.
    pub why: String,
    /// The time of the next attempt, if it is known.
    pub next_try: Option<Moment>,
    /// The MiB that the node lacks, if a release waits for memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lacks: Option<Mib>,
    /// The MiB above its configured size that the guest still uses, if a release waits for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub growth: Option<Mib>,
}

/// The stable name of a kind of problem, with its HTTP status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ProblemCode {
    /// 400: the request cannot be understood.
    BadRequest,
    /// 401: the caller's credential or the signature for a hook is missing or not accepted.
    Login,
    /// 403: the caller lacks a permission.
    Forbidden,
    /// 404: there is no such route or VM.
    NotFound,
    /// 405: the route supports only other methods.
    MethodNotAllowed,
    /// 408: the request did not arrive in time.
    Timeout,
    /// 409: the request contradicts the present state.
    Conflict,
    /// 409: the recommendation or the configuration has changed. `data` has the new one.
    Changed,
    /// 413: the body is too large.
    TooLarge,
    /// 429: too many refused logins, commands or event streams.
    TooMany,
    /// 500: the command failed.
    Failed,
    /// 503: the agent cannot process the request now.
    Unavailable,
}

impl ProblemCode {
    pub fn status(self) -> u16 {
        match self {
            Self::BadRequest => 400,
            Self::Login => 401,
            Self::Forbidden => 403,
            Self::NotFound => 404,
            Self::MethodNotAllowed => 405,
            Self::Timeout => 408,
            Self::Conflict | Self::Changed => 409,
            Self::TooLarge => 413,
            Self::TooMany => 429,
            Self::Failed => 500,
            Self::Unavailable => 503,
        }
    }
}

/// The reason why a request was not processed.
#[derive(
    Debug, Clone, PartialEq, Serialize, Deserialize, thiserror::Error, schemars::JsonSchema,
)]
#[error("{message}")]
pub struct ApiProblem {
    /// A sentence for the user.
    pub message: String,
    /// The kind of problem.
    pub code: ProblemCode,
    /// The problem with each invalid field of the request.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub errors: BTreeMap<String, String>,
    /// Further data, such as the present recommendation or the faults of a configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<serde_json::Value>,
    /// The seconds after which the request can succeed, as in the header `Retry-After`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after: Option<u64>,
}

impl From<AccessError> for ApiProblem {
    fn from(denied: AccessError) -> Self {
        let code = match denied {
            AccessError::Malformed(_) => ProblemCode::BadRequest,
            AccessError::Login => ProblemCode::Login,
            AccessError::Missing { .. } | AccessError::OnlyRoot => ProblemCode::Forbidden,
            AccessError::Unseen(_) => ProblemCode::NotFound,
            AccessError::TooMany => return Self::too_many(denied.to_string(), MINUTE),
            AccessError::Busy | AccessError::Silent(_) => ProblemCode::Unavailable,
        };
        Self::new(code, denied.to_string())
    }
}

impl From<HistoryError> for ApiProblem {
    fn from(error: HistoryError) -> Self {
        let code = match &error {
            HistoryError::NoSamples(_) => ProblemCode::NotFound,
            HistoryError::Query(_) => ProblemCode::BadRequest,
            _ => ProblemCode::Unavailable,
        };
        Self::new(code, error.to_string())
    }
}

impl ApiProblem {
    pub fn new(code: ProblemCode, message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            code,
            errors: BTreeMap::new(),
            data: None,
            retry_after: None,
        }
    }

    /// The problem that the caller has reached a limit, which lasts for `wait`.
    pub(super) fn too_many(message: String, wait: Duration) -> Self {
        Self {
            retry_after: Some(wait.as_secs() + u64::from(wait.subsec_nanos() > 0)),
            ..Self::new(ProblemCode::TooMany, message)
        }
    }

    /// For a report that fails only if this node lacks the guest or the profile that the request names.
    pub(super) fn failed_as_not_found(mut self) -> Self {
        if self.code == ProblemCode::Failed {
            self.code = ProblemCode::NotFound;
        }
        self
    }

    /// The problem that the agent has no state yet, because it has just started.
    pub fn no_state_yet() -> Self {
        let why = "the agent has just started and has not decided yet";
        Self::new(ProblemCode::Unavailable, why)
    }

    pub fn field(name: &str, why: String) -> Self {
        Self {
            errors: BTreeMap::from([(name.to_owned(), why.clone())]),
            ..Self::new(ProblemCode::BadRequest, format!("field {name:?}: {why}"))
        }
    }
}
