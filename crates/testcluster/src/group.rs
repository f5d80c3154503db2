//! Replicates your own state machine, on threads with real files and sockets, or simulated.
//!
//! The nodes are the same as in the store, with the same log, disk format and leases. Only the state machine
//! differs.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use client::probe::SIMULATED_NETWORK;
use history::prng::Prng;
use paxos::ids::{GroupId, NodeId};
use paxos::limits::Limits;
use paxos::rsm::concerns::Plain;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::{RequestId, StateMachine};
use runtime::api::{
    Call, CallResult, Divergence, Handle, NodeStatus, ReadConsistency, Refused, ReplicaStatus, Sink,
    WriteFlags,
};
use runtime::env::Env;
use runtime::node::{self, StartError};
use runtime::options::{Bounds, NodeAddress, NodeOptions};
use simulated::{Machine, WorldOptions};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::cluster::{check_replicas, mode, small_disks, temporary, world};
use crate::error::{Error, Replay, seed};
use crate::host::addresses::free_ports;
use crate::host::files;
use crate::host::thread::Thread;
use crate::host::{Dir, HostKind, PORT_PAUSE, PORT_TRIES};
use crate::mode::Mode;

/// The only group.
const GROUP: GroupId = GroupId(1);
/// Interval between two attempts.
const PAUSE: Duration = Duration::from_millis(10);
/// How long a node may take to answer. After that, the next one is asked.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The error of a replicated state machine.
///
/// `Debug` prints the message, because that is what a test shows that returns this error.
#[derive(thiserror::Error)]
pub enum GroupError {
    /// No replica answered in time. A proposed request may have been applied, or may be applied later.
    #[error("no answer within {after:?}; last: {last}; the replicas:\n{replicas}\n{replay}")]
    TimedOut {
        /// Total duration of all attempts.
        after: Duration,
        /// The result of the last attempt.
        last: String,
        /// The state of the replicas.
        replicas: String,
        /// The command that repeats the test.
        replay: Replay,
    },
    /// Replicas that applied the same entries have different states, so the state machine isn't
    /// deterministic.
    #[error("P5: at s{end}, the states differ: {hashes:?}\n{replay}")]
    Diverged {
        /// End of the applied entries.
        end: u64,
        /// Nodes with the hashes of their states.
        hashes: Vec<(u32, u128)>,
        /// The command that repeats the test.
        replay: Replay,
    },
    /// An error of a node.
    #[error(transparent)]
    Cluster(#[from] Error),
}

impl fmt::Debug for GroupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Replicas of a state machine `S`, which run with the defaults of all [concerns](paxos::rsm::concerns). Dropping this ends
/// all nodes and removes their files.
///
/// ```no_run
/// # mod synod { pub use testcluster as testing; pub use testcluster::client::*; }
/// # use paxos::ids::{ClientId, Sequence};
/// # use paxos::rsm::state_machine::{RequestId, StateMachine};
/// # async fn example<S: StateMachine<Query = ()> + Default>() -> Result<(), testcluster::GroupError> {
/// # let encode = |_: RequestId, text: &'static str| bytes::Bytes::from(text);
/// use synod::testing::TestGroup; // or testcluster::TestGroup
/// let mut group = TestGroup::start(3, S::default).await?;
/// let id = RequestId { client: ClientId(1), sequence: Sequence(1) };
/// let reply = group.propose(id, encode(id, "one")).await?; // your encoding, with the id
/// let leader = group.leader().await?;
/// group.crash(leader)?;
/// let answer = group.read(()).await?; // from the next leader
/// group.restart(leader)?;
/// group.agree().await?;
/// # Ok(())
/// # }
/// ```
pub struct TestGroup<S: StateMachine> {
    // The nodes must be dropped before their files.
    members: Vec<Member<S>>,
    machine: Arc<dyn Fn() -> S + Send + Sync>,
    nodes: Vec<NodeAddress>,
    place: HostKind,
    dir: Dir,
    timeout: Duration,
    replay: Replay,
}

/// A running node.
type Member<S> = Option<(Home, Handle<Plain<S>>)>;

/// The host of a node.
enum Home {
    Thread(Thread),
    Machine(Machine),
}

impl Home {
    fn crash(self) {
        match self {
            Home::Thread(thread) => drop(thread),
            Home::Machine(machine) => machine.crash(),
        }
    }
}

impl<S: StateMachine> Drop for TestGroup<S> {
    fn drop(&mut self) {
        let homes = self.members.iter_mut().filter_map(Option::take);
        homes.for_each(|(home, _)| home.crash());
    }
}

impl<S: StateMachine> TestGroup<S> {
    /// Starts this number of replicas, in the mode that `SYNOD_MODE` selects, or else live. `machine` creates
    /// the initial state, which must be the same for all replicas.
    ///
    /// # Errors
    /// The same as for [`TestGroup::start_in`].
    pub async fn start(
        replicas: u32,
        machine: impl Fn() -> S + Send + Sync + 'static,
    ) -> Result<TestGroup<S>, GroupError> {
        TestGroup::start_in(mode(None)?, replicas, machine).await
    }

