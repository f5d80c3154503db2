//! Passes the questions of a node's policies on to the store or the shardmaster.

use std::ops::ControlFlow;

use paxos::rsm::concerns::{
    Counts, Description, Duties, Growth, Integrity, Memory, Queries, Replies, RequestSummary, Snapshots,
    Time, Work,
};
use paxos::rsm::room::{Room, Shortage};
use paxos::rsm::state_machine::Page;
use paxos::rsm::work::ValueUse;
use shardmaster::ids::SHARDMASTER;

use super::{Answer, Machine, Query, Reply};
use crate::store::Store;
use crate::txn::TxnDuty;
use crate::{apply, explain, query, txn};

impl Queries for Machine {
    fn is_blocked(&self, query: &Query, waits_already: bool) -> bool {
        match (self, query) {
            (Machine::Store(store), Query::Store(query) | Query::SizeLimited(query)) => {
                store.is_blocked(query, waits_already)
            }
            _ => false,
        }
    }

    /// A key that expires may be a lock. Its queue at the leader must notice the clients that poll it (P23).
    fn is_for_leader(&self, query: &Query) -> bool {
        let (Machine::Store(store), Query::Store(query) | Query::SizeLimited(query)) = (self, query) else {
            return false;
        };
        let query::Query::Get { shard, key } = query else { return false };
        matches!(crate::scan::ttl(store, *shard, key), query::Answer::Ttl(query::Ttl::In(_)))
    }

    fn is_long(query: &Query) -> bool {
        match query {
            Query::Master(_) => false,
            Query::Store(query) | Query::SizeLimited(query) => Store::is_long(query),
            Query::Large(_) => true,
            Query::ReadSoFar(_) | Query::BundleSizes(_) | Query::Changelogs | Query::StoredReply(_) => false,
        }
    }

    /// A scan reads the visible state, as in `Store::query_visible` (P14).
    fn query_if_short(&self, query: &Query) -> Option<Answer> {
        let (Machine::Store(store), Query::Store(query) | Query::SizeLimited(query)) = (self, query) else {
            return None;
        };
        if store.is_closed() && matches!(query, query::Query::Range(_)) {
            return None;
        }
        let answer = store.visible()?.query_if_short(query)?;
        debug_assert_eq!(answer, store.query_visible(query), "P7: both ways to scan give the same answer");
        Some(Answer::Store(answer))
    }

    fn prefetch(&self, queries: &mut dyn Iterator<Item = &Query>) {
        if let Machine::Store(store) = self {
            store.prefetch(&mut queries.filter_map(|query| match query {
                Query::Store(query) | Query::SizeLimited(query) => Some(query),
                Query::Master(_)
                | Query::Large(_)
                | Query::ReadSoFar(_)
                | Query::BundleSizes(_)
                | Query::Changelogs
                | Query::StoredReply(_) => None,
            }));
        }
    }

    fn age(answer: &mut Answer, idle_ms: u64) {
        if let Answer::Store(answer) = answer {
            answer.age(idle_ms);
        }
    }
}

impl Replies for Machine {
    fn withholds(&self, reply: &Reply) -> bool {
        matches!((self, reply), (Machine::Store(store), Reply::Store(reply)) if store.withholds(reply))
    }

    fn foresee(&self, request: &[u8]) -> Option<Reply> {
        let store = self.store()?;
        apply::stored_reply(store, request).or_else(|| txn::foresee(store, request)).map(Reply::Store)
    }

    fn is_watched(&self) -> bool {
        self.store().is_some_and(Store::is_watched)
    }
}

impl Duties for Machine {
    fn due(&mut self) -> Vec<TxnDuty> {
        self.store_mut().map_or_else(Vec::new, Store::due)
    }

    fn first_request(&self) -> Option<Vec<u8>> {
        self.store()?.first_request()
    }

    fn has_backlog(&self) -> bool {
        self.store().is_some_and(Store::has_backlog)
    }
}

impl Time for Machine {
    fn wakes_in_ms(&self) -> Option<u64> {
        self.store()?.wakes_in_ms()
    }

    fn counts_time(&self) -> bool {
        self.store().is_some_and(Store::counts_time)
    }
}

