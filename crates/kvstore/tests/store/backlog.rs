//! Overdue work ends without any help from clients: expired sessions, starving writes, and keys that expire in masses.

use kvstore::command::{BusyReason, Op, Refusal, Reply, ShardId};
use kvstore::entry::GroupCommand;
use kvstore::handoff::HandoffCommand;
use kvstore::limits::Limits;
use kvstore::query::Ttl;
use kvstore::quota::{GrantNumber, QuotaCommand};
use kvstore::store::Store;
use kvstore::txn::{Access, Condition, Conflict, Decision, TxnAnswer, TxnCommand};
use paxos::codec;
use paxos::ids::{Generation, GroupId};
use paxos::rsm::concerns::Duties;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::{Epoch, GroupRef};
use shardmaster::orders::Order;
use shardmaster::tenants::{Tenant, TenantTable};

use crate::common::{SHARDS, between_groups, key, request, store};
use crate::deadlines::when;
use crate::expiry::{Group, move_shard, put_for};
use crate::quotas::grants_up_to;
use crate::transactions::{get, incr, put, stranger, txn};

const MINUTE_MS: u64 = 60_000;

/// Each of these clients sends its only request.
fn visit(group: &mut Group, clients: impl Iterator<Item = u128>, op: &Op) -> Vec<Reply> {
    let sent_at = group.log_time.0;
    let entries = clients.map(|client| codec::encode(&request(client, 1, 0, sent_at, op.clone())));
    group.log(0, &entries.collect::<Vec<_>>())
}

/// Logs an empty batch after this time.
fn wait(group: &mut Group, ms: u64) {
    group.log_time.0 += ms;
    group.pass(ms);
}

fn count_in(shard: u16) -> Op {
    txn(vec![incr(&key(shard, 0), 1)])
}

#[test]
fn sessions_go_without_a_request_and_not_before_their_hour() {
    let mut group = Group::whole();
    visit(&mut group, 1..=1, &count_in(0));
    let bytes_of_one = group.store.state_bytes();
    visit(&mut group, 2..=100, &count_in(0));
    wait(&mut group, 30 * MINUTE_MS);
    visit(&mut group, 101..=101, &count_in(0));

    wait(&mut group, 33 * MINUTE_MS);
    assert_eq!(group.store.sessions(), 101);
    wait(&mut group, 100);
    assert_eq!(group.store.sessions(), 1);
    assert_eq!(group.store.state_bytes(), bytes_of_one + "101".len() as u64 - "1".len() as u64);
    assert!(!group.store.has_backlog());
}

#[test]
fn a_session_that_outlives_one_sweep_is_dropped_by_a_later_one() {
    let mut group = Group::whole();
    visit(&mut group, 1..=1, &count_in(0));
    wait(&mut group, 30 * MINUTE_MS);
    visit(&mut group, 2..=2, &count_in(0));
    wait(&mut group, 40 * MINUTE_MS);
    assert_eq!(group.store.sessions(), 1);
    wait(&mut group, 30 * MINUTE_MS);
    assert_eq!(group.store.sessions(), 0);
}

#[test]
fn older_batches_leave_a_backlog_and_newer_ones_clear_it_in_steps() {
    let mut group = Group::whole();
    group.formats = Formats::ROOM;
    visit(&mut group, 1..=3_000, &count_in(3));
    wait(&mut group, MINUTE_MS);
    visit(&mut group, 1..=3_000, &count_in(0));
    assert!(!group.store.has_backlog());
    wait(&mut group, 120 * MINUTE_MS);
    assert_eq!(group.store.sessions(), 6_000, "as in formats 11 (P5)");
    assert!(group.store.has_backlog());

    group.formats = Formats::BACKLOG;
    wait(&mut group, 100);
    let sessions = |store: &Store| [3, 0].map(|shard| store.shard_status(ShardId(shard)).unwrap().sessions);
    assert_eq!(sessions(&group.store), [0, 6_000 - 4_096], "the oldest shard comes first");
    wait(&mut group, 100);
    assert_eq!(sessions(&group.store), [0, 0]);
    assert!(!group.store.has_backlog());
}

#[test]
fn one_sweep_frees_only_a_few_large_replies() {
    let mut group = Group::whole();
    group.ask(0, Op::Put { key: key(1, 0), value: vec![0; 1 << 20] });
    visit(&mut group, 10..=19, &txn(vec![incr(&key(0, 0), 1), get(&key(1, 0))]));
    wait(&mut group, 120 * MINUTE_MS);
    assert_eq!(group.store.shard_status(ShardId(0)).unwrap().sessions, 6);
}

