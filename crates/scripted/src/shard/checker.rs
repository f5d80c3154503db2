//! Checks P7 to P10 after every step, without looking into the state machines.
//!
//! P7: a transaction runs in the step that decides it, and a read in the step that answers it, each on the
//! state left by all earlier ones. This is strict serializability, since a request is decided between its
//! first attempt and its answer. P8: a shard is served by one group at most. The epochs of its owners only
//! grow, and each has one owner. P9: a request takes effect once. A retry gets the first answer. The owner of
//! a shard holds the same values as a plain map that runs each executed request. The last owner keeps its
//! copy until another group serves the shard, and a staged copy never differs from its seal. P10: at rest,
//! there are no locks, no pending duties and no waiting requests. P12: no key expires early. P14: a cluster
//! snapshot is one moment of what clients saw.
//!
//! The checker also checks the invariants of the shardmaster, the state hashes (P5), and that fences only
//! grow.

use std::collections::BTreeMap;

use kvstore::command::{Op, Reply, Request};
use kvstore::handoff::{CopyPhase, CopyStatus};
use kvstore::key::shard_of;
use kvstore::query::{Answer, Pair, Query, ShardCursor, ShardPage};
use kvstore::store::Store;
use paxos::ids::{ClientId, Sequence};
use paxos::rsm::state_machine::{RequestId, StateMachine};
use shardmaster::ids::{Epoch, GroupRef, Owner, ShardId};
use shardmaster::master::Master;

use crate::shard::language;
use crate::shard::moments::{Moments, Values};
use crate::shard::reference::Reference;
use crate::shard::text::{self, lossy};

/// The observations so far.
#[derive(Debug, Default)]
pub(super) struct ShardChecker {
    reference: Reference,
    replies: BTreeMap<(ClientId, Sequence), Reply>,
    served: BTreeMap<ShardId, Owner>,
    revisions: BTreeMap<ShardId, u64>,
    fences: BTreeMap<(GroupRef, ShardId), Epoch>,
    master: Option<Master>,
    /// The steps since the last cluster snapshot began.
    moments: Option<Moments>,
    /// Whether a message was damaged. A staged copy may then differ from its seal.
    pub(super) damaged: bool,
}

fn holds(rule: bool, text: impl FnOnce() -> String) -> Result<(), String> {
    if rule { Ok(()) } else { Err(text()) }
}

impl ShardChecker {
    /// Sets the true time, in ms.
    pub(super) fn set_time(&mut self, now_ms: u64) {
        self.reference.now_ms = now_ms;
    }

    /// A cluster snapshot begins.
    pub(super) fn begin_cluster_snapshot(&mut self) {
        self.moments = Some(Moments::new(self.reference.values()));
    }

    /// Whether the last cluster snapshot may have these values.
    pub(super) fn is_moment(&self, values: &Values) -> bool {
        self.moments.as_ref().is_some_and(|moments| moments.contains(values))
    }

    /// The highest revision that any shard has reached.
    pub(super) fn revision(&self) -> u64 {
        self.revisions.values().copied().max().unwrap_or(0)
    }

    /// A client has received the answer to a request.
    pub(super) fn on_answer_received(&mut self, request: RequestId) {
        if let Some(moments) = &mut self.moments {
            moments.acknowledge(request);
        }
    }

    /// Checks the answer to a request.
    pub(super) fn on_reply(&mut self, request: &Request, reply: &Reply) -> Result<(), String> {
        self.execute(request, reply)?;
        self.record_step(Some(RequestId { client: request.client, sequence: request.sequence }));
        Ok(())
    }

    fn record_step(&mut self, request: Option<RequestId>) {
        if let Some(moments) = &mut self.moments {
            moments.record(request, self.reference.values());
        }
    }

    fn execute(&mut self, request: &Request, reply: &Reply) -> Result<(), String> {
        if matches!(reply, Reply::Refused(_)) {
            return Ok(());
        }
        if let Op::Txn(txn) = &request.op
            && txn.is_read_only()
        {
            // A retry runs it again.
            return holds(self.reference.decide(txn, reply), || {
                format!("P7: a transaction that reads was answered [{}]", language::reply(reply))
            });
        }
        let id = (request.client, request.sequence);
        if let Some(first) = self.replies.get(&id) {
            return holds(reply == first, || {
                format!("P9: a retry was answered {reply:?}, at first {first:?}")
            });
        }
        self.replies.insert(id, reply.clone());
        match &request.op {
            Op::Txn(txn) => holds(self.reference.decide(txn, reply), || {
                format!("P7: a transaction was answered [{}]", language::reply(reply))
            }),
            op => holds(self.reference.execute(op, reply), || {
                format!("P9: {:?} was answered {reply:?}", request.op)
            }),
        }
    }