impl Growth for Machine {
    fn checks_room(&self) -> bool {
        self.store().is_some_and(Store::checks_room)
    }

    fn is_standby(&self) -> bool {
        self.store().is_some_and(Store::is_standby)
    }

    fn exceeds_room(&self, request: &[u8], room: &Room) -> bool {
        self.store().is_some_and(|store| store.exceeds_room(request, room))
    }

    fn shortage(reply: &Reply) -> Option<Shortage> {
        match reply {
            Reply::Master(_) => None,
            Reply::Store(reply) => Store::shortage(reply),
        }
    }

    fn committed_bytes(&self) -> u64 {
        self.store().map_or(0, Store::committed_bytes)
    }
}

impl Work for Machine {
    fn has_large_values(&self) -> bool {
        self.store().is_some_and(Store::has_large_values)
    }

    fn value_uses(&self, request: &[u8]) -> Vec<ValueUse> {
        self.store().map_or_else(Vec::new, |store| store.value_uses(request))
    }
}

impl Memory for Machine {
    fn reclaimable_bytes(&self) -> u64 {
        self.store().map_or(0, Store::reclaimable_bytes)
    }

    fn in_progress_bytes(&self) -> u64 {
        self.store().map_or(0, Store::in_progress_bytes)
    }

    fn allocated_bytes(&self) -> u64 {
        self.store().map_or(0, Store::allocated_bytes)
    }

    fn allocated_in_process() -> u64 {
        Store::allocated_in_process()
    }

    fn keeps_needed_clone(&self) -> bool {
        self.store().is_some_and(Store::keeps_needed_clone)
    }

    fn take_clones(&mut self) -> Option<Box<dyn Send>> {
        self.store_mut()?.take_clones()
    }

    fn discarded(&mut self) -> Option<Box<dyn Send>> {
        self.store_mut()?.discarded()
    }
}

impl Snapshots for Machine {
    fn into_pages(self, put: &mut dyn FnMut(Page) -> ControlFlow<()>) {
        match self {
            Machine::Master(master) => master.into_pages(put),
            Machine::Store(store) => store.into_pages(put),
        }
    }
}

impl Integrity for Machine {
    fn trouble(&self) -> Option<String> {
        match self {
            Machine::Master(master) => master.trouble(),
            Machine::Store(store) => store.trouble(),
        }
    }

    /// The shardmaster's own members change through its log. Those of a store change without a request to the store.
    fn is_request_for_repair(&self, request: &[u8]) -> bool {
        use shardmaster::command::{Command, Request};
        let (Machine::Master(_), Ok(request)) = (self, Request::decode(request)) else { return false };
        match request.command {
            Command::ChangeMembers { group, .. } | Command::SetPinned { group, .. } => group == SHARDMASTER,
            Command::ReportMembers { group_ref, .. } => group_ref.group == SHARDMASTER,
            Command::Register(_) => true,
            _ => false,
        }
    }

    /// Nodes must still find each other and report their load. A wrong route is harmless, because each group checks
    /// that it has the shard.
    fn is_query_for_repair(query: &Query) -> bool {
        use shardmaster::command::Command;
        use shardmaster::query::Query::{Drained, DryRun, Layout, Members, Nodes, Routing};
        match query {
            Query::Master(Routing { .. } | Nodes | Drained | Members | Layout) => true,
            Query::Master(DryRun(Command::ChangeMembers { group, .. })) => *group == SHARDMASTER,
            _ => matches!(query, Query::Store(query::Query::Copies)),
        }
    }
}

impl Description for Machine {
    fn describe(&self, batch: &[u8]) -> Option<String> {
        Some(explain::summary(matches!(self, Machine::Master(_)), batch))
    }

    fn describe_requests(&self, batch: &[u8], max: usize) -> (Vec<RequestSummary>, usize) {
        explain::requests(matches!(self, Machine::Master(_)), batch, max)
    }

    fn describe_fields(&self, batch: &[u8], max: usize) -> Vec<u8> {
        paxos::codec::encode(&explain::steps(matches!(self, Machine::Master(_)), batch, max))
    }

    fn counts(&self) -> Counts {
        match self {
            Machine::Master(master) => master.counts(),
            Machine::Store(store) => store.counts(),
        }
    }
}
