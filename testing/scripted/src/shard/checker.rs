//! Checks the properties of shards and transactions after every step, without looking into the state machines.
//!
//! P7: a transaction runs in the step that decides it, and a read in the step that answers it, each on the
//! state left by all earlier ones. This is strict serializability, since a request is decided between its
//! first attempt and its answer. P8: a shard is served by one group at most. The epochs of its owners only
//! grow, and each has one owner. P9: a request takes effect once. A retry gets the first answer. P6, P17: the owner
//! of a shard holds the same values as a plain map that runs each executed request. The last owner keeps its
//! copy until another group serves the shard, and a staged copy never differs from its seal. P10: at rest,
//! there are no locks, no pending duties and no waiting requests. P12: no key expires early. P14: a cluster
//! snapshot is one moment of what clients saw.
//!
//! The checker also checks the invariants of the shardmaster, the state hashes (P5), and that fences only
//! grow.

use std::collections::BTreeMap;

use kvstore::command::{Op, Reply, Request};
use kvstore::handoff::{CopyPhase, CopyStatus, Item};
use kvstore::key::shard_of;
use kvstore::query::{Answer, Pair, Query, ShardCursor, ShardPage};
use kvstore::store::Store;
use kvstore::txn::{TxnState, TxnStatus};
use paxos::ids::{ClientId, Sequence};
use paxos::rsm::concerns::Queries;
use paxos::rsm::state_machine::{RequestId, StateMachine};
use shardmaster::ids::{Epoch, GroupRef, Owner, ShardId};
use shardmaster::master::Master;

use crate::shard::moments::{Moments, Values};
use crate::shard::reference::Reference;
use crate::shard::text::{self, group, lossy};
use crate::violation::{Step, Violation};

mod explain;
mod history;

use history::Executed;

/// The observations so far.
#[derive(Debug, Default)]
pub(super) struct ShardChecker {
    reference: Reference,
    executed: BTreeMap<(ClientId, Sequence), Executed>,
    served: BTreeMap<ShardId, Owner>,
    revisions: BTreeMap<ShardId, u64>,
    fences: BTreeMap<(GroupRef, ShardId), Epoch>,
    master: Option<Master>,
    /// The steps since the last cluster snapshot began.
    moments: Option<Moments>,
    /// Whether a message was damaged. A staged copy may then differ from its seal.
    pub(super) damaged: bool,
    /// The running command of the script.
    pub(super) step: Step,
    /// The items of the last chunk, and its destination before it. They show what a rejected copy lacked.
    pub(super) last_chunk: Option<(Store, Vec<Item>)>,
    frozen: BTreeMap<ShardId, Freeze>,
    /// A decision that each shard still had to send when it was last served.
    decisions: BTreeMap<ShardId, Option<TxnStatus>>,
}

/// The moment at which a copy froze.
#[derive(Debug)]
struct Freeze {
    at: GroupRef,
    epoch: Epoch,
    revision: u64,
    step: Step,
}

