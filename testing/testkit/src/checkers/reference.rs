//! Applies the chosen entries of the shard groups to the shipped state machine, so that each phase change of a copy and
//! each answer becomes an event of its own.
//!
//! A change that a command of a move causes has its exact place among the answers of its batch. Any other activation
//! comes before them, and any other change after them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kvstore::command::is_group_request;
use kvstore::command::{Op, Reply, Request, ShardId};
use kvstore::entry::{GroupCommand, GroupRequest};
use kvstore::genesis::Genesis;
use kvstore::handoff::{CopyPhase, HandoffCommand};
use kvstore::store::Store;
use kvstore::txn::{Attempt, TxnState};
use paxos::codec;
use paxos::ids::{Generation, Slot};
use paxos::message::{Entry, Payload};
use paxos::quorum::Membership;
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::batch::{BatchBuilder, BatchView};
use paxos::rsm::concerns::{Duties, Memory};
use paxos::rsm::state_machine::{RequestId, StateMachine};
use shardmaster::ids::{Epoch, GroupRef, SHARDMASTER};
use shardmaster::orders::Order;

use crate::checkers::p8::serves;
use crate::figures::BundleFigures;
use crate::observation::Observation;

type Copies = BTreeMap<ShardId, (Epoch, CopyPhase)>;

/// The state of each group according to the chosen entries.
pub struct Reference {
    genesis: Genesis,
    groups: BTreeMap<GroupRef, Group>,
    /// The home shard of each request in a log, and whether the session table keeps its answer.
    requests: BTreeMap<RequestId, (ShardId, bool)>,
    /// The operations of those that haven't been executed yet.
    pending: BTreeMap<RequestId, Op>,
    pub(super) bundles: BundleFigures,
    /// The groups that are lost for good. Their work never ends.
    pub(super) lost: BTreeSet<GroupRef>,
}

struct Group {
    state: BatchedStateMachine<Store>,
    copies: Copies,
}

/// The phase of a copy directly after a command in a batch.
struct Turn {
    command: RequestId,
    shard: ShardId,
    after: Option<(Epoch, CopyPhase)>,
}

/// An event that owns its data.
pub(super) enum Derived {
    Turned {
        group: GroupRef,
        shard: ShardId,
        before: Option<(Epoch, CopyPhase)>,
        after: Option<(Epoch, CopyPhase)>,
    },
    Answered {
        group: GroupRef,
        shard: ShardId,
        id: RequestId,
        recorded: bool,
        reply: Reply,
    },
    Executed {
        id: RequestId,
        op: Op,
        reply: Reply,
    },
    Reached {
        group: GroupRef,
        end: Slot,
        hash: u128,
    },
}

impl Derived {
    pub(super) fn seen(&self) -> Observation<'_> {
        match self {
            Derived::Turned { group, shard, before, after } => {
                Observation::Turned { group: *group, shard: *shard, before: *before, after: *after }
            }
            Derived::Answered { group, shard, id, recorded, reply } => {
                Observation::Answered { group: *group, shard: *shard, id: *id, recorded: *recorded, reply }
            }
            Derived::Executed { id, op, reply } => Observation::Executed { id: *id, op, reply },
            Derived::Reached { group, end, hash } => {
                Observation::Reached { group: *group, end: *end, hash: *hash }
            }
        }
    }
}

/// The phases of all copies of shards in a group.
fn copies(store: &Store) -> Copies {
    store.copies().into_iter().map(|copy| (copy.shard, (copy.epoch, copy.phase))).collect()
}

impl Reference {
    /// Creates the initial state.
    pub fn new(genesis: Genesis) -> Reference {
        Reference {
            genesis,
            groups: BTreeMap::new(),
            requests: BTreeMap::new(),
            pending: BTreeMap::new(),
            bundles: BundleFigures::default(),
            lost: BTreeSet::new(),
        }
    }

    /// Applies the entry of the next slot. Entries of the shardmaster are ignored. `first` is the membership with
    /// which the group began.
    pub(super) fn apply(
        &mut self,
        group: GroupRef,
        slot: Slot,
        entry: &Entry<Payload>,
        first: &Membership,
    ) -> Vec<Derived> {
        let mut derived = Vec::new();
        if group.group == SHARDMASTER {
            return derived;
        }
        if !self.groups.contains_key(&group) {
            let machine = self.genesis.machine(group.group, group.generation, &[]);
            let Some(store) = machine.store().cloned() else { return derived };
            let state = BatchedStateMachine::new(store);
            self.groups.insert(group, Group { state, copies: Copies::new() });
            self.turns(group, &mut derived);
        }
        match (entry, self.groups.get_mut(&group)) {
            (Entry::Batch(Payload(batch)), _) => self.apply_batch(group, slot, batch, &mut derived),
            (Entry::Membership(change), Some(group)) => group.state.change_members(slot, change, first),
            (Entry::Noop | Entry::Membership(_), _) => {}
        }
        if let Some(Group { state, .. }) = self.groups.get(&group) {
            derived.push(Derived::Reached { group, end: slot.next(), hash: state.state_hash() });
        }
        derived
    }

