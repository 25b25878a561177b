//! The sentence about a floor or a cap on the size that a policy wants.

use std::fmt;

use crate::{BoundCause, BoundSide, SizeBound};

impl fmt::Display for SizeBound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let side = match self.side {
            BoundSide::Floor => "at least",
            BoundSide::Cap => "at most",
        };
        let why = match self.cause {
            BoundCause::UnusedLead => "the guest has not used what it got ahead of a rise",
            BoundCause::UnusedCache => "the guest no longer uses its larger page cache",
            BoundCause::GrownCache => "the guest has recently used its larger page cache",
            BoundCause::Margin => "the guest needs some free memory",
            BoundCause::Rise => "the need is rising",
            BoundCause::Boot => "the guest needs that much while it boots",
            BoundCause::OomKill => "the guest's OOM killer has ended a process",
            BoundCause::Deflation => "the guest has taken memory from its balloon",
            BoundCause::NextBoot => "the pending ceiling costs memory at the next boot",
            BoundCause::Report => "the guest reports a need that the node cannot confirm",
            BoundCause::Minimum => "the minimum applies once auto-ballooning ends",
            BoundCause::Start => "the guest has just started",
            BoundCause::Hint => "a hint asks for it",
            BoundCause::Cache => "the guest's page cache was too small recently",
        };
        write!(f, "{side} {}, because {why}", self.size)
    }
}
