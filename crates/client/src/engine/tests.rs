//! Tests of what callers can't see: links to nodes that move, admission, mirrors and the end of an overload.

use std::task::{Context, Waker};
use std::time::Duration;

use base::ids::{ClientId, GroupId, LogTime, NodeId, Sequence};
use bytes::Bytes;
use tokio::time::Instant;
use types::command::{Op, Request, ShardId};
use types::query::Answer;
use wire::v1;

use super::{Engine, Kind, LinkId, NextFrame, Path, Target};
use super::{Event, LockCall, Refused, Response, Verdict};
use crate::error::{Error, ErrorKind};
use crate::options::{ClientOptions, Consistency};
use crate::routing::Routing;

fn table(version: u64, addresses: [&str; 3]) -> v1::Routing {
    let member = |(node, address): (u32, &str)| v1::Member { node, client_address: address.to_string() };
    let members = (1..).zip(addresses).map(member).collect();
    let group = v1::Group { id: 1, generation: 1, members, leader: 0 };
    v1::Routing { version, shards: 1, groups: vec![group], owners: vec![1], epochs: vec![1], config: 1 }
}

/// Connects a link, and lets this node of this cluster answer.
fn connect(engine: &mut Engine, link: usize, node: u32, cluster: u8) -> bool {
    let link = LinkId(link);
    let now = Instant::now();
    engine.cluster.on_connecting(link, now);
    engine.cluster.adopt_address(link);
    let routing = Some(table(1, ["n1:1", "n2:1", "n3:1"]));
    let hello = v1::Hello { node, cluster: Bytes::from(vec![cluster; 16]), routing, ..v1::Hello::default() };
    let is_accepted = engine.cluster.screen_hello(link, &hello, Path::Direct) == Verdict::Accepted;
    if is_accepted {
        engine.on_hello(link, hello, Path::Direct, LogTime(1), now);
    }
    is_accepted
}

/// An engine with a connection to its endpoint, where node 1 answers.
fn engine() -> Engine {
    let options = ClientOptions { endpoints: vec!["n1:1".to_string()], ..ClientOptions::default() };
    let mut engine = Engine::new(options, (ClientId(7), Sequence(1)), 1, Instant::now());
    assert!(connect(&mut engine, 0, 1, 1));
    assert_eq!(engine.cluster.links(), 3);
    engine
}

#[test]
fn a_cluster_of_another_id_is_not_spoken_to() {
    assert!(!connect(&mut engine(), 1, 2, 2));
}

#[test]
fn an_answer_to_an_unknown_call_or_probe_is_ignored() {
    let mut engine = engine();
    let answer =
        |id| (id, Response::Found(types::query::Answer::WrongGroup { shard: ShardId(0), owner: None }));
    let answers = [u64::MAX >> 1, (1 << 63) + 1, u64::MAX].map(answer);
    engine.on_answers(LinkId(0), answers.into(), LogTime(1), Instant::now());
    assert_eq!(engine.cluster.link_to(NodeId(1)), Some(LinkId(0)));
}

#[test]
fn one_refusal_locks_a_client_out_only_after_it_has_tried_the_other_nodes_again() {
    let mut engine = engine();
    let now = Instant::now();
    assert!(connect(&mut engine, 1, 2, 1));
    assert!(connect(&mut engine, 2, 3, 1));
    engine.on_down(LinkId(2), None, now);
    engine.on_down(LinkId(2), Some("unknown user".to_string()), now);
    for expected in [None, Some("unknown user")] {
        engine.on_down(LinkId(0), None, now);
        engine.on_down(LinkId(1), None, now);
        assert_eq!(engine.cluster.locked_out().as_deref(), expected);
    }
}

