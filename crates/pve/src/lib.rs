//! Access to Proxmox VE: `qm` and `pvesh`, QMP, control groups, /etc/pve.
//!
//! This crate knows the behaviour of Proxmox VE. It does not decide.

pub mod capability;
mod certificate;
pub mod cgroup;
pub mod command;
pub mod container;
mod datacenter;
pub mod dialog;
pub mod error;
pub mod guest_agent;
mod halt_polling;
pub mod hardware;
pub mod health;
mod lock_watch;
mod node_name;
pub mod nodes;
pub mod online_vcpus;
pub mod oom_score;
pub mod packages;
pub mod pmxcfs;
mod pressure_alarm;
pub mod probe;
pub mod process;
pub mod pvesh;
pub mod qm;
pub mod qmp;
pub mod rrd;
pub mod sections;
pub mod ssh;
pub mod state_volume;
mod trusted;
pub mod vmlist;

pub use capability::{Running, capabilities};
pub use certificate::{certificates_of, page_certificate};
pub use cgroup::Cgroup;
pub use container::ContainerCgroup;
pub use datacenter::Datacenter;
pub use error::{Cause, CommandError};
pub use halt_polling::HaltPolling;
pub use lock_watch::LockWatch;
pub use node_name::{NodeNameError, node_name};
pub use pmxcfs::PmxcfsError;
pub use pressure_alarm::PressureAlarm;
pub use process::{QemuProcess, VcpuThread};
pub use pvesh::{GuestResources, Pvesh};
pub use qm::{CommandLimits, Qm, QmOutput};
pub use qmp::QmpError;
pub use rrd::{RrdPoint, Timeframe};
pub use trusted::trusted_command;
pub use vm_autoscale_host::ReadError;
pub use vmlist::{Members, VmList};
