//! The public items that release 0.4.0 added to `client` and `paxos::rsm`, and the fields and variants of older types
//! that no other file lists completely.

use std::time::Duration;

use client::{
    Access, BackupPart, ClaimOptions, ClientId, ClusterSnapshotId, ConfigNum, Consistency, Deadline, Epoch,
    Error, KeyExpiry, KeyState, KeysRead, LogTime, NodeId, Sequence, ShardId, Transaction,
    resolve_throttled_writes,
};
use paxos::ids::Slot;
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::{Page, RequestId, RestoreError, StateMachine};
use testcluster::{GroupError, Mode, TestCluster};

use super::is_value;

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn several_keys_are_read_and_a_deadline_is_compared_and_kept() {
    is_value::<(Deadline, KeyState, KeysRead)>();
    let cluster = TestCluster::builder().mode(Mode::Sim).seed(1).groups(1).shards(4).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let written = resolve_throttled_writes(client.put_for(b"a", b"1", HOUR)).await.unwrap();
    let read = async || client.read_keys(&["a", "absent"], Consistency::Linearizable).await.unwrap();

    let KeysRead { states, is_atomic, .. } = read().await;
    assert!(is_atomic);
    let [Some(KeyState { value, version, deadline, ttl, .. }), None] = &states[..] else {
        panic!("{states:?}")
    };
    assert_eq!((&value[..], *version), (&b"1"[..], written.version));
    assert!(ttl.is_some_and(|ttl: Duration| ttl <= HOUR));
    let deadline: Option<Deadline> = deadline.map(u64::from).map(Deadline::from);

    let expiries = [KeyExpiry::when_deadline("a", deadline), KeyExpiry::keep("a")];
    assert!(client.transact_with([], expiries, Transaction::new().put("a", "2")).await.unwrap().held);
    assert_eq!(read().await.states[0].as_ref().unwrap().deadline, deadline);

    let claim = client.lock(b"lock", ClaimOptions::default()).await.unwrap();
    let error: Option<Error> = claim.error();
    assert_eq!(error, None);
}

#[test]
fn credentials_can_be_renewed() {
    let access: Access = Access::default().renewed_by(|| Some(Access::default()));
    assert_eq!(access.check(), Ok(()));
}

/// A new field or variant fails the build of these functions.
#[test]
fn older_types_have_no_further_fields_or_variants() {
    let _: fn(Consistency) = |(Consistency::Linearizable | Consistency::Lease | Consistency::Stale)| {};
    let _: fn(ClientId, ClusterSnapshotId) -> [u128; 2] = |ClientId(a), ClusterSnapshotId(b)| [a, b];
    let _: fn(ConfigNum, Epoch) -> [u64; 2] = |ConfigNum(a), Epoch(b)| [a, b];
    let _: fn(LogTime, Sequence) -> [u64; 2] = |LogTime(a), Sequence(b)| [a, b];
    let _: fn(NodeId, ShardId) -> (u32, u16) = |NodeId(a), ShardId(b)| (a, b);
    let _: fn(BackupPart) -> Option<(Sequence, LogTime, usize)> = |part| {
        let (_, row) = part.sessions.first()?;
        Some((row.ack_through, row.newest_sent_at, row.outcomes.len()))
    };
    let _: fn(GroupError) = |error| match error {
        GroupError::TimedOut { after: _, last: _, replicas: _, replay: _ } => {}
        GroupError::Diverged { end: _, hashes: _, replay: _ } => {}
        GroupError::Cluster(_) => {}
    };
    let service::Config {
        node: _,
        data_dir: _,
        shards: _,
        groups: _,
        awaits_backup: _,
        joins,
        spread_leaders: _,
        spread_after_us: _,
        replace_after_us: _,
        zone: _,
        cluster_name: _,
        listen: _,
        nodes: _,
        bounds: _,
        limits: _,
        serving: _,
        tls: _,
        auth: _,
        consul: _,
        faults: _,
    } = service::Config::default();
    assert!(!joins);
}

/// Implements the methods that 0.4.0 added to the trait.
#[derive(Clone, Default)]
struct Unreadable;

impl StateMachine for Unreadable {
    type Reply = ();
    type Query = ();
    type Answer = ();
    type Due = ();

    fn apply(&mut self, _: Slot, _: &[u8], _: &mut Vec<(RequestId, ())>) {}

    fn query(&self, (): &()) {}

    fn describe_fields(&self, batch: &[u8], max: usize) -> Vec<u8> {
        batch.iter().copied().take(max).collect()
    }

    fn log_time(&self) -> LogTime {
        LogTime(0)
    }

    fn state_hash(&self) -> u128 {
        0
    }

    fn state_bytes(&self) -> u64 {
        0
    }

    fn allocated_bytes(&self) -> u64 {
        5
    }

    fn allocated_in_process() -> u64 {
        7
    }

    fn take_clones(&mut self) -> Option<Box<dyn Send>> {
        Some(Box::new(()))
    }

    fn check_pages(&self) -> Result<(), String> {
        Err("too deep".to_string())
    }

    fn pages(&self) -> Box<dyn Iterator<Item = Page> + '_> {
        Box::new(std::iter::empty())
    }

    fn restore(self, _: &mut dyn Iterator<Item = Page>) -> Result<Unreadable, RestoreError> {
        Ok(self)
    }
}

#[test]
fn state_machines_report_their_memory_and_formats_keep_their_numbers() {
    let mut state = BatchedStateMachine::new(Unreadable);
    assert_eq!(state.allocated_bytes(), 5);
    assert_eq!(BatchedStateMachine::<Unreadable>::allocated_in_process(), 7);
    assert!(state.take_clones().is_some());
    assert_eq!(state.check_pages(), Err("too deep".to_string()));

    let numbers = [Formats::ROUND_GRANTS, Formats::BUNDLES, Formats::DEADLINES, Formats::LARGE_TXNS];
    assert_eq!(numbers.map(|Formats(number)| number), [9, 10, 10, 10]);
    assert!(Formats::NEWEST >= Formats::BUNDLES);
}
