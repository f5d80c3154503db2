//! Ranges: pages and counts, the second round of a read, range locks, and pins. `model/src/ranges` tries all orders of a few
//! of these steps.

use std::collections::BTreeSet;

use kvstore::command::{BusyReason, Op, Refusal, Reply, ShardId};
use kvstore::entry::GroupCommand;
use kvstore::handoff::HandoffCommand;
use kvstore::key::shard_of;
use kvstore::limits::{
    KEY_BYTES_MAX, Limits, PIN_FIRST_KEEP_MS, PIN_KEEP_MS, PIN_LAPSE_MS_MAX, PINS_PER_USER_MAX,
    TXN_RANGES_MAX,
};
use kvstore::machine::Machine;
use kvstore::pins::{Pin, PinCommand, PinId};
use kvstore::query::{Answer, ChangeQuery, PageOptions, PinAnswer, Query, RangeQuery, Source, Subject};
use kvstore::range::{KeyRange, Order};
use kvstore::reader::{Failure, Found, Isolation, Page, Reader, Request, Revisions};
use kvstore::salvage::Salvage;
use kvstore::txn::{
    Access, Condition, Conflict, Decision, InvalidTxn, LockedRange, Txn, TxnAnswer, TxnCommand, TxnOp,
};
use paxos::codec;
use paxos::ids::{Generation, GroupId};
use paxos::rsm::concerns::{Duties, Queries, Time};
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;
use proptest::prelude::*;
use shardmaster::ids::{Epoch, GroupRef};

use crate::common::{SHARDS, between_groups, key, request, store};
use crate::expiry::{Group, put_for};
use crate::transactions::{self, stranger, txn};

const LAPSE_MS: u64 = 300;
const INVALID: [Reply; 1] = [Reply::Refused(Refusal::Invalid)];
const OTHER_GROUP: GroupRef = GroupRef { group: GroupId(1), generation: Generation(1) };

/// The range of all keys that [`key`] returns.
fn all() -> KeyRange {
    KeyRange::of_prefix(b"k")
}

fn put(key: &[u8]) -> Op {
    Op::Put { key: key.to_vec(), value: key.to_vec() }
}

fn delete(key: &[u8]) -> Op {
    Op::Delete { key: key.to_vec() }
}

fn pin(id: u64) -> Pin {
    Pin { id: PinId(id.into()), user: None, lapse_ms: LAPSE_MS }
}

fn pinning(range: KeyRange, pin: Pin) -> Op {
    Op::Txn(Box::new(Txn::pin(range, pin)))
}

/// A transaction that writes a key outside of all ranges, if each of these has no key.
fn put_if_empty(ranges: impl IntoIterator<Item = KeyRange>) -> Txn {
    let mut txn = Txn { then: vec![transactions::put(b"other", b"")], ..Txn::default() };
    for range in ranges {
        txn.add_count(range, 0);
    }
    txn
}

/// Logs the only request of a new client.
fn send(group: &mut Group, op: Op) -> Vec<Reply> {
    group.sequence += 1;
    let entry = codec::encode(&request(u128::from(group.sequence), 1, 0, group.log_time.0, op));
    group.log(0, &[entry])
}

/// Logs an empty batch after this time.
fn wait(group: &mut Group, ms: u64) -> Vec<Reply> {
    group.log_time.0 += ms;
    group.log(ms, &[])
}

/// Two groups with two shards each. Their ids are their indexes.
fn two_groups() -> [Group; 2] {
    [Group::of(&[0, 1]), Group::of(&[2, 3])]
}

fn write(groups: &mut [Group; 2], op: Op) {
    let shard = shard_of(op.key().unwrap(), SHARDS);
    send(&mut groups[usize::from(shard.0 / 2)], op);
}

fn reader(ranges: Vec<(KeyRange, Option<PageOptions>)>, isolation: Isolation) -> Reader {
    let owners = [0, 0, 1, 1].map(|id| Some(GroupId(id)));
    Reader::new(Request { ranges, isolation, ..Request::default() }, &owners).unwrap()
}

