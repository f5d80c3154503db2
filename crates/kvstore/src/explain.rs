//! Describes the content of log slots as text, and as fields for the console.

use std::fmt::Write as _;

use bytes::Bytes;
use paxos::ids::GroupId;
use paxos::rsm::batch::{BatchError, BatchView, Piece};
use paxos::rsm::concerns::RequestSummary;
use paxos::rsm::state_machine::RequestId;
use shardmaster::command::{Command, Measure, Policy};
use shardmaster::ids::{Epoch, SHARDMASTER, ShardId};
use shardmaster::orders::{Order, Report};
use shardmaster::tenants::TenantCommand;

use crate::command::{NOBODY, Op, Request, is_group_request};
use crate::entry::{GroupCommand, GroupRequest};
use crate::extensions::types::{ClusterSnapshotCommand, MirrorCommand, QuotaCommand, RestoreCommand};
use crate::handoff::HandoffCommand;
use crate::pins::PinCommand;
use crate::txn::{Txn, TxnCommand};

/// Maximum number of bytes shown of a key or value.
const SHOWN_BYTES: usize = 40;

/// Describes a batch: first a line with its time, then a line for each request, such as `put "k" (100 B) by
/// c1234abcd#7`. If the batch begins with a piece of a long request, the second line describes the piece.
pub fn lines(group: GroupId, batch: &Bytes) -> Vec<String> {
    if let Some(piece) = Piece::split(batch) {
        let mut lines = lines(group, &piece.without().into());
        lines.insert(1, piece_words(&piece));
        return lines;
    }
    let view = match BatchView::new(batch) {
        Ok(view) => view,
        Err(error) => return vec![format!("unreadable: {error}")],
    };
    let stamp = format!("batch at {}", view.time);
    let requests = view.map(|request| match request {
        Ok(bytes) => line(group == SHARDMASTER, bytes),
        Err(error) => format!("unreadable: {error}"),
    });
    std::iter::once(stamp).chain(requests).collect()
}

/// The requests that were submitted to the leader. Its own `StartBundles` would only hide a group's first write.
fn submitted(batch: &[u8]) -> Result<BatchView<'_>, BatchError> {
    let all = BatchView::new(batch)?;
    let mut rest = all;
    let has_own = rest.next().is_some_and(|first| first == Ok(&GroupRequest::first().encode()[..]));
    Ok(if has_own { rest } else { all })
}

/// A short summary of a batch, such as `put "k" (100 B) and 2 more`.
pub fn summary(is_shardmaster: bool, batch: &[u8]) -> String {
    if let Some(piece) = Piece::split(batch) {
        return piece_words(&piece);
    }
    let Ok(mut requests) = submitted(batch) else {
        return format!("unreadable batch ({} B)", batch.len());
    };
    let first = match requests.next() {
        None => return "no command".to_owned(),
        Some(Ok(request)) => described(is_shardmaster, request).text,
        Some(Err(error)) => return format!("unreadable: {error}"),
    };
    match requests.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// Describes the first requests of a batch, at most `max`, such as `put "k" (100 B)`. Also returns the number
/// of further requests. Only requests of clients have an id, not those of groups or of the shardmaster.
pub fn requests(is_shardmaster: bool, batch: &[u8], max: usize) -> (Vec<RequestSummary>, usize) {
    if let Some(piece) = Piece::split(batch) {
        // A request begins with its id, so only the first piece has it.
        let id = if piece.offset == 0 && !is_shardmaster { id_of(piece.bytes) } else { None };
        let (mut all, more) = requests(is_shardmaster, &piece.without(), max.saturating_sub(1));
        all.insert(0, RequestSummary { id, text: piece_words(&piece) });
        return (all, more);
    }
    let Ok(mut view) = submitted(batch) else { return (Vec::new(), 0) };
    let first = view.by_ref().take(max).map(|request| match request {
        Ok(request) => described(is_shardmaster, request),
        Err(error) => RequestSummary { id: None, text: format!("unreadable: {error}") },
    });
    (first.collect(), view.count())
}

/// A request as a step of a write, a transaction, a move or a cluster snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct Step {
    /// The name of its kind in the gRPC message `TracedStep`.
    pub kind: String,
    /// The transaction, the snapshot, or the destination at the start of a move.
    pub name: String,
    /// The participant of a transaction, or the moving shard.
    pub shard: u16,
    /// The number of the transaction's attempt, or the epoch of the move.
    pub attempt: u64,
    /// Number of keys that a transaction locks or writes.
    pub keys: u64,
    /// The beginning of the first key, in the request of a client.
    pub key: Vec<u8>,
}

