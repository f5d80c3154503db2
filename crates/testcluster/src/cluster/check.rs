//! Checks a cluster at rest: the results of its clients (P7, P9), the states of its replicas (P5), leftover
//! locks, and the owners of its shards (P8).

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use ::history::{Figures, Verdict, Window};
use client::Access;
use shardmaster::ids::SHARDMASTER;
use tokio::time::Instant;
use wire::v1::groups_client::GroupsClient;
use wire::v1::peer_client::PeerClient;
use wire::v1::{CopyLoad, IdentifyRequest, LoadRequest, LoadResponse};

use super::wait::POLL;
use super::{TestCluster, history, watchdog};
use crate::error::{Error, Replay, TimedOut, notify};
use crate::mode::Mode;
use crate::view::View;

/// How long a node may take to list its copies of shards.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A program may have taken only the endpoints of the options, or have replaced their `access`.
const UNUSED_OPTIONS: &str =
    "no client has connected with one result of `client_options()` and the dialer in its `access`";

/// Statistics of a check that found no violation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Statistics of the check of the history.
    pub history: Figures,
    /// Number of replicas whose states were compared.
    pub replicas: usize,
    /// Number of shards whose owners were checked.
    pub shards: usize,
}

/// A violation, or the reason why the check is inconclusive.
///
/// `Debug` prints the message, because that is what a test shows that returns this error.
#[derive(thiserror::Error)]
pub enum CheckError {
    /// No order of the operations explains the results.
    #[error(
        "P7: the history isn't linearizable; the smallest part of it that can't be ordered:\n{window}\n\
         A writer that isn't recorded can cause this. Connect every client through the cluster, for example with \
         `client_options()`.\n{replay}"
    )]
    NotLinearizable {
        /// The operations that can't be ordered.
        window: Box<Window>,
        /// The command that repeats the test.
        replay: Replay,
    },
    /// No order was found, but not all orders were tried.
    #[error("no order of {} operations found in {} steps: fewer of them, or more keys, can be checked; {replay}",
        figures.operations, figures.steps)]
    Undecided {
        /// Statistics of the search.
        figures: Figures,
        /// The command that repeats the test.
        replay: Replay,
    },
    /// Two replicas applied the same entries and have different states.
    #[error("P5: replicas of group {group} differ: {what}\n{replay}")]
    Diverged {
        /// The group.
        group: u32,
        /// The nodes and their states.
        what: String,
        /// The command that repeats the test.
        replay: Replay,
    },
    /// A shard has no owner, or several.
    #[error("P8: {what}\n{replay}")]
    Owners {
        /// The shard, and the groups that serve it.
        what: String,
        /// The command that repeats the test.
        replay: Replay,
    },
    /// There are faults in force. Nodes that are down or cut off can't be compared.
    #[error("heal the faults first: {}", faults.join("; "))]
    Faulty {
        /// Descriptions of the faults.
        faults: Vec<String>,
    },
    /// The cluster didn't come to rest (P10), because of a lock, a move or a lagging replica; or a node
    /// couldn't be reached.
    #[error(transparent)]
    NotAtRest(#[from] Error),
    /// A node didn't list its shards.
    #[error("node {node} doesn't tell which shards it serves: {why}; {replay}")]
    Silent {
        /// The node.
        node: u32,
        /// The reason.
        why: String,
        /// The command that repeats the test.
        replay: Replay,
    },
}

impl fmt::Debug for CheckError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Checks a cluster, see [`TestCluster::check`].
#[derive(Clone, Copy)]
#[must_use = "nothing is checked before one of its methods is called"]
pub struct Check<'a> {
    cluster: &'a TestCluster,
    timeout: Duration,
}

impl<'a> Check<'a> {
    pub(crate) fn new(cluster: &'a TestCluster, timeout: Duration) -> Check<'a> {
        Check { cluster, timeout }
    }

    /// Maximum time until the cluster is at rest. The default is [`crate::Builder::timeout`].
    pub fn timeout(mut self, timeout: Duration) -> Check<'a> {
        self.timeout = timeout;
        self
    }

    /// Runs all checks. There must be no fault of a node in force.
    ///
    /// # Errors
    /// The first [`CheckError`].
    pub async fn all(self) -> Result<Report, CheckError> {
        let faults = self.cluster.node_faults();
        if !faults.is_empty() {
            return Err(CheckError::Faulty { faults });
        }
        let history = self.history().await?;
        let replicas = self.replicas().await?;
        let shards = self.owners().await?;
        Ok(Report { history, replicas, shards })
    }