    /// Checks the answer to a read.
    pub(super) fn on_read(&mut self, query: &Query, answer: &Answer, shards: u16) -> Result<(), String> {
        match (query, answer) {
            (Query::Get { key, .. }, Answer::Value(found)) => {
                let found = found.as_ref().map(|(value, _)| value);
                if found.is_none() {
                    self.reference.remove_due(key);
                }
                holds(found == self.reference.value(key), || {
                    let (key, due) = (text::full_key(key, shards), self.reference.shown(key));
                    format!("P7: a read of {key} found {found:?}, it should be {due}")
                })
            }
            (Query::Scan { .. }, Answer::Page(pages)) => {
                // A page may end before a key that is locked.
                let is_wrong = |page: &&ShardPage| {
                    let found = shown(&page.pairs);
                    let due = self.reference.shard_text(page.shard, shards);
                    let left = due.strip_prefix(&found[..]);
                    let is_cut = |left: &str| found.is_empty() || left.is_empty() || left.starts_with(' ');
                    !left.is_some_and(|left| if page.end { left.is_empty() } else { is_cut(left) })
                };
                pages.iter().find(is_wrong).map_or(Ok(()), |page| {
                    let found = shown(&page.pairs);
                    let due = self.reference.shard_text(page.shard, shards);
                    Err(format!("P7: a scan of {} found [{found}], it should be [{due}]", page.shard))
                })
            }
            _ => Ok(()),
        }
    }

    /// Checks the state after a step.
    pub(super) fn check<'a>(
        &mut self,
        master: &Master,
        groups: impl Iterator<Item = (GroupRef, &'a Store)> + Clone,
    ) -> Result<(), String> {
        for (at, store) in groups.clone() {
            holds(store.state_hash() == store.recomputed_hash(), || {
                format!("P5: the state hash of {at} isn't that of its state")
            })?;
        }
        master.check()?;
        if let Some(before) = &self.master {
            master.check_since(before)?;
        }
        self.master = Some(master.clone());
        let mut serving: BTreeMap<ShardId, GroupRef> = BTreeMap::new();
        for (at, store) in groups.clone() {
            self.check_fences(at, store)?;
            for shard in store.shards() {
                if let Some(other) = serving.insert(shard, at) {
                    return Err(format!("P8: {shard} is served by {other} and {at}"));
                }
                self.check_copy(master, at, store, shard)?;
            }
        }
        let copies: Vec<(GroupRef, CopyStatus)> =
            groups.flat_map(|(at, store)| store.copies().into_iter().map(move |copy| (at, copy))).collect();
        // Keys may have expired.
        self.record_step(None);
        self.check_seals(&copies)?;
        self.check_last(&copies)
    }

    /// A staged copy equals the frozen one, unless a message was damaged.
    fn check_seals(&self, copies: &[(GroupRef, CopyStatus)]) -> Result<(), String> {
        let differs = copies.iter().find(|(_, copy)| copy.mismatches > 0 && !self.damaged);
        differs.map_or(Ok(()), |(at, copy)| {
            Err(format!("P9: what {at} staged of {} isn't what was frozen", copy.shard))
        })
    }

    /// The last owner of a shard keeps its copy until another group serves the shard.
    fn check_last(&self, copies: &[(GroupRef, CopyStatus)]) -> Result<(), String> {
        for (shard, last) in &self.served {
            let is_it = |(at, copy): &(GroupRef, CopyStatus)| {
                copy.shard == *shard
                    && (*at, copy.epoch) == (last.group, last.epoch)
                    && copy.phase != CopyPhase::Staging
            };
            holds(copies.iter().any(is_it), || {
                format!(
                    "P9: {} served {shard} last, at {}, and has no copy of it any more",
                    last.group, last.epoch
                )
            })?;
        }
        Ok(())
    }

    fn check_fences(&mut self, at: GroupRef, store: &Store) -> Result<(), String> {
        for shard in (0..store.shard_count()).map(ShardId) {
            let seen = self.fences.entry((at, shard)).or_default();
            let fence = store.fence(shard);
            holds(fence >= *seen, || {
                format!("P8: the fence of {shard} at {at} fell from {seen} to {fence}")
            })?;
            *seen = fence;
        }
        Ok(())
    }