/// Returns the step of each of the [`requests`] that is one.
pub fn steps(is_shardmaster: bool, batch: &[u8], max: usize) -> Vec<Option<Step>> {
    if let Some(piece) = Piece::split(batch) {
        return [vec![None], steps(is_shardmaster, &piece.without(), max.saturating_sub(1))].concat();
    }
    let requests = submitted(batch).into_iter().flatten().take(max);
    requests.map(|request| step(is_shardmaster, request.ok()?)).collect()
}

fn step(is_shardmaster: bool, request: &[u8]) -> Option<Step> {
    let new = |kind: &str| Step { kind: kind.to_owned(), ..Step::default() };
    let of_move = |kind, shard: ShardId, epoch: Epoch| Step { shard: shard.0, attempt: epoch.0, ..new(kind) };
    if is_shardmaster {
        let command = shardmaster::command::Request::decode(request).ok()?.command;
        let Command::Report { report, .. } = command else { return None };
        return match report {
            Report::Moved { shard, epoch } => Some(of_move("moved", shard, epoch)),
            Report::Released { shard, epoch } => Some(of_move("released", shard, epoch)),
            _ => None,
        };
    }
    if !is_group_request(request) {
        let op = Request::read(request).ok()?.op;
        let (kind, key) = match &op {
            Op::Txn(txn) | Op::TxnSince(_, txn) => ("begin", txn.first_key()),
            Op::Ack => ("ack", None),
            _ => ("write", op.key()),
        };
        let key = key.into_iter().flatten().take(SHOWN_BYTES).copied().collect();
        return Some(Step { key, ..new(kind) });
    }
    Some(match GroupRequest::decode(request).ok()?.command {
        GroupCommand::Txn(command) => txn_step(&command),
        GroupCommand::Txns(commands) => Step {
            keys: commands.iter().map(|command| txn_step(command).keys).sum(),
            ..txn_step(commands.first()?)
        },
        GroupCommand::Handoff(command) => match command {
            HandoffCommand::Order(Order::Stage { shard, epoch, .. }) => of_move("stage", shard, epoch),
            HandoffCommand::Order(Order::Release { shard, epoch }) => of_move("release", shard, epoch),
            HandoffCommand::Order(_) => return None,
            HandoffCommand::Start { shard, epoch, to } => {
                Step { name: to.to_string(), ..of_move("start", shard, epoch) }
            }
            HandoffCommand::Freeze { shard, epoch, .. } => of_move("freeze", shard, epoch),
            HandoffCommand::Chunk(last) if last.is_last() => of_move("last_chunk", last.shard, last.epoch),
            HandoffCommand::Chunk(chunk) => of_move("chunk", chunk.shard, chunk.epoch),
        },
        GroupCommand::ClusterSnapshot(command) => {
            let (kind, id) = match command {
                ClusterSnapshotCommand::Close { id, .. }
                | ClusterSnapshotCommand::CloseForMirror { id, .. } => ("close_snapshot", id),
                ClusterSnapshotCommand::Open(id) => ("open_snapshot", id),
                ClusterSnapshotCommand::Keep(id) => ("keep_snapshot", id),
                ClusterSnapshotCommand::Release(id) => ("release_snapshot", id),
            };
            Step { name: id.to_string(), ..new(kind) }
        }
        _ => return None,
    })
}

