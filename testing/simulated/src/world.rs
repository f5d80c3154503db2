//! A simulated world: machines and the network between them. It lives in the tokio runtime in which it was
//! created.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use runtime::observe::Observer;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Instant;

use crate::call::Outside;
use crate::links::{OUTSIDE, REMOTE, Traffic};
use crate::machine::Machine;
use crate::net::Net;

/// Options of a world.
#[derive(Clone)]
pub struct WorldOptions {
    /// Seed of all random decisions.
    pub seed: u64,
    /// Minimum and maximum network delay between two machines.
    pub delay: (Duration, Duration),
    /// Minimum and maximum duration of a disk sync.
    pub sync: (Duration, Duration),
    /// Observer of all nodes.
    pub observer: Option<Arc<dyn Observer>>,
}

impl WorldOptions {
    /// Options with the default delays.
    pub fn new(seed: u64) -> WorldOptions {
        let up_to = |ms| (Duration::ZERO, Duration::from_millis(ms));
        WorldOptions { seed, delay: up_to(3), sync: up_to(4), observer: None }
    }
}

/// Reasons why a world can't be created in this runtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnsuitableRuntime {
    /// There is no tokio runtime.
    NoRuntime,
    /// The runtime has several threads, so the order of execution isn't deterministic.
    ManyThreads,
}

impl std::fmt::Display for UnsuitableRuntime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            UnsuitableRuntime::NoRuntime => "a simulation needs a runtime of tokio",
            UnsuitableRuntime::ManyThreads => {
                "a simulation needs a runtime of tokio with one thread (flavor = \"current_thread\")"
            }
        })
    }
}

impl std::error::Error for UnsuitableRuntime {}

/// A simulated world. Clones are cheap and refer to the same world.
#[derive(Clone)]
pub struct World {
    shared: Arc<Shared>,
}

struct Shared {
    options: WorldOptions,
    net: Arc<Net>,
    began: Instant,
    machines: Mutex<BTreeMap<u32, Machine>>,
}

impl World {
    /// Creates a world in the current runtime and pauses the runtime's clock. From then on, time advances
    /// only when all tasks are idle.
    ///
    /// # Errors
    /// [`UnsuitableRuntime`].
    pub async fn new(options: WorldOptions) -> Result<World, UnsuitableRuntime> {
        let runtime = Handle::try_current().map_err(|_| UnsuitableRuntime::NoRuntime)?;
        if runtime.runtime_flavor() != RuntimeFlavor::CurrentThread {
            return Err(UnsuitableRuntime::ManyThreads);
        }
        pause_time().await;
        let mut rng = SmallRng::seed_from_u64(options.seed);
        let net = Net::new(rng.next_u64(), options.delay);
        let began = Instant::now();
        let machines = Mutex::default();
        Ok(World { shared: Arc::new(Shared { options, net, began, machines }) })
    }

    /// The machine with this number, starting at 1. It is created on the first call.
    pub fn machine(&self, id: u32) -> Machine {
        let Shared { options, net, began, machines } = &*self.shared;
        let made = || {
            // The seed doesn't depend on which other machines exist.
            let seed = options.seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ u64::from(id).rotate_left(32);
            Machine::new(id, seed, net.clone(), *began, options.sync, options.observer.clone())
        };
        machines.lock().entry(id).or_insert_with(made).clone()
    }

    /// The network as seen by clients.
    pub fn outside(&self) -> Outside {
        Outside { net: self.shared.net.clone(), machine: OUTSIDE }
    }

    /// The network as seen by clients on the machine [`REMOTE`].
    pub fn remote(&self) -> Outside {
        Outside { net: self.shared.net.clone(), machine: REMOTE }
    }

    /// The size of all frames that were sent, in bytes.
    pub fn bytes_sent(&self) -> u64 {
        self.shared.net.links.bytes_sent()
    }

    /// Number of bytes that a machine has received from other machines. Those of clients don't count.
    pub fn bytes_received(&self, machine: u32) -> u64 {
        self.shared.net.links.bytes_received(machine)
    }

    /// Statistics of the network.
    pub fn traffic(&self) -> Traffic {
        self.shared.net.links.traffic()
    }

