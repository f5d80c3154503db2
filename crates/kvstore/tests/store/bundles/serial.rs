//! Compares two groups under random transactions and a faulty network with one store that runs the same transactions
//! one at a time: replies, changelogs, cluster snapshots and salvaged records (P7, P9, P11, P14).

use std::collections::BTreeMap;

use kvstore::command::{Op, Reply, ShardId};
use kvstore::entry::GroupCommand;
use kvstore::key::shard_of;
use kvstore::limits::{BUNDLE_WAIT_MS, Limits};
use kvstore::machine::Machine;
use kvstore::query::Change;
use kvstore::salvage::Salvage;
use kvstore::store::Store;
use kvstore::txn::{Compare, Condition, Decision, Relation, Txn, TxnCommand, TxnOp, TxnResult};
use paxos::ids::{Generation, GroupId};
use paxos::rsm::concerns::Duties;
use paxos::rsm::state_machine::StateMachine;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use shardmaster::ids::GroupRef;

use super::{Cluster, entry, owner};
use crate::backups::Snapshot;
use crate::common::{SHARDS, between_groups, key};
use crate::expiry::Group;
use crate::watching::changes;

#[derive(Clone, Debug)]
enum Event {
    /// Transactions, each with the rank of its age.
    Submit(Vec<(u8, Txn)>),
    Retry(Index),
    /// Delivers a message, and maybe all others for the same group with it.
    Deliver(Index, bool),
    Repeat(Index),
    Lose(Index),
    Expire(Index),
    Pass(usize),
    Restart(usize),
}

fn keys() -> Vec<Vec<u8>> {
    vec![key(0, 0), key(0, 1), key(1, 0), key(2, 0), key(2, 1), key(3, 0)]
}

fn any_txn() -> impl Strategy<Value = Txn> {
    let op = (0..12, select(keys()), select(keys())).prop_map(|(kind, key, from)| match kind {
        0 => TxnOp::Get { key },
        1 | 2 => TxnOp::Put { key, value: b"1".to_vec() },
        3 => TxnOp::Append { key, value: b"00000".to_vec() },
        4 => TxnOp::Delete { key },
        5 => TxnOp::Cas { key, expected: Some(b"1".to_vec()), value: b"x".to_vec() },
        6 => TxnOp::Copy { key, from },
        _ => TxnOp::Incr { key, by: 1 },
    });
    let conditions = vec![
        Condition::Version(Relation::Equal, 0),
        Condition::Number(Relation::Less, 3),
        Condition::ThenExpires { held: true, ttl_ms: Some(500) },
        Condition::ThenExpires { held: true, ttl_ms: Some(700) },
        Condition::ThenExpires { held: true, ttl_ms: None },
        Condition::ThenKeepsDeadline { held: true },
        Condition::Deadline(None),
        // No led time passes, so a deadline equals its time to live.
        Condition::Deadline(Some(500)),
    ];
    let compare =
        (select(keys()), select(conditions)).prop_map(|(key, condition)| Compare { key, condition });
    (
        prop::collection::vec(compare, 0..3),
        prop::collection::vec(op.clone(), 1..4),
        prop::collection::vec(op, 0..2),
        prop::bool::weighted(0.3),
    )
        .prop_map(|(mut compares, then, otherwise, is_large)| {
            compares.extend(
                is_large.then(|| Compare { key: then[0].key().to_vec(), condition: Condition::Large }),
            );
            Txn { compares, then, otherwise }
        })
}

fn any_event() -> impl Strategy<Value = Event> {
    prop_oneof![
        3 => prop::collection::vec((any::<u8>(), any_txn()), 1..8).prop_map(Event::Submit),
        2 => any::<Index>().prop_map(Event::Retry),
        16 => any::<(Index, bool)>().prop_map(|(at, joins)| Event::Deliver(at, joins)),
        2 => any::<Index>().prop_map(Event::Repeat),
        1 => any::<Index>().prop_map(Event::Lose),
        1 => any::<Index>().prop_map(Event::Expire),
        1 => (0..2_usize).prop_map(Event::Pass),
        1 => (0..2_usize).prop_map(Event::Restart),
    ]
}