    /// The state of a group of shards.
    pub(super) fn store(&self, group: GroupRef) -> Option<&Store> {
        self.groups.get(&group).map(|group| group.state.machine())
    }

    pub(super) fn shard_count(&self) -> u16 {
        self.genesis.shards()
    }

    /// The phases of a group's copies, or `None` if it has retired or is lost.
    pub(super) fn phases(&self, group: GroupRef) -> Option<BTreeMap<ShardId, CopyPhase>> {
        let copies = match self.groups.get(&group) {
            _ if self.lost.contains(&group) => return None,
            Some(Group { state, .. }) if state.machine().is_retired() => return None,
            Some(Group { copies, .. }) => copies.clone(),
            None if group.group == SHARDMASTER => Copies::new(),
            None => self
                .genesis
                .machine(group.group, group.generation, &[])
                .store()
                .map(copies)
                .unwrap_or_default(),
        };
        Some(copies.into_iter().map(|(shard, (_, phase))| (shard, phase)).collect())
    }

    /// Describes a transaction or a move in progress.
    pub(super) fn pending_work(&self) -> Option<String> {
        self.groups.iter().filter(|(group, _)| !self.lost.contains(group)).find_map(
            |(group, Group { state, copies })| {
                if !state.machine().is_idle() {
                    return Some(format!("{group} has a transaction"));
                }
                // A group that has retired may be removed while it is closed.
                if state.machine().is_closed() && !state.machine().is_retired() {
                    return Some(format!("{group} is closed"));
                }
                let moves = copies.iter().find(|(_, (_, phase))| *phase != CopyPhase::Serving);
                moves.map(|(shard, (epoch, phase))| {
                    format!("{shard} at {epoch} is {} at {group}", phase.word())
                })
            },
        )
    }

    /// The groups that serve shards, and the shardmaster's group.
    pub(super) fn serving(&self) -> BTreeSet<GroupRef> {
        let serves = |group: &Group| group.copies.values().any(|(_, phase)| *phase == CopyPhase::Serving);
        let master = GroupRef { group: SHARDMASTER, generation: Generation(1) };
        self.groups.iter().filter(|(_, group)| serves(group)).map(|(at, _)| *at).chain([master]).collect()
    }

    fn apply_batch(&mut self, group: GroupRef, slot: Slot, batch: &[u8], derived: &mut Vec<Derived>) {
        let Some(Group { state, .. }) = self.groups.get_mut(&group) else { return };
        let batch = state.whole(batch);
        let turns = turns_within(state.machine(), slot, &batch);
        for request in BatchView::new(&batch).into_iter().flatten().flatten() {
            self.note(request);
        }
        self.apply_bytes(group, slot, &batch, turns, derived);
    }

    /// Remembers the kind of a request.
    fn note(&mut self, bytes: &[u8]) {
        if is_group_request(bytes) {
            return;
        }
        let Ok(request) = codec::decode::<Request>(bytes) else { return };
        let recorded = match &request.op {
            Op::Ack => false,
            Op::Txn(txn) | Op::TxnSince(_, txn) => !txn.is_read_only(),
            Op::Put { .. } | Op::Append { .. } | Op::Delete { .. } | Op::Cas { .. } | Op::Incr { .. } => true,
            Op::PutFor { .. } | Op::Expire { .. } | Op::Claim { .. } => true,
        };
        let id = RequestId { client: request.client, sequence: request.sequence };
        self.requests.entry(id).or_insert_with(|| {
            self.pending.insert(id, request.op);
            (request.shard, recorded)
        });
    }

