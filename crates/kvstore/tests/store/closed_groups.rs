//! A group that is closed for a cluster snapshot reveals no later write, even to reads that don't wait (P14).

use kvstore::cluster_snapshot::{ClusterSnapshotCommand, ClusterSnapshotId};
use kvstore::command::ShardId;
use kvstore::machine::{self, Machine};
use kvstore::query::{Answer, Query, ShardCursor};
use kvstore::store::Store;
use paxos::rsm::concerns::Queries;
use paxos::rsm::state_machine::StateMachine;

use crate::backups::{close, command};
use crate::common::key;
use crate::expiry::{Group, put_for};

/// The answers to all kinds of stale reads of the first key in shard 0.
fn read(store: &Store) -> [machine::Answer; 5] {
    let shard = ShardId(0);
    let replica = Machine::Store(Box::new(store.clone()));
    let shards = || vec![ShardCursor { shard, after: None }];
    let queries = [
        machine::Query::SizeLimited(Query::Get { shard, key: key(0, 0) }),
        machine::Query::SizeLimited(Query::Keys(vec![(shard, key(0, 0))])),
        machine::Query::Store(Query::Ttl { shard, key: key(0, 0) }),
        machine::Query::Store(Query::Scan {
            shards: shards(),
            prefix: Vec::new(),
            limit: 9,
            keys_only: false,
        }),
        machine::Query::Store(Query::ScanTtls { shards: shards(), prefix: Vec::new(), limit: 9 }),
    ];
    queries.map(|query| {
        let answer = replica.query(&query);
        assert!(replica.query_if_short(&query).is_none_or(|short| short == answer));
        answer
    })
}

#[test]
fn stale_reads_see_a_write_only_after_the_group_has_opened() {
    let mut group = Group::whole();
    let before = read(&group.store);
    command(&mut group, close(1, 0));
    group.ask(0, put_for(key(0, 0), 1_000));
    assert_eq!(read(&group.store), before);

    let restarted = Group::whole().store.restore(&mut group.store.pages()).unwrap();
    for answer in read(&restarted) {
        assert_eq!(answer, machine::Answer::Store(Answer::Awaiting { shard: ShardId(0) }));
    }

    command(&mut group, ClusterSnapshotCommand::Open(ClusterSnapshotId(1)));
    for (after, before) in read(&group.store).into_iter().zip(before) {
        assert_ne!(after, before);
    }
}
