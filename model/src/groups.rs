//! Groups whose state is the applied one, the shipped `Store`: a request that arrives is chosen and applied
//! in one step. Where there are two groups, their indices are 0 and 1, and their ids 1 and 2.

use std::fmt;

use kvstore::command::{Op, Reply, Request, ShardId};
use kvstore::entry::{GroupCommand, GroupRequest};
use kvstore::handoff::{CopyPhase, HandoffCommand, HandoffReply};
use kvstore::store::Store;
use kvstore::txn::{TxnCommand, TxnDuty};
use paxos::codec;
use paxos::ids::{Ballot, ClientId, Generation, GroupId, LogTime, NodeId, Sequence};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::concerns::Memory;
use paxos::rsm::formats::Formats;
use paxos::rsm::led_time::Tick;
use paxos::rsm::state_machine::{RequestId, StateMachine};
use scripted::shard::view;
use shardmaster::ids::GroupRef;

use crate::hashed::hash_of;
use crate::steps::Checked;

/// Number of groups.
pub const GROUPS: usize = 2;
/// Sender of the commands of groups.
pub const SENDER: RequestId = RequestId { client: ClientId(1), sequence: Sequence(1) };

/// The group at an index.
pub fn group(at: usize) -> GroupRef {
    GroupRef { group: GroupId(at as u32 + 1), generation: Generation(1) }
}

/// The index of a group.
pub fn index(of: GroupRef) -> Option<usize> {
    (0..GROUPS).find(|at| group(*at) == of)
}

/// A request to shard 0 that acknowledges nothing, stamped with the log time 0.
pub fn request(client: u128, sequence: u64, op: Op) -> Request {
    Request {
        client: ClientId(client),
        sequence: Sequence(sequence),
        ack_through: Sequence(0),
        sent_at: LogTime(0),
        shard: ShardId(0),
        op,
    }
}

/// A request that appends one byte.
pub fn append(client: u128, sequence: u64, key: &str, byte: u8) -> Request {
    request(client, sequence, Op::Append { key: key.into(), value: vec![byte] })
}

/// Whether a reply says that the operation was executed.
pub fn is_answer(reply: &Reply) -> bool {
    !matches!(reply, Reply::Refused(_) | Reply::Handoff(_) | Reply::CrossGroup(_))
}

/// Applies an entry with one request. Returns everything that is answered in this step, also to requests that
/// waited.
pub(crate) fn enter(store: &mut Store, request: &[u8]) -> Vec<(RequestId, Reply)> {
    apply_batch(store, batch_of([request]))
}

/// A batch of these entries, with the formats that its commands of groups need.
pub(crate) fn batch_of(entries: impl IntoIterator<Item = impl AsRef<[u8]>>) -> BatchBuilder {
    let mut batch = BatchBuilder::default();
    for entry in entries {
        batch.push(entry.as_ref());
        batch.need(GroupRequest::decode(entry.as_ref()).map_or(Formats::BASE, |request| request.formats()));
    }
    batch
}

/// Applies a batch without advancing the log time. Returns all replies of this step.
pub(crate) fn apply_batch(store: &mut Store, batch: BatchBuilder) -> Vec<(RequestId, Reply)> {
    let mut replies = Vec::new();
    store.apply_each(&batch.finish(LogTime(0)), |id, reply| replies.push((id, reply)));
    drop(store.discarded());
    replies
}

/// The tick of a leader that has counted these ms since its last reading, or of its first batch.
pub(crate) fn tick_of(round: u64, step_ms: Option<u64>) -> Tick {
    let step_ms = step_ms.map(|ms| u16::try_from(ms).unwrap_or(u16::MAX));
    Tick { ballot: Ballot { round, node: NodeId(1) }, step_ms }
}

/// Applies a batch with this tick, and with one entry or none. Returns the last reply.
pub(crate) fn enter_at(store: &mut Store, tick: Tick, entry: Option<&[u8]>) -> Option<Reply> {
    let mut batch = batch_of(entry);
    batch.tick(tick);
    apply_batch(store, batch).pop().map(|(_, reply)| reply)
}

/// Applies a request of a client that doesn't wait.
pub(crate) fn ask(store: &mut Store, request: &Request) -> Reply {
    enter(store, &codec::encode(request)).pop().map_or(Reply::Acked, |(_, reply)| reply)
}

/// Applies an entry without a request, which advances the log time. Returns the replies to requests that waited.
pub(crate) fn tick(store: &mut Store, time: LogTime) -> Vec<(RequestId, Reply)> {
    let mut replies = Vec::new();
    store.apply_each(&BatchBuilder::default().finish(time), |id, reply| replies.push((id, reply)));
    replies
}

/// The log entry for a command of a group.
pub(crate) fn entry(command: impl Into<GroupCommand>) -> Vec<u8> {
    let client = SENDER.client;
    let sequence = SENDER.sequence;
    GroupRequest { client, sequence, command: command.into() }.encode()
}

/// Applies a command of another group, or of the group's own leader. Returns everything that is answered in
/// this step.
pub(crate) fn enter_command(store: &mut Store, command: GroupCommand) -> Vec<(RequestId, Reply)> {
    enter(store, &entry(command))
}

/// Applies a command of a handoff.
pub(crate) fn apply(store: &mut Store, command: HandoffCommand) -> HandoffReply {
    let own = enter_command(store, command.into()).into_iter().find_map(|(id, reply)| match reply {
        Reply::Handoff(reply) if id == SENDER => Some(reply),
        _ => None,
    });
    own.unwrap_or_default()
}

/// The duty for which a leader sends this command. It determines the command that follows an answer.
pub(crate) fn txn_duty(command: &TxnCommand) -> TxnDuty {
    TxnDuty { to: command.to(), urgent: true, command: command.clone() }
}

/// Whether a copy in this phase answers requests.
pub(crate) fn is_serving(phase: CopyPhase) -> bool {
    matches!(phase, CopyPhase::Serving | CopyPhase::Moving)
}

/// Identifies a group and its state.
pub(crate) fn hash_of_store(at: usize, store: &Store) -> u64 {
    hash_of(&(at, store.state_hash()))
}

/// Writes what groups hold, and the answers that clients received, one thing a line.
pub(crate) fn write<'a, R: fmt::Debug>(
    f: &mut fmt::Formatter<'_>,
    stores: impl Iterator<Item = &'a Store>,
    received: &[Option<R>],
) -> fmt::Result {
    for (at, store) in stores.enumerate() {
        view::lines(&view::group(store)).try_for_each(|line| writeln!(f, "{} {line}", group(at).group))?;
    }
    for (n, received) in received.iter().enumerate() {
        received.as_ref().map_or(Ok(()), |reply| writeln!(f, "operation {n} was answered {reply:?}"))?;
    }
    Ok(())
}

/// Checks the rules of a group's state. `empty` is a group with the same bounds.
pub(crate) fn check(empty: Store, store: &Store) -> Checked<()> {
    if store.recomputed_hash() != store.state_hash() {
        return Err("P5: the incremental hash of a store isn't that of its state".into());
    }
    let restored = empty.restore(&mut store.pages()).map_err(|error| error.to_string())?;
    let duties = |store: &Store| (store.duties(), store.txn_duties());
    if restored == *store && duties(&restored) == duties(store) {
        Ok(())
    } else {
        Err("a store that is restored from its snapshot is another one".into())
    }
}
