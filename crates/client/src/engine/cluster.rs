//! The cluster as this client sees it: a link to each node, and the leader of each group.
//!
//! Each stream of a link has a number, the link's *epoch*. It prevents a closing stream from taking calls
//! that are meant for its successor.
//!
//! The link to an endpoint that the user gave always keeps its address, whichever node answers there. If the
//! routing table has another address for a node, the node also has a link of its own, which follows the
//! table. The client uses whichever of the two works.
//!
//! A link whose address doesn't lead to its node is *relayed*: its stream passes through a node that the client does
//! reach. Only [`crate::stream`] handles such a link differently.
//!
//! [`search`] describes how the client finds a leader, and [`frame`] what a stream sends.
//!
//! # Example: the first call
//!
//! The user gave the endpoint `lb:7001`, a load balancer in front of three nodes.
//!
//! 1. The client has one link, to the endpoint. It connects, and n2 answers with the cluster's id and the routing table.
//! 2. The table lists n1, n2 and n3 at their own addresses, so the client adds three links. It connects them only when
//!    it needs them, or to keep two members connected. For n2 it goes on using the endpoint, because that link works.
//! 3. The table names n1 as the leader of group 1. A put is queued at the link to n1, which now connects.
//! 4. The address of n1 is valid only inside the cluster's network, so the connection fails. The stream goes through
//!    n2 instead, and sends the put.

mod frame;
mod link;
mod search;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::task::{Context, Waker};
use std::time::Duration;

use base::ids::NodeId;
use rand::rngs::SmallRng;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use types::command::ShardId;
use types::ids::Owner;
use types::query::Answer;
use wire::v1::{self, Code};

pub(super) use frame::{encode_call, probed_group};
pub(crate) use link::{LinkId, Path, Silence, Suspicion};

use super::pair::{Pair, decode_id};
use super::router::{GroupIndex, Router};
use super::{Key, Response, Signal};
use crate::backoff;
use crate::error::{Error, ErrorKind};
use crate::routing::Routing;
use crate::survey::{Survey, knows_role};
use frame::Frame;
use link::{Item, Link};
use search::Search;

/// Number of failures after which the client tries a relay for a node that it has reached directly before. Such a
/// node is more likely down than out of reach. The first pauses between connections are short, so the relay comes soon.
const RELAY_AFTER_FAILURES: u32 = 3;
/// Maximum number of relays that are tried side by side. An idle link doesn't notice that its path is silent, so a client that
/// is cut off from a whole group may try the other members first.
const RELAYS_MAX: usize = 4;
/// Number of members to which even an idle client stays connected. They send each new routing table. One isn't
/// enough, since a node that was replaced may not learn of it.
const MEMBERS_CONNECTED: usize = 2;

/// The next step of a stream's sending side.
#[derive(Debug)]
pub(crate) enum NextFrame {
    /// Send this frame.
    Frame(v1::ClientFrame),
    /// There is nothing to send. The stream will be woken.
    Nothing,
    /// Callers are about to submit more calls. Poll again after they have run.
    Soon,
    /// The stream has ended.
    End,
}

/// The decision about the first frame of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The stream may carry the calls of its link.
    Accepted,
    /// The node belongs to another cluster, or another node was expected.
    Rejected,
}

/// The reason why a call can't be sent to a group now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoRoute {
    /// The group has no leader, as far as this client knows.
    Leaderless,
    /// No member can be reached.
    Unreachable,
}

/// The nodes and groups of a cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    /// The cluster's id, once a node has sent it.
    pub(crate) id: Option<u128>,
    /// The routing table, updated by redirects and answers.
    pub(crate) router: Router,
    pub(crate) pair: Pair,
    /// The clusters that have answered at the endpoints.
    pub(crate) survey: Survey,
    links: Vec<Link>,
    /// The link that the client uses for each node.
    by_node: BTreeMap<NodeId, LinkId>,
    /// By the index of the group.
    searches: Vec<Search>,
    /// Calls whose group has a leader again.
    pub(super) resumed: VecDeque<Key>,
    /// Shards have new owners, so calls may have to be sent elsewhere.
    pub(super) owners_changed: bool,
    /// Draws the pauses between connections and between probes.
    random: SmallRng,
    /// Raised when a link was added, or the client should switch to the other cluster of a mirror.
    pub(crate) added: Signal,
    /// Raised when a connecting client should check again: a table arrived, or a link failed.
    pub(crate) changed: Signal,
    /// Raised when a newer routing table is needed.
    pub(crate) outdated: Signal,
    /// The tasks to wake after the engine's lock is released.
    pub(super) wakers: Vec<Waker>,
}

