//! The public items that release 0.5.0 added to `client`, `testcluster` and `paxos::rsm`.

use std::time::Duration;

use client::{Consistency, KeyExpiry, Transaction};
use paxos::ids::{LogTime, Slot};
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::batch::{self, BatchBuilder, BatchView};
use paxos::rsm::formats::Formats;
use paxos::rsm::room::{Room, Shortage};
use paxos::rsm::state_machine::{Page, RequestId, RestoreError, StateMachine};
use testcluster::{ClientLinks, Mode, TestCluster};

use super::is_value;

#[tokio::test]
async fn the_faults_of_clients_are_set_and_healed() -> Result<(), testcluster::Error> {
    let cluster = TestCluster::builder().mode(Mode::Sim).seed(1).groups(1).shards(4).start().await?;
    let links: ClientLinks<'_> = cluster.client_links();
    links.disconnect().await?;
    links.delay_requests(Duration::from_millis(10))?;
    links.drop_replies(2_u32)?;
    assert_eq!(links.replies_to_drop()?, 2_u64);
    links.heal()?;
    assert_eq!(links.replies_to_drop()?, 0);
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn keys_are_read_with_revisions() {
    let cluster = TestCluster::builder().mode(Mode::Sim).seed(1).groups(2).shards(4).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let large = vec![7; 100_000];
    let version = client.put(b"{a}1", &large).await.unwrap().version;
    let keys = ["{a}1", "{a}absent"];
    let read = client.read_keys_with_revisions(&keys, Consistency::Linearizable).await.unwrap();
    assert_eq!(read.revisions, [version; 2]);
    assert_eq!(read.states[0].as_ref().unwrap().value, large);
    let read = client.read_keys_without_values(&keys, Consistency::Linearizable).await.unwrap();
    assert_eq!(read.revisions, [version; 2]);
    assert_eq!(read.states[0].as_ref().unwrap().value, b"");
    cluster.stop().await;
}

#[tokio::test]
async fn a_large_transaction_takes_expiries() {
    let cluster = TestCluster::builder().mode(Mode::Sim).seed(1).groups(1).shards(4).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let reply = client.transact_large([KeyExpiry::keep(b"a")], Transaction::new().put("a", "1")).await;
    assert!(reply.unwrap().held);
    cluster.stop().await;
}

#[test]
fn a_batch_carries_its_room_and_formats_keep_their_numbers() {
    is_value::<Room>();
    is_value::<Shortage>();
    let mut room = Room::default();
    room.bytes = 10_u64;
    room.reserve_bytes = 3_u64;
    room.share_bytes = 5_u64;
    room.voters = 1_u64;
    assert_eq!(room.free_bytes(), 7_u64);
    assert_eq!(room.shortage(), Shortage::Memory);
    room.is_disk = true;
    assert_eq!(room.shortage(), Shortage::Disk);
    assert_eq!(Room::decode(&Room::encode(Some(room))), Some(room));

    let mut builder = BatchBuilder::default();
    builder.limit(room);
    builder.mark_slow();
    builder.push(b"request");
    let bytes = builder.finish(LogTime(1));
    assert!(batch::is_slow(&bytes));
    assert_eq!(BatchView::new(&bytes).unwrap().room, Some(room));
    assert_eq!([Formats::needed_by(&bytes), Formats::ROOM, Formats::SLOW_BATCHES], [Formats(11); 3]);
    assert!(Formats::PREVIOUS <= Formats::NEWEST);
}

/// Implements the methods that 0.5.0 added to the trait.
#[derive(Clone)]
struct Full;

impl StateMachine for Full {
    type Reply = ();
    type Query = ();
    type Answer = u64;
    type Due = ();

    fn apply(&mut self, _: Slot, _: &[u8], _: &mut Vec<(RequestId, ())>) {}

    fn query(&self, (): &()) -> u64 {
        0
    }

    fn age(answer: &mut u64, idle_ms: u64) {
        *answer += idle_ms;
    }

    fn checks_room(&self) -> bool {
        true
    }

    fn is_standby(&self) -> bool {
        true
    }

    fn exceeds_room(&self, _: &[u8], _: &Room) -> bool {
        true
    }

    fn shortage((): &()) -> Option<Shortage> {
        Some(Shortage::Share)
    }

    fn keeps_needed_clone(&self) -> bool {
        true
    }

    fn snapshot_formats(&self) -> Formats {
        Formats::ROOM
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

    fn pages(&self) -> Box<dyn Iterator<Item = Page> + '_> {
        Box::new(std::iter::empty())
    }

    fn restore(self, _: &mut dyn Iterator<Item = Page>) -> Result<Full, RestoreError> {
        Ok(self)
    }
}

#[test]
fn state_machines_check_their_room() {
    let state = BatchedStateMachine::new(Full);
    assert!(state.checks_room());
    assert!(state.machine().exceeds_room(b"request", &Room::default()));
}
