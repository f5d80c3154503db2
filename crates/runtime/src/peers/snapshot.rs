//! Sends snapshots to other nodes and fetches them. A snapshot contains the pages of a clone of the state. It
//! has its own stream.

use std::io;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use paxos::ids::{NodeId, Slot};
use paxos::rsm::concerns::{Integrity, Snapshots};
use paxos::rsm::state_machine::Page;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;
use wire::v1::{self, CatchUpPhase};

use crate::env::Env;
use crate::peers::spool::Spool;
use crate::peers::{Network, dialing};
use crate::record::GroupInstance;
use crate::upgrade::Upgrade;

/// A chunk is sent once its pages reach this size, in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// Number of chunks that are prepared before the network accepts them.
const CHUNKS_AHEAD: usize = 4;
/// Maximum time that a sender waits for the receiver to take a chunk. Its clone of the state costs memory.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(120);

/// Provides snapshots to the peer port.
#[tonic::async_trait]
pub(crate) trait SnapshotSource: Send + Sync {
    /// Streams the state of this instance of a group in chunks. The state must include all slots below
    /// `at_least`.
    async fn stream(
        &self,
        to: NodeId,
        instance: GroupInstance,
        at_least: u64,
    ) -> Result<mpsc::Receiver<Result<v1::SnapshotChunk, Status>>, Status>;
}

/// Streams a clone of a state. A background thread creates the chunks.
pub(crate) fn send_state<S: Snapshots>(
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
    let (send, mut made) = mpsc::channel(CHUNKS_AHEAD);
    let (forward, chunks) = mpsc::channel(1);
    env.spawn(async move {
        while let Some(chunk) = made.recv().await {
            if forward.send_timeout(chunk, CHUNK_TIMEOUT).await.is_err() {
                return;
            }
        }
    });
    // If the receiver is gone, no more chunks are needed.
    let work = move || make_chunks(state, applied_end, |chunk| send.blocking_send(chunk).is_ok());
    if let Err(error) = env.spawn_thread("snapshot", work) {
        tracing::error!(%error, "failed to start a thread for a snapshot");
    }
    chunks
}

/// Splits the pages of a state into chunks, and stops if `take` returns false.
fn make_chunks<S: Snapshots>(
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
        state_bytes: state.state_bytes(),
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

/// The phase of a download, and its bytes.
pub(crate) type Progress = Mutex<v1::CatchUp>;

/// The reason why a replica didn't get its snapshot.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("{0}")]
    Transfer(String),
    #[error("{0}")]
    Invalid(String),
    #[error("the snapshot's file: {0}")]
    Disk(#[from] io::Error),
    #[error("the replica doesn't need the snapshot any more")]
    Outdated,
}

/// The transfer of a snapshot from a peer.
pub(crate) struct Download {
    network: Arc<Network>,
    peer: NodeId,
    request: v1::SnapshotRequest,
    cancelled: oneshot::Receiver<()>,
    pub(crate) progress: Arc<Progress>,
}

/// The end and the hash of a state, according to its sender.
#[derive(Clone, Copy)]
struct Summary {
    end: Slot,
    hash: u128,
}

impl Download {
    pub(crate) fn new(
        network: Arc<Network>,
        peer: NodeId,
        instance: GroupInstance,
        at_least: Slot,
        cancelled: oneshot::Receiver<()>,
    ) -> Download {
        let request = v1::SnapshotRequest {
            hello: Some(network.hello(Some(peer))),
            group: instance.0.0,
            generation: instance.1.0,
            at_least: at_least.0,
        };
        let progress = v1::CatchUp { phase: CatchUpPhase::Receiving.into(), ..v1::CatchUp::default() };
        Download { network, peer, request, cancelled, progress: Arc::new(Mutex::new(progress)) }
    }

    /// Builds the state while its pages arrive.
    pub(crate) async fn restore<S: Integrity>(self, fresh: S) -> Result<(Slot, S), FetchError> {
        let env = self.network.env.clone();
        let (summary, state) = self.consume(|chunks| restore(fresh, chunks)).await?;
        env.run_blocking(move || check(summary, state)).await.map_err(FetchError::Transfer)?
    }

    /// Writes the pages to a file in `dir`, frees the result of `unload`, and then builds the state.
    pub(crate) async fn restore_from_disk<S: Integrity, F: Future<Output: Send + 'static>>(
        self,
        fresh: S,
        dir: PathBuf,
        room_bytes: u64,
        unload: impl FnOnce(Slot) -> F,
    ) -> Result<(Slot, S), FetchError> {
        let env = self.network.env.clone();
        let progress = self.progress.clone();
        let fs = env.fs();
        let written = self.consume(move |chunks| {
            let mut spool = Spool::create(fs, dir, room_bytes)?;
            for pages in chunks {
                spool.push(&pages)?;
            }
            Ok(spool)
        });
        let (summary, spool) = written.await?;
        let total_bytes = progress.lock().done_bytes;
        *progress.lock() =
            v1::CatchUp { phase: CatchUpPhase::Loading.into(), total_bytes, ..v1::CatchUp::default() };
        let old = unload(summary.end).await;
        if let Some(platform) = env.platform() {
            // Simulated work takes no time, so nothing would happen to the unloaded replica.
            platform.sync_pause().await;
        }
        let loaded = env.run_blocking(move || {
            drop(old);
            let mut read = Ok(());
            let chunks = spool.chunks().map_while(|chunk| chunk.map_err(|error| read = Err(error)).ok());
            let state = restore(fresh, &mut chunks.inspect(|pages| count(&progress, pages)));
            read?;
            check(summary, state?)
        });
        loaded.await.map_err(FetchError::Transfer)?
    }

    /// Passes the chunks to `work` on another thread. They end early if the transfer fails.
    async fn consume<T: Send + 'static>(
        self,
        work: impl FnOnce(&mut dyn Iterator<Item = Vec<Page>>) -> Result<T, FetchError> + Send + 'static,
    ) -> Result<(Summary, T), FetchError> {
        let env = self.network.env.clone();
        let (send, mut chunks) = mpsc::channel(CHUNKS_AHEAD);
        let working = async {
            let first = chunks.recv().await.ok_or(FetchError::Outdated)?;
            let mut early = vec![first];
            // With a simulated platform, nothing may block.
            let may_block = env.platform().is_none();
            while !may_block && let Some(chunk) = chunks.recv().await {
                early.push(chunk);
            }
            let rest = std::iter::from_fn(move || if may_block { chunks.blocking_recv() } else { None });
            let done = env.run_blocking(move || work(&mut early.into_iter().chain(rest))).await;
            done.map_err(FetchError::Transfer)?
        };
        let Download { network, peer, request, cancelled, progress } = self;
        let receiving = async {
            tokio::select! {
                biased;
                _ = cancelled => Err(FetchError::Outdated),
                received = receive(&network, peer, request, &progress, send) => received.map_err(FetchError::Transfer),
            }
        };
        match tokio::join!(receiving, working) {
            (Ok(summary), done) => Ok((summary, done?)),
            (Err(error), done) => {
                // A file must be gone before the next download creates it again.
                let _stopped = env.run_blocking(|| drop(done)).await;
                Err(error)
            }
        }
    }
}

