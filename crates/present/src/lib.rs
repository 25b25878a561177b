//! The messages of the journal, the commands and the weekly mail. They quote the errors of other crates.

mod advice;
pub mod change;
pub mod detail;
pub mod event;
mod growth;
mod guests;
mod next_change;
mod problem;
pub mod reason;
mod rule;
mod selection;
mod shortage;
pub mod weekly;

pub use advice::advice;
pub use growth::way_to_grow;
pub use guests::*;
pub use next_change::*;
pub use problem::*;
pub use rule::*;
pub use selection::*;
pub use shortage::*;
