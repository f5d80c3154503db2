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
//! While a group has no leader, its calls wait in a queue, so that thousands of them cost nothing during an
//! election. The client sends *probes* to the members: small linearizable reads, which only an active leader
//! can answer. Every member is probed at once and then every few milliseconds, including the old leader,
//! which may only have been slow.

mod link;

use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use kvstore::command::ShardId;
use kvstore::query::{Answer, Query};
use paxos::codec;
use paxos::ids::NodeId;
use paxos::rsm::formats::Formats;
use rand::rngs::SmallRng;
use shardmaster::ids::Owner;
use tokio::time::Instant;
use wire::v1::{self, Code};

use super::pair::{Pair, number};
use super::router::{GroupIndex, Router};
use super::{Key, Response, Signal};
use crate::backoff;
use crate::error::{Error, ErrorKind};
use crate::options::Consistency;
use crate::routing::Routing;
use link::Link;

/// Size limit of a frame of calls, in bytes. The call that reaches it is still included, so a frame has at
/// least one call.
const FRAME_BYTES: usize = 256 << 10;
const FRAME_CALLS: usize = 4096;
/// How long a call waits for a connection before it goes elsewhere.
const SUSPECT_CONNECT_AFTER: Duration = Duration::from_millis(250);
/// Additional silence that a node is allowed for each MiB of unanswered requests.
const SILENCE_PER_MIB: Duration = Duration::from_millis(100);
/// How long to wait before an unanswered probe is repeated on the same stream.
const PROBE_AGAIN: Duration = Duration::from_secs(1);
/// Number of failures after which the client tries a relay for a node that it has reached directly before. Such a
/// node is more likely down than out of reach.
const RELAY_AFTER_FAILURES: u32 = 3;
/// Number of members to which even an idle client stays connected. They send each new routing table. One isn't
/// enough, since a node that was replaced may not learn of it.
const MEMBERS_CONNECTED: usize = 2;
/// Marks the ids of probes on the wire. The rest of the id is the index of the group.
const PROBE_BIT: u64 = 1 << 63;

/// Identifies a link. Links are never removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkId(pub(crate) usize);

/// An outgoing item.
#[derive(Clone, Copy, Debug)]
enum Item {
    Call(Key),
    Probe(GroupIndex),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Down,
    Connecting(Instant),
    Up,
}

/// The route of a stream to its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Path {
    /// At the link's address.
    Direct,
    /// At the link's address, where a node of an earlier release answers. It doesn't relay.
    DirectToOld,
    /// Through another node.
    Relayed,
}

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

/// The search for the leader of one group.
#[derive(Debug, Default)]
struct Search {
    /// Calls that wait for a leader, in order.
    waiting: VecDeque<Key>,
    /// Time of the next probes. `None` if there is no search.
    next: Option<Instant>,
    round: u32,
    /// Time of the last answer from a leader of this group.
    answered: Option<Instant>,
    /// The leader that the last denial named.
    named: Option<NodeId>,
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
    links: Vec<Link>,
    by_node: BTreeMap<NodeId, LinkId>,
    searches: Vec<Search>,
    /// Calls whose group has a leader again.
    pub(super) resumed: VecDeque<Key>,
    /// Shards have new owners, so calls may have to be sent elsewhere.
    pub(super) owners_changed: bool,
    random: SmallRng,
    /// Raised when a link was added, or the client should go over to the other cluster of a mirror.
    pub(crate) added: Signal,
    /// Raised when a connecting client should check again: a table arrived, or a link failed.
    pub(crate) changed: Signal,
    /// Raised when a newer routing table is needed.
    pub(crate) outdated: Signal,
    pub(super) wakers: Vec<Waker>,
}