fn txn_step(command: &TxnCommand) -> Step {
    let (kind, shard, keys) = match command {
        TxnCommand::Prepare { shard, keys, .. } => ("prepare", shard.0, keys.len()),
        TxnCommand::Vote { shard, .. } => ("vote", shard.0, 0),
        TxnCommand::Refuse { shard, .. } => ("refuse", shard.0, 0),
        TxnCommand::Expire { .. } => ("expire", 0, 0),
        TxnCommand::Decide { shard, decision, .. } => {
            (if decision.lock().is_some() { "commit" } else { "abort" }, shard.0, decision.writes().count())
        }
        TxnCommand::Acked { shard, .. } => ("done", shard.0, 0),
    };
    let attempt = command.attempt();
    let name = format!("{}{}", attempt.age.client, attempt.age.sequence);
    Step { kind: kind.to_owned(), name, shard, attempt: attempt.number, keys: keys as u64, key: Vec::new() }
}

fn piece_words(piece: &Piece<'_>) -> String {
    let end = piece.offset + piece.bytes.len();
    format!("bytes {} to {end} of a request of {} B", piece.offset, piece.request_bytes)
}

/// The id of a client's request, of which these are the first bytes or all.
fn id_of(request: &[u8]) -> Option<RequestId> {
    let id = Request::read(request).map_or_else(|id| id, |request| request.id());
    (id != NOBODY).then_some(id)
}

fn described(is_shardmaster: bool, request: &[u8]) -> RequestSummary {
    if is_shardmaster || is_group_request(request) {
        return RequestSummary { id: None, text: line(is_shardmaster, request) };
    }
    match Request::read(request) {
        Ok(view) => RequestSummary { id: Some(view.id()), text: operation(&view.op) },
        Err(_) => RequestSummary { id: None, text: unreadable(request) },
    }
}

fn line(is_shardmaster: bool, request: &[u8]) -> String {
    if is_shardmaster {
        return master_line(request);
    }
    if is_group_request(request) {
        return group_line(request);
    }
    match Request::read(request) {
        Ok(view) => format!("{} by {}{}", operation(&view.op), view.client, view.sequence),
        Err(_) => unreadable(request),
    }
}

fn unreadable(request: &[u8]) -> String {
    format!("unreadable request ({} B)", request.len())
}

fn master_line(request: &[u8]) -> String {
    let Ok(request) = shardmaster::command::Request::decode(request) else { return unreadable(request) };
    match request.command {
        Command::Join { group, nodes } => {
            let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
            format!("join {group} on {}", nodes.join(" "))
        }
        Command::Leave { group } => format!("leave {group}"),
        Command::Move { shards, to } => {
            let shards: Vec<String> = shards.iter().map(|shard| shard.0.to_string()).collect();
            format!("move {} to {to}", shards.join(" "))
        }
        Command::Swap { a, b } => format!("swap {a} and {b}"),
        Command::Register(node) => format!("register {} at {}", node.node, node.client),
        Command::Report { from, report } => format!("{from} reports that it {}", report_words(report)),
        Command::Suspend(group_ref) => format!("suspend {group_ref}"),
        Command::StartMoves(shards) => {
            let shards: Vec<String> = shards.iter().map(|shard| shard.0.to_string()).collect();
            format!("start the moves of {}", shards.join(" "))
        }
        Command::SetPaused(true) => "pause moves".to_owned(),
        Command::SetPaused(false) => "resume moves".to_owned(),
        Command::SetPolicy(policy) => policy_line(policy),
        Command::SetDrained { node, drained: true } => format!("drain {node}"),
        Command::SetDrained { node, drained: false } => format!("resume {node}"),
        Command::ChangeMembers { group, add, remove } => {
            let add = add.iter().map(|node| format!(" +{node}"));
            let changes: String = add.chain(remove.iter().map(|node| format!(" -{node}"))).collect();
            format!("members of {group}:{changes}")
        }
        Command::ReplaceNode { old, new } => format!("replace {old} by {new}"),
        Command::Place { removes: Some(node), .. } => format!("remove {node}"),
        Command::Place { changes, removes: None } => {
            let groups: Vec<String> =
                changes.iter().map(|change| change.group_ref.group.to_string()).collect();
            format!("place the replicas of {}", groups.join(", "))
        }
        Command::Tenants(TenantCommand::Replace(version, _)) => format!("replace tenant table {version}"),
        Command::Tenants(TenantCommand::BeginTerm(_)) => "quotas: new coordinator".to_string(),
        Command::Tenants(TenantCommand::Installed(version, _)) => {
            format!("quotas: tenant table {version} installed")
        }
        Command::SetPinned { group, pinned: true } => format!("pin {group}"),
        Command::SetPinned { group, pinned: false } => format!("unpin {group}"),
        Command::ReportMembers { group_ref: at, present, saved } => {
            let saved = if saved { ", saved" } else { "" };
            format!("{at} has members {}{saved}", present.members)
        }
    }
}