#[test]
fn nodes_that_change_places_are_found_again_and_endpoints_stay() {
    let mut engine = engine();
    let at = |engine: &Engine, node| {
        engine.cluster.link_to(NodeId(node)).map(|link| engine.cluster.address(link).to_string())
    };
    let learn = |engine: &mut Engine, version, addresses: [&str; 3]| {
        assert!(engine.learn(&Routing::from_wire(table(version, addresses)).unwrap(), Instant::now()));
    };
    // Node 2 now answers at the endpoint, where node 1 was. No node knows the new address of node 1.
    engine.on_down(LinkId(0), None, Instant::now());
    assert!(connect(&mut engine, 0, 2, 1));
    assert_eq!(at(&engine, 2).as_deref(), Some("n1:1"));
    // Now the routing table contains it.
    learn(&mut engine, 90, ["n4:1", "n1:1", "n3:1"]);
    let moved = engine.cluster.link_to(NodeId(1)).unwrap();
    // Another node than expected at this address is rejected.
    assert!(!connect(&mut engine, moved.0, 3, 1));
    assert_eq!(at(&engine, 1).as_deref(), Some("n4:1"));
    // Links don't accumulate, however often the nodes move.
    for version in 91..120 {
        let places = [1, 2, 3].map(|node| format!("m{}:1", version * node));
        learn(&mut engine, version, [&places[0], &places[1], &places[2]]);
    }
    assert!(engine.cluster.links() <= 4, "{} links", engine.cluster.links());
    assert_eq!(engine.cluster.address(LinkId(0)), "n1:1");
}

#[test]
fn attempts_are_recorded_only_for_receivers() {
    let mut engine = engine();
    let now = Instant::now();
    let mut led = table(2, ["n1:1", "n2:1", "n3:1"]);
    led.groups[0].leader = 1;
    engine.learn(&Routing::from_wire(led).unwrap(), now);
    let send = |engine: &mut Engine| {
        let key = engine.begin(Target::Shard(ShardId(0)), Kind::Write, 1, None, now).unwrap();
        engine.submit(key, Bytes::from_static(b"w"), now);
        let mut context = Context::from_waker(Waker::noop());
        let NextFrame::Frame(frame) = engine.take(LinkId(0), 1, now, &mut context) else {
            panic!("no frame")
        };
        assert_eq!(frame.calls.len(), 1);
    };
    send(&mut engine);
    assert!(engine.reports.take().is_none());
    let mut attempts = engine.reports.subscribe();
    send(&mut engine);
    engine.reports.take().unwrap().send();
    let attempt = attempts.try_recv().unwrap();
    assert_eq!((attempt.node, attempt.sequence, attempt.number), (Some(NodeId(1)), Sequence(2), 1));
    drop(attempts);
    send(&mut engine);
    engine.reports.take().unwrap().send();
    send(&mut engine);
    assert!(engine.reports.take().is_none(), "the receiver is gone");
}

#[test]
fn a_full_window_and_the_limit_on_calls_in_flight_dont_delay_the_holder_of_a_lock() {
    let mut engine = engine();
    let now = Instant::now();
    let is_granted = |engine: &mut Engine, kind, lock: Option<LockCall>| {
        let key = engine.begin(Target::Shard(ShardId(0)), kind, 1, lock.map(Box::new), now).unwrap();
        engine.take_event(key).is_some()
    };
    while is_granted(&mut engine, Kind::Write, None) {}
    engine.options.in_flight_max = 1;
    let read = Kind::Read(Consistency::Linearizable);
    let write = Some((ClientId(8), Sequence(1)));
    assert!(!is_granted(&mut engine, read, None));
    assert!(is_granted(&mut engine, read, Some(LockCall { token: Some(5), write: None })));
    assert!(is_granted(&mut engine, Kind::Write, Some(LockCall { token: Some(5), write })));
}

fn error_of_put_with_ttl(engine: &mut Engine, answer: impl FnOnce(u64) -> Vec<(u64, Response)>) -> Error {
    let request: Request = Request {
        client: ClientId(7),
        sequence: Sequence(1),
        ack_through: Sequence(0),
        sent_at: LogTime(1),
        shard: ShardId(0),
        op: Op::PutFor { key: b"k".to_vec(), value: Vec::new(), ttl_ms: 1000 },
    };
    error_of(engine, Kind::Write, base::codec::encode(&request), answer)
}