    /// Simulated time since the start of this world.
    pub fn elapsed(&self) -> Duration {
        self.shared.began.elapsed()
    }

    /// Breaks all calls between two machines, and prevents new ones. To cut one direction is enough, because
    /// a connection needs both.
    pub fn cut(&self, from: u32, to: u32, cut: bool) {
        self.shared.net.cut(from, to, cut);
    }

    /// Blocks all messages from one machine to another without an error. After the link is unblocked, they
    /// arrive in order.
    pub fn clog(&self, from: u32, to: u32, clogged: bool) {
        self.shared.net.clog(from, to, clogged);
    }

    /// Adds a delay to all messages from one machine to another.
    pub fn slow(&self, from: u32, to: u32, delay: Duration) {
        self.shared.net.links.slow(from, to, delay);
    }

    /// Limits the bandwidth from one machine to another. All calls get equal shares of it. `None` removes the
    /// limit, and machine 0 stands for the clients.
    pub fn set_bandwidth(&self, from: u32, to: u32, bytes_per_s: Option<u64>) {
        self.shared.net.links.set_bandwidth(from, to, bytes_per_s);
    }

    /// Crashes all machines.
    pub fn end(&self) {
        let machines: Vec<Machine> = self.shared.machines.lock().values().cloned().collect();
        machines.iter().for_each(Machine::crash);
    }
}

/// The resolution of tokio's timers. They fire at whole ticks since the start of the runtime.
const TICK: Duration = Duration::from_millis(1);

/// Pauses the runtime's clock, so that time jumps to the next timer when all tasks are idle. A world must start exactly
/// at a tick. Otherwise the real time before the pause would decide which timers fire together.
async fn pause_time() {
    let before = Instant::now();
    let spin = std::time::Instant::now();
    while spin.elapsed() < Duration::from_micros(50) {}
    if Instant::now() != before {
        tokio::time::pause();
    }
    // Binary search for the time until the next tick: the most by which a sleep can grow without ending later.
    let shortest = measure_sleep(TICK).await;
    let mut least = Duration::ZERO;
    let mut most = TICK;
    while shortest != TICK && most - least > Duration::from_nanos(1) {
        let tried = (least + most) / 2;
        if measure_sleep(TICK + tried).await == shortest { least = tried } else { most = tried }
    }
    tokio::time::advance(least).await;
    assert_eq!(measure_sleep(TICK).await, TICK, "the clock isn't at a tick, so runs wouldn't be repeatable");
}

/// Returns how long a sleep really takes. The clock moves by whole ticks in all, wherever tokio ends the sleep.
async fn measure_sleep(duration: Duration) -> Duration {
    let began = Instant::now();
    tokio::time::sleep(duration).await;
    let slept = began.elapsed();
    tokio::time::advance(TICK * slept.div_duration_f64(TICK).ceil() as u32 - slept).await;
    slept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_world_begins_at_a_whole_millisecond_also_where_time_was_real() {
        for _ in 0..3 {
            let world = World::new(WorldOptions::new(1)).await.unwrap();
            let began = Instant::now();
            for us in [1, 500, 1_000] {
                let before = began.elapsed();
                tokio::time::sleep(Duration::from_micros(us)).await;
                assert_eq!(began.elapsed() - before, Duration::from_millis(1), "{us} µs");
            }
            tokio::time::sleep(Duration::from_micros(1_001)).await;
            assert_eq!(world.elapsed(), Duration::from_millis(5));
            tokio::time::resume();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_world_always_begins_at_a_tick() {
        let start = Instant::now();
        for nanos in [0, 1, 2, 499_999, 500_000, 999_999] {
            tokio::time::advance(Duration::from_nanos(nanos)).await;
            World::new(WorldOptions::new(1)).await.unwrap();
            assert_eq!(start.elapsed().as_nanos() % TICK.as_nanos(), 0, "{nanos} ns");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn where_several_threads_run_there_is_no_world() {
        assert_eq!(World::new(WorldOptions::new(1)).await.err(), Some(UnsuitableRuntime::ManyThreads));
    }
}
