//! Moves of a shard: late and misdirected orders, the freeze, the contents of chunks, and mirrored shards.

use std::sync::Arc;

use kvstore::command::{Op, Refusal, Reply, ShardId};
use kvstore::entry::{GroupCommand, GroupRequest};
use kvstore::handoff::{Chunk, CopyPhase, CopyPosition, HandoffCommand, HandoffReply, Item, Position};
use kvstore::limits::Limits;
use kvstore::mirror::{Action, Era, MirrorCommand, Pair, Part, RoleChange, ShardReport, Side};
use kvstore::query::ChangeKind;
use kvstore::store::Store;
use paxos::ids::{Generation, GroupId, LogTime};
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::{Epoch, GroupRef};
use shardmaster::orders::{Order, Report};

use crate::common::{SHARDS, apply_bytes, batch_of, between_groups, key, store};
use crate::expiry::{Group, move_shard, put_for};
use crate::transactions::{prepare, stranger};
use crate::watching::changes;

const SHARD: ShardId = ShardId(0);
const EPOCH: Epoch = Epoch(2);
const LATER_EPOCH: Epoch = Epoch(3);
const OTHER_GROUP: GroupRef = GroupRef { group: GroupId(2), generation: Generation(1) };
const IGNORED: HandoffReply = HandoffReply { applied: false, report: None };

fn send(group: &mut Group, command: HandoffCommand) -> HandoffReply {
    match group.log(0, &[between_groups(command)]).pop() {
        Some(Reply::Handoff(reply)) => reply,
        other => panic!("{other:?}"),
    }
}

fn start(source: &mut Group) {
    send(source, HandoffCommand::Start { shard: SHARD, epoch: EPOCH, to: OTHER_GROUP });
}

fn freeze(source: &mut Group, staged: u64) {
    send(source, HandoffCommand::Freeze { shard: SHARD, epoch: EPOCH, staged });
}

fn stage(epoch: Epoch) -> HandoffCommand {
    HandoffCommand::Order(Order::Stage { shard: SHARD, epoch, from: OTHER_GROUP })
}

fn abandon(epoch: Epoch) -> HandoffCommand {
    HandoffCommand::Order(Order::Abandon { shard: SHARD, epoch })
}

fn release(epoch: Epoch) -> HandoffCommand {
    HandoffCommand::Order(Order::Release { shard: SHARD, epoch })
}

fn frozen_source() -> Group {
    let mut source = Group::of(&[0]);
    start(&mut source);
    freeze(&mut source, 0);
    source
}

/// A first chunk with one item.
fn chunk_with(item: Item) -> HandoffCommand {
    HandoffCommand::Chunk(Box::new(Chunk {
        shard: SHARD,
        epoch: EPOCH,
        from: Position::default(),
        to: Position { base: CopyPosition::Done, staged: 0 },
        items: vec![item],
        left: 0,
        changes_end: 0,
        seal: None,
    }))
}

#[test]
fn a_late_order_to_stage_is_reported_as_abandoned_while_a_later_move_goes_on() {
    let mut destination = Group::of(&[]);
    send(&mut destination, stage(LATER_EPOCH));
    let reply = send(&mut destination, stage(EPOCH));
    assert_eq!(reply.report, Some(Report::Abandoned { shard: SHARD, epoch: EPOCH }));
    assert_eq!(destination.store.duties()[0].epoch, LATER_EPOCH);
}

#[test]
fn a_group_reports_no_release_for_a_move_that_it_never_saw() {
    assert_eq!(send(&mut Group::of(&[]), release(EPOCH)), IGNORED);
}

#[test]
fn the_source_of_a_finished_move_never_reports_it_as_abandoned() {
    let mut source = frozen_source();
    send(&mut source, release(EPOCH));
    assert_eq!(send(&mut source, abandon(EPOCH)), IGNORED);
}

#[test]
fn a_repeated_order_to_abandon_a_move_back_reports_no_change() {
    let mut source = frozen_source();
    let report = Some(Report::Abandoned { shard: SHARD, epoch: LATER_EPOCH });
    assert_eq!(send(&mut source, abandon(LATER_EPOCH)), HandoffReply { applied: true, report });
    assert_eq!(send(&mut source, abandon(LATER_EPOCH)), HandoffReply { applied: false, report });
}

#[test]
fn a_copy_freezes_with_exactly_the_allowed_number_of_items_left() {
    let mut source = Group::new(store(Limits { handoff_freeze_lag: 2, ..Limits::default() }));
    start(&mut source);
    source.ask(0, Op::Incr { key: key(0, 0), by: 1 });
    let staged = source.store.copies()[0].changes;
    // Four changes leave two items: the second key, and the client's session row.
    for _ in 0..2 {
        source.ask(0, Op::Incr { key: key(0, 1), by: 1 });
    }
    freeze(&mut source, staged);
    assert_eq!(source.store.copies()[0].phase, CopyPhase::Frozen);
}