impl Cluster {
    /// A cluster of which only the endpoints are known.
    pub(super) fn new(endpoints: &[String], random: SmallRng, now: Instant) -> Cluster {
        Cluster {
            id: None,
            router: Router::default(),
            pair: Pair::default(),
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

    /// The formats that the node at a link certainly reads. Nodes relay from the release with tenants on.
    pub(super) fn formats_min(&self, link: LinkId) -> Formats {
        if self.links[link.0].path == Some(Path::DirectToOld) { Formats::BASE } else { Formats::TENANTS }
    }

    /// Addresses for calls that any node accepts, the best first: those of connected nodes, and the endpoints. Any
    /// other address may lead nowhere or to another cluster. The client connects to them now, so a later call returns
    /// those that work.
    pub(crate) fn reachable(&mut self) -> Vec<String> {
        self.want_all();
        let is_alone = !self.links.iter().any(Link::is_direct);
        let is_untried = |link: &Link| link.failures == 0 && !link.is_up();
        let is_listed = |link: &&Link| link.is_direct() || (link.endpoint && (is_alone || is_untried(link)));
        let mut links: Vec<&Link> = self.links.iter().filter(is_listed).collect();
        if self.pair.id.is_some() {
            // An endpoint may lead to the other cluster of the mirror.
            links.retain(|link| link.node.is_some() && !link.foreign);
        }
        links.sort_by_key(|link| (!link.is_usable(), link.failures));
        links.into_iter().map(|link| link.address.clone()).collect()
    }

    /// Fails if another cluster has replaced a mirrored one. [`Cluster::reachable`] omits its nodes, so calls to those
    /// addresses can't find that out by themselves.
    pub(crate) fn check_mirror_not_replaced(&self) -> Result<(), Error> {
        match self.replaced_at() {
            Some(address) if self.pair.id.is_some() => Err(Error::another_cluster(address)),
            Some(_) | None => Ok(()),
        }
    }

    /// Addresses at which nodes of this cluster are connected, responsive ones first.
    pub(crate) fn connected(&self) -> Vec<String> {
        let mut links: Vec<&Link> = self.links.iter().filter(|link| link.is_direct()).collect();
        links.sort_by_key(|link| !link.is_usable());
        links.into_iter().map(|link| link.address.clone()).collect()
    }

    /// Returns the address of a node that can relay a link, and the link's node.
    pub(crate) fn relay_for(&mut self, id: LinkId) -> Option<(String, NodeId)> {
        if !self.links.iter().any(Link::is_direct) {
            // An endpoint may be a name or a load balancer that leads to another node by now.
            self.want_endpoints();
        }
        let link = &self.links[id.0];
        let node = link.node.filter(|node| self.link_to(*node) == Some(id))?;
        if link.was_direct() && link.failures < RELAY_AFTER_FAILURES {
            return None;
        }
        let relays = self.links.iter().filter(|relay| relay.is_up() && relay.path == Some(Path::Direct));
        let relays: Vec<&Link> = relays.collect();
        let relay = relays.get(link.failures as usize % relays.len().max(1))?;
        Some((relay.address.clone(), node))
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

    pub(super) fn want_endpoints(&mut self) {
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

    /// Raised when a connection is requested.
    pub(crate) fn wanted(&mut self, link: LinkId) -> &mut Signal {
        &mut self.links[link.0].wanted
    }

    /// Records that a connection is being made.
    pub(crate) fn connecting(&mut self, link: LinkId, now: Instant) {
        let link = &mut self.links[link.0];
        link.state = State::Connecting(now);
        link.epoch += 1;
    }

    /// Returns the address for the next direct connection of a link.
    pub(crate) fn next_address(&mut self, link: LinkId) -> String {
        let link = &mut self.links[link.0];
        link.address = link.moved.take().unwrap_or(std::mem::take(&mut link.address));
        link.address.clone()
    }

    /// Checks the first frame of a node. Returns false if the node belongs to another cluster, or if another node
    /// was expected.
    pub(crate) fn accepts(&mut self, link: LinkId, hello: &v1::Hello, path: Path) -> bool {
        let id = cluster_id(hello);
        // A node that doesn't know its cluster yet may be about to found another one.
        let is_other = self.id.is_some() && id != self.id;
        // While the cluster is being founded, only an endpoint can tell which cluster is meant.
        let is_early =
            self.id.is_none() && id.is_some() && self.links.iter().any(|it| it.endpoint && it.is_up());
        let link = &mut self.links[link.0];
        let is_expected = link.node == Some(NodeId(hello.node));
        if path == Path::Relayed {
            return !is_other && is_expected;
        }
        link.foreign = is_other && id.is_some();
        !is_other && (link.endpoint || (is_expected && !is_early))
    }

    /// Handles the role that a node reports for its cluster.
    pub(super) fn on_role(&mut self, link: LinkId, hello: &v1::Hello) {
        let link = &mut self.links[link.0];
        if self.id.is_none() && !link.endpoint {
            return;
        }
        let is_new = self.pair.on_hello(self.id, hello, &link.address);
        link.is_of_pair =
            hello.mirror.as_ref().is_some_and(|role| number(&role.pair) == self.pair.id.or(self.id));
        if is_new {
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

    /// Forgets all about this cluster, and begins with the routing table of the new primary.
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
    }

    /// Handles the first frame of a node, which was accepted. Returns the number of the stream.
    pub(super) fn hello(&mut self, link: LinkId, hello: v1::Hello, path: Path, now: Instant) -> u64 {
        let (node, id) = (NodeId(hello.node), cluster_id(&hello));
        let speaker = &mut self.links[link.0];
        let before = speaker.node.filter(|before| *before != node);
        self.id = self.id.or(id);
        speaker.node = Some(node);
        speaker.path = Some(path);
        speaker.busy = None;
        speaker.state = State::Up;
        speaker.failures = 0;
        speaker.refused = None;
        speaker.suspect = false;
        speaker.draining = false;
        speaker.quiet_since = now;
        self.wakers.extend(speaker.writer.take());
        self.choose(node);
        if let Some(table) = hello.routing.and_then(Routing::from_wire) {
            self.learn(&table, now);
        }
        if let Some(before) = before {
            // Another node answers at this endpoint now, so the client needs the new address of the old one.
            let address = self.router.address(before).to_string();
            self.know(before, &address, now);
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
        let is_news = self.router.update(table);
        if is_news {
            self.owners_changed = true;
            self.changed.raise(&mut self.wakers);
            for member in table.groups.iter().flat_map(|group| &group.members) {
                self.know(member.node, &member.address, now);
            }
            if had_table {
                self.stay_connected();
            }
        }
        for group in &table.groups {
            if let (Some(index), Some(leader)) = (self.router.index(group.id), group.leader) {
                self.hinted(index, leader);
            }
        }
        is_news
    }

    /// Records the address of a node, unless it is empty.
    fn know(&mut self, node: NodeId, address: &str, now: Instant) {
        let leads = |link: &Link| link.node.is_none_or(|known| known == node) && link.address == address;
        let own = |link: &Link| link.node == Some(node) && !link.endpoint;
        if address.is_empty() {
            return self.choose(node);
        }
        if let Some(link) = self.links.iter_mut().find(|link| leads(link)) {
            link.node = Some(node);
            link.moved = None;
        } else if let Some(link) = self.links.iter_mut().find(|link| own(link)) {
            if link.moved.as_deref() != Some(address) && !link.is_up() {
                link.failures = 0;
            }
            link.moved = Some(address.to_string());
        } else {
            self.links.push(Link::new(address, Some(node), now));
            self.added.raise(&mut self.wakers);
            self.changed.raise(&mut self.wakers);
        }
        self.choose(node);
    }

    /// Chooses the link for a node: a working one, or else the one with the fewest failures since it last
    /// worked.
    fn choose(&mut self, node: NodeId) {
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
    pub(super) fn down(&mut self, link: LinkId, refused: Option<String>) -> Duration {
        let broken = &mut self.links[link.0];
        let was_up = broken.is_up();
        broken.was_up = was_up;
        broken.state = State::Down;
        broken.epoch += 1;
        broken.open = 0;
        broken.suspect = false;
        broken.refused = refused;
        broken.outbox.clear();
        broken.probes.clear();
        self.wakers.extend(broken.writer.take());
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

    /// Suspects a node that takes too long to connect or to answer, so that its link isn't used. `unanswered_bytes`
    /// returns the size of its unanswered requests, in bytes. Returns whether the suspicion is new.
    pub(super) fn suspects(
        &mut self,
        link: LinkId,
        silence: Duration,
        was_suspended: bool,
        unanswered_bytes: impl FnOnce() -> usize,
        now: Instant,
    ) -> bool {
        let link = &mut self.links[link.0];
        if was_suspended {
            // Frames from the node may not have been read yet.
            link.quiet_since = now;
        }
        let quiet = now.saturating_duration_since(link.quiet_since);
        let is_silent = match link.state {
            _ if link.suspect => false,
            State::Down => false,
            State::Connecting(since) => since + SUSPECT_CONNECT_AFTER <= now,
            State::Up if link.open == 0 || quiet < silence => false,
            State::Up => {
                let mebibytes = u32::try_from(unanswered_bytes() >> 20).unwrap_or(u32::MAX);
                quiet >= silence + SILENCE_PER_MIB.saturating_mul(mebibytes)
            }
        };
        link.suspect |= is_silent;
        is_silent
    }

    /// Stops using a link.
    pub(super) fn leave(&mut self, link: LinkId) {
        if let Some(node) = self.links[link.0].node {
            self.router.lost(node);
            self.choose(node);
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

    /// Whether the cluster is mirrored, and an untried endpoint may lead to a newer primary.
    pub(crate) fn may_be_superseded(&self) -> bool {
        let is_untried = |link: &Link| link.endpoint && link.node.is_none() && link.failures == 0;
        let knows_peer = self.links.iter().any(|link| link.foreign && link.is_of_pair);
        self.pair.has_successor()
            || (self.pair.id.is_some() && !knows_peer && self.links.iter().any(is_untried))
    }

    /// Records why a node turned a connection away for now.
    pub(crate) fn turned_away(&mut self, link: LinkId, why: Option<String>) {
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

    /// The same for a link.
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

    /// Records that an attempt on a link isn't unanswered any more.
    pub(super) fn closed(&mut self, link: LinkId) {
        let open = &mut self.links[link.0].open;
        *open = open.saturating_sub(1);
    }

    /// Number of unanswered attempts on all links.
    pub(super) fn open(&self) -> usize {
        self.links.iter().map(|link| link.open).sum()
    }

    /// Adds a call to the outgoing queue of a link.
    pub(super) fn push(&mut self, link: LinkId, key: Key) {
        self.links[link.0].push(Item::Call(key), &mut self.wakers);
    }

    /// Returns the next frame of a stream. `more_to_come` means that callers are about to submit more calls.
    /// `send` returns a queued call with its id and its lock's token, unless it isn't queued at this link any more.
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
        if more_to_come && !std::mem::replace(&mut link.yielded, true) {
            return NextFrame::Soon;
        }
        link.yielded = false;
        if link.open == 0 {
            link.quiet_since = now;
        }
        let mut calls = Vec::with_capacity(link.outbox.len().min(FRAME_CALLS));
        let mut bytes = 0;
        while bytes < FRAME_BYTES && calls.len() < FRAME_CALLS {
            let Some(item) = link.outbox.pop_front() else { break };
            let (group, mut call) = match item {
                Item::Probe(group) => {
                    let Some(kind) = probe(&self.router, group) else { continue };
                    (group, encode_call(PROBE_BIT | group.0 as u64, Consistency::Linearizable, kind))
                }
                Item::Call(key) => {
                    let Some(call) = send(key) else { continue };
                    link.open += 1;
                    call
                }
            };
            if let Some(v1::call::Kind::Write(body) | v1::call::Kind::Read(body)) = &call.kind {
                bytes += body.len() + 16;
            }
            call.group = self.router.group(group).id.0;
            calls.push(call);
        }
        NextFrame::Frame(v1::ClientFrame { calls, traced: Vec::new() })
    }

    /// Wakes the sending sides of all streams.
    pub(super) fn wake_streams(&mut self) {
        self.wakers.extend(self.links.iter_mut().filter_map(|link| link.writer.take()));
    }

    // ---------------------------------------------------------------------------------------------- routing

    /// The link for a call to this group: the one to its leader or, for a stale read, to any member,
    /// preferably a connected one.
    ///
    /// For a stale read, `skipped` is the number of members that have refused it.
    pub(super) fn route(&mut self, group: GroupIndex, skipped: Option<usize>) -> Result<LinkId, NoRoute> {
        if !self.router.is_reachable(group) {
            // The group is known only from a redirect.
            self.want_refresh();
            return Err(NoRoute::Unreachable);
        }
        let route = self.router.group(group);
        let link_to = |node: &NodeId| self.link_to(*node);
        let may_queue = |link: &LinkId| self.links[link.0].may_queue();
        let Some(skipped) = skipped else {
            return route.leader.as_ref().and_then(link_to).filter(may_queue).ok_or(NoRoute::Leaderless);
        };
        let members = route.members.iter().filter_map(link_to);
        let up = members.clone().find(|link| skipped == 0 && self.links[link.0].is_usable());
        if let Some(link) = up.or_else(|| members.filter(may_queue).cycle().nth(skipped)) {
            return Ok(link);
        }
        self.member_links(group).into_iter().for_each(|link| self.want(link));
        Err(NoRoute::Unreachable)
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

    /// The node that the other members of a group name as their leader, if this client can't connect to it.
    pub(super) fn unreachable_leader(&self, group: GroupIndex) -> Option<NodeId> {
        let named = self.searches.get(group.0)?.named;
        named.filter(|node| self.link_to(*node).is_none_or(|link| !self.is_up(link)))
    }

    /// Requests a newer routing table.
    pub(crate) fn want_refresh(&mut self) {
        self.outdated.raise(&mut self.wakers);
    }

    /// Applies a redirect. Returns whether it changes the owner of the shard.
    pub(super) fn redirected(&mut self, shard: ShardId, owner: &Owner) -> bool {
        let is_news = self.router.moved(shard, owner);
        self.owners_changed |= is_news;
        is_news
    }

    /// Forgets a redirect to a group that doesn't serve the shard. The move may have been cancelled, and then no routing
    /// table would correct it.
    pub(super) fn revert_redirect(&mut self, shard: ShardId, asked: GroupIndex) {
        self.owners_changed |= self.router.revert_redirect(shard, asked);
    }

    /// Handles a group that doesn't serve a shard, and names the owner and that one's leader if it knows
    /// them. Returns whether this client knows another group to ask.
    pub(super) fn wrong_group(
        &mut self,
        shard: ShardId,
        asked: GroupIndex,
        owner: Option<Owner>,
        leader: Option<(NodeId, String)>,
        now: Instant,
    ) -> bool {
        if let Some(owner) = owner {
            self.redirected(shard, &owner);
            let unreachable =
                self.router.index(owner.group.group).filter(|group| !self.router.is_reachable(*group));
            if let (Some(group), Some((node, address))) = (unreachable, leader) {
                self.know(node, &address, now);
                self.hinted(group, node);
            }
        }
        self.revert_redirect(shard, asked);
        // If one shard has moved, others may have moved too.
        self.want_refresh();
        self.router.owner(shard).is_some_and(|owner| owner != asked)
    }

    // ---------------------------------------------------------------------------------------------- leaders

    fn search(&mut self, group: GroupIndex) -> &mut Search {
        if self.searches.len() <= group.0 {
            self.searches.resize_with(group.0 + 1, Search::default);
        }
        &mut self.searches[group.0]
    }

    /// Queues a call until its group has a leader.
    pub(super) fn wait_for_leader(&mut self, key: Key, group: GroupIndex, now: Instant) {
        self.router.forget_leader(group);
        let search = self.search(group);
        search.waiting.push_back(key);
        if search.next.is_none() {
            search.round = 0;
            self.probe_all(group, now);
        }
    }

    /// Sends the probes that are due. Searches for which no call waits end. Returns whether any other is
    /// running.
    pub(super) fn search_leaders(&mut self, now: Instant, mut waits: impl FnMut(Key) -> bool) -> bool {
        let mut searching = false;
        for index in 0..self.searches.len() {
            let search = &mut self.searches[index];
            let Some(due) = search.next else { continue };
            while search.waiting.front().is_some_and(|key| !waits(*key)) {
                search.waiting.pop_front();
            }
            if search.waiting.is_empty() {
                search.next = None;
                continue;
            }
            searching = true;
            if due <= now {
                self.router.reset_redirect_count(GroupIndex(index));
                self.probe_all(GroupIndex(index), now);
            }
        }
        searching
    }

    fn probe_all(&mut self, group: GroupIndex, now: Instant) {
        for link in self.member_links(group) {
            self.probe(group, link, now);
        }
        let search = &mut self.searches[group.0];
        search.next = Some(now + backoff::DISCOVERY.next(&mut search.round, &mut self.random));
        // The group may have moved or gone, and another node may have a newer table.
        if search.round == 9 {
            self.want_refresh();
        }
    }

    /// Probes one node, unless a recent probe is unanswered.
    fn probe(&mut self, group: GroupIndex, link: LinkId, now: Instant) {
        let link = &mut self.links[link.0];
        if !link.is_up() {
            return link.want(&mut self.wakers);
        }
        match link.probes.iter_mut().find(|(of, _)| *of == group) {
            Some((_, asked)) if now.duration_since(*asked) < PROBE_AGAIN => return,
            Some((_, asked)) => *asked = now,
            None => link.probes.push((group, now)),
        }
        link.push(Item::Probe(group), &mut self.wakers);
    }

    /// Probes a node that has just become reachable, for each of its groups that has no leader.
    fn probe_new(&mut self, node: NodeId, link: LinkId, now: Instant) {
        for index in 0..self.searches.len() {
            let searching = self.searches[index].next.is_some();
            if searching && self.router.groups()[index].members.contains(&node) {
                self.probe(GroupIndex(index), link, now);
            }
        }
    }

    /// The group that a probe was for, from its id on the wire. `None` for other calls.
    pub(super) fn probed(id: u64) -> Option<GroupIndex> {
        let index = (id & PROBE_BIT != 0).then_some(id & !PROBE_BIT)?;
        usize::try_from(index).ok().map(GroupIndex)
    }

    /// Handles the answer to a probe.
    pub(super) fn probe_answered(&mut self, group: GroupIndex, link: LinkId, answer: Response, now: Instant) {
        self.links[link.0].probes.retain(|(of, _)| *of != group);
        match answer {
            Response::Found(found) => {
                if let Answer::WrongGroup { shard, owner: Some(owner) } = found {
                    self.redirected(shard, &owner);
                }
                self.leads(group, link, now);
            }
            // This doesn't tell who leads the group.
            Response::Refused(refused) if refused.code == Code::WrongGroup => self.want_refresh(),
            Response::Refused(refused) if refused.code == Code::Awaiting => self.leads(group, link, now),
            Response::Refused(refused) => self.denied(group, link, refused.leader, now),
            Response::Reply(_) | Response::Elsewhere | Response::Malformed => {}
        }
    }

    /// Handles a node that is shutting down.
    pub(super) fn drains(&mut self, link: LinkId) {
        self.links[link.0].draining = true;
    }

    /// Handles a node that denies that it leads the group, and follows its hint.
    pub(super) fn denied(
        &mut self,
        group: GroupIndex,
        link: LinkId,
        hint: Option<(NodeId, String)>,
        now: Instant,
    ) {
        let Some(node) = self.links[link.0].node else { return };
        let follow = self.router.deny(group, node);
        self.search(group).named = hint.as_ref().map(|(leader, _)| *leader);
        if let Some((leader, address)) = hint
            && follow
            && leader != node
        {
            self.know(leader, &address, now);
            self.hinted(group, leader);
        }
    }

    /// Handles a hint that `node` leads the group. The client follows it if it knows no other leader and the
    /// node may be reachable.
    fn hinted(&mut self, group: GroupIndex, node: NodeId) {
        let askable = self.link_to(node).is_some_and(|link| self.links[link.0].may_queue());
        if askable && self.router.group(group).leader.is_none() {
            self.router.lead(group, node);
            self.resume(group);
        }
    }

    /// Handles an answer that only the leader of the group gives.
    pub(super) fn leads(&mut self, group: GroupIndex, link: LinkId, now: Instant) {
        let Some(node) = self.links[link.0].node else { return };
        let is_news = self.router.confirm(group, node);
        let leads = self.router.group(group).leader == Some(node);
        let search = self.search(group);
        if leads {
            search.answered = Some(now);
            search.named = None;
        }
        if is_news || !search.waiting.is_empty() {
            self.resume(group);
        }
    }

    fn resume(&mut self, group: GroupIndex) {
        let search = self.search(group);
        search.next = None;
        let mut waiting = std::mem::take(&mut search.waiting);
        self.resumed.append(&mut waiting);
    }

    /// Handles a call that the node at the other end of a link hasn't answered in time. If the node leads the
    /// group but has answered no other call since `sent`, the client looks for another leader.
    pub(super) fn unanswered(&mut self, group: GroupIndex, link: LinkId, sent: Instant) {
        let lives = self.search(group).answered.is_some_and(|answered| answered > sent);
        if let (false, Some(node)) = (lives, self.links[link.0].node)
            && self.router.group(group).leader == Some(node)
        {
            self.router.deny(group, node);
        }
    }
}

/// The id of a node's cluster; `None` until the cluster exists.
pub(crate) fn cluster_id(hello: &v1::Hello) -> Option<u128> {
    number(&hello.cluster)
}

/// Builds a probe. Returns `None` if the group serves no shard that could be read.
fn probe(router: &Router, group: GroupIndex) -> Option<v1::call::Kind> {
    let query = Query::Get { shard: router.a_shard_of(group)?, key: vec![0] };
    Some(v1::call::Kind::Read(Bytes::from(codec::encode(&query))))
}

/// A call without its group.
pub(super) fn encode_call(id: u64, consistency: Consistency, kind: v1::call::Kind) -> v1::Call {
    v1::Call { id, consistency: on_wire(consistency).into(), kind: Some(kind), ..v1::Call::default() }
}

fn on_wire(consistency: Consistency) -> v1::Consistency {
    match consistency {
        Consistency::Linearizable => v1::Consistency::Linearizable,
        Consistency::Lease => v1::Consistency::Lease,
        Consistency::Stale => v1::Consistency::Stale,
    }
}
