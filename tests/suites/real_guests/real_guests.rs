//! Tests with a real QEMU and a real Linux: in software emulation, or with KVM if `VM_AUTOSCALE_KVM` is set.
//!
//! Ignored unless asked for (`cargo test --workspace --test real_guests -- --ignored`): they need QEMU, busybox, cpio and a kernel, and fail
//! without. For the kernel, unpack Debian's linux-image-cloud-amd64 into `target/guest`. They want a machine of their own.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "what fails here fails the test")]

mod common_guests;
mod containers;
mod debian;
mod guest_agent;
mod guests;
mod prepare;
mod self_test;
use vm_autoscale_support as support;

/// Software emulation is slow, and the machine may be busy.
const PATIENCE: std::time::Duration = std::time::Duration::from_secs(240);
