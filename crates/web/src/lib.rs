//! The web page and the agent's API on the network: TLS, the files of the page, rate limits, and the forwarding of
//! requests to the agent.
//!
//! This part runs as a separate process and user without any permission. The agent checks each request by its ticket or
//! API token of Proxmox VE. The process reads no file; the agent sends it the node's certificate.

#![cfg(feature = "tls")]

mod base_path;
mod certificate;
mod page;
mod pass;
mod server;
mod visitors;

pub use base_path::{BasePath, BasePathError};
pub use server::{Options, WebError, serve};
