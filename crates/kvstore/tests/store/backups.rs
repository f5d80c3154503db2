//! Reads cluster snapshots page by page, and restores them in another group.

use kvstore::backup::{Export, Header, Part, Position, RestoreCommand, RestoreRefusal, RestoreReply};
use kvstore::cluster_snapshot::{
    ClusterSnapshotAnswer, ClusterSnapshotCommand, ClusterSnapshotId, ClusterSnapshotQuery,
    ClusterSnapshotReply, Entry, Manifest, Reader,
};
use kvstore::command::{Op, Refusal, Reply, ShardId};
use kvstore::entry::GroupCommand;
use kvstore::limits::{Limits, VALUE_BYTES_MAX};
use kvstore::query::{Answer, Query};
use kvstore::store::Store;
use kvstore::txn::{Conflict, Txn, TxnAnswer, TxnOp};
use paxos::codec;
use paxos::ids::{Generation, GroupId, LogTime};
use paxos::rsm::concerns::Time;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::GroupRef;

use crate::common::{SHARDS, between_groups, incr, key, put, request};
use crate::expiry::Group;

const ID: ClusterSnapshotId = ClusterSnapshotId(1);

pub(crate) fn command(group: &mut Group, command: ClusterSnapshotCommand) -> ClusterSnapshotReply {
    match group.log(0, &[between_groups(GroupCommand::ClusterSnapshot(command))]).pop() {
        Some(Reply::ClusterSnapshot(reply)) => reply,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn close(id: u128, after: u64) -> ClusterSnapshotCommand {
    ClusterSnapshotCommand::Close { id: ClusterSnapshotId(id), after, hold_ms: 300, watch: false }
}

/// A cluster snapshot of groups, which are numbered from 0.
pub(crate) struct Snapshot {
    stores: Vec<Store>,
    manifest: Manifest,
}

fn read(stores: &[Store], at: GroupRef, query: ClusterSnapshotQuery) -> ClusterSnapshotAnswer {
    match stores[at.group.0 as usize].query(&Query::InClusterSnapshot(ID, Box::new(query))) {
        Answer::InClusterSnapshot(answer) => answer,
        other => panic!("{other:?}"),
    }
}

impl Snapshot {
    pub(crate) fn of(groups: &mut [Group]) -> Snapshot {
        groups
            .iter_mut()
            .for_each(|group| assert_eq!(command(group, close(1, 0)), ClusterSnapshotReply::Closed));
        let stores: Vec<Store> = groups.iter().map(|group| group.store.clone()).collect();
        let mut summaries = Vec::new();
        let mut commits = Vec::new();
        for at in
            (0..stores.len() as u32).map(|at| GroupRef { group: GroupId(at), generation: Generation(1) })
        {
            let ClusterSnapshotAnswer::Summary(summary) = read(&stores, at, ClusterSnapshotQuery::Summary)
            else {
                panic!()
            };
            let ClusterSnapshotAnswer::Commits(page, true) =
                read(&stores, at, ClusterSnapshotQuery::Commits { after: None })
            else {
                panic!()
            };
            summaries.push((at, summary));
            commits.extend(page);
        }
        let mut manifest = Manifest::new(SHARDS, summaries).unwrap();
        manifest.add_commits(commits);
        Snapshot { stores, manifest }
    }

    pub(crate) fn scan(&self) -> Vec<Entry> {
        let mut reader = Reader::of_prefix(&self.manifest, b"", false);
        let mut all = Vec::new();
        loop {
            while let Some((at, query)) = reader.request() {
                let ClusterSnapshotAnswer::Entries(entries, end) = read(&self.stores, at, query) else {
                    panic!()
                };
                reader.add(at, entries, end);
            }
            let Some(entries) = reader.take(&self.manifest) else { return all };
            all.extend(entries);
        }
    }

    fn parts(&self, from: Position) -> Vec<Part> {
        let mut export = Export::new(&self.manifest, from);
        let mut parts = Vec::new();
        while let Some((at, query)) = export.request(&self.manifest) {
            parts.extend(export.take(&self.manifest, read(&self.stores, at, query)).unwrap());
        }
        parts
    }
}

fn waiting() -> Group {
    Group::new(Store::awaiting_backup(Limits::default(), SHARDS, &[0, 1, 2, 3].map(ShardId)))
}

fn restore(group: &mut Group, command: RestoreCommand) -> RestoreReply {
    match group.log(0, &[between_groups(GroupCommand::Restore(command))]).pop() {
        Some(Reply::Restore(reply)) => *reply,
        other => panic!("{other:?}"),
    }
}

fn begin(backup: ClusterSnapshotId) -> RestoreCommand {
    RestoreCommand::Begin { backup, revision: 1 << 27, log_time: LogTime(500) }
}

fn load(group: &mut Group, parts: &[Part]) {
    restore(group, begin(ID));
    for part in parts {
        assert_eq!(
            restore(group, RestoreCommand::Load { backup: ID, part: part.clone().into() }),
            RestoreReply::Loaded
        );
    }
}

fn txn(then: Vec<TxnOp>) -> Op {
    Op::Txn(Box::new(Txn { then, ..Txn::default() }))
}

#[test]
fn pending_writes_are_applied_wherever_pages_end_and_a_backup_continues_after_any_part() {
    let mut home = Group::of(&[0, 1]);
    let mut other = Group::of(&[2, 3]);
    // Two of these values fill a page.
    let value = |byte| vec![byte; 400 << 10];
    for n in 0..6 {
        home.ask(0, Op::Put { key: key(0, n), value: value(1) });
        other.ask(0, Op::Put { key: key(2, 2 * n), value: value(1) });
    }
    let mut ops = vec![TxnOp::Delete { key: key(0, 0) }];
    ops.extend([0, 2, 4, 10].map(|n| TxnOp::Delete { key: key(2, n) }));
    ops.extend([1, 3, 6, 7, 9, 11].map(|n| TxnOp::Put { key: key(2, n), value: value(2) }));
    let entry = home.entry(txn(ops));
    home.log(0, &[entry]);
    let prepare = home.store.txn_duties().into_iter().find(|duty| duty.urgent).unwrap();
    let Some(Reply::CrossGroup(vote)) = other.log(0, &[between_groups(prepare.command.clone())]).pop() else {
        panic!()
    };
    home.log(0, &[between_groups(prepare.take(*vote).unwrap())]);

    let mut expected: Vec<_> = (1..6).map(|n| (key(0, n), 1)).chain([(key(2, 8), 1)]).collect();
    expected.extend([1, 3, 6, 7, 9, 11].map(|n| (key(2, n), 2)));
    expected.sort();
    let brief = |snapshot: &Snapshot| {
        snapshot.scan().into_iter().map(|entry| (entry.key, entry.value[0])).collect::<Vec<_>>()
    };
    let snapshot = Snapshot::of(&mut [home, other]);
    assert_eq!(brief(&snapshot), expected);

    let parts = snapshot.parts(Position::default());
    let header = Header::new(1, ID, Vec::new(), &snapshot.manifest, 0);
    let mut position = Position::default();
    for (at, part) in parts.iter().enumerate() {
        assert!(position.accepts(&header, part));
        assert!(part.entries.len() <= 2);
        position.advance(part);
        let mut restored = waiting();
        load(&mut restored, &[&parts[..=at], &snapshot.parts(position.clone())].concat());
        assert_eq!(brief(&Snapshot::of(&mut [restored])), expected);
    }
    assert!(position.is_end(&header));
}

#[test]
fn a_restored_shard_remembers_requests_and_ignores_late_parts() {
    let mut old = Group::whole();
    let mut new = waiting();
    old.ask(0, Op::PutFor { key: b"brief".to_vec(), value: Vec::new(), ttl_ms: 1_000 });
    let retried = [codec::encode(&request(9, 1, 0, 0, incr("n", 1)))];
    let reply = old.log(400, &retried);
    let parts = Snapshot::of(&mut [old]).parts(Position::default());
    assert_eq!(new.log(0, &retried), [Reply::Refused(Refusal::Awaiting)]);
    assert!(new.store.duties().is_empty());
    new.pass(2_000);
    load(&mut new, &parts[..2]);
    new.store = waiting().store.restore(&mut new.store.clone().pages()).unwrap();
    assert_eq!(
        restore(&mut new, begin(ClusterSnapshotId(2))),
        RestoreReply::Refused(RestoreRefusal::AnotherBackup)
    );
    load(&mut new, &parts);
    assert_eq!((new.log(0, &retried), new.store.log_time()), (reply, LogTime(500)));
    let next = codec::encode(&request(9, 2, 1, 0, incr("n", 1)));
    assert_eq!(new.log(0, &[next]), [Reply::Number { value: 2, version: (1 << 27) + 1 }]);
    let before = new.store.clone();
    load(&mut new, &parts);
    assert_eq!(new.store, before);
    assert_eq!(new.store.wakes_in_ms(), Some(600), "time in the file doesn't count");
    assert_eq!(restore(&mut Group::whole(), begin(ID)), RestoreReply::Refused(RestoreRefusal::NotWaiting));
}

#[test]
fn a_failure_after_the_client_has_given_up_leaves_checkpoints_and_backups_readable() {
    let empty = || Store::without_bundles(Limits::default(), SHARDS, &[0, 1].map(ShardId));
    // The client acknowledges the sequence of its transaction, or uses it again.
    for (sequence, formats) in
        [(2, Formats::ROOM), (1, Formats::ROOM), (2, Formats::BACKLOG), (1, Formats::BACKLOG)]
    {
        let mut home = Group::new(empty());
        home.formats = formats;
        let op = txn(vec![TxnOp::Delete { key: key(0, 0) }, TxnOp::Get { key: key(2, 0) }]);
        home.log(0, &[codec::encode(&request(9, 1, 0, 0, op))]);
        let prepare = home.store.txn_duties().into_iter().find(|duty| duty.urgent).unwrap();
        let op = Op::Incr { key: key(0, 1), by: 1 };
        let next = [codec::encode(&request(9, sequence, sequence - 1, 0, op))];
        let reply = home.log(0, &next);
        home.log(0, &[between_groups(prepare.take(TxnAnswer::Refused(Conflict::TooLarge)).unwrap())]);
        let has_late_outcome = home.store.copy_sessions(ShardId(0)).any(|(_, row)| !row.is_ordered());
        assert_eq!(
            has_late_outcome,
            formats == Formats::ROOM,
            "older batches are applied as in formats 11 (P5)"
        );

        let restarted = empty().restore(&mut home.store.pages()).unwrap();
        assert_eq!(restarted.state_hash(), home.store.state_hash());

        let mut new = waiting();
        load(&mut new, &Snapshot::of(&mut [home, Group::of(&[2, 3])]).parts(Position::default()));
        assert_eq!(new.log(0, &next), reply);
    }
}

#[test]
fn a_session_with_huge_replies_fits_into_a_log_entry_and_repeats_no_request() {
    let mut old = Group::whole();
    let mut new = waiting();
    old.ask(0, Op::Put { key: key(0, 0), value: vec![0; VALUE_BYTES_MAX - (1 << 20)] });
    let op = txn(vec![TxnOp::Get { key: key(0, 0) }, TxnOp::Incr { key: key(0, 1), by: 1 }]);
    let requests = [1, 2, 3].map(|sequence| codec::encode(&request(9, sequence, 0, 0, op.clone())));
    let replies = old.log(0, &requests);
    let parts = Snapshot::of(&mut [old]).parts(Position::default());
    assert!(parts.iter().all(|part| codec::encode(part).len() < 2 * VALUE_BYTES_MAX));
    load(&mut new, &parts);
    let again = new.log(0, &requests);
    assert_eq!(again[0], Reply::Refused(Refusal::AlreadyAcknowledged));
    assert_eq!(again[2], replies[2]);
}

#[test]
fn a_group_keeps_two_cluster_snapshots_for_a_while_and_an_id_never_names_a_second_state() {
    let mut group = Group::whole();
    for id in [1, 2] {
        assert_eq!(command(&mut group, close(id.into(), id - 1)), ClusterSnapshotReply::Closed);
        assert_eq!(
            command(&mut group, ClusterSnapshotCommand::Open(ClusterSnapshotId(id.into()))),
            ClusterSnapshotReply::Kept
        );
    }
    assert_eq!(command(&mut group, close(3, 2)), ClusterSnapshotReply::Full);
    command(&mut group, ClusterSnapshotCommand::Keep(ClusterSnapshotId(2)));
    let kept =
        |group: &Group| [1, 2].map(|id| group.store.cluster_snapshot_state(ClusterSnapshotId(id)).is_some());
    for _ in 0..59 {
        group.pass(1_000);
    }
    assert_eq!(kept(&group), [false, true]);
    group.ask(1_000, put("a", "1"));
    assert_eq!(command(&mut group, close(2, 1)), ClusterSnapshotReply::Busy);
    assert_eq!((kept(&group), group.store.wakes_in_ms()), ([false, false], None));
}
