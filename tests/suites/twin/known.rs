//! The kinds of failures that the agent still has.
//!
//! The default seeds must have exactly these numbers, so a known kind hides no regression. Other seeds fail only for a
//! kind without a row. A row of zeros is a kind that only other seeds have shown.

use vm_autoscale_twin::judge::GuestCause::*;
use vm_autoscale_twin::judge::HostCause::*;
use vm_autoscale_twin::judge::Kind::{self, *};

pub(crate) type List = &'static [(Kind, [usize; 2])];

/// The failures on the days whose configured sizes fit, and on the overcommitted days.
pub(crate) const DAYS: List = &[];

/// The failures after the loss of a node: with page caches as slow as the answer about failover assumes, and with fast ones.
pub(crate) const FAILOVERS: List = &[];
