//! Answers calls between groups with the replicas on this node. The calls may come from other nodes or from
//! this one.

use std::sync::Arc;

use bytes::Bytes;
use daemon::lifecycle::Phase;
use daemon::refusal::{Rejected, refusal, refusal_of};
use kvstore::entry::{GroupCommand, GroupRequest};
use kvstore::limits::{TXN_BYTES_MAX, TXN_KEYS_MAX};
use kvstore::machine::{self, Machine};
use kvstore::query::{Answer, Query, Source};
use kvstore::txn::TxnCommand;
use paxos::ids::{Generation, GroupId};
use paxos::rsm::formats::Formats;
use runtime::api::{Call, CallResult, ReadConsistency, WriteFlags};
use shardmaster::ids::SHARDMASTER;
use shardmaster::query as master;
use wire::v1;
use wire::v1::group_answer::Result as Answered;
use wire::v1::group_call::Kind;

use crate::groups::failpoints::{Crash, Point};
use crate::groups::votes::Granted;
use crate::node::context::NodeContext;
use crate::stats::Stats;

/// Adds to the answer of a group what only this node knows.
pub(crate) type CompleteAnswer = Arc<dyn Fn(GroupId, &mut Answer) + Send + Sync>;

/// Answers the calls of groups.
#[derive(Clone)]
pub(crate) struct Responder {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) crash: Arc<Crash>,
    pub(crate) complete_answer: CompleteAnswer,
}

impl Responder {
    /// Answers a call if this node leads the group.
    pub(crate) async fn answer(&self, call: v1::GroupCall) -> v1::GroupAnswer {
        let context = &*self.context;
        let is_master = call.group == SHARDMASTER.0;
        answered(match admit(context, call) {
            Ok((group, call)) => {
                let mut result = context.ask(group, call).await;
                if let Some(CallResult::Found(machine::Answer::Store(answer))) = &mut result {
                    (self.complete_answer)(group, answer);
                }
                answered_by(context, result)
            }
            Err(Rejected::UnknownGroup) if is_master => {
                Answered::Refusal(context.directory.master_elsewhere())
            }
            Err(rejected) => Answered::Refusal(refusal_of(&rejected)),
        })
    }

    /// Answers the requests of another group, each separately and in order.
    pub(crate) async fn answer_all(&self, calls: v1::GroupCalls) -> Vec<v1::GroupAnswer> {
        let context = &*self.context;
        let group = GroupId(calls.group);
        // The shardmaster's log has no entries of this kind.
        let is_here = match group {
            SHARDMASTER => Err(Rejected::UnknownGroup),
            group => check_group(context, group, Generation(calls.generation)),
        };
        let mut admitted = Vec::new();
        let mut logged = Vec::new();
        let mut attempts = Vec::new();
        let mut take = |request: Bytes| -> Result<(), Rejected> {
            is_here.clone()?;
            let decoded = GroupRequest::decode(&request);
            let decoded = decoded.map_err(|_| Rejected::Invalid("not a request between groups"))?;
            let mut prepares = Vec::new();
            for command in txn_commands(&decoded) {
                self.crash.reached(Point::received(command));
                logged.push(Point::logged(command));
                if let TxnCommand::Prepare { attempt, shard, .. } = command {
                    self.stats.loads.count(*shard, true);
                    prepares.push(Some((*attempt, *shard)));
                } else {
                    prepares.push(None);
                }
            }
            attempts.push(prepares);
            let flags = flags_of(&decoded);
            admitted.push((group, Call::Write { id: decoded.id(), request, sent_at: 0, flags }));
            Ok(())
        };
        let results: Vec<Result<(), Rejected>> = calls.writes.into_iter().map(&mut take).collect();
        let replies = context.node.ask_all(admitted).await.unwrap_or_default();
        for point in logged {
            self.crash.reached(point);
        }
        let mut granted = Granted::default();
        let mut replies =
            attempts.into_iter().zip(replies).map(|(prepares, reply)| granted.weigh(&prepares, reply));
        let answer = |result| match result {
            Ok(()) => answered_by(context, replies.next()),
            Err(rejected) => Answered::Refusal(refusal_of(&rejected)),
        };
        results.into_iter().map(answer).map(answered).collect()
    }
}

fn txn_commands(request: &GroupRequest) -> &[TxnCommand] {
    match &request.command {
        GroupCommand::Txn(command) => std::slice::from_ref(command),
        GroupCommand::Txns(commands) => commands,
        _ => &[],
    }
}

