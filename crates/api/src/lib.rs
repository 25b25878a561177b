//! The agent's API: HTTP/1.1 on a unix socket. Reads the state, and turns requests into commands for the daemon.
//!
//! This crate knows routes, JSON and limits. It changes no VM and no configuration itself: the daemon runs the commands
//! and responds with the values that were read back. Root on the socket has all permissions; a hook needs its
//! signature; Proxmox VE decides about all other callers (`access`). This crate has no TLS and no network access.

pub mod access;
mod alerts;
mod answer;
mod caller;
mod client;
mod command;
mod fields;
mod hooks;
mod openapi;
mod past;
mod peers;
mod repeats;
mod respond;
mod router;
mod routes;
mod server;
mod stream;
mod tenants;
mod visible;

pub use answer::{
    Answer, ApiProblem, Hinted, LimitsSet, Managed, Paused, Prepared, ProblemCode,
    ReleaseRequested, Released, Reloaded, Resumed, Waiting,
};
pub use caller::{CallerRights, Session};
pub use client::{Client, ClientError, Reply};
pub use fields::MOST_EVENTS;
pub use openapi::description;
pub use past::FromAllNodes;
pub use peers::{Missing, PeerRequest, Peers, Pending};
pub use routes::routes;
pub use server::{ReportFuture, Request, Server, Sources, StateFeed};
pub use server::{WEB_USER, listen};