impl Cluster {
    /// A cluster of which only the endpoints are known.
    pub(super) fn new(endpoints: &[String], random: SmallRng, now: Instant) -> Cluster {
        Cluster {
            id: None,
            router: Router::default(),
            pair: Pair::default(),
            survey: Survey::default(),
            links: endpoints.iter().map(|address| Link::new(address, None, now)).collect(),
            by_node: BTreeMap::new(),
            searches: Vec::new(),
            resumed: VecDeque::new(),
            owners_changed: false,
            random,
            added: Signal::default(),
            changed: Signal::default(),
            outdated: Signal::default(),
            wakers: Vec::new(),
        }
    }

    // ------------------------------------------------------------------------------------------------ links

    /// Number of links.
    pub(crate) fn links(&self) -> usize {
        self.links.len()
    }

    /// Address of a link.
    pub(super) fn address(&self, link: LinkId) -> &str {
        &self.links[link.0].address
    }

    /// The node that last answered at a link, or that the routing table places there.
    pub(super) fn node_at(&self, link: LinkId) -> Option<NodeId> {
        self.links[link.0].node
    }

    /// Whether a link is connected.
    pub(crate) fn is_up(&self, link: LinkId) -> bool {
        self.links[link.0].is_up()
    }

    /// Requests connections to all nodes, and returns addresses for calls that any node accepts, the best first.
    ///
    /// They are those of connected nodes, and the endpoints. Any other address may lead nowhere. An endpoint may lead to
    /// another cluster, so a call must name its cluster, or use [`Cluster::check_response`].
    /// A later call also returns the addresses at which the new connections have succeeded.
    pub(crate) fn gather_addresses(&mut self) -> Vec<String> {
        self.want_all();
        let is_alone = !self.links.iter().any(Link::is_direct);
        let is_untried = |link: &Link| link.failures == 0 && !link.is_up();
        let is_listed = |link: &&Link| link.is_direct() || (link.endpoint && (is_alone || is_untried(link)));
        let mut links: Vec<&Link> = self.links.iter().filter(is_listed).collect();
        // With a mirror, an endpoint that hasn't answered yet is as likely to lead to the other cluster.
        links.retain(|link| !link.foreign && (self.pair.id.is_none() || link.node.is_some()));
        links.sort_by_key(|link| (!link.is_usable(), link.failures));
        links.into_iter().map(|link| link.address.clone()).collect()
    }

    /// Whether the node at this address is the known leader of a group.
    pub(crate) fn has_leader_at(&self, address: &str) -> bool {
        let mut links = self.router.groups().iter().filter_map(|group| self.link_to(group.leader?));
        links.any(|link| self.links[link.0].address == address)
    }

    /// For each usable address, the number of the shards' groups that have a member there.
    pub(crate) fn count_members(&self, shards: &[ShardId]) -> BTreeMap<String, usize> {
        let owners: BTreeSet<usize> =
            shards.iter().filter_map(|shard| Some(self.router.owner(*shard)?.0)).collect();
        let mut counts = BTreeMap::new();
        let members = owners.into_iter().flat_map(|group| self.member_links(GroupIndex(group)));
        for link in members.map(|link| &self.links[link.0]).filter(|link| link.is_usable()) {
            *counts.entry(link.address.clone()).or_default() += 1;
        }
        counts
    }

    /// Fails if another cluster has replaced this one. [`Cluster::gather_addresses`] omits its nodes, so calls to those
    /// addresses can't find that out by themselves.
    pub(crate) fn check_not_replaced(&self) -> Result<(), Error> {
        self.replaced_at().map_or(Ok(()), |address| Err(Error::another_cluster(address)))
    }

    /// Fails if the metadata of a response from this address names another cluster, or a node that has none yet.
    pub(crate) fn check_response(&self, address: &str, metadata: &MetadataMap) -> Result<(), Error> {
        // The oldest releases don't send the header.
        let Some((own, named)) = self.id.zip(metadata.get(wire::relay::CLUSTER_KEY)) else { return Ok(()) };
        if *named == format!("{own:032x}") {
            return Ok(());
        }
        // The client's own cluster may answer elsewhere, so this error is temporary.
        Err(Error::not_executed(
            ErrorKind::Unavailable,
            format!("{address} isn't a node of this client's cluster"),
        ))
    }

    /// Addresses at which nodes of this cluster are connected, responsive ones first.
    pub(crate) fn connected(&self) -> Vec<String> {
        let mut links: Vec<&Link> = self.links.iter().filter(|link| link.is_direct()).collect();
        links.sort_by_key(|link| !link.is_usable());
        links.into_iter().map(|link| link.address.clone()).collect()
    }

