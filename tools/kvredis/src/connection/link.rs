//! The socket of a connection, with its buffers.
//!
//! It goes on reading while replies wait to be sent, because many clients send a whole pipeline before they read.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::budget::Reservation;
use crate::bus::Mailbox;
use crate::commands::Command;
use crate::gateway::Gateway;
use crate::limits::{STALL_TIMEOUT, STRING_BYTES_MAX, UNREAD_MESSAGE_BYTES_MAX};
use crate::peer::Peer;
use crate::resp::Reply;

/// Size of the buffers that an idle connection keeps, and maximum size of a read.
const BUFFER_BYTES: usize = 16 << 10;
/// Maximum size of a reply that is sent even without room in the budget. Acknowledgements and errors are smaller.
const SMALL_REPLY_BYTES: usize = 512;
/// Maximum time for which a closing connection discards input. Unread input would make TCP drop the last reply.
const LINGER: Duration = Duration::from_secs(1);

pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for T {}

pub(super) struct Link {
    pub(super) gateway: Arc<Gateway>,
    pub(super) peer: Arc<Peer>,
    pub(super) input: BytesMut,
    /// Whether input has arrived during a command, and the parser hasn't seen it yet.
    pub(super) has_new_input: bool,
    /// Whether the input has ended during a command that was late. The client has probably given up on it.
    pub(super) has_left: bool,
    pub(super) mailbox: Option<Arc<Mailbox>>,
    shutdown: watch::Receiver<()>,
    socket: Box<dyn Socket>,
    output: BytesMut,
    /// The largest size of `output` since it was empty.
    output_peak: usize,
    memory: Reservation,
    is_over_budget: bool,
    has_missed_message: bool,
    /// Whether an injected fault has dropped a reply. No further one is sent, and the connection must end.
    has_dropped_reply: bool,
}

impl Link {
    pub(super) fn new(
        socket: Box<dyn Socket>,
        gateway: Arc<Gateway>,
        peer: Peer,
        shutdown: watch::Receiver<()>,
    ) -> Link {
        Link {
            memory: gateway.budget.reserve(),
            peer: Arc::new(peer),
            input: BytesMut::new(),
            has_new_input: false,
            has_left: false,
            output: BytesMut::new(),
            output_peak: 0,
            is_over_budget: false,
            has_missed_message: false,
            has_dropped_reply: false,
            mailbox: None,
            shutdown,
            socket,
            gateway,
        }
    }

    /// Applies the injected faults of a demo to commands that are about to run.
    pub(super) async fn hold_back(&self) -> io::Result<()> {
        match &self.peer.faults {
            Some(faults) if !Box::pin(faults.hold_back()).await => Err(io::ErrorKind::ConnectionReset.into()),
            _ => Ok(()),
        }
    }

    /// Counts commands that have run, if they are writes. An injected fault may then drop their reply.
    pub(super) fn count_write(&mut self, commands: &[Command], reply: &Reply) {
        if let Some(faults) = &self.peer.faults
            && commands.iter().any(|command| command.spec.may_write())
            && !matches!(reply, Reply::Error(_) | Reply::NullArray)
        {
            self.has_dropped_reply |= faults.take_reply();
        }
    }

    /// Fails if a reply was dropped, after it has sent the earlier ones.
    pub(super) async fn break_after_drop(&mut self) -> io::Result<()> {
        if !self.has_dropped_reply {
            return Ok(());
        }
        self.drain().await?;
        Err(io::ErrorKind::ConnectionReset.into())
    }

    pub(super) fn send(&mut self, reply: &Reply) {
        self.send_within(reply, SMALL_REPLY_BYTES);
    }

    /// Sends a reply that may be the only copy of removed data, even without room in the budget. Its round had that room.
    pub(super) fn send_removed(&mut self, reply: &Reply) {
        self.send_within(reply, usize::MAX);
    }

    fn send_within(&mut self, reply: &Reply, excess_max: usize) {
        if self.has_dropped_reply {
            return;
        }
        let size = reply.size();
        let peak = self.output_peak.max(self.output.len() + size);
        if self.memory.resize(peak).is_err() {
            self.is_over_budget = true;
            if size > excess_max {
                return self.send(&Reply::error(
                    "UNKNOWN the command ran, but the gateway has no memory for its reply",
                ));
            }
        }
        if let Reply::Error(text) = reply {
            self.gateway.stats.lock().count_error(text);
        }
        self.output_peak = peak;
        self.output.reserve(size);
        reply.encode(self.peer.state.lock().protocol, &mut self.output);
    }

    /// Waits for more input. Returns `false` at its end.
    pub(super) async fn read(&mut self) -> io::Result<bool> {
        if self.input.capacity() - self.input.len() < BUFFER_BYTES / 4 {
            self.input.reserve(BUFFER_BYTES);
        }
        match self.socket.read_buf(&mut (&mut self.input).limit(BUFFER_BYTES)).await {
            // Many clients close TLS without a last message.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
            result => Ok(result? > 0),
        }
    }

