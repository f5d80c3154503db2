//! Tests which group's reports change a move (P8).

use paxos::ids::GroupId;
use shardmaster::command::Command;
use shardmaster::ids::ShardId;
use shardmaster::master::Master;
use shardmaster::moves::{Move, Phase};
use shardmaster::orders::{Order, Report};

use crate::common::{command, master};

const SHARD: ShardId = ShardId(0);

fn only_move(master: &Master) -> Move {
    let moves: Vec<Move> = master.moves().copied().collect();
    assert_eq!(moves.len(), 1);
    moves[0]
}

/// A state for each phase of a move from group 1 to group 2. Group 3 isn't involved.
fn all_phases() -> [Master; 5] {
    let after = |before: &Master, next: Command| {
        let mut master = before.clone();
        command(&mut master, &next);
        master
    };
    let ordered = after(&master(3, 3), Command::Move { shards: vec![SHARD], to: GroupId(2) });
    let Move { shard, epoch, from, to, .. } = only_move(&ordered);
    let frozen = Command::Report { from, report: Report::Frozen { shard, epoch } };
    let abandoned = Command::Report { from: to, report: Report::Abandoned { shard, epoch } };
    let cancelling = after(&ordered, Command::Move { shards: vec![SHARD], to: GroupId(1) });
    let recalling = after(&ordered, abandoned.clone());
    let abandoning = after(&cancelling, frozen);
    let thawing = after(&abandoning, abandoned);
    [ordered, cancelling, recalling, abandoning, thawing]
}

#[test]
fn a_report_from_the_wrong_group_changes_no_move() {
    let phases = [Phase::Ordered, Phase::Cancelling, Phase::Recalling, Phase::Abandoning, Phase::Thawing];
    for (mut master, phase) in all_phases().into_iter().zip(phases) {
        let before = only_move(&master);
        assert_eq!(before.phase, phase);
        let Move { shard, epoch, from: source, to: destination, .. } = before;
        let stranger = master.groups().last().unwrap().group_ref;
        let cases = [
            (Report::Moved { shard, epoch }, source),
            (Report::Abandoned { shard, epoch }, source),
            (Report::Cancelled { shard, epoch }, destination),
            (Report::Frozen { shard, epoch }, destination),
        ];
        for (report, other_side) in cases {
            for from in [other_side, stranger] {
                command(&mut master, &Command::Report { from, report });
                assert_eq!(only_move(&master), before, "{report:?} from {from}");
            }
        }
    }
}

#[test]
fn the_destination_alone_can_complete_a_move_that_is_being_cancelled() {
    let [_, mut cancelling, ..] = all_phases();
    let Move { shard, epoch, from, to, .. } = only_move(&cancelling);
    let duties: Vec<_> = cancelling.duties().into_iter().map(|duty| (duty.to, duty.order)).collect();
    assert_eq!(duties, [(from, Order::Cancel { shard, epoch }), (to, Order::Stage { shard, epoch, from })]);
    command(&mut cancelling, &Command::Report { from: to, report: Report::Moved { shard, epoch } });
    assert_eq!(cancelling.owner(shard).map(|owner| owner.group), Some(to));
}