    /// The same in mode Live or Sim.
    ///
    /// # Errors
    /// [`Error::Node`] if a node doesn't start; [`GroupError::TimedOut`] if none becomes leader;
    /// [`Error::Unsupported`] in mode Process; [`Error::Invalid`] unless there are 1 to 15 replicas.
    pub async fn start_in(
        mode: Mode,
        replicas: u32,
        machine: impl Fn() -> S + Send + Sync + 'static,
    ) -> Result<TestGroup<S>, GroupError> {
        check_replicas(replicas)?;
        let count = replicas as usize;
        let replay = Replay::here(seed(None)?);
        let (place, dir, ports) = match mode {
            Mode::Live => {
                files::make_room(replicas)?;
                let ports = free_ports(count).map_err(|error| Error::io("ports on loopback", error))?;
                (HostKind::Threads, Dir::Real(temporary()?), ports)
            }
            Mode::Sim => {
                let place = HostKind::World(world(WorldOptions::new(replay.seed)).await?);
                let ports = (1..=count).map(|id| format!("{SIMULATED_NETWORK}{id}:7002")).collect();
                (place, Dir::simulated(), ports)
            }
            Mode::Process => {
                let what = "a state machine of your own";
                let why = "kvserver has its own";
                return Err(Error::Unsupported { mode, what, why }.into());
            }
        };
        let nodes = (1..).zip(ports).map(|(id, peer)| NodeAddress { id: NodeId(id), peer }).collect();
        let members = std::iter::repeat_with(|| None).take(count).collect();
        let machine = Arc::new(machine);
        let timeout = Duration::from_secs(30);
        replay.print();
        let mut group = TestGroup { members, machine, nodes, place, dir, timeout, replay };
        for node in group.nodes() {
            group.restart(node)?;
        }
        group.leader().await?;
        Ok(group)
    }

    /// Sets the timeout of each call, over all attempts. The default is 30 s.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Returns a random number generator that depends only on `SYNOD_SEED` and this name. Without
    /// `SYNOD_SEED` the seed is random.
    pub fn rng(&self, name: &str) -> Prng {
        self.replay.rng(name)
    }

    /// The ids of all nodes.
    pub fn nodes(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.id.0).collect()
    }

    /// Puts a request into the log and waits for the reply that your state machine returns for `id`. The
    /// request is retried until there is one, so it may be applied several times. Your state machine must
    /// recognise it by its id, which must be part of `request`.
    ///
    /// # Errors
    /// [`GroupError::TimedOut`].
    pub async fn propose(&self, id: RequestId, request: Bytes) -> Result<S::Reply, GroupError> {
        let call = || Call::Write { id, request: request.clone(), sent_at: 0, flags: WriteFlags::default() };
        self.ask(call, |result| match result {
            CallResult::Reply(reply) => Ok(reply),
            CallResult::Found(_) => Err("a write was answered as a read".to_string()),
            CallResult::Refused(refused) => Err(describe(refused)),
        })
        .await
    }

    /// A linearizable read.
    ///
    /// # Errors
    /// [`GroupError::TimedOut`].
    pub async fn read(&self, query: S::Query) -> Result<S::Answer, GroupError>
    where
        S::Query: Clone,
    {
        let call = || Call::Read { query: query.clone(), consistency: ReadConsistency::Quorum };
        self.ask(call, |result| match result {
            CallResult::Found(answer) => Ok(answer),
            CallResult::Reply(_) => Err("a read was answered as a write".to_string()),
            CallResult::Refused(refused) => Err(describe(refused)),
        })
        .await
    }

    /// Waits for a leader and returns its node.
    ///
    /// # Errors
    /// [`GroupError::TimedOut`].
    pub async fn leader(&self) -> Result<u32, GroupError> {
        let began = Instant::now();
        loop {
            let replicas = self.replicas().await;
            let leads = replicas.iter().filter(|(_, replica)| replica.leads);
            // If there are two, the one with the lower ballot was replaced.
            if let Some((node, _)) = leads.max_by_key(|(_, replica)| replica.promised) {
                return Ok(*node);
            }
            self.pause(began, "nobody leads").await?;
        }
    }

