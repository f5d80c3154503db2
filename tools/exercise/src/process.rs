//! The learner's program as a child process, with a line on stdin for each request and one on stdout for each answer.

use std::ffi::OsString;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, ioctl_fionbio, ioctl_fionread};

use crate::solution::{ANSWER_BYTES_MAX, Output, Program};

/// Default maximum time for a step.
pub const TIMEOUT: Duration = Duration::from_secs(5);
/// Number of timeouts that the first step may take, because the program has to start.
const START_TIMEOUTS: u32 = 3;
/// Number of timeouts that a build before the first step may take.
const BUILD_TIMEOUTS: u32 = 24;
/// Maximum length of a step's output on stderr. The end is kept.
const LOG_BYTES_MAX: usize = 16 << 10;
/// Maximum number of lines of stderr in an error.
const LOG_LINES_MAX: usize = 25;
/// Maximum time between two checks whether the program has ended.
const POLL_TIME: Duration = Duration::from_millis(50);

/// A program that starts at its first call. It ends with its children when it is dropped, or when this process dies.
pub struct Process {
    command: Vec<OsString>,
    /// Maximum time for a step.
    pub timeout: Duration,
    running: Option<Running>,
}

struct Running {
    child: Child,
    stdin: ChildStdin,
    stdout: Pipe<ChildStdout>,
    stderr: Pipe<ChildStderr>,
    has_answered: bool,
    _reaper: Reaper,
}

/// A shell that leads the program's process group, and kills the group when its stdin closes. Unlike a signal
/// handler, it also works after `kill -9`.
struct Reaper(Child);

/// An output of the program, with the bytes that were read from it.
struct Pipe<R> {
    reader: Option<R>,
    bytes: Vec<u8>,
}

impl Process {
    /// Takes a program and its arguments. No shell interprets them.
    pub fn new(command: Vec<OsString>) -> Process {
        Process { command, timeout: TIMEOUT, running: None }
    }

    /// Starts the program now, unless it is running.
    ///
    /// # Errors
    /// A sentence for the learner.
    pub fn start(&mut self) -> Result<(), String> {
        let (program, arguments) = self.command.split_first().ok_or("The program has no name.")?;
        if self.running.is_none() {
            let failed = |error| format!("The program `{}` didn't start: {error}.", program.display());
            self.running = Some(Running::start(Command::new(program).args(arguments)).map_err(failed)?);
        }
        Ok(())
    }
}

impl Program for Process {
    fn call(&mut self, request: &str) -> Result<Output, String> {
        self.start()?;
        let running = self.running.as_mut().expect("it has just started");
        let answer = running.exchange(format!("{request}\n").as_bytes(), self.timeout);
        let log = String::from_utf8_lossy(&std::mem::take(&mut running.stderr.bytes)).into_owned();
        // The first output is that of the start, and not of a step.
        let is_first = !std::mem::replace(&mut running.has_answered, true);
        match answer {
            Ok(answer) => Ok(Output { answer, log: if is_first { String::new() } else { log } }),
            Err(error) => {
                self.running = None;
                let lines = log.lines().skip(log.lines().count().saturating_sub(LOG_LINES_MAX));
                Err(lines.fold(format!("The program {error}"), |text, line| text + "\n" + line))
            }
        }
    }
}

impl Running {
    /// Ctrl-Z must not stop a child between leaving this process group and executing its program. Nothing would continue
    /// it, and this process would wait for the start forever.
    fn start(command: &mut Command) -> io::Result<Running> {
        let before = SigSet::from(Signal::SIGTSTP).thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
        let running = Running::spawn(command);
        before.thread_set_mask()?;
        running
    }

    fn spawn(command: &mut Command) -> io::Result<Running> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", "trap '' HUP INT TERM TTIN TTOU TSTP; read line; kill -s KILL 0"]).process_group(0);
        let reaper = Reaper(shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        // Python would order its sets differently in each process, and a replay wouldn't fit.
        command.env("PYTHONHASHSEED", "0").process_group(reaper.0.id().cast_signed());
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let running = Running {
            stdin: child.stdin.take().expect("stdin is piped"),
            stdout: Pipe { reader: child.stdout.take(), bytes: Vec::new() },
            stderr: Pipe { reader: child.stderr.take(), bytes: Vec::new() },
            child,
            has_answered: false,
            _reaper: reaper,
        };
        ioctl_fionbio(&running.stdin, true)?;
        Ok(running)
    }