    fn apply_bytes(
        &mut self,
        group: GroupRef,
        slot: Slot,
        batch: &[u8],
        mut turns: VecDeque<Turn>,
        derived: &mut Vec<Derived>,
    ) {
        let Some(Group { state, copies: known }) = self.groups.get_mut(&group) else { return };
        let store = state.machine_mut();
        let mut replies = Vec::new();
        let undecided = bundles(store);
        store.apply(slot, batch, &mut replies);
        for (_, members) in undecided.iter().filter(|(attempt, _)| store.bundled(attempt).is_empty()) {
            self.bundles.add(&fates(members, &replies));
        }
        // Leaders use the first value, and the second one is only dropped.
        drop((store.due(), store.discarded()));
        let from = derived.len();
        for (id, reply) in replies {
            if is_applied_handoff(&reply)
                && let Some(Turn { shard, after, .. }) = turns.pop_front_if(|turn| turn.command == id)
            {
                let before = known.remove(&shard);
                known.extend(after.map(|after| (shard, after)));
                derived.extend((before != after).then_some(Derived::Turned { group, shard, before, after }));
            }
            if !matches!(reply, Reply::Refused(_))
                && let Some(op) = self.pending.remove(&id)
            {
                derived.push(Derived::Executed { id, op, reply: reply.clone() });
            }
            if let Some((shard, recorded)) = self.requests.get(&id).copied() {
                derived.push(Derived::Answered { group, shard, id, recorded, reply });
            }
        }
        let mut others = Vec::new();
        self.turns(group, &mut others);
        // A shard may begin to be served in the middle of a batch, and answer in the rest of it.
        let (activations, rest): (Vec<_>, Vec<_>) = others.into_iter().partition(is_activation);
        derived.splice(from..from, activations);
        derived.extend(rest);
    }

    fn turns(&mut self, group: GroupRef, derived: &mut Vec<Derived>) {
        let Some(Group { state, copies: known }) = self.groups.get_mut(&group) else { return };
        let store = state.machine();
        let now = copies(store);
        if now == *known {
            return;
        }
        for shard in (0..store.shard_count()).map(ShardId) {
            let before = known.get(&shard).copied();
            let after = now.get(&shard).copied();
            if before != after {
                derived.push(Derived::Turned { group, shard, before, after });
            }
        }
        *known = now;
    }
}

/// Finds the phases within a batch. A clone of the store applies the batch up to each command that can freeze or
/// activate a copy.
fn turns_within(store: &Store, slot: Slot, batch: &[u8]) -> VecDeque<Turn> {
    let Ok(view) = BatchView::new(batch) else { return VecDeque::new() };
    let requests: Vec<&[u8]> = view.flatten().collect();
    let mut turns = VecDeque::new();
    for (index, request) in requests.iter().enumerate() {
        let Some((command, shard)) = turning_command(request) else { continue };
        let mut prefix = BatchBuilder::default();
        prefix.need(view.formats);
        if let Some(tick) = view.tick {
            prefix.tick(tick);
        }
        if let Some(room) = view.room {
            prefix.limit(room);
        }
        for request in &requests[..=index] {
            prefix.push(request);
        }
        let mut clone = store.clone();
        let mut replies = Vec::new();
        clone.apply(slot, &prefix.finish(view.time), &mut replies);
        let Some(at) = replies.iter().rposition(|(id, _)| *id == command) else { continue };
        let after = copies(&clone).get(&shard).copied();
        // The end of the prefix may finish the transactions for which a freeze waits. In the whole batch, they end later.
        let may_be_early = serves(after).is_none() && at + 1 < replies.len();
        if is_applied_handoff(&replies[at].1) && !may_be_early {
            turns.push_back(Turn { command, shard, after });
        }
    }
    turns
}

/// The id and the shard of a request that can freeze or activate a copy.
fn turning_command(request: &[u8]) -> Option<(RequestId, ShardId)> {
    let request = GroupRequest::decode(request).ok()?;
    let GroupCommand::Handoff(command) = &request.command else { return None };
    let shard = match command {
        HandoffCommand::Freeze { shard, .. } | HandoffCommand::Order(Order::Thaw { shard, .. }) => *shard,
        HandoffCommand::Chunk(chunk) => chunk.shard,
        HandoffCommand::Start { .. } | HandoffCommand::Order(_) => return None,
    };
    Some((request.id(), shard))
}

fn is_applied_handoff(reply: &Reply) -> bool {
    matches!(reply, Reply::Handoff(reply) if reply.applied)
}

/// The undecided attempts with several members.
fn bundles(store: &Store) -> Vec<(Attempt, Vec<RequestId>)> {
    let undecided = store.txns().into_iter().filter(|txn| txn.state == TxnState::Undecided);
    undecided
        .map(|txn| (txn.attempt, store.bundled(&txn.attempt)))
        .filter(|(_, members)| members.len() > 1)
        .collect()
}

