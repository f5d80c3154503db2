//! A simulated machine with its disk, its clock and its faults.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use paxos::ids::MonotonicTime;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use runtime::env::{Env, Listening, Platform as InPlaceOf, Task};
use runtime::fs::Fs;
use runtime::fs::sim::{Loss, SimFs};
use runtime::observe::Observer;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tonic::codegen::{BoxFuture, StdError};
use tonic::service::Routes;
use wire::channel::{Channel, Dial, Timeouts};

use crate::call::{dial, dial_lazily};
use crate::clock::Clock;
use crate::life::Lifetime;
use crate::links::Endpoint;
use crate::net::Net;

/// Reading of all wall clocks at the start of a world, in ms since 1970.
const BEGINNING_MS: u64 = 1_750_000_000_000;
/// Maximum initial reading of a machine's monotonic clock, in µs.
const RAN_US: u64 = 100_000_000_000;
/// Maximum duration of background work, in ms.
const WORK_MS: u64 = 40;
/// Name of the thread that writes a checkpoint.
const CHECKPOINT_THREAD: &str = "checkpoint";
/// When a machine crashes, background work may get as far as one of its next disk operations. This is the
/// maximum number of them.
const CRASH_OPERATIONS_MAX: u64 = 8;

/// A simulated machine. Clones are cheap and refer to the same machine.
#[derive(Clone)]
pub struct Machine {
    host: Arc<Host>,
}

struct Host {
    id: u32,
    net: Arc<Net>,
    began: Instant,
    sync: (Duration, Duration),
    observer: Option<Arc<dyn Observer>>,
    /// Wakes syncs after the disk was stalled.
    disk_resumed: Notify,
    state: Mutex<Inner>,
}

struct Inner {
    rng: SmallRng,
    fs: SimFs,
    clock: Clock,
    /// Whether the disk is stalled, so that no sync completes.
    stalled: bool,
    /// The write speed of the disk, if it is limited.
    disk_bytes_per_s: Option<u64>,
    /// Maximum duration of a checkpoint, if it differs from that of other background work.
    checkpoint_time: Option<Duration>,
    life: Arc<Lifetime>,
    /// Background work of the current run that isn't done yet.
    works: BTreeMap<u64, Box<dyn FnOnce() + Send>>,
    next_work: u64,
}

impl Machine {
    pub(crate) fn new(
        id: u32,
        seed: u64,
        net: Arc<Net>,
        began: Instant,
        sync: (Duration, Duration),
        observer: Option<Arc<dyn Observer>>,
    ) -> Machine {
        let mut rng = SmallRng::seed_from_u64(seed);
        let fs = SimFs::new(rng.next_u64());
        let clock = Clock::new(rng.random_range(0..RAN_US));
        let life = Lifetime::new();
        life.end(None);
        let state = Inner {
            rng,
            fs,
            clock,
            stalled: false,
            disk_bytes_per_s: None,
            checkpoint_time: None,
            life,
            works: BTreeMap::new(),
            next_work: 0,
        };
        Machine {
            host: Arc::new(Host {
                id,
                net,
                began,
                sync,
                observer,
                disk_resumed: Notify::new(),
                state: Mutex::new(state),
            }),
        }
    }

    /// Starts the machine. Returns the environment for its node.
    ///
    /// # Panics
    /// If the machine is running.
    pub fn boot(&self) -> Env {
        let mut state = self.host.state.lock();
        assert!(state.life.is_over(), "machine {} lives", self.host.id);
        state.life = Lifetime::new();
        let alive = Alive { host: self.host.clone(), life: state.life.clone(), fs: state.fs.clone() };
        drop(state);
        let env = Env::on(Arc::new(alive));
        match &self.host.observer {
            Some(observer) => env.watched(observer.clone()),
            None => env,
        }
    }

    /// Whether the machine is running.
    pub fn is_up(&self) -> bool {
        !self.life().is_over()
    }

    /// Why the node ended the last run, if it did so itself.
    pub fn ended(&self) -> Option<String> {
        self.life().why()
    }

