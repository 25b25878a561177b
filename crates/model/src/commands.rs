//! What a person can order, and the answers.

pub(crate) mod command;
pub(crate) mod correction;
pub mod order;
pub(crate) mod preparation;
pub(crate) mod release_warning;
pub(crate) mod remedy;
pub(crate) mod resizing;
pub(crate) mod scaling_range;
