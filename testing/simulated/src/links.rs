//! The links between machines: their delays, their bandwidth, their faults, and the statistics of their traffic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::life::Lifetime;

/// Number of the machine on which clients run. It never crashes.
pub(crate) const OUTSIDE: u32 = 0;
/// Number of a second such machine. A test can cut its links, and still control the nodes from the first one.
pub const REMOTE: u32 = u32::MAX;
/// Number of turns per second that the calls on a saturated link take.
const TURNS_PER_S: u64 = 250;
/// Maximum time by which a timer fires late. A link makes up for it.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

/// One end of a call: a machine during one of its runs. Clients have no run.
#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) machine: u32,
    pub(crate) life: Option<Arc<Lifetime>>,
}

impl Endpoint {
    /// Whether this run has ended, so that it can't send or receive any more.
    pub(crate) fn is_over(&self) -> bool {
        self.life.as_ref().is_some_and(|life| life.is_over())
    }

    /// Spawns a task on the machine.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        match &self.life {
            Some(life) => life.spawn(Box::pin(task)),
            None => {
                tokio::spawn(task);
            }
        }
    }
}

/// The link from one machine to another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Link {
    cut: bool,
    clogged: bool,
    /// Added to each delay.
    slower: Duration,
    /// The bandwidth, if it is limited.
    bytes_per_s: Option<u64>,
    /// The end of the last turn that a call has reserved.
    busy_until: Option<Instant>,
    bytes_arrived: u64,
}

/// Statistics of the network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Number of calls that were started.
    pub calls: u64,
    /// Number of frames sent.
    pub sent: u64,
    /// Number of frames that arrived.
    pub arrived: u64,
    /// Number of frames lost because their connection broke.
    pub lost: u64,
}

/// The links between all machines.
pub(crate) struct Links {
    state: Mutex<State>,
    /// Wakes tasks that wait for a link.
    pub(crate) changed: Notify,
}

struct State {
    rng: SmallRng,
    delay: (Duration, Duration),
    links: BTreeMap<(u32, u32), Link>,
    traffic: Traffic,
    bytes_sent: u64,
}

impl Links {
    pub(crate) fn new(seed: u64, delay: (Duration, Duration)) -> Links {
        let rng = SmallRng::seed_from_u64(seed);
        let state = State { rng, delay, links: BTreeMap::new(), traffic: Traffic::default(), bytes_sent: 0 };
        Links { state: Mutex::new(state), changed: Notify::new() }
    }

    pub(crate) fn traffic(&self) -> Traffic {
        self.state.lock().traffic
    }

    pub(crate) fn bytes_sent(&self) -> u64 {
        self.state.lock().bytes_sent
    }

    pub(crate) fn count_frame(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.traffic.sent += 1;
        state.bytes_sent += bytes as u64;
    }

    pub(crate) fn count_arrival(&self, from: u32, to: u32, bytes: usize) {
        self.state.lock().links.entry((from, to)).or_default().bytes_arrived += bytes as u64;
    }

    pub(crate) fn bytes_received(&self, machine: u32) -> u64 {
        let state = self.state.lock();
        let incoming = state
            .links
            .iter()
            .filter(|((from, to), _)| *to == machine && ![OUTSIDE, REMOTE, machine].contains(from));
        incoming.map(|(_, link)| link.bytes_arrived).sum()
    }

    pub(crate) fn count(&self, count: impl FnOnce(&mut Traffic)) {
        count(&mut self.state.lock().traffic);
    }

    /// The delay of a message that is sent now.
    pub(crate) fn delay(&self, from: u32, to: u32) -> Duration {
        let mut state = self.state.lock();
        let (least, most) = state.delay;
        let delay = state.rng.random_range(least..=most);
        delay + state.links.get(&(from, to)).map_or(Duration::ZERO, |link| link.slower)
    }

    /// Reserves the next turn on a link for up to `bytes`. Returns how many of them pass, and by when.
    pub(crate) fn reserve_turn(&self, from: u32, to: u32, bytes: usize) -> (usize, Instant) {
        let mut state = self.state.lock();
        let now = Instant::now();
        let link = state.links.entry((from, to)).or_default();
        let Some(bytes_per_s) = link.bytes_per_s else { return (bytes, now) };
        let bytes = bytes.min(bytes_per_s.div_ceil(TURNS_PER_S) as usize);
        let start = link.busy_until.map_or(now, |until| until.max(now - TIMER_RESOLUTION));
        let end = start + Duration::from_secs_f64(bytes as f64 / bytes_per_s as f64);
        link.busy_until = Some(end);
        (bytes, end)
    }

    pub(crate) fn set_bandwidth(&self, from: u32, to: u32, bytes_per_s: Option<u64>) {
        self.state.lock().links.entry((from, to)).or_default().bytes_per_s = bytes_per_s;
    }

    pub(crate) fn is_cut(&self, from: u32, to: u32) -> bool {
        self.state.lock().links.get(&(from, to)).is_some_and(|link| link.cut)
    }

    pub(crate) fn is_clogged(&self, from: u32, to: u32) -> bool {
        self.state.lock().links.get(&(from, to)).is_some_and(|link| link.clogged)
    }

    /// Waits until the link from one machine to another isn't blocked.
    pub(crate) async fn unclogged(&self, from: u32, to: u32) {
        loop {
            let changed = self.changed.notified();
            if !self.is_clogged(from, to) {
                return;
            }
            changed.await;
        }
    }

    pub(crate) fn set_cut(&self, from: u32, to: u32, cut: bool) {
        self.state.lock().links.entry((from, to)).or_default().cut = cut;
    }

    pub(crate) fn set_clogged(&self, from: u32, to: u32, clogged: bool) {
        self.state.lock().links.entry((from, to)).or_default().clogged = clogged;
    }

    pub(crate) fn slow(&self, from: u32, to: u32, slower: Duration) {
        self.state.lock().links.entry((from, to)).or_default().slower = slower;
    }

    /// Draws how many of the frames of a dead machine still arrive.
    pub(crate) fn draw_survivors(&self, frames: usize) -> usize {
        self.state.lock().rng.random_range(0..=frames)
    }
}