    /// Chooses nodes that can relay a link, the best first. Returns their addresses, and the link's node.
    pub(crate) fn choose_relays(&mut self, id: LinkId, round: usize) -> Option<(Vec<String>, NodeId)> {
        if !self.links.iter().any(|link| link.is_direct() && link.is_usable()) {
            // An endpoint may be a name or a load balancer that leads to another node by now.
            self.want_endpoints();
        }
        let link = &self.links[id.0];
        let node = link.node.filter(|node| self.link_to(*node) == Some(id))?;
        if link.was_direct() && link.failures < RELAY_AFTER_FAILURES && !link.suspect {
            return None;
        }
        let relays = self.links.iter().filter(|relay| relay.is_direct() && relay.node != Some(node));
        let mut relays: Vec<&Link> = relays.collect();
        // Each failure moves on to other relays.
        let first = (link.failures as usize)
            .wrapping_add(round)
            .wrapping_mul(RELAYS_MAX)
            .checked_rem(relays.len())?;
        relays.rotate_left(first);
        relays.sort_by_key(|relay| !relay.is_usable());
        Some((relays.iter().take(RELAYS_MAX).map(|relay| relay.address.clone()).collect(), node))
    }

    /// Connects to further nodes if too few members are connected.
    pub(crate) fn stay_connected(&mut self) {
        if self.pair.is_passive() {
            self.want_endpoints();
        }
        let members = self.all_member_links();
        let (up, down): (Vec<LinkId>, Vec<LinkId>) = members.into_iter().partition(|link| self.is_up(*link));
        if up.len() >= MEMBERS_CONNECTED {
            return;
        }
        match down.into_iter().min_by_key(|link| self.links[link.0].failures) {
            Some(next) if !up.is_empty() && self.links[next.0].failures == 0 => self.want(next),
            Some(_) => self.want_all(),
            None => {}
        }
    }

    /// Requests connections to the endpoints, and to the members of all groups.
    pub(crate) fn want_all(&mut self) {
        self.want_endpoints();
        for link in self.all_member_links() {
            self.want(link);
        }
    }

    /// Requests connections to the endpoints.
    pub(crate) fn want_endpoints(&mut self) {
        for link in self.links.iter_mut().filter(|link| link.endpoint) {
            link.want(&mut self.wakers);
        }
    }

    fn all_member_links(&self) -> Vec<LinkId> {
        let is_member = |node: &NodeId| self.router.groups().iter().any(|group| group.members.contains(node));
        self.by_node.iter().filter(|(node, _)| is_member(node)).map(|(_, link)| *link).collect()
    }

    /// Requests a connection.
    pub(crate) fn want(&mut self, link: LinkId) {
        self.links[link.0].want(&mut self.wakers);
    }

    /// The signal that is raised when a connection is requested.
    pub(crate) fn wanted_mut(&mut self, link: LinkId) -> &mut Signal {
        &mut self.links[link.0].wanted
    }

    /// Records that a connection is being made.
    pub(crate) fn on_connecting(&mut self, link: LinkId, now: Instant) {
        self.links[link.0].on_connecting(now);
    }

    /// Adopts the new address of a link, if its node has moved. Returns the address for the next direct connection.
    pub(crate) fn adopt_address(&mut self, link: LinkId) -> String {
        let link = &mut self.links[link.0];
        if let Some(address) = link.moved.take() {
            link.address = address;
        }
        link.address.clone()
    }

    /// Decides whether the client may use the node that sent this first frame. Records whether the link's address leads
    /// to another cluster.
    pub(crate) fn screen_hello(&mut self, link: LinkId, hello: &v1::Hello, path: Path) -> Verdict {
        let id = cluster_id(hello);
        // A node that doesn't know its cluster yet may be about to found another one.
        let is_other = self.id.is_some() && id != self.id;
        // While the cluster is being founded, only an endpoint can tell which cluster is meant.
        let is_early =
            self.id.is_none() && id.is_some() && self.links.iter().any(|it| it.endpoint && it.is_up());
        let link = &mut self.links[link.0];
        let is_expected = link.node == Some(NodeId(hello.node));
        let is_right_node = match path {
            Path::Relayed => is_expected,
            Path::Direct => {
                link.foreign = is_other && id.is_some();
                if let Some(id) = id.filter(|_| link.endpoint) {
                    self.survey.record(&link.address, id, hello.clone());
                }
                link.endpoint || (is_expected && !is_early)
            }
        };
        if is_right_node && !is_other { Verdict::Accepted } else { Verdict::Rejected }
    }

