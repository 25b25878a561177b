//! Is the simulated node true to Proxmox VE? Against recordings of a real one, and rules read from its source.

mod node;
mod recordings;
use vm_autoscale_support as support;
mod tools;
