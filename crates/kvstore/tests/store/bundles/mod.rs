//! Bundles of transactions: when they begin, their limits, and that no transaction fails because of another.

mod large;
mod responses;
mod serial;

use std::ops::Range;

use kvstore::command::{BusyReason, Op, Refusal, Reply, ShardId};
use kvstore::entry::GroupCommand;
use kvstore::limits::{BUNDLE_TXNS_MAX, BUNDLE_WAIT_MS, Limits};
use kvstore::mirror::{Action, Era, MirrorCommand, Pair, RoleChange, Side};
use kvstore::query::{Answer, Query};
use kvstore::quota::{GrantNumber, QuotaCommand};
use kvstore::store::Store;
use kvstore::txn::{
    Compare, Condition, Conflict, Decision, Relation, Txn, TxnCommand, TxnDuty, TxnError, TxnOp, TxnState,
};
use paxos::codec;
use paxos::ids::LogTime;
use paxos::rsm::concerns::{Duties, Growth, Time};
use paxos::rsm::state_machine::StateMachine;
use paxos::rsm::work::BATCH_WORK_BYTES;
use shardmaster::tenants::{Tenant, TenantTable};

use crate::backups::Snapshot;
use crate::common::{AGENT, SHARDS, between_groups, key, request};
use crate::deadlines::{KEEP, when};
use crate::expiry::{Group, put_for};
use crate::quotas::grants_up_to;
use crate::read_keys::deadline;
use crate::transactions::{get, incr, prepare, put, stranger, txn};

/// Two groups with two shards each.
struct Cluster {
    groups: [Group; 2],
    /// The replies so far, with their clients.
    replies: Vec<(u128, Reply)>,
}

fn owner(shard: ShardId) -> usize {
    usize::from(shard.0 / 2)
}

/// The only request of a client. Clients with lower numbers are older.
fn entry(client: u128, op: Op) -> Vec<u8> {
    codec::encode(&request(client, 1, 0, 10, op))
}

/// A transaction that counts in the first key of two shards.
fn count(from: u16, to: u16) -> Op {
    txn(vec![incr(&key(from, 0), 1), incr(&key(to, 0), 1)])
}

impl Cluster {
    fn without_bundles(limits: &Limits) -> Cluster {
        let group = |shards: [u16; 2]| {
            Group::new(Store::without_bundles(limits.clone(), SHARDS, &shards.map(ShardId)))
        };
        Cluster { groups: [[0, 1], [2, 3]].map(group), replies: Vec::new() }
    }

    fn new(limits: &Limits) -> Cluster {
        let mut cluster = Cluster::without_bundles(limits);
        cluster.broadcast(&GroupCommand::StartBundles);
        cluster
    }

    fn broadcast(&mut self, command: &GroupCommand) {
        for at in 0..2 {
            self.log(at, &[between_groups(command.clone())]);
        }
    }

    /// Applies a batch. Returns the reply to its last command.
    fn log(&mut self, at: usize, entries: &[Vec<u8>]) -> Option<Reply> {
        let replies =
            self.groups[at].log_with_ids(0, entries).into_iter().map(|(id, reply)| (id.client.0, reply));
        let (mut answers, replies): (Vec<_>, _) = replies.partition(|(client, _)| *client == AGENT.0);
        self.replies.extend(replies);
        answers.pop().map(|(_, answer)| answer)
    }

    /// Sends one batch of transactions to the first group.
    fn submit(&mut self, clients: Range<u128>, op: impl Fn(u128) -> Op) {
        self.log(0, &clients.map(|client| entry(client, op(client))).collect::<Vec<_>>());
    }

    fn pass(&mut self, at: usize, ms: u64) {
        self.groups[at].log_time.0 += ms;
        self.log(at, &[]);
    }

