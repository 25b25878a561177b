//! What the agent records and reports about itself.

pub(crate) mod cluster_warning;
pub(crate) mod event;
pub(crate) mod figures;
pub(crate) mod finding;
pub(crate) mod problem;
pub(crate) mod topic;
