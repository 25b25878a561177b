//! What pvestatd can do with the balloon of a VM (AutoBalloon.pm: compute_alg1).

use crate::{ConfiguredOptions, MemoryView, Mib};

/// The auto-ballooning of a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AutoBallooning {
    /// The VM has no `balloon`, or has `shares: 0`.
    Off,
    /// `balloon` equals `memory`. pvestatd never takes memory then, but it raises a lower target that somebody else has set.
    OnlyRaises,
    /// pvestatd moves the balloon between this minimum and `memory`.
    DownTo(Mib),
}

impl AutoBallooning {
    pub fn of(memory: Mib, balloon: Option<Mib>, shares: Option<u32>) -> Self {
        match balloon.filter(|size| *size > Mib::ZERO && shares != Some(0)) {
            None => Self::Off,
            Some(minimum) if minimum < memory => Self::DownTo(minimum),
            Some(_) => Self::OnlyRaises,
        }
    }

    /// Whether pvestatd can replace a target below `memory` with a higher one.
    pub fn can_raise(self) -> bool {
        self != Self::Off
    }

    /// Whether pvestatd can take memory from the VM. Such a VM is called auto-ballooned.
    pub fn can_lower(self) -> bool {
        self.minimum().is_some()
    }

    /// The size down to which pvestatd can take memory.
    pub fn minimum(self) -> Option<Mib> {
        match self {
            Self::DownTo(minimum) => Some(minimum),
            Self::Off | Self::OnlyRaises => None,
        }
    }
}

impl MemoryView {
    /// By the active configuration.
    pub fn auto_ballooning(&self) -> AutoBallooning {
        AutoBallooning::of(self.configured, self.balloon.configured, self.balloon.shares)
    }
}

impl ConfiguredOptions {
    /// By these options.
    pub fn auto_ballooning(&self) -> AutoBallooning {
        AutoBallooning::of(self.memory, self.balloon, self.shares)
    }
}
