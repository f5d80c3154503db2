//! The start of a node: opens the data directory, restores the replicas, and finds or creates Genesis.

mod first_start;
#[cfg(any(test, feature = "mutants"))]
pub(crate) mod manual;
mod restoring;

use std::path::PathBuf;
use std::sync::Arc;

use paxos::ids::{Incarnation, NodeId, Slot};
use paxos::rsm::concerns::NodeMachine;
use tokio::sync::mpsc;
use tonic::Status;
use tonic::service::Routes;
use wire::v1;
use wire::v1::peer_server::PeerServer;

use crate::checkpoint::{self, CheckpointError};
use crate::env::Listening;
use crate::file_format::SealError;
use crate::fs::{PHYSICAL_SECTOR_BYTES, Space};
use crate::hosting::{GroupInit, Peer};
use crate::identity::{Identity, IdentityError};
use crate::log::{self, FatalError, Hooks, Log, LogError, LogOptions, SegmentNo};
use crate::node::api::{Counters, Handle, Inbox, InboxGuard, Shared, Trace};
use crate::node::capacity::{Capacity, Volume};
use crate::node::checkpointing::Checkpoints;
use crate::node::disputes::SavedDisputes;
use crate::node::divergence::Comparisons;
use crate::node::driver::Driver;
use crate::node::fetching::Fetches;
use crate::node::flow_control::FlowControl;
use crate::node::group_lifecycle::Lifecycle;
use crate::node::intake::Intake;
use crate::node::links::Links;
use crate::node::marking::DataDirectory;
use crate::node::peer_knowledge::PeerKnowledge;
use crate::node::replicas::{Factory, Replicas};
use crate::node::storage::Storage;
use crate::node::timers::pauses::Pauses;
use crate::node::trace::steps::StepTracer;
use crate::node::verdicts::Verdicts;
use crate::node::{Node, checkpointing, divergence};
use crate::options::NodeOptions;
use crate::peers::addresses::AddressSource;
use crate::peers::inbound::PeerService;
use crate::peers::memory::{Memory, Start};
use crate::peers::outbound::Link;
use crate::peers::snapshot::{SnapshotSource, send_state};
use crate::peers::spool::Spool;
use crate::peers::{LocalNode, Network, granted_us, joined};
use crate::record::{GroupInstance, Replayed};
use crate::upgrade::{Hold, Upgrade};

/// Number of lines by which a reader of the trace may fall behind. That is seconds of a sample, in a few MiB.
const TRACE_LINES: usize = 16_384;

/// The reason why a node couldn't start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The options are inconsistent.
    #[error("{0}")]
    Options(String),
    /// The cluster was created with other options.
    #[error("{0}")]
    OtherGenesis(String),
    /// The data directory is in use, belongs to another node, or is damaged.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The file with the hold of the upgrade can't be read.
    #[error("{0}; remove the file, and the node takes the hold of the upgrade from its peers")]
    Hold(SealError),
    /// The file that lists the diverged or the disputed replicas can't be read.
    #[error("{0}; remove the file while all other nodes are up, and the node compares its replicas again")]
    Verdicts(SealError),
    /// The log can't be used, so this node must not vote.
    #[error(transparent)]
    Log(#[from] LogError),
    /// A log record can't be decoded.
    #[error("a record of the log can't be read: {0}")]
    Record(String),
    /// The data directory belongs to a cluster, but its log is missing, and with it the node's votes.
    #[error("{0} is empty, although this node has voted: it must not vote again under this id")]
    LogLost(PathBuf),
    /// The checkpoint can't be loaded.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// The peer port can't be bound.
    #[error("peer port {address}: {reason}")]
    Listen {
        /// The address of the peer port.
        address: String,
        /// The reason why binding failed.
        reason: String,
    },
}