struct World {
    cluster: Cluster,
    reference: Group,
    txns: BTreeMap<u128, Txn>,
    /// Number of requests without a reply.
    unanswered: usize,
    network: Vec<TxnCommand>,
    delivered: Vec<TxnCommand>,
}

fn history(store: &Store, key: &[u8]) -> Vec<Change> {
    changes(store, shard_of(key, SHARDS), 0).into_iter().filter(|change| change.key == key).collect()
}

impl World {
    fn new(limits: &Limits) -> World {
        let mut cluster = Cluster::new(limits);
        let mut reference = Group::new(crate::common::store(limits.clone()));
        let watch = GroupCommand::Watch { shards: (0..SHARDS).map(ShardId).collect(), previous: false };
        cluster.broadcast(&watch);
        reference.log(0, &[between_groups(watch)]);
        World {
            cluster,
            reference,
            txns: BTreeMap::new(),
            unanswered: 0,
            network: Vec::new(),
            delivered: Vec::new(),
        }
    }

    fn history(&self, key: &[u8]) -> Vec<Change> {
        history(&self.cluster.groups[owner(shard_of(key, SHARDS))].store, key)
    }

    fn step(&mut self, event: Event) {
        match event {
            Event::Submit(txns) => {
                let clients: Vec<_> = txns.into_iter().map(|(age, txn)| self.add(age, txn)).collect();
                self.send(&clients);
            }
            Event::Retry(at) if !self.txns.is_empty() => {
                self.send(&[**at.get(&Vec::from_iter(self.txns.keys()))])
            }
            Event::Deliver(at, joins) if !self.network.is_empty() => {
                let chosen = at.get(&self.network).clone();
                let is_taken =
                    |it: &mut TxnCommand| *it == chosen || (joins && owner(it.to()) == owner(chosen.to()));
                let commands = self.network.extract_if(.., is_taken).collect();
                self.deliver(commands);
            }
            Event::Repeat(at) if !self.delivered.is_empty() => {
                self.deliver(vec![at.get(&self.delivered).clone()])
            }
            Event::Lose(at) if !self.network.is_empty() => {
                drop(self.network.remove(at.index(self.network.len())))
            }
            Event::Expire(at) if !self.network.is_empty() => {
                self.deliver(vec![TxnCommand::Expire { attempt: at.get(&self.network).attempt() }]);
            }
            Event::Pass(at) => self.cluster.pass(at, BUNDLE_WAIT_MS),
            Event::Restart(at) => {
                let store = &mut self.cluster.groups[at].store;
                let restored = store.clone().restore(&mut store.pages()).unwrap();
                assert_eq!(restored, *store);
                *store = restored;
                self.network.extend(store.txn_duties().into_iter().map(|duty| duty.command));
            }
            _ => {}
        }
        self.network
            .extend(self.cluster.groups.iter_mut().flat_map(|it| it.store.due()).map(|duty| duty.command));
        self.check_replies();
    }

    /// Adds a client, whose transaction compares the present versions.
    fn add(&mut self, age: u8, mut txn: Txn) -> u128 {
        for Compare { key, condition } in &mut txn.compares {
            if let Condition::Version(_, version) = condition {
                *version = self.history(key).last().map_or(0, |change| change.version);
            }
        }
        let client = u128::from(age) * 1000 + self.txns.len() as u128 + 1;
        self.txns.insert(client, txn);
        client
    }

    fn send(&mut self, clients: &[u128]) {
        let mut batches = [Vec::new(), Vec::new()];
        for client in clients {
            let txn = self.txns[client].clone();
            batches[owner(shard_of(txn.first_key().unwrap(), SHARDS))]
                .push(entry(*client, Op::Txn(txn.into())));
        }
        for (at, batch) in batches.iter().enumerate() {
            self.cluster.log(at, batch);
        }
        self.unanswered += clients.len();
    }