    /// Spawns a task on the machine. It ends with the current run.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.life().spawn(Box::pin(task));
    }

    /// Crashes the machine. Unsynced data may be lost or torn. At random, the machine may also reboot, which
    /// restarts its clock at zero.
    pub fn crash(&self) {
        let life = self.life();
        if life.end(None) {
            self.host.lose();
        }
        life.mark_dead();
    }

    /// Stops the machine after its node has shut down normally. No data is lost.
    pub fn end(&self) {
        let life = self.life();
        if life.end(None) {
            self.host.net.died(self.host.id);
            let mut state = self.host.state.lock();
            state.works.clear();
            state.fs = state.fs.crash(Loss::Nothing);
        }
        life.mark_dead();
    }

    /// Pauses all tasks of the machine. Its clock continues, and messages to it are delayed.
    pub fn pause(&self) {
        self.life().pause();
    }

    /// Resumes all tasks of the machine.
    pub fn resume(&self) {
        self.life().resume();
    }

    /// The machine's disk.
    pub fn disk(&self) -> SimFs {
        self.host.state.lock().fs.clone()
    }

    /// A copy of the disk with its current contents, without faults.
    pub fn copy_disk(&self) -> SimFs {
        let mut state = self.host.state.lock();
        let seed = state.rng.next_u64();
        let copy = state.fs.fork(seed);
        copy.spare_sync();
        copy.hold_syncs(false);
        copy.set_capacity(None);
        copy
    }

    /// Replaces the disk and returns the old one.
    ///
    /// # Panics
    /// If the machine is running.
    pub fn replace_disk(&self, disk: SimFs) -> SimFs {
        let mut state = self.host.state.lock();
        assert!(state.life.is_over(), "machine {} lives", self.host.id);
        std::mem::replace(&mut state.fs, disk)
    }

    /// Makes the next sync fail. This ends the current run, as it would end a process.
    pub fn fail_sync(&self) {
        self.disk().fail_sync(1);
    }

    /// Cancels [`Machine::fail_sync`] if no sync has failed yet.
    pub fn spare_sync(&self) {
        self.disk().spare_sync();
    }

    /// Limits the free space on the disk, in bytes. `None` removes the limit.
    pub fn limit_disk(&self, free_bytes: Option<u64>) {
        let disk = self.disk();
        disk.set_capacity(free_bytes.map(|free| disk.used_bytes() + free));
    }

    /// Limits the write speed of the disk. A sync of the log then waits for all bytes that were written since the
    /// last one, including those of checkpoints.
    pub fn set_disk_speed(&self, bytes_per_s: Option<u64>) {
        self.host.state.lock().disk_bytes_per_s = bytes_per_s;
    }

    /// Lets each new checkpoint take between half of this time and all of it, like that of a large state. With `None`, it
    /// takes as long as other background work.
    pub fn set_checkpoint_time(&self, time: Option<Duration>) {
        self.host.state.lock().checkpoint_time = time;
    }

    /// While the disk is stalled, no sync completes.
    pub fn stall_disk(&self, stalled: bool) {
        self.host.state.lock().stalled = stalled;
        self.host.disk_resumed.notify_waiters();
    }

    /// Sets the deviation of the machine's clock from true time, in parts per million. The clock is too fast
    /// if `ppm` is positive, too slow if it is negative.
    pub fn drift_clock(&self, ppm: i32) {
        self.host.state.lock().clock.drift(ppm);
    }

    /// Moves the machine's clock forward, as if the machine had been suspended.
    pub fn jump_clock(&self, by: Duration) {
        self.host.state.lock().clock.jump(by);
    }

    fn life(&self) -> Arc<Lifetime> {
        self.host.state.lock().life.clone()
    }
}

impl Host {
    /// Simulates a power failure. Unsynced data may be lost, and background work may complete a few more disk
    /// operations.
    fn lose(&self) {
        self.net.died(self.id);
        let mut state = self.state.lock();
        let works = std::mem::take(&mut state.works);
        let crash_at = state.rng.random_range(1..=CRASH_OPERATIONS_MAX);
        let is_under_way = state.rng.random_bool(0.5);
        let reboots = state.rng.random_bool(0.5);
        let fs = state.fs.clone();
        drop(state);
        if is_under_way {
            fs.power_off_at(crash_at);
            for work in works.into_values() {
                work();
            }
        }
        let mut state = self.state.lock();
        state.fs = fs.crash(Loss::Random);
        if reboots {
            state.clock.restart();
        }
    }
}