/// The flags of a request about transactions.
pub(super) fn flags_of(request: &GroupRequest) -> WriteFlags {
    let may_write = |command: &TxnCommand| matches!(command, TxnCommand::Prepare { keys, .. } if keys.iter().any(|(_, access)| access.writes));
    WriteFlags {
        // The vote must contain the room, unless that is enough for any decision.
        growth_max: if txn_commands(request).iter().any(may_write) { TXN_BYTES_MAX } else { 0 },
        is_slow: txn_commands(request).iter().map(TxnCommand::keys).sum::<u64>() > TXN_KEYS_MAX,
        formats: request.formats(),
        ..WriteFlags::default()
    }
}

/// Checks that this node hosts this generation of the group, and that it accepts calls.
pub(crate) fn check_group(
    context: &NodeContext,
    group: GroupId,
    generation: Generation,
) -> Result<(), Rejected> {
    if context.lifecycle.phase() > Phase::Serving {
        return Err(Rejected::Stopping);
    }
    let is_here = context.node.generation(group) == Some(generation);
    is_here.then_some(()).ok_or(Rejected::UnknownGroup)
}

fn admit(context: &NodeContext, call: v1::GroupCall) -> Result<(GroupId, Call<Machine>), Rejected> {
    let group = GroupId(call.group);
    check_group(context, group, Generation(call.generation))?;
    let call = match call.kind {
        Some(Kind::Write(request)) => {
            let about = machine::about_request(group, &request);
            let (id, formats) = about.ok_or(Rejected::Invalid("not a request"))?;
            let may_bring_data = formats >= Formats::SNAPSHOTS && group != SHARDMASTER;
            let flags = WriteFlags {
                formats,
                ..if may_bring_data { flags_of_data(&request) } else { WriteFlags::default() }
            };
            Call::Write { id, request, sent_at: 0, flags }
        }
        Some(Kind::Read(query)) => {
            let query = machine::Query::decode(group, &query).ok_or(Rejected::Invalid("not a query"))?;
            // The end of the move would delete the shard on all replicas, including the one that is right (P5).
            if matches!(query, machine::Query::Store(Query::Pull { .. })) && !context.node.may_supply(group) {
                return Err(Rejected::Busy);
            }
            Call::Read { consistency: consistency_of(&query), query }
        }
        None => return Err(Rejected::Invalid("neither a write nor a read")),
    };
    Ok((group, call))
}

/// The weakest consistency that is safe for a query of another node. A wrong clock can make a lease read stale, so a
/// query may use the lease only if an outdated answer does no lasting harm.
fn consistency_of(query: &machine::Query) -> ReadConsistency {
    match query {
        // A cluster snapshot and a pin never change, so any replica may answer.
        machine::Query::Store(Query::InClusterSnapshot(..)) => ReadConsistency::Stale,
        machine::Query::Store(Query::Range(query)) if matches!(query.source, Source::Pin { .. }) => {
            ReadConsistency::Stale
        }
        // An outdated answer could leave a group out of a backup, grant a tenant's room twice, or hide lost writes.
        machine::Query::Master(master::Query::Routing { newer_than: 0 } | master::Query::Tenants)
        | machine::Query::Store(
            Query::QuotaCounters | Query::QuotaCountersAndRounds | Query::Usage(_) | Query::Mirror(_),
        ) => ReadConsistency::Quorum,
        _ => ReadConsistency::Lease,
    }
}

/// The flags of a request that may bring the data of a backup or a mirror.
fn flags_of_data(request: &[u8]) -> WriteFlags {
    match GroupRequest::decode(request).map(|request| request.command) {
        Ok(GroupCommand::Restore(_)) => WriteFlags { grows: true, ..WriteFlags::default() },
        Ok(GroupCommand::Mirror(command)) => {
            WriteFlags { grows: command.may_grow(), is_staged: true, ..WriteFlags::default() }
        }
        Ok(_) | Err(_) => WriteFlags::default(),
    }
}

/// Wraps an answer to another group. It contains no log time, since each group has its own.
fn answered(result: Answered) -> v1::GroupAnswer {
    v1::GroupAnswer { result: Some(result), ..Default::default() }
}

