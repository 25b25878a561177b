//! `memory.method: auto` gives the virtio-mem device only to a VM that is known to take it.

use std::fmt;

use crate::VmConfig;
use crate::args::Argument;
use vm_autoscale_model::{Mib, sanitize};

/// The device costs 64 MiB of bounce buffers. A smaller guest would never give its growth back, or would not even boot.
const LEAST_MEMORY: Mib = Mib(512);

/// The options beside which QEMU 10.0 has started with the device, each with the beginning of its value.
const TRIED: [(&str, &str); 13] = [
    ("cpu", ""),
    ("fw_cfg", ""),
    ("smbios", ""),
    ("rtc", ""),
    ("vnc", ""),
    ("serial", ""),
    ("chardev", ""),
    ("virtfs", ""),
    ("fsdev", ""),
    ("device", "virtio-9p-pci,"),
    ("device", "ivshmem-plain,"),
    ("object", "memory-backend-file,"),
    ("global", "virtio-balloon-pci.deflate-on-oom="),
];

/// The reason why a VM gets the device only with `memory.method: virtio-mem`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Doubt {
    TooSmall,
    Hookscript,
    /// The name of an option in `args`.
    Argument(String),
}

impl Doubt {
    pub(super) fn about(config: &VmConfig) -> Option<Self> {
        let is_tried = |option: &Argument<'_>| {
            let mut tried = TRIED.iter();
            tried.any(|(name, start)| option.name == *name && option.value.starts_with(start))
        };
        if config.memory < LEAST_MEMORY {
            Some(Self::TooSmall)
        } else if config.has_foreign_hookscript {
            Some(Self::Hookscript)
        } else if let Some(option) = config.args.options().find(|option| !is_tried(option)) {
            // A value that begins with a dash looks like an option, and can be a secret.
            let name = option
                .name
                .split(|char: char| !char.is_ascii_lowercase() && char != '-')
                .next();
            Some(Self::Argument(sanitize(name.unwrap_or_default(), 20)))
        } else {
            None
        }
    }
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooSmall => write!(
                f,
                "virtio-mem takes too much from a VM below {LEAST_MEMORY}"
            ),
            Self::Hookscript => f.write_str(
                "its hookscript may test or rewrite args, where the virtio-mem device would go",
            ),
            Self::Argument(name) => {
                write!(f, "`-{name}` in args has not been tried with virtio-mem")
            }
        }
    }
}
