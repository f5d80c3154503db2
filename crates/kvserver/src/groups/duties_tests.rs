//! Tests which messages are sent for duties, when they are sent again, and what their answers cause. This
//! node leads all groups, so the fake node receives all calls.

use daemon::config::Config;
use kvstore::command::{Op, Reply, Request};
use kvstore::entry::{GroupCommand, GroupRequest};
use kvstore::key::shard_of;
use kvstore::txn::{Age, Attempt, Conflict, Decision, PreparedVote, Txn, TxnOp};
use paxos::codec;
use paxos::ids::{ClientId, LogTime, NodeId, Sequence};
use runtime::api::{Refused, RefusedReason};

use super::*;
use crate::clients::admission::admit_write;
use crate::fake::FakeNode;

/// Shards 0 to 127 are served by group 1, the others by group 2.
const HOME: GroupId = GroupId(1);
const OTHER: GroupId = GroupId(2);
const THERE: ShardId = ShardId(200);

type Logged = Arc<Mutex<Vec<(GroupId, TxnCommand)>>>;
/// The answer of a group to a command.
type Respond = Box<dyn Fn(GroupId, &TxnCommand) -> Option<TxnAnswer> + Send>;

struct Rig {
    node: Arc<FakeNode>,
    duties: Arc<Duties>,
    /// Commands that the groups have logged.
    logged: Logged,
    /// Duties of the groups.
    pending: Arc<Mutex<Vec<(GroupId, TxnDuty)>>>,
}

/// Creates the node. `respond` returns the answer of a group; `None` means that the group refuses the call.
fn rig(respond: impl Fn(GroupId, &TxnCommand) -> Option<TxnAnswer> + Send + 'static) -> Rig {
    let node = Arc::new(FakeNode::default());
    *node.leader.lock() = Some(NodeId(1));
    let parts = FakeNode::parts(&node, |_| {});
    let serving = Serving { prepare_timeout_us: 2_000_000, ..Config::example().serving };
    let duties = Duties::new(parts.groups, parts.crash, &serving);
    let (logged, pending): (Logged, Arc<Mutex<Vec<_>>>) = Default::default();
    let log = logged.clone();
    let source = pending.clone();
    let respond = Box::new(respond) as Respond;
    *node.respond.lock() = Some(Box::new(move |(group, call, _)| match call {
        Call::Write { request, .. } => {
            let GroupCommand::Txn(command) = GroupRequest::decode(request).unwrap().command else {
                panic!("not about a transaction")
            };
            log.lock().push((*group, command.clone()));
            match respond(*group, &command) {
                Some(answer) => CallResult::Reply(machine::Reply::Store(Reply::CrossGroup(Box::new(answer)))),
                None => {
                    let reason = RefusedReason::NotLeader;
                    CallResult::Refused(Refused { reason, leader: None, outcome_unknown: false })
                }
            }
        }
        Call::Read { query: machine::Query::Store(Query::Duties), .. } => {
            CallResult::Found(machine::Answer::Store(Answer::Duties(Vec::new())))
        }
        Call::Read { .. } => {
            let of = |(by, duty): &(GroupId, TxnDuty)| (by == group).then(|| duty.clone());
            let duties = source.lock().iter().filter_map(of).collect();
            CallResult::Found(machine::Answer::Store(Answer::TxnDuties(duties)))
        }
    }));
    Rig { node, duties, logged, pending }
}

impl Rig {
    fn take_logged(&self) -> Vec<(GroupId, TxnCommand)> {
        std::mem::take(&mut *self.logged.lock())
    }

    /// Reads the duties of all groups, even if they aren't scheduled to be read now.
    async fn poll(&self) {
        // The clock is paused, and a poll tells the duties that it has seen from earlier ones by their time.
        self.pass(Duration::from_micros(1));
        self.duties.poll(&mut HashMap::new()).await;
    }

    /// Simulates that this time has passed since everything that is remembered.
    fn pass(&self, time: Duration) {
        for state in self.duties.tasks.lock().values_mut() {
            let earlier = |at: Instant| at.checked_sub(time).unwrap();
            state.since = earlier(state.since);
            state.seen = earlier(state.seen);
            state.due = state.due.map(earlier);
            state.expired = state.expired.map(earlier);
        }
    }
}

fn attempt(number: u64) -> Attempt {
    let age = Age { sent_at: LogTime(1), client: ClientId(7), sequence: Sequence(number) };
    Attempt { home: ShardId(3), number, age }
}

fn prepare(number: u64) -> TxnCommand {
    TxnCommand::Prepare { attempt: attempt(number), shard: THERE, keys: Vec::new() }
}

fn grant() -> PreparedVote {
    PreparedVote { lock: 4, found: Vec::new() }
}