fn report_words(report: Report) -> String {
    match report {
        Report::Active => "has a leader".to_owned(),
        Report::Moved { shard, epoch } => format!("serves {shard} {epoch}"),
        Report::Released { shard, epoch } => format!("has released {shard} {epoch}"),
        Report::Cancelled { shard, epoch } => format!("has cancelled {shard} {epoch}"),
        Report::Frozen { shard, epoch } => format!("has frozen {shard} {epoch}"),
        Report::Abandoned { shard, epoch } => format!("has abandoned {shard} {epoch}"),
        Report::Retired => "has retired".to_owned(),
    }
}

fn policy_line(Policy { measure, tolerance_percent, cooldown_ms, p99_max_us }: Policy) -> String {
    let by = match measure {
        Measure::Off => return "turn rebalancing off".to_owned(),
        Measure::Count => "count",
        Measure::Load => "load",
    };
    format!(
        "rebalance by {by}, tolerance {tolerance_percent}%, cooldown {cooldown_ms} ms, p99 at most {p99_max_us} µs"
    )
}

fn group_line(request: &[u8]) -> String {
    let Ok(request) = GroupRequest::decode(request) else { return unreadable(request) };
    match request.command {
        GroupCommand::Handoff(command) => handoff_line(command),
        GroupCommand::Txn(command) => txn_line(&command),
        GroupCommand::Txns(commands) => match commands.split_first() {
            Some((first, others)) => format!("{}, and {} more shards", txn_line(first), others.len()),
            None => "no command".to_owned(),
        },
        GroupCommand::StartBundles => "start bundles".to_owned(),
        GroupCommand::Watch { shards, .. } => format!("watch {} shards", shards.len()),
        GroupCommand::Pin(PinCommand::Keep(_)) => "keep the pin of a scan".to_string(),
        GroupCommand::Pin(PinCommand::Release(_)) => "release the pin of a scan".to_string(),
        GroupCommand::TrimChangelogs(shards) => format!("trim the histories of {} shards", shards.len()),
        GroupCommand::ClusterSnapshot(
            ClusterSnapshotCommand::Close { id, .. } | ClusterSnapshotCommand::CloseForMirror { id, .. },
        ) => {
            format!("snapshot {id}: close")
        }
        GroupCommand::ClusterSnapshot(ClusterSnapshotCommand::Open(id)) => format!("snapshot {id}: open"),
        GroupCommand::ClusterSnapshot(ClusterSnapshotCommand::Keep(id)) => format!("snapshot {id}: keep"),
        GroupCommand::ClusterSnapshot(ClusterSnapshotCommand::Release(id)) => {
            format!("snapshot {id}: release")
        }
        GroupCommand::Quota(QuotaCommand::Install(_, table)) => {
            format!("quotas: install tenant table {}", table.version)
        }
        GroupCommand::Quota(QuotaCommand::Grant(number, _) | QuotaCommand::GrantInRound(number, ..)) => {
            format!("quotas: grant {}.{}", number.term, number.step)
        }
        GroupCommand::Mirror(MirrorCommand { actions, .. }) => {
            format!(
                "mirror: {} {} shards",
                actions.first().map_or("claim", |(_, action)| action.verb()),
                actions.len()
            )
        }
        GroupCommand::Restore(RestoreCommand::Begin { backup, .. }) => format!("restore {backup}: begin"),
        GroupCommand::Restore(RestoreCommand::Load { backup, part }) => {
            let last = if part.last { ", the last" } else { "" };
            format!("restore {backup}: {} records of {}{last}", part.end() - part.offset, part.shard)
        }
    }
}