    /// Sends a request, and returns the next line. An error continues the sentence "The program …".
    fn exchange(&mut self, mut request: &[u8], timeout: Duration) -> Result<String, String> {
        let mut waited = Duration::ZERO;
        let mut building = Duration::ZERO;
        let mut ended = None;
        loop {
            let began = Instant::now();
            if !request.is_empty() {
                match self.stdin.write(request) {
                    Ok(written) => request = &request[written..],
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    // The program has closed its input. Its output or its exit code says why.
                    Err(_) => request = &[],
                }
            }
            let was_ready =
                self.read(!request.is_empty()).map_err(|error| format!("can't be reached: {error}."))?;
            if let Some(line) = self.take_line() {
                return line;
            } else if let Some(status) = ended.filter(|_| !was_ready) {
                return Err(format!("ended before it answered ({status})."));
            } else if !was_ready {
                ended = self.child.try_wait().ok().flatten();
            }
            // The time in which the judge itself was suspended doesn't count.
            let clock = if self.is_building() { &mut building } else { &mut waited };
            *clock += began.elapsed().min(2 * POLL_TIME);
            let limit = timeout.saturating_mul(if self.has_answered { 1 } else { START_TIMEOUTS });
            if waited > limit || building > timeout.saturating_mul(BUILD_TIMEOUTS) {
                let cause = if self.stdout.bytes.is_empty() {
                    "It hangs, or doesn't flush stdout."
                } else {
                    "Its output doesn't end with a newline."
                };
                return Err(format!("didn't answer within its timeout ({timeout:?} for a step). {cause}"));
            }
        }
    }

    /// Whether the program has printed to stderr, as a compiler does, and hasn't read its first request.
    fn is_building(&self) -> bool {
        !self.has_answered
            && !self.stderr.bytes.is_empty()
            && ioctl_fionread(&self.stdin).is_ok_and(|unread| unread > 0)
    }

    /// Waits briefly for a pipe, and reads the outputs. Returns whether a pipe was ready.
    fn read(&mut self, is_writing: bool) -> io::Result<bool> {
        let stdout = self.stdout.reader.as_ref().map(|pipe| PollFd::new(pipe, PollFlags::IN));
        let stderr = self.stderr.reader.as_ref().map(|pipe| PollFd::new(pipe, PollFlags::IN));
        let stdin = is_writing.then(|| PollFd::new(&self.stdin, PollFlags::OUT));
        let mut pipes: Vec<_> = [stdout, stderr, stdin].into_iter().flatten().collect();
        let count = match poll(&mut pipes, Timespec::try_from(POLL_TIME).ok().as_ref()) {
            Err(Errno::INTR) => 0,
            count => count?,
        };
        let mut ready = pipes.iter().map(|pipe| !pipe.revents().is_empty()).collect::<Vec<_>>().into_iter();
        if self.stdout.reader.is_some() && ready.next() == Some(true) {
            self.stdout.read()?;
        }
        if self.stderr.reader.is_some() && ready.next() == Some(true) {
            self.stderr.read()?;
            self.stderr.bytes.drain(..self.stderr.bytes.len().saturating_sub(LOG_BYTES_MAX));
        }
        Ok(count > 0)
    }

    /// Removes the first line of stdout. One that is too long is cut off, and the caller reports its size.
    fn take_line(&mut self) -> Option<Result<String, String>> {
        let bytes = &mut self.stdout.bytes;
        if bytes.len() > ANSWER_BYTES_MAX + 1 && !bytes.contains(&b'\n') {
            return Some(Ok(String::from_utf8_lossy(bytes).into_owned()));
        }
        let end = bytes.iter().position(|byte| *byte == b'\n')?;
        let line = String::from_utf8(bytes.drain(..=end).take(end).collect());
        Some(line.map_err(|_| "printed a line to stdout that isn't UTF-8.".to_string()))
    }
}

impl<R: Read> Pipe<R> {
    fn read(&mut self) -> io::Result<()> {
        let mut buffer = [0; LOG_BYTES_MAX];
        match self.reader.as_mut().map_or(Ok(0), |reader| reader.read(&mut buffer))? {
            0 => self.reader = None,
            length => self.bytes.extend(&buffer[..length]),
        }
        Ok(())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        // This closes its stdin first.
        let _ = self.0.wait();
    }
}
