//! Answers "can I lose a node?".
//!
//! `files` reads the rules of Proxmox VE, and `facts` joins them with the offers of all agents. `answer` is a pure function of these facts.
//! [`local`] measures what this node adds to its offer, and [`warnings`] says when an answer becomes a problem.

mod answer;
mod facts;
mod files;
pub mod local;
mod text;
pub mod warnings;

pub use answer::failover;
pub use facts::{Cluster, answer};
pub use files::counted_by_manager;
pub use text::{reason, restricted, with_texts};