fn txn_line(command: &TxnCommand) -> String {
    let attempt = command.attempt();
    let txn = format!(
        "txn {}{} try {}/{}",
        attempt.age.client, attempt.age.sequence, attempt.home.0, attempt.number
    );
    match command {
        TxnCommand::Prepare { shard, keys, .. } => format!("{txn}: prepare {shard}, {} keys", keys.len()),
        TxnCommand::Vote { shard, grant, .. } => format!("{txn}: {shard} has voted, lock {}", grant.lock),
        TxnCommand::Refuse { shard, conflict, .. } => format!("{txn}: {shard} refused, {conflict}"),
        TxnCommand::Expire { .. } => format!("{txn}: too late"),
        TxnCommand::Decide { shard, decision, .. } => match decision.lock() {
            Some(lock) => format!("{txn}: commit {shard}, {} writes, lock {lock}", decision.writes().count()),
            None => format!("{txn}: abort {shard}"),
        },
        TxnCommand::Acked { shard, .. } => format!("{txn}: {shard} is done"),
    }
}

fn handoff_line(command: HandoffCommand) -> String {
    match command {
        HandoffCommand::Order(Order::Greet) => "order to report that the group has a leader".to_owned(),
        HandoffCommand::Order(order) => format!("order to {order}"),
        HandoffCommand::Start { shard, epoch, to } => format!("start {shard} {epoch} to {to}"),
        HandoffCommand::Freeze { shard, epoch, staged } => {
            format!("freeze {shard} {epoch}, staged through change {staged}")
        }
        HandoffCommand::Chunk(chunk) => {
            let shard = chunk.shard;
            let epoch = chunk.epoch;
            let items = chunk.items.len();
            let last = if chunk.is_last() { ", the last one" } else { "" };
            format!("chunk of {items} items of {shard} {epoch}{last}")
        }
    }
}

fn operation(op: &Op<&[u8]>) -> String {
    match op {
        Op::Put { key, value } => format!("put {} ({} B)", quoted(key), value.len()),
        Op::Append { key, value } => format!("append {} ({} B)", quoted(key), value.len()),
        Op::Delete { key } => format!("delete {}", quoted(key)),
        Op::Cas { key, expected: None, value } => {
            format!("cas {} absent -> ({} B)", quoted(key), value.len())
        }
        Op::Cas { key, expected: Some(expected), value } => {
            format!("cas {} ({} B) -> ({} B)", quoted(key), expected.len(), value.len())
        }
        Op::Incr { key, by } => format!("incr {} {by:+}", quoted(key)),
        Op::Txn(txn) | Op::TxnSince(_, txn) => transaction(txn),
        Op::PutFor { key, value, ttl_ms } => {
            format!("put {} ({} B), expires in {ttl_ms} ms", quoted(key), value.len())
        }
        Op::Claim { key, value, ttl_ms } => {
            format!("claim {} ({} B), expires in {ttl_ms} ms", quoted(key), value.len())
        }
        Op::Expire { key, ttl_ms: Some(ttl_ms) } => format!("expire {} in {ttl_ms} ms", quoted(key)),
        Op::Expire { key, ttl_ms: None } => format!("persist {}", quoted(key)),
        Op::Ack => "ack".to_string(),
    }
}

fn transaction(txn: &Txn) -> String {
    if txn.is_pin() {
        return format!(
            "pin the keys with the prefix {} for a scan",
            quoted(txn.first_key().unwrap_or_default())
        );
    }
    let keys = txn.accesses().len();
    let compares = txn.compares.len();
    let then = txn.then.len();
    let otherwise = txn.otherwise.len();
    let first = quoted(txn.first_key().unwrap_or_default());
    format!("txn {first}, {keys} keys: {compares} compares, {then} then, {otherwise} else")
}

