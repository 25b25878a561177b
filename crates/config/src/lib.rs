//! The configuration file `/etc/vm-autoscale/config.yaml`: schema, units, checks, and the effective settings of a VM.
//! The settings of the cluster have the same format; the node's file overrides them key by key (`merge`).
//!
//! The steps: `parse` makes a tree of the YAML text with the place of each value, `file` reads the tree with `section`,
//! `resolve` adds defaults and the origin of each value, `check` finds conflicts. All faults are reported at once.

mod check;
mod fault;
mod file;
mod form;
mod hooks;
mod keys;
mod ledger;
mod load;
mod merge;
mod old_tool;
mod parse;
mod policy;
mod provenance;
mod report;
mod resolve;
mod section;
mod units;
mod windows;

pub use fault::{ConfigLayer, Fault, FaultKind, Invalid, LoadError, Place, SHOWN, Source};
pub use file::{MOST_VMS, known_keys};
pub use form::{Form, KeySpec, ValueForm};
pub use keys::{CORES, MEMORY};
pub use load::{NotifySection, ValidConfig, contents, load, read, read_over};
pub use old_tool::OldTool;
pub use provenance::{Effective, EffectiveVm, EffectiveWindow, NoProfile, Origin, Provenance};
pub use resolve::DEFAULT_PROFILE;
pub use section::{Section, Spanned, SpannedList, ValueOrSection};
pub use units::{Choice, Scalar, Tag, WrittenLimit};

/// The YAML reader, for the importer of the predecessor's file.
pub mod tree {
    pub use super::load::{SIZE_MAX, Text, not_utf8};
    pub use super::parse::{Entry, Node, Value, tree as read};
    pub use super::report::{Diagnostics, ReadResult};
}
pub use windows::overrides_text;
