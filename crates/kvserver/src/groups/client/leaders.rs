//! Finds the leader of a group by asking all its members at once.
//!
//! A replica that is cut off from its leader knows none, although a detour may lead there (P24). The search only reads. So
//! a write in a minority still goes to no other node, and fails as not executed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvstore::machine;
use kvstore::query::Query;
use parking_lot::Mutex;
use paxos::ids::{GroupId, NodeId};
use paxos::mutants::{self, Mutant};
use shardmaster::ids::{GroupRef, SHARDMASTER};
use tokio::time::Instant;
use wire::v1::group_call::Kind;

use super::{GroupCall, GroupClient};

/// Minimum time between two searches for the leader of a group.
const SEARCH_PAUSE: Duration = Duration::from_millis(200);
/// Maximum age of a result that is used. It lasts from one long poll to the next.
const RESULT_AGE_MAX: Duration = Duration::from_millis(1500);

/// The last search for each group whose replica on this node has known no leader.
#[derive(Default)]
pub(super) struct Searches(Mutex<BTreeMap<GroupId, Search>>);

#[derive(Default)]
struct Search {
    leader: Option<NodeId>,
    ended_at: Option<Instant>,
    is_running: bool,
}

/// Returns the leader that the last search has found, and starts the next one if it is due.
pub(super) fn recent(client: &Arc<GroupClient>, to: GroupRef) -> Option<NodeId> {
    if mutants::is_on(Mutant::CallsNotPassedOn) {
        return None;
    }
    let mut searches = client.searches.0.lock();
    let search = searches.entry(to.group).or_default();
    let age = search.ended_at.map_or(Duration::MAX, |at| at.elapsed());
    if age >= SEARCH_PAUSE && !std::mem::replace(&mut search.is_running, true) {
        let searcher = client.clone();
        client.context.env.spawn(async move {
            // The replica here reports its own election itself.
            let own = searcher.context.directory.node;
            let others = searcher.candidates(to).into_iter().filter(|member| *member != own).collect();
            let leader = find(&searcher, to, others).await.filter(|leader| *leader != own);
            let search = Search { leader, ended_at: Some(Instant::now()), is_running: false };
            searcher.searches.0.lock().insert(to.group, search);
        });
    }
    search.leader.filter(|_| age < RESULT_AGE_MAX)
}

/// Returns the first node that answers a read as the group's leader: one of `asked`, or one that they name.
pub(super) async fn find(client: &GroupClient, to: GroupRef, mut asked: Vec<NodeId>) -> Option<NodeId> {
    let query = if to.group == SHARDMASTER {
        machine::Query::Master(shardmaster::query::Query::Routing { newer_than: u64::MAX })
    } else {
        machine::Query::Store(Query::Scan {
            shards: Vec::new(),
            prefix: Vec::new(),
            limit: 1,
            keys_only: true,
        })
    };
    let call = &GroupCall::One(Kind::Read(query.encode().into()));
    let ask = |node| async move { (node, client.call_node(node, to, call).await) };
    let mut answers: FuturesUnordered<_> = asked.iter().copied().map(ask).collect();
    while let Some((node, answer)) = answers.next().await {
        match answer {
            // A refusal with another reason than a redirect comes from a leader that is overloaded, for example.
            Err(failure) if failure.refusal.is_none() => {
                // This node's table may not have the newest members.
                if let Some(leader) = failure.leader.filter(|leader| !asked.contains(leader)) {
                    asked.push(leader);
                    answers.push(ask(leader));
                }
            }
            Ok(_) | Err(_) => {
                client.remember_leader(to.group, node);
                return Some(node);
            }
        }
    }
    None
}
