//! Limits the connections and requests of each address, so that one address cannot block the others.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

/// The largest number of connections, in total and per address. A browser opens six.
const CONNECTIONS: usize = 256;
const CONNECTIONS_PER_CLIENT: usize = 32;
/// The number of requests that an address may send at once, and the number per second after that.
const BURST: f64 = 60.0;
const REQUESTS_PER_SECOND: f64 = 20.0;
/// The cost of a request that changes something, in requests.
pub(super) const CHANGE_COST: f64 = 10.0;
/// The cost of a file of the page, of which one visit loads about 25.
pub(super) const FILE_COST: f64 = 0.25;
/// From this number of addresses on, those with no connection and a full allowance of requests are deleted.
const MAX_CLIENTS: usize = 4096;

/// The addresses that are connected or were connected recently.
#[derive(Default)]
pub(super) struct Visitors(Mutex<HashMap<IpAddr, Visitor>>);

struct Visitor {
    connections: usize,
    /// The number of remaining requests at the time `at`.
    remaining_requests: f64,
    at: Instant,
}

impl Visitor {
    fn remaining_at(&self, now: Instant) -> f64 {
        let more = now.saturating_duration_since(self.at).as_secs_f64() * REQUESTS_PER_SECOND;
        (self.remaining_requests + more).min(BURST)
    }
}

/// One connection. It counts until this value is dropped.
pub(super) struct Admission {
    visitors: Arc<Visitors>,
    from: IpAddr,
}

impl Visitors {
    /// Registers a connection; `None` if there are too many. A proxy (`is_proxy`) has no limit per address, because it
    /// forwards the requests of many users.
    pub(super) fn enter(self: &Arc<Self>, from: IpAddr, is_proxy: bool) -> Option<Admission> {
        let from = group(from);
        let now = Instant::now();
        let mut all = self.all();
        if all.len() >= MAX_CLIENTS {
            all.retain(|_, one| one.connections > 0 || one.remaining_at(now) < BURST);
        }
        if all.values().map(|one| one.connections).sum::<usize>() >= CONNECTIONS {
            return None;
        }
        let one = entry(&mut all, from, now);
        if one.connections >= CONNECTIONS_PER_CLIENT && !is_proxy {
            return None;
        }
        one.connections += 1;
        Some(Admission { visitors: Arc::clone(self), from })
    }

    /// Whether `from` may send another request with the cost `cost`.
    pub(super) fn may_ask(&self, from: IpAddr, cost: f64) -> bool {
        let now = Instant::now();
        let mut all = self.all();
        let one = entry(&mut all, group(from), now);
        one.remaining_requests = one.remaining_at(now);
        one.at = now;
        let may = one.remaining_requests >= cost;
        if may {
            one.remaining_requests -= cost;
        }
        may
    }

    /// Locks the map. Its data is consistent even after a panic, because each change is one assignment.
    fn all(&self) -> MutexGuard<'_, HashMap<IpAddr, Visitor>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn entry(all: &mut HashMap<IpAddr, Visitor>, from: IpAddr, now: Instant) -> &mut Visitor {
    all.entry(from).or_insert(Visitor { connections: 0, remaining_requests: BURST, at: now })
}

impl Drop for Admission {
    fn drop(&mut self) {
        if let Some(one) = self.visitors.all().get_mut(&self.from) {
            one.connections -= 1;
        }
    }
}

/// The address by which limits are counted. One IPv6 customer has 2^64 addresses, which count as one.
fn group(from: IpAddr) -> IpAddr {
    match from {
        IpAddr::V6(address) => {
            let network = u128::from(address) >> 64 << 64;
            IpAddr::V6(Ipv6Addr::from(network))
        }
        IpAddr::V4(_) => from,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn one_address_cannot_take_every_connection() {
        let visitors = Arc::new(Visitors::default());
        let enter = |from: &str| visitors.enter(address(from), false);
        let mut visits: Vec<Admission> =
            (0..CONNECTIONS_PER_CLIENT).filter_map(|_| enter("192.0.2.1")).collect();
        assert_eq!(visits.len(), CONNECTIONS_PER_CLIENT);
        assert!(enter("192.0.2.1").is_none());
        assert!(enter("192.0.2.2").is_some());
        visits.pop();
        assert!(enter("192.0.2.1").is_some(), "a place is free again");
        let of_customer: Vec<Admission> =
            (0..50).filter_map(|i| enter(&format!("2001:db8::{i}"))).collect();
        assert_eq!(of_customer.len(), CONNECTIONS_PER_CLIENT, "addresses of one network");
        let through_proxy = (0..50).filter_map(|_| visitors.enter(address("192.0.2.9"), true));
        assert_eq!(through_proxy.collect::<Vec<_>>().len(), 50);
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_is_refused_and_a_change_counts_more() {
        let visitors = Visitors::default();
        let ask = |from: &str, cost| visitors.may_ask(address(from), cost);
        let reads = (0..200).filter(|_| ask("192.0.2.1", 1.0)).count();
        assert_eq!(reads, 60);
        assert!(!ask("192.0.2.1", CHANGE_COST));
        assert!(ask("192.0.2.2", CHANGE_COST), "others are not affected");
        let changes = (0..50).filter(|_| ask("192.0.2.3", CHANGE_COST)).count();
        assert_eq!(changes, 6);
    }
}
