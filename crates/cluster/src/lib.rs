//! Coordination of the agents of a cluster: the owner of each VM, and the shared data under /etc/pve/vm-autoscale/.
//!
//! The agents write only on events: a takeover, a change that took effect, a release, and one report per node every two
//! minutes.
//! This crate does not decide sizes.

mod aftermath;
mod authorization;
mod baseline;
mod copies;
mod daily;
mod edits;
mod facts;
mod files;
mod ha;
mod janitor;
mod lock;
mod member;
mod migration;
mod mounted;
mod notes;
mod overview;
mod owned_config;
pub mod pause;
mod preparation_records;
mod read_only;
mod release_requests;
mod released;
mod report;
pub mod restore;
mod round;
mod selections;
mod settings;
mod unacquired;
mod user_settings;
pub mod weekly;

pub use aftermath::{Aftermath, GuestState};
pub use authorization::{
    Authorization, Denied, IntentResult, adopt_requested_values, authorize, authorize_in_pause,
    config_digest, read_config_text, record_intent, write_size,
};
pub use baseline::Baseline;
pub use copies::{CloneOrigin, Sources};
pub use edits::Edit;
pub use facts::{FactsError, LastChange, VmFacts};
pub use files::{CONFIG, FilesError, SharedFiles, config_path, facts_path, report_path};
pub use ha::HaStatus;
pub use lock::Lock;
pub use member::Member;
pub use migration::migrate_guests;
pub use mounted::Mounted;
pub use notes::{
    Occasion, Rewrite, UnknownLine, is_only_record, restore_command_from_notes, unknown_line,
};
pub use overview::{NodeOverview, Overview, VmOverview};
pub use owned_config::OwnedConfig;
pub use preparation_records::damaged_records;
pub use read_only::{DryRunChanges, ReadOnly};
pub use release_requests::{
    ReleaseRequest, end_release, is_outdated, note_managed, request_release, requested_releases,
};
pub use released::{mark_released, released_path};
pub use report::{AgentReport, GuestSpent, Load, LoadSum, ReportedProblem, digest};
pub use round::{AppliedChange, Arrival, Round, View};
pub use selections::SelectionDifferences;
pub use settings::{
    ActiveSettings, SharedSettings, active_settings, active_settings_with, own_file_modified,
    read_active_settings, read_settings, text_digest,
};
pub use user_settings::{change_user_settings, read_user_settings, release_user_settings};