fn duty(command: TxnCommand) -> TxnDuty {
    TxnDuty { to: command.to(), urgent: true, command }
}

#[tokio::test]
async fn a_new_duty_is_sent_and_its_response_is_logged() {
    let rig = rig(|_, command| match command {
        TxnCommand::Prepare { .. } => Some(TxnAnswer::Granted(grant())),
        _ => Some(TxnAnswer::Done),
    });
    rig.node.duties.lock().push((HOME, duty(prepare(1))));
    let acting = tokio::spawn(rig.duties.clone().send_new());
    while rig.logged.lock().len() < 2 {
        tokio::task::yield_now().await;
    }
    acting.abort();
    let vote = TxnCommand::Vote { attempt: attempt(1), shard: THERE, grant: grant() };
    assert_eq!(rig.take_logged(), [(OTHER, prepare(1)), (HOME, vote)]);
}

#[tokio::test(start_paused = true)]
async fn a_pending_duty_is_sent_again_but_not_while_it_may_be_in_the_own_log() {
    let rig = rig(|_, command| matches!(command, TxnCommand::Decide { .. }).then_some(TxnAnswer::Done));
    let decide = TxnCommand::Decide { attempt: attempt(1), shard: THERE, decision: Decision::Abort };
    let acked = TxnCommand::Acked { attempt: attempt(1), shard: THERE };
    *rig.pending.lock() = vec![(HOME, duty(prepare(1))), (HOME, duty(decide.clone()))];
    rig.poll().await;
    sleep(2 * ACK_DELAY).await;
    assert_eq!(rig.take_logged(), [(OTHER, prepare(1)), (OTHER, decide.clone()), (HOME, acked.clone())]);
    rig.poll().await;
    assert_eq!(rig.take_logged(), []);
    rig.pass(RETRY);
    rig.poll().await;
    assert_eq!(rig.take_logged(), [(OTHER, prepare(1))], "it wasn't answered; the other was");
    rig.pass(LOGGED);
    rig.poll().await;
    sleep(2 * ACK_DELAY).await;
    assert_eq!(rig.take_logged(), [(OTHER, prepare(1)), (OTHER, decide), (HOME, acked)]);
    rig.pass(2 * RETRY);
    rig.poll().await;
    assert_eq!(rig.take_logged(), [], "the longer in vain, the later");
    rig.pending.lock().clear();
    rig.poll().await;
    assert!(rig.duties.tasks.lock().is_empty(), "nothing is remembered of what isn't owed");
}

#[tokio::test(start_paused = true)]
async fn queries_and_blocked_prepares_are_delayed() {
    let rig = rig(|_, command| match command {
        TxnCommand::Prepare { .. } => Some(TxnAnswer::Waiting),
        _ => Some(TxnAnswer::Undecided),
    });
    let vote = TxnCommand::Vote { attempt: attempt(1), shard: THERE, grant: grant() };
    let question = TxnDuty { urgent: false, ..duty(vote.clone()) };
    *rig.pending.lock() = vec![(OTHER, question), (HOME, duty(prepare(2)))];
    rig.poll().await;
    assert_eq!(rig.take_logged(), [(OTHER, prepare(2))]);
    rig.pass(Duration::from_millis(400));
    rig.poll().await;
    assert_eq!(rig.take_logged(), []);
    rig.pass(Duration::from_millis(150));
    rig.poll().await;
    assert_eq!(rig.take_logged(), [(HOME, vote.clone()), (OTHER, prepare(2))]);
    // A late vote is sent at once, even though the query for the decision was sent a moment ago.
    rig.duties.send_due(vec![(OTHER, duty(vote.clone()))], Instant::now());
    assert_eq!(rig.take_logged(), [(HOME, vote)]);
}

#[tokio::test(start_paused = true)]
async fn an_attempt_without_votes_is_given_up_in_the_own_log() {
    let rig = rig(|_, _| None);
    let second = TxnCommand::Prepare { attempt: attempt(1), shard: ShardId(201), keys: Vec::new() };
    *rig.pending.lock() = vec![(HOME, duty(prepare(1))), (HOME, duty(second.clone()))];
    let expire = || (HOME, TxnCommand::Expire { attempt: attempt(1) });
    rig.poll().await;
    rig.pass(Duration::from_millis(1900));
    rig.poll().await;
    assert!(!rig.take_logged().contains(&expire()));
    rig.pass(Duration::from_millis(100));
    rig.poll().await;
    let logged = rig.take_logged();
    assert_eq!(logged.iter().filter(|entry| **entry == expire()).count(), 1, "{logged:?}");
    rig.poll().await;
    assert_eq!(rig.take_logged(), []);
    rig.pass(LOGGED);
    rig.poll().await;
    assert!(rig.take_logged().contains(&expire()), "it got lost");
}

