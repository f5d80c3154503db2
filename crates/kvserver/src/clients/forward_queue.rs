//! Forwards the operations of a batch that go to the same node in one call. Each still has its own answer, timeout and
//! retries.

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

/// Maximum time for which a call stays open when no operation waits for it.
const END_TIMEOUT: Duration = Duration::from_millis(100);

/// The answer to a forwarded call; `None` if the call wasn't sent because the node can't be reached.
pub(super) type Forwarded = Option<Result<v1::GroupAnswer, Status>>;

type Waiter = oneshot::Sender<Forwarded>;

/// The operations of one batch that are about to be forwarded.
#[derive(Debug)]
pub(super) struct ForwardQueue {
    /// Size of the batch. An operation may have to wait for the transfer of all others.
    pub(super) bytes: usize,
    by_node: Mutex<BTreeMap<NodeId, Vec<(v1::ForwardedCall, Waiter)>>>,
}

impl ForwardQueue {
    pub(super) fn new(bytes: usize) -> Arc<ForwardQueue> {
        Arc::new(ForwardQueue { bytes, by_node: Mutex::default() })
    }

    /// Forwards a call. The first one starts a task, which sends all that are queued when it runs.
    pub(super) async fn forward(
        self: &Arc<Self>,
        groups: &Arc<GroupClient>,
        node: NodeId,
        call: v1::ForwardedCall,
    ) -> Forwarded {
        let (waiter, answer) = oneshot::channel();
        let is_first = {
            let mut by_node = self.by_node.lock();
            let queued = by_node.entry(node).or_default();
            queued.push((call, waiter));
            queued.len() == 1
        };
        if is_first {
            groups.context.env.spawn(self.clone().send(groups.clone(), node));
        }
        answer.await.unwrap_or_else(|_| Some(Err(Status::unknown("the node sent no answer"))))
    }

    async fn send(self: Arc<Self>, groups: Arc<GroupClient>, node: NodeId) {
        let queued = self.by_node.lock().remove(&node).unwrap_or_default();
        let (calls, mut waiters): (_, Vec<_>) = queued.into_iter().map(|(call, it)| (call, Some(it))).unzip();
        let Err(failure) = exchange(&groups, node, calls, &mut waiters).await else { return };
        for waiter in waiters.into_iter().flatten() {
            let _gone = waiter.send(failure.clone().map(Err));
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
    let mut responses = while_awaited(waiters, peer.forward_many(request)).await?.into_inner();
    while let Some(response) = while_awaited(waiters, responses.message()).await? {
        for v1::ForwardedAnswer { index, answer } in response.answers {
            if let Some(waiter) = waiters.get_mut(index as usize).and_then(Option::take) {
                let _gone = waiter.send(Some(Ok(answer.unwrap_or_default())));
            }
        }
    }
    Ok(())
}

/// Runs `work` until no operation waits for it any more.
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
        () = abandoned => Err(Status::cancelled("no operation waits for an answer")),
    }
}