/// The bytes in quotes, escaped so that they stay on one line, and truncated if long.
fn quoted(bytes: &[u8]) -> String {
    let shown = &bytes[..bytes.len().min(SHOWN_BYTES)];
    let mut text = format!("\"{}\"", shown.escape_ascii());
    if bytes.len() > SHOWN_BYTES {
        let _infallible = write!(text, "… ({} B)", bytes.len());
    }
    text
}

#[cfg(test)]
mod tests {
    use paxos::codec;
    use paxos::ids::{Ballot, ClientId, LogTime, Sequence, Slot};
    use paxos::rsm::batch::BatchBuilder;

    use super::*;
    use crate::command::{Op, Request};
    use crate::txn::Decision;
    use crate::txn::{Access, Age, Attempt, Conflict, PreparedVote, TxnOp};

    fn explained(ops: Vec<Op>) -> Vec<String> {
        let mut batch = BatchBuilder::default();
        for (sequence, op) in (7..).zip(ops) {
            let client = ClientId(0x1234_abcd << 96);
            let ack_through = Sequence(0);
            let sent_at = LogTime(0);
            let request =
                Request { client, sequence: Sequence(sequence), ack_through, sent_at, shard: ShardId(0), op };
            batch.push(&codec::encode(&request));
        }
        lines(GroupId(1), &batch.finish(LogTime(42)).into())
    }

