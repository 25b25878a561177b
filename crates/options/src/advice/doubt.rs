//! The method `auto` adds words to `args` only in a VM that is known to take them.

use std::fmt;

use crate::VmConfig;
use crate::args::Argument;
use vm_autoscale_model::{Mib, sanitize};

/// The device costs 64 MiB of bounce buffers. A smaller guest would never give its growth back, or would not even boot.
const LEAST_MEMORY: Mib = Mib(512);

/// The options beside which QEMU 10.0 has started with our words, each with the beginning of its value.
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

/// The reason why a VM gets our words only if its settings name the method.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Doubt {
    TooSmall,
    Hookscript,
    /// The name of an option in `args`.
    Argument(String),
}

impl Doubt {
    /// The doubt about the virtio-mem device.
    pub(super) fn about(config: &VmConfig) -> Option<Self> {
        if config.memory < LEAST_MEMORY {
            return Some(Self::TooSmall);
        }
        Self::about_args(config)
    }

    /// The doubt about any of our words.
    pub(super) fn about_args(config: &VmConfig) -> Option<Self> {
        let is_tried = |option: &Argument<'_>| {
            let mut tried = TRIED.iter();
            tried.any(|(name, start)| option.name == *name && option.value.starts_with(start))
        };
        if config.has_foreign_hookscript {
            Some(Self::Hookscript)
        } else if let Some(option) = config.args.options().find(|option| !is_tried(option)) {
            // A value that begins with a dash looks like an option, and can be a secret.
            let name =
                option.name.split(|char: char| !char.is_ascii_lowercase() && char != '-').next();
            Some(Self::Argument(sanitize(name.unwrap_or_default(), 20)))
        } else {
            None
        }
    }
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooSmall => write!(f, "virtio-mem takes too much from a VM below {LEAST_MEMORY}"),
            Self::Hookscript => f.write_str("its hookscript may test or rewrite args"),
            Self::Argument(name) => {
                write!(f, "`-{name}` in args has not been tried beside the agent's arguments")
            }
        }
    }
}
