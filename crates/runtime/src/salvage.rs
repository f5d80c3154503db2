//! Reads the data directories of stopped nodes whose groups lost their majority for good, and returns the
//! newest state of each group that these directories contain. Nothing in the directories is changed.
//!
//! The states are those that the groups would have if these nodes were all there are, and elected a leader.
//! They may lack acknowledged writes. So they can be copied to a new cluster, but no node may continue from
//! them: the old majority might come back.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use paxos::ids::{Generation, GroupId, NodeId, Slot};
use paxos::limits::Limits;
use paxos::message::{Entry, Payload};
use paxos::quorum::{Membership, NodeSet};
use paxos::replica::{Config, FIRST_SLOT, Recovered, Replica};
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::concerns::Integrity;
use paxos::rsm::concerns::NodeMachine;
use paxos::rsm::state_machine::StateMachine;
use paxos::salvage::{Remaining, remaining};

use crate::checkpoint::CheckpointError;
use crate::checkpoint::read_only::StoredCheckpoint;
use crate::file_format::SealError;
use crate::fs::FsLock;
use crate::fs::read_only::ReadOnlyFs;
use crate::genesis::Genesis;
use crate::hosting::GroupInit;
use crate::identity::{self, IdentityError};
use crate::log::{self, LogError};
use crate::node::StartError;
use crate::node::disputes::SavedDisputes;
use crate::node::verdicts::Verdicts;
use crate::peers::memory;
use crate::record::{GroupInstance, Replayed, ReplayedGroup};

/// Reasons why directories can't be read.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// The directory contains no data of a node.
    #[error("{} isn't the data directory of a node", .0.display())]
    NoData(PathBuf),
    /// A node is running on the directory.
    #[error("{} is in use", .0.display())]
    InUse(PathBuf),
    /// Two directories belong to the same node.
    #[error("{} and {} both belong to node {}", .0.display(), .1.display(), .2.0)]
    SameNode(PathBuf, PathBuf, NodeId),
    /// Two directories belong to different clusters.
    #[error("{} and {} belong to different clusters", .0.display(), .1.display())]
    OtherCluster(PathBuf, PathBuf),
    /// A directory is damaged, or has a format that this release can't read.
    #[error("{}: {error}", dir.display())]
    Unreadable {
        /// The data directory.
        dir: PathBuf,
        /// A description of the problem.
        error: StartError,
    },
    /// The log of a group has entries that this release can't read.
    #[error("group {}: {reason}", group.0)]
    Entries {
        /// The group.
        group: GroupId,
        /// The report of the state machine.
        reason: String,
    },
}

impl SalvageError {
    /// Whether another release can read the data.
    pub fn is_other_release(&self) -> bool {
        match self {
            SalvageError::Entries { .. } => true,
            SalvageError::Unreadable { error, .. } => matches!(
                error,
                StartError::Log(LogError::Version { .. })
                    | StartError::Identity(IdentityError::File(SealError::Version { .. }))
                    | StartError::Checkpoint(CheckpointError::Current(SealError::Version { .. }))
            ),
            SalvageError::NoData(_)
            | SalvageError::InUse(_)
            | SalvageError::SameNode(..)
            | SalvageError::OtherCluster(..) => false,
        }
    }
}

/// The data directories of the remaining nodes. No node can start on them until this is dropped.
pub struct Survivors {
    genesis: Genesis,
    nodes: Vec<Survivor>,
}

/// One data directory.
struct Survivor {
    dir: PathBuf,
    node: NodeId,
    checkpoint: Option<StoredCheckpoint>,
    replayed: Replayed,
    verdicts: Verdicts,
    disputes: SavedDisputes,
    /// The ends of the slots that other nodes reported to this one as accepted.
    reported_ends: BTreeMap<GroupInstance, Slot>,
    /// `None` if the directory has no file to lock, as a copy may have none.
    _lock: Option<Box<dyn FsLock>>,
}

/// The newest state of a group that the directories contain.
#[derive(Clone, Debug)]
pub struct SalvagedGroup<S> {
    /// The state. `None` if no directory has one, although the group had applied entries.
    pub state: Option<S>,
    /// The nodes with a replica of the group.
    pub nodes: Vec<NodeId>,
    /// The state includes the slots below.
    pub end: Slot,
    /// The end of the slots that any of these nodes knows of.
    pub heard_end: Slot,
    /// The slots below `heard_end` whose entries aren't in the state.
    pub missing: Vec<Range<Slot>>,
    /// Whether these nodes are a majority of the group, so that no acknowledged write is missing.
    pub is_complete: bool,
    /// Whether the state comes from a replica that differed from the majority.
    pub is_outvoted: bool,
    /// Whether one of these nodes differed from another replica, and no majority had decided between them.
    pub is_disputed: bool,
    /// The nodes whose replicas were left out, because they differed from the majority. They may have later entries.
    pub skipped: Vec<NodeId>,
}