    /// Logs commands for one group as one entry. Returns the commands that result from the answers.
    fn deliver(&mut self, commands: Vec<TxnCommand>) -> Vec<TxnCommand> {
        let entry = match &commands[..] {
            [] => return Vec::new(),
            [single] => between_groups(single.clone()),
            _ => between_groups(GroupCommand::Txns(commands.clone())),
        };
        let answers = match self.log(owner(commands[0].to()), &[entry]) {
            Some(Reply::CrossGroup(answer)) => vec![*answer],
            Some(Reply::CrossGroupEach(answers)) => answers,
            other => panic!("{other:?}"),
        };
        let duties = commands.into_iter().map(|command| TxnDuty { to: command.to(), urgent: true, command });
        duties.zip(answers).filter_map(|(duty, answer)| duty.take(answer)).collect()
    }

    /// Delivers the new messages of a group, and their answers. Returns whether there were any.
    fn exchange(&mut self, by: usize) -> bool {
        let due: Vec<_> = self.groups[by].store.due().into_iter().map(|duty| duty.command).collect();
        let results = self.deliver(due.clone());
        self.deliver(results);
        !due.is_empty()
    }

    fn settle(&mut self) {
        assert!((0..100).any(|_| !(self.exchange(0) | self.exchange(1))), "the messages end");
    }

    /// The numbers of transactions in the undecided attempts of the first group.
    fn sizes(&self) -> Vec<usize> {
        let store = &self.groups[0].store;
        let undecided = store.txns().into_iter().filter(|txn| txn.state == TxnState::Undecided);
        undecided.map(|txn| store.bundled(&txn.attempt).len()).collect()
    }

    /// The clients whose comparisons held, in order.
    fn winners(&self) -> Vec<u128> {
        let won = self.replies.iter().filter(|(_, reply)| matches!(reply, Reply::Txn(reply) if reply.held));
        won.map(|(client, _)| *client).collect()
    }

    /// The first value of a shard.
    fn value(&self, shard: u16) -> Option<String> {
        let (pair, _) = self.groups[owner(ShardId(shard))].store.copy_pairs(ShardId(shard)).next()?;
        String::from_utf8(pair.value).ok()
    }
}

#[test]
fn the_first_request_of_a_group_starts_bundles() {
    let mut cluster = Cluster::without_bundles(&Limits::default());
    let first = cluster.groups[0].store.first_request().unwrap();
    cluster.log(0, &[first, entry(1, count(0, 2)), entry(2, count(0, 2))]);
    assert_eq!(cluster.sizes(), [2]);
    assert_eq!(cluster.groups[0].store.first_request(), None);
}

/// A leader of the previous release may not have started bundles when joined commands arrive.
#[test]
fn groups_without_bundles_take_joined_commands() {
    for has_bundles in [false, true] {
        let mut cluster = Cluster::without_bundles(&Limits::default());
        if has_bundles {
            cluster.log(0, &[between_groups(GroupCommand::StartBundles)]);
        }
        cluster
            .submit(1..3, |client| txn([0, 2, 3].map(|shard| incr(&key(shard, 0), client as i64)).to_vec()));
        cluster.settle();
        assert_eq!([0, 2, 3].map(|shard| cluster.value(shard).unwrap()), ["3"; 3]);
        assert!(!cluster.groups[1].store.has_bundles());
    }
}

#[test]
fn a_single_transaction_sends_the_same_messages_with_and_without_bundles() {
    let [with, without] = [Cluster::new, Cluster::without_bundles].map(|new| {
        let mut cluster = new(&Limits::default());
        cluster.submit(1..2, |_| count(0, 2));
        let prepares = cluster.groups[0].store.txn_duties();
        cluster.exchange(0);
        assert_eq!(cluster.winners(), [1]);
        (prepares, cluster.groups[0].store.txn_duties(), cluster.replies)
    });
    assert_eq!(with, without);
}

