//! Compares the size of every guest with its need, whether the guest is managed or not.
//!
//! The sources are a present reading, the records of Proxmox VE, and the samples and pressure events that [`Sampler`] adds to the
//! history. This crate changes no guest and writes nothing to /etc/pve.

mod assess;
mod csv;
mod guest_agents;
mod judge;
mod local;
mod node;
mod page;
mod past;
mod preview;
mod resize;
mod sampler;
mod sizes;
mod verdicts;
pub mod words;

pub use csv::csv;
pub use guest_agents::reads_guest_agent;
pub use local::{one_guest, this_node};
pub use page::page;
pub use preview::preview_rightsize;
pub use sampler::Sampler;
pub use sizes::{read_datacenter, tagged_sizes};

#[cfg(test)]
mod tests;