    /// Like [`Link::read`], and sends replies and messages meanwhile. A missed message ends the input.
    pub(super) async fn receive(&mut self) -> io::Result<bool> {
        loop {
            self.forward_messages();
            if self.has_missed_message {
                return Ok(false);
            }
            let Some(mailbox) = self.mailbox.clone() else { return self.read_and_send().await };
            tokio::select! {
                biased;
                is_open = self.read_and_send() => return is_open,
                () = mailbox.changed() => {}
            }
        }
    }

    /// Buffers the input of a blocked connection until the gateway closes it. Fails if the client leaves or sends too much.
    pub(super) async fn until_closed(&mut self) -> io::Result<()> {
        let mut shutdown = self.shutdown.clone();
        let mut memory = self.gateway.budget.reserve();
        while self.input.len() <= STRING_BYTES_MAX && memory.resize(self.input.len()).is_ok() {
            tokio::select! {
                biased;
                _ = shutdown.changed() => return Ok(()),
                is_open = self.receive() => if !is_open? {
                    return if self.has_missed_message { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
                },
            }
        }
        self.send(&Reply::error("ERR a blocked connection has sent more than 8 MiB, or --memory is full"));
        Err(io::ErrorKind::OutOfMemory.into())
    }

    /// Runs `work` for as long as the client is known to wait for it. Returns `None` if the client leaves, if it sends too
    /// much to find that out, or if the gateway stops.
    pub(super) async fn while_present<F: Future>(&mut self, work: F) -> Option<F::Output> {
        let mut work = pin!(work);
        let mut shutdown = self.shutdown.clone();
        let mut memory = self.gateway.budget.reserve();
        while !self.has_left
            && self.input.len() <= STRING_BYTES_MAX
            && memory.resize(self.input.len()).is_ok()
        {
            tokio::select! {
                biased;
                is_open = self.read_and_send() => {
                    self.has_left = !is_open.unwrap_or(false);
                    self.has_new_input |= !self.has_left;
                }
                output = &mut work => return Some(output),
                _ = shutdown.changed() => break,
            }
        }
        None
    }

    pub(super) fn forward_messages(&mut self) {
        let Some(mailbox) = self.mailbox.as_ref().filter(|_| !self.has_missed_message) else { return };
        let has_room = self.output.len() <= UNREAD_MESSAGE_BYTES_MAX;
        let Some(messages) = mailbox.take().filter(|messages| {
            let bytes = self.output.len() + messages.iter().map(Reply::size).sum::<usize>();
            messages.is_empty() || (has_room && self.memory.resize(self.output_peak.max(bytes)).is_ok())
        }) else {
            self.gateway.stats.lock().dropped_subscribers += 1;
            self.has_missed_message = true;
            return;
        };
        for message in &messages {
            message.encode(self.peer.state.lock().protocol, &mut self.output);
        }
        self.output_peak = self.output_peak.max(self.output.len());
    }

    async fn read_and_send(&mut self) -> io::Result<bool> {
        poll_fn(|context| {
            let _is_sent = self.poll_send(context)?;
            pin!(self.read()).poll(context)
        })
        .await
    }

    /// Sends replies while `work` runs. The next `receive` reports a broken socket.
    pub(super) async fn send_during<F: Future + Unpin>(&mut self, mut work: F) -> F::Output {
        poll_fn(|context| {
            let _is_sent = self.poll_send(context);
            Pin::new(&mut work).poll(context)
        })
        .await
    }

    /// Whether the client must read its replies before it may go on.
    pub(super) fn is_congested(&self, bytes_max: usize) -> bool {
        self.is_over_budget || self.output.len() > bytes_max
    }

    /// Sends all replies. Fails if the client stops reading.
    pub(super) async fn drain(&mut self) -> io::Result<()> {
        loop {
            let before = self.output.len();
            match timeout(STALL_TIMEOUT, poll_fn(|context| self.poll_send(context))).await {
                Ok(result) => return result,
                Err(elapsed) if self.output.len() == before => return Err(elapsed.into()),
                Err(_) => {}
            }
        }
    }

    pub(super) async fn close(mut self) -> io::Result<()> {
        self.drain().await?;
        let linger = async {
            self.socket.shutdown().await?;
            tokio::io::copy(&mut self.socket, &mut tokio::io::sink()).await.map(drop)
        };
        timeout(LINGER, linger).await?
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(context, &self.output))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.output.advance(count),
            }
        }
        if self.output_peak > BUFFER_BYTES {
            self.output = BytesMut::new();
            self.memory = self.gateway.budget.reserve();
        }
        self.output_peak = 0;
        self.is_over_budget = false;
        Pin::new(&mut self.socket).poll_flush(context)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::Cli;

    #[tokio::test]
    async fn a_full_budget_replaces_no_reply_with_removed_data() {
        let gateway = Arc::new(Cli::parse_from(["kvredis"]).gateway());
        let mut others = gateway.budget.reserve();
        others.resize(gateway.budget.limit).unwrap();
        let peer = Peer::new(0, ([0; 4], 0).into());
        let mut link = Link::new(Box::new(tokio::io::duplex(1).0), gateway, peer, watch::channel(()).1);
        let element = Reply::bulk(vec![0; 100_000]);
        link.send_removed(&element);
        assert!(link.output.split().starts_with(b"$100000"));
        link.send(&element);
        assert!(link.output.starts_with(b"-UNKNOWN"));
    }
}