/// Opens the data directory and starts the node as a task of the current tokio runtime. It runs until it is
/// stopped through the handle. If the cluster doesn't exist yet, the node waits for Genesis.
///
/// # Errors
/// [`StartError`] if the directory can't be used, or the peer port can't be bound.
pub async fn start<S: NodeMachine>(
    options: NodeOptions,
    machine: impl Fn(&GroupInit<'_>) -> S + Send + Sync + 'static,
) -> Result<Handle<S>, StartError> {
    start_with(options, machine, Routes::default()).await
}

/// Like [`start`], with additional services on the peer port.
///
/// # Errors
/// Like [`start`].
pub async fn start_with<S: NodeMachine>(
    options: NodeOptions,
    machine: impl Fn(&GroupInit<'_>) -> S + Send + Sync + 'static,
    services: Routes,
) -> Result<Handle<S>, StartError> {
    let env = options.env.clone();
    let (node, handle, port) = open(options, Arc::new(machine), services).await?;
    env.spawn(async move {
        node.live().await;
        drop(port);
    });
    Ok(handle)
}

/// Recovers a node from its data directory, and binds its peer port. The node takes no turn yet.
async fn open<S: NodeMachine>(
    mut options: NodeOptions,
    factory: Factory<S>,
    services: Routes,
) -> Result<(Node<S>, Handle<S>, Listening), StartError> {
    let env = options.env.clone();
    let started = env.now();
    options.validate().map_err(StartError::Options)?;
    // Lock the data directory. A new one gets a random incarnation, by which peers can tell a wiped node (P6).
    let fresh = Incarnation(env.random_u64());
    let identity = Identity::open_on(env.fs(), &options.data_dir, options.node, fresh)?;
    // A snapshot that was being fetched is of no use any more.
    Spool::remove(&*env.fs(), &options.data_dir);
    let space = env.fs().space(&options.data_dir).unwrap_or(Space::UNLIMITED);
    options.bounds = options.bounds.within(space.total_bytes);
    let inbox = Arc::new(Inbox::new());
    let wake: Arc<dyn Fn() + Send + Sync> = {
        let inbox = inbox.clone();
        Arc::new(move || inbox.wake.notify_one())
    };

    // Replay the log. That restores promises, votes and chosen entries, but applies nothing yet.
    let (log, replayed) = open_log(&options, &identity, inbox.clone())?;
    if let Some(platform) = env.platform() {
        env.spawn(log.task(platform.clone()));
    }
    let oldest_segment = SegmentNo((log.newest_segment().0 + 1).saturating_sub(log.segments() as u64));
    let volume = Volume::new(checkpoint::disk_bytes(&*env.fs(), &options.data_dir), oldest_segment);

    // Load the small files: the records of peers, the hold of an upgrade, and the replicas that differ.
    let memory = Memory::open(&*env.fs(), &options.data_dir, granted_us(&options.limits));
    let saved_hold = Hold::load(&*env.fs(), &options.data_dir).map_err(StartError::Hold)?;
    let verdicts = Verdicts::load(&*env.fs(), &options.data_dir).map_err(StartError::Verdicts)?;
    let disputes = SavedDisputes::load(&*env.fs(), &options.data_dir).map_err(StartError::Verdicts)?;
    let hold =
        if options.holds_upgrade { saved_hold.max(Hold::at_start(options.formats)) } else { saved_hold };
    let upgrade = Upgrade { readable: options.formats, in_use: identity.formats(), hold };
    let network =
        Network::new(env.clone(), myself(&options, &identity), options.limits.clone(), memory, upgrade, wake);
    let network = Arc::new(network);
    // Create a link to each peer: to those in the configuration, and to those that joined later.
    let peers = options.nodes.iter().filter(|node| node.id != options.node);
    for peer in peers.clone() {
        network.addresses.learn(peer.id, AddressSource::Configuration, &peer.peer);
    }
    let mut links: Vec<Link> = peers.map(|peer| Link::new(peer.id)).collect();
    let joined = joined::load(&*env.fs(), &options.data_dir);
    for Peer { node, incarnation, address } in joined.iter().filter(|peer| peer.node != options.node) {
        network.later.lock().insert(*node, *incarnation);
        network.addresses.learn(*node, AddressSource::LastRun, address);
        if links.iter().all(|link| link.peer != *node) {
            links.push(Link::new(*node));
        }
    }

    // Create the handle for other threads, and open the peer port.
    let shared = Arc::new(Shared {
        counters: Counters { sync_times: log.sync_times(), ..Counters::default() },
        trace: Trace::new(TRACE_LINES),
        leaders: Default::default(),
        updates: Default::default(),
        identity: (options.node, identity.incarnation()),
        started,
        genesis: Default::default(),
        faults: Default::default(),
        knows_group_reads: Default::default(),
        network: network.clone(),
    });
    let handle = Handle { inbox: inbox.clone(), task_queue: Arc::default(), shared: shared.clone() };
    let service = PeerService { network: network.clone(), snapshots: Arc::new(handle.clone()) };
    let service = PeerServer::new(service)
        .max_decoding_message_size(wire::MESSAGE_BYTES_MAX)
        .max_encoding_message_size(wire::MESSAGE_BYTES_MAX);
    let port = env.listen(&options.listen_peer, services.add_service(service)).await;
    let port = port.map_err(|reason| StartError::Listen { address: options.listen_peer.clone(), reason })?;

    // Create the parts of the node.
    let options = Arc::new(options);
    let directory = DataDirectory::new(options.clone(), network.clone(), identity, saved_hold);
    let driver = Driver {
        storage: Storage::new(options.clone(), shared.clone(), directory, log, replayed.bytes, verdicts),
        hosted: Replicas::new(options.clone(), shared.clone(), factory),
        task_queue: handle.task_queue.clone(),
        tracer: StepTracer::new(env.clone(), options.node, shared.clone()),
        shared,
        links: Links { network: network.clone(), all: links, has_faults: false },
        peer_knowledge: PeerKnowledge::new(network.clone(), joined),
        capacity: Capacity::new(options.clone(), network.clone(), volume),
        network,
        fetches: Fetches::new(inbox.clone()),
        pauses: Pauses::default(),
        rng: env.rng(),
        stop_deadline: None,
        options,
    };
    let mut node = Node {
        driver,
        lifecycle: Lifecycle::default(),
        intake: Intake::new(),
        checkpoints: Checkpoints::new(inbox.clone(), oldest_segment),
        comparisons: Comparisons::new(disputes),
        flow_control: FlowControl::new(started),
        stop_waiters: Vec::new(),
        inbox: InboxGuard(inbox),
    };

    // With Genesis in its log, the node restarts its replicas. A new node must find Genesis first.
    match (replayed.genesis.clone(), node.driver.storage.directory.identity.cluster()) {
        (Some(genesis), _) => {
            node.driver.storage.directory.identity.set_cluster(genesis.cluster)?;
            restoring::start_replicas(&mut node, genesis, replayed, true)?;
        }
        // This directory belongs to a cluster, but its log, which contains the node's votes, is missing.
        (None, Some(_)) => return Err(StartError::LogLost(node.driver.options.data_dir.join("log"))),
        (None, None) => restoring::seek_genesis(&node),
    }
    Ok((node, handle, port))
}

/// The data that this node sends to its peers to identify itself.
fn myself(options: &NodeOptions, identity: &Identity) -> LocalNode {
    let own = options.nodes.iter().find(|node| node.id == options.node);
    LocalNode {
        joins: !options.founders().contains(&options.node),
        previous_formats: options.previous_formats,
        node: options.node,
        incarnation: identity.incarnation(),
        start: Start { boot: identity.boot(), number: options.env.random_u64() },
        address: own.map_or(String::new(), |own| own.peer.clone()),
    }
}

fn open_log(
    options: &NodeOptions,
    identity: &Identity,
    inbox: Arc<Inbox<impl NodeMachine>>,
) -> Result<(Log, Replayed), StartError> {
    let mut replayed = Replayed::default();
    let mut malformed = None;
    let env = options.env.clone();
    let on_fatal = {
        let env = env.clone();
        move |error: FatalError| match env.platform() {
            None => log::abort(error),
            Some(machine) => machine.end(&error.to_string()),
        }
    };
    let hooks = Hooks { waker: Box::new(move || inbox.on_sync()), on_fatal: Box::new(on_fatal) };
    let wanted = LogOptions {
        segment_bytes: options.bounds.segment_bytes.next_multiple_of(PHYSICAL_SECTOR_BYTES as u64),
        spares_max: options.bounds.spares_max(0),
        threads: env.platform().is_none(),
        salt_seed: env.platform().map(|machine| machine.random_seed()),
        ..LogOptions::new(identity.incarnation().0)
    };
    let (log, recovery) =
        Log::open(env.fs(), &options.data_dir.join("log"), wanted, hooks, &mut |_, record| {
            if let Err(error) = replayed.replay((record.group, record.generation), record.bytes) {
                malformed.get_or_insert(error);
            }
        })?;
    if let Some(error) = malformed {
        return Err(StartError::Record(error.to_string()));
    }
    // A torn frame was never reported as durable, so no peer has received its votes (P0).
    if let Some(tail) = recovery.torn_tail {
        tracing::info!(
            segment = tail.segment.0,
            offset = tail.offset,
            frame = tail.frame.0,
            "truncated an incomplete frame at the end of the log"
        );
    }
    Ok((log, replayed))
}

/// The replicas' current states.
#[tonic::async_trait]
impl<S: NodeMachine> SnapshotSource for Handle<S> {
    async fn stream(
        &self,
        to: NodeId,
        instance: GroupInstance,
        at_least: u64,
    ) -> Result<mpsc::Receiver<Result<v1::SnapshotChunk, Status>>, Status> {
        let group = instance.0;
        let take = move |node: &mut Node<S>| match checkpointing::snapshot_of(
            &node.driver,
            instance,
            Slot(at_least),
        ) {
            None => Err(format!("no state of {group} at s{at_least} here")),
            Some(state) if divergence::may_supply(&node.driver, instance, to) => Ok(state),
            Some(_) => Err(format!("no peer has confirmed the state of {group} here yet")),
        };
        let state = self.inbox.ask(take).await.ok_or_else(|| Status::unavailable("the node has stopped"))?;
        let (end, state) = state.map_err(Status::unavailable)?;
        Ok(send_state(&self.shared.network.env, state, end))
    }
}
