//! Hooks: signed requests of programs that cannot log in. Each hook gives one fixed hint.

use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;

use crate::{Amount, VmId};

/// The hint that a signed request gives. The sender chooses only the time.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Hook {
    /// The file with the secret that signs the requests.
    pub secret_file: PathBuf,
    pub vm: VmId,
    /// The least sizes, one for each resource.
    pub at_least: Vec<Amount>,
    pub lasts: Duration,
}
