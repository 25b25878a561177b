//! A simulated Proxmox VE node under a root directory, for tests and the demo. It is not part of the product.
//!
//! [`node`] is the kernel, QEMU, pmxcfs and pvestatd, and [`tools`] has `qm`, `pct` and `pvesh`. `simulator_program` makes the
//! program `pve-sim` of them.

#[cfg(feature = "tls")]
pub mod certificate;
pub mod cluster_fs;
pub mod commands;
mod faults;
pub mod ha;
pub mod node;
pub mod tools;
mod vmconf;
