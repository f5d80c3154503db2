//! Writes the log of the process to stderr on a separate thread, so that a slow reader or a hanging disk
//! doesn't delay the node. Lines that don't fit the queue are dropped, and their number is logged.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// Maximum size of the queued lines, in bytes.
const QUEUE_BYTES: usize = 1 << 20;

/// Queues lines without waiting. Clones share the queue.
#[derive(Clone)]
pub(crate) struct LogOutput {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Default)]
struct Queue {
    lines: Vec<u8>,
    dropped: u64,
    is_writing: bool,
}

impl LogOutput {
    /// Starts the thread that writes to `output`.
    ///
    /// # Errors
    /// If the system refuses another thread.
    pub(crate) fn start(output: impl Write + Send + 'static) -> io::Result<LogOutput> {
        let shared = Arc::new(Shared::default());
        let queue = shared.clone();
        std::thread::Builder::new().name("log output".to_string()).spawn(move || queue.write_to(output))?;
        Ok(LogOutput { shared })
    }

    /// Waits until all lines are written, or until the timeout.
    pub(crate) fn flush_within(&self, timeout: Duration) {
        let end = Instant::now() + timeout;
        let mut queue = self.shared.queue.lock();
        while queue.is_writing || !queue.lines.is_empty() {
            if self.shared.changed.wait_until(&mut queue, end).timed_out() {
                return;
            }
        }
    }
}

impl Write for LogOutput {
    /// Queues a whole line, or drops it.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut queue = self.shared.queue.lock();
        if queue.lines.len() + line.len() > QUEUE_BYTES {
            queue.dropped += 1;
        } else {
            queue.lines.extend_from_slice(line);
            self.shared.changed.notify_all();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Shared {
    fn write_to(&self, mut output: impl Write) {
        let mut queue = self.queue.lock();
        loop {
            while queue.lines.is_empty() {
                queue.is_writing = false;
                self.changed.notify_all();
                self.changed.wait(&mut queue);
            }
            queue.is_writing = true;
            let mut lines = std::mem::take(&mut queue.lines);
            let dropped = std::mem::take(&mut queue.dropped);
            parking_lot::MutexGuard::unlocked(&mut queue, || {
                if dropped > 0 {
                    let note =
                        format!("{dropped} lines of this log are missing here: stderr was read too slowly\n");
                    lines.extend_from_slice(note.as_bytes());
                }
                // The node continues without its log.
                let _lost = output.write_all(&lines).and_then(|()| output.flush());
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// A writer that waits for a message before each write.
    struct Gate(mpsc::Receiver<()>, Arc<Mutex<Vec<u8>>>);

    impl Write for Gate {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.recv().map_err(io::Error::other)?;
            self.1.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_stalled_reader_blocks_no_writer_and_lost_lines_are_counted() {
        let (open, gate) = mpsc::channel();
        let written = Arc::new(Mutex::new(Vec::new()));
        let mut log = LogOutput::start(Gate(gate, written.clone())).unwrap();
        log.write_all(b"first\n").unwrap();
        // Wait until the thread has taken the line and is blocked in the write.
        while !log.shared.queue.lock().lines.is_empty() {
            std::thread::yield_now();
        }
        let line = [b'x'; 1024];
        for _ in 0..QUEUE_BYTES / line.len() + 5 {
            log.write_all(&line).unwrap();
        }
        log.flush_within(Duration::from_millis(1));
        assert_eq!(written.lock().len(), 0);
        for _ in 0..2 {
            open.send(()).unwrap();
        }
        log.flush_within(Duration::from_secs(60));
        let written = String::from_utf8(written.lock().clone()).unwrap();
        assert!(written.starts_with("first\nxxx"));
        assert!(written.contains("x5 lines of this log are missing"));
    }
}
