//! Carries the calls of this node to other nodes: directly, or through a third node while the direct link is cut (P24).
//!
//! If a node sends nothing back for a moment, a [`check`] looks for a route that works. Calls then take that route, and
//! those that still wait on the old one fail with an unknown outcome. This layer never repeats a call, so it can't execute
//! one twice. The third node copies bytes, and only to their destination (see [`detour`]), so calls can't go in circles.
//!
//! The messages of Paxos don't take these paths. A replica that is cut off from its leader lags until the link is back.

mod call;
mod channels;
mod check;
pub(crate) mod detour;
mod observed;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use daemon::lifecycle::Phase;
use parking_lot::Mutex;
use paxos::ids::NodeId;
use tokio::time::{Instant, sleep_until};
use wire::channel::Channel;
use wire::ordered_watch;

use crate::node::context::NodeContext;
use call::PathChannel;
use channels::Channels;
pub(crate) use channels::{CLIENT_CALLS_MAX, Traffic};

/// Time without any response after which a path is checked. A check of a working path costs one small call.
const SILENCE: Duration = Duration::from_millis(250);
/// Pause between two checks whether a detour is still needed.
const DETOUR_CHECK_PAUSE: Duration = Duration::from_millis(500);

/// The paths to all other nodes, for one kind of traffic.
pub(crate) struct Paths {
    context: Arc<NodeContext>,
    channels: Channels,
    by_node: Mutex<BTreeMap<NodeId, Arc<Path>>>,
}

/// The way to one node.
struct Path {
    node: NodeId,
    state: Mutex<PathState>,
}

#[derive(Default)]
struct PathState {
    route: Arc<Route>,
    /// Number of calls in progress.
    calls: usize,
    /// Since when this node waits for any response. A call that ends without one leaves it set.
    silent_since: Option<Instant>,
    /// The duration of the last direct ping, or of a later call that was quicker.
    round_trip: Duration,
    /// Number of checks in a row in which the node didn't answer directly.
    failed_checks: u32,
    has_monitor: bool,
}

/// The route that calls take until a check replaces it.
#[derive(Default)]
struct Route {
    /// The node that passes the calls on, unless they go directly.
    via: Option<NodeId>,
    is_replaced: ordered_watch::Sender<bool>,
}

impl Paths {
    pub(crate) fn new(context: Arc<NodeContext>, traffic: Traffic) -> Arc<Paths> {
        let channels = Channels::new(context.clone(), traffic);
        Arc::new(Paths { context, channels, by_node: Mutex::default() })
    }

    /// Returns a channel for one call to a node, after the delay of injected faults. Returns `None` if injected faults cut
    /// the present route, or if its address is unknown. A later call may find another route.
    pub(crate) async fn reach(self: &Arc<Paths>, node: NodeId) -> Option<Channel> {
        let path = self.path(node);
        let route = path.state.lock().route.clone();
        let next = route.via.unwrap_or(node);
        let Some(connection) = self.channels.get(next).filter(|_| !self.context.is_partitioned_from(next))
        else {
            self.expect_response(&path, &mut path.state.lock());
            return None;
        };
        self.context.slow_down(next).await;
        let channel = match route.via {
            Some(_) => detour::through(connection, self.context.directory.node, node),
            None => connection,
        };
        Some(Channel::instead(Arc::new(PathChannel { paths: self.clone(), path, route, channel })))
    }

    /// Like [`Paths::reach`], but injected faults have no effect.
    pub(crate) async fn reach_despite_faults(self: &Arc<Paths>, node: NodeId) -> Option<Channel> {
        if self.context.has_faults() { self.channels.get(node) } else { self.reach(node).await }
    }

    /// The time that the timeout of a call must add for the distance of a node: a connection and a call.
    pub(crate) fn latency(&self, node: NodeId) -> Duration {
        let path = self.by_node.lock().get(&node).cloned();
        path.map_or(Duration::ZERO, |path| 2 * path.state.lock().round_trip)
    }

    /// Takes the address that another node has named for a node. It is used while no other is known.
    pub(crate) fn suggest_address(&self, node: NodeId, address: String) {
        self.channels.suggest_address(node, address);
    }

    /// The nodes that are reached through another one, each with that one.
    pub(crate) fn detours(&self) -> Vec<(NodeId, NodeId)> {
        let paths = self.by_node.lock();
        paths.values().filter_map(|path| Some((path.node, path.state.lock().route.via?))).collect()
    }

    /// Drops idle connections, and the paths that had no call for a moment and no connection is left for (P22).
    pub(crate) fn expire(&self, now: Instant) {
        self.channels.expire(now);
        self.by_node.lock().retain(|node, path| Arc::strong_count(path) > 1 || self.channels.has(*node));
    }

    fn path(&self, node: NodeId) -> Arc<Path> {
        let new = || Arc::new(Path { node, state: Mutex::default() });
        self.by_node.lock().entry(node).or_insert_with(new).clone()
    }

    /// Has the path checked soon, unless a response arrives first.
    fn expect_response(self: &Arc<Paths>, path: &Arc<Path>, state: &mut PathState) {
        state.silent_since.get_or_insert_with(Instant::now);
        if !std::mem::replace(&mut state.has_monitor, true) {
            self.context.env.spawn(self.clone().monitor(path.clone()));
        }
    }

    /// Checks a path whenever that is due. Ends when the path is direct and idle.
    async fn monitor(self: Arc<Paths>, path: Arc<Path>) {
        let mut checked_at = Instant::now();
        while self.context.lifecycle.phase() < Phase::Closed {
            let due = {
                let mut state = path.state.lock();
                let after_silence = state.silent_since.map(|since| since + SILENCE);
                let for_detour = state.route.via.map(|_| checked_at + DETOUR_CHECK_PAUSE);
                let due = after_silence.into_iter().chain(for_detour).min();
                state.has_monitor = due.is_some();
                due
            };
            let Some(due) = due else { return };
            let now = Instant::now();
            if now < due {
                sleep_until(due.min(now + SILENCE)).await;
                continue;
            }
            check::run(&self, &path).await;
            checked_at = Instant::now();
            let mut state = path.state.lock();
            state.silent_since = (state.calls > 0).then_some(checked_at);
        }
    }
}

impl Path {
    /// Lets new calls take another route, and gives up the silent calls on the present one.
    fn replace_route(&self, via: Option<NodeId>) {
        let route = Arc::new(Route { via, ..Route::default() });
        let old = std::mem::replace(&mut self.state.lock().route, route);
        old.is_replaced.send_replace(true);
        match via {
            Some(via) => {
                tracing::warn!(peer = %self.node, %via, "calls to the peer take a detour; check the link")
            }
            None if old.via.is_some() => {
                tracing::info!(peer = %self.node, "calls to the peer take no detour any more")
            }
            None => tracing::debug!(peer = %self.node, "replaced a silent connection"),
        }
    }
}
