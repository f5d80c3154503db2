//! The messages between `kvctl` and its guard. They are lines of JSON on a socket, which is the guard's stdin.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net;
use std::time::Duration;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use rustix::time::{ClockId, clock_gettime};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::UnixStream;

/// A message from `kvctl` to the guard. Signals are numbers.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) enum Order {
    /// Start the command. A job with a deadline lasts until all its processes have ended.
    Start { deadline: Option<Duration>, can_lend_terminal: bool },
    /// Kill all processes when [`now`] reaches this time.
    Deadline(Duration),
    /// Pass a signal to the command. If it has ended, the processes that it left get the signal.
    Pass(i32),
    /// Send a signal to all processes.
    Signal(i32),
    /// Send a signal to the processes outside the group of the command.
    SignalOthers(i32),
    /// Stop all processes.
    Suspend,
    /// Continue all processes, unless the guard has sent [`Report::Suspended`] more often than `kvctl` has seen.
    Resume { suspensions: u64 },
    /// Kill all processes.
    Kill,
    /// Exit, and leave the remaining processes alone.
    Dismiss,
}

/// A message from the guard to `kvctl`.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) enum Report {
    /// The command runs with this pid, which also names its process group.
    Started(i32),
    /// The command can't be executed, because of this OS error.
    Failed(i32),
    /// This signal has stopped the command.
    Stopped(i32),
    /// The guard of an enclosing job has had all processes stopped. They wait for [`Order::Resume`].
    Suspended,
    /// The command has ended with this wait status. Processes that it started may remain.
    Exited(i32),
    /// The deadline has passed, so the guard kills all processes.
    Expired,
    /// All processes have ended.
    Gone,
}

/// One end of the socket.
pub(super) struct Link(Lines<BufReader<UnixStream>>);

impl Link {
    /// Sends the stdin of the command to the guard.
    pub(super) fn to_guard(socket: net::UnixStream, stdin: BorrowedFd<'_>) -> io::Result<Link> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        let descriptors = [stdin];
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        sendmsg(&socket, &[IoSlice::new(b"\n")], &mut control, SendFlags::empty())?;
        Link::new(socket)
    }

    /// Receives the stdin of the command from `kvctl`.
    pub(super) fn to_kvctl(socket: net::UnixStream) -> io::Result<(Link, OwnedFd)> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        recvmsg(&socket, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::empty())?;
        let stdin = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
            _ => None,
        });
        let stdin = stdin.ok_or(io::ErrorKind::UnexpectedEof)?;
        fcntl_setfd(&stdin, FdFlags::CLOEXEC)?;
        Ok((Link::new(socket)?, stdin))
    }

    fn new(socket: net::UnixStream) -> io::Result<Link> {
        socket.set_nonblocking(true)?;
        Ok(Link(BufReader::new(UnixStream::from_std(socket)?).lines()))
    }

    /// Sends a message. If the other process has ended, [`Link::receive`] says so.
    pub(super) async fn send(&mut self, message: impl Serialize) {
        let line = format!("{}\n", serde_json::json!(message));
        let _ended = self.0.get_mut().write_all(line.as_bytes()).await;
    }

    /// Returns the next message, or `None` if the other process has ended. If the future is dropped, no message is lost.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.0.next_line().await.ok()??).ok()
    }

    /// Discards messages forever, so that the other process never blocks.
    pub(super) async fn drain(&mut self) {
        while let Ok(Some(_)) = self.0.next_line().await {}
        std::future::pending().await
    }
}

/// Reads a clock that all processes share, and that counts on while the machine sleeps.
pub(super) fn now() -> Duration {
    #[cfg(target_os = "linux")]
    const CLOCK: ClockId = ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    const CLOCK: ClockId = ClockId::Monotonic;
    Duration::try_from(clock_gettime(CLOCK)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_drained_link_takes_more_than_its_buffer() {
        let (one, other) = net::UnixStream::pair().unwrap();
        let mut sender = Link::new(one).unwrap();
        let mut receiver = Link::new(other).unwrap();
        let sent = async {
            for _ in 0..1000 {
                sender.send("x".repeat(1000)).await;
            }
        };
        tokio::select! {
            () = receiver.drain() => panic!("draining has ended"),
            sent = tokio::time::timeout(Duration::from_secs(30), sent) => sent.unwrap(),
        }
    }
}
