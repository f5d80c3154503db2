//! The console's own clients on a demo cluster, so that there is something to see.
//!
//! c1 writes the keys k1 to k9, c2 reads them, c3 appends 1, 2, 3 … to a list, and c4 pays from one account
//! to another, if possible in another group. All keys begin with `demo/` and are removed at the end. The
//! clients check all the time that every acknowledged write is there (P6), and that none was executed twice
//! (P9). c5 writes only on request, see [`Load::write`].

mod clients;
mod expected;
mod pace;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::ClientOptions;
use cmdline::durable::{self, FileLock};
use cmdline::failure::Failure;
use cmdline::output;
use connections::context::Context;
use connections::launcher::cluster::DemoDirectory;
use parking_lot::Mutex;
use tokio::sync::{RwLock, RwLockWriteGuard, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::live::Live;
use clients::Order;
pub(super) use clients::Until;
use pace::Pace;

/// Requests per second at the start.
const RATE: u32 = 20;
/// Possible numbers of requests per second, except 0.
const RATES: std::ops::RangeInclusive<u32> = 2..=2000;
/// How long a request may take, including its retries.
const REQUEST_WITHIN: Duration = Duration::from_secs(10);
/// How long the clients may take to end and to remove their keys.
const STOP_WITHIN: Duration = Duration::from_secs(2);

/// The load of a console.
pub(super) struct Load {
    options: ClientOptions,
    demo: DemoDirectory,
    /// Requests per second.
    rate: watch::Sender<u32>,
    /// Whether another console has its clients on this cluster.
    is_taken: AtomicBool,
    /// The clients hold it for reading while they read.
    reads: Arc<RwLock<()>>,
    /// Takes the orders for c5, once the clients were started.
    orders: Mutex<Option<mpsc::Sender<Order>>>,
}

/// The reason why the rate can't be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoLoad {
    /// The rate is out of bounds.
    Rate,
    /// Another console has its clients on this cluster.
    Taken,
}

impl Load {
    pub(super) fn new(demo: DemoDirectory, context: &Context) -> Result<Load, Failure> {
        let options = ClientOptions { timeout: REQUEST_WITHIN, ..context.client_options()? };
        let (is_taken, reads, orders) = Default::default();
        Ok(Load { options, demo, rate: watch::Sender::new(RATE), is_taken, reads, orders })
    }

    /// Returns the directory of the cluster.
    pub(super) fn demo(&self) -> &DemoDirectory {
        &self.demo
    }

    /// Waits until no client reads. None does until the result is dropped.
    pub(super) async fn hold_reads(&self) -> RwLockWriteGuard<'_, ()> {
        self.reads.write().await
    }

    /// Lets c5 write to a group. Returns `None` if the load is off, or the write fails.
    pub(super) async fn write(&self, group: u32, until: Until) -> Option<()> {
        let orders = self.orders.lock().clone().filter(|_| self.rate() > 0)?;
        let (reply, replied) = oneshot::channel();
        orders.send(Order { group, until, reply }).await.ok()?;
        replied.await.ok()
    }

    /// Returns the number of requests per second.
    pub(super) fn rate(&self) -> u32 {
        if self.is_taken.load(Ordering::Relaxed) { 0 } else { *self.rate.borrow() }
    }

    /// Changes the number of requests per second. 0 pauses the clients.
    pub(super) fn set_rate(&self, rate: u32) -> Result<(), NoLoad> {
        if rate != 0 && !RATES.contains(&rate) {
            return Err(NoLoad::Rate);
        }
        if self.is_taken.load(Ordering::Relaxed) {
            return Err(NoLoad::Taken);
        }
        self.rate.send_replace(rate);
        Ok(())
    }

    /// Starts the clients, unless another console has clients on this cluster. They would write the same
    /// keys.
    pub(super) fn start(&self, live: &Arc<Live>) -> Option<RunningLoad> {
        let lock = durable::open_lock(&self.demo.load_lock_path()).ok();
        let lock = lock.filter(|lock| durable::try_lock(lock).is_ok_and(|lock| lock != FileLock::Busy));
        self.is_taken.store(lock.is_none(), Ordering::Relaxed);
        let lock = lock?;
        let over = watch::Sender::new(false);
        let pace = Pace::new(self.rate.subscribe(), over.subscribe());
        let (sender, orders) = mpsc::channel(1);
        *self.orders.lock() = Some(sender);
        let clients =
            clients::run(self.options.clone(), Arc::clone(live), pace, Arc::clone(&self.reads), orders);
        let task = tokio::spawn(async move {
            clients.await;
            // Closing the file isn't enough: a command that is just starting has a copy of its descriptor.
            let _closed_anyway = lock.unlock();
        });
        Some(RunningLoad { over, task })
    }
}

/// Clients that run.
pub(super) struct RunningLoad {
    over: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl RunningLoad {
    /// Ends the clients, and removes their keys.
    pub(super) async fn stop(mut self) {
        self.over.send_replace(true);
        if timeout(STOP_WITHIN, &mut self.task).await.is_err() {
            self.task.abort();
            output::message("the cluster is unreachable, so the keys with the prefix demo/ weren't deleted");
        }
    }
}
