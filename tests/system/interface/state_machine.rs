//! The module `paxos::rsm` and `TestGroup`, as the example `queue` uses them.

use bytes::Bytes;
use paxos::ids::{ClientId, LogTime, Sequence, Slot};
use paxos::rsm::batch::BatchView;
use paxos::rsm::state_machine::{Page, RequestId, RestoreError, StateMachine};
use testcluster::{Mode, TestGroup, TestResult};

/// Counts bytes, with only the required methods. A request has its client, its sequence, and the bytes.
#[derive(Clone, Default)]
struct Counter {
    bytes: u64,
    time: LogTime,
}

fn request(id: RequestId, body: &[u8]) -> Bytes {
    [&id.client.0.to_le_bytes()[..], &id.sequence.0.to_le_bytes(), body].concat().into()
}

fn id_of(request: &[u8]) -> Option<(RequestId, &[u8])> {
    let (client, rest) = request.split_first_chunk()?;
    let (sequence, body) = rest.split_first_chunk()?;
    let (client, sequence) =
        (ClientId(u128::from_le_bytes(*client)), Sequence(u64::from_le_bytes(*sequence)));
    Some((RequestId { client, sequence }, body))
}

impl StateMachine for Counter {
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Due = ();

    fn apply(&mut self, _: Slot, batch: &[u8], replies: &mut Vec<(RequestId, u64)>) {
        let batch = BatchView::new(batch).unwrap();
        self.time = batch.time;
        for request in batch {
            let (id, body) = id_of(request.unwrap()).unwrap();
            self.bytes += body.len() as u64;
            replies.push((id, self.bytes));
        }
    }

    fn query(&self, (): &()) -> u64 {
        self.bytes
    }

    fn log_time(&self) -> LogTime {
        self.time
    }

    fn state_hash(&self) -> u128 {
        u128::from(self.bytes)
    }

    fn state_bytes(&self) -> u64 {
        16
    }

    fn pages(&self) -> Box<dyn Iterator<Item = Page> + '_> {
        let body = [self.bytes.to_le_bytes(), self.time.0.to_le_bytes()].concat();
        Box::new(std::iter::once(Page { key: b"bytes".to_vec(), body }))
    }

    fn restore(self, pages: &mut dyn Iterator<Item = Page>) -> Result<Counter, RestoreError> {
        let none = || RestoreError("no page".to_string());
        let page = pages.next().ok_or_else(none)?;
        let (bytes, time) = page.body.split_first_chunk().ok_or_else(none)?;
        let time = time.first_chunk().ok_or_else(none)?;
        Ok(Counter { bytes: u64::from_le_bytes(*bytes), time: LogTime(u64::from_le_bytes(*time)) })
    }
}

#[tokio::test]
async fn a_state_machine_of_ones_own_is_replicated() -> TestResult {
    // The mode of `start` depends on the environment, so this call only has to compile.
    drop(TestGroup::start(3, Counter::default));
    let mut group = TestGroup::start_in(Mode::Sim, 3, Counter::default).await?;
    let id = RequestId { client: ClientId(7), sequence: Sequence(1) };
    assert_eq!(group.propose(id, request(id, b"abc")).await?, 3);
    let leader = group.leader().await?;
    group.crash(leader)?;
    assert_eq!(group.read(()).await?, 3);
    group.restart(leader)?;
    group.agree().await?;
    Ok(())
}