/// Encodes a result for the caller. `None` means that the node stopped first.
pub(crate) fn answered_by(context: &NodeContext, result: Option<CallResult<Machine>>) -> Answered {
    match result {
        Some(CallResult::Reply(reply)) => Answered::Reply(Bytes::from(reply.encode())),
        Some(CallResult::Found(answer)) => Answered::Found(Bytes::from(answer.encode())),
        Some(CallResult::Refused(refused)) => Answered::Refusal(context.directory.refused(refused)),
        None => {
            let message = "the node stopped before it answered";
            Answered::Refusal(refusal(v1::Code::Stopping, message, v1::Outcome::Unknown))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use kvstore::command::{Op, Reply, Request as Write, ShardId};
    use kvstore::handoff::Position;
    use kvstore::txn::{Age, Attempt, TxnAnswer};
    use paxos::ids::{ClientId, LogTime, Sequence};
    use shardmaster::ids::Epoch;

    use super::*;
    use crate::fake::{FakeNode, run};

    fn answers_to(calls: v1::GroupCalls) -> (Vec<v1::GroupAnswer>, Arc<Stats>) {
        let node = Arc::new(FakeNode::default());
        *node.respond.lock() = Some(Box::new(|(_, call, _)| {
            let Call::Write { request, .. } = call else { panic!("a read") };
            match GroupRequest::decode(request).unwrap().sequence.0 {
                2 => {
                    let reason = runtime::api::RefusedReason::Busy;
                    let leader = None;
                    let outcome_unknown = false;
                    CallResult::Refused(runtime::api::Refused { reason, leader, outcome_unknown })
                }
                _ => {
                    CallResult::Reply(machine::Reply::Store(Reply::CrossGroup(Box::new(TxnAnswer::Waiting))))
                }
            }
        }));
        let parts = FakeNode::parts(&node, |_| {});
        (run(parts.responder.answer_all(calls)), parts.stats)
    }

    fn calls(group: u32, writes: Vec<Vec<u8>>) -> v1::GroupCalls {
        let writes = writes.into_iter().map(Bytes::from).collect();
        v1::GroupCalls { group, generation: 1, from: 2, writes, cluster: Bytes::new() }
    }

    fn prepare(sequence: u64) -> Vec<u8> {
        let age = Age { sent_at: LogTime(1), client: ClientId(7), sequence: Sequence(1) };
        let attempt = Attempt { home: ShardId(3), number: 1, age };
        let command = TxnCommand::Prepare { attempt, shard: ShardId(200), keys: Vec::new() }.into();
        GroupRequest { client: ClientId(9), sequence: Sequence(sequence), command }.encode()
    }

    fn codes(answers: &[v1::GroupAnswer]) -> Vec<Option<v1::Code>> {
        let code = |answer: &v1::GroupAnswer| match answer.result.as_ref().unwrap() {
            Answered::Refusal(refusal) => Some(refusal.code()),
            Answered::Reply(_) | Answered::Found(_) => None,
        };
        answers.iter().map(code).collect()
    }

    #[test]
    fn each_of_many_requests_is_answered_by_itself_and_in_its_place() {
        let of_a_client = Write {
            client: ClientId(1),
            sequence: Sequence(1),
            ack_through: Sequence(0),
            sent_at: LogTime(0),
            shard: ShardId(0),
            op: Op::<Vec<u8>>::Ack,
        };
        let writes =
            vec![prepare(1), paxos::codec::encode(&of_a_client), prepare(2), b"\0junk".to_vec(), prepare(3)];
        let (answers, stats) = answers_to(calls(2, writes));
        let invalid = Some(v1::Code::Invalid);
        let busy = Some(v1::Code::Busy);
        assert_eq!(codes(&answers), [None, invalid, busy, invalid, None]);
        let counted = stats.loads.of(ShardId(200)).unwrap().writes.load(Ordering::Relaxed);
        assert_eq!(counted, 3, "it is load of the shard");
    }

    #[test]
    fn calls_to_the_shardmaster_or_an_old_generation_are_rejected() {
        let wrong = Some(v1::Code::WrongGroup);
        assert_eq!(codes(&answers_to(calls(0, vec![prepare(1)])).0), [wrong]);
        let older = v1::GroupCalls { generation: 0, ..calls(1, vec![prepare(1), prepare(2)]) };
        assert_eq!(codes(&answers_to(older).0), [wrong, wrong]);
        assert!(answers_to(calls(1, Vec::new())).0.is_empty());
    }

    #[test]
    fn a_disputed_replica_supplies_no_shard_to_a_move() {
        let node = Arc::new(FakeNode::default());
        *node.disputed.lock() = Some(GroupId(1));
        let context = FakeNode::parts(&node, |_| {}).responder.context;
        let is_admitted = |group, query| {
            let kind = Some(Kind::Read(machine::Query::Store(query).encode().into()));
            admit(&context, v1::GroupCall { group, generation: 1, kind, ..Default::default() }).is_ok()
        };
        let pull = || Query::Pull { shard: ShardId(0), epoch: Epoch(1), at: Position::default() };
        assert!(!is_admitted(1, pull()));
        assert!(is_admitted(1, Query::Copies));
        assert!(is_admitted(2, pull()));
    }

    #[test]
    fn backups_and_quotas_rely_on_no_lease() {
        let groups = machine::Query::Master(master::Query::Routing { newer_than: 0 });
        let tenants = machine::Query::Master(master::Query::Tenants);
        let counters = machine::Query::Store(Query::QuotaCountersAndRounds);
        let usage = machine::Query::Store(Query::Usage(Vec::new()));
        for query in [groups, tenants, counters, usage] {
            assert_eq!(consistency_of(&query), ReadConsistency::Quorum);
        }
    }
}
