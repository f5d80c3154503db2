//! Two groups and the shardmaster, with their moves and transactions. The messages of these two protocols arrive in
//! order, because other models check them.

use std::collections::BTreeSet;
use std::sync::Arc;

use kvstore::command::{Reply, ShardId};
use kvstore::handoff::HandoffCommand;
use kvstore::limits::Limits;
use kvstore::query::CopyPhase;
use kvstore::store::Store;
use kvstore::txn::TxnCommand;
use paxos::ids::{Incarnation, LogTime, NodeId, Slot};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::state_machine::{RequestId, StateMachine};
use shardmaster::command::{self, Command};
use shardmaster::group::{Group, NodeInfo};
use shardmaster::ids::GroupRef;
use shardmaster::master::Master;
use shardmaster::query::{Answer, Query};
use shardmaster::tenants::Tenancy;

use crate::groups::{GROUPS, SENDER, apply_batch, batch_of, check, entry, group, hash_of_store};
use crate::hashed::{Hashed, Shared};
use crate::steps::{Checked, Steps};
use crate::txn::bounds::SHARDS;

type Replies = Arc<[(RequestId, Reply)]>;

/// The replicated states.
#[derive(Clone, PartialEq, Hash)]
pub(super) struct Cluster {
    pub(super) stores: [Shared<Store>; GROUPS],
    pub(super) master: Shared<Master>,
}

impl Cluster {
    /// The index of the group that serves a shard. There is none while the shard is frozen.
    pub(super) fn owner(&self, shard: ShardId) -> Option<usize> {
        self.stores.iter().position(|store| store.shard_status(shard).is_some())
    }

    /// The newest complete copy of each shard.
    pub(super) fn copies(&self) -> impl Iterator<Item = (&Store, ShardId)> {
        (0..SHARDS).map(ShardId).filter_map(|shard| {
            let is_frozen = |store: &Shared<Store>| {
                store.copies().iter().any(|copy| (copy.shard, copy.phase) == (shard, CopyPhase::Frozen))
            };
            Some((
                &self.stores[self.owner(shard).or_else(|| self.stores.iter().position(is_frozen))?].value,
                shard,
            ))
        })
    }

    pub(super) fn keys(&self) -> BTreeSet<Vec<u8>> {
        self.copies().flat_map(|(store, shard)| store.copy_pairs(shard)).map(|(pair, _)| pair.key).collect()
    }

    pub(super) fn tenancy(&self) -> (Tenancy, Vec<Group>) {
        let Answer::Tenants(tenancy, groups) = self.master.query(&Query::Tenants) else {
            unreachable!("another answer")
        };
        (tenancy, groups)
    }
}

/// The steps of the state machines in a search.
pub(super) struct Machines {
    stores: Steps<(Shared<Store>, Replies)>,
    master: Steps<Shared<Master>>,
    moves: Steps<Cluster>,
}

fn shared(at: usize, store: Store) -> Shared<Store> {
    Arc::new(Hashed { hash: hash_of_store(at, &store), value: store })
}

impl Machines {
    pub(super) fn new() -> Machines {
        Machines { stores: Steps::default(), master: Steps::default(), moves: Steps::default() }
    }

    pub(super) fn steps_taken(&self) -> usize {
        self.stores.count() + self.master.count()
    }

    /// A new cluster whose shards are in the groups with these indexes.
    pub(super) fn cluster(&self, owners: [usize; SHARDS as usize]) -> Checked<Cluster> {
        let store = |at| {
            let owned = (0..SHARDS).filter(|shard| owners[usize::from(*shard)] == at).map(ShardId);
            shared(at, Store::new(Limits::default(), SHARDS, &owned.collect::<Vec<_>>()))
        };
        let ids = owners.map(|at| group(at).group);
        let limits = shardmaster::limits::Limits { requests_remembered: 0, ..Default::default() };
        let master = Hashed::new(Master::with_limits(limits, SHARDS, &ids, &[], ids.into()));
        let mut cluster = Cluster { stores: std::array::from_fn(store), master };
        let [peer, client, http] = ["n:1", "n:2", "n:3"].map(String::from);
        self.submit(
            &mut cluster,
            Command::Register(NodeInfo { node: NodeId(1), incarnation: Incarnation(1), peer, client, http }),
        )?;
        Ok(cluster)
    }

