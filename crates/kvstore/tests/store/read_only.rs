//! Transactions that only read go through the log only under contention, and never lock a range.

use std::pin::pin;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};

use kvstore::command::{Op, Reply};
use kvstore::query::{Answer, Query};
use kvstore::range::KeyRange;
use kvstore::reader::{Failure, Groups, transact};
use kvstore::txn::{Txn, TxnReply};
use paxos::ids::GroupId;
use paxos::rsm::state_machine::StateMachine;

use crate::common::{SHARDS, key};
use crate::expiry::Group;
use crate::transactions::get;

/// One group, to which another client writes during the read.
struct Cluster {
    group: Mutex<Group>,
    /// The write before each round of queries.
    before_queries: Option<Op>,
    /// The write before each transaction in the log.
    before_log: Option<Op>,
    logged: Mutex<Vec<Txn>>,
}

impl Groups for Cluster {
    type Error = Failure;

    fn owners(&self) -> Vec<Option<GroupId>> {
        vec![Some(GroupId(1)); usize::from(SHARDS)]
    }

    async fn ask(&self, queries: Vec<(GroupId, Query)>) -> Vec<Result<Answer, Failure>> {
        let mut group = self.group.lock().unwrap();
        if let Some(op) = &self.before_queries {
            group.ask(0, op.clone());
        }
        queries.iter().map(|(_, query)| Ok(group.store.query(query))).collect()
    }

    async fn pause(&self, failure: Failure) -> Result<(), Failure> {
        if self.logged.lock().unwrap().len() < 3 { Ok(()) } else { Err(failure) }
    }

    async fn run_logged(&self, txn: &Txn) -> Result<TxnReply, Failure> {
        let mut group = self.group.lock().unwrap();
        if let Some(op) = &self.before_log {
            group.ask(0, op.clone());
        }
        self.logged.lock().unwrap().push(txn.clone());
        match group.ask(0, Op::Txn(Box::new(txn.clone()))) {
            Reply::Txn(reply) => Ok(*reply),
            other => panic!("{other:?}"),
        }
    }

    fn is_unknown_query(_: &Failure) -> bool {
        false
    }
}

fn put(n: usize) -> Op {
    Op::Put { key: key(0, n), value: b"1".to_vec() }
}

/// Reads the only key of a range, if it is still the only one. Returns the reply, and the transactions in the log.
fn read_beside(before_queries: Option<Op>, before_log: Option<Op>) -> (TxnReply, Vec<Txn>) {
    let mut group = Group::whole();
    group.ask(0, put(0));
    let cluster = Cluster { group: Mutex::new(group), before_queries, before_log, logged: Mutex::default() };
    let mut txn = Txn { then: vec![get(&key(0, 0))], ..Txn::default() };
    txn.add_count(KeyRange::of_prefix(b"k"), 1);
    let polled = pin!(transact(&cluster, &txn)).poll(&mut Context::from_waker(Waker::noop()));
    let Poll::Ready(reply) = polled else { panic!("nothing here waits") };
    (reply.unwrap(), cluster.logged.into_inner().unwrap())
}

#[test]
fn a_quiet_read_writes_nothing_to_the_log() {
    let (reply, logged) = read_beside(None, None);
    assert!(reply.held);
    assert_eq!(reply.results.len(), 1);
    assert_eq!(logged, []);
}

#[test]
fn a_contended_read_logs_its_keys_without_its_range() {
    let (reply, logged) = read_beside(Some(put(0)), None);
    assert!(reply.held);
    assert_eq!(logged, [Txn { then: vec![get(&key(0, 0))], ..Txn::default() }]);
}

#[test]
fn a_phantom_during_the_logged_part_fails_the_count() {
    let (reply, _) = read_beside(Some(put(0)), Some(put(1)));
    assert_eq!(reply, TxnReply { held: false, results: Vec::new() });
}