#[test]
fn bundles_begin_only_after_the_switch_and_take_over_the_parked_transactions() {
    let mut cluster = Cluster::without_bundles(&Limits::default());
    cluster.submit(1..5, |_| count(0, 2));
    assert_eq!((cluster.sizes(), cluster.groups[0].store.parked().len()), (vec![1], 3));
    cluster.log(0, &[between_groups(GroupCommand::StartBundles)]);
    cluster.exchange(0);
    assert_eq!(cluster.sizes(), [3]);
    cluster.settle();
    assert_eq!((cluster.winners(), cluster.value(2).unwrap()), (vec![1, 2, 3, 4], "4".into()));
}

#[test]
fn a_silent_participant_delays_the_next_bundle_only_briefly() {
    let mut cluster = Cluster::new(&Limits::default());
    cluster.submit(1..2, |_| count(0, 2));
    cluster.groups[0].store.due();
    cluster.submit(2..4, |_| count(1, 3));
    cluster.pass(0, BUNDLE_WAIT_MS - 1);
    assert_eq!((cluster.sizes(), cluster.groups[0].store.wakes_in_ms()), (vec![1], Some(1)));
    cluster.pass(0, 1);
    cluster.settle();
    assert_eq!((cluster.winners(), cluster.groups[0].store.wakes_in_ms()), (vec![2, 3], None));
}

#[test]
fn a_refusal_or_a_timeout_affects_only_the_transactions_that_need_the_shard() {
    for (age, conflict) in [(1, Conflict::Older), (99, Conflict::TimedOut)] {
        let mut cluster = Cluster::new(&Limits::default());
        cluster.deliver(vec![prepare(stranger(age, 1), 1, 1)]);
        cluster.log(1, &[entry(1, count(2, 1)), entry(2, count(2, 0))]);
        cluster.settle();
        cluster.deliver(cluster.groups[1].store.txn_duties().iter().filter_map(TxnDuty::expire).collect());
        assert!(cluster.replies.contains(&(1, Reply::Refused(Refusal::Conflict(conflict)))));
        assert_eq!((cluster.winners(), cluster.value(2).unwrap()), (vec![2], "1".into()));
    }
}

#[test]
fn transactions_on_a_stuck_key_time_out_without_blocking_others() {
    let mut cluster = Cluster::new(&Limits { parked_per_shard: 2, ..Limits::default() });
    cluster.deliver(vec![prepare(stranger(1, 1), 0, 1)]);
    cluster.submit(1..5, |client| if client < 4 { count(0, 2) } else { count(1, 3) });
    cluster.settle();
    let busy = |client| (client, Reply::Refused(Refusal::Busy(BusyReason::Locked)));
    assert_eq!((&cluster.replies[0], cluster.winners()), (&busy(3), vec![4]));
    assert!(cluster.groups[0].store.wakes_in_ms().is_some());
    cluster.pass(0, 1001);
    assert_eq!(cluster.replies[2..], [busy(1), busy(2)]);
}

#[test]
fn a_bundle_is_limited_in_transactions_keys_and_bytes() {
    let few_keys = Limits { txn_keys: 3, ..Limits::default() };
    let few_bytes = Limits { txn_bytes: 250, ..Limits::default() };
    for (limits, size) in [(Limits::default(), BUNDLE_TXNS_MAX), (few_keys, 3), (few_bytes, 2)] {
        let mut cluster = Cluster::new(&limits);
        let clients = 1..size as u128 + 2;
        cluster.submit(clients.clone(), |n| {
            txn(vec![incr(&key(0, 0), 1), put(&key(2, n as usize % 4), &[7; 100])])
        });
        assert_eq!(cluster.sizes(), [size]);
        cluster.settle();
        assert_eq!(cluster.winners(), Vec::from_iter(clients));
    }
}

#[test]
fn a_key_counts_towards_the_limit_of_a_bundle_once_for_each_transaction() {
    let mut cluster = Cluster::new(&Limits::default());
    let far_keys = (1..128).map(|n| key(2, n));
    let reads = txn(std::iter::once(key(0, 0)).chain(far_keys).map(|key| get(&key)).collect());
    cluster.submit(1..34, |_| reads.clone());
    assert_eq!(cluster.sizes(), [4096 / 128]);
}