/// Sends a call to node 1, which gives this answer. Returns the error of the call at its deadline.
fn error_of(
    engine: &mut Engine,
    kind: Kind,
    body: Vec<u8>,
    answer: impl FnOnce(u64) -> Vec<(u64, Response)>,
) -> Error {
    let now = Instant::now();
    let mut led = table(2, ["n1:1", "n2:1", "n3:1"]);
    led.groups[0].leader = 1;
    engine.learn(&Routing::from_wire(led).unwrap(), now);
    let key = engine.begin(Target::Shard(ShardId(0)), kind, 1, None, now).unwrap();
    engine.submit(key, body.into(), now);
    let mut context = Context::from_waker(Waker::noop());
    let NextFrame::Frame(frame) = engine.take(LinkId(0), 1, now, &mut context) else { panic!("no frame") };
    engine.on_answers(LinkId(0), answer(frame.calls[0].id), LogTime(1), now);
    engine.tick(now + engine.options.timeout);
    let Some(Event::Done(Err(error))) = engine.take_event(key) else { panic!("no error") };
    error
}

fn refusal(code: v1::Code, leader: Option<(NodeId, String)>) -> Response {
    let message = "the node's message".to_string();
    Response::Refused(Box::new(Refused {
        code,
        message,
        leader,
        owner: None,
        unknown: false,
        state_full: false,
        tenant: String::new(),
        limit: None,
        retry_after_ms: 0,
    }))
}

/// Returns the id of the first call or probe that the stream of a link sends next.
fn sent_to(engine: &mut Engine, link: usize, now: Instant) -> Option<u64> {
    loop {
        match engine.take(LinkId(link), 1, now, &mut Context::from_waker(Waker::noop())) {
            NextFrame::Frame(frame) => return Some(frame.calls[0].id),
            NextFrame::Soon => {}
            NextFrame::Nothing | NextFrame::End => return None,
        }
    }
}

#[test]
fn a_stale_read_skips_a_member_that_has_no_replica_yet() {
    for target in [Target::Shard(ShardId(0)), Target::Group(GroupId(1))] {
        let mut engine = engine();
        let now = Instant::now();
        assert!(connect(&mut engine, 1, 2, 1));
        let key = engine.begin(target, Kind::Read(Consistency::Stale), 1, None, now).unwrap();
        engine.submit(key, Bytes::from_static(b"r"), now);
        let id = sent_to(&mut engine, 0, now).unwrap();
        engine.on_answers(LinkId(0), vec![(id, refusal(v1::Code::WrongGroup, None))], LogTime(1), now);

        let later = now + Duration::from_millis(100);
        engine.tick(later);
        assert_eq!(sent_to(&mut engine, 0, later), None);
        assert!(sent_to(&mut engine, 1, later).is_some());
    }
}

#[test]
fn a_stale_read_tries_the_members_in_turn_and_begins_again_at_a_new_owner() {
    let mut engine = engine();
    let mut now = Instant::now();
    assert!(connect(&mut engine, 1, 2, 1));
    assert!(connect(&mut engine, 2, 3, 1));
    let key = engine.begin(Target::Shard(ShardId(0)), Kind::Read(Consistency::Stale), 1, None, now).unwrap();
    engine.submit(key, Bytes::from_static(b"r"), now);
    for link in [0, 1, 2, 0, 1, 2, 0] {
        engine.tick(now);
        let id = sent_to(&mut engine, link, now).unwrap();
        engine.on_answers(LinkId(link), vec![(id, refusal(v1::Code::WrongGroup, None))], LogTime(1), now);
        now += Duration::from_millis(300);
    }

    let mut moved = v1::Routing { owners: vec![2], epochs: vec![2], ..table(2, ["n1:1", "n2:1", "n3:1"]) };
    moved.groups[0].id = 2;
    engine.learn(&Routing::from_wire(moved).unwrap(), now);
    engine.tick(now);
    assert!(sent_to(&mut engine, 0, now).is_some());
}