    /// Handles the role that a node reports for its cluster.
    pub(super) fn on_role(&mut self, link: LinkId, hello: &v1::Hello) {
        let link = &mut self.links[link.0];
        if self.id.is_none() && !link.endpoint {
            return;
        }
        let has_new_role = self.pair.on_hello(self.id, hello, &link.address);
        link.is_of_pair = match &hello.mirror {
            Some(role) => decode_id(&role.pair) == self.pair.id.or(self.id),
            None => self.pair.id.is_some() && !knows_role(hello),
        };
        if has_new_role {
            // The other cluster may be the primary, or become it in a moment.
            for link in self.links.iter_mut().filter(|link| link.foreign) {
                link.failures = link.failures.min(1);
            }
            self.want_endpoints();
        }
        if self.pair.has_successor() {
            self.added.raise(&mut self.wakers);
        }
    }

    /// Leaves the cluster that answered first, if the survey counts it as silent. No call may have begun.
    pub(crate) fn follow_survey(&mut self) {
        if self.pair.id.is_none()
            && let Some(hello) = self.id.and_then(|id| self.survey.replacement_for(id))
        {
            self.pair.set_successor(hello.clone());
            self.added.raise(&mut self.wakers);
        }
    }

    /// Forgets this cluster, and begins with the routing table of the new primary.
    pub(super) fn switch(&mut self, now: Instant) {
        let Some(hello) = self.pair.take_successor(&self.links[0].address) else { return };
        self.id = cluster_id(&hello);
        self.router = Router::default();
        self.by_node.clear();
        self.searches.clear();
        self.resumed.clear();
        for link in &mut self.links {
            link.reset(now, &mut self.wakers);
        }
        if let Some(table) = hello.routing.and_then(Routing::from_wire) {
            self.learn(&table, now);
        }
        self.want_endpoints();
        self.changed.raise(&mut self.wakers);
    }

    /// Handles the first frame of a node, which was accepted. Returns the number of the stream.
    pub(super) fn on_hello(&mut self, link: LinkId, hello: v1::Hello, path: Path, now: Instant) -> u64 {
        let node = NodeId(hello.node);
        let before = self.node_at(link).filter(|before| *before != node);
        self.id = self.id.or(cluster_id(&hello));
        self.links[link.0].on_hello(node, path, now, &mut self.wakers);
        self.choose_link(node);
        if let Some(table) = hello.routing.and_then(Routing::from_wire) {
            self.learn(&table, now);
        }
        if let Some(before) = before {
            // Another node answers at this endpoint now, so the client needs the new address of the old one.
            let address = self.router.address(before).to_string();
            self.learn_address(before, &address, now);
        }
        if !self.router.is_ready() {
            self.want_refresh();
        }
        self.probe_new(node, link, now);
        self.changed.raise(&mut self.wakers);
        self.links[link.0].epoch
    }

    /// Applies a routing table from any source. Returns whether it was newer.
    pub(super) fn learn(&mut self, table: &Routing, now: Instant) -> bool {
        let had_table = self.router.is_ready();
        let is_newer = self.router.update(table);
        if is_newer {
            self.owners_changed = true;
            self.changed.raise(&mut self.wakers);
            for member in table.groups.iter().flat_map(|group| &group.members) {
                self.learn_address(member.node, &member.address, now);
            }
            if had_table {
                self.stay_connected();
            }
        }
        for group in &table.groups {
            if let Some(index) = self.router.index(group.id)
                && let Some(leader) = group.leader
            {
                self.on_hint(index, leader);
            }
        }
        is_newer
    }

    /// Records the address of a node, unless it is empty.
    fn learn_address(&mut self, node: NodeId, address: &str, now: Instant) {
        let is_at_address =
            |link: &Link| link.node.is_none_or(|known| known == node) && link.address == address;
        let is_own = |link: &Link| link.node == Some(node) && !link.endpoint;
        if address.is_empty() {
            return self.choose_link(node);
        }
        if let Some(link) = self.links.iter_mut().find(|link| is_at_address(link)) {
            link.node = Some(node);
            link.moved = None;
        } else if let Some(link) = self.links.iter_mut().find(|link| is_own(link)) {
            // Failures at the old address say nothing about the new one.
            if link.moved.as_deref() != Some(address) && !link.is_up() {
                link.failures = 0;
            }
            link.moved = Some(address.to_string());
        } else {
            self.links.push(Link::new(address, Some(node), now));
            self.added.raise(&mut self.wakers);
            self.changed.raise(&mut self.wakers);
        }
        self.choose_link(node);
    }

    /// Chooses the link for a node: a working one, or else the one with the fewest failures since it last
    /// worked.
    fn choose_link(&mut self, node: NodeId) {
        let links = (0..).map(LinkId).zip(&self.links).filter(|(_, link)| link.node == Some(node));
        match links.min_by_key(|(_, link)| link.demerits()) {
            Some((link, _)) => self.by_node.insert(node, link),
            None => self.by_node.remove(&node),
        };
    }

