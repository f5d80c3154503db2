//! Answers the questions that a node's policies ask a store. Nothing here changes the replicated state.

use std::ops::ControlFlow;

use paxos::mutants::{self, Mutant};
use paxos::rsm::concerns::{
    Counts, Description, Duties, Growth, Integrity, Memory, Queries, Replies, Snapshots, Time, Work,
};
use paxos::rsm::room::{Room, Shortage};
use paxos::rsm::state_machine::Page;
use paxos::rsm::work::ValueUse;

use crate::apply::exceeds_room;
use crate::command::{Refusal, Reply};
use crate::entry::GroupRequest;
use crate::extensions::types::MirrorQuery;
use crate::prefetch::prefetch_queries;
use crate::query::{Answer, Query, Subject};
use crate::store::Store;
use crate::txn::TxnDuty;
use crate::{backlog, extensions, read_keys, read_range, scan, snapshot, txn, work};

impl Queries for Store {
    /// If the last batch granted a lock, the lock's transaction can't have been decided before that batch was
    /// chosen. So a read that has been waiting since before that batch ignores the lock, and sees the state
    /// before the transaction.
    fn is_blocked(&self, query: &Query, waits_already: bool) -> bool {
        if self.is_closed() {
            return !matches!(query, Query::InClusterSnapshot(..) | Query::Mirror(_));
        }
        if self.is_idle() {
            return false;
        }
        let reads_all_at_once = match query {
            Query::Range(query) => query.page.is_none(),
            _ => matches!(query, Query::Keys(_) | Query::KeysAndRevisions(..)),
        };
        let may_give_up = reads_all_at_once && !self.last_batch.granted_none();
        if waits_already && self.last_batch.unlocked_none() && !may_give_up {
            return true;
        }
        let counts = |shard, lock| !waits_already || !self.last_batch.has_granted(shard, lock);
        match query {
            Query::Get { shard, key } | Query::Ttl { shard, key } => {
                let writer = self.shard(*shard).ok().and_then(|tables| tables.txns().locks().writer(key));
                writer.is_some_and(|lock| counts(*shard, lock))
            }
            Query::Keys(keys) | Query::KeysAndRevisions(keys, _) => {
                read_keys::is_blocked(self, keys, waits_already)
            }
            Query::Scan { shards, prefix, .. } | Query::ScanTtls { shards, prefix, .. } => {
                scan::is_blocked(self, shards, prefix, counts)
            }
            Query::Range(query) => read_range::is_blocked(self, query, waits_already),
            Query::Pull { .. }
            | Query::Changed(_)
            | Query::Duties
            | Query::Copies
            | Query::TxnDuties
            | Query::Txns
            | Query::Activity => false,
            // The pending writes of a transaction come as later changes.
            Query::Changes { .. }
            | Query::SharedChanges { .. }
            | Query::State { .. }
            | Query::States { .. } => false,
            Query::ClusterSnapshotCount | Query::InClusterSnapshot(..) | Query::Mirror(_) => false,
            Query::QuotaCounters | Query::QuotaCountersAndRounds | Query::Usage(_) | Query::Accounts => false,
        }
    }

    /// A page of a scan or a chunk of a move takes long. A single value doesn't, nor do the changes of the last
    /// moment.
    fn is_long(query: &Query) -> bool {
        match query {
            Query::Scan { .. } | Query::ScanTtls { .. } | Query::Pull { .. } => true,
            Query::State { .. } | Query::States { .. } => true,
            Query::InClusterSnapshot(..) | Query::Usage(_) | Query::Range(_) => true,
            Query::Changed(query) => matches!(query.subject, Subject::Count(..)),
            Query::QuotaCounters | Query::QuotaCountersAndRounds | Query::Accounts => false,
            Query::Mirror(query) => **query != MirrorQuery::Newest,
            Query::Changes { .. } | Query::SharedChanges { .. } | Query::ClusterSnapshotCount => false,
            Query::Get { .. }
            | Query::Ttl { .. }
            | Query::Keys(_)
            | Query::KeysAndRevisions(..)
            | Query::Duties
            | Query::Copies => false,
            Query::TxnDuties | Query::Txns | Query::Activity => false,
        }
    }

