//! The addresses of a node's peers. Links and calls take them from here.
//!
//! Addresses come from several sources, and each may be outdated. So all are kept, and the address at which a peer has
//! answered stays first until the peer answers at another one (P10).

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use paxos::ids::NodeId;
use paxos::mutants::{self, Mutant};

/// Maximum length of an address from a peer, in bytes. A host name has at most 253.
const ADDRESS_BYTES_MAX: usize = 300;

/// The source of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AddressSource {
    /// This node's configuration.
    Configuration,
    /// The last process in this data directory.
    LastRun,
    /// The shardmaster's table.
    Table,
    /// The peer itself.
    Peer,
}

/// The known addresses of all peers.
#[derive(Debug, Default)]
pub(crate) struct PeerAddresses {
    known: Mutex<BTreeMap<NodeId, Addresses>>,
}

#[derive(Debug, Default)]
struct Addresses {
    /// The address at which the peer last answered.
    answered: Option<String>,
    /// The time that the last successful connection took.
    connect_time: Option<Duration>,
    /// At most one address per source, the newest first.
    reported: Vec<(AddressSource, String)>,
}

impl PeerAddresses {
    /// Records the address of `node` (`host:port`) according to `source`.
    pub(crate) fn learn(&self, node: NodeId, source: AddressSource, address: &str) {
        if address.is_empty() || address.len() > ADDRESS_BYTES_MAX {
            return;
        }
        let mut known = self.known.lock();
        let reported = &mut known.entry(node).or_default().reported;
        if reported.iter().any(|(said_by, known)| *said_by == source && known == address) {
            return;
        }
        reported.retain(|(said_by, _)| *said_by != source);
        reported.insert(0, (source, address.to_string()));
    }

    /// Removes an address that a process reported as `node`, but which turned out not to be that node.
    pub(crate) fn unlearn(&self, node: NodeId, address: &str) {
        if let Some(Addresses { answered, reported, .. }) = self.known.lock().get_mut(&node) {
            reported.retain(|(said_by, known)| *said_by != AddressSource::Peer || known != address);
            let is_reported = reported.iter().any(|(_, known)| known == address);
            answered.take_if(|answered| answered == address && !is_reported);
        }
    }

    /// Removes all addresses of a node that is gone for good.
    pub(crate) fn forget(&self, node: NodeId) {
        self.known.lock().remove(&node);
    }

    /// The nodes with a known address.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        let known = self.known.lock();
        known.iter().filter(|(_, known)| known.all().next().is_some()).map(|(node, _)| *node).collect()
    }

    /// Records that `node` answered at this address, `connect_time` after the attempt began.
    pub(crate) fn confirm(&self, node: NodeId, address: &str, connect_time: Duration) {
        if let Some(addresses) = self.known.lock().get_mut(&node) {
            addresses.answered = Some(address.to_string());
            addresses.connect_time = Some(connect_time);
        }
    }

    /// The time that the last successful connection to `node` took.
    pub(crate) fn connect_time(&self, node: NodeId) -> Option<Duration> {
        self.known.lock().get(&node)?.connect_time
    }

    /// The best address of `node`.
    pub(crate) fn first(&self, node: NodeId) -> Option<String> {
        let known = self.known.lock();
        let addresses = known.get(&node)?;
        if mutants::is_on(Mutant::OldAddressKept)
            && let Some((_, old)) = addresses.reported.iter().find(|(by, _)| *by == AddressSource::Table)
        {
            return Some(old.clone());
        }
        addresses.all().next().cloned()
    }

    /// All addresses of `node` without duplicates, the best first.
    pub(crate) fn of(&self, node: NodeId) -> Vec<String> {
        let known = self.known.lock();
        let mut addresses: Vec<String> = Vec::new();
        for address in known.get(&node).into_iter().flat_map(Addresses::all) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }

    /// The addresses that a call to `node` tries.
    pub(crate) fn for_calls(&self, node: NodeId) -> Vec<String> {
        if mutants::is_on(Mutant::OldAddressKept) { Vec::from_iter(self.first(node)) } else { self.of(node) }
    }
}

impl Addresses {
    fn all(&self) -> impl Iterator<Item = &String> {
        self.answered.iter().chain(self.reported.iter().map(|(_, address)| address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);

    #[test]
    fn address_sources_do_not_overwrite_each_other() {
        let addresses = PeerAddresses::default();
        addresses.learn(NODE, AddressSource::Configuration, "a:1");
        addresses.learn(NODE, AddressSource::Table, "b:1");
        addresses.learn(NODE, AddressSource::Peer, "c:1");
        assert_eq!(addresses.of(NODE), ["c:1", "b:1", "a:1"]);
        addresses.learn(NODE, AddressSource::Table, "d:1");
        assert_eq!(addresses.of(NODE), ["d:1", "c:1", "a:1"], "each source has one word");
        addresses.learn(NODE, AddressSource::Peer, "a:1");
        assert_eq!(addresses.of(NODE), ["a:1", "d:1"]);
        addresses.learn(NODE, AddressSource::Peer, "copy:1");
        addresses.unlearn(NODE, "a:1");
        addresses.unlearn(NODE, "copy:1");
        assert_eq!(addresses.of(NODE), ["d:1", "a:1"], "the configuration still says so");
        assert!(addresses.of(NodeId(3)).is_empty());
    }

    #[test]
    fn an_address_that_has_answered_is_first_until_another_one_answers() {
        let addresses = PeerAddresses::default();
        addresses.learn(NODE, AddressSource::Configuration, "a:1");
        addresses.confirm(NODE, "a:1", Duration::ZERO);
        addresses.learn(NODE, AddressSource::Table, "b:1");
        addresses.learn(NODE, AddressSource::Peer, "c:1");
        assert_eq!(addresses.for_calls(NODE), ["a:1", "c:1", "b:1"]);
        addresses.confirm(NODE, "b:1", Duration::ZERO);
        addresses.learn(NODE, AddressSource::Table, "d:1");
        assert_eq!(addresses.for_calls(NODE), ["b:1", "d:1", "c:1", "a:1"]);
    }

    #[test]
    fn invalid_peer_addresses_are_ignored() {
        let addresses = PeerAddresses::default();
        addresses.learn(NODE, AddressSource::Peer, "");
        addresses.learn(NODE, AddressSource::Peer, &"a".repeat(ADDRESS_BYTES_MAX + 1));
        assert!(addresses.of(NODE).is_empty());
    }
}