impl Survivors {
    /// Opens the data directories. `on_dir` is called before each one is read, which may take long.
    ///
    /// # Errors
    /// [`SalvageError`].
    pub fn open(dirs: &[PathBuf], mut on_dir: impl FnMut(&Path)) -> Result<Survivors, SalvageError> {
        let mut nodes: Vec<(Survivor, identity::Record)> = Vec::new();
        for dir in dirs {
            let (survivor, identity) = Survivor::open(dir)?;
            for (other, known) in &nodes {
                if known.cluster != identity.cluster {
                    return Err(SalvageError::OtherCluster(other.dir.clone(), dir.clone()));
                }
                if known.node == identity.node {
                    return Err(SalvageError::SameNode(other.dir.clone(), dir.clone(), identity.node));
                }
            }
            nodes.push((survivor, identity));
        }
        // Entries that a checkpoint covers aren't needed from any log. The checkpoint of an outvoted replica may go unused.
        let mut ends: BTreeMap<GroupInstance, Slot> = BTreeMap::new();
        let trusted = nodes.iter().filter(|(survivor, _)| survivor.verdicts.is_empty());
        let checkpoints = trusted.filter_map(|(survivor, _)| survivor.checkpoint.as_ref());
        for (instance, end) in checkpoints.flat_map(StoredCheckpoint::ends) {
            let newest = ends.entry(instance).or_default();
            *newest = end.max(*newest);
        }
        for (survivor, identity) in &mut nodes {
            on_dir(&survivor.dir);
            survivor.read_log(identity.incarnation.0, &ends)?;
        }
        let mut nodes: Vec<Survivor> = nodes.into_iter().map(|(survivor, _)| survivor).collect();
        let genesis = nodes.iter().find_map(|node| node.replayed.genesis.clone());
        let Some(genesis) = genesis else {
            return Err(SalvageError::NoData(dirs.first().cloned().unwrap_or_default()));
        };
        for survivor in &mut nodes {
            survivor.replayed.instances.host_founded(&genesis, survivor.node);
        }
        Ok(Survivors { genesis, nodes })
    }

    /// The initial configuration of the cluster.
    pub fn genesis(&self) -> &Genesis {
        &self.genesis
    }