    #[test]
    fn every_operation_reads_as_a_line() {
        let key = || b"k".to_vec();
        let lines = explained(vec![
            Op::Put { key: key(), value: vec![0; 100] },
            Op::Append { key: key(), value: vec![0; 3] },
            Op::Delete { key: key() },
            Op::Cas { key: key(), expected: None, value: vec![0; 2] },
            Op::Cas { key: key(), expected: Some(vec![0]), value: vec![0; 2] },
            Op::Incr { key: key(), by: -5 },
            Op::Ack,
        ]);
        let expected = [
            "batch at t42",
            "put \"k\" (100 B) by c1234abcd#7",
            "append \"k\" (3 B) by c1234abcd#8",
            "delete \"k\" by c1234abcd#9",
            "cas \"k\" absent -> (2 B) by c1234abcd#10",
            "cas \"k\" (1 B) -> (2 B) by c1234abcd#11",
            "incr \"k\" -5 by c1234abcd#12",
            "ack by c1234abcd#13",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn a_piece_of_a_long_request_says_which() {
        let mut batch = BatchBuilder::with_piece(Ballot::ZERO, Slot(1), &[7; 100], 20..50);
        batch.push(b"junk");
        let lines = lines(GroupId(1), &batch.finish(LogTime(42)).into());
        assert_eq!(
            lines,
            ["batch at t42", "bytes 20 to 50 of a request of 100 B", "unreadable request (4 B)"]
        );
    }

    #[test]
    fn requests_are_described_with_their_clients_up_to_a_maximum() {
        let client = ClientId(9);
        let ack_through = Sequence(0);
        let sent_at = LogTime(0);
        let request = |sequence, value: Vec<u8>| {
            let op = Op::Put { key: b"k".to_vec(), value };
            let sequence = Sequence(sequence);
            codec::encode(&Request { client, sequence, ack_through, sent_at, shard: ShardId(0), op })
        };
        let of_client = |sequence, text: &str| RequestSummary {
            id: Some(RequestId { client, sequence: Sequence(sequence) }),
            text: text.to_owned(),
        };
        let of_nobody = |text: &str| RequestSummary { id: None, text: text.to_owned() };
        let order = TxnCommand::Expire {
            attempt: Attempt {
                home: ShardId(3),
                number: 1,
                age: Age { sent_at, client, sequence: Sequence(7) },
            },
        };
        let order = GroupRequest { client, sequence: Sequence(1), command: order.into() }.encode();
        let mut batch = BatchBuilder::default();
        for request in [request(1, vec![0; 5]), order, b"junk".to_vec(), request(4, vec![])] {
            batch.push(&request);
        }
        let batch = batch.finish(LogTime(42));
        let expected = [
            of_client(1, "put \"k\" (5 B)"),
            of_nobody("txn c00000000#7 try 3/1: too late"),
            of_nobody("unreadable request (4 B)"),
            of_client(4, "put \"k\" (0 B)"),
        ];
        assert_eq!(requests(false, &batch, 16), (expected.to_vec(), 0));
        assert_eq!(requests(false, &batch, 1), (expected[..1].to_vec(), 3));
        let foreign = format!("unreadable request ({} B)", request(1, vec![0; 5]).len());
        assert_eq!(requests(true, &batch, 1), (vec![of_nobody(&foreign)], 3), "none of the shardmaster's");
        assert_eq!(requests(false, b"junk", 16), (vec![], 0));

        let long = request(5, vec![0; 1000]);
        let first = BatchBuilder::with_piece(Ballot::ZERO, Slot(1), &long, 0..50).finish(LogTime(42));
        let words = |range: &str| format!("bytes {range} of a request of {} B", long.len());
        assert_eq!(requests(false, &first, 16), (vec![of_client(5, &words("0 to 50"))], 0));
        let mut second = BatchBuilder::with_piece(Ballot::ZERO, Slot(1), &long, 50..90);
        second.push(&request(6, vec![]));
        let second = second.finish(LogTime(42));
        assert_eq!(requests(false, &second, 1), (vec![of_nobody(&words("50 to 90"))], 1));
    }

    #[test]
    fn a_transaction_and_its_steps_read_as_a_line() {
        let copy = |key: &[u8], from: &[u8]| TxnOp::Copy { key: key.to_vec(), from: from.to_vec() };
        let swap = Txn { then: vec![copy(b"a", b"b"), copy(b"b", b"a")], ..Txn::default() };
        let line = "txn \"a\", 2 keys: 0 compares, 2 then, 0 else by c1234abcd#7";
        assert_eq!(explained(vec![Op::Txn(Box::new(swap))])[1], line);

        let client = ClientId(0x1234_abcd << 96);
        let age = Age { sent_at: LogTime(1), client, sequence: Sequence(7) };
        let attempt = Attempt { home: ShardId(3), number: 12, age };
        let shard = ShardId(9);
        let grant = PreparedVote { lock: 4, found: Vec::new() };
        let commit = Decision::Commit { lock: 4, writes: vec![(b"b".to_vec(), None)] };
        let commands = [
            TxnCommand::Prepare { attempt, shard, keys: vec![(b"b".to_vec(), Access::default())] },
            TxnCommand::Vote { attempt, shard, grant },
            TxnCommand::Refuse { attempt, shard, conflict: Conflict::Moving },
            TxnCommand::Expire { attempt },
            TxnCommand::Decide { attempt, shard, decision: commit },
            TxnCommand::Decide { attempt, shard, decision: Decision::Abort },
            TxnCommand::Acked { attempt, shard },
        ];
        let expected = [
            "prepare shard 9, 1 keys",
            "shard 9 has voted, lock 4",
            "shard 9 refused, a shard of the transaction is about to move",
            "too late",
            "commit shard 9, 1 writes, lock 4",
            "abort shard 9",
            "shard 9 is done",
        ];
        let mut batch = BatchBuilder::default();
        for command in commands {
            let client = ClientId(1);
            let sequence = Sequence(1);
            batch.push(&GroupRequest { client, sequence, command: command.into() }.encode());
        }
        let batch = batch.finish(LogTime(42));
        let steps: Vec<Step> = steps(false, &batch, 16).into_iter().flatten().collect();
        let kinds: Vec<&str> = steps.iter().map(|step| step.kind.as_str()).collect();
        assert_eq!(kinds, ["prepare", "vote", "refuse", "expire", "commit", "abort", "done"]);
        let Step { name, shard, attempt, keys, .. } = &steps[0];
        assert_eq!((name.as_str(), *shard, *attempt, *keys), ("c1234abcd#7", 9, 12, 1));
        let lines = lines(GroupId(1), &batch.into());
        let expected: Vec<String> =
            expected.iter().map(|words| format!("txn c1234abcd#7 try 3/12: {words}")).collect();
        assert_eq!(lines[1..], expected);
    }

    #[test]
    fn a_batch_is_summed_up_by_its_first_command() {
        let batch = |keys: &[&str]| {
            let mut batch = BatchBuilder::default();
            for key in keys {
                let op = Op::Put { key: (*key).into(), value: vec![0; 5] };
                let ack_through = Sequence(0);
                let sent_at = LogTime(0);
                let client = ClientId(1);
                let sequence = Sequence(1);
                let shard = ShardId(0);
                batch.push(&codec::encode(&Request { client, sequence, ack_through, sent_at, shard, op }));
            }
            batch.finish(LogTime(42))
        };
        assert_eq!(summary(false, &batch(&[])), "no command");
        assert_eq!(summary(false, &batch(&["a"])), "put \"a\" (5 B)");
        assert_eq!(summary(false, &batch(&["a", "b", "c"])), "put \"a\" (5 B) and 2 more");
        assert_eq!(summary(false, b"junk"), "unreadable batch (4 B)");
    }

    /// Decodes a value from each tag, with any one small byte behind it. That yields every variant of the enum and of
    /// the enums in it, even those that are added later.
    fn variants<T: bincode::Decode<()>>() -> Vec<T> {
        let mut all = Vec::new();
        for tag in 0..32 {
            for (at, byte) in (1..24).flat_map(|at| (0..12).map(move |byte| (at, byte))) {
                let mut bytes = [0; 256];
                bytes[0] = tag;
                bytes[at] = byte;
                all.extend(codec::decode_prefix::<T>(&bytes).ok());
            }
        }
        all
    }

    #[test]
    fn every_kind_of_command_is_described_in_words() {
        let id = NOBODY;
        let of_master = |command| master_line(&shardmaster::command::Request { id, command }.encode());
        let of_group = |command| {
            group_line(&GroupRequest { client: id.client, sequence: id.sequence, command }.encode())
        };
        let mut lines: Vec<String> = variants().into_iter().map(of_master).collect();
        lines.extend(variants().into_iter().map(of_group));
        for line in &lines {
            let has_type_name = line.replace(" B)", ")").contains(char::is_uppercase);
            assert!(!has_type_name && !line.contains('['), "debug notation: {line}");
        }
        for expected in [
            "order to report that the group has a leader",
            "order to stage shard 0 e0 from g0.0",
            "order to thaw shard 0 e0",
            "order to retire",
            "g0.0 reports that it serves shard 0 e0",
            "g0.0 reports that it has retired",
            "pause moves",
            "rebalance by load, tolerance 0%, cooldown 0 ms, p99 at most 0 µs",
        ] {
            assert!(lines.iter().any(|line| line == expected), "no line says: {expected}");
        }
    }

    #[test]
    fn bytes_that_arent_text_stay_on_one_line() {
        let lines =
            explained(vec![Op::Delete { key: vec![b'\n', 0xff, b'"'] }, Op::Delete { key: vec![b'x'; 50] }]);
        assert_eq!(lines[1], "delete \"\\n\\xff\\\"\" by c1234abcd#7");
        assert_eq!(lines[2], format!("delete \"{}\"… (50 B) by c1234abcd#8", "x".repeat(40)));
    }

    #[test]
    fn unreadable_entries_are_described_as_unreadable() {
        assert_eq!(lines(GroupId(1), &Bytes::from_static(b"junk")), ["unreadable: batch is cut short"]);
        let mut batch = BatchBuilder::default();
        batch.push(b"\xff\xff\xff");
        assert_eq!(lines(GroupId(1), &batch.finish(LogTime(1)).into())[1], "unreadable request (3 B)");
    }
}