fn holds(rule: bool, property: &'static str, text: impl FnOnce() -> String) -> Result<(), Violation> {
    if rule { Ok(()) } else { Err(Violation::new(property, text())) }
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
        if let Some(it) =
            self.executed.get_mut(&(request.client, request.sequence)).filter(|it| !it.is_answered)
        {
            it.is_answered = true;
            it.step = self.step;
        }
        if let Some(moments) = &mut self.moments {
            moments.acknowledge(request);
        }
    }

    /// Checks the answer to a request.
    pub(super) fn on_reply(&mut self, request: &Request, reply: &Reply) -> Result<(), Violation> {
        self.execute(request, reply)?;
        self.record_step(Some(RequestId { client: request.client, sequence: request.sequence }));
        Ok(())
    }

    fn record_step(&mut self, request: Option<RequestId>) {
        if let Some(moments) = &mut self.moments {
            moments.record(request, self.reference.values());
        }
    }

    fn execute(&mut self, request: &Request, reply: &Reply) -> Result<(), Violation> {
        if matches!(reply, Reply::Refused(_)) {
            return Ok(());
        }
        let id = (request.client, request.sequence);
        if let Some(first) = self.executed.get(&id) {
            return if first.reply == *reply { Ok(()) } else { Err(Self::repeated(first, reply)) };
        }
        let first_key = if let Op::Txn(txn) = &request.op { txn.first_key() } else { request.op.key() };
        let existed = first_key.is_some_and(|key| self.reference.value(key).is_some());
        let is_right = match &request.op {
            Op::Txn(txn) => self.reference.decide(txn, reply),
            op => self.reference.execute(op, reply),
        };
        if !is_right {
            return Err(self.wrong_reply(request, reply, existed));
        }
        // A retry of a transaction that only reads runs it again.
        if !matches!(&request.op, Op::Txn(txn) if txn.is_read_only()) {
            let request = request.clone();
            let reply = reply.clone();
            let number = self.executed.len();
            self.executed
                .insert(id, Executed { request, reply, number, step: self.step, is_answered: false });
        }
        Ok(())
    }

    /// Checks the answer to a read.
    pub(super) fn on_read(&mut self, query: &Query, answer: &Answer, shards: u16) -> Result<(), Violation> {
        match (query, answer) {
            (Query::Get { key, .. }, Answer::Value(found)) => {
                let found = found.as_ref().map(|(value, _)| value);
                if found.is_none() {
                    self.reference.remove_due(key);
                }
                let due = self.reference.value(key);
                let verdict = holds(found == due, "P7", || {
                    let key = history::key(key);
                    let found = history::value(found);
                    let due = history::value(due);
                    format!("A read says that {key} is {found}, but it is {due}.")
                });
                verdict.map_err(|violation| violation.after(self.last_write(key)))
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
                    let text =
                        format!("A scan of {} returns `[{found}]`, but it holds `[{due}]`.", page.shard);
                    Err(Violation::new("P7", text).after(self.last_write_in(page.shard, shards)))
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
    ) -> Result<(), Violation> {
        for (at, store) in groups.clone() {
            holds(store.state_hash() == store.recomputed_hash(), "P5", || {
                format!(
                    "The checksum of {} doesn't fit its state, so a new replica would reject it.",
                    group(at)
                )
            })?;
        }
        let since = || self.master.as_ref().map_or(Ok(()), |before| master.check_since(before));
        master.check().and_then(|()| since()).map_err(|rule| {
            Violation::new(
                "P8",
                format!("The shardmaster may name a wrong owner. It breaks its rule `{rule}`."),
            )
        })?;
        self.master = Some(master.clone());
        let mut serving: BTreeMap<ShardId, GroupRef> = BTreeMap::new();
        for (at, store) in groups.clone() {
            self.check_fences(at, store)?;
            for shard in store.shards() {
                if let Some(other) = serving.insert(shard, at) {
                    let is_old = self.frozen.get(&shard).is_some_and(|freeze| freeze.at == at);
                    let [old, new] = if is_old { [at, other] } else { [other, at] }.map(group);
                    let harm =
                        format!("A client could write at {new}, and then read the old value at {old}.");
                    let text =
                        format!("{new} serves {shard}, but {old} would still answer reads of it. {harm}");
                    return Err(Violation::new("P8", text).at(old, format!("still answers for {shard}")));
                }
                self.check_copy(master, at, store, shard)?;
            }
        }
        let copies: Vec<(GroupRef, CopyStatus)> = groups
            .clone()
            .flat_map(|(at, store)| store.copies().into_iter().map(move |copy| (at, copy)))
            .collect();
        // Keys may have expired.
        self.record_step(None);
        self.record_freezes(&copies);
        // A staged copy equals the frozen one, unless a message was damaged.
        if let Some((at, copy)) = copies.iter().find(|(_, copy)| copy.mismatches > 0 && !self.damaged) {
            let source = groups.clone().find(|(from, _)| copy.other.is_some_and(|(_, other)| other == *from));
            return Err(self.wrong_copy(*at, copy, source.map(|(_, store)| store)));
        }
        self.check_last(&copies, master.shard_count())
    }

    fn record_freezes(&mut self, copies: &[(GroupRef, CopyStatus)]) {
        for (at, copy) in copies.iter().filter(|(_, copy)| copy.phase == CopyPhase::Frozen) {
            if self.frozen.get(&copy.shard).is_none_or(|known| known.epoch < copy.epoch) {
                let freeze = Freeze { at: *at, epoch: copy.epoch, revision: copy.revision, step: self.step };
                self.frozen.insert(copy.shard, freeze);
            }
        }
    }

    /// The last owner of a shard keeps its copy until another group serves the shard.
    fn check_last(&self, copies: &[(GroupRef, CopyStatus)], shards: u16) -> Result<(), Violation> {
        for (shard, last) in &self.served {
            let is_it = |(at, copy): &(GroupRef, CopyStatus)| {
                copy.shard == *shard
                    && (*at, copy.epoch) == (last.group, last.epoch)
                    && copy.phase != CopyPhase::Staging
            };
            if !copies.iter().any(is_it) {
                let text = format!(
                    "{} has deleted {shard}, although no other group has taken it over. Clients can never read its keys \
                     again.",
                    group(last.group)
                );
                return Err(Violation::new("P6", text).after(self.last_write_in(*shard, shards)));
            }
        }
        Ok(())
    }

    fn check_fences(&mut self, at: GroupRef, store: &Store) -> Result<(), Violation> {
        for shard in (0..store.shard_count()).map(ShardId) {
            let seen = self.fences.entry((at, shard)).or_default();
            let fence = store.fence(shard);
            holds(fence >= *seen, "P8", || {
                format!("{} has forgotten a move of {shard}, so a late message could repeat it.", group(at))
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
    ) -> Result<(), Violation> {
        let copies = store.copies();
        let Some(copy) = copies.iter().find(|copy| copy.shard == shard) else { return Ok(()) };
        let owner = Owner { group: at, epoch: copy.epoch };
        let before = *self.served.entry(shard).or_insert(owner);
        let known = master.owner(shard).map_or(Epoch(0), |owner| owner.epoch);
        holds((before == owner || before.epoch < owner.epoch) && known <= owner.epoch, "P8", || {
            format!(
                "{} answers for {shard} from an outdated copy, so clients could read old values.",
                group(at)
            )
        })?;
        self.served.insert(shard, owner);
        let decision = store
            .txns()
            .into_iter()
            .find(|it| it.shard == shard && matches!(it.state, TxnState::Committed | TxnState::Aborted));
        self.decisions.insert(shard, decision);
        let revision = self.revisions.entry(shard).or_default();
        if copy.revision < *revision {
            let text = format!("But {} serves {shard} from an older copy. The write is lost.", group(at));
            return Err(Violation::new("P6", text).after(self.last_write_in(shard, store.shard_count())));
        }
        *revision = copy.revision;
        let found = content(store, shard)?;
        let shards = store.shard_count();
        let waits = |key: &[u8]| store.is_blocked(&Query::Get { shard, key: key.to_vec() }, false);
        let is_there =
            |key: &[u8]| shard_of(key, shards) != shard || found.iter().any(|pair| pair.key == key);
        let expired = self.reference.remove_expired(is_there, waits);
        expired.map_err(|(key, expires_at)| self.expired_early(at, &key, expires_at))?;
        let same = self.reference.observe(shard, shards, &found, waits);
        same.map_err(|key| self.wrong_key(at, store, &key, found.iter().find(|pair| pair.key == key)))
    }

    /// Checks a world at rest: each shard is served by its owner, and nothing is locked.
    pub(super) fn check_rest<'a>(
        &self,
        master: &Master,
        groups: impl Iterator<Item = (GroupRef, &'a Store)>,
    ) -> Result<(), Violation> {
        let mut served: BTreeMap<ShardId, GroupRef> = BTreeMap::new();
        for (at, store) in groups {
            served.extend(store.shards().map(|shard| (shard, at)));
            let idle = store.txns().is_empty() && store.parked().is_empty() && store.txn_duties().is_empty();
            holds(idle, "P10", || {
                format!("A transaction at {} never ends, so clients wait forever.", group(at))
            })?;
        }
        for shard in (0..master.shard_count()).map(ShardId) {
            let owner = master.owner(shard).map(|owner| owner.group);
            holds(served.get(&shard).copied() == owner, "P10", || {
                format!("No group serves {shard}, and no move is under way. Its clients wait forever.")
            })?;
        }
        Ok(())
    }
}

fn shown(pairs: &[Pair]) -> String {
    let pair = |pair: &Pair| format!("{}={}", text::name(&pair.key), lossy(&pair.value));
    pairs.iter().map(pair).collect::<Vec<_>>().join(" ")
}

/// Reads all pairs of a shard, page by page.
fn content(store: &Store, shard: ShardId) -> Result<Vec<Pair>, Violation> {
    let mut found = Vec::<Pair>::new();
    let mut end = false;
    while !end {
        let shards = vec![ShardCursor { shard, after: found.last().map(|pair| pair.key.clone()) }];
        let query = Query::Scan { shards, prefix: Vec::new(), limit: 1_000, keys_only: false };
        let Answer::Page(pages) = store.query(&query) else {
            return Err(Violation::new("P8", format!("The owner of {shard} refuses to list its keys.")));
        };
        end = pages.iter().all(|page| page.end);
        let before = found.len();
        found.extend(pages.into_iter().flat_map(|page| page.pairs));
        holds(end || found.len() > before, "P10", || format!("A scan of {shard} never ends."))?;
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

    fn check_stores(checker: &mut ShardChecker, owned: [&[ShardId]; 2]) -> Result<(), Violation> {
        let master = Master::new(1, &[GroupId(1), GroupId(2)], &[], vec![GroupId(1)]);
        let stores = owned.map(|owned| Store::new(Limits::default(), 1, owned));
        checker.check(&master, (1..).map(group).zip(&stores))
    }

    #[track_caller]
    fn assert_begins(verdict: Result<(), Violation>, words: &str) {
        let text = verdict.unwrap_err().to_string();
        assert!(text.starts_with(words), "{text}");
    }

    #[test]
    fn two_owners_are_noticed() {
        let both = check_stores(&mut ShardChecker::default(), [&[ShardId(0)], &[ShardId(0)]]);
        assert_begins(both, "P8: g2 serves shard 0, but g1 would still answer");
    }

    #[test]
    fn an_epoch_at_two_groups_and_a_fence_that_falls_are_noticed() {
        let mut checker = ShardChecker::default();
        assert_eq!(check_stores(&mut checker, [&[ShardId(0)], &[]]), Ok(()));
        let other = check_stores(&mut checker, [&[], &[ShardId(0)]]);
        assert_begins(other, "P8: g1 has forgotten a move of shard 0");
        let lost = check_stores(&mut checker, [&[], &[]]);
        assert!(lost.is_err());
        checker.fences.clear();
        let lost = check_stores(&mut checker, [&[], &[]]);
        assert_begins(lost, "P6: g1 has deleted shard 0");
        checker.fences.clear();
        let other = check_stores(&mut checker, [&[], &[ShardId(0)]]);
        assert_begins(other, "P8: g2 answers for shard 0 from an outdated copy");
    }

    #[test]
    fn lost_and_duplicate_writes_are_detected() {
        let mut checker = ShardChecker::default();
        let request = request(Op::Append { key: b"k".to_vec(), value: b"x".to_vec() });
        assert_eq!(checker.on_reply(&request, &Reply::Written { length: 1, version: 1 }), Ok(()));
        assert!(checker.on_reply(&request, &Reply::Written { length: 2, version: 2 }).is_err());
        assert!(check_stores(&mut checker, [&[ShardId(0)], &[]]).is_err_and(|it| it.property == "P6"));
    }

    #[test]
    fn an_old_read_and_a_lock_at_rest_are_noticed() {
        let mut checker = ShardChecker::default();
        let op = Op::Put { key: b"k".to_vec(), value: b"x".to_vec() };
        assert_eq!(checker.on_reply(&request(op), &Reply::Written { length: 1, version: 1 }), Ok(()));
        let read = Query::Get { shard: ShardId(0), key: b"k".to_vec() };
        assert_eq!(checker.on_read(&read, &Answer::Value(Some((b"x".to_vec(), 1))), 1), Ok(()));
        let old = checker.on_read(&read, &Answer::Value(None), 1);
        assert!(old.is_err_and(|it| it.property == "P7"));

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
        assert_begins(rest, "P10: A transaction at g1 never ends");
    }
}
