//! Units, identifiers, times and stored forms.

pub(crate) mod amount;
pub(crate) mod format;
pub(crate) mod guest_kind;
pub(crate) mod identity;
pub(crate) mod ids;
pub(crate) mod moment;
pub(crate) mod mutex;
pub(crate) mod numbers;
pub(crate) mod quantity;
pub(crate) mod reading;
pub mod schema;
pub mod seconds;
pub(crate) mod size;