/// Answers the first open query of a reader. Returns whether it had one.
fn answer_one(reader: &mut Reader, groups: &[Group; 2]) -> Result<bool, Failure> {
    let Some((number, GroupId(id), query)) = reader.queries().into_iter().next() else { return Ok(false) };
    reader.on_answer(number, groups[id as usize].store.query(&query)).map(|()| true)
}

fn finish(mut reader: Reader, groups: &[Group; 2]) -> Result<Found, Failure> {
    while answer_one(&mut reader, groups)? {}
    Ok(reader.finish().unwrap())
}

fn options(order: Order, limit: u64) -> PageOptions {
    PageOptions { limit, order, keys_only: false, with_ttls: false }
}

/// The keys of all pages of a range, in the order in which they come.
fn scan(range: &KeyRange, mut read: impl FnMut(KeyRange) -> Page) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    let mut rest = Some(range.clone());
    while let Some(range) = rest {
        let page = read(range);
        keys.extend(page.entries.into_iter().map(|entry| entry.key));
        rest = page.rest;
    }
    keys
}

fn pin_query(id: u64, range: KeyRange, page: Option<PageOptions>) -> Query {
    Query::Range(Box::new(RangeQuery { source: Source::Pin { id: pin(id).id, user: None }, range, page }))
}

/// The number of shards that a group has of a pin, and a page or a count of it.
fn read_pin(group: &Group, id: u64, range: KeyRange, options: Option<PageOptions>) -> Option<(u16, Page)> {
    match group.store.query(&pin_query(id, range.clone(), options)) {
        Answer::Pin(PinAnswer::Found { answer, shards, .. }) => {
            Some((shards, Page::merge(&range, options, vec![answer])))
        }
        Answer::Pin(PinAnswer::Gone) => None,
        other => panic!("{other:?}"),
    }
}

fn range_key(pin: Option<Pin>) -> (Vec<u8>, Access) {
    (codec::encode(&LockedRange { range: all(), pin }), Access::RANGE)
}

/// The Prepare with which another group locks these keys in shard 0, for a transaction of this age.
fn prepare(age: u64, keys: Vec<(Vec<u8>, Access)>) -> TxnCommand {
    TxnCommand::Prepare { attempt: stranger(age, age), shard: ShardId(0), keys }
}

/// Another group asks for the lock of a pin, whose id is its age.
fn lock_for_pin(group: &mut Group, age: u64) -> TxnAnswer {
    group.command(prepare(age, vec![range_key(Some(pin(age)))]))
}

fn decide(group: &mut Group, age: u64, decision: Decision) -> Vec<Reply> {
    let command = TxnCommand::Decide { attempt: stranger(age, age), shard: ShardId(0), decision };
    group.log(0, &[between_groups(command)])
}

fn commit_of(vote: &TxnAnswer) -> Decision {
    let TxnAnswer::Granted(grant) = vote else { panic!("{vote:?}") };
    Decision::Commit { lock: grant.lock, writes: Vec::new() }
}