#[test]
fn only_the_transaction_that_reads_too_much_fails() {
    for shard in [1, 2] {
        let mut cluster = Cluster::new(&Limits { txn_bytes: 100, ..Limits::default() });
        for n in 0..2 {
            cluster.groups[owner(ShardId(shard))].ask(0, Op::Put { key: key(shard, n), value: vec![7; 60] });
        }
        let read =
            |a, b| txn([key(0, 0), key(3, 0), key(shard, a), key(shard, b)].map(|key| get(&key)).into());
        cluster.log(0, &[entry(1, read(0, 2)), entry(2, read(0, 1)), entry(3, read(1, 2))]);
        cluster.settle();
        assert_eq!(cluster.winners(), [1, 3]);
        assert!(cluster.replies.contains(&(2, Reply::TxnFailed { op: 0, error: TxnError::TooLarge })));
    }
}

#[test]
fn large_writes_and_replies_are_spread_over_bundles() {
    for op in [get(&key(2, 0)), TxnOp::Append { key: key(2, 0), value: vec![7] }] {
        let mut cluster = Cluster::new(&Limits { txn_bytes: 1000, ..Limits::default() });
        cluster.groups[1].ask(0, Op::Put { key: key(2, 0), value: vec![7; 400] });
        cluster.submit(1..6, |_| txn(vec![incr(&key(0, 0), 1), op.clone()]));
        cluster.exchange(0);
        assert_eq!(cluster.winners(), [1, 2]);
        cluster.settle();
        assert_eq!(cluster.winners(), [1, 2, 3, 4, 5]);
    }
}

#[test]
fn a_bundle_that_has_exceeded_its_bytes_evaluates_no_further_transaction() {
    let mut cluster = Cluster::new(&Limits { txn_bytes: 1000, ..Limits::default() });
    cluster.groups[1].ask(0, Op::Put { key: key(2, 0), value: vec![7; 400] });
    let reads = txn(vec![incr(&key(0, 0), 1), get(&key(2, 0))]);
    cluster.submit(1..5, |client| if client < 4 { reads.clone() } else { count(0, 2) });
    cluster.exchange(0);
    assert_eq!(cluster.replies.len(), 2, "the third exceeds the limit, and the fourth isn't evaluated");
    cluster.settle();
    assert!(cluster.replies.contains(&(4, Reply::TxnFailed { op: 1, error: TxnError::NotANumber })));
}

#[test]
fn a_request_does_not_inherit_the_waiting_time_of_an_earlier_one_in_its_batch() {
    let mut cluster = Cluster::new(&Limits::default());
    let write = |shard| Op::Incr { key: key(shard, 0), by: 1 };
    cluster.deliver(vec![prepare(stranger(1, 1), 0, 1), prepare(stranger(2, 2), 1, 1)]);
    cluster.log(0, &[entry(1, write(0))]);
    cluster.pass(0, 900);
    let abort = TxnCommand::Decide { attempt: stranger(1, 1), shard: ShardId(0), decision: Decision::Abort };
    cluster.log(0, &[between_groups(abort), entry(2, write(1))]);
    cluster.pass(0, 900);
    assert_eq!(cluster.groups[0].store.parked().len(), 1);
}

#[test]
fn of_several_swaps_of_one_value_or_version_only_the_first_wins() {
    let by_value = (Condition::Value(Relation::Equal, b"old".to_vec()), b"new");
    // A write changes the version even if the value stays.
    for (condition, value) in [by_value, (Condition::Version(Relation::Equal, 1), b"old")] {
        let mut cluster = Cluster::new(&Limits::default());
        cluster.groups[0].ask(0, Op::Put { key: key(0, 0), value: b"old".to_vec() });
        let then = vec![put(&key(0, 0), value), incr(&key(2, 0), 1)];
        let swap = Txn { compares: vec![Compare { key: key(0, 0), condition }], then, otherwise: Vec::new() };
        cluster.submit(1..4, |_| Op::Txn(swap.clone().into()));
        cluster.settle();
        assert_eq!((cluster.winners(), cluster.replies.len()), (vec![1], 3));
    }
}