    fn query_if_short(&self, query: &Query) -> Option<Answer> {
        match query {
            Query::Range(range) if query.may_be_short_scan() => read_range::read_if_short(self, range),
            Query::States { shards, keys, after: None } => scan::states_if_short(self, shards, keys),
            _ => scan::scan_if_short(self, query),
        }
    }

    fn prefetch(&self, queries: &mut dyn Iterator<Item = &Query>) {
        prefetch_queries(self, queries);
    }
}

impl Replies for Store {
    fn withholds(&self, reply: &Reply) -> bool {
        self.is_closed()
            && !matches!(reply, Reply::ClusterSnapshot(_))
            && !mutants::is_on(Mutant::RepliesWhileClosed)
    }

    fn is_watched(&self) -> bool {
        self.watched().next().is_some()
    }
}

impl Duties for Store {
    fn due(&mut self) -> Vec<TxnDuty> {
        if self.withholds_duties() { Vec::new() } else { self.due.take() }
    }

    fn first_request(&self) -> Option<Vec<u8>> {
        (!self.has_bundles()).then(|| GroupRequest::first().encode())
    }

    fn has_backlog(&self) -> bool {
        backlog::exists(self)
    }
}

impl Time for Store {
    fn wakes_in_ms(&self) -> Option<u64> {
        [extensions::wakes_in_ms(self), txn::wakes_in_ms(self), txn::next_lapse_in_ms(self)]
            .into_iter()
            .flatten()
            .min()
    }

    fn counts_time(&self) -> bool {
        self.wakes_in_ms().is_some() || self.watched().next().is_some()
    }
}

impl Growth for Store {
    fn checks_room(&self) -> bool {
        true
    }

    fn is_standby(&self) -> bool {
        self.owned_copies().next().is_some_and(|copy| copy.mirror_state().role.is_passive())
    }

    fn exceeds_room(&self, request: &[u8], room: &Room) -> bool {
        exceeds_room(self, request, *room)
    }

    fn shortage(reply: &Reply) -> Option<Shortage> {
        match reply {
            Reply::Refused(Refusal::NoRoom(shortage)) => Some(*shortage),
            _ => None,
        }
    }

    fn committed_bytes(&self) -> u64 {
        txn::committed_bytes(self)
    }
}

impl Work for Store {
    fn has_large_values(&self) -> bool {
        self.large_values() > 0
    }

    fn value_uses(&self, request: &[u8]) -> Vec<ValueUse> {
        work::value_uses(self, request)
    }
}

impl Memory for Store {
    fn reclaimable_bytes(&self) -> u64 {
        self.changelog_bytes()
    }

    fn in_progress_bytes(&self) -> u64 {
        self.txn_bytes()
    }

    fn allocated_bytes(&self) -> u64 {
        let copies = self.shard_states().filter_map(|(_, state)| state.copy.as_ref());
        copies.map(|copy| copy.shard.data().pairs.allocated_bytes()).sum()
    }

    fn allocated_in_process() -> u64 {
        crate::btree::allocated_in_process()
    }

    fn keeps_needed_clone(&self) -> bool {
        self.cluster_snapshots.has_state_for_client()
    }

    fn take_clones(&mut self) -> Option<Box<dyn Send>> {
        let states = self.cluster_snapshots.take_states();
        let pins = std::mem::take(&mut self.pins);
        if states.is_empty() && pins.len() == 0 { None } else { Some(Box::new((states, pins))) }
    }

    fn discarded(&mut self) -> Option<Box<dyn Send>> {
        self.discarded.take()
    }
}

impl Snapshots for Store {
    fn into_pages(self, put: &mut dyn FnMut(Page) -> ControlFlow<()>) {
        snapshot::into_pages(self, put);
    }
}

impl Integrity for Store {
    fn trouble(&self) -> Option<String> {
        (self.unreadable > 0).then(|| {
            format!("{} batches of the log have a version that this release can't read", self.unreadable)
        })
    }
}

impl Description for Store {
    fn counts(&self) -> Counts {
        Counts { keys: self.keys(), sessions: self.sessions(), shards: self.shards().count() as u64 }
    }
}