    /// Handles a frame of a node.
    pub(super) fn on_frame(&mut self, link: LinkId, now: Instant) {
        let link = &mut self.links[link.0];
        link.quiet_since = now;
        link.suspect = false;
    }

    /// Handles a connection that broke or couldn't be made. `refused` says why the node rejected it, if it
    /// did. Returns the pause before the next attempt.
    pub(super) fn on_down(&mut self, link: LinkId, refused: Option<String>) -> Duration {
        let broken = &mut self.links[link.0];
        let was_up = broken.is_up();
        broken.on_down(refused, &mut self.wakers);
        self.changed.raise(&mut self.wakers);
        let delay = backoff::CONNECT.next(&mut broken.failures, &mut self.random);
        if broken.refused.is_some() {
            // Finds out whether the other nodes still accept this client.
            for other in self.links.iter_mut().filter(|other| other.was_up && !other.is_up()) {
                other.want(&mut self.wakers);
            }
        }
        if was_up { Duration::ZERO } else { delay }
    }

    /// Counts the silence of a node from now on.
    pub(super) fn restart_silence(&mut self, link: LinkId, now: Instant) {
        self.links[link.0].quiet_since = now;
    }

    /// See [`Link::suspect_if_silent`].
    pub(super) fn suspect_if_silent(
        &mut self,
        link: LinkId,
        silence: Duration,
        unanswered_bytes: impl FnOnce() -> usize,
        now: Instant,
    ) -> Silence {
        let link = &mut self.links[link.0];
        let result = link.suspect_if_silent(silence, unanswered_bytes, now);
        if result == Silence::NewlySuspected {
            link.suspected.raise(&mut self.wakers);
        }
        result
    }

    /// The signal that is raised when a link becomes suspect.
    pub(crate) fn suspected_mut(&mut self, link: LinkId) -> &mut Signal {
        &mut self.links[link.0].suspected
    }

    /// See [`Link::suspicion`].
    pub(super) fn suspicion(
        &self,
        link: LinkId,
        silence: Duration,
        unanswered_bytes: impl FnOnce() -> usize,
    ) -> Option<Suspicion> {
        self.links[link.0].suspicion(silence, unanswered_bytes)
    }

    /// Records that the silent stream of a link is about to be replaced.
    pub(crate) fn on_replaced(&mut self, link: LinkId) {
        let replacements = &mut self.links[link.0].replacements;
        *replacements = replacements.saturating_add(1);
    }

    /// Records that a call has succeeded at a link.
    pub(super) fn on_success(&mut self, link: LinkId) {
        self.links[link.0].replacements = 0;
    }

    /// Stops using a link.
    pub(super) fn leave(&mut self, link: LinkId) {
        if let Some(node) = self.links[link.0].node {
            self.router.forget_node(node);
            self.choose_link(node);
        }
    }

    /// Returns the reason if no node accepts this client: all links have failed, and at least one node
    /// rejected its credentials. The end of a stream isn't a failure: all streams end when the user's roles change.
    pub(crate) fn locked_out(&self) -> Option<String> {
        let fails = |link: &Link| !link.is_up() && link.failures > 0 && !link.was_up;
        if !self.links.iter().filter(|link| !link.is_unused()).all(fails) {
            return None;
        }
        self.rejection()
    }

    /// The reason why some node has rejected this client's credentials, or the client its certificate.
    pub(crate) fn rejection(&self) -> Option<String> {
        self.links.iter().filter(|link| link.is_trusted()).find_map(|link| link.refused.clone())
    }

    /// Whether the routing table lists all endpoints that have neither answered nor failed. `None` if there are none.
    pub(crate) fn are_awaited_endpoints_members(&self) -> Option<bool> {
        let is_awaited = |link: &&Link| {
            link.endpoint
                && link.failures == 0
                && !link.is_direct()
                && !self.survey.has_answered(&link.address)
        };
        self.links.iter().filter(is_awaited).map(|link| link.node.is_some()).reduce(|all, one| all && one)
    }

    /// Records why a node turned a connection away for now.
    pub(crate) fn on_turned_away(&mut self, link: LinkId, why: Option<String>) {
        self.links[link.0].busy = why;
    }

    /// The reason why a node turned the client away for now, if one did.
    pub(crate) fn why_turned_away(&self) -> Option<&str> {
        self.links.iter().filter(|link| link.is_trusted()).find_map(|link| link.busy.as_deref())
    }

    /// The error of a call for this node, if the node answered the last connection with a refusal.
    pub(super) fn refusal_by(&self, node: NodeId) -> Option<(ErrorKind, &str)> {
        self.refusal_at(self.link_to(node)?)
    }