fn short_key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop::sample::select(&[0, b'a', b'b', 255][..]), 0..4)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn pages_and_counts_of_two_groups_and_of_a_pin_are_those_of_a_plain_set(
        keys in prop::collection::btree_set(short_key(), 0..30),
        start in short_key(),
        end in prop::option::of(short_key()),
        limit in 1..6_u64,
    ) {
        let range = KeyRange { start, end };
        let mut groups = two_groups();
        let mut pinned = Group::whole();
        for key in &keys {
            write(&mut groups, put(key));
            send(&mut pinned, put(key));
        }
        send(&mut pinned, pinning(range.clone(), pin(1)));
        for key in &keys {
            send(&mut pinned, delete(key));
        }

        let mut expected: Vec<_> = keys.into_iter().filter(|key| range.contains(key)).collect();
        let read = |range, page, isolation| finish(reader(vec![(range, page)], isolation), &groups).unwrap();
        prop_assert_eq!(read(range.clone(), None, Isolation::Whole).pages[0].count, expected.len() as u64);
        prop_assert_eq!(read_pin(&pinned, 1, range.clone(), None).unwrap().1.count, expected.len() as u64);
        for order in [Order::Ascending, Order::Descending] {
            let page = Some(options(order, limit));
            for isolation in [Isolation::Whole, Isolation::Page, Isolation::Group] {
                let found = scan(&range, |rest| read(rest, page, isolation.clone()).pages.remove(0));
                prop_assert_eq!(&found, &expected, "{:?}, {:?}", order, isolation);
            }
            prop_assert_eq!(&scan(&range, |rest| read_pin(&pinned, 1, rest, page).unwrap().1), &expected);
            expected.reverse();
        }
    }
}

#[test]
fn counts_and_reverse_pages_are_right_after_leaves_and_branches_have_split_and_merged() {
    let key = |number: u32| format!("{{t}}{number:05}").into_bytes();
    let mut group = Group::whole();
    let mut kept = BTreeSet::new();
    // The factor shuffles the numbers.
    let numbers: Vec<u32> = (0..12_000).map(|number| number * 7_919 % 12_000).collect();
    for numbers in numbers.chunks(4_000) {
        send(&mut group, txn(numbers.iter().map(|number| transactions::put(&key(*number), b"")).collect()));
        kept.extend(numbers.iter().map(|number| key(*number)));
    }
    let removed = (0..300).chain(2_000..5_000).chain((8_000..9_000).step_by(2)).map(key);
    send(&mut group, txn(removed.filter(|key| kept.remove(key)).map(|key| TxnOp::Delete { key }).collect()));
    send(&mut group, put(&key(100)));
    kept.insert(key(100));

    for (id, (start, end)) in
        (0..).zip([(0, 12_000), (101, 11_999), (1_999, 5_001), (2_500, 4_000), (777, 8_501)])
    {
        let range = KeyRange { start: key(start), end: Some(key(end)) };
        let expected: Vec<_> = kept.iter().rev().filter(|key| range.contains(key)).cloned().collect();
        send(&mut group, pinning(range.clone(), pin(id)));
        assert_eq!(read_pin(&group, id, range.clone(), None).unwrap().1.count, expected.len() as u64);
        let page = Some(options(Order::Descending, 1_000));
        assert_eq!(scan(&range, |rest| read_pin(&group, id, rest, page).unwrap().1), expected);
    }
}

#[test]
fn a_page_ends_before_a_locked_key_in_both_orders() {
    let mut group = Group::of(&[0]);
    let mut keys = [0, 1, 2].map(|n| key(0, n));
    keys.sort();
    let [low, locked, high] = keys;
    send(&mut group, put(&low));
    send(&mut group, put(&high));
    group.command(prepare(1, vec![(locked, Access::WRITE)]));
    for (order, first) in [(Order::Ascending, low), (Order::Descending, high)] {
        let page = Some(options(order, 9));
        let query = |range| {
            Query::Range(Box::new(RangeQuery { source: Source::Shards(vec![ShardId(0)]), range, page }))
        };
        assert!(!group.store.is_blocked(&query(all()), false));
        let Answer::Range(answer) = group.store.query(&query(all())) else { panic!("no page") };
        let Page { entries, rest, .. } = Page::merge(&all(), page, vec![answer]);
        assert_eq!(Vec::from_iter(entries.into_iter().map(|entry| entry.key)), [first]);
        assert!(group.store.is_blocked(&query(rest.unwrap()), false));
    }
}