    /// The nodes that the directories belong to.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.nodes.iter().map(|survivor| survivor.node).collect()
    }

    /// The groups of which the nodes have replicas, in ascending order. If a group left the cluster and
    /// joined again, there may be several generations of it.
    pub fn groups(&self) -> Vec<(GroupId, Generation)> {
        let hosted = self.nodes.iter().flat_map(|survivor| &survivor.replayed.instances.hosted);
        let instances: BTreeSet<GroupInstance> =
            hosted.map(|(group, hosted)| (*group, hosted.generation)).collect();
        instances.into_iter().collect()
    }

    /// Computes the newest state of a group. `machine` creates the initial state. The entries of the group
    /// are then freed, so this works only once.
    ///
    /// # Errors
    /// [`SalvageError`] if a checkpoint is damaged, or this release can't read an entry.
    pub fn take_group<S: NodeMachine>(
        &mut self,
        instance: (GroupId, Generation),
        machine: impl FnOnce(&GroupInit<'_>) -> S,
    ) -> Result<SalvagedGroup<S>, SalvageError> {
        let (group, generation) = instance;
        let init =
            GroupInit { group, generation, config: &self.genesis.config, founders: &self.genesis.voters };
        let fresh = BatchedStateMachine::new(machine(&init));
        // An outvoted replica counts only if no other one has a state.
        let has_sound = self.nodes.iter().any(|node| node.has_state(instance) && !node.is_outvoted(instance));
        let outvoted = self.nodes.iter().filter(|node| has_sound && node.is_outvoted(instance));
        let skipped: Vec<NodeId> = outvoted.map(|survivor| survivor.node).collect();
        let sources = self.nodes.iter_mut().filter(|survivor| !skipped.contains(&survivor.node));
        let mut sources: Vec<&mut Survivor> = sources.collect();
        let is_outvoted = sources.iter().any(|node| node.is_outvoted(instance));
        let is_disputed = sources.iter().any(|node| node.is_disputed(instance));
        let (state_end, mut state) = newest_state(&mut sources, instance, fresh)?;
        let membership = state.membership();
        let replicas = sources.into_iter();
        let replicas =
            replicas.filter_map(|node| node.take_replica(instance, state_end, membership.cloned()));
        let replicas: Vec<Replica<Payload>> = replicas.collect();
        let nodes: Vec<NodeId> = replicas.iter().map(Replica::node).collect();
        let newest = replicas.iter().max_by_key(|replica| replica.membership().since);
        let present: NodeSet = nodes.iter().copied().collect();
        let is_majority = newest.is_some_and(|newest| newest.voters().is_quorum(&present));
        let chosen_end = replicas.iter().map(Replica::chosen_end).fold(state_end, Slot::max);
        let has_whole_log = replicas.iter().any(|it| !it.state_lost() && it.chosen_end() > FIRST_SLOT);
        let is_lost = state_end == FIRST_SLOT && !has_whole_log && replicas.iter().any(Replica::state_lost);
        let reported = self.nodes.iter().filter_map(|survivor| survivor.reported_ends.get(&instance));
        let heard_end = replicas.iter().map(held_end).chain(reported.copied()).fold(state_end, Slot::max);

        let Remaining { entries, holes, lacks_chosen } = remaining(&replicas, state_end);
        drop(replicas);
        let end = entries.last().map_or(state_end, |(slot, _)| slot.next());
        // A change may have been chosen although none of these nodes knows that.
        let stays_majority = entries.iter().all(|(slot, entry)| match entry {
            Entry::Membership(change) => *slot < chosen_end || change.members.voters.is_quorum(&present),
            Entry::Noop | Entry::Batch(_) => true,
        });
        apply(&mut state, entries);
        if let Some(reason) = state.trouble() {
            return Err(SalvageError::Entries { group, reason });
        }
        let filled = holes.into_iter().filter(|hole| hole.end <= end);
        let missing = filled.chain((end < heard_end).then_some(end..heard_end)).collect();
        let state = (!is_lost).then(|| state.machine().clone());
        let is_complete = is_majority && stays_majority && !lacks_chosen && !is_outvoted && !is_disputed;
        Ok(SalvagedGroup {
            state,
            nodes,
            end,
            heard_end,
            missing,
            is_complete,
            is_outvoted,
            is_disputed,
            skipped,
        })
    }
}

impl Survivor {
    fn open(dir: &Path) -> Result<(Survivor, identity::Record), SalvageError> {
        let lock = match identity::lock(&ReadOnlyFs, dir) {
            Ok(lock) => Some(lock),
            Err(IdentityError::Locked(_)) => return Err(SalvageError::InUse(dir.to_owned())),
            Err(IdentityError::Directory { error, .. }) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(unreadable(dir)(error.into())),
        };
        let found = if dir.is_dir() { identity::read(&ReadOnlyFs, dir) } else { Ok(None) };
        let found = found.map_err(|error| unreadable(dir)(error.into()))?;
        let Some(identity) = found.filter(|identity| identity.cluster.is_some()) else {
            return Err(SalvageError::NoData(dir.to_owned()));
        };
        let checkpoint = StoredCheckpoint::open(dir).map_err(|error| unreadable(dir)(error.into()))?;
        let survivor = Survivor {
            dir: dir.to_owned(),
            node: identity.node,
            checkpoint,
            replayed: Replayed::default(),
            verdicts: Verdicts::load(&ReadOnlyFs, dir)
                .map_err(StartError::Verdicts)
                .map_err(unreadable(dir))?,
            disputes: SavedDisputes::load(&ReadOnlyFs, dir)
                .map_err(StartError::Verdicts)
                .map_err(unreadable(dir))?,
            reported_ends: memory::reported_ends(&ReadOnlyFs, dir),
            _lock: lock,
        };
        Ok((survivor, identity))
    }

    /// Whether the node has a replica of the group with a checkpoint, or with a log from the first slot on.
    fn has_state(&self, instance: GroupInstance) -> bool {
        let is_saved = self.checkpoint.iter().flat_map(StoredCheckpoint::ends).any(|(of, _)| of == instance);
        let has_whole_log =
            self.replayed.groups.get(&instance).is_some_and(|it| {
                it.trimmed_end <= FIRST_SLOT && it.durable.chosen.contains_key(&FIRST_SLOT)
            });
        self.replayed.instances.is_hosted(instance) && (is_saved || has_whole_log)
    }