#[test]
fn stale_reads_leave_members_that_lag_behind_a_move() {
    let shard = ShardId(0);
    let targets = [Target::Shard(shard), Target::Group(GroupId(1))];
    let answers = [Answer::WrongGroup { shard, owner: None }, Answer::Awaiting { shard }];
    for (target, answer) in targets.into_iter().flat_map(|target| answers.clone().map(|it| (target, it))) {
        let mut engine = engine();
        let mut now = Instant::now();
        assert!(connect(&mut engine, 1, 2, 1));
        assert!(connect(&mut engine, 2, 3, 1));
        // A caller that named the group gets `WrongGroup` as its result, and begins a new call.
        let ends_call = matches!((target, &answer), (Target::Group(_), Answer::WrongGroup { .. }));
        for (attempt, link) in [0, 1, 2, 0].into_iter().enumerate() {
            if attempt == 0 || ends_call {
                let key = engine.begin(target, Kind::Read(Consistency::Stale), 1, None, now).unwrap();
                engine.submit(key, Bytes::from_static(b"r"), now);
            }
            engine.tick(now);
            let id = sent_to(&mut engine, link, now).unwrap_or_else(|| panic!("{answer:?}, {attempt}"));
            engine.on_answers(LinkId(link), vec![(id, Response::Found(answer.clone()))], LogTime(1), now);
            now += Duration::from_millis(300);
        }
    }
}

#[test]
fn a_stale_read_reaches_the_last_member_whatever_the_others_lack() {
    for (lagging, without_replica) in [(0, 1), (1, 0)] {
        let mut engine = engine();
        let mut now = Instant::now();
        assert!(connect(&mut engine, 1, 2, 1));
        assert!(connect(&mut engine, 2, 3, 1));
        let shard = ShardId(0);
        let key = engine.begin(Target::Shard(shard), Kind::Read(Consistency::Stale), 1, None, now).unwrap();
        engine.submit(key, Bytes::from_static(b"r"), now);
        let mut answers = [
            (lagging, Response::Found(Answer::Awaiting { shard })),
            (without_replica, refusal(v1::Code::WrongGroup, None)),
        ];
        answers.sort_by_key(|(link, _)| *link);
        for (link, answer) in answers {
            let id = sent_to(&mut engine, link, now).unwrap();
            engine.on_answers(LinkId(link), vec![(id, answer)], LogTime(1), now);
            now += Duration::from_millis(300);
            engine.tick(now);
        }
        assert!(sent_to(&mut engine, 2, now).is_some());
    }
}

#[test]
fn a_leader_that_has_dropped_its_replica_is_forgotten_without_a_newer_table() {
    let read = Kind::Read(Consistency::Linearizable);
    for target in [Target::Shard(ShardId(0)), Target::Group(GroupId(1))] {
        let mut engine = engine();
        let now = Instant::now();
        assert!(connect(&mut engine, 1, 2, 1));
        // Node 1 still leads, but the table already lists the members without it.
        let mut changing = table(2, ["n1:1", "n2:1", "n3:1"]);
        changing.groups[0].members.remove(0);
        changing.groups[0].leader = 1;
        engine.learn(&Routing::from_wire(changing).unwrap(), now);
        let begin = |engine: &mut Engine| {
            let key = engine.begin(target, read, 1, None, now).unwrap();
            engine.submit(key, Bytes::from_static(b"r"), now);
        };
        begin(&mut engine);
        let id = sent_to(&mut engine, 0, now).unwrap();
        engine.on_answers(LinkId(0), vec![(id, refusal(v1::Code::WrongGroup, None))], LogTime(1), now);

        begin(&mut engine);
        assert!(sent_to(&mut engine, 1, now).is_some(), "the client probes the members");
        assert_eq!(engine.cluster.router.groups()[0].leader, None);
    }
}