    /// Checks that the history of all clients from this cluster is linearizable, and strictly serializable for
    /// transactions. It has their writes, locks, reads and scans, but no stale reads, paged scans, watches or caches.
    ///
    /// Prints the number of operations. Warns if there are none, or if those of ordinary clients had to be left out.
    ///
    /// # Errors
    /// [`CheckError::NotLinearizable`] with the smallest window, [`CheckError::Undecided`].
    pub async fn history(self) -> Result<Figures, CheckError> {
        let mut histories = self.cluster.recorder().histories();
        if self.cluster.links.has_unused_options() {
            histories.gap.get_or_insert(UNUSED_OPTIONS);
        }
        if self.cluster.links.has_missed_fault() {
            notify(&format!("warning: a fault has hit no client, because {UNUSED_OPTIONS}"));
        }
        let replay = self.replay();
        let (verdict, left_out) = match self.cluster.mode() {
            // Simulated time stands still during the check.
            Mode::Sim => watchdog::exempt(|| history::decide(histories)),
            // The check may take seconds, so it mustn't block the test's runtime.
            Mode::Live | Mode::Process => {
                let verdict = tokio::task::spawn_blocking(move || history::decide(histories)).await;
                verdict.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
            }
        };
        match verdict {
            Verdict::Ordered(figures) => {
                println!("the history of {} operations is linearizable", figures.operations);
                if let Some(reason) = left_out {
                    notify(&format!("warning: the check left out the calls of ordinary clients: {reason}"));
                } else if figures.operations == 0 {
                    notify(
                        "warning: the check saw no operation; it sees only clients from `client()` or `client_options()`",
                    );
                }
                Ok(figures)
            }
            Verdict::Violation(window) => {
                self.cluster.recorder.note_violation(&window);
                Err(CheckError::NotLinearizable { window: Box::new(window), replay })
            }
            Verdict::Undecided(figures) => Err(CheckError::Undecided { figures, replay }),
        }
    }

    /// Waits until no transaction is in progress, and checks that the replicas of each group have the same
    /// state. Returns the number of replicas.
    ///
    /// # Errors
    /// [`CheckError::Diverged`]; [`CheckError::NotAtRest`] with what is still in progress.
    pub async fn replicas(self) -> Result<usize, CheckError> {
        let rest = self.cluster.wait().timeout(self.timeout).quiescent().await;
        let view = match rest {
            Ok(view) => view,
            // Replicas that differ may never come to rest.
            Err(Error::TimedOut(timed_out)) => {
                self.agree(&timed_out.view)?;
                return Err(Error::TimedOut(timed_out).into());
            }
            Err(error) => return Err(error.into()),
        };
        self.agree(&view)?;
        Ok(view.groups().values().map(Vec::len).sum())
    }

    fn agree(self, view: &View) -> Result<(), CheckError> {
        match view.diverged() {
            Some((group, what)) => Err(CheckError::Diverged { group, what, replay: self.replay() }),
            None => Ok(()),
        }
    }