#[test]
fn a_chunk_with_a_key_above_the_limit_is_ignored() {
    let longest = [b"{", &key(0, 0)[..], b"}"].concat();
    let too_long = [&longest[..], b"x"].concat();
    let limits = Limits { key_bytes_max: longest.len() as u64, ..Limits::default() };
    let mut destination = Group::new(Store::new(limits, SHARDS, &[]));
    send(&mut destination, stage(EPOCH));
    let chunk = |key| chunk_with(Item::Key { key, value: Some((1, b"v".to_vec())) });
    assert_eq!(send(&mut destination, chunk(too_long)), IGNORED);
    assert!(send(&mut destination, chunk(longest)).applied);
}

/// Replicas with different releases compare their state hashes, and read each other's snapshots (P5).
#[test]
fn the_state_hash_of_a_new_staging_copy_never_changes() {
    let mut destination = Store::without_bundles(Limits::default(), SHARDS, &[]);
    apply_bytes(&mut destination, &batch_of(0, &[between_groups(stage(EPOCH))]));
    assert_eq!(format!("{:032x}", destination.state_hash()), "3c97933f562919b302891fd5937c0272");
}

#[test]
fn a_snapshot_with_a_damaged_time_of_a_moved_shard_is_refused() {
    let mut source = Group::of(&[0]);
    source.ask(0, put_for(key(0, 0), 100));
    source.pass(30);
    let mut destination = Group::of(&[]);
    move_shard(&mut source, &mut destination, SHARD, EPOCH);
    let mut pages: Vec<_> = destination.store.pages().collect();
    // The page with the times ends with the offset of the shard's time.
    let times = pages.iter_mut().find(|page| page.key == [0, 1]).unwrap();
    *times.body.last_mut().unwrap() ^= 2;
    let error = destination.store.restore(&mut pages.into_iter()).unwrap_err();
    assert!(error.0.starts_with("pages are missing or damaged"), "{error:?}");
}

#[test]
fn at_most_64_dropped_copies_wait_to_be_freed() {
    let mut group = Group::of(&[0]);
    group.log(0, &[between_groups(GroupCommand::Watch { shards: vec![SHARD], previous: false })]);
    // A changelog shares a large value with its readers, so a weak reference shows when the copy is freed.
    group.ask(0, Op::Put { key: key(0, 0), value: vec![7; 100_000] });
    let value = match changes(&group.store, SHARD, 0).remove(0).kind {
        ChangeKind::Put(value) => Arc::downgrade(&value),
        other => panic!("{other:?}"),
    };
    start(&mut group);
    freeze(&mut group, 0);
    send(&mut group, release(EPOCH));
    for epoch in (LATER_EPOCH.0..).take(64).map(Epoch) {
        assert_eq!(value.strong_count(), 1, "the first copy still waits");
        send(&mut group, stage(epoch));
        send(&mut group, abandon(epoch));
    }
    assert_eq!(value.strong_count(), 0);
}

/// Applies an action of a mirror. Returns the report of the shard, unless the group has skipped the action.
fn mirror(group: &mut Group, action: Action) -> Option<ShardReport> {
    let command = MirrorCommand { peer: 1, ballot: 1, log_time: LogTime(0), actions: vec![(SHARD, action)] };
    match group.log(0, &[between_groups(GroupCommand::Mirror(command))]).pop() {
        Some(Reply::Mirror(mut reply)) => reply.shards.pop(),
        other => panic!("{other:?}"),
    }
}

fn pair_as(side: Side) -> Action {
    Action::Change(0, RoleChange::Pair(Pair { id: 1, peer: 1, side }, Era::default()))
}

fn first_part() -> Action {
    Action::Stage(Box::new(Part { round: 1, index: 0, items: Vec::new(), end: None }))
}

/// A source whose copy freezes as soon as the destination has staged one more session row.
fn source_about_to_freeze() -> Group {
    let limits = Limits { handoff_freeze_lag: 0, ..Limits::default() };
    let mut source = Group::new(Store::new(limits, SHARDS, &[SHARD]));
    start(&mut source);
    source.ask(0, Op::Ack);
    freeze(&mut source, 0);
    source
}

#[test]
fn a_secondary_that_is_about_to_freeze_begins_no_round() {
    let mut source = source_about_to_freeze();
    mirror(&mut source, pair_as(Side::Target));
    assert_eq!(mirror(&mut source, first_part()), None);
    freeze(&mut source, 1);
    assert_eq!(source.store.copies()[0].phase, CopyPhase::Frozen);
}

#[test]
fn a_shard_that_cannot_freeze_because_of_a_lock_still_reports_to_its_mirror() {
    let mut source = source_about_to_freeze();
    mirror(&mut source, pair_as(Side::Source));
    source.command(prepare(stranger(1, 1), 0, 1));
    assert!(mirror(&mut source, first_part()).is_some());
}

#[test]
fn a_secondary_still_refuses_writes_after_a_move() {
    let mut source = Group::of(&[0]);
    mirror(&mut source, pair_as(Side::Target));
    let mut destination = Group::of(&[]);
    move_shard(&mut source, &mut destination, SHARD, EPOCH);
    assert_eq!(destination.ask(0, Op::Incr { key: key(0, 0), by: 1 }), Reply::Refused(Refusal::Awaiting));
}

#[test]
fn a_chunk_with_the_state_of_a_mirror_needs_the_formats_of_mirrors() {
    let entry = between_groups(chunk_with(Item::Mirror(Box::default())));
    assert_eq!(GroupRequest::decode(&entry).unwrap().formats(), Formats::MIRRORS);
}
