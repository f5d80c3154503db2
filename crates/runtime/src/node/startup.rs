//! The start of a node: opens the data directory, restores the replicas, and finds or creates Genesis.

mod first_start;
#[cfg(any(test, feature = "mutants"))]
mod manual;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use paxos::ids::{Incarnation, NodeId, Slot};
use paxos::io::Input;
use paxos::rsm::state_machine::StateMachine;
use tokio::sync::mpsc;
use tonic::Status;
use tonic::service::Routes;
use wire::v1;
use wire::v1::peer_server::PeerServer;

use crate::checkpoint::{self, CheckpointError};
use crate::env::Listening;
use crate::file_format::SealError;
use crate::fs::{PHYSICAL_SECTOR_BYTES, Space};
use crate::genesis::Genesis;
use crate::hosting::{GroupInit, Peer};
use crate::identity::{Identity, IdentityError};
use crate::log::{self, Committed, FatalError, Hooks, Log, LogError, LogOptions, SegmentNo};
use crate::node::api::{Counters, Handle, Inbox, InboxGuard, Shared, Trace};
use crate::node::capacity::{Capacity, Volume};
use crate::node::checkpointing::Checkpoints;
use crate::node::disputes::SavedDisputes;
use crate::node::divergence::Comparisons;
use crate::node::fetching::Fetches;
use crate::node::links::Links;
use crate::node::peer_knowledge::PeerKnowledge;
use crate::node::timers::pauses::Pauses;
use crate::node::trace::slot_events::SlotEvents;
use crate::node::trace::steps::StepTracer;
use crate::node::verdicts::Verdicts;
use crate::node::{Factory, Node};
use crate::options::NodeOptions;
use crate::peers::addresses::AddressSource;
use crate::peers::inbound::PeerService;
use crate::peers::memory::{Memory, Start};
use crate::peers::outbound::Link;
use crate::peers::snapshot::{SnapshotSource, send_state};
use crate::peers::spool::Spool;
use crate::peers::{LocalNode, Network, granted_us, joined};
use crate::record::{GroupInstance, GroupInstances, LogRecord, NODE, Replayed};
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
pub async fn start<S: StateMachine>(
    options: NodeOptions,
    machine: impl Fn(&GroupInit<'_>) -> S + Send + Sync + 'static,
) -> Result<Handle<S>, StartError> {
    start_with(options, machine, Routes::default()).await
}

/// Like [`start`], with additional services on the peer port.
///
/// # Errors
/// Like [`start`].
pub async fn start_with<S: StateMachine>(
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
async fn open<S: StateMachine>(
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
    let first_frame = log.durable();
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
    let mut node = Node {
        factory,
        identity,
        saved_hold,
        log,
        genesis: None,
        instances: GroupInstances::default(),
        hosted: Vec::new(),
        pending_changes: VecDeque::new(),
        _closes_inbox: InboxGuard(inbox.clone()),
        inbox,
        task_queue: handle.task_queue.clone(),
        tracer: StepTracer::new(env.clone(), options.node, shared.clone()),
        shared,
        links: Links { network: network.clone(), all: links, has_faults: false },
        peer_knowledge: PeerKnowledge::new(network.clone(), joined),
        capacity: Capacity::new(options.clone(), network.clone(), volume),
        network,
        after_sync: VecDeque::new(),
        watched: VecDeque::new(),
        rng: env.rng(),
        checkpoints: Checkpoints::new(replayed.bytes, oldest_segment),
        fetches: Fetches::default(),
        comparisons: Comparisons::new(verdicts, disputes),
        reviewed_at: started,
        events: SlotEvents::default(),
        pauses: Pauses::default(),
        stop_reason: None,
        stopping: None,
        started,
        first_frame,
        options,
    };

    // With Genesis in its log, the node restarts its replicas. A new node must find Genesis first.
    match (replayed.genesis.clone(), node.identity.cluster()) {
        (Some(genesis), _) => {
            node.identity.set_cluster(genesis.cluster)?;
            node.start_replicas(genesis, replayed, true)?;
        }
        // This directory belongs to a cluster, but its log, which contains the node's votes, is missing.
        (None, Some(_)) => return Err(StartError::LogLost(node.options.data_dir.join("log"))),
        (None, None) => node.seek_genesis(),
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
    inbox: Arc<Inbox<impl StateMachine>>,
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
impl<S: StateMachine> SnapshotSource for Handle<S> {
    async fn stream(
        &self,
        to: NodeId,
        instance: GroupInstance,
        at_least: u64,
    ) -> Result<mpsc::Receiver<Result<v1::SnapshotChunk, Status>>, Status> {
        let group = instance.0;
        let take = move |node: &mut Node<S>| match node.snapshot_of(instance, Slot(at_least)) {
            None => Err(format!("no state of {group} at s{at_least} here")),
            Some(state) if node.may_supply(instance, to) => Ok(state),
            Some(_) => Err(format!("no peer has confirmed the state of {group} here yet")),
        };
        let state = self.inbox.ask(take).await.ok_or_else(|| Status::unavailable("the node has stopped"))?;
        let (end, state) = state.map_err(Status::unavailable)?;
        Ok(send_state(&self.shared.network.env, state, end))
    }
}

impl<S: StateMachine> Node<S> {
    /// Starts the replicas once Genesis is known. The options of a founder must match Genesis.
    fn start_replicas(
        &mut self,
        genesis: Genesis,
        replayed: Replayed,
        restarted: bool,
    ) -> Result<(), StartError> {
        debug_assert!(self.genesis.is_none(), "a node starts its replicas once");
        let me = self.options.node;
        let founder = genesis.incarnation_of(me);
        // A founder with another data directory has lost its votes, so it must not vote again (P1, P6).
        if !genesis.admits(me, self.identity.incarnation()) {
            self.stop_reason = Some(format!(
                "{me} is a voter with a different data directory; the cluster doesn't know this one"
            ));
        }
        if founder.is_some() {
            self.check_options(&genesis)?;
        }
        // Combine the checkpoint with the replayed log.
        self.recover_replicas(&genesis, replayed, restarted)?;
        if founder.is_some() {
            self.check_addresses(&genesis, restarted)?;
        }
        self.peer_knowledge.record_recovered_votes(&self.hosted);
        *self.network.genesis.lock() = Some(genesis.clone());
        self.shared.genesis.send_replace(Some(Arc::new(genesis.clone())));
        self.genesis = Some(genesis);
        let lease_us = self.network.memory.lock().lease_us();
        // The first steps may add links to nodes that joined later, and open them.
        let links = self.links.all.len();
        for index in 0..self.hosted.len() {
            // The first step applies the chosen entries that follow the checkpoint.
            self.step(index, Input::Start);
            // The last process may have granted longer leases than this one does, and they must end first (P7).
            if restarted && lease_us > self.options.limits.lease_us {
                let now = self.env().now();
                self.hosted[index].wait_out(lease_us, now, &mut self.rng);
            }
        }
        if restarted {
            self.restore_verdicts();
        }
        self.commit();
        self.checkpoints.loaded_at = self.env().now();
        // Connect to the peers last. The replicas then catch up on what was chosen while the node was down.
        for link in self.links.all.iter().take(links) {
            link.open(&self.network);
        }
        Ok(())
    }

    fn check_options(&self, genesis: &Genesis) -> Result<(), StartError> {
        let contradiction = match &self.options.genesis_check {
            Some(check) => check.contradiction(genesis),
            None => (genesis.groups != self.options.groups || genesis.config != self.options.genesis)
                .then(|| "the cluster was created with other settings, or by another program".to_string()),
        };
        contradiction.map_or(Ok(()), |why| Err(StartError::OtherGenesis(why)))
    }

    /// Checks that each initial voter has an address in the configuration, unless it isn't a member of any group
    /// here any more. After a restart that is only a warning: the voter may have been replaced while this node was
    /// down.
    fn check_addresses(&self, genesis: &Genesis, restarted: bool) -> Result<(), StartError> {
        let is_member =
            |id: NodeId| self.hosted.iter().any(|hosted| hosted.replica.membership().contains(id));
        let is_known = |id: NodeId| self.options.nodes.iter().any(|node| node.id == id);
        let mut voters = genesis.voters.iter().map(|(node, _)| *node);
        match voters.find(|node| is_member(*node) && !is_known(*node)) {
            Some(voter) if restarted => {
                tracing::warn!(%voter, "a voter has no address in the configuration");
                Ok(())
            }
            Some(voter) => {
                Err(StartError::Options(format!("voter {voter} has no address in the configuration")))
            }
            None => Ok(()),
        }
    }

    /// Looks for Genesis in a task of its own.
    fn seek_genesis(&self) {
        let me = (self.options.node, self.identity.incarnation());
        let options = self.options.clone();
        let inbox = self.inbox.clone();
        let network = self.network.clone();
        let mut stopping = self.network.stopping.subscribe();
        self.env().spawn(async move {
            let found = tokio::select! {
                biased;
                found = first_start::seek(&options, &network, me) => found,
                _ = stopping.wait_for(|stop| *stop) => return,
            };
            inbox.run(|node| match found {
                Ok(genesis) => node.on_genesis(genesis),
                Err(reason) => node.stop_voting(reason),
            });
        });
    }

    fn on_genesis(&mut self, genesis: Genesis) {
        if self.genesis.is_some() {
            return;
        }
        self.append(NODE, None, &LogRecord::Genesis(genesis.clone()), false);
        // Genesis must be durable before it is sent to other nodes. The node has nothing else to do in the
        // meantime.
        let Committed::Durable(_) = self.log.commit_and_wait(Vec::new) else {
            return self.stop_voting("Genesis couldn't be written".to_string());
        };
        // With the mark in place, the first batch doesn't make all links begin again.
        let saved = self.identity.set_cluster(genesis.cluster);
        if let Err(reason) = saved.and_then(|()| self.mark(self.options.previous_formats)) {
            return self.stop_voting(format!("the identity couldn't be written: {reason}"));
        }
        tracing::info!(cluster = %format_args!("{:032x}", genesis.cluster), "joined the cluster");
        if let Err(reason) = self.start_replicas(genesis, Replayed::default(), false) {
            self.stop_voting(reason.to_string());
        }
    }
}