    /// Waits until all moves are done, and checks that each shard is served by exactly the group that the
    /// shardmaster wants. Returns the number of shards.
    ///
    /// # Errors
    /// [`CheckError::Owners`] if the owners are still wrong at the timeout; [`CheckError::NotAtRest`] if moves
    /// or elections don't end.
    pub async fn owners(self) -> Result<usize, CheckError> {
        let began = Instant::now();
        // The nodes answer at different times, and a new leader may not have applied the last move yet. So only
        // a mismatch that lasts is a violation.
        loop {
            self.cluster.wait().timeout(self.timeout.saturating_sub(began.elapsed())).settled().await?;
            let newest = self.cluster.client().await?.shardmaster().query(0).await;
            let desired = newest.map_err(Error::Client)?.desired;
            let loads = self.loads().await?;
            let after = began.elapsed();
            let replay = self.replay();
            let error = if let Some(missing) = without_one_leader(&loads) {
                let what = "stable leaders".to_string();
                let view = self.cluster.view().await;
                Error::TimedOut(Box::new(TimedOut { what, after, missing, view, replay })).into()
            } else if let Some(what) = misowned(&desired, &by_shard(loads)) {
                CheckError::Owners { what, replay }
            } else {
                return Ok(desired.len());
            };
            if after >= self.timeout {
                return Err(error);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn loads(self) -> Result<Loads, CheckError> {
        let mut loads = Loads::new();
        for config in &self.cluster.configs {
            let silent = |why| CheckError::Silent { node: config.node, why, replay: self.replay() };
            let load = load_of(&config.listen.peer, &self.cluster.access).await.map_err(silent)?;
            loads.insert(config.node, load);
        }
        Ok(loads)
    }

    fn replay(self) -> Replay {
        self.cluster.replay().clone()
    }
}

/// The answer of each node. It lists the copies of shards only for the groups that the node leads.
type Loads = BTreeMap<u32, LoadResponse>;

async fn load_of(address: &str, access: &Access) -> Result<LoadResponse, String> {
    let asked = async {
        let channel = access.channel(address, CALL_TIMEOUT).await.map_err(|error| error.to_string())?;
        let message = |status: tonic::Status| status.message().to_string();
        let hello = PeerClient::new(channel.clone()).identify(IdentifyRequest {}).await.map_err(message)?;
        let request = LoadRequest { cluster: hello.into_inner().cluster, ..LoadRequest::default() };
        let response = GroupsClient::new(channel).load(request).await;
        response.map(tonic::Response::into_inner).map_err(message)
    };
    tokio::time::timeout(CALL_TIMEOUT, asked).await.unwrap_or_else(|_| Err("no answer".to_string()))
}

/// Describes the first group whose copies are missing or listed twice, because its leader has changed.
fn without_one_leader(loads: &Loads) -> Option<String> {
    let mut leaders: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for (node, load) in loads {
        for replica in load.groups.iter().filter(|replica| replica.group != SHARDMASTER.0) {
            leaders.entry(replica.group).or_default().extend((replica.leader == *node).then_some(*node));
        }
    }
    let (group, nodes) = leaders.into_iter().find(|(_, nodes)| nodes.len() != 1)?;
    Some(format!("the nodes that claim to lead group {group} are {nodes:?}"))
}

fn by_shard(loads: Loads) -> BTreeMap<u32, Vec<CopyLoad>> {
    let mut copies: BTreeMap<u32, Vec<CopyLoad>> = BTreeMap::new();
    for copy in loads.into_values().flat_map(|load| load.copies) {
        copies.entry(copy.shard).or_default().push(copy);
    }
    copies
}

/// Returns the first shard that isn't served by exactly its desired group.
fn misowned(desired: &[u32], copies: &BTreeMap<u32, Vec<CopyLoad>>) -> Option<String> {
    for (shard, group) in (0..).zip(desired) {
        let copies = copies.get(&shard).map_or(&[][..], Vec::as_slice);
        let serves = |copy: &&CopyLoad| copy.phase == "serving" || copy.phase == "moving";
        let owners: Vec<u32> = copies.iter().filter(serves).map(|copy| copy.group).collect();
        if owners != [*group] {
            let list: Vec<String> =
                copies.iter().map(|it| format!("g{} {} at epoch {}", it.group, it.phase, it.epoch)).collect();
            let list = if list.is_empty() { "no copy".to_string() } else { list.join(", ") };
            return Some(format!("shard {shard} is to be served by g{group}, and there is {list}"));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use wire::v1::GroupHealth;

    use super::*;

    fn copy(shard: u32, group: u32, epoch: u64, phase: &str) -> CopyLoad {
        CopyLoad { shard, group, epoch, phase: phase.to_string(), ..CopyLoad::default() }
    }

    fn misowned_of(copies: Vec<CopyLoad>) -> Option<String> {
        misowned(&[1, 2], &by_shard([(1, LoadResponse { copies, ..LoadResponse::default() })].into()))
    }

    #[test]
    fn the_answers_count_only_if_each_group_has_one_leader() {
        // The leader of group 1 according to nodes 1 and 2. The shardmaster has none, and needs none.
        let problem = |leaders: [u32; 2]| {
            let replica = |group, leader| GroupHealth { group, leader, ..GroupHealth::default() };
            let load = |leader| LoadResponse {
                groups: vec![replica(0, 0), replica(1, leader)],
                ..LoadResponse::default()
            };
            without_one_leader(&(1..).zip(leaders.map(load)).collect())
        };
        assert_eq!((problem([1, 1]), problem([0, 2])), (None, None));
        assert_eq!(problem([2, 1]).unwrap(), "the nodes that claim to lead group 1 are []");
        assert_eq!(problem([1, 2]).unwrap(), "the nodes that claim to lead group 1 are [1, 2]");
    }

    #[test]
    fn p8_each_shard_has_one_owner_and_the_right_one() {
        let first = copy(0, 1, 1, "serving");
        let second = copy(1, 2, 3, "serving");
        assert_eq!(misowned_of(vec![first.clone(), second.clone()]), None);
        let frozen = copy(0, 2, 4, "frozen");
        assert_eq!(misowned_of(vec![first.clone(), frozen, second.clone()]), None, "it serves nobody");
        let twice = misowned_of(vec![first.clone(), copy(0, 2, 4, "serving"), second.clone()]).unwrap();
        assert!(twice.contains("g1 serving at epoch 1, g2 serving at epoch 4"), "{twice}");
        assert!(
            misowned_of(vec![second.clone()])
                .unwrap()
                .contains("shard 0 is to be served by g1, and there is no copy")
        );
        assert!(misowned_of(vec![first, copy(1, 1, 1, "serving")]).unwrap().contains("shard 1"));
    }
}