    fn check_copy(
        &mut self,
        master: &Master,
        at: GroupRef,
        store: &Store,
        shard: ShardId,
    ) -> Result<(), String> {
        let copies = store.copies();
        let Some(copy) = copies.iter().find(|copy| copy.shard == shard) else { return Ok(()) };
        let owner = Owner { group: at, epoch: copy.epoch };
        let before = *self.served.entry(shard).or_insert(owner);
        holds(before == owner || before.epoch < owner.epoch, || {
            format!(
                "P8: {shard} is served by {at} at {}, after {} at {}",
                owner.epoch, before.group, before.epoch
            )
        })?;
        self.served.insert(shard, owner);
        let known = master.owner(shard).map_or(Epoch(0), |owner| owner.epoch);
        holds(known <= owner.epoch, || {
            format!("P8: {shard} is served at {}, gone since {known}", owner.epoch)
        })?;
        let revision = self.revisions.entry(shard).or_default();
        holds(copy.revision >= *revision, || {
            format!("P8: the revision of {shard} fell from {revision} to {}", copy.revision)
        })?;
        *revision = copy.revision;
        let (found, shards) = (content(store, shard)?, store.shard_count());
        let waits = |key: &[u8]| store.is_blocked(&Query::Get { shard, key: key.to_vec() }, false);
        let is_there =
            |key: &[u8]| shard_of(key, shards) != shard || found.iter().any(|pair| pair.key == key);
        self.reference.remove_expired(is_there, waits).map_err(|(key, expires_at)| {
            let (key, now_ms) = (text::name(&key), self.reference.now_ms);
            format!("P12: {key} expires at {expires_at}, and {at} has removed it at {now_ms}")
        })?;
        let same = self.reference.observe(shard, shards, &found, waits);
        same.map_err(|key| {
            let (key, due) = (text::name(&key), self.reference.shard_text(shard, shards));
            let found = shown(&found);
            format!("P9: of {shard} {at} holds [{found}], it should be [{due}]: {key} differs")
        })
    }

    /// Checks a world at rest: each shard is served by its owner, and nothing is locked.
    pub(super) fn check_rest<'a>(
        &self,
        master: &Master,
        groups: impl Iterator<Item = (GroupRef, &'a Store)>,
    ) -> Result<(), String> {
        let mut served: BTreeMap<ShardId, GroupRef> = BTreeMap::new();
        for (at, store) in groups {
            served.extend(store.shards().map(|shard| (shard, at)));
            let idle = store.txns().is_empty() && store.parked().is_empty() && store.txn_duties().is_empty();
            holds(idle, || format!("P10: at rest, {at} has a transaction"))?;
        }
        for shard in (0..master.shard_count()).map(ShardId) {
            let owner = master.owner(shard).map(|owner| owner.group);
            holds(served.get(&shard).copied() == owner, || format!("P10: at rest, nobody serves {shard}"))?;
        }
        Ok(())
    }
}

fn shown(pairs: &[Pair]) -> String {
    let pair = |pair: &Pair| format!("{}={}", text::name(&pair.key), lossy(&pair.value));
    pairs.iter().map(pair).collect::<Vec<_>>().join(" ")
}

