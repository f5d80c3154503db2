//! A node on a thread with a tokio runtime of its own. The thread can be paused, and ended at once.
//!
//! The node is independent of the test's runtime: a test that blocks its thread doesn't stop the cluster.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, mpsc as channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::runtime::Builder;
use tokio::sync::mpsc;

use super::Host;

/// How long background work of a node, such as a checkpoint, may take to end.
const END_WITHIN: Duration = Duration::from_secs(5);
/// How long a checkpoint may go on writing after its node has ended.
const UNLOCKED_WITHIN: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(2);

enum ThreadCommand {
    /// Pause until the sender of this is gone.
    Pause(channel::Receiver<()>),
    /// End at once. Only what was handed to the log is still written.
    Crash,
    /// Stop normally.
    Stop,
}

/// A node on a thread.
pub(crate) struct Thread {
    commands: mpsc::UnboundedSender<ThreadCommand>,
    /// The thread pauses until this is dropped.
    pause: Option<channel::Sender<()>>,
    /// Set when the node has started or failed to start.
    started: Arc<OnceLock<Result<(), String>>>,
    thread: Option<JoinHandle<()>>,
    data_dir: PathBuf,
}

impl Thread {
    /// Runs `start` on a new thread. The node writes only to `data_dir`. `start` returns the function that
    /// stops the node normally.
    pub(crate) fn start<Stop: AsyncFnOnce()>(
        name: String,
        data_dir: &Path,
        start: impl AsyncFnOnce() -> Result<Stop, String> + Send + 'static,
    ) -> Result<Thread, String> {
        let started = Arc::new(OnceLock::new());
        let result = started.clone();
        let (commands, receiver) = mpsc::unbounded_channel();
        let thread = std::thread::Builder::new()
            .name(name)
            .spawn(move || live(start, receiver, &result))
            .map_err(|error| error.to_string())?;
        Ok(Thread { commands, pause: None, started, thread: Some(thread), data_dir: data_dir.to_path_buf() })
    }
}

impl Host for Thread {
    fn serves(&mut self) -> bool {
        self.pause.is_none() && self.thread.is_some() && self.started.get() == Some(&Ok(()))
    }

    fn ended(&mut self) -> Option<String> {
        match self.started.get() {
            Some(Err(why)) => Some(why.clone()),
            _ if self.thread.as_ref().is_some_and(|thread| !thread.is_finished()) => None,
            _ => Some("its thread ended".to_string()),
        }
    }

    fn pause(&mut self) {
        let (hold, held) = channel::channel();
        let _may_have_ended = self.commands.send(ThreadCommand::Pause(held));
        self.pause = Some(hold);
    }

    fn resume(&mut self) {
        self.pause = None;
    }

    /// Returns when the thread has ended.
    fn crash(&mut self) {
        let _may_have_ended = self.commands.send(ThreadCommand::Crash);
        self.pause = None;
        if let Some(thread) = self.thread.take() {
            // A panic of the thread was reported where it happened.
            let _panicked = thread.join();
            await_unlocked(&self.data_dir.join("lock"));
        }
    }

    fn stop(&mut self) {
        let _may_have_ended = self.commands.send(ThreadCommand::Stop);
        self.pause = None;
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        self.crash();
    }
}

/// Background work of a node that writes to its directory holds this lock.
fn await_unlocked(lock: &Path) {
    let began = Instant::now();
    while began.elapsed() < UNLOCKED_WITHIN {
        match File::open(lock).map(|file| file.try_lock()) {
            Ok(Err(std::fs::TryLockError::WouldBlock)) => std::thread::sleep(POLL),
            Ok(_) | Err(_) => return,
        }
    }
}