#[test]
fn writes_outside_of_a_range_do_not_disturb_its_read() {
    let mut groups = two_groups();
    let mut counting = reader(vec![(all(), None)], Isolation::Whole);
    answer_one(&mut counting, &groups).unwrap();
    for name in b'a'..b'j' {
        write(&mut groups, put(&[name]));
        write(&mut groups, delete(&[name]));
    }
    assert!(finish(counting, &groups).is_ok());
}

#[test]
fn a_later_count_of_a_scan_without_a_pin_notices_a_new_key() {
    let mut groups = two_groups();
    write(&mut groups, put(&key(0, 0)));
    let first = reader(vec![(all(), Some(options(Order::Ascending, 1)))], Isolation::Since(Revisions::new()));
    let later = reader(vec![(all(), None)], Isolation::Since(finish(first, &groups).unwrap().revisions));
    assert_eq!(finish(later.clone(), &groups).unwrap().pages[0].count, 1);
    write(&mut groups, put(&key(0, 1)));
    assert_eq!(finish(later, &groups), Err(Failure::Contended));
}

#[test]
fn a_removal_between_the_counts_of_two_ranges_in_one_shard_is_noticed() {
    let mut groups = two_groups();
    write(&mut groups, put(b"{t}a1"));
    let ranges = [b"{t}a", b"{t}b"].map(|prefix| (KeyRange::of_prefix(prefix), None));
    let mut counting = reader(ranges.to_vec(), Isolation::Since(Revisions::new()));
    answer_one(&mut counting, &groups).unwrap();
    write(&mut groups, delete(b"{t}a1"));
    answer_one(&mut counting, &groups).unwrap();
    // Between the rounds, the first range has no key.
    write(&mut groups, put(b"{t}a2"));
    assert_eq!(finish(counting, &groups), Err(Failure::Contended));
}

#[test]
fn a_revision_that_a_shard_has_not_reached_counts_as_a_change() {
    let query = ChangeQuery { revisions: vec![(ShardId(0), 1)], subject: Subject::Pairs(all()) };
    assert_eq!(Group::whole().store.query(&Query::Changed(Box::new(query))), Answer::Changed(true));
}

#[test]
fn queries_that_repeat_a_shard_or_leave_their_pin_are_invalid() {
    let mut group = Group::whole();
    send(&mut group, pinning(all(), pin(1)));
    let changed =
        |subject| Query::Changed(Box::new(ChangeQuery { revisions: vec![(ShardId(0), 0); 2], subject }));
    let repeated = RangeQuery { source: Source::Shards(vec![ShardId(0); 2]), range: all(), page: None };
    for query in [
        Query::Range(Box::new(repeated)),
        changed(Subject::Count(all(), 0)),
        changed(Subject::Keys(vec![key(0, 0)])),
        pin_query(1, KeyRange::default(), None),
    ] {
        assert_eq!(group.store.query(&query), Answer::Invalid, "{query:?}");
    }
}

#[test]
fn a_count_selects_the_branch() {
    let mut group = Group::whole();
    let holds = |group: &mut Group| match &send(group, Op::Txn(Box::new(put_if_empty([all()]))))[..] {
        [Reply::Txn(reply)] => reply.held,
        other => panic!("{other:?}"),
    };
    assert!(holds(&mut group));
    send(&mut group, put(&key(3, 0)));
    assert!(!holds(&mut group));
}

#[test]
fn the_lock_of_a_count_stops_writes_and_expiry_in_its_range_and_never_lapses() {
    let mut group = Group::of(&[0]);
    send(&mut group, put_for(key(0, 0), 50));
    let vote = group.command(prepare(1, vec![range_key(None)]));
    assert!(matches!(&vote, TxnAnswer::Granted(grant) if grant.found == [Some((Vec::new(), 1))]), "{vote:?}");
    wait(&mut group, 2 * PIN_LAPSE_MS_MAX);
    assert_eq!(group.store.keys(), 1);
    assert_eq!(send(&mut group, put(&key(0, 1))), []);
    let outside = (0..).map(|n| format!("x{n}").into_bytes()).find(|key| shard_of(key, SHARDS) == ShardId(0));
    assert_eq!(send(&mut group, put(&outside.unwrap())).len(), 1);
    assert!(
        decide(&mut group, 1, commit_of(&vote)).iter().any(|reply| matches!(reply, Reply::Written { .. }))
    );
}

