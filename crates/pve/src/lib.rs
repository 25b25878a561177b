//! Access to Proxmox VE: `qm` and `pvesh`, the format of configuration files, QMP, control groups, /etc/pve.
//!
//! This crate knows the behaviour of Proxmox VE. It does not decide.

pub mod advice;
pub mod capability;
mod certificate;
pub mod cgroup;
pub mod command;
pub mod config_file;
pub mod container;
mod container_capability;
mod datacenter;
pub mod dialog;
pub mod error;
pub mod guest_agent;
pub mod health;
pub mod ladder;
pub mod launch;
mod node_name;
pub mod nodes;
mod notes;
pub mod pmxcfs;
mod pressure_alarm;
pub mod probe;
pub mod process;
pub mod pvesh;
pub mod qm;
pub mod qmp;
pub mod rrd;
pub mod ssh;
pub mod start_rules;
mod trusted;
pub mod vmlist;

pub use advice::{Advice, Levers, StartNodes, advise};
pub use capability::{Running, TargetSize, capabilities};
pub use certificate::{certificates_of, page_certificate};
pub use cgroup::Cgroup;
pub use config_file::{AddressBits, ContainerOptions, Hotplug, Hugepages, VmConfig};
pub use container::ContainerCgroup;
pub use container_capability::container_capabilities;
pub use datacenter::Datacenter;
pub use error::{Cause, CommandError};
pub use ladder::{Ladder, SMALLEST_MODULE};
pub use launch::Launch;
pub use node_name::{NodeNameError, node_name};
pub use notes::read_notes;
pub use pmxcfs::PmxcfsError;
pub use pressure_alarm::PressureAlarm;
pub use process::{QemuProcess, VcpuThread};
pub use pvesh::{GuestResources, Pvesh};
pub use qm::{CommandLimits, Qm, QmOutput, set_command};
pub use qmp::QmpError;
pub use rrd::{RrdPoint, Timeframe};
pub use start_rules::StartNode;
pub use trusted::trusted_command;
pub use vm_autoscale_host::ReadError;
pub use vmlist::{Members, VmList};
