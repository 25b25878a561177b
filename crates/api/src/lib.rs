//! The agent's API: HTTP/1.1 on a unix socket. Reads the state, and turns requests into commands for the daemon.
//!
//! This crate knows routes, JSON and limits. It changes no VM and no configuration itself: the daemon runs the commands
//! and responds with the values that were read back. Root on the socket has all permissions; a hook needs its
//! signature; Proxmox VE decides about all other callers (`access`). This crate has no TLS and no network access.

pub mod access;
mod allowances;
mod answer;
mod call;
mod caller;
mod client;
mod context;
mod fields;
mod openapi;
mod peers;
mod repeats;
mod response;
mod route;
mod router;
mod routes;
mod server;
pub mod text;
mod visible;

pub use answer::{
    ApiProblem, Cancelled, CommandResult, Hinted, LimitsSet, Managed, MemoryHeld, Paused,
    ProblemCode, ReleaseRequested, Reloaded, Resumed, Waiting,
};
pub use caller::CallerRights;
pub use client::{Client, ClientError, Reply};
pub use openapi::{description, description_with};
pub use peers::{FromAllNodes, Missing, PeerRequest, Peers, Pending};
pub use routes::{MOST_EVENTS, ManageBody, Session, routes};
pub use server::{ReportFuture, Request, Server, Sources, StateFeed};
pub use server::{WEB_USER, listen};
pub use vm_autoscale_model::{GuestReach, LeftOut, Prepared, Reach, Released, SizesSet};
