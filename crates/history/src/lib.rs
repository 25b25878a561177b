//! The history and the ledger in two SQLite databases: the need and the allocation of each VM by minute, and its
//! resource use.
//!
//! The daemon hands the readings of each tick to the [`Recorder`]. One thread writes them, so the tick does not wait
//! for the disk. Readers (the API, the commands, `sqlite3`) open their own connections.

mod ledger;
mod meter;
mod needs;
mod node_memory;
mod pressure_events;
mod reader;
mod recorder;
mod rollup;
mod segments;
mod series;
mod store;
mod trends;
mod usage;

pub use ledger::csv::csv_table;
pub use ledger::past::{PastGuest, write_past_ledger};
pub use ledger::{BilledGuest, Customer, CustomerKey, LateStart, Ledger, Line, Money, Total};
pub use needs::{DailyPeak, NeedSpan};
pub use node_memory::MemoryHour;
pub use reader::{HistoryError, Reader};
pub use recorder::{LastRead, Recorder, Sample, write_past};
pub use segments::LocalBudgetUse;
pub use series::{Columns, Series};
pub use store::Guest;
pub use trends::{FixedSize, Month, ResourceMonth, Trend, TrendSamples, Trends};

/// The name of the database of samples in the agent's data directory.
pub const FILE: &str = "history.db";
/// The name of the database of the ledger, in the same directory.
pub const LEDGER_FILE: &str = "ledger.db";