    /// Ends a node at once. Its leadership isn't handed over.
    ///
    /// # Errors
    /// [`Error::NoSuchNode`].
    pub fn crash(&mut self, node: u32) -> Result<(), GroupError> {
        if let Some((home, handle)) = self.member(node)?.take() {
            drop(handle);
            home.crash();
        }
        Ok(())
    }

    /// Starts a crashed node again with its data.
    ///
    /// # Errors
    /// [`Error::NoSuchNode`]; [`Error::Node`] if it doesn't start.
    pub fn restart(&mut self, node: u32) -> Result<(), GroupError> {
        if self.member(node)?.is_none() {
            let started = self.run(node).map_err(|why| Error::Node(why, self.replay.clone()))?;
            *self.member(node)? = Some(started);
        }
        Ok(())
    }

    /// Waits until all running replicas have applied the same entries, and compares their states.
    ///
    /// # Errors
    /// [`GroupError::Diverged`]; [`GroupError::TimedOut`].
    pub async fn agree(&self) -> Result<(), GroupError> {
        let began = Instant::now();
        loop {
            let replicas = self.replicas().await;
            self.compare(&replicas)?;
            let mut ends = replicas.iter().map(|(_, replica)| (replica.chosen_end, replica.applied_end));
            let first = ends.next();
            let is_at_rest = first.is_some_and(|(chosen, applied)| chosen == applied);
            let have_all_answered = replicas.len() == self.running().count();
            if have_all_answered && is_at_rest && ends.all(|other| Some(other) == first) {
                return Ok(());
            }
            self.pause(began, "not all replicas have applied the same").await?;
        }
    }

    fn compare(&self, replicas: &[(u32, ReplicaStatus)]) -> Result<(), GroupError> {
        for (node, replica) in replicas {
            // Such a replica has stopped, so it may never reach the slot of the others.
            if let Some(Divergence::Outvoted { applied_end, hash, others }) = &replica.divergence {
                let hashes = others.iter().map(|(id, hash)| (id.0, *hash)).chain([(*node, *hash)]).collect();
                return Err(GroupError::Diverged { end: applied_end.0, hashes, replay: self.replay.clone() });
            }
            let same_end = replicas.iter().filter(|(_, other)| other.applied_end == replica.applied_end);
            let hashes: Vec<(u32, u128)> = same_end.map(|(node, it)| (*node, it.state_hash)).collect();
            if hashes.iter().any(|(_, hash)| *hash != replica.state_hash) {
                let end = replica.applied_end.0;
                let replay = self.replay.clone();
                return Err(GroupError::Diverged { end, hashes, replay });
            }
        }
        Ok(())
    }

    fn member(&mut self, node: u32) -> Result<&mut Member<S>, GroupError> {
        let nodes = self.nodes();
        let index = nodes.iter().position(|id| *id == node);
        let member = index.and_then(|index| self.members.get_mut(index));
        member.ok_or(GroupError::Cluster(Error::NoSuchNode { node, nodes }))
    }

    fn run(&self, node: u32) -> Result<(Home, Handle<Plain<S>>), String> {
        let own = self.nodes.iter().find(|it| it.id.0 == node).ok_or("no such node")?;
        let mut options = NodeOptions {
            node: own.id,
            data_dir: self.dir.path().join(format!("n{node}")),
            listen_peer: own.peer.clone(),
            nodes: self.nodes.clone(),
            founders: Vec::new(),
            groups: vec![GROUP],
            genesis: Vec::new(),
            genesis_check: None,
            limits: Limits::default(),
            bounds: Bounds::default(),
            formats: Formats::NEWEST,
            previous_formats: Formats::PREVIOUS,
            holds_upgrade: false,
            env: Env::default(),
        };
        let machine = self.machine.clone();
        if let HostKind::World(world) = &self.place {
            let home = world.machine(node);
            options.env = home.boot();
            options.bounds = small_disks(options.bounds);
            // The start of a simulated node never waits.
            let started = now_or_never(node::start(options, move |_| Plain(machine())));
            let started = started.unwrap_or_else(|| unreachable!("the start of a simulated node waits"));
            let handle = started.map_err(|error| {
                home.end();
                error.to_string()
            })?;
            return Ok((Home::Machine(home), handle));
        }
        let data_dir = options.data_dir.clone();
        let (sender, started) = std::sync::mpsc::channel();
        let thread = Thread::start(format!("node {node}"), &data_dir, async move || {
            let handle = start_node(&options, &machine).await.map_err(|error| error.to_string());
            let _waits = sender.send(handle.clone());
            handle.map(|handle| async move || handle.stop().await)
        })?;
        // The sender is gone if the thread panicked.
        let handle = started.recv().unwrap_or_else(|_| Err("the node panicked at its start".to_string()))?;
        Ok((Home::Thread(thread), handle))
    }

