//! The policy `command`: the questions to the admin's program, and its answers.

use std::sync::Arc;

use serde::{Serialize, Serializer};

use crate::{Amount, Moment, Resource, VmId, VmName, sanitize};

/// The program's path and its arguments.
pub type Argv = Arc<[String]>;

/// The program with its arguments, for messages.
pub fn command_line(program: &Argv) -> String {
    sanitize(&program.join(" "), 200)
}

/// The question how much of one resource a VM should have. The program reads its JSON form, with amounts as numbers in
/// cores or mebibytes.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ProgramQuestion {
    #[serde(skip)]
    pub program: Argv,
    pub vm: VmId,
    pub name: VmName,
    pub resource: Resource,
    /// The time of the decision.
    pub time: Moment,
    /// The present size.
    #[serde(serialize_with = "serialize_number")]
    pub allocation: Amount,
    #[serde(serialize_with = "serialize_number")]
    pub min: Amount,
    #[serde(serialize_with = "serialize_number")]
    pub max: Amount,
    /// The smallest step of the method.
    #[serde(serialize_with = "serialize_number")]
    pub step: Amount,
    /// The usage since the previous decision, oldest first: for CPU the mean of each second, for memory the present
    /// need.
    #[serde(serialize_with = "all_bare")]
    pub used: Vec<Amount>,
    /// The mean number of vCPUs that waited for the node or for the CPU limit; `None` if unknown, and for memory.
    #[serde(serialize_with = "optional_number")]
    pub waiting: Option<Amount>,
    /// Whether the VM needs more: its CPU limit throttles it, or the guest reports a shortage of memory.
    pub short: bool,
}

/// The last answer about a resource of a VM.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub enum ProgramAnswer {
    /// The size that the program wants.
    Wants {
        amount: Amount,
        /// The time of the question.
        asked: Moment,
    },
    /// The program answered with the allocation of the question: the VM keeps the size that it has now.
    Keeps {
        /// The time of the question.
        asked: Moment,
    },
    /// There is no answer.
    Failed {
        /// The problem. The text continues a sentence that begins with the name of the program.
        why: String,
        /// The time of the first question without an answer.
        since: Moment,
    },
}

impl ProgramAnswer {
    /// As [`Self::after_answer`], for `question`. Proxmox VE can move a balloon before the agent uses the answer, so an
    /// answer that repeats the allocation names no size.
    pub fn after_question(
        before: Option<&Self>,
        question: &ProgramQuestion,
        wants: Result<Amount, String>,
    ) -> Self {
        let asked = question.time;
        match wants {
            Ok(amount) if amount == question.allocation => Self::Keeps { asked },
            wants => Self::after_answer(before, wants, asked),
        }
    }

    /// The new state after a question that was sent at `asked`: the size that the program wants, or the reason for the
    /// missing answer. `before` is the previous state.
    pub fn after_answer(
        before: Option<&Self>,
        wants: Result<Amount, String>,
        asked: Moment,
    ) -> Self {
        match (wants, before) {
            (Ok(amount), _) => Self::Wants { amount, asked },
            (Err(why), Some(Self::Failed { since, .. })) => Self::Failed { why, since: *since },
            (Err(why), _) => Self::Failed { why, since: asked },
        }
    }
}

fn serialize_number<S: Serializer>(amount: &Amount, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(amount.value())
}

fn all_bare<S: Serializer>(amounts: &[Amount], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(amounts.iter().map(|amount| amount.value()))
}

fn optional_number<S: Serializer>(
    amount: &Option<Amount>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    amount.map(Amount::value).serialize(serializer)
}