#[tokio::test(start_paused = true)]
async fn an_attempt_that_cannot_be_aborted_locks_nothing_again() {
    let rig = rig(|group, _| (group == OTHER).then(|| TxnAnswer::Granted(grant())));
    *rig.pending.lock() = vec![(HOME, duty(prepare(1)))];
    let prepares_after = async |time| {
        rig.pass(time);
        rig.poll().await;
        sleep(POLL_INTERVAL).await;
        rig.take_logged().contains(&(OTHER, prepare(1)))
    };
    assert!(prepares_after(Duration::ZERO).await);
    assert!(prepares_after(LATER).await);
    assert!(!prepares_after(rig.duties.prepare_timeout).await);
    assert!(!prepares_after(LATER).await);
}

#[tokio::test(start_paused = true)]
async fn a_large_transaction_has_more_time_for_its_votes() {
    let rig = rig(|_, _| None);
    let keys = (0..10_000_u32).map(|key| (key.to_be_bytes().to_vec(), kvstore::txn::Access::WRITE)).collect();
    *rig.pending.lock() = vec![(HOME, duty(TxnCommand::Prepare { attempt: attempt(1), shard: THERE, keys }))];
    let has_expired = || rig.take_logged().contains(&(HOME, TxnCommand::Expire { attempt: attempt(1) }));
    rig.poll().await;
    rig.pass(Duration::from_millis(2900));
    rig.poll().await;
    assert!(!has_expired());
    rig.pass(Duration::from_millis(100));
    rig.poll().await;
    assert!(has_expired());
}

#[tokio::test(start_paused = true)]
async fn an_abort_that_cannot_be_delivered_is_forgotten() {
    let rig = rig(|_, _| None);
    let abort = TxnCommand::Decide { attempt: attempt(1), shard: THERE, decision: Decision::Abort };
    let commit = Decision::Commit { lock: 4, writes: Vec::new() };
    let commit = TxnCommand::Decide { attempt: attempt(2), shard: THERE, decision: commit };
    *rig.pending.lock() = vec![(HOME, duty(abort)), (HOME, duty(commit))];
    let forgotten = (HOME, TxnCommand::Acked { attempt: attempt(1), shard: THERE });
    let acked = |logged: Vec<(GroupId, TxnCommand)>| {
        logged
            .into_iter()
            .filter(|(_, command)| matches!(command, TxnCommand::Acked { .. }))
            .collect::<Vec<_>>()
    };
    rig.poll().await;
    rig.pass(Duration::from_millis(1900));
    rig.poll().await;
    assert_eq!(acked(rig.take_logged()), []);
    rig.pass(Duration::from_millis(100));
    rig.poll().await;
    sleep(2 * ACK_DELAY).await;
    assert_eq!(acked(rig.take_logged()), [forgotten], "a commit is told for ever");
}

#[tokio::test(start_paused = true)]
async fn nobody_waits_for_a_group_that_does_not_answer() {
    let rig = rig(|_, _| None);
    let abort = TxnCommand::Decide { attempt: attempt(2), shard: THERE, decision: Decision::Abort };
    *rig.pending.lock() = vec![(HOME, duty(prepare(1))), (HOME, duty(abort))];
    let context = &rig.duties.context;
    let groups = &rig.duties.groups;
    let get = |key: &[u8]| TxnOp::Get { key: key.to_vec() };
    let key = |group: GroupId| {
        let mut keys = (0_u32..).map(|n| n.to_be_bytes());
        keys.find(|key| context.directory.group_of(shard_of(key, 256)) == Some(group)).unwrap()
    };
    let call = |then: Vec<TxnOp>| {
        let txn = Txn { then, ..Txn::default() };
        let home = shard_of(txn.first_key().unwrap(), 256);
        let request = Request {
            client: ClientId(7),
            sequence: Sequence(1),
            ack_through: Sequence(0),
            sent_at: LogTime(0),
            shard: home,
            op: Op::<Vec<u8>>::Txn(Box::new(txn)),
        };
        admit_write(256, codec::encode(&request).into()).ok().unwrap().call
    };
    let here = call(vec![get(&key(HOME))]);
    let both = call(vec![get(&key(HOME)), get(&key(OTHER))]);
    rig.poll().await;
    let there = context.directory.table().owner(THERE).unwrap().group;
    groups.reachability.asked(there, Instant::now());
    rig.poll().await;
    assert_eq!(groups.unreachable(&both), None, "it may be electing a leader");
    rig.take_logged();
    groups.reachability.answered(there);
    groups.reachability.asked(there, Instant::now().checked_sub(Duration::from_secs(1)).unwrap());
    rig.poll().await;
    let expire = TxnCommand::Refuse { attempt: attempt(1), shard: THERE, conflict: Conflict::TimedOut };
    let forget = TxnCommand::Acked { attempt: attempt(2), shard: THERE };
    assert_eq!(rig.take_logged(), [(HOME, expire), (HOME, forget)]);
    assert_eq!((groups.unreachable(&both), groups.unreachable(&here)), (Some(OTHER), None));
    groups.reachability.answered(there);
    assert_eq!(groups.unreachable(&both), None);
}

