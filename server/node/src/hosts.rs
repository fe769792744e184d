//! The IP addresses of host names in other regions. The control thread looks them up.
//!
//! A name is looked up again for as long as it is in use. It keeps its addresses if that fails.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::{Mutex, MutexGuard, PoisonError},
};
use tokio::sync::Notify;

/// The rounds of lookups after which a name that is not used is forgotten.
const IDLE_ROUNDS_MAX: u32 = 30;

#[derive(Debug, Default)]
struct Host {
    ips: Vec<IpAddr>,
    idle_rounds: u32,
}

/// The host names that the cores of a node use.
#[derive(Debug, Default)]
pub struct Hosts {
    known: Mutex<BTreeMap<String, Host>>,
    /// Wakes the control thread when a name is new.
    pub has_new: Notify,
}

impl Hosts {
    fn known(&self) -> MutexGuard<'_, BTreeMap<String, Host>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the addresses of a `HOST:PORT`; none if it is invalid, or has not been resolved yet.
    #[must_use]
    pub fn find(&self, address: &str) -> Vec<SocketAddr> {
        if let Ok(literal) = address.parse() {
            return vec![literal];
        }
        let Some((name, Ok(port))) =
            address.rsplit_once(':').map(|(name, port)| (name, port.parse()))
        else {
            return Vec::new();
        };
        let mut known = self.known();
        let host = known.entry(name.to_owned()).or_insert_with(|| {
            self.has_new.notify_one();
            Host::default()
        });
        host.idle_rounds = 0;
        host.ips.iter().map(|ip| SocketAddr::new(*ip, port)).collect()
    }

    /// Begins a round of lookups, and returns the names.
    #[must_use]
    pub fn to_resolve(&self) -> Vec<String> {
        let mut known = self.known();
        known.retain(|_, host| {
            host.idle_rounds += 1;
            host.idle_rounds <= IDLE_ROUNDS_MAX
        });
        known.keys().cloned().collect()
    }

    /// Notes the result of a lookup. A node listens on one address, so those of IPv4 suffice.
    pub fn resolved(&self, name: &str, mut ips: Vec<IpAddr>) {
        let has_v4 = ips.iter().any(IpAddr::is_ipv4);
        ips.retain(|ip| ip.is_ipv4() == has_v4);
        ips.sort_unstable();
        ips.dedup();
        if let Some(host) = self.known().get_mut(name).filter(|_| !ips.is_empty()) {
            host.ips = ips;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_follows_its_records_and_survives_a_failed_lookup() {
        let (hosts, ip) = (Hosts::default(), |last| IpAddr::from([10, 0, 0, last]));
        let found = || Vec::from_iter(hosts.find("eu:7400").iter().map(SocketAddr::ip));
        assert!(found().is_empty() && hosts.to_resolve() == ["eu"]);
        hosts.resolved("eu", vec![ip(2), std::net::Ipv6Addr::LOCALHOST.into(), ip(1)]);
        assert_eq!(found(), [ip(1), ip(2)]);
        hosts.resolved("eu", vec![ip(3)]);
        hosts.resolved("eu", Vec::new());
        assert_eq!(found(), [ip(3)]);
        assert!((0..=IDLE_ROUNDS_MAX).any(|_| hosts.to_resolve().is_empty()));
    }
}