/// The platform of a node during one run of its machine.
struct Alive {
    host: Arc<Host>,
    life: Arc<Lifetime>,
    /// Fails after the end of the run, so that remaining tasks can't write anything.
    fs: SimFs,
}

impl Alive {
    fn place(&self) -> Endpoint {
        Endpoint { machine: self.host.id, life: Some(self.life.clone()) }
    }
}

impl Dial for Alive {
    fn dial(&self, address: &str, timeouts: Timeouts) -> BoxFuture<Channel, StdError> {
        Box::pin(dial(self.host.net.clone(), self.place(), address.to_string(), timeouts))
    }
}

/// Stops listening when dropped.
struct Unlisten {
    net: Arc<Net>,
    address: String,
    number: u64,
}

impl Drop for Unlisten {
    fn drop(&mut self) {
        self.net.unlisten(&self.address, self.number);
    }
}

impl InPlaceOf for Alive {
    fn now(&self) -> MonotonicTime {
        MonotonicTime(self.host.state.lock().clock.now())
    }

    fn until(&self, us: u64) -> Duration {
        self.host.state.lock().clock.until(us)
    }

    fn unix_ms(&self) -> u64 {
        let since = u64::try_from(self.host.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        BEGINNING_MS + since
    }

    fn spawn(&self, task: Task) {
        self.life.spawn(task);
    }

    fn work(&self, thread: &str, work: Box<dyn FnOnce() + Send>) {
        let mut state = self.host.state.lock();
        if self.life.is_over() {
            drop(state);
            return;
        }
        let number = state.next_work;
        state.next_work += 1;
        state.works.insert(number, work);
        let takes = match state.checkpoint_time.filter(|_| thread == CHECKPOINT_THREAD) {
            Some(time) => state.rng.random_range(time / 2..=time),
            None => Duration::from_millis(state.rng.random_range(1..=WORK_MS)),
        };
        drop(state);
        let host = self.host.clone();
        self.life.spawn(Box::pin(async move {
            tokio::time::sleep(takes).await;
            let work = host.state.lock().works.remove(&number);
            if let Some(work) = work {
                work();
            }
        }));
    }

    fn random_seed(&self) -> u64 {
        self.host.state.lock().rng.next_u64()
    }

    fn fs(&self) -> Arc<dyn Fs> {
        Arc::new(self.fs.clone())
    }

    fn sync_pause(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let host = self.host.clone();
        let mut state = host.state.lock();
        let (least, most) = host.sync;
        let bytes = self.fs.take_written_bytes();
        let writing_s = state.disk_bytes_per_s.map_or(0.0, |speed| bytes as f64 / speed as f64);
        let until =
            Instant::now() + Duration::from_secs_f64(writing_s) + state.rng.random_range(least..=most);
        drop(state);
        Box::pin(async move {
            sleep_until(until).await;
            loop {
                let disk_resumed = host.disk_resumed.notified();
                if !host.state.lock().stalled {
                    return;
                }
                disk_resumed.await;
            }
        })
    }

    fn listen(&self, address: &str, routes: Routes) -> Result<Listening, String> {
        let net = self.host.net.clone();
        let number = net.listen(address, self.place(), routes)?;
        Ok(Listening::new(Unlisten { net, address: address.to_string(), number }))
    }

    fn dial_lazily(&self, address: &str, timeouts: Timeouts) -> Channel {
        dial_lazily(self.host.net.clone(), self.place(), address.to_string(), timeouts)
    }

    fn end(&self, why: &str) {
        if self.life.end(Some(why)) {
            self.host.lose();
            // The current task belongs to this run, so it is dropped when it yields.
            let life = self.life.clone();
            tokio::spawn(async move { life.mark_dead() });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;
    use crate::world::{World, WorldOptions};

    const MS: Duration = Duration::from_millis(1);

    async fn machine(seed: u64) -> Machine {
        World::new(WorldOptions::new(seed)).await.unwrap().machine(1)
    }

    fn alive(machine: &Machine) -> Arc<dyn InPlaceOf> {
        machine.boot().platform().unwrap().clone()
    }

    #[tokio::test]
    async fn synced_data_survives_a_restart_but_handles_do_not() {
        let machine = machine(1).await;
        let path = Path::new("/data/file");
        let first = alive(&machine);
        let file = first.fs().create(path).unwrap();
        file.write_at(b"synced", 0).unwrap();
        file.sync_data().unwrap();
        first.fs().sync_dir(Path::new("/data")).unwrap();
        file.write_at(b"SYNCED", 0).unwrap();
        first.end("told to");
        assert_eq!((machine.is_up(), machine.ended().as_deref()), (false, Some("told to")));
        assert!(file.write_at(b"zombie", 0).is_err());
        assert!(first.fs().open(path).is_err());
        assert!(first.listen("10.0.0.1:1", Routes::default()).is_err());
        let second = alive(&machine);
        let mut found = [0; 6];
        second.fs().open(path).unwrap().read_at(&mut found, 0).unwrap();
        assert!(&found == b"synced" || &found == b"SYNCED");
        assert!(first.fs().open(path).is_err(), "still dead");
    }

    #[tokio::test]
    async fn work_is_done_once_later_and_at_a_crash_at_most_half() {
        let machine = machine(1).await;
        let done = Arc::new(AtomicU32::new(0));
        let work = |alive: &Arc<dyn InPlaceOf>| {
            let done = done.clone();
            let fs = alive.fs();
            alive.work(
                "test",
                Box::new(move || {
                    let whole =
                        (0..2 * CRASH_OPERATIONS_MAX).all(|n| fs.create(Path::new(&format!("/{n}"))).is_ok());
                    done.fetch_add(1 + 100 * u32::from(whole), Ordering::Relaxed);
                }),
            );
        };
        let first = alive(&machine);
        work(&first);
        assert_eq!(done.load(Ordering::Relaxed), 0);
        tokio::time::sleep(Duration::from_millis(WORK_MS + 1)).await;
        assert_eq!(done.swap(0, Ordering::Relaxed), 101);
        machine.crash();
        for _ in 0..20 {
            work(&alive(&machine));
            machine.crash();
            tokio::time::sleep(Duration::from_millis(WORK_MS + 1)).await;
        }
        let begun = done.load(Ordering::Relaxed);
        assert!(0 < begun, "{begun} of 20 were under way, none came to its end");
        assert!(begun < 20, "{begun} of 20 were under way, none came to its end");
    }

    #[tokio::test]
    async fn only_checkpoints_take_the_checkpoint_time() {
        let machine = machine(1).await;
        machine.set_checkpoint_time(Some(4_000 * MS));
        let life = alive(&machine);
        for (thread, range) in [(CHECKPOINT_THREAD, 2_000..=4_001), ("snapshot", 1..=u128::from(WORK_MS))] {
            let (done, is_done) = tokio::sync::oneshot::channel();
            let began = Instant::now();
            life.work(thread, Box::new(move || done.send(()).unwrap()));
            is_done.await.unwrap();
            assert!(range.contains(&began.elapsed().as_millis()), "{thread}: {:?}", began.elapsed());
        }
    }

    #[tokio::test]
    async fn a_sync_takes_its_time_and_more_while_the_disk_stalls() {
        let machine = machine(1).await;
        let life = alive(&machine);
        tokio::time::timeout(5 * MS, life.sync_pause()).await.unwrap();
        machine.stall_disk(true);
        let mut pause = life.sync_pause();
        assert!(tokio::time::timeout(10_000 * MS, &mut pause).await.is_err());
        machine.stall_disk(false);
        tokio::time::timeout(MS, pause).await.unwrap();
    }

    #[tokio::test]
    async fn a_slow_disk_delays_the_sync_after_a_long_write() {
        let machine = machine(1).await;
        machine.set_disk_speed(Some(1_000));
        let life = alive(&machine);
        life.fs().create(Path::new("/file")).unwrap().write_at(&[1; 3_000], 0).unwrap();
        for seconds in [3, 0] {
            let began = Instant::now();
            life.sync_pause().await;
            assert_eq!(began.elapsed().as_secs(), seconds);
        }
    }

    #[tokio::test]
    async fn one_seed_makes_the_same_machine_again() {
        let drawn = async |seed| {
            let life = alive(&machine(seed).await);
            (life.random_seed(), life.now(), life.unix_ms())
        };
        assert_eq!(drawn(1).await, drawn(1).await);
        assert_ne!(drawn(1).await.0, drawn(2).await.0);
    }
}