    fn running(&self) -> impl Iterator<Item = (u32, &Handle<Plain<S>>)> {
        let members = self.nodes.iter().zip(&self.members);
        members.filter_map(|(node, member)| Some((node.id.0, &member.as_ref()?.1)))
    }

    /// The state of the running replicas that answer in time.
    async fn replicas(&self) -> Vec<(u32, ReplicaStatus)> {
        let mut statuses = Vec::new();
        for (node, handle) in self.running() {
            let status: Option<Option<NodeStatus>> =
                tokio::time::timeout(CALL_TIMEOUT, handle.status()).await.ok();
            let replicas = status.flatten().into_iter().flat_map(|status| status.replicas);
            statuses.extend(replicas.map(|replica| (node, replica)));
        }
        statuses
    }

    /// Asks the nodes one after another, beginning with the leader, until one answers.
    async fn ask<T>(
        &self,
        call: impl Fn() -> Call<Plain<S>>,
        mut answer: impl FnMut(CallResult<Plain<S>>) -> Result<T, String>,
    ) -> Result<T, GroupError> {
        let began = Instant::now();
        loop {
            let mut last = "no node runs".to_string();
            let leader = self.running().find_map(|(_, handle)| handle.leaders().first()?.1);
            let (first, rest): (Vec<_>, Vec<_>) =
                self.running().partition(|(node, _)| leader == Some(NodeId(*node)));
            for (node, handle) in first.into_iter().chain(rest) {
                match tokio::time::timeout(CALL_TIMEOUT, once(handle, call())).await {
                    Ok(Some(result)) => match answer(result) {
                        Ok(answer) => return Ok(answer),
                        Err(why) => last = format!("node {node}: {why}"),
                    },
                    Ok(None) | Err(_) => last = format!("node {node} doesn't answer"),
                }
            }
            self.pause(began, &last).await?;
        }
    }

    /// Waits before the next attempt. Fails if the time is up.
    async fn pause(&self, began: Instant, last: &str) -> Result<(), GroupError> {
        let after = began.elapsed();
        if after < self.timeout {
            tokio::time::sleep(PAUSE).await;
            return Ok(());
        }
        let statuses = self.replicas().await;
        let line = |(node, it): &(u32, ReplicaStatus)| {
            let ReplicaStatus { role, leader, promised, chosen_end, applied_end, .. } = it;
            format!(
                "node {node}: {role}, hears {leader:?}, promised {promised}, chosen {chosen_end} applied {applied_end}"
            )
        };
        let replicas = statuses.iter().map(line).collect::<Vec<_>>().join("\n");
        let last = last.to_string();
        let replay = self.replay.clone();
        Err(GroupError::TimedOut { after, last, replicas, replay })
    }
}

/// Returns the result of a future that is ready at once.
fn now_or_never<T>(future: impl Future<Output = T>) -> Option<T> {
    match std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(ready) => Some(ready),
        Poll::Pending => None,
    }
}

async fn start_node<S: StateMachine>(
    options: &NodeOptions,
    machine: &Arc<dyn Fn() -> S + Send + Sync>,
) -> Result<Handle<Plain<S>>, StartError> {
    let mut tries = 0;
    loop {
        let machine = machine.clone();
        match runtime::node::start(options.clone(), move |_| Plain(machine())).await {
            Err(StartError::Listen { .. } | StartError::Identity(_)) if tries < PORT_TRIES => tries += 1,
            ended => return ended,
        }
        tokio::time::sleep(PORT_PAUSE).await;
    }
}

fn describe(refused: Refused) -> String {
    let outcome = if refused.outcome_unknown { "outcome unknown" } else { "not executed" };
    format!("{:?}, {outcome}", refused.reason)
}

/// Receives one answer.
struct Answers<S: StateMachine>(mpsc::UnboundedSender<CallResult<Plain<S>>>);

impl<S: StateMachine> Sink<Plain<S>> for Answers<S> {
    fn answer(&self, _: u64, result: CallResult<Plain<S>>, _: u64) {
        let _nobody_waits_any_more = self.0.send(result);
    }
}

async fn once<S: StateMachine>(
    handle: &Handle<Plain<S>>,
    call: Call<Plain<S>>,
) -> Option<CallResult<Plain<S>>> {
    let (send, mut answers) = mpsc::unbounded_channel();
    let sink: Arc<dyn Sink<Plain<S>>> = Arc::new(Answers(send));
    handle.call(GROUP, call, 1, &sink);
    drop(sink);
    answers.recv().await
}
