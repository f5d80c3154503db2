//! P18: after the last fault, waste is bounded. Writes take a small multiple of the time and the bytes that they
//! need, small puts are quick again soon after them, and a replica catches up with few snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use kvstore::store::Store;
use paxos::ids::NodeId;
use paxos::invariants::Violation;
use paxos::io::Input;
use paxos::message::Message;
use paxos::rsm::concerns::Snapshots;
use shardmaster::ids::GroupRef;

use super::{Checker, violation};
use crate::observation::{At, Cost, Observation};
use crate::plan::Resources;

/// Maximum number of bytes that a node receives for each byte that it needs.
const BYTES_FACTOR_MAX: f64 = 1.5;
/// Maximum traffic of heartbeats, votes and small puts to one node, in bytes per second.
const BACKGROUND_BYTES_PER_S: f64 = 50_000.0;
/// Maximum duration of a load, as a multiple of the time that it needs.
const TIME_FACTOR_MAX: u32 = 2;
/// Maximum time from the last answer until small puts are quick. The load may take this much longer, too.
const RECOVERY_MAX: Duration = Duration::from_secs(2);
/// Maximum number of snapshots that a replica installs during a load.
const SNAPSHOTS_MAX: u64 = 2;

/// The checker of P18.
pub struct P18 {
    resources: Resources,
    stores: BTreeMap<GroupRef, Store>,
    /// Number of snapshots that each replica has installed since the load began. It is 0 for a replica that has asked
    /// for compacted entries, and has got them from another peer before its snapshot.
    snapshots: BTreeMap<At, u64>,
    /// The nodes that have lagged too far to take an Accept. They get entries twice, since they fetch them later.
    far_behind: BTreeSet<NodeId>,
    /// Whether the leadership was transferred. The entries that were on their way then travel again.
    has_transfer: bool,
}

impl P18 {
    /// Creates the checker for a cluster with these resources.
    pub fn new(resources: Resources) -> P18 {
        P18 {
            resources,
            stores: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            far_behind: BTreeSet::new(),
            has_transfer: false,
        }
    }

    fn find_waste(&self, cost: &Cost) -> Option<String> {
        let Cost { puts, bytes, received, took, slow_for } = cost;
        if let Some((at, count)) = self.snapshots.iter().find(|(_, count)| **count > SNAPSHOTS_MAX) {
            return Some(format!("{at} has installed {count} snapshots"));
        }
        let background = BACKGROUND_BYTES_PER_S * (*took + RECOVERY_MAX).as_secs_f64();
        let mut snapshot_time = Duration::ZERO;
        for (node, received) in received {
            let snapshot_bytes = self.snapshot_bytes(*node);
            snapshot_time += self.resources.transfer_time(snapshot_bytes);
            let copies = if self.has_transfer || self.far_behind.contains(node) { 2 } else { 1 };
            let needed = copies * puts * bytes + snapshot_bytes;
            if *received as f64 > BYTES_FACTOR_MAX * needed as f64 + background {
                return Some(format!("{node} has received {received} bytes, and needed {needed}"));
            }
        }
        let copies = if self.has_transfer || !self.far_behind.is_empty() { 2 } else { 1 };
        let needed = self.resources.write_time(copies * puts, *bytes) + snapshot_time;
        if *took > TIME_FACTOR_MAX * needed + RECOVERY_MAX {
            return Some(format!("they took {took:.1?}, and needed {needed:.1?}"));
        }
        (*slow_for > RECOVERY_MAX + snapshot_time)
            .then(|| format!("small puts were slow for {slow_for:.1?} after them"))
    }

    /// An upper bound for the size of the snapshots that a node has needed. A load never shrinks a state.
    fn snapshot_bytes(&self, node: NodeId) -> u64 {
        let mut bytes = 0;
        for (at, count) in self.snapshots.iter().filter(|(at, _)| at.node == node) {
            let Some(store) = self.stores.get(&at.group) else { continue };
            store.clone().into_pages(&mut |page| {
                bytes += count.max(&1) * page.body.len() as u64;
                ControlFlow::Continue(())
            });
        }
        bytes
    }
}

impl Checker for P18 {
    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match *seen {
            Observation::Stored { group, store } => {
                self.stores.insert(group, store.clone());
            }
            Observation::Stepped { at, input: Input::Installed(..), .. } => {
                *self.snapshots.entry(at).or_default() += 1
            }
            Observation::Stepped { at, input: Input::Receive(envelope), replica, .. } => {
                self.has_transfer |= matches!(envelope.message, Message::Transfer { .. });
                if let Message::Accept { slot, chosen_end, .. } = envelope.message
                    && replica.chosen_end() < chosen_end
                    && replica.log().vote(slot).is_none()
                {
                    self.far_behind.insert(at.node);
                }
                if let Message::CatchUpResponse { compacted_end, .. } = envelope.message
                    && replica.chosen_end() < compacted_end
                {
                    self.snapshots.entry(at).or_default();
                }
            }
            Observation::LoadBegan => {
                self.snapshots.clear();
                self.far_behind.clear();
                self.has_transfer = false;
            }
            Observation::LoadEnded(cost) => {
                if let Some(waste) = self.find_waste(cost) {
                    return violation("P18", format!("{} puts of {} bytes: {waste}", cost.puts, cost.bytes));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::property;
    use crate::plan::Speeds;

    /// Checks 10 MB over links of 1 MB/s.
    fn check(received_mb: u64, took_s: u64, slow_s: u64) -> Option<&'static str> {
        let speeds = Some(Speeds { links: 1_000_000, node_3: 1_000_000, disks: u64::MAX });
        let [took, slow_for] = [took_s, slow_s].map(Duration::from_secs);
        let received = [(NodeId(1), received_mb * 1_000_000)].into();
        let cost = Cost { puts: 10, bytes: 1_000_000, received, took, slow_for };
        property(
            &P18::new(Resources { speeds, ..Resources::default() }).observe(&Observation::LoadEnded(&cost)),
        )
    }

    #[test]
    fn too_many_bytes_a_slow_load_and_a_slow_recovery_are_noticed() {
        assert_eq!(check(13, 15, 1), None);
        assert_eq!([check(20, 15, 1), check(13, 30, 1), check(13, 15, 3)], [Some("P18"); 3]);
    }
}