/// Counts a bundle, from the replies of the batch that decided it.
fn fates(members: &[RequestId], replies: &[(RequestId, Reply)]) -> BundleFigures {
    let mut executed = 0;
    let mut refused = 0;
    let mut deferred = 0;
    for member in members {
        match replies.iter().find(|(id, _)| id == member) {
            Some((_, Reply::Refused(_))) => refused += 1,
            Some(_) => executed += 1,
            None => deferred += 1,
        }
    }
    BundleFigures {
        shared: u64::from(executed > 1),
        losers: if executed > 0 { refused } else { 0 },
        deferred,
    }
}

/// Whether a group begins to serve a shard.
fn is_activation(derived: &Derived) -> bool {
    match derived {
        Derived::Turned { before, after, .. } => serves(*before).is_none() && serves(*after).is_some(),
        Derived::Answered { .. } | Derived::Executed { .. } | Derived::Reached { .. } => false,
    }
}

#[cfg(test)]
mod tests {
    use kvstore::key::shard_of;
    use kvstore::limits::Limits;
    use paxos::ids::{ClientId, GroupId, LogTime, Sequence};
    use paxos::rsm::formats::Formats;

    use super::*;

    const GROUP: GroupRef = GroupRef { group: GroupId(1), generation: Generation(1) };

    fn put(sequence: u64) -> Vec<u8> {
        codec::encode(&Request {
            client: ClientId(7),
            sequence: Sequence(sequence),
            ack_through: Sequence(0),
            sent_at: LogTime(0),
            shard: shard_of(b"k", 2),
            op: Op::Append { key: b"k".to_vec(), value: b"x".to_vec() },
        })
    }

    fn handoff(sequence: u64, command: HandoffCommand) -> Vec<u8> {
        let client = ClientId(8);
        let sequence = Sequence(sequence);
        GroupRequest { client, sequence, command: command.into() }.encode()
    }

    fn entry(requests: &[Vec<u8>]) -> Entry<Payload> {
        let mut batch = BatchBuilder::default();
        batch.need(Formats::NEWEST);
        for request in requests.iter() {
            batch.push(request);
        }
        Entry::Batch(Payload(batch.finish(LogTime(5)).into()))
    }

    #[test]
    fn a_freeze_and_a_thaw_have_their_places_among_the_answers_of_their_batch() {
        let genesis = Genesis::spread(Limits::default(), 2, &[GroupId(1)]).unwrap();
        let to = GroupRef { group: GroupId(2), generation: Generation(1) };
        let shard = shard_of(b"k", 2);
        let epoch = Epoch(2);
        let batch = entry(&[
            genesis.store(GroupId(1)).first_request().unwrap(),
            put(1),
            put(1),
            handoff(1, HandoffCommand::Start { shard, epoch, to }),
            handoff(2, HandoffCommand::Freeze { shard, epoch, staged: 0 }),
            put(2),
            handoff(3, HandoffCommand::Order(Order::Thaw { shard, epoch })),
        ]);
        let mut store = genesis.store(GroupId(1));
        let Entry::Batch(Payload(bytes)) = &batch else { unreachable!("it is one") };
        store.apply(Slot(1), bytes, &mut Vec::new());

        let derived = Reference::new(genesis).apply(GROUP, Slot(1), &batch, &Membership::default());
        let words = derived.iter().map(|it| match it {
            Derived::Turned { after, .. } => after.map_or("none", |(_, phase)| phase.word()),
            Derived::Answered { reply: Reply::Refused(_), .. } => "refused",
            Derived::Answered { .. } => "answered",
            Derived::Executed { .. } => "executed",
            Derived::Reached { hash, end, .. } => {
                assert_eq!((*hash, *end), (store.state_hash(), Slot(2)));
                "reached"
            }
        });
        let begins = [
            "serving", "serving", "executed", "answered", "answered", "frozen", "refused", "serving",
            "reached",
        ];
        assert_eq!(words.collect::<Vec<_>>(), begins);
    }

    #[test]
    fn the_shardmaster_isnt_followed() {
        let genesis = Genesis::spread(Limits::default(), 2, &[GroupId(1)]).unwrap();
        let master = GroupRef { group: SHARDMASTER, generation: Generation(1) };
        let derived =
            Reference::new(genesis).apply(master, Slot(1), &entry(&[put(1)]), &Membership::default());
        assert!(derived.is_empty());
    }
}
