//! The buttons of the consensus world: timers, disks, snapshots, requests and faults.

use paxos::Replica;
use paxos::ids::{NodeId, Slot};
use paxos::io::Timer;
use paxos::message::{Entry, Message};
use scripted::command::Text;
use scripted::net::Net;
use scripted::script::Script;

use crate::view::{Move, Pending, PendingKind};

/// The values that "Propose" offers, in order.
const VALUES: &str = "xyzabcdefghijklmopqrtuvw";

/// Returns the work and the timers of a node.
pub(super) fn pending(script: &Script, net: &Net, id: NodeId) -> Vec<Pending> {
    let node = net.group.node(id);
    let Some(life) = &node.life else { return Vec::new() };
    let work = |title: &str, detail: String, label: &str, verb: &str| {
        let moves = vec![Move::new(label, format!("{verb} {id}"))];
        Pending { kind: PendingKind::Work, title: title.to_string(), detail, moves }
    };
    let mut pending = Vec::new();
    if node.disk.unsynced() > 0 {
        pending.push(work("Disk", "has writes that aren't durable yet".to_string(), "Sync", "sync"));
    }
    if let Some(fetch) = net.group.fetches.iter().find(|fetch| fetch.node == id) {
        pending.push(work("Snapshot", format!("requested from {}", fetch.from), "Send", "take"));
    }
    if let Some((fetch, state)) = script.snapshots().iter().find(|(fetch, _)| fetch.node == id) {
        pending.push(work(
            "Snapshot",
            format!("state {} from {}", super::rows::newest(state), fetch.from),
            "Install",
            "install",
        ));
    }
    if script.dismissed().any(|dismissed| dismissed == id) {
        pending.push(work("Dismissal", "no longer a member".to_string(), "Leave", "leave"));
    }
    let matters = |timer: &&Timer| **timer != Timer::DiskStall || node.disk.unsynced() > 0;
    pending.extend(life.timers().keys().filter(matters).map(|due| timer(id, *due)));
    pending
}

fn timer(id: NodeId, timer: Timer) -> Pending {
    let detail = match timer {
        Timer::Election => "starts a campaign",
        Timer::LeaderSilent => "stops waiting for the leader",
        Timer::Heartbeat => "sends heartbeats",
        Timer::CheckQuorum => "resigns without a majority",
        Timer::Resend => "repeats unanswered messages",
        Timer::CatchUp => "asks for missing entries",
        Timer::RestartWait => "ends the wait after a restart",
        Timer::GrantWait => "ends the wait for an earlier lease",
        Timer::DiskStall => "gives up on the slow disk",
        Timer::Transfer => "gives up the handover",
    };
    let line =
        if timer == Timer::Election { format!("campaign {id}") } else { format!("expire {id} {timer:?}") };
    let title = format!("{timer:?} timer");
    let moves = vec![Move::new("Fire", line)];
    Pending { kind: PendingKind::Timer, title, detail: detail.to_string(), moves }
}

/// Returns the requests and faults of a node, the most common ones first.
pub(super) fn of_node(net: &Net, id: NodeId) -> Vec<Move> {
    let node = net.group.node(id);
    let on_node = |label: &str, verb: &str| Move::new(label, format!("{verb} {id}"));
    let Some(life) = &node.life else {
        let is_member = net.group.membership().is_some_and(|membership| membership.contains(id));
        let has_checkpoint = node.disk.checkpoint().end > node.disk.first().end;
        let moves = [
            node.hosts.then(|| on_node("Restart", "restart")),
            (node.hosts && has_checkpoint).then(|| on_node("Lose the checkpoint", "lose-checkpoint")),
            node.hosts.then(|| on_node("Wipe the disk", "wipe")),
            (!node.hosts && is_member).then(|| on_node("Join", "join")),
        ];
        return moves.into_iter().flatten().collect();
    };
    let mut moves = Vec::new();
    let leads = life.replica.leading().is_some();
    if leads {
        moves.extend(
            unused_value(net)
                .map(|value| Move::new(format!("Propose {value}"), format!("propose {id} {value}"))),
        );
    }
    moves.push(on_node("Crash", "crash"));
    if net.group.nodes.keys().any(|other| *other != id && !net.is_cut(id, *other)) {
        moves.push(on_node("Cut off", "isolate"));
    }
    if leads {
        moves.push(on_node("Read", "read"));
        moves.extend(
            life.replica.lease_until().map(|_| Move::new("Read by lease", format!("read {id} lease"))),
        );
        moves.extend(changes_of_members(net, &life.replica));
    }
    let (label, speed) = if net.has_slow_disk(id) { ("Fast disk", "fast") } else { ("Slow disk", "slow") };
    moves.push(Move::new(label, format!("disk {id} {speed}")));
    if life.state.end > node.disk.checkpoint().end {
        moves.push(on_node("Checkpoint", "trim"));
    }
    moves
}

/// Returns the changes that a leader can make, if the script has spare nodes or has changed the members.
fn changes_of_members(net: &Net, leader: &Replica<Text>) -> Vec<Move> {
    let membership = leader.membership();
    let change = |other: &NodeId| {
        let is_voter = membership.voters().contains(*other);
        let label = match membership.contains(*other) {
            true if is_voter && membership.since == Slot::default() => return None,
            true if is_voter => "Remove",
            true => "Promote",
            false => "Add",
        };
        let all = net.group.nodes.keys();
        let wanted = all.filter(|node| if *node == other { !is_voter } else { membership.contains(**node) });
        let wanted: Vec<String> = wanted.map(NodeId::to_string).collect();
        let line = format!("members {} {}", leader.node(), wanted.join(","));
        (!wanted.is_empty()).then(|| Move::new(format!("{label} {other}"), line))
    };
    net.group.nodes.keys().filter_map(change).collect()
}

/// Returns the first value that is in no log and in no message.
fn unused_value(net: &Net) -> Option<char> {
    let mut used: Vec<&Entry<Text>> = net.group.checker.chosen().values().collect();
    for node in net.group.nodes.values() {
        used.extend(node.disk.durable().votes.values().map(|(_, entry)| entry));
        let log = node.life.iter().flat_map(|life| life.replica.log().from(Slot::default()));
        used.extend(log.filter_map(|(_, held)| held.vote.as_ref()).map(|(_, entry)| entry));
    }
    for envelope in net.queue.messages.iter().chain(&net.queue.held) {
        if let Message::Accept { entry, .. } = &envelope.message {
            used.push(entry);
        }
    }
    let is_used = |value: char| {
        used.iter().any(|entry| matches!(entry, Entry::Batch(text) if text.name.chars().eq([value])))
    };
    VALUES.chars().find(|value| !is_used(*value))
}

/// Returns the moves that concern all nodes.
pub(super) fn of_network(net: &Net) -> Vec<Move> {
    let nodes = || net.group.nodes.keys().copied();
    let has_cut = nodes().any(|from| nodes().any(|to| net.is_cut(from, to)));
    let heal = has_cut.then(|| Move::new("Heal the network", "heal"));
    heal.into_iter().chain([Move::new("Wait 100 ms", "run 100ms"), Move::new("Wait 1 s", "run 1s")]).collect()
}