#[test]
fn a_full_table_takes_a_new_client_as_soon_as_a_session_has_expired() {
    let mut group = Group::new(store(Limits { sessions_per_shard: 3, ..Limits::default() }));
    visit(&mut group, 1..=3, &count_in(0));
    wait(&mut group, 60 * MINUTE_MS);
    assert_eq!(visit(&mut group, 4..=4, &count_in(0)), [Reply::Refused(Refusal::Busy(BusyReason::Sessions))]);
    wait(&mut group, 100);
    assert!(matches!(visit(&mut group, 4..=4, &count_in(0))[..], [Reply::Txn(_)]));
}

#[test]
fn a_request_that_meets_a_full_table_does_not_escape_its_quota() {
    let written = |formats| {
        let mut group = Group::new(store(Limits { sessions_per_shard: 1, ..Limits::default() }));
        group.formats = formats;
        let tenant =
            Tenant { name: "t".into(), prefix: "k".into(), storage: [Some(1), None], rates: [None; 2] };
        let table = TenantTable { version: 1, tenants: vec![tenant].into() };
        let number = |step| GrantNumber { term: 1, step };
        let commands =
            [QuotaCommand::Install(number(1), table), QuotaCommand::Grant(number(2), grants_up_to(0))];
        group.log(0, &commands.map(|command| between_groups(GroupCommand::Quota(command))));
        visit(&mut group, 1..=1, &Op::Delete { key: key(0, 0) });
        // The session expires between two sweeps.
        wait(&mut group, 60 * MINUTE_MS);
        group.log_time.0 += 1;
        visit(&mut group, 2..=2, &Op::Put { key: key(0, 0), value: Vec::new() });
        group.store.keys()
    };
    assert_eq!(written(Formats::ROOM), 1, "as in formats 11 (P5)");
    assert_eq!(written(Formats::BACKLOG), 0);
}

#[test]
fn a_shard_whose_sessions_expire_during_its_move_arrives_whole() {
    let shard = ShardId(0);
    let epoch = Epoch(2);
    let [from, to] = [1, 2].map(|id| GroupRef { group: GroupId(id), generation: Generation(1) });
    let mut source = Group::of(&[0, 1]);
    let mut destination = Group::of(&[2, 3]);
    visit(&mut source, 1..=50, &count_in(0));
    destination.log(0, &[between_groups(HandoffCommand::Order(Order::Stage { shard, epoch, from }))]);
    while destination.store.copy_sessions(shard).count() < 50 {
        let duty = destination.store.duties().pop().unwrap();
        for command in duty.messages(to) {
            source.log(0, &[between_groups(command)]);
        }
        let chunk = duty.take(source.store.query(&duty.pull())).unwrap();
        destination.log(0, &[between_groups(chunk)]);
    }

    wait(&mut source, 120 * MINUTE_MS);
    assert_eq!(source.store.copy_sessions(shard).count(), 0);
    move_shard(&mut source, &mut destination, shard, epoch);
    assert_eq!(destination.store.sessions(), 0);
}

/// Another group asks for a read lock on the first key of shard 0, for a transaction of this age.
fn read(group: &mut Group, age: u64) -> TxnAnswer {
    let keys = vec![(key(0, 0), Access::READ)];
    group.command(TxnCommand::Prepare { attempt: stranger(age, age), shard: ShardId(0), keys })
}

fn end_read(group: &mut Group, age: u64) {
    let decide =
        TxnCommand::Decide { attempt: stranger(age, age), shard: ShardId(0), decision: Decision::Abort };
    group.log(0, &[between_groups(decide)]);
}

/// Each reader begins before the previous one ends, for 600 ms. Returns the group afterwards.
fn after_overlapping_readers(formats: Formats, first: Op, second: Option<Op>) -> Group {
    let mut group = Group::of(&[0, 1]);
    group.formats = formats;
    group.ask(0, first);
    read(&mut group, 1);
    let second = second.map(|op| group.entry(op));
    group.log(0, second.as_slice());
    for age in 2..12 {
        wait(&mut group, 60);
        read(&mut group, age);
        end_read(&mut group, age - 1);
    }
    group
}

#[test]
fn overlapping_readers_do_not_starve_a_write() {
    let after = |formats| {
        let delete = Op::Delete { key: key(0, 0) };
        after_overlapping_readers(formats, put_for(key(0, 0), MINUTE_MS), Some(delete)).store
    };
    assert_eq!(after(Formats::ROOM).keys(), 1, "as in formats 11 (P5)");
    assert!(after(Formats::ROOM).has_backlog());
    assert_eq!(after(Formats::BACKLOG).keys(), 0);
}