    pub(super) fn log(&self, cluster: &mut Cluster, at: usize, entry: &[u8]) -> Checked<Replies> {
        self.log_batch(cluster, at, &[entry.to_vec()])
    }

    pub(super) fn log_batch(
        &self,
        cluster: &mut Cluster,
        at: usize,
        entries: &[Vec<u8>],
    ) -> Checked<Replies> {
        let (after, replies) = self.stores.take(&(&cluster.stores[at], entries), || {
            let mut store = cluster.stores[at].value.clone();
            let replies = apply_batch(&mut store, batch_of(entries)).into();
            check(Store::new(Limits::default(), SHARDS, &[]), &store)?;
            Ok((shared(at, store), replies))
        })?;
        cluster.stores[at] = after;
        Ok(replies)
    }

    pub(super) fn submit(&self, cluster: &mut Cluster, command: Command) -> Checked<()> {
        cluster.master = self.master.take(&(&cluster.master, &command), || {
            let mut master = cluster.master.value.clone();
            let mut batch = BatchBuilder::default();
            batch.push(&command::Request { id: SENDER, command: command.clone() }.encode());
            batch.need(command.formats());
            master.apply(Slot(0), &batch.finish(LogTime(0)), &mut Vec::new());
            if master.clone().restore(&mut master.pages()).as_ref() != Ok(&master) {
                return Err("a shardmaster that is restored from its snapshot is another one".into());
            }
            Ok(Hashed::new(master))
        })?;
        Ok(())
    }

    /// Continues the move until a shard freezes, or until nothing is left to do.
    pub(super) fn move_on(&self, cluster: &mut Cluster) -> Checked<()> {
        *cluster = self.moves.take(cluster, || {
            let is_whole =
                |cluster: &Cluster| (0..SHARDS).all(|shard| cluster.owner(ShardId(shard)).is_some());
            let mut next = cluster.clone();
            while self.hand_off(&mut next)? && (is_whole(&next) || !is_whole(cluster)) {}
            Ok(next)
        })?;
        Ok(())
    }

    /// Delivers the next message of a move that has an effect. Returns whether there is one.
    fn hand_off(&self, cluster: &mut Cluster) -> Checked<bool> {
        let before = cluster.clone();
        let orders = before.master.duties().into_iter();
        let mut messages: Vec<_> = orders.map(|duty| (duty.to, HandoffCommand::Order(duty.order))).collect();
        for (at, store) in before.stores.iter().enumerate() {
            let Some(own) = before.master.groups().nth(at).map(|group| group.group_ref) else { continue };
            for duty in store.duties() {
                messages.extend(duty.messages(own).into_iter().map(|command| (duty.from, command)));
                messages
                    .extend(duty.take(before.stores[1 - at].query(&duty.pull())).map(|chunk| (own, chunk)));
            }
        }
        for (from, command) in messages {
            for (_, reply) in self.log(cluster, position(from), &entry(command))?.iter() {
                if let Reply::Handoff(reply) = reply
                    && let Some(report) = reply.report
                {
                    self.submit(cluster, Command::Report { from, report })?;
                }
            }
            if *cluster != before {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Delivers the next message or answer of a transaction that has an effect.
    pub(super) fn commit_on(&self, cluster: &mut Cluster) -> Checked<()> {
        let before = cluster.clone();
        for duty in before.stores.iter().flat_map(|store| store.txn_duties()).filter(|duty| duty.urgent) {
            let mut next: Option<TxnCommand> = Some(duty.command.clone());
            while *cluster == before
                && let Some(command) = next.take()
                && let Some(at) = cluster.owner(command.to())
            {
                for (_, reply) in self.log(cluster, at, &entry(command.clone()))?.iter() {
                    if let Reply::CrossGroup(answer) = reply
                        && command == duty.command
                    {
                        next = duty.take((**answer).clone());
                    }
                }
            }
        }
        Ok(())
    }
}

/// The index of a group, in any generation.
pub(super) fn position(of: GroupRef) -> usize {
    usize::from(of.group != group(0).group)
}