    /// The error of a call at this link, if its last connection was answered with a refusal.
    pub(super) fn refusal_at(&self, link: LinkId) -> Option<(ErrorKind, &str)> {
        let link = &self.links[link.0];
        let rejected = link.refused.as_deref().map(|why| (ErrorKind::NotAuthenticated, why));
        rejected.or(link.busy.as_deref().map(|why| (ErrorKind::Unavailable, why)))
    }

    /// An address at which another cluster answers, if no node of this client's cluster does.
    pub(crate) fn replaced_at(&self) -> Option<&str> {
        let foreign = self.links.iter().find(|link| link.foreign && link.is_trusted() && !link.is_of_pair)?;
        (!self.links.iter().any(Link::is_up)).then_some(&foreign.address)
    }

    /// Records that an attempt on a link was answered, or that its call has ended.
    pub(super) fn close_attempt(&mut self, link: LinkId) {
        let open = &mut self.links[link.0].open;
        debug_assert!(*open > 0, "a link counts each of its unanswered attempts");
        *open = open.saturating_sub(1);
    }

    /// Number of unanswered attempts on all links.
    pub(super) fn open_attempts(&self) -> usize {
        self.links.iter().map(|link| link.open).sum()
    }

    /// Adds a call to the outgoing queue of a link.
    pub(super) fn push(&mut self, link: LinkId, key: Key) {
        self.links[link.0].push(Item::Call(key), &mut self.wakers);
    }

    /// Returns the next frame of a stream. `more_to_come` means that callers are about to submit more calls.
    /// `send` returns the group and the message of a call, unless the call isn't queued at this link any more.
    pub(super) fn take(
        &mut self,
        id: LinkId,
        epoch: u64,
        more_to_come: bool,
        now: Instant,
        context: &mut Context<'_>,
        mut send: impl FnMut(Key) -> Option<(GroupIndex, v1::Call)>,
    ) -> NextFrame {
        let link = &mut self.links[id.0];
        if link.epoch != epoch {
            return NextFrame::End;
        }
        if !link.is_up() || link.outbox.is_empty() {
            link.writer = Some(context.waker().clone());
            return NextFrame::Nothing;
        }
        if more_to_come && !link.yielded {
            // Yielding makes the frame fuller. The stream yields only once, so busy callers can't starve it.
            link.yielded = true;
            return NextFrame::Soon;
        }
        link.yielded = false;
        link.blocked_since = None;
        let mut frame = Frame::new(link.outbox.len());
        while frame.has_room()
            && let Some(item) = link.outbox.pop_front()
        {
            let (group, mut call) = match item {
                Item::Probe(group) => {
                    let Some(probe) = frame::encode_probe(&self.router, group) else {
                        // It will get no answer.
                        link.probes.retain(|(of, _)| *of != group);
                        continue;
                    };
                    (group, probe)
                }
                Item::Call(key) => {
                    let Some(routed) = send(key) else { continue };
                    if link.open == 0 {
                        link.quiet_since = now;
                    }
                    link.open += 1;
                    routed
                }
            };
            call.group = self.router.group(group).id.0;
            frame.push(call);
        }
        NextFrame::Frame(frame.into_wire())
    }

    /// Wakes the sending sides of all streams.
    pub(super) fn wake_streams(&mut self) {
        self.wakers.extend(self.links.iter_mut().filter_map(|link| link.writer.take()));
    }

    // ---------------------------------------------------------------------------------------------- routing

    /// Chooses the link to the leader of a group.
    pub(super) fn route_to_leader(&mut self, group: GroupIndex) -> Result<LinkId, NoRoute> {
        self.require_members(group)?;
        let link = self.router.group(group).leader.and_then(|leader| self.link_to(leader));
        link.filter(|link| self.links[link.0].may_queue()).ok_or(NoRoute::Leaderless)
    }

    /// Chooses the link for a stale read that `skipped` members have refused. The first attempt prefers a connected
    /// member. Later ones try the members in turn.
    pub(super) fn route_to_member(&mut self, group: GroupIndex, skipped: usize) -> Result<LinkId, NoRoute> {
        self.require_members(group)?;
        let members = self.router.group(group).stale_read_order().filter_map(|node| self.link_to(node));
        if skipped == 0
            && let Some(link) = members.clone().find(|link| self.links[link.0].is_usable())
        {
            return Ok(link);
        }
        if let Some(link) = members.filter(|link| self.links[link.0].may_queue()).cycle().nth(skipped) {
            return Ok(link);
        }
        for link in self.member_links(group) {
            self.want(link);
        }
        Err(NoRoute::Unreachable)
    }