    fn deliver(&mut self, commands: Vec<TxnCommand>) {
        self.delivered.extend(commands.clone());
        self.network.extend(self.cluster.deliver(commands));
    }

    /// Replaces a version by that of the same change in the reference, whose shards may order different keys otherwise.
    fn translate(&self, key: &[u8], version: &mut u64) {
        if *version != 0 {
            let at = self.history(key).iter().position(|change| change.version == *version).unwrap();
            *version = history(&self.reference.store, key)[at].version;
        }
    }

    fn check_replies(&mut self) {
        let replies = std::mem::take(&mut self.cluster.replies);
        self.unanswered -= replies.len();
        let has_bundle = replies.len() > 1;
        for (client, mut reply) in
            replies.into_iter().filter(|(_, reply)| !matches!(reply, Reply::Refused(_)))
        {
            let mut txn = self.txns[&client].clone();
            for Compare { key, condition } in &mut txn.compares {
                if let Condition::Version(_, version) = condition {
                    self.translate(key, version);
                }
            }
            if let Reply::Txn(reply) = &mut reply {
                let ops = if reply.held { &txn.then } else { &txn.otherwise };
                for (op, result) in ops.iter().zip(&mut reply.results) {
                    if let TxnResult::Value(Some((_, version))) = result {
                        self.translate(op.key(), version);
                    }
                }
            }
            assert_eq!(self.reference.log(0, &[entry(client, Op::Txn(txn.into()))]), [reply]);
        }
        if has_bundle {
            self.check_records();
        }
    }

    fn check_records(&self) {
        let snapshot = |groups: &[Group]| -> Vec<_> {
            let mut clones: Vec<_> = groups.iter().map(|group| Group::new(group.store.clone())).collect();
            Snapshot::of(&mut clones).scan().into_iter().map(|it| (it.key, it.value, it.ttl_ms)).collect()
        };
        let expected = snapshot(std::slice::from_ref(&self.reference));
        assert_eq!(snapshot(&self.cluster.groups), expected);
        let mut salvage = Salvage::new(SHARDS);
        for (group, Group { store, .. }) in (1..).map(GroupId).zip(&self.cluster.groups) {
            salvage.add(GroupRef { group, generation: Generation(1) }, Machine::Store(store.clone().into()));
        }
        salvage.finish_transactions();
        assert!(
            salvage.records().map(|(key, value, ttl_ms)| (key.to_vec(), value.to_vec(), ttl_ms)).eq(expected)
        );
    }

    /// Ends all transactions without a timeout.
    fn finish(&mut self) {
        for _ in 0..200 {
            for duty in
                self.cluster.groups.iter().flat_map(|group| group.store.txn_duties()).collect::<Vec<_>>()
            {
                let results = self.cluster.deliver(vec![duty.command]);
                self.cluster.deliver(results);
                self.check_replies();
            }
        }
        assert!(self.cluster.groups.iter().all(|group| group.store.is_idle()));
        assert_eq!(self.unanswered, 0);
        self.check_records();
        let kinds = |changes: Vec<Change>| Vec::from_iter(changes.into_iter().map(|change| change.kind));
        for key in keys() {
            assert_eq!(kinds(self.history(&key)), kinds(history(&self.reference.store, &key)));
        }
    }
}

#[test]
fn bundles_equal_a_serial_execution() {
    let series = std::cell::Cell::new(0);
    let config = ProptestConfig { cases: ProptestConfig::default().cases / 4, ..ProptestConfig::default() };
    proptest!(config, |(events in prop::collection::vec(any_event(), 0..80), txn_bytes in select(vec![40, 1 << 20]))| {
        let mut world = World::new(&Limits { txn_bytes, ..Limits::default() });
        for event in events {
            world.step(event);
        }
        world.finish();
        let is_series = |it: &&TxnCommand| matches!(it, TxnCommand::Decide { decision: Decision::Series { .. }, .. });
        series.set(series.get() + world.delivered.iter().filter(is_series).count());
    });
    assert!(series.get() > 0, "some bundles had several writers");
}
