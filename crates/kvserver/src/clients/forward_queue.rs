//! Forwards the calls that go to the same node at the same time in one message. Each still has its own answer, timeout and
//! retries.
//!
//! No timer delays a call. The first one starts a task, which runs after the tasks of the calls that arrived with it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use paxos::ids::NodeId;
use tokio::sync::oneshot;
use tonic::Status;
use wire::v1;

use crate::groups::client::GroupClient;
use crate::node::context::cluster_bytes;

/// Maximum time for which a message's stream stays open when no call waits for it.
const END_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum number of unary calls in a message. More would save little, and the leader starts none before all have arrived.
const SHARED_CALLS_MAX: usize = 64;

/// The answer to a forwarded call; `None` if the call wasn't sent because the node can't be reached.
pub(super) type Forwarded = Option<Result<v1::GroupAnswer, Status>>;

/// The outcome of a queued call.
#[derive(Clone, Debug)]
pub(super) enum Queued {
    Sent(Forwarded),
    /// The call wasn't executed, and must go alone: no other has joined it.
    Alone,
}

type Waiter = oneshot::Sender<Queued>;

/// The calls that are about to be forwarded.
#[derive(Debug)]
pub(super) struct ForwardQueue {
    /// Size of the batch, if the queue belongs to one. An operation may have to wait for the transfer of all others.
    pub(super) batch_bytes: Option<usize>,
    by_node: Mutex<BTreeMap<NodeId, Vec<(v1::ForwardedCall, Waiter)>>>,
}

impl ForwardQueue {
    /// A queue for the unary calls of all clients.
    pub(super) fn shared() -> Arc<ForwardQueue> {
        Arc::new(ForwardQueue { batch_bytes: None, by_node: Mutex::default() })
    }

    pub(super) fn of_batch(bytes: usize) -> Arc<ForwardQueue> {
        Arc::new(ForwardQueue { batch_bytes: Some(bytes), by_node: Mutex::default() })
    }

    pub(super) async fn forward(
        self: &Arc<Self>,
        groups: &Arc<GroupClient>,
        node: NodeId,
        call: v1::ForwardedCall,
    ) -> Queued {
        let (waiter, answer) = oneshot::channel();
        let begins_message = {
            let mut by_node = self.by_node.lock();
            let pending = by_node.entry(node).or_default();
            pending.push((call, waiter));
            pending.len() % self.calls_max() == 1
        };
        if begins_message {
            groups.context.env.spawn(self.clone().send(groups.clone(), node));
        }
        answer.await.unwrap_or_else(|_| Queued::Sent(Some(Err(Status::unknown("the node sent no answer")))))
    }

    fn calls_max(&self) -> usize {
        if self.batch_bytes.is_some() { usize::MAX } else { SHARED_CALLS_MAX }
    }

    /// Sends one message with the oldest calls.
    async fn send(self: Arc<Self>, groups: Arc<GroupClient>, node: NodeId) {
        let (calls, mut waiters): (Vec<_>, Vec<_>) = {
            let mut by_node = self.by_node.lock();
            let queued = by_node.entry(node).or_default();
            queued.drain(..queued.len().min(self.calls_max())).map(|(call, it)| (call, Some(it))).unzip()
        };
        let outcome = if calls.len() == 1 {
            Queued::Alone
        } else {
            match Box::pin(exchange(&groups, node, calls, &mut waiters)).await {
                Ok(()) => return,
                Err(failure) => Queued::Sent(failure.map(Err)),
            }
        };
        for waiter in waiters.into_iter().flatten() {
            let _gone = waiter.send(outcome.clone());
        }
    }
}

/// Sends calls, and passes each answer to its waiter. Fails with `None` if the node can't be reached.
async fn exchange(
    groups: &GroupClient,
    node: NodeId,
    calls: Vec<v1::ForwardedCall>,
    waiters: &mut [Option<Waiter>],
) -> Result<(), Option<Status>> {
    let from = groups.context.directory.node.0;
    let request =
        v1::ForwardManyRequest { calls, from, cluster: cluster_bytes(groups.context.node.cluster()) };
    let mut peer = groups.reach(node).await.ok_or(None)?;
    let response = while_awaited(waiters, peer.forward_many(request)).await?;
    let mut responses = groups.stats.activity.receive(response);
    while let Some(response) = while_awaited(waiters, responses.message()).await? {
        for v1::ForwardedAnswer { index, answer } in response.answers {
            if let Some(waiter) = waiters.get_mut(index as usize).and_then(Option::take) {
                let _gone = waiter.send(Queued::Sent(Some(Ok(answer.unwrap_or_default()))));
            }
        }
    }
    Ok(())
}

/// Runs `work` until no call waits for it any more.
async fn while_awaited<T>(
    waiters: &mut [Option<Waiter>],
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let abandoned = async {
        for waiter in waiters.iter_mut().flatten() {
            waiter.closed().await;
        }
        // The end of the stream follows its last answer. A reset would cost more, and HTTP/2 limits their number.
        tokio::time::sleep(END_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        result = work => result,
        () = abandoned => Err(Status::cancelled("no call waits for an answer")),
    }
}