    /// Sends the next stale reads of a group to another member, because the replica at `link` lacks a shard. That
    /// replica may lag behind a move, for example during a network partition, while the others serve the shard.
    pub(super) fn on_lacking_shard(&mut self, group: GroupIndex, link: LinkId) {
        self.router.set_lacked_shard(group, self.node_at(link));
        for link in self.member_links(group) {
            self.want(link);
        }
    }

    /// Fails if a group is known only from a redirect, and requests the routing table that lists its members.
    fn require_members(&mut self, group: GroupIndex) -> Result<(), NoRoute> {
        if !self.router.is_reachable(group) {
            self.want_refresh();
            return Err(NoRoute::Unreachable);
        }
        Ok(())
    }

    /// The link that is used for a node.
    pub(super) fn link_to(&self, node: NodeId) -> Option<LinkId> {
        self.by_node.get(&node).copied()
    }

    fn member_links(&self, group: GroupIndex) -> Vec<LinkId> {
        self.router.group(group).members.iter().filter_map(|node| self.link_to(*node)).collect()
    }

    /// Number of members of a group that respond, and number of all members.
    pub(super) fn responding(&self, group: GroupIndex) -> (usize, usize) {
        let links = self.member_links(group);
        let usable = links.iter().filter(|link| self.links[link.0].is_usable()).count();
        (usable, self.router.group(group).members.len())
    }

    /// The members of a group that don't respond.
    pub(super) fn missing(&self, group: GroupIndex) -> Vec<NodeId> {
        let responds = |node: &NodeId| self.link_to(*node).is_some_and(|link| self.links[link.0].is_usable());
        self.router.group(group).members.iter().copied().filter(|node| !responds(node)).collect()
    }

    /// The node that the other members of a group name as their leader, if it doesn't respond to this client.
    pub(super) fn unreachable_leader(&self, group: GroupIndex) -> Option<NodeId> {
        let named = self.searches.get(group.0)?.named;
        named.filter(|node| {
            self.link_to(*node).is_none_or(|link| !self.is_up(link) || self.links[link.0].suspect)
        })
    }

    /// Requests a newer routing table.
    pub(crate) fn want_refresh(&mut self) {
        self.outdated.raise(&mut self.wakers);
    }

    /// Applies a redirect. Returns whether it changes the owner of the shard.
    pub(super) fn apply_redirect(&mut self, shard: ShardId, owner: &Owner) -> bool {
        let has_changed = self.router.apply_redirect(shard, owner);
        self.owners_changed |= has_changed;
        has_changed
    }

    /// Forgets a redirect to a group that doesn't serve the shard. The move may have been cancelled, and then no routing
    /// table would correct it.
    pub(super) fn revert_redirect(&mut self, shard: ShardId, asked: GroupIndex) {
        self.owners_changed |= self.router.revert_redirect(shard, asked);
    }

    /// Handles a group that doesn't serve a shard. It may name the owner, and the owner's leader.
    pub(super) fn on_wrong_group(
        &mut self,
        shard: ShardId,
        asked: GroupIndex,
        owner: Option<Owner>,
        leader: Option<(NodeId, String)>,
        now: Instant,
    ) {
        if let Some(owner) = owner {
            self.apply_redirect(shard, &owner);
            let unreachable =
                self.router.index(owner.group.group).filter(|group| !self.router.is_reachable(*group));
            if let Some(group) = unreachable
                && let Some((node, address)) = leader
            {
                self.learn_address(node, &address, now);
                self.on_hint(group, node);
            }
        }
        self.revert_redirect(shard, asked);
        // If one shard has moved, others may have moved too.
        self.want_refresh();
    }

    // ---------------------------------------------------------------------------------------------- leaders

    fn search_mut(&mut self, group: GroupIndex) -> &mut Search {
        if self.searches.len() <= group.0 {
            self.searches.resize_with(group.0 + 1, Search::default);
        }
        &mut self.searches[group.0]
    }

    /// Queues a call until its group has a leader.
    pub(super) fn wait_for_leader(&mut self, key: Key, group: GroupIndex, now: Instant) {
        self.router.forget_leader(group);
        let search = self.search_mut(group);
        search.waiting.push_back(key);
        if !search.is_running() {
            search.round = 0;
            self.probe_all(group, now);
        }
    }

    /// Sends the probes that are due. Searches for which no call waits end. Returns whether any other is
    /// running.
    pub(super) fn search_leaders(&mut self, now: Instant, is_waiting: impl Fn(Key) -> bool) -> bool {
        let mut is_searching = false;
        for group in (0..self.searches.len()).map(GroupIndex) {
            let search = &mut self.searches[group.0];
            if search.is_running() {
                search.end_if_unneeded(&is_waiting);
            }
            let Some(due) = search.next else { continue };
            is_searching = true;
            if due <= now {
                self.router.allow_one_hint(group);
                self.probe_all(group, now);
            }
        }
        is_searching
    }