#[tokio::test(start_paused = true)]
async fn a_refused_prepare_ends_the_attempt_and_a_shard_on_its_way_is_asked_again() {
    let rig = rig(|_, command| match command {
        TxnCommand::Prepare { attempt, .. } if attempt.number == 1 => {
            Some(TxnAnswer::Refused(Conflict::Older))
        }
        TxnCommand::Prepare { .. } => Some(TxnAnswer::Later),
        _ => Some(TxnAnswer::Done),
    });
    *rig.pending.lock() = vec![(HOME, duty(prepare(1))), (HOME, duty(prepare(2)))];
    let refuse = TxnCommand::Refuse { attempt: attempt(1), shard: THERE, conflict: Conflict::Older };
    rig.poll().await;
    assert_eq!(rig.take_logged(), [(OTHER, prepare(1)), (OTHER, prepare(2)), (HOME, refuse)]);
    rig.pass(RETRY);
    rig.poll().await;
    assert_eq!(rig.take_logged(), [(OTHER, prepare(2))]);
}

#[tokio::test(start_paused = true)]
async fn a_follower_sends_and_keeps_no_duties() {
    let rig = rig(|_, _| None);
    *rig.pending.lock() = vec![(HOME, duty(prepare(1)))];
    rig.poll().await;
    assert_eq!(rig.take_logged(), [(OTHER, prepare(1))]);
    *rig.node.leader.lock() = Some(NodeId(2));
    rig.pass(RETRY);
    rig.poll().await;
    assert_eq!(rig.take_logged(), []);
    assert!(rig.duties.tasks.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_group_with_duties_is_polled_when_a_resend_is_due() {
    let rig = rig(|_, command| match command {
        TxnCommand::Prepare { attempt, .. } => (attempt.number == 1).then(|| TxnAnswer::Granted(grant())),
        _ => Some(TxnAnswer::Done),
    });
    *rig.pending.lock() = vec![(HOME, duty(prepare(1)))];
    let began = Instant::now();
    let mut next = HashMap::new();
    rig.duties.poll(&mut next).await;
    assert!(next[&HOME] >= began + LOGGED, "nothing to do before");
    assert!(next[&OTHER] < began + LOGGED, "it owes nothing: that is read in no time");
    rig.pending.lock().push((HOME, duty(prepare(2))));
    next.remove(&HOME);
    rig.duties.poll(&mut next).await;
    assert!(next[&HOME] < began + LOGGED, "one wasn't answered");
}

#[tokio::test]
async fn idle_groups_are_polled_only_after_an_update() {
    let rig = rig(|_, _| None);
    let asked = Arc::new(Mutex::new(0));
    let counted = asked.clone();
    let respond = rig.node.respond.lock().take().unwrap();
    *rig.node.respond.lock() = Some(Box::new(move |call| {
        *counted.lock() += 1;
        respond(call)
    }));
    *rig.node.leader.lock() = Some(NodeId(2));
    let running = tokio::spawn(rig.duties.clone().run());
    tokio::time::sleep(3 * POLL_INTERVAL).await;
    assert_eq!(*asked.lock(), 0, "another node leads");
    *rig.node.leader.lock() = Some(NodeId(1));
    for all in [4, 8] {
        rig.node.updates.send_replace(());
        let notified = async {
            while *asked.lock() < all {
                tokio::task::yield_now().await;
            }
        };
        timeout(Duration::from_secs(10), notified).await.expect("news is looked at");
        tokio::time::sleep(3 * POLL_INTERVAL).await;
        assert_eq!(*asked.lock(), all, "each of two groups once, about moves and about transactions");
    }
    running.abort();
}

#[tokio::test(start_paused = true)]
async fn acknowledgements_wait_briefly_for_the_next_vote() {
    let rig = rig(|_, _| Some(TxnAnswer::Done));
    let acked = |number| (HOME, TxnCommand::Acked { attempt: attempt(number), shard: THERE });
    let vote = (HOME, TxnCommand::Vote { attempt: attempt(2), shard: THERE, grant: grant() });
    for command in [acked(1), vote.clone(), acked(2)] {
        rig.duties.log(vec![command]);
    }
    assert_eq!(rig.take_logged(), [vote, acked(1)]);
    sleep(2 * ACK_DELAY).await;
    assert_eq!(rig.take_logged(), [acked(2)]);
}