fn live<Stop: AsyncFnOnce()>(
    start: impl AsyncFnOnce() -> Result<Stop, String>,
    mut commands: mpsc::UnboundedReceiver<ThreadCommand>,
    started: &OnceLock<Result<(), String>>,
) {
    let runtime = match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            let _only_here = started.set(Err(error.to_string()));
            return;
        }
    };
    runtime.block_on(async {
        let stop = start().await;
        let _only_here = started.set(stop.as_ref().map(|_| ()).map_err(String::clone));
        let Ok(stop) = stop else { return };
        loop {
            match commands.recv().await {
                // Blocks everything on this thread, as intended.
                Some(ThreadCommand::Pause(held)) => while held.recv().is_ok() {},
                Some(ThreadCommand::Stop) => return stop().await,
                Some(ThreadCommand::Crash) | None => return,
            }
        }
    });
    runtime.shutdown_timeout(END_WITHIN);
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A thread that counts every millisecond, its counter, and the number of normal stops.
    fn counting() -> (Thread, Arc<AtomicU64>, Arc<AtomicU64>) {
        let count = Arc::new(AtomicU64::new(0));
        let stops = Arc::new(AtomicU64::new(0));
        let counted = count.clone();
        let stopped = stops.clone();
        let start = async move || {
            tokio::spawn(async move {
                loop {
                    counted.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            });
            Ok(async move || {
                stopped.fetch_add(1, Ordering::Relaxed);
            })
        };
        (Thread::start("counting".to_string(), Path::new("/nowhere"), start).unwrap(), count, stops)
    }

    /// Waits until the counter grows.
    fn await_progress(count: &AtomicU64) {
        let before = count.load(Ordering::Relaxed);
        let began = Instant::now();
        while count.load(Ordering::Relaxed) == before {
            assert!(began.elapsed() < TIMEOUT, "the thread doesn't run");
            std::thread::sleep(POLL);
        }
    }

    /// Waits until the counter has kept its value for 200 ms.
    fn await_standstill(count: &AtomicU64) {
        let began = Instant::now();
        loop {
            let before = count.load(Ordering::Relaxed);
            std::thread::sleep(Duration::from_millis(200));
            if count.load(Ordering::Relaxed) == before {
                return;
            }
            assert!(began.elapsed() < TIMEOUT, "the thread still runs");
        }
    }

    #[test]
    fn a_paused_thread_stands_still_and_a_crashed_one_is_gone() {
        let (mut thread, count, stops) = counting();
        await_progress(&count);
        thread.pause();
        await_standstill(&count);
        thread.resume();
        await_progress(&count);
        thread.pause();
        thread.crash();
        assert_eq!(Arc::strong_count(&count), 1, "the task that counts is gone");
        assert_eq!(stops.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn one_that_is_stopped_ends_in_good_order_and_one_that_is_dropped_crashes() {
        let (mut thread, _, stops) = counting();
        thread.stop();
        drop(thread);
        assert_eq!(stops.load(Ordering::Relaxed), 1);
        let (thread, count, stops) = counting();
        drop(thread);
        assert_eq!((Arc::strong_count(&count), stops.load(Ordering::Relaxed)), (1, 0));
    }

    #[test]
    fn it_has_ended_when_nothing_writes_into_its_directory_any_more() {
        let dir = tempfile::tempdir().unwrap();
        let lock = File::create(dir.path().join("lock")).unwrap();
        lock.lock().unwrap();
        let start = async || Ok(async || {});
        let thread = Thread::start("writing".to_string(), dir.path(), start).unwrap();
        let began = Instant::now();
        let writer = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(300));
            drop(lock);
        });
        drop(thread);
        assert!(began.elapsed() > Duration::from_millis(250));
        writer.join().unwrap();
    }

    #[test]
    fn a_failed_start_reports_its_reason() {
        let start = async || Err::<fn() -> std::future::Ready<()>, _>("no room".to_string());
        let mut failed = Thread::start("failing".to_string(), Path::new("/nowhere"), start).unwrap();
        while failed.ended().is_none() {
            std::thread::sleep(Duration::from_millis(1));
        }
        assert_eq!((failed.serves(), failed.ended().as_deref()), (false, Some("no room")));
    }
}
