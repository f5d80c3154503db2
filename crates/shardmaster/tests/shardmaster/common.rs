//! A shardmaster, and groups that carry out its orders at once. Real groups, which answer late, twice or
//! never, are in `testing/scripted`.

use paxos::ids::{ClientId, GroupId, Incarnation, LogTime, NodeId, Sequence, Slot};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::state_machine::{RequestId, StateMachine};
use shardmaster::command::{Command, Reply, Request};
use shardmaster::group::{Member, NodeInfo};
use shardmaster::master::Master;
use shardmaster::orders::{Order, Report};

pub(crate) fn info(node: u32) -> NodeInfo {
    let address = |kind: &str| format!("{kind}-{node}:1");
    NodeInfo {
        node: NodeId(node),
        incarnation: Incarnation(u64::from(node) * 100),
        peer: address("peer"),
        client: address("client"),
        http: address("http"),
    }
}

pub(crate) fn member(node: u32) -> Member {
    Member { node: NodeId(node), incarnation: Incarnation(u64::from(node) * 100) }
}

/// A shardmaster with groups 1 to `groups`, which serve equal parts, and with nodes 1 to 5 registered.
pub(crate) fn master(shards: u16, groups: u32) -> Master {
    let ids: Vec<GroupId> = (1..=groups).map(GroupId).collect();
    let owner = |shard: u16| ids[usize::from(shard) * ids.len() / usize::from(shards)];
    let members = [member(1), member(2), member(3)];
    let mut master = Master::new(shards, &ids, &members, (0..shards).map(owner).collect());
    for node in 1..=5 {
        assert_eq!(run(&mut master, u64::from(node), &Command::Register(info(node))), Reply::Done);
    }
    master
}

/// Applies a command under a request id with this sequence.
pub(crate) fn run(master: &mut Master, sequence: u64, command: &Command) -> Reply {
    let id = RequestId { client: ClientId(1), sequence: Sequence(sequence) };
    let mut batch = BatchBuilder::default();
    batch.need(command.formats());
    batch.push(&Request { id, command: command.clone() }.encode());
    let mut replies = Vec::new();
    master.apply(Slot(sequence), &batch.finish(LogTime(sequence * 10)), &mut replies);
    assert_eq!(replies.len(), 1);
    assert_eq!(replies[0].0, id);
    replies.remove(0).1
}

/// Applies a command under a new request id, and checks every invariant. A refused command has no effect.
pub(crate) fn command(master: &mut Master, command: &Command) -> Reply {
    let before = master.clone();
    let reply = run(master, before.log_time().0 / 10 + 1, command);
    master.check().unwrap();
    master.check_since(&before).unwrap();
    if matches!(reply, Reply::Refused(_) | Reply::Changed { already: true, .. }) {
        assert!(master.moves().eq(before.moves()), "{reply:?}");
        assert!(master.groups().eq(before.groups()), "{reply:?}");
    }
    reply
}

/// The possible reports of a group for an order. The first report is that it was carried out.
pub(crate) fn reports(order: Order) -> Vec<Report> {
    match order {
        Order::Greet => vec![Report::Active],
        Order::Stage { shard, epoch, .. } => {
            vec![Report::Moved { shard, epoch }, Report::Abandoned { shard, epoch }]
        }
        Order::Release { shard, epoch } => vec![Report::Released { shard, epoch }],
        Order::Cancel { shard, epoch } => {
            vec![Report::Cancelled { shard, epoch }, Report::Frozen { shard, epoch }]
        }
        Order::Abandon { shard, epoch } => {
            vec![Report::Abandoned { shard, epoch }, Report::Moved { shard, epoch }]
        }
        Order::Thaw { shard, epoch } => vec![Report::Cancelled { shard, epoch }],
        Order::Retire => vec![Report::Retired],
    }
}

/// All groups except `dead` carry out their open orders.
pub(crate) fn work(master: &mut Master, dead: &[u32]) {
    for duty in master.duties() {
        if !dead.contains(&duty.to.group.0) {
            command(master, &Command::Report { from: duty.to, report: reports(duty.order)[0] });
        }
    }
}

/// All groups carry out their orders until there are none.
pub(crate) fn come_to_rest(master: &mut Master) {
    for _ in 0..200 {
        if master.is_at_rest() {
            return;
        }
        work(master, &[]);
    }
    panic!("never at rest: {:?}", master.migrations());
}