    fn is_outvoted(&self, instance: GroupInstance) -> bool {
        self.verdicts.of(instance.0, &self.replayed.instances).is_some()
    }

    fn is_disputed(&self, instance: GroupInstance) -> bool {
        self.disputes.of(instance.0, &self.replayed.instances).next().is_some()
    }

    /// Reads the log, except for the entries below these ends.
    fn read_log(&mut self, owner: u64, ends: &BTreeMap<GroupInstance, Slot>) -> Result<(), SalvageError> {
        let dir = self.dir.join("log");
        let replayed = &mut self.replayed;
        let mut malformed = None;
        let read = log::read(&ReadOnlyFs, &dir, owner, &mut |_, record| {
            let instance = (record.group, record.generation);
            let end = ends.get(&instance).copied().unwrap_or_default();
            if record.slot.is_none_or(|slot| slot >= end)
                && let Err(error) = replayed.replay(instance, record.bytes)
            {
                malformed.get_or_insert(error);
            }
        });
        let error = match (read, malformed) {
            (Err(error), _) => error.into(),
            (Ok(_), Some(error)) => StartError::Record(error.to_string()),
            (Ok(_), None) if self.replayed.genesis.is_none() => StartError::LogLost(dir),
            (Ok(_), None) => return Ok(()),
        };
        Err(unreadable(&self.dir)(error))
    }

    /// The node's replica of a group, above the newest state of the group.
    fn take_replica(
        &mut self,
        instance: GroupInstance,
        state_end: Slot,
        membership: Option<Arc<Membership>>,
    ) -> Option<Replica<Payload>> {
        let hosted = self.replayed.instances.hosted.get(&instance.0)?;
        if hosted.generation != instance.1 {
            return None;
        }
        let membership = hosted.newest(membership);
        let config = Arc::new(Config { me: self.node, voters: hosted.voters(), limits: Limits::default() });
        let ReplayedGroup { durable, trimmed_end } =
            self.replayed.groups.remove(&instance).unwrap_or_default();
        let trimmed_end = trimmed_end.max(FIRST_SLOT);
        let recovered = Recovered { durable, state_end, trimmed_end, restarted: true, membership };
        Some(Replica::recover(config, recovered))
    }
}

fn unreadable(dir: &Path) -> impl FnOnce(StartError) -> SalvageError {
    let dir = dir.to_owned();
    move |error| SalvageError::Unreadable { dir, error }
}

/// The end of the slots that a replica knows of.
fn held_end(replica: &Replica<Payload>) -> Slot {
    let last = replica.log().from(Slot::default()).last().map(|(slot, _)| slot.next());
    replica.chosen_end().max(last.unwrap_or_default())
}

/// Loads the newest checkpoint of a group. Without one, this is the initial state.
fn newest_state<S: NodeMachine>(
    nodes: &mut [&mut Survivor],
    instance: GroupInstance,
    fresh: BatchedStateMachine<S>,
) -> Result<(Slot, BatchedStateMachine<S>), SalvageError> {
    let checkpoints =
        nodes.iter_mut().filter_map(|node| Some((node.dir.as_path(), node.checkpoint.as_mut()?)));
    let with_ends = checkpoints.filter_map(|(dir, checkpoint)| {
        let (_, end) = checkpoint.ends().find(|(found, _)| *found == instance)?;
        Some((end, dir, checkpoint))
    });
    let Some((end, dir, checkpoint)) = with_ends.max_by_key(|(end, ..)| *end) else {
        return Ok((FIRST_SLOT, fresh));
    };
    let state = checkpoint.load(instance, fresh).map_err(|error| unreadable(dir)(error.into()))?;
    Ok((end, state))
}

/// Applies entries. Nobody waits for replies, and messages to other groups aren't sent.
fn apply<S: NodeMachine>(state: &mut BatchedStateMachine<S>, entries: Vec<(Slot, Entry<Payload>)>) {
    let mut replies = Vec::new();
    for (slot, entry) in entries {
        if let Entry::Batch(Payload(batch)) = entry {
            state.apply(slot, &batch, &mut replies);
            replies.clear();
            drop(state.machine_mut().due());
            drop(state.machine_mut().discarded());
        }
    }
}
