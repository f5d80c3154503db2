//! Tests how many small shards move at a time.

use paxos::ids::GroupId;
use shardmaster::command::Command;
use shardmaster::ids::ShardId;
use shardmaster::limits::SMALL_MOVES_PER_PAIR;
use shardmaster::master::Master;
use shardmaster::small_moves::plan;

use crate::common::{command, master};

const BYTES_MAX: u64 = 1_000;

fn shards() -> impl Iterator<Item = ShardId> {
    (0..100).map(ShardId)
}

/// All shards of group 1 are assigned to group 2, and the first two move.
fn moving() -> Master {
    let mut master = master(200, 2);
    command(&mut master, &Command::Move { shards: shards().collect(), to: GroupId(2) });
    master
}

fn planned(size: impl Fn(u16) -> Option<u64>) -> Vec<u16> {
    let sizes = shards().filter_map(|shard| Some((shard, size(shard.0)?))).collect();
    plan(&moving().migrations(), &sizes, BYTES_MAX).into_iter().map(|shard| shard.0).collect()
}

#[test]
fn the_moves_of_a_pair_are_bounded_by_bytes_and_by_number() {
    assert_eq!(planned(|_| Some(0)), Vec::from_iter(2..64));
    assert_eq!(planned(|_| Some(200)), [2, 3, 4]);
    assert_eq!(planned(|_| Some(400)), [0; 0]);
}

#[test]
fn a_large_or_unmeasured_shard_waits_for_its_turn() {
    assert_eq!(planned(|shard| Some(if shard == 2 { 900 } else { 200 })), [3, 4, 5]);
    assert_eq!(planned(|shard| (shard != 2).then_some(200)), [3, 4, 5]);
    assert_eq!(planned(|shard| (shard != 0).then_some(0)), [0; 0]);
}

#[test]
fn the_command_keeps_the_limit() {
    let mut master = moving();
    command(&mut master, &Command::StartMoves(shards().collect()));
    assert_eq!(master.moves().count() as u64, SMALL_MOVES_PER_PAIR);
}

#[test]
fn the_command_starts_no_paused_move() {
    let mut master = moving();
    command(&mut master, &Command::SetPaused(true));
    command(&mut master, &Command::StartMoves(shards().collect()));
    assert_eq!(master.moves().count(), 2);
}
