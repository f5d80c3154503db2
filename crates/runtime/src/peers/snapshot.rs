//! Sends snapshots to other nodes and fetches them. A snapshot contains the pages of a clone of the state. It
//! has its own stream.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use paxos::ids::{NodeId, Slot};
use paxos::rsm::state_machine::{Page, StateMachine};
use tokio::sync::mpsc;
use tonic::{Status, Streaming};
use wire::v1;

use crate::env::Env;
use crate::peers::{Network, outbound};
use crate::record::GroupInstance;

/// A chunk is sent once its pages reach this size, in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// Number of chunks that are prepared before the network accepts them.
const CHUNKS_AHEAD: usize = 4;

/// Provides snapshots to the peer port.
#[tonic::async_trait]
pub(crate) trait SnapshotSource: Send + Sync {
    /// Streams the state of this instance of a group in chunks. The state must include all slots below
    /// `at_least`.
    async fn stream(
        &self,
        instance: GroupInstance,
        at_least: u64,
    ) -> Result<mpsc::Receiver<Result<v1::SnapshotChunk, Status>>, Status>;
}

/// Streams a clone of a state. A background thread creates the chunks.
pub(crate) fn send_state<S: StateMachine>(
    env: &Env,
    state: S,
    applied_end: Slot,
) -> mpsc::Receiver<Result<v1::SnapshotChunk, Status>> {
    if env.platform().is_some() {
        // With a simulated platform, nothing may block. States are small there.
        let mut made = Vec::new();
        make_chunks(state, applied_end, |chunk| {
            made.push(chunk);
            true
        });
        let (send, chunks) = mpsc::channel(made.len());
        // The channel has capacity for all of them.
        for chunk in made {
            drop(send.try_send(chunk));
        }
        return chunks;
    }
    let (send, chunks) = mpsc::channel(CHUNKS_AHEAD);
    // If the receiver is gone, no more chunks are needed.
    let work = move || make_chunks(state, applied_end, |chunk| send.blocking_send(chunk).is_ok());
    if let Err(error) = env.spawn_thread("snapshot", work) {
        tracing::error!(%error, "failed to start a thread for a snapshot");
    }
    chunks
}

/// Splits the pages of a state into chunks, and stops if `take` returns false.
fn make_chunks<S: StateMachine>(
    state: S,
    applied_end: Slot,
    mut take: impl FnMut(Result<v1::SnapshotChunk, Status>) -> bool,
) {
    if let Err(reason) = state.check_pages() {
        take(Err(Status::failed_precondition(reason)));
        return;
    }
    let header = v1::SnapshotChunk {
        applied_end: applied_end.0,
        state_hash: state.state_hash().to_be_bytes().to_vec().into(),
        pages: Vec::new(),
        last: false,
    };
    let mut chunk = header.clone();
    let mut bytes = 0;
    let mut is_wanted = true;
    state.into_pages(&mut |page| {
        bytes += page.key.len() + page.body.len();
        chunk.pages.push(v1::Page { key: page.key.into(), body: page.body.into() });
        if bytes >= CHUNK_BYTES {
            bytes = 0;
            is_wanted = take(Ok(std::mem::replace(&mut chunk, header.clone())));
        }
        if is_wanted { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    if is_wanted {
        chunk.last = true;
        take(Ok(chunk));
    }
}

/// Fetches the state of one instance of a group from a peer, and restores it.
pub(crate) async fn fetch<S: StateMachine>(
    network: &Network,
    peer: NodeId,
    instance: GroupInstance,
    at_least: Slot,
    fresh: S,
) -> Result<(Slot, S), String> {
    let mut client = outbound::find(network, peer, outbound::IDENTIFY_LAST).await?.client;
    let request = v1::SnapshotRequest {
        hello: Some(network.hello(Some(peer))),
        group: instance.0.0,
        generation: instance.1.0,
        at_least: at_least.0,
    };
    let chunks = client.snapshot(request).await.map_err(|e| e.message().to_string())?.into_inner();
    let (applied_end, hash, pages) = collect(chunks).await?;
    let restored = network.env.run_blocking(move || fresh.restore(&mut pages.into_iter())).await?;
    let restored = restored.map_err(|e| e.to_string())?;
    if restored.state_hash() != hash {
        return Err("the snapshot's hash doesn't match its state".to_string());
    }
    // Nodes of release 0.3.0 send such a state.
    if let Some(trouble) = restored.trouble() {
        return Err(format!("the snapshot's state isn't whole: {trouble}"));
    }
    Ok((applied_end, restored))
}

async fn collect(mut chunks: Streaming<v1::SnapshotChunk>) -> Result<(Slot, u128, VecDeque<Page>), String> {
    let mut pages = VecDeque::new();
    loop {
        let chunk = chunks.message().await.map_err(|e| e.message().to_string())?;
        let chunk = chunk.ok_or("the snapshot was cut short")?;
        pages.extend(chunk.pages.into_iter().map(|p| Page { key: p.key.to_vec(), body: p.body.to_vec() }));
        if chunk.last {
            let hash = <[u8; 16]>::try_from(chunk.state_hash.as_ref()).map_err(|_| "hash of wrong length")?;
            return Ok((Slot(chunk.applied_end), u128::from_be_bytes(hash), pages));
        }
    }
}