#[test]
fn a_lapse_wakes_the_leader_frees_the_writes_and_leaves_no_pin() {
    let mut group = Group::of(&[0]);
    let vote = lock_for_pin(&mut group, 1);
    assert_eq!(send(&mut group, put(&key(0, 0))), []);
    assert!(group.store.is_blocked(&pin_query(1, all(), None), false));
    assert_eq!(group.store.wakes_in_ms(), Some(LAPSE_MS));
    assert_eq!(wait(&mut group, LAPSE_MS - 1), []);
    assert_eq!(group.store.wakes_in_ms(), Some(1));

    assert!(matches!(wait(&mut group, 1)[..], [Reply::Written { .. }]));
    assert!(!group.store.is_blocked(&pin_query(1, all(), None), true));
    assert_eq!(group.store.wakes_in_ms(), None);
    decide(&mut group, 1, commit_of(&vote));
    assert_eq!(group.store.pins(), 0);
}

#[test]
fn a_write_runs_between_a_lapse_and_the_next_pin_of_the_same_batch() {
    let mut group = Group::of(&[0]);
    lock_for_pin(&mut group, 1);
    send(&mut group, put(&key(0, 0)));
    group.log_time.0 += LAPSE_MS;
    lock_for_pin(&mut group, 2);
    assert_eq!(group.store.keys(), 1);
}

#[test]
fn a_waiting_pin_is_refused_when_it_lapses() {
    let mut group = Group::of(&[0]);
    group.command(prepare(9, vec![(key(0, 0), Access::WRITE)]));
    assert_eq!(lock_for_pin(&mut group, 1), TxnAnswer::Waiting);
    wait(&mut group, LAPSE_MS);
    let refusal =
        TxnCommand::Refuse { attempt: stranger(1, 1), shard: ShardId(0), conflict: Conflict::TimedOut };
    assert_eq!(Vec::from_iter(group.store.due().into_iter().map(|duty| duty.command)), [refusal]);
}

/// Each pin locks the range before the previous one ends, for 200 ms. Returns the number of keys afterwards.
fn keys_after_overlapping_pins(before: Op, during: Option<Op>) -> u64 {
    let mut group = Group::of(&[0]);
    send(&mut group, before);
    lock_for_pin(&mut group, 1);
    if let Some(op) = during {
        assert_eq!(send(&mut group, op), []);
    }
    for age in 2..12 {
        wait(&mut group, 20);
        lock_for_pin(&mut group, age);
        decide(&mut group, age - 1, Decision::Abort);
    }
    group.store.keys()
}

#[test]
fn overlapping_pins_starve_no_write() {
    assert_eq!(keys_after_overlapping_pins(put(&key(0, 0)), Some(put(&key(0, 1)))), 2);
}

#[test]
fn overlapping_pins_starve_no_expiry() {
    assert_eq!(keys_after_overlapping_pins(put_for(key(0, 0), 10), None), 0);
}

#[test]
fn no_younger_pin_overtakes_a_waiting_transaction() {
    let mut group = Group::of(&[0]);
    lock_for_pin(&mut group, 5);
    assert_eq!(group.command(prepare(3, vec![(key(0, 0), Access::WRITE)])), TxnAnswer::Waiting);
    assert_eq!(lock_for_pin(&mut group, 6), TxnAnswer::Refused(Conflict::Older));
}