    /// Sends a round of probes to the members of a group.
    fn probe_all(&mut self, group: GroupIndex, now: Instant) {
        for link in self.member_links(group) {
            self.links[link.0].probe(group, now, &mut self.wakers);
        }
        let search = &mut self.searches[group.0];
        search.schedule_next_round(now, &mut self.random);
        if search.needs_refresh() {
            self.want_refresh();
        }
    }

    /// Probes a node that has just become reachable, for each of its groups that has no leader.
    fn probe_new(&mut self, node: NodeId, link: LinkId, now: Instant) {
        for index in 0..self.searches.len() {
            if self.searches[index].is_running() && self.router.groups()[index].members.contains(&node) {
                self.links[link.0].probe(GroupIndex(index), now, &mut self.wakers);
            }
        }
    }

    /// Handles the answer to a probe.
    pub(super) fn on_probe_answer(
        &mut self,
        group: GroupIndex,
        link: LinkId,
        answer: Response,
        now: Instant,
    ) {
        // The index comes from the node, which may be faulty.
        if group.0 >= self.router.groups().len() {
            return;
        }
        self.links[link.0].probes.retain(|(of, _)| *of != group);
        match answer {
            Response::Found(found) => {
                if let Answer::WrongGroup { shard, owner: Some(owner) } = found {
                    self.apply_redirect(shard, &owner);
                }
                self.confirm_leader(group, link, now);
            }
            // This doesn't tell who leads the group.
            Response::Refused(refused) if refused.code == Code::WrongGroup => self.want_refresh(),
            Response::Refused(refused) if refused.code == Code::Awaiting => {
                self.confirm_leader(group, link, now)
            }
            Response::Refused(refused) => self.on_denial(group, link, refused.leader, now),
            Response::Reply(_) | Response::Elsewhere | Response::Malformed => {}
        }
    }

    /// Handles a node that is shutting down.
    pub(super) fn on_stopping(&mut self, link: LinkId) {
        self.links[link.0].draining = true;
    }

    /// Handles a node that denies that it leads the group, and follows its hint.
    pub(super) fn on_denial(
        &mut self,
        group: GroupIndex,
        link: LinkId,
        hint: Option<(NodeId, String)>,
        now: Instant,
    ) {
        let Some(node) = self.links[link.0].node else { return };
        let may_follow = self.router.deny(group, node);
        self.search_mut(group).named = hint.as_ref().map(|(leader, _)| *leader);
        if let Some((leader, address)) = hint
            && may_follow
            && leader != node
        {
            self.learn_address(leader, &address, now);
            self.on_hint(group, leader);
        }
    }

    /// Handles a hint that `node` leads the group. The client follows it if it knows no other leader and the
    /// node may be reachable.
    fn on_hint(&mut self, group: GroupIndex, node: NodeId) {
        let may_queue = self.link_to(node).is_some_and(|link| self.links[link.0].may_queue());
        if may_queue && self.router.group(group).leader.is_none() {
            self.router.set_leader(group, node);
            self.resume(group);
        }
    }

    /// Handles an answer that only the leader of the group gives.
    pub(super) fn confirm_leader(&mut self, group: GroupIndex, link: LinkId, now: Instant) {
        let Some(node) = self.links[link.0].node else { return };
        let was_leaderless = self.router.confirm(group, node);
        let leads = self.router.group(group).leader == Some(node);
        let search = self.search_mut(group);
        if leads {
            search.answered = Some(now);
            search.named = None;
        }
        if was_leaderless || !search.waiting.is_empty() {
            self.resume(group);
        }
    }

    /// Ends the search for a leader. The engine then dispatches the calls that waited for it.
    fn resume(&mut self, group: GroupIndex) {
        let mut waiting = self.search_mut(group).end();
        self.resumed.append(&mut waiting);
    }

    /// Handles a call that the node at the other end of a link hasn't answered in time. If the node leads the
    /// group but has answered no other call since `sent`, the client looks for another leader.
    pub(super) fn on_timeout(&mut self, group: GroupIndex, link: LinkId, sent: Instant) {
        let is_alive = self.search_mut(group).answered.is_some_and(|answered| answered > sent);
        if !is_alive
            && let Some(node) = self.links[link.0].node
            && self.router.group(group).leader == Some(node)
        {
            self.router.deny(group, node);
        }
    }
}

/// The id of a node's cluster; `None` until the cluster exists.
pub(crate) fn cluster_id(hello: &v1::Hello) -> Option<u128> {
    decode_id(&hello.cluster)
}
