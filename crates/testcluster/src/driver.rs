//! Runs the supervisor of a [`crate::TestCluster`]: on a thread of its own, or as a task where the nodes are
//! simulated.
//!
//! A fault that is dropped can't wait until it is healed. So tests only change the desired state, and the
//! driver makes the supervisor follow. Each change has a version, and a test that can wait does so until the
//! driver has reached it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use kvserver::config::Config;
use parking_lot::Mutex;
use simulated::World;
use tokio::runtime::{Handle, Id};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};
use wire::client_faults::ClientFaults;

use crate::error::Error;
use crate::fault_kind::{FaultKind, InForce};
use crate::host::HostKind;
use crate::mode::Mode;
use crate::supervisor::{NodeState, POLL_INTERVAL, Supervisor};

/// How long the nodes may take to follow a change.
const SETTLE_WITHIN: Duration = Duration::from_secs(40);

/// The way in which the nodes end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopMode {
    Crash,
    Stop,
}

/// The state that tests want.
#[derive(Default)]
struct Wanted {
    /// Counts the changes.
    version: u64,
    next_fault: u64,
    in_force: InForce,
    restarts: BTreeSet<u32>,
    over: Option<StopMode>,
}

/// The progress of the driver.
#[derive(Clone, Debug, Default)]
struct Reached {
    /// Version whose faults were injected.
    seen: u64,
    /// Version that the nodes follow.
    settled: u64,
    states: BTreeMap<u32, NodeState>,
    /// Nodes that aren't as wanted, and why.
    wrong: BTreeMap<u32, String>,
}

/// Shared by the driver, the cluster and its faults.
#[derive(Default)]
pub(crate) struct DesiredState {
    wanted: Mutex<Wanted>,
    changed: Notify,
    reached: Mutex<Reached>,
    /// Notifies all tasks that wait for the driver, in the order in which they began to wait.
    advanced: Notify,
}

impl DesiredState {
    fn change<T>(&self, change: impl FnOnce(&mut Wanted) -> T) -> (u64, T) {
        let mut wanted = self.wanted.lock();
        wanted.version += 1;
        let made = change(&mut wanted);
        let version = wanted.version;
        drop(wanted);
        self.changed.notify_one();
        (version, made)
    }

    /// Adds a fault. Returns its number and the version to wait for.
    pub(crate) fn begin(&self, kind: FaultKind) -> (u64, u64) {
        let (version, number) = self.change(|wanted| {
            wanted.next_fault += 1;
            wanted.in_force.insert(wanted.next_fault, kind);
            wanted.next_fault
        });
        (number, version)
    }

    /// Ends faults. Returns the version to wait for.
    pub(crate) fn end(&self, ends: impl Fn(u64, &FaultKind) -> bool) -> u64 {
        self.change(|wanted| wanted.in_force.retain(|number, kind| !ends(*number, kind))).0
    }

    /// Restarts a node, and ends its crashes and pauses. Returns the version to wait for.
    pub(crate) fn restart(&self, node: u32) -> u64 {
        let held = [FaultKind::Crash(node), FaultKind::Pause(node)];
        self.change(|wanted| {
            wanted.in_force.retain(|_, kind| !held.contains(kind));
            wanted.restarts.insert(node)
        })
        .0
    }

    /// The states of the nodes from now on.
    pub(crate) async fn states(&self) -> BTreeMap<u32, NodeState> {
        let (version, ()) = self.change(|_| ());
        self.reach(|reached| reached.seen >= version).await.states
    }

    /// Returns the faults in force.
    pub(crate) fn in_force(&self) -> InForce {
        self.wanted.lock().in_force.clone()
    }

    /// Waits until the nodes follow a version.
    ///
    /// # Errors
    /// The nodes that don't, and why.
    pub(crate) async fn reached(&self, version: u64) -> Result<(), String> {
        let reached = self.reach(|reached| reached.settled >= version).await;
        let wrong: Vec<_> = reached.wrong.iter().map(|(node, why)| format!("node {node}: {why}")).collect();
        if wrong.is_empty() { Ok(()) } else { Err(wrong.join("; ")) }
    }

    async fn reach(&self, is_far_enough: impl Fn(&Reached) -> bool) -> Reached {
        loop {
            let advanced = self.advanced.notified();
            {
                let reached = self.reached.lock();
                if is_far_enough(&reached) {
                    return reached.clone();
                }
            }
            advanced.await;
        }
    }

    fn advance(&self, advance: impl FnOnce(&mut Reached)) {
        advance(&mut self.reached.lock());
        self.advanced.notify_waiters();
    }

    /// Wakes all waiting tasks, because the driver has ended.
    fn finish(&self) {
        self.advance(|reached| {
            *reached = Reached { seen: u64::MAX, settled: u64::MAX, ..Reached::default() }
        });
    }