#[test]
fn a_pin_stays_until_its_time_is_over_or_it_is_released() {
    let mut group = Group::whole();
    for id in 1..=3 {
        send(&mut group, pinning(all(), pin(id)));
    }
    let commands = [PinCommand::Keep(pin(2).id), PinCommand::Release(pin(3).id)];
    group.log(0, &commands.map(|command| between_groups(GroupCommand::Pin(command))));
    assert_eq!(group.store.pins(), 2);
    assert_eq!(group.store.wakes_in_ms(), Some(PIN_FIRST_KEEP_MS));
    wait(&mut group, PIN_FIRST_KEEP_MS);
    assert_eq!(read_pin(&group, 1, all(), None), None);
    assert_eq!(group.store.wakes_in_ms(), Some(PIN_KEEP_MS - PIN_FIRST_KEEP_MS));
    wait(&mut group, PIN_KEEP_MS - PIN_FIRST_KEEP_MS);
    assert_eq!(group.store.pins(), 0);
}

#[test]
fn a_second_transaction_with_the_id_of_a_pin_changes_nothing() {
    let mut group = Group::whole();
    send(&mut group, put(&key(0, 0)));
    send(&mut group, pinning(all(), pin(1)));
    let first = read_pin(&group, 1, all(), None);
    send(&mut group, put(&key(0, 1)));
    send(&mut group, pinning(all(), pin(1)));
    assert_eq!(read_pin(&group, 1, all(), None), first);
}

#[test]
fn a_user_with_too_many_pins_leaves_room_for_others() {
    let mut group = Group::whole();
    let limit = PINS_PER_USER_MAX as u64;
    let entries: Vec<_> =
        (0..=limit).map(|id| group.entry(pinning(all(), Pin { user: Some(1), ..pin(id) }))).collect();
    group.log(0, &entries);
    assert_eq!(group.store.pins(), PINS_PER_USER_MAX);
    let query =
        RangeQuery { source: Source::Pin { id: pin(limit).id, user: Some(1) }, range: all(), page: None };
    assert_eq!(group.store.query(&Query::Range(Box::new(query))), Answer::Pin(PinAnswer::Full));
    send(&mut group, pinning(all(), Pin { user: Some(2), ..pin(limit + 1) }));
    assert_eq!(group.store.pins(), PINS_PER_USER_MAX + 1);
}

#[test]
fn pins_wait_for_the_move_of_their_home_shard_like_writes() {
    let mut group = Group::new(store(Limits { handoff_freeze_lag: 2, ..Limits::default() }));
    let shard = shard_of(all().prefix(), SHARDS);
    let epoch = Epoch(2);
    group.log(0, &[between_groups(HandoffCommand::Start { shard, epoch, to: OTHER_GROUP })]);
    for n in 0..5 {
        send(&mut group, put(&key(shard.0, n)));
    }
    group.log(0, &[between_groups(HandoffCommand::Freeze { shard, epoch, staged: 0 })]);
    let replies: Vec<_> = (0..10).flat_map(|id| send(&mut group, pinning(all(), pin(id)))).collect();
    assert_eq!(replies.last(), Some(&Reply::Refused(Refusal::Busy(BusyReason::Moving))));
}

#[test]
fn malformed_ranges_and_those_above_the_limits_are_refused() {
    let changed = |mut txn: Txn, change: fn(&mut Txn)| {
        change(&mut txn);
        txn
    };
    let counting = || put_if_empty([all()]);
    let cases = [
        (put_if_empty(vec![all(); TXN_RANGES_MAX as usize + 1]), InvalidTxn::Ranges),
        (put_if_empty([KeyRange { start: vec![1; KEY_BYTES_MAX + 2], end: None }]), InvalidTxn::Key),
        (Txn::pin(all(), Pin { lapse_ms: PIN_LAPSE_MS_MAX + 1, ..pin(1) }), InvalidTxn::Key),
        (
            changed(counting(), |txn| {
                txn.compares[0].condition = Condition::Range { encoded: vec![9], count: Some(0) }
            }),
            InvalidTxn::Key,
        ),
        (changed(counting(), |txn| txn.compares[0].key.push(1)), InvalidTxn::MalformedRange),
        (
            changed(counting(), |txn| {
                txn.compares[0].condition = Condition::Range { encoded: range_key(None).0, count: None }
            }),
            InvalidTxn::MalformedRange,
        ),
        (Txn { then: counting().then, ..Txn::pin(all(), pin(1)) }, InvalidTxn::MalformedRange),
    ];
    for (txn, error) in cases {
        assert_eq!(txn.check_ranges(SHARDS), Err(error));
        assert_eq!(send(&mut Group::whole(), Op::Txn(Box::new(txn))), INVALID);
    }
    assert_eq!(put_if_empty(vec![all(); TXN_RANGES_MAX as usize]).check_ranges(SHARDS), Ok(()));
    assert_eq!(put_if_empty(vec![all(); 6]).check_ranges(4_096), Err(InvalidTxn::Ranges));
}

