//! The simulated network: listeners, links between machines with their faults, and open calls.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;
use tonic::codegen::{BoxFuture, StdError};
use tonic::service::Routes;
use wire::channel::{Channel, Dial, Timeouts};

use crate::call::dial;
use crate::life::Lifetime;
use crate::pipe::Pipe;

/// Number of the machine on which all clients run. It never crashes.
pub(crate) const OUTSIDE: u32 = 0;

/// One end of a call: a machine during one of its runs. Clients have no run.
#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) machine: u32,
    pub(crate) life: Option<Arc<Lifetime>>,
}

impl Endpoint {
    pub(crate) fn outside() -> Endpoint {
        Endpoint { machine: OUTSIDE, life: None }
    }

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

/// The server at an address.
#[derive(Clone)]
pub(crate) struct Listener {
    pub(crate) number: u64,
    pub(crate) place: Endpoint,
    pub(crate) routes: Routes,
}

/// The faults of the link from one machine to another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Link {
    cut: bool,
    clogged: bool,
    /// Added to each delay.
    slower: Duration,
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

/// The simulated network.
pub(crate) struct Net {
    state: Mutex<State>,
    /// Wakes tasks that wait for a link.
    changed: Notify,
}

struct State {
    rng: SmallRng,
    delay: (Duration, Duration),
    next: u64,
    listeners: BTreeMap<String, Listener>,
    links: BTreeMap<(u32, u32), Link>,
    pipes: BTreeMap<u64, Weak<Pipe>>,
    traffic: Traffic,
    bytes_sent: u64,
}

impl Net {
    pub(crate) fn new(seed: u64, delay: (Duration, Duration)) -> Arc<Net> {
        let rng = SmallRng::seed_from_u64(seed);
        let (listeners, links, pipes) = Default::default();
        let traffic = Traffic::default();
        let state = State { rng, delay, next: 1, listeners, links, pipes, traffic, bytes_sent: 0 };
        Arc::new(Net { state: Mutex::new(state), changed: Notify::new() })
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

    pub(crate) fn count(&self, count: impl FnOnce(&mut Traffic)) {
        count(&mut self.state.lock().traffic);
    }

    pub(crate) fn number(&self) -> u64 {
        let mut state = self.state.lock();
        state.next += 1;
        state.next
    }

    // -------------------------------------------------------------------------------------------- listeners

    pub(crate) fn listen(&self, address: &str, place: Endpoint, routes: Routes) -> Result<u64, String> {
        if place.is_over() {
            return Err("the machine is down".to_string());
        }
        let number = self.number();
        let mut state = self.state.lock();
        if state.listeners.contains_key(address) {
            return Err(format!("somebody listens at {address}"));
        }
        let routes = routes.prepare();
        state.listeners.insert(address.to_string(), Listener { number, place, routes });
        Ok(number)
    }

    pub(crate) fn unlisten(&self, address: &str, number: u64) {
        let mut state = self.state.lock();
        if state.listeners.get(address).is_some_and(|listener| listener.number == number) {
            state.listeners.remove(address);
        }
    }

    pub(crate) fn listener(&self, address: &str) -> Option<Listener> {
        self.state.lock().listeners.get(address).cloned()
    }

    // ------------------------------------------------------------------------------------------ links

    /// The delay of a message that is sent now.
    pub(crate) fn delay(&self, from: u32, to: u32) -> Duration {
        let mut state = self.state.lock();
        let (least, most) = state.delay;
        let delay = state.rng.random_range(least..=most);
        delay + state.links.get(&(from, to)).map_or(Duration::ZERO, |link| link.slower)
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

    pub(crate) fn cut(&self, from: u32, to: u32, cut: bool) {
        self.state.lock().links.entry((from, to)).or_default().cut = cut;
        if cut {
            let broken = |pipe: &Pipe| {
                let ends = (pipe.from.machine, pipe.to.machine);
                ends == (from, to) || ends == (to, from)
            };
            for pipe in self.pipes(broken) {
                pipe.sever(|_| 0);
            }
        }
        self.changed.notify_waiters();
    }

    pub(crate) fn clog(&self, from: u32, to: u32, clogged: bool) {
        self.state.lock().links.entry((from, to)).or_default().clogged = clogged;
        if !clogged {
            let free = |pipe: &Pipe| (pipe.from.machine, pipe.to.machine) == (from, to);
            for pipe in self.pipes(free) {
                pipe.wake_reader();
            }
        }
        self.changed.notify_waiters();
    }

    pub(crate) fn slow(&self, from: u32, to: u32, slower: Duration) {
        self.state.lock().links.entry((from, to)).or_default().slower = slower;
    }

    // ------------------------------------------------------------------------------------------ open calls

    pub(crate) fn opened(&self, pipe: &Arc<Pipe>) {
        self.state.lock().pipes.insert(pipe.number, Arc::downgrade(pipe));
    }

    pub(crate) fn closed(&self, number: u64) {
        self.state.lock().pipes.remove(&number);
    }

    /// The open pipes for which `fits` returns true, in the order in which they were opened.
    fn pipes(&self, fits: impl Fn(&Pipe) -> bool) -> Vec<Arc<Pipe>> {
        let open = self.state.lock().pipes.values().filter_map(Weak::upgrade).collect::<Vec<_>>();
        open.into_iter().filter(|pipe| fits(pipe)).collect()
    }

    /// Removes the listeners of a machine that died, and breaks its calls. Frames that it had sent may still
    /// arrive.
    pub(crate) fn died(&self, machine: u32) {
        self.state.lock().listeners.retain(|_, listener| listener.place.machine != machine);
        for pipe in self.pipes(|pipe| pipe.to.machine == machine || pipe.from.machine == machine) {
            let sent = pipe.from.machine == machine;
            pipe.sever(|count| if sent { self.state.lock().rng.random_range(0..=count) } else { 0 });
        }
    }
}

/// Connects to machines from outside the simulated ones, as clients do.
#[derive(Clone)]
pub struct Outside {
    pub(crate) net: Arc<Net>,
}

impl Dial for Outside {
    fn dial(&self, address: &str, timeouts: Timeouts) -> BoxFuture<Channel, StdError> {
        Box::pin(dial(self.net.clone(), Endpoint::outside(), address.to_string(), timeouts))
    }
}