#[test]
fn transactions_that_each_need_the_last_version_stop_joining_every_bundle() {
    let mut cluster = Cluster::new(&Limits::default());
    cluster.submit(1..7, |_| txn(vec![get(&key(0, 0)), incr(&key(0, 0), 1), incr(&key(2, 0), 1)]));
    for size in [6, 5, 1, 1, 1, 1] {
        assert_eq!(cluster.sizes(), [size]);
        cluster.exchange(0);
    }
    assert_eq!(cluster.winners(), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn retries_in_the_queue_and_during_a_bundle_run_once_and_all_get_the_reply() {
    let mut cluster = Cluster::new(&Limits::default());
    for _ in 0..2 {
        cluster.log(0, &[1, 2, 1, 2].map(|client| entry(client, count(client as u16 - 1, 2))));
    }
    cluster.settle();
    assert_eq!((cluster.winners().len(), cluster.value(2).unwrap()), (8, "2".into()));
}

#[test]
fn a_key_that_is_always_locked_still_gets_puts_and_expires() {
    let mut cluster = Cluster::new(&Limits::default());
    let hand_over = |cluster: &mut Cluster, age: u64| {
        let abort =
            TxnCommand::Decide { attempt: stranger(age, age), shard: ShardId(0), decision: Decision::Abort };
        cluster.deliver(vec![prepare(stranger(age - 1, age - 1), 0, 1), abort]);
    };
    hand_over(&mut cluster, 9);
    cluster.log(0, &[entry(1, put_for(key(0, 0), 100))]);
    assert_eq!(cluster.value(0), None);
    hand_over(&mut cluster, 8);
    cluster.groups[0].pass(100);
    assert!(cluster.value(0).is_some());
    hand_over(&mut cluster, 7);
    assert_eq!(cluster.value(0), None);
}

#[test]
fn each_transaction_is_charged_and_refused_by_itself() {
    let mut cluster = Cluster::new(&Limits::default());
    let tenants =
        vec![Tenant { name: "t".into(), prefix: "k".into(), storage: [Some(2), None], rates: [None; 2] }];
    let table = TenantTable { version: 1, tenants: tenants.into() };
    let number = |step| GrantNumber { term: 1, step };
    cluster.broadcast(&GroupCommand::Quota(QuotaCommand::Install(number(1), table)));
    cluster.broadcast(&GroupCommand::Quota(QuotaCommand::Grant(number(2), grants_up_to(2))));
    cluster.submit(1..5, |client| count(0, if client == 3 { 3 } else { 2 }));
    cluster.exchange(0);
    assert_eq!((cluster.winners(), cluster.value(0).unwrap()), (vec![1, 2, 4], "3".into()));
    let Answer::QuotaCounters(counters) = cluster.groups[0].store.query(&Query::QuotaCounters) else {
        panic!()
    };
    assert_eq!(counters.pending, [(key(2, 0), 1)]);
}

#[test]
fn a_bundle_has_the_age_and_the_home_of_its_oldest_transaction() {
    let mut cluster = Cluster::new(&Limits::default());
    cluster.log(0, &[entry(2, count(0, 2)), entry(1, count(1, 3))]);
    let attempts = cluster.groups[0].store.due().into_iter().map(|duty| duty.command.attempt());
    assert_eq!(Vec::from_iter(attempts.map(|it| (it.age.client.0, it.home.0))), [(1, 1); 2]);
}

#[test]
fn a_series_is_installed_once_despite_a_late_prepare() {
    let mut cluster = Cluster::new(&Limits::default());
    cluster.submit(1..3, |_| count(0, 2));
    let mut late = Vec::new();
    for _ in 0..2 {
        late.push(cluster.groups[0].store.txn_duties().remove(0).command);
        cluster.exchange(0);
    }
    cluster.deliver(late);
    assert_eq!(cluster.groups[1].store.shard_status(ShardId(2)).unwrap().revision, 2);
}

#[test]
fn a_paused_home_refuses_its_transaction_and_a_demoted_anchor_refuses_all() {
    let pair = RoleChange::Pair(Pair { id: 1, peer: 1, side: Side::Source }, Era::default().next());
    let changes = [pair, RoleChange::Pause(1000), RoleChange::Demote(0)];
    for (shard, changes, winners) in [(1, &changes[..2], vec![1]), (0, &changes, Vec::new())] {
        let mut cluster = Cluster::new(&Limits::default());
        cluster.submit(1..3, |client| count(client as u16 - 1, 2));
        let actions = (0..).zip(changes).map(|(version, it)| (ShardId(shard), Action::Change(version, *it)));
        let command = MirrorCommand { peer: 1, ballot: 1, log_time: LogTime(0), actions: actions.collect() };
        cluster.broadcast(&GroupCommand::Mirror(command));
        cluster.exchange(0);
        assert_eq!(cluster.winners(), winners);
        assert_eq!(cluster.replies[1], (2, Reply::Refused(Refusal::Awaiting)));
    }
}

#[test]
fn a_snapshot_has_the_value_of_one_transaction_and_the_deadline_of_another() {
    let compare = |key, condition| Compare { key, condition };
    let compares = vec![
        compare(key(1, 0), Condition::Present(false)),
        compare(key(2, 0), Condition::ThenExpires { held: true, ttl_ms: Some(500) }),
    ];
    for (counter, expirer) in [(1, 2), (2, 1)] {
        let mut cluster = Cluster::new(&Limits::default());
        cluster.groups[1].ask(0, Op::Incr { key: key(2, 0), by: 1 });
        let expire = Op::Txn(Txn { compares: compares.clone(), ..Txn::default() }.into());
        cluster.log(0, &[entry(counter, count(0, 2)), entry(expirer, expire)]);
        while cluster.winners().len() < 2 {
            assert!(cluster.exchange(0));
        }
        let found = Snapshot::of(&mut cluster.groups).scan().into_iter().find(|it| it.key == key(2, 0));
        assert_eq!(found.map(|it| (it.value, it.ttl_ms)), Some((b"2".to_vec(), Some(500))));
    }
}

#[test]
fn a_renewal_that_waits_for_a_transaction_comes_before_the_expiry() {
    let mut cluster = Cluster::new(&Limits::default());
    cluster.groups[0].ask(0, put_for(key(0, 0), 100));
    cluster.submit(1..2, |_| count(0, 2));
    let condition = Condition::ThenExpires { held: true, ttl_ms: Some(100) };
    let renewal = Txn { compares: vec![Compare { key: key(0, 0), condition }], ..Txn::default() };
    cluster.log(0, &[entry(2, Op::Txn(renewal.into()))]);
    cluster.groups[0].pass(100);
    cluster.settle();
    assert_eq!((cluster.winners(), cluster.value(0)), (vec![1, 2], Some("2".into())));
}

#[test]
fn a_stuck_key_does_not_starve_the_other_keys_of_its_shard() {
    let mut cluster = Cluster::new(&Limits::default());
    cluster.deliver(vec![prepare(stranger(1, 1), 1, 1)]);
    let transfer = |n| txn(vec![incr(&key(2, n), 1), incr(&key(1, n), 1)]);
    for winners in [Vec::new(), vec![2]] {
        cluster.log(1, &[entry(1, transfer(0)), entry(2, transfer(1))]);
        cluster.settle();
        assert_eq!(cluster.winners(), winners);
        cluster.pass(1, 300);
    }
}

#[test]
fn transactions_see_the_deadlines_that_earlier_transactions_leave() {
    let far = key(2, 0);
    let set = Condition::ThenExpires { held: true, ttl_ms: Some(700) };
    for (first, expected) in [(KEEP, Some(500)), (set, Some(700)), (Condition::Present(true), None)] {
        let mut cluster = Cluster::new(&Limits::default());
        cluster.groups[1].ask(0, put_for(far.clone(), 500));
        let bundled = |client, conditions: &[Condition]| {
            let mut txn = when(&far, conditions, vec![put(&far, b"new"), put(&key(2, 1), b"other")]);
            txn.compares.insert(0, Compare { key: key(0, 0), condition: Condition::Deadline(None) });
            entry(client, Op::Txn(txn.into()))
        };
        let wrong = if expected == Some(500) { None } else { Some(500) };
        let [wrong, right] = [wrong, expected].map(|deadline| [Condition::Deadline(deadline), KEEP]);
        cluster.log(0, &[bundled(1, &[first]), bundled(2, &wrong), bundled(3, &right)]);
        assert_eq!(cluster.sizes(), [3]);
        cluster.settle();
        assert_eq!((cluster.winners(), deadline(&cluster.groups[1], &far)), (vec![1, 3], expected));
    }
}

#[test]
fn the_largest_transaction_commits_between_small_ones_and_survives_restarts() {
    let mut cluster = Cluster::without_bundles(&Limits::default());
    let mut large = Txn::default();
    for key in std::iter::once(key(1, 0)).chain((1..4096).map(|n| format!("large{n}").into_bytes())) {
        let conditions = [Condition::Version(Relation::Equal, 0), Condition::Deadline(None), KEEP];
        large.compares.extend(conditions.map(|condition| Compare { key: key.clone(), condition }));
        large.then.push(put(&key, b"v"));
    }
    cluster.log(0, &[entry(2, Op::Txn(large.into())), entry(1, count(0, 2)), entry(3, count(0, 2))]);
    while cluster.exchange(0) {
        for Group { store, .. } in &cluster.groups {
            assert_eq!(store.clone().restore(&mut store.pages()).unwrap(), *store);
        }
    }
    assert_eq!(cluster.winners(), [1, 2, 3]);
    assert_eq!(cluster.groups.iter().map(|group| group.store.keys()).sum::<u64>(), 4096 + 2);
}

#[test]
fn a_bundle_ends_when_its_failing_transactions_have_used_much_data() {
    let mut cluster = Cluster::new(&Limits::default());
    let large = Op::Put { key: key(2, 0), value: vec![b'x'; BATCH_WORK_BYTES as usize / 4] };
    cluster.log(1, &[entry(100, large)]);
    cluster.replies.clear();
    // Each copies the value, and then finds that it isn't a number.
    let append = || TxnOp::Append { key: key(2, 0), value: vec![b'x'] };
    cluster.submit(1..7, |_| txn(vec![incr(&key(0, 0), 1), append(), incr(&key(2, 0), 1)]));
    assert_eq!(cluster.sizes(), [6]);
    cluster.exchange(0);
    assert_eq!(cluster.replies.len(), 2, "each uses the value twice");
    cluster.settle();
    assert_eq!(cluster.replies.len(), 6);
}

#[test]
fn a_coordinator_counts_the_keys_and_values_that_it_has_committed_until_they_are_installed() {
    let mut cluster = Cluster::new(&Limits::default());
    cluster.submit(1..2, |_| txn(vec![incr(&key(0, 0), 1), put(&key(2, 0), b"value")]));
    assert_eq!(cluster.groups[0].store.committed_bytes(), 0);
    cluster.exchange(0);
    assert_eq!(cluster.groups[0].store.committed_bytes(), (key(2, 0).len() + "value".len() + 26) as u64);
    cluster.settle();
    assert_eq!(cluster.groups[0].store.committed_bytes(), 0);
}