#[test]
fn a_transaction_that_only_reads_gets_no_range_lock() {
    let reading = Txn { then: Vec::new(), ..put_if_empty([all()]) };
    assert_eq!(send(&mut Group::whole(), Op::Txn(Box::new(reading))), INVALID);
}

#[test]
fn batches_of_earlier_formats_have_no_ranges() {
    let mut group = Group::whole();
    group.formats = Formats::BACKLOG;
    assert_eq!(send(&mut group, pinning(all(), pin(1))), INVALID);
    assert_eq!(group.log(0, &[between_groups(prepare(1, vec![range_key(None)]))]), INVALID);
}

#[test]
fn malformed_prepares_lock_nothing() {
    let single = (key(0, 0), Access::WRITE);
    let mut tags = (0..).map(|n| KeyRange::of_prefix(format!("{{{n}}}").as_bytes()));
    let elsewhere = tags.find(|range| range.shards(SHARDS).all(|shard| shard != ShardId(0))).unwrap();
    for keys in [
        vec![(vec![9], Access::RANGE)],
        vec![(codec::encode(&LockedRange { range: elsewhere, pin: None }), Access::RANGE)],
        vec![range_key(None), single.clone()],
        vec![single, range_key(Some(pin(1)))],
    ] {
        assert_eq!(Group::of(&[0]).log(0, &[between_groups(prepare(1, keys))]), INVALID);
    }
}

#[test]
fn a_replica_from_a_snapshot_has_the_range_locks_and_needs_no_pins() {
    let mut group = Group::of(&[0]);
    let vote = lock_for_pin(&mut group, 4);
    decide(&mut group, 4, commit_of(&vote));
    lock_for_pin(&mut group, 5);
    group.command(prepare(6, vec![(key(0, 0), Access::READ), range_key(None)]));
    assert_eq!(group.command(prepare(3, vec![(key(0, 1), Access::WRITE)])), TxnAnswer::Waiting);
    let restored = Group::of(&[0]).store.restore(&mut group.store.pages()).unwrap();
    assert_eq!([group.store.pins(), restored.pins()], [1, 0]);

    // From here on, each batch compares both replicas.
    group.other = Some(restored);
    assert_eq!(send(&mut group, put(&key(0, 2))), []);
    group.log(0, &[between_groups(GroupCommand::Pin(PinCommand::Keep(pin(4).id)))]);
    assert_eq!(wait(&mut group, LAPSE_MS), []);
    decide(&mut group, 6, Decision::Abort);
    assert_eq!(group.store.keys(), 1);
}

#[test]
fn a_salvage_lists_no_range_as_a_locked_key() {
    let mut group = Group::of(&[0]);
    group.command(prepare(1, vec![(key(0, 0), Access::WRITE), range_key(None)]));
    let mut salvage = Salvage::new(SHARDS);
    salvage.add(OTHER_GROUP, Machine::Store(Box::new(group.store)));
    assert_eq!(salvage.finish_transactions(), [key(0, 0)]);
}
