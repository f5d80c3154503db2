//! Writes the log of the process to stderr on a separate thread, so that a slow reader or a hanging disk
//! doesn't delay the node. Lines that don't fit the queue are dropped, and their number is logged.

use std::io::{self, Write};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use parking_lot::Mutex;
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};

/// Maximum number of queued lines. Usual lines then take 1 to 2 MiB.
const QUEUE_LINES_MAX: usize = 8192;

/// The queue of lines, and its thread. Clones share them.
#[derive(Clone)]
pub(crate) struct LogOutput {
    /// Queues a whole line without waiting, or drops it.
    pub(crate) lines: NonBlocking,
    worker: Arc<Mutex<Option<WorkerGuard>>>,
}

impl LogOutput {
    /// Starts the thread that writes to `output`.
    pub(crate) fn start(output: impl Write + Send + 'static) -> LogOutput {
        let dropped = Arc::new(OnceLock::new());
        let builder =
            NonBlockingBuilder::default().buffered_lines_limit(QUEUE_LINES_MAX).thread_name("log output");
        let reporter = LossReporter { output, dropped: dropped.clone(), reported: 0, unchecked_lines: 0 };
        let (lines, worker) = builder.finish(reporter);
        dropped.get_or_init(|| lines.error_counter());
        LogOutput { lines, worker: Arc::new(Mutex::new(Some(worker))) }
    }

    /// Ends the log. Waits until the queued lines are written, or until the timeout.
    pub(crate) fn close_within(&self, timeout: Duration) {
        // A second caller waits for the lock, so that it doesn't end the process before the lines are written.
        let mut worker = self.worker.lock();
        let (closing, closed) = mpsc::channel::<()>();
        let guard = worker.take();
        // If the queue stays full, the guard prints to stdout. That may be the same blocked pipe.
        let _thread = std::thread::Builder::new().spawn(move || drop((guard, closing)));
        let _timed_out = closed.recv_timeout(timeout);
    }
}

/// Writes the lines, and the number of those that the queue has dropped.
struct LossReporter<W> {
    output: W,
    dropped: Arc<OnceLock<ErrorCounter>>,
    reported: usize,
    /// Number of lines written since the last check for losses.
    unchecked_lines: usize,
}

impl<W: Write> Write for LossReporter<W> {
    /// Writes a whole line. The node continues without its log, so errors are ignored.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let _lost = self.output.write_all(line);
        self.unchecked_lines += 1;
        // The queue of a reader that is always too slow never gets empty.
        if self.unchecked_lines > QUEUE_LINES_MAX {
            self.flush()?;
        }
        Ok(line.len())
    }

    /// Reports new losses. The thread calls this whenever it has emptied the queue.
    fn flush(&mut self) -> io::Result<()> {
        let missing = self.dropped.get().map_or(0, ErrorCounter::dropped_lines) - self.reported;
        self.reported += missing;
        self.unchecked_lines = 0;
        if missing > 0 {
            let note = format!("{missing} lines of this log are missing: stderr was read too slowly\n");
            let _lost = self.output.write_all(note.as_bytes());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};

    use super::*;

    #[test]
    fn a_stalled_reader_blocks_no_writer_and_lost_lines_are_counted() {
        let (reader, writer) = io::pipe().unwrap();
        let mut log = LogOutput::start(writer);
        let line = "x".repeat(1023);
        let sent = 2 * QUEUE_LINES_MAX;
        for _ in 0..sent {
            log.lines.write_all(format!("{line}\n").as_bytes()).unwrap();
        }
        let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
        let mut received = 0;
        let mut missing = 0;
        while received + missing < sent {
            match lines.next().unwrap().split_once(" lines of this log are missing") {
                Some((count, _)) => missing += count.parse::<usize>().unwrap(),
                None => received += 1,
            }
        }
        assert!(missing > 0);
        assert_eq!(received + missing, sent);
    }

    #[test]
    fn a_stalled_reader_doesnt_block_the_exit() {
        let (_reader, writer) = io::pipe().unwrap();
        let mut log = LogOutput::start(writer);
        log.lines.write_all(&vec![b'x'; 2 << 20]).unwrap();
        log.close_within(Duration::from_millis(1));
        assert!(log.worker.lock().is_none());
    }
}