#[test]
fn a_leader_that_cannot_be_reached_is_not_reported_as_missing() {
    let mut engine = engine();
    engine.on_down(LinkId(1), None, Instant::now());
    let redirect = |id| vec![(id, refusal(v1::Code::NotLeader, Some((NodeId(2), "n2:1".to_string()))))];
    let error = error_of_put_with_ttl(&mut engine, redirect);
    assert_eq!(error.message, "n2 leads group 1, but can't be reached at n2:1");
}

#[test]
fn a_leader_that_refuses_the_client_is_not_reported_as_unreachable() {
    let reason = || Some("n2:1: the reason".to_string());
    for (rejected, busy, kind) in
        [(reason(), None, ErrorKind::NotAuthenticated), (None, reason(), ErrorKind::Unavailable)]
    {
        let mut engine = engine();
        engine.cluster.on_turned_away(LinkId(1), busy);
        engine.on_down(LinkId(1), rejected, Instant::now());
        let redirect = |id| vec![(id, refusal(v1::Code::NotLeader, Some((NodeId(2), "n2:1".to_string()))))];
        let error = error_of_put_with_ttl(&mut engine, redirect);
        assert_eq!(
            error,
            Error::not_executed(kind, "n2 leads group 1, but this client can't use it: n2:1: the reason")
        );
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Role {
    Primary,
    Secondary,
}

/// Lets the cluster with this id report its role in a mirror.
fn report_role(engine: &mut Engine, cluster: u8, timeline: u64, role: Role) {
    let primary = role == Role::Primary;
    let mirror = Some(v1::MirrorRole { pair: vec![1; 16].into(), timeline, term: 1, primary });
    let routing = Some(table(1, ["n1:1", "n2:1", "n3:1"]));
    engine.on_role(
        LinkId(0),
        &v1::Hello { cluster: vec![cluster; 16].into(), mirror, routing, ..v1::Hello::default() },
    );
}

#[test]
fn a_client_follows_a_failover_only_if_it_has_sent_no_write() {
    for has_written in [false, true] {
        let mut engine = engine();
        report_role(&mut engine, 1, 0, Role::Primary);
        if has_written {
            error_of_put_with_ttl(&mut engine, |_| Vec::new());
        }
        report_role(&mut engine, 2, 1, Role::Primary);
        let pair = &engine.cluster.pair;
        assert_eq!(pair.has_successor(), !has_written);
        assert_eq!(pair.check_timeline().is_err(), has_written);
    }
}

#[test]
fn only_the_full_memory_of_a_primary_ends_a_write() {
    for role in [Role::Secondary, Role::Primary] {
        let mut engine = engine();
        report_role(&mut engine, 1, 0, role);
        let Response::Refused(mut full) = refusal(v1::Code::TooLarge, None) else { unreachable!() };
        full.state_full = true;
        let error = error_of_put_with_ttl(&mut engine, |id| vec![(id, Response::Refused(full))]);
        assert_eq!(error.is_state_full(), role == Role::Primary);
        assert_eq!(error.is_not_primary(), role == Role::Secondary);
    }
}

#[test]
fn an_overload_ends_when_the_client_has_no_calls() {
    for has_rested in [false, true] {
        let mut engine = engine();
        let timeout = Duration::from_secs(1);
        engine.options.timeout = timeout;
        assert_eq!(error_of_put_with_ttl(&mut engine, |_| Vec::new()).kind, ErrorKind::Timeout);
        let now = Instant::now() + 2 * timeout;
        if has_rested {
            assert_eq!(engine.tick(now), None);
        }
        // A burst, of which one call ends, and the other one waits for a fifth of its timeout.
        let [first, second] = [(); 2].map(|()| {
            let key = engine.begin(Target::Shard(ShardId(0)), Kind::Write, 1, None, now).unwrap();
            engine.submit(key, Bytes::from_static(b"w"), now);
            key
        });
        engine.tick(now);
        engine.cancel(first);
        engine.tick(now + timeout / 5);
        let is_shed =
            matches!(engine.take_event(second), Some(Event::Done(Err(it))) if it.kind == ErrorKind::Busy);
        assert_eq!(is_shed, !has_rested, "has rested: {has_rested}");
    }
}
