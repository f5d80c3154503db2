//! Finds or creates Genesis at the first start of a node.
//!
//! The founder with the lowest id asks all other founders for their identity. Once *all* have answered and no node knows
//! a Genesis, it writes one with the incarnations of all founders. The others ask until they get it. A wiped node
//! therefore never votes again under its old id. A node that joins later adopts an existing Genesis that doesn't name it,
//! and votes in the groups that are assigned to it.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use parking_lot::Mutex;
use paxos::ids::{Incarnation, NodeId};
use wire::hedge;

use crate::genesis::Genesis;
use crate::options::{NodeAddress, NodeOptions};
use crate::peers::dialing::Dialer;
use crate::peers::waiting::WaitLog;
use crate::peers::{JOINS_KEY, Network};

/// Interval between attempts to find Genesis. It is short, because a demo or a test waits for it.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The search of one node for Genesis.
struct Search<'a> {
    options: &'a NodeOptions,
    network: &'a Network,
    me: (NodeId, Incarnation),
    /// The result of the last attempt at each node.
    answers: Mutex<BTreeMap<NodeId, Answer>>,
}

/// The answer of another node.
enum Answer {
    /// The node has a cluster. This is its encoded Genesis.
    Member(Vec<u8>),
    /// The node has no cluster yet, and can be a founder.
    Founder(Incarnation),
    /// The node has no cluster yet, and is configured to join one.
    Joiner,
    /// The node didn't answer, for this reason.
    Missing(String),
}

/// Returns Genesis, or the reason why this node must not vote.
pub(super) async fn seek(
    options: &NodeOptions,
    network: &Network,
    me: (NodeId, Incarnation),
) -> Result<Genesis, String> {
    let search = Search { options, network, me, answers: Mutex::default() };
    if let Some(genesis) = search.create() {
        return Ok(genesis);
    }
    // The nodes are asked side by side, so that a silent one doesn't delay the others.
    let mut asking = Vec::new();
    for node in options.nodes.iter().filter(|node| node.id != me.0) {
        asking.push(search.keep_asking(node));
    }
    match hedge::first_ok(asking, Duration::ZERO).await {
        Ok(found) => found,
        Err(_) => {
            tracing::warn!("waiting for a cluster, but [[nodes]] names no other node");
            std::future::pending().await
        }
    }
}

impl Search<'_> {
    async fn keep_asking(&self, node: &NodeAddress) -> Result<Result<Genesis, String>, Infallible> {
        let mut dialer = Dialer::new(node.id, &node.peer);
        let log = WaitLog::new(node.id);
        let is_creator = self.creator() == Some(node.id);
        let mut has_warned = false;
        loop {
            let answer = self.ask(node.id, &mut dialer).await.unwrap_or_else(Answer::Missing);
            match &answer {
                Answer::Member(genesis) => return Ok(adopt(genesis, self.me)),
                Answer::Missing(reason) => log.on_failure(&format!("{}: {reason}", node.peer)),
                Answer::Founder(_) if is_creator => {
                    log.on_delay("it creates the cluster when it has reached all founders");
                }
                Answer::Joiner if is_creator && !std::mem::replace(&mut has_warned, true) => tracing::warn!(
                    node = %node.id,
                    "the node with the lowest id must create a new cluster, but it has joins = true"
                ),
                Answer::Founder(_) | Answer::Joiner => log.on_success(),
            }
            self.answers.lock().insert(node.id, answer);
            if let Some(genesis) = self.create() {
                return Ok(Ok(genesis));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn ask(&self, node: NodeId, dialer: &mut Dialer<'_>) -> Result<Answer, String> {
        let (_, response) = dialer.identify(&self.options.env).await?;
        let (metadata, hello, _) = response.into_parts();
        // The address may now belong to a node of another cluster.
        if hello.node != node.0 {
            return Err(format!("{} answers there", NodeId(hello.node)));
        }
        self.network.check_age(&hello, &metadata)?;
        Ok(if !hello.genesis.is_empty() {
            Answer::Member(hello.genesis.to_vec())
        } else if metadata.contains_key(JOINS_KEY) {
            Answer::Joiner
        } else {
            Answer::Founder(Incarnation(hello.incarnation))
        })
    }

    fn creator(&self) -> Option<NodeId> {
        self.options.founders().iter().min().copied()
    }

    /// Creates Genesis if that is this node's task, all nodes were asked, and all founders have answered.
    fn create(&self) -> Option<Genesis> {
        if self.creator() != Some(self.me.0) {
            return None;
        }
        let founders = self.options.founders();
        let answers = self.answers.lock();
        let mut voters = vec![self.me];
        // The configuration of this node doesn't say which of the others join.
        let mut joiners = Vec::new();
        for node in self.options.nodes.iter().map(|node| node.id).filter(|node| *node != self.me.0) {
            match answers.get(&node)? {
                Answer::Founder(incarnation) if founders.contains(&node) => voters.push((node, *incarnation)),
                Answer::Joiner if founders.contains(&node) => joiners.push(node),
                Answer::Founder(_) | Answer::Joiner | Answer::Missing(_) => {}
                Answer::Member(_) => return None,
            }
        }
        if voters.len() + joiners.len() != founders.len() {
            return None;
        }
        for node in joiners {
            tracing::warn!(%node, "the node has joins = true, so the first groups have no replicas on it");
        }
        Some(Genesis::new(voters, self.options.groups.clone(), self.options.genesis.clone()))
    }
}

/// Accepts a Genesis from another node only if it names this data directory, or doesn't name this node at
/// all. In the latter case the node joined later.
fn adopt(bytes: &[u8], me: (NodeId, Incarnation)) -> Result<Genesis, String> {
    let genesis = Genesis::decode(bytes)?;
    if genesis.admits(me.0, me.1) {
        Ok(genesis)
    } else {
        Err(format!(
            "{} voted with another data directory; check data_dir and its mount. A wiped node can only rejoin under a new node id",
            me.0
        ))
    }
}