/// Reads all pairs of a shard, page by page.
fn content(store: &Store, shard: ShardId) -> Result<Vec<Pair>, String> {
    let (mut found, mut end) = (Vec::<Pair>::new(), false);
    while !end {
        let shards = vec![ShardCursor { shard, after: found.last().map(|pair| pair.key.clone()) }];
        let query = Query::Scan { shards, prefix: Vec::new(), limit: 1_000, keys_only: false };
        let Answer::Page(pages) = store.query(&query) else {
            return Err("P8: a copy that serves answers no page".to_string());
        };
        end = pages.iter().all(|page| page.end);
        let before = found.len();
        found.extend(pages.into_iter().flat_map(|page| page.pairs));
        holds(end || found.len() > before, || "P10: a scan comes to no end".to_string())?;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use kvstore::key::shard_of;
    use kvstore::limits::Limits;
    use kvstore::txn::{Txn, TxnOp};
    use paxos::codec;
    use paxos::ids::{Generation, GroupId, LogTime, Slot};
    use paxos::rsm::batch::BatchBuilder;

    use super::*;

    fn group(id: u32) -> GroupRef {
        GroupRef { group: GroupId(id), generation: Generation(1) }
    }

    fn request(op: Op) -> Request {
        Request {
            client: ClientId(1),
            sequence: Sequence(1),
            ack_through: Sequence(0),
            sent_at: LogTime(0),
            shard: ShardId(0),
            op,
        }
    }

    fn check_stores(checker: &mut ShardChecker, owned: [&[ShardId]; 2]) -> Result<(), String> {
        let master = Master::new(1, &[GroupId(1), GroupId(2)], &[], vec![GroupId(1)]);
        let stores = owned.map(|owned| Store::new(Limits::default(), 1, owned));
        checker.check(&master, (1..).map(group).zip(&stores))
    }

    #[test]
    fn two_owners_are_noticed() {
        let both = check_stores(&mut ShardChecker::default(), [&[ShardId(0)], &[ShardId(0)]]);
        assert_eq!(both, Err("P8: shard 0 is served by g1.1 and g2.1".to_string()));
    }

    #[test]
    fn an_epoch_at_two_groups_and_a_fence_that_falls_are_noticed() {
        let mut checker = ShardChecker::default();
        assert_eq!(check_stores(&mut checker, [&[ShardId(0)], &[]]), Ok(()));
        let other = check_stores(&mut checker, [&[], &[ShardId(0)]]);
        assert_eq!(other, Err("P8: the fence of shard 0 at g1.1 fell from e1 to e0".to_string()));
        let lost = check_stores(&mut checker, [&[], &[]]);
        assert!(lost.is_err());
        checker.fences.clear();
        let lost = check_stores(&mut checker, [&[], &[]]);
        assert_eq!(
            lost,
            Err("P9: g1.1 served shard 0 last, at e1, and has no copy of it any more".to_string())
        );
        checker.fences.clear();
        let other = check_stores(&mut checker, [&[], &[ShardId(0)]]);
        assert_eq!(other, Err("P8: shard 0 is served by g2.1 at e1, after g1.1 at e1".to_string()));
    }

    #[test]
    fn what_is_lost_and_what_is_done_twice_is_noticed() {
        let mut checker = ShardChecker::default();
        let request = request(Op::Append { key: b"k".to_vec(), value: b"x".to_vec() });
        assert_eq!(checker.on_reply(&request, &Reply::Written { length: 1, version: 1 }), Ok(()));
        assert!(checker.on_reply(&request, &Reply::Written { length: 2, version: 2 }).is_err());
        assert!(check_stores(&mut checker, [&[ShardId(0)], &[]]).is_err_and(|text| text.starts_with("P9: ")));
    }

    #[test]
    fn an_old_read_and_a_lock_at_rest_are_noticed() {
        let mut checker = ShardChecker::default();
        let op = Op::Put { key: b"k".to_vec(), value: b"x".to_vec() };
        assert_eq!(checker.on_reply(&request(op), &Reply::Written { length: 1, version: 1 }), Ok(()));
        let read = Query::Get { shard: ShardId(0), key: b"k".to_vec() };
        assert_eq!(checker.on_read(&read, &Answer::Value(Some((b"x".to_vec(), 1))), 1), Ok(()));
        let old = checker.on_read(&read, &Answer::Value(None), 1);
        assert!(old.is_err_and(|text| text.starts_with("P7: ")));

        let key = (0..9_u8).map(|n| vec![n]).find(|key| shard_of(key, 2) == ShardId(1)).unwrap();
        let home = (0..9_u8).map(|n| vec![n]).find(|key| shard_of(key, 2) == ShardId(0)).unwrap();
        let then = [home, key].map(|key| TxnOp::Put { key, value: Vec::new() }).to_vec();
        let mut store = Store::new(Limits::default(), 2, &[ShardId(0)]);
        let mut batch = BatchBuilder::default();
        let begin = request(Op::Txn(Box::new(Txn { then, ..Txn::default() })));
        batch.push(&codec::encode(&begin));
        store.apply(Slot(1), &batch.finish(LogTime(0)), &mut Vec::new());
        let master = Master::new(1, &[GroupId(1)], &[], vec![GroupId(1)]);
        let rest = ShardChecker::default().check_rest(&master, [(group(1), &store)].into_iter());
        assert_eq!(rest, Err("P10: at rest, g1.1 has a transaction".to_string()));
    }
}
