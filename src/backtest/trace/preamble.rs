//! Parses the first line of a trace: the step, and the maximum sizes of the VM.

use std::time::Duration;

use crate::config::{CORES, MEMORY};
use crate::model::{Cores, Mib};

use super::{LATEST_S, TraceError};

/// The values of the first line.
pub(super) struct Preamble {
    pub(super) step: Duration,
    pub(super) max_cores: Cores,
    pub(super) max_memory: Option<Mib>,
}

impl Preamble {
    pub(super) fn parse(line: &str) -> Result<Self, TraceError> {
        let words = line
            .strip_prefix('#')
            .ok_or_else(|| preamble_error(format!("got {line:?}")))?;
        let missing = |key: &str| preamble_error(format!("{key} is missing"));
        let most = |most: f64, hint| UpperBound {
            value: most,
            why: ", as no VM has more",
            hint,
        };
        let step = UpperBound {
            value: LATEST_S,
            why: "",
            hint: "",
        };
        let step = number(words, "step_s", step)?.ok_or_else(|| missing("step_s"))?;
        let cores = number(words, "max_cores", most(CORES.end().as_f64(), ""))?;
        let cores = cores.ok_or_else(|| missing("max_cores"))?;
        let memory = most(MEMORY.end().as_f64(), "; is it in MiB?");
        let memory = number(words, "max_memory_mib", memory)?;
        if step < 0.001 {
            return Err(preamble_error(format!(
                "step_s must be 0.001 or more, got {step}"
            )));
        }
        Ok(Self {
            step: Duration::from_millis((step * 1000.0).round() as u64),
            max_cores: Cores::from_f64(cores),
            max_memory: memory.map(Mib::from_f64),
        })
    }
}

fn preamble_error(why: String) -> TraceError {
    TraceError::Preamble(why)
}

/// The maximum of a number, with texts for the message.
struct UpperBound {
    value: f64,
    why: &'static str,
    hint: &'static str,
}

/// The number after `key=` in `words`.
fn number(words: &str, key: &str, most: UpperBound) -> Result<Option<f64>, TraceError> {
    let text = words
        .split_whitespace()
        .find_map(|word| word.strip_prefix(key)?.strip_prefix('='));
    let Some(text) = text else {
        return Ok(None);
    };
    match text.parse::<f64>() {
        Ok(number) if number > 0.0 && number <= most.value => Ok(Some(number)),
        Ok(number) if number > most.value => {
            let UpperBound { value, why, hint } = most;
            Err(preamble_error(format!(
                "{key} must be {value} or less{why}, got {text:?}{hint}"
            )))
        }
        _ => Err(preamble_error(format!(
            "{key} must be a number above 0, got {text:?}"
        ))),
    }
}
