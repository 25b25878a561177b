//! The counters of a guest's reads from its disks.

use std::iter::Sum;

/// The reads of a guest since its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskReads {
    /// Their total size.
    pub bytes: u64,
    /// Their number.
    pub requests: u64,
}

impl DiskReads {
    /// The sum of all devices in the `io.stat` of a control group (admin-guide/cgroup-v2.rst).
    pub(crate) fn from_io_stat(text: &str) -> Self {
        let of_device = |line: &str| {
            let counter = |key: &str| {
                let mut words = line.split_whitespace();
                let value = words.find_map(|word| word.strip_prefix(key)?.parse().ok());
                value.unwrap_or(0)
            };
            Self {
                bytes: counter("rbytes="),
                requests: counter("rios="),
            }
        };
        text.lines().map(of_device).sum()
    }
}

impl Sum for DiskReads {
    fn sum<I: Iterator<Item = Self>>(disks: I) -> Self {
        disks.fold(Self::default(), |sum, disk| Self {
            bytes: sum.bytes.saturating_add(disk.bytes),
            requests: sum.requests.saturating_add(disk.requests),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn io_stat_is_summed_over_its_devices() {
        let text = "252:7 rbytes=8192 wbytes=4096 rios=1 wios=1 dbytes=0 dios=0\n8:0 \n\
                    8:16 rbytes=16384 wbytes=0 rios=2 wios=0 dbytes=0 dios=0\n";
        let expected = DiskReads {
            bytes: 24_576,
            requests: 3,
        };
        assert_eq!(DiskReads::from_io_stat(text), expected);
    }
}