    async fn drive(self: Arc<Self>, mut supervisor: Supervisor) {
        let mut settles_by = Instant::now() + SETTLE_WITHIN;
        let mut before = InForce::new();
        loop {
            let (version, in_force, restarts, over) = {
                let mut wanted = self.wanted.lock();
                let restarts = std::mem::take(&mut wanted.restarts);
                (wanted.version, wanted.in_force.clone(), restarts, wanted.over)
            };
            if over == Some(StopMode::Stop) {
                supervisor.stop().await;
            }
            if over.is_some() {
                drop(supervisor);
                return self.finish();
            }
            if in_force != before || !restarts.is_empty() {
                settles_by = Instant::now() + SETTLE_WITHIN;
                supervisor.follow(&in_force);
                before = in_force;
            }
            restarts.into_iter().for_each(|node| supervisor.restart(node));
            supervisor.look();
            let unsettled = supervisor.unsettled();
            let is_settled = unsettled.is_empty() || Instant::now() > settles_by;
            self.advance(|reached| {
                reached.seen = version;
                reached.states = supervisor.states();
                if is_settled {
                    reached.settled = version;
                    reached.wrong =
                        unsettled.into_iter().map(|(node, why)| (node, why.to_string())).collect();
                    for (node, state) in &reached.states {
                        // A node that ended because of a fault isn't an error.
                        if let (NodeState::Ended(why), false) = (state, supervisor.is_to_end(*node)) {
                            reached.wrong.insert(*node, why.clone());
                        }
                    }
                }
            });
            let changed = self.changed.notified();
            if is_settled { changed.await } else { drop(timeout(POLL_INTERVAL, changed).await) }
        }
    }
}

/// Drives the nodes of a cluster. The nodes end when this is dropped.
pub(crate) struct Driver {
    pub(crate) desired: Arc<DesiredState>,
    pub(crate) client_faults: ClientFaults,
    runs_on: RunsOn,
}

enum RunsOn {
    Thread(Option<JoinHandle<()>>),
    /// A task in this runtime, which is that of the test.
    Task(World, AbortHandle, Id),
}

impl Driver {
    /// Starts the nodes. [`DesiredState::reached`] of version 1 tells whether they could be started.
    ///
    /// # Errors
    /// If no thread can be created.
    pub(crate) fn start(
        place: HostKind,
        configs: Vec<Config>,
        client_faults: ClientFaults,
    ) -> std::io::Result<Driver> {
        let desired = Arc::new(DesiredState::default());
        desired.change(|_| ());
        let driven = desired.clone();
        let of_nodes = client_faults.clone();
        if let Some(world) = place.world().cloned() {
            let supervisor = Supervisor::start(place, configs, of_nodes, None);
            let task = tokio::spawn(driven.drive(supervisor)).abort_handle();
            return Ok(Driver {
                desired,
                client_faults,
                runs_on: RunsOn::Task(world, task, Handle::current().id()),
            });
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let drive = async move { driven.drive(Supervisor::start(place, configs, of_nodes, None)).await };
        let thread = std::thread::Builder::new()
            .name("supervisor".to_string())
            .spawn(move || runtime.block_on(drive))?;
        Ok(Driver { desired, client_faults, runs_on: RunsOn::Thread(Some(thread)) })
    }

    /// Checks that simulated nodes belong to the caller's runtime. Nothing runs them otherwise.
    pub(crate) fn check_runtime(&self) -> Result<(), Error> {
        match (&self.runs_on, Handle::try_current()) {
            (RunsOn::Task(.., own), Ok(current)) if current.id() != *own => Err(Error::Unsupported {
                mode: Mode::Sim,
                what: "a cluster that several tests share",
                why: "its nodes run in the runtime of the test that started it",
            }),
            _ => Ok(()),
        }
    }

    /// Stops all nodes normally. Returns when they have ended.
    pub(crate) async fn stop(&mut self) {
        self.desired.change(|wanted| wanted.over = Some(StopMode::Stop));
        self.desired.reach(|reached| reached.settled == u64::MAX).await;
        self.end();
    }

    /// Ends all remaining nodes. Returns when they have ended.
    fn end(&mut self) {
        self.desired.change(|wanted| wanted.over = wanted.over.or(Some(StopMode::Crash)));
        match &mut self.runs_on {
            RunsOn::Thread(thread) => {
                // A panic was already reported where it happened, and the nodes ended with the thread.
                let _panicked = thread.take().map(JoinHandle::join);
            }
            RunsOn::Task(world, task, _) => {
                task.abort();
                world.end();
                self.desired.finish();
            }
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.end();
    }
}