#[test]
fn overlapping_readers_do_not_keep_an_expired_key() {
    let after = |formats| after_overlapping_readers(formats, put_for(key(0, 0), 100), None).store;
    assert_eq!(after(Formats::ROOM).keys(), 1, "as in formats 11 (P5)");
    assert!(after(Formats::ROOM).has_backlog());
    assert_eq!(after(Formats::BACKLOG).keys(), 0);
}

#[test]
fn only_younger_readers_yield_to_a_starving_write() {
    let mut group = Group::of(&[0, 1]);
    read(&mut group, 5);
    let write = group.entry(Op::Delete { key: key(0, 0) });
    group.log(0, &[write]);
    wait(&mut group, 99);
    assert!(matches!(read(&mut group, 6), TxnAnswer::Granted(_)), "the write isn't starving yet");
    wait(&mut group, 1);
    assert_eq!(read(&mut group, 7), TxnAnswer::Refused(Conflict::Older));
    assert!(matches!(read(&mut group, 6), TxnAnswer::Granted(_)), "a repeated Prepare finds its lock");
    assert!(matches!(read(&mut group, 4), TxnAnswer::Granted(_)), "the oldest transaction always proceeds");

    // A reader of this group waits in the queue, instead of being refused.
    let replies = visit(&mut group, 9..=9, &txn(vec![get(&key(0, 0)), incr(&key(2, 0), 1)]));
    assert_eq!((replies, group.store.queued().len()), (Vec::new(), 1));
}

#[test]
fn readers_yield_neither_to_a_stuck_reader_nor_to_the_expiry_of_another_key() {
    let mut group = Group::of(&[0, 1]);
    group.ask(0, put_for(key(0, 1), 10));
    let mut keys = vec![(key(0, 0), Access::READ), (key(0, 1), Access::READ)];
    keys.sort_by(|a, b| a.0.cmp(&b.0));
    group.command(TxnCommand::Prepare { attempt: stranger(1, 1), shard: ShardId(0), keys });
    wait(&mut group, 2_000);
    assert!(matches!(read(&mut group, 2), TxnAnswer::Granted(_)), "only the other key is overdue");

    let write = group.entry(Op::Delete { key: key(0, 0) });
    group.log(0, &[write]);
    wait(&mut group, 999);
    assert_eq!(read(&mut group, 3), TxnAnswer::Refused(Conflict::Older));
    wait(&mut group, 1);
    assert!(matches!(read(&mut group, 4), TxnAnswer::Granted(_)), "the first reader is stuck");
}

#[test]
fn expiry_keeps_pace_with_large_batches() {
    let keys_left = |formats, in_transactions: bool| {
        let mut group = Group::whole();
        group.formats = formats;
        for round in 0..3 {
            let keys = (0..2_000).map(|number| format!("{round}/{number}").into_bytes());
            let op = |key: Vec<u8>| {
                let expires = Condition::ThenExpires { held: true, ttl_ms: Some(10) };
                let txn = when(&key, &[expires], vec![put(&key, b"1")]);
                if in_transactions { Op::Txn(txn.into()) } else { put_for(key, 10) }
            };
            let entries: Vec<_> = keys.map(|key| group.entry(op(key))).collect();
            group.log(10, &entries);
        }
        group.store.keys()
    };
    for in_transactions in [false, true] {
        assert_eq!(keys_left(Formats::ROOM, in_transactions), 6_000 - 2 * 1_024, "as in formats 11 (P5)");
        assert_eq!(keys_left(Formats::BACKLOG, in_transactions), 2_000);
    }
}

#[test]
fn the_shard_with_the_earliest_deadline_expires_first() {
    let lock_after = |formats| {
        let mut group = Group::whole();
        group.formats = formats;
        let lock = key(SHARDS - 1, 0);
        group.ask(0, put_for(lock.clone(), 10));
        let entries: Vec<_> =
            (0..4_000).map(|number| group.entry(put_for(format!("x{number}"), 20))).collect();
        group.log(0, &entries);
        group.pass(20);
        group.ttl(&lock)
    };
    assert_eq!(lock_after(Formats::ROOM), Ttl::In(0), "as in formats 11 (P5)");
    assert_eq!(lock_after(Formats::BACKLOG), Ttl::Absent);
}
