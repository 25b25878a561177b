//! Limits the requests of each address to Proxmox VE, so that wrong logins from one address do not block the others.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::{AccessError, lock};

/// The largest number of rejected logins per address within [`MINUTE`] that are passed to Proxmox VE. Its log can be
/// used to ban an address.
const FAILURES: usize = 10;
pub(crate) const MINUTE: Duration = Duration::from_secs(60);
/// The largest number of concurrent requests of one address: half of all, because each rejected login takes 3 s.
const AT_A_TIME: usize = 4;
/// The time for which a request waits for earlier ones of its address.
const TURN_WITHIN: Duration = Duration::from_secs(6);

/// The addresses that have a request in progress, or whose logins were rejected.
#[derive(Debug, Default)]
pub(super) struct Senders(Mutex<HashMap<IpAddr, Sender>>);

#[derive(Debug)]
struct Sender {
    turns: Arc<Semaphore>,
    /// The times of the rejected logins.
    rejected: Vec<Instant>,
}

impl Default for Sender {
    fn default() -> Self {
        Self { turns: Arc::new(Semaphore::new(AT_A_TIME)), rejected: Vec::new() }
    }
}

impl Senders {
    /// Waits until a request of `from` may be sent to Proxmox VE. The turn lasts until the returned value is dropped.
    pub(super) async fn acquire_permit(
        &self,
        from: &str,
    ) -> Result<OwnedSemaphorePermit, AccessError> {
        let turns = {
            let mut senders = lock(&self.0);
            senders.retain(|_, sender| {
                sender.rejected.retain(|at| at.elapsed() < MINUTE);
                !sender.rejected.is_empty() || Arc::strong_count(&sender.turns) > 1
            });
            Arc::clone(&senders.entry(network(from)).or_default().turns)
        };
        // The semaphore is never closed.
        let Ok(Ok(turn)) = timeout(TURN_WITHIN, turns.acquire_owned()).await else {
            return Err(AccessError::Busy);
        };
        // The requests before this one can have been rejected meanwhile.
        let senders = lock(&self.0);
        let sender = senders.get(&network(from));
        if sender.is_some_and(|sender| sender.rejected.len() >= FAILURES) {
            Err(AccessError::TooMany)
        } else {
            Ok(turn)
        }
    }

    /// Counts a rejected login of `from`.
    pub(super) fn reject(&self, from: &str) {
        let mut senders = lock(&self.0);
        let sender = senders.entry(network(from)).or_default();
        sender.rejected.push(Instant::now());
    }
}

/// The address by which the requests of `from` are counted. One IPv6 customer has 2^64 addresses, which count as one.
fn network(from: &str) -> IpAddr {
    let address = from.parse().map(|address: IpAddr| address.to_canonical());
    match address {
        Ok(IpAddr::V6(address)) => Ipv6Addr::from(u128::from(address) >> 64 << 64).into(),
        Ok(address) => address,
        // A proxy has sent something else: all of it counts as one sender.
        Err(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}
