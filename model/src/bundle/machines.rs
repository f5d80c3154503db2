//! The states and steps of the groups, which are the shipped state machine. All their shards are watched, and all keys
//! belong to a tenant with storage limits.

use std::sync::Arc;

use kvstore::command::{Reply, ShardId};
use kvstore::entry::GroupCommand;
use kvstore::limits::Limits;
use kvstore::mirror::{self, Era, MirrorCommand, Pair, RoleChange};
use kvstore::quota::{Grant, GrantNumber, PerResource, QuotaCommand, StorageGrant};
use kvstore::store::Store;
use kvstore::txn::{Attempt, TxnDuty, TxnState};
use paxos::codec;
use paxos::ids::LogTime;
use paxos::rsm::concerns::{Duties, Memory};
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::{RequestId, StateMachine};
use shardmaster::tenants::{Tenant, TenantTable};

use super::bounds::{Bounds, PREFIX, SHARDS, request, shard};
use crate::groups::{batch_of, check, enter_at, entry, hash_of_store, is_serving, tick_of};
use crate::hashed::{Hashed, Shared};
use crate::memo::Memo;
use crate::steps::{Checked, Steps};
use crate::txn::moves;

/// A limit that no model reaches.
const PLENTY: u64 = 1 << 20;

type Replies = Vec<(RequestId, Reply)>;
pub(super) type Groups = Vec<Shared<Group>>;

/// The state of a group, with values derived from it.
pub(super) struct Group {
    pub(super) store: Store,
    pub(super) owned: Vec<ShardId>,
    pub(super) duties: Vec<TxnDuty>,
    /// The undecided attempts, with their transactions.
    pub(super) bundles: Vec<(Attempt, Vec<RequestId>)>,
}

/// A group after a batch, and its output.
pub(super) struct Done {
    pub(super) group: Shared<Group>,
    pub(super) replies: Replies,
    pub(super) due: Vec<TxnDuty>,
}

/// All states and steps of groups in a search.
pub(super) struct Machines {
    bounds: Bounds,
    limits: Limits,
    pub(super) batches: Steps<Arc<Done>>,
    moves: Steps<([Shared<Group>; 2], Replies)>,
    groups: Memo<Checked<Shared<Group>>>,
}

impl Machines {
    pub(super) fn new(bounds: &Bounds) -> Machines {
        let limits = Limits { txn_bytes: bounds.txn_bytes, ..Limits::default() };
        Machines {
            bounds: bounds.clone(),
            limits,
            batches: Steps::default(),
            moves: Steps::default(),
            groups: Memo::default(),
        }
    }

    /// A group at the beginning of the search.
    pub(super) fn first(&self, at: usize) -> Checked<Shared<Group>> {
        let bounds = &self.bounds;
        let mut store = self.empty(at);
        enter_at(&mut store, tick_of(1, None), None);
        let tenant =
            Tenant { name: "t".into(), prefix: PREFIX.into(), storage: [Some(PLENTY); 2], rates: [None; 2] };
        let table = TenantTable { version: 1, tenants: Arc::new(vec![tenant]) };
        let [keys, bytes] = [bounds.allowance, PLENTY].map(|ceiling| StorageGrant { ceiling, is_full: true });
        let grant = Grant { storage: PerResource { keys, bytes }, rates: [0; 2] };
        let mut entries = vec![
            entry(GroupCommand::Watch { shards: store.shards().collect(), previous: false }),
            entry(GroupCommand::Quota(QuotaCommand::Install(GrantNumber { term: 1, step: 1 }, table))),
            entry(GroupCommand::Quota(QuotaCommand::Grant(GrantNumber { term: 1, step: 2 }, vec![grant]))),
        ];
        entries.extend((!bounds.upgrades).then(|| entry(GroupCommand::StartBundles)));
        entries.extend(bounds.pauses.map(|name| role_change(shard(name), 0)));
        // The group refuses the operations of the others.
        entries.extend(
            bounds
                .before
                .iter()
                .zip(bounds.ops.len()..)
                .map(|(op, number)| codec::encode(&request(number, op))),
        );
        Ok(self.log(at, &self.group(at, store)?, &entries, bounds.age_ms)?.group.clone())
    }

    /// Applies a batch after this much log time. No led time passes.
    pub(super) fn log(
        &self,
        at: usize,
        group: &Shared<Group>,
        entries: &[Vec<u8>],
        after_ms: u64,
    ) -> Checked<Arc<Done>> {
        self.batches.take(&(group, entries, after_ms), || {
            let mut store = group.store.clone();
            let mut batch = batch_of(entries);
            let mut replies = Vec::new();
            batch.need(Formats::NEWEST);
            batch.tick(tick_of(1, Some(0)));
            let batch = batch.finish(LogTime(store.log_time().0 + after_ms));
            store.apply_each(&batch, |id, reply| replies.push((id, reply)));
            let is_switched =
                group.store.has_bundles() || entries.contains(&entry(GroupCommand::StartBundles));
            if store.has_bundles() != is_switched {
                return Err("P5: a group has bundles exactly from the entry that turns them on".into());
            }
            let due = store.due();
            Ok(Arc::new(Done { group: self.group(at, store)?, replies, due }))
        })
    }

    /// A move begins or continues, as far as it can.
    pub(super) fn advance_move(&self, groups: &mut Groups, shard: ShardId) -> Checked<Replies> {
        let ends = [self.bounds.first_owner(shard), self.bounds.next_owner(shard)];
        let (moved, replies) = self.moves.take(&ends.map(|at| &groups[at]), || {
            let mut stores = ends.map(|at| groups[at].store.clone());
            let replies = moves::advance_move(stores.each_mut(), shard, ends);
            let [source, destination] = stores;
            Ok(([self.group(ends[0], source)?, self.group(ends[1], destination)?], replies))
        })?;
        for (at, group) in ends.into_iter().zip(moved) {
            groups[at] = group;
        }
        Ok(replies)
    }

    fn empty(&self, at: usize) -> Store {
        let owned: Vec<_> =
            (0..SHARDS).map(ShardId).filter(|shard| self.bounds.first_owner(*shard) == at).collect();
        Store::without_bundles(self.limits.clone(), SHARDS, &owned)
    }

    fn group(&self, at: usize, mut store: Store) -> Checked<Shared<Group>> {
        // Neither is part of the state.
        drop((store.due(), store.discarded()));
        let hash = hash_of_store(at, &store);
        self.groups.get_or(hash, || {
            check(self.empty(at), &store)?;
            let undecided = store.txns().into_iter().filter(|txn| txn.state == TxnState::Undecided);
            let bundles = undecided.map(|txn| (txn.attempt, store.bundled(&txn.attempt))).collect();
            let owned =
                store.copies().iter().filter(|copy| is_serving(copy.phase)).map(|copy| copy.shard).collect();
            Ok(Arc::new(Hashed { hash, value: Group { owned, duties: store.txn_duties(), bundles, store } }))
        })
    }
}

/// The entry of a mirror that pairs a shard, pauses it, or resumes it, after this number of earlier ones.
pub(super) fn role_change(shard: ShardId, earlier: usize) -> Vec<u8> {
    let pair = Pair { id: 1, peer: 2, ..Pair::default() };
    let changes = [RoleChange::Pair(pair, Era::default()), RoleChange::Pause(PLENTY), RoleChange::Resume];
    let actions = vec![(shard, mirror::Action::Change(earlier as u64, changes[earlier]))];
    entry(GroupCommand::Mirror(MirrorCommand { peer: pair.peer, ballot: 1, log_time: LogTime(0), actions }))
}
