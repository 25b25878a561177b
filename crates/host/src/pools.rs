//! The table of all thread pools.
//!
//! A thread that hangs cannot be ended. So each kind of work has a fixed number of threads, and the daemon's runtime has
//! capacity for all of them at once.

use std::time::Duration;

use crate::Threads;

/// The time limit for a write to /etc/pve. A write blocks while the cluster synchronises, and fails with "busy" after
/// 10 s (pve-cluster: dfsm.c: dfsm_send_message_full).
const SHARED_WRITE: u64 = 15;
const NO_LIMIT: u64 = u64::MAX;

/// Declares a pool for each row `NAME: threads, time limit in seconds;`.
macro_rules! pools {
    (daemon { $($(#[$doc:meta])* $name:ident: $count:expr, $seconds:expr;)* } command_line { $($rows:tt)* }) => {
        /// The threads of all pools that the daemon uses.
        pub const DAEMON_THREADS: usize = 0 $(+ $count)*;
        pools! { $($(#[$doc])* $name: $count, $seconds;)* $($rows)* }
    };
    ($($(#[$doc:meta])* $name:ident: $count:expr, $seconds:expr;)*) => {
        $($(#[$doc])* pub static $name: Threads = Threads::new($count, Duration::from_secs($seconds));)*
    };
}

pools! {
    daemon {
        /// Reads the stored data at the start, within half of `WatchdogSec=` of the unit.
        STARTUP: 1, 30;
        /// Reads the name of the node at the start.
        NODE_NAME: 1, 10;
        /// Reads the configuration again. A time limit would lose a change of the settings on a slow disk.
        RELOAD: 4, NO_LIMIT;

        /// Accesses /etc/pve and the disk for a change.
        CHANGE_FILES: 16, 5;
        /// Reads the process of a VM during a change.
        CHANGE_PROCESSES: 48, 2;
        /// Reads the files of a VM before a call to its guest agent, partly under the lock of the VM.
        GUEST_AGENTS: 4, 2;
        /// Reads the configuration of a VM that may be about to be saved.
        SAVES: 4, 10;
        /// Writes the OOM scores of guests. One thread keeps their order.
        OOM_SCORES: 1, 2;
        /// Sets and restores khugepaged. One thread keeps the order.
        KHUGEPAGED: 1, 5;
        /// Reads the control group of a container.
        CGROUP_READS: 16, 10;
        /// Lowers a limit of a container. The kernel reclaims the memory above the limit before the write returns.
        CGROUP_LOWERS: 8, 10;
        /// Raises a limit of a container, also while the write that lowers it hangs.
        CGROUP_RAISES: 8, 10;
        /// Writes and removes the notes about lowered limits. One thread keeps their order.
        LOWERED_NOTES: 1, 5;
        /// Restores the lowered limits after an interrupted shrink.
        LOWERED_RECOVERY: 2, 5;

        /// Reads the process and the control group of a guest for its sample or a report.
        SURVEY: 32, 5;
        /// Reads the history and /etc/pve for a report.
        NEEDS: 4, 10;
        /// Reads the history, the control groups and /etc/pve for the answer about failover.
        FAILOVER: 1, 120;

        /// Inspects a guest for a command.
        INSPECTION: 48, 10;
        /// Reads the tags and pools that select a guest, and the rules for tags.
        SELECTION: 2, 10;
        /// Reads /etc/pve for the plan of a command.
        PLANS: 8, 10;
        /// Checks the next start of the VMs whose configuration has changed.
        NEXT_START: 1, 10;
        /// Finds the ranges of the guests whose configuration or limits have changed.
        RANGES: 1, 10;
        /// Accesses the pause of the node, which must not wait for /etc/pve.
        NODE_PAUSE: 1, SHARED_WRITE;
        /// Accesses the pause of the cluster.
        CLUSTER_PAUSE: 1, SHARED_WRITE;
        /// Writes the settings of the cluster.
        CONFIGURE: 1, SHARED_WRITE;
        /// Writes hints and limits, one command at a time.
        USER_SETTINGS: 1, SHARED_WRITE;
        /// Asks another node for a release.
        RELEASE_ORDERS: 1, SHARED_WRITE;
        /// Hands over and removes release requests in /etc/pve.
        SHARED_RELEASES: 2, NO_LIMIT;
        /// Stores and removes release requests on the disk. With a time limit, a write could land after the end of its
        /// release, and request the release again.
        LOCAL_RELEASES: 2, NO_LIMIT;

        /// Reads the secrets and certificates of notification channels.
        NOTIFY_FILES: 8, 5;
        /// Reads the certificate for the web page.
        WEB_CERTIFICATE: 1, 5;
        /// Reads the addresses and certificates of the other nodes.
        PEERS: 1, 3;
    }
    command_line {
        /// Accesses /etc/pve and /proc.
        COMMAND_LINE: 16, SHARED_WRITE;
        /// Lists the guests for a shell's completion.
        COMPLETION: 1, 1;
        /// Searches the processes for another autoscaler.
        PROCESS_SEARCH: 4, 10;
        /// Finds out for `doctor` whether a guest runs.
        POWER_CHECKS: 256, 2;
    }
}