/// Requests a snapshot, and forwards its chunks until the last one, or until nobody takes them.
async fn receive(
    network: &Network,
    peer: NodeId,
    request: v1::SnapshotRequest,
    progress: &Progress,
    send: mpsc::Sender<Vec<Page>>,
) -> Result<Summary, String> {
    let mut client = dialing::peer_client(dialing::connect(network, peer).await?.channel);
    let mut request = tonic::Request::new(request);
    network.upgrade().write_to(request.metadata_mut());
    let response = client.snapshot(request).await.map_err(|e| e.message().to_string())?;
    if let Some(upgrade) = Upgrade::read_from(response.metadata()) {
        network.learn_upgrade(&upgrade);
    }
    let mut chunks = response.into_inner();
    loop {
        let chunk = chunks.message().await.map_err(|e| e.message().to_string())?;
        let chunk = chunk.ok_or("the snapshot was cut short")?;
        let pages: Vec<Page> = chunk
            .pages
            .into_iter()
            .map(|page| Page { key: page.key.to_vec(), body: page.body.to_vec() })
            .collect();
        if chunk.state_bytes > 0 {
            progress.lock().total_bytes = chunk.state_bytes;
        }
        count(progress, &pages);
        if send.send(pages).await.is_err() || chunk.last {
            let hash = <[u8; 16]>::try_from(chunk.state_hash.as_ref()).map_err(|_| "hash of wrong length")?;
            return Ok(Summary { end: Slot(chunk.applied_end), hash: u128::from_be_bytes(hash) });
        }
    }
}

fn count(progress: &Progress, pages: &[Page]) {
    progress.lock().done_bytes += pages.iter().map(|page| page.body.len() as u64).sum::<u64>();
}

fn restore<S: Integrity>(fresh: S, chunks: &mut dyn Iterator<Item = Vec<Page>>) -> Result<S, FetchError> {
    fresh.restore(&mut chunks.flatten()).map_err(|error| FetchError::Invalid(error.to_string()))
}

fn check<S: Integrity>(summary: Summary, state: S) -> Result<(Slot, S), FetchError> {
    if state.state_hash() != summary.hash {
        return Err(FetchError::Invalid("the snapshot's hash doesn't match its state".to_string()));
    }
    // An old checkpoint may hold a state that has skipped unreadable entries.
    if let Some(trouble) = state.trouble() {
        return Err(FetchError::Invalid(format!("the snapshot's state isn't whole: {trouble}")));
    }
    Ok((summary.end, state))
}
