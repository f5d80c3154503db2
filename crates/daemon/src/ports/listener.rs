//! Accepts the connections of a port, and enforces their limits. There is a maximum number of connections,
//! each client must soon send something, and all connections are closed when the process ends. If there are
//! too many, the one that has been idle longest is closed. No input can end the process.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use security::handshake;
use security::link::Served;
use security::settings::Port;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Sleep, sleep};

use crate::lifecycle::Phase;
use crate::ports::authority::AuthorityFilter;
use crate::ports::connections::{Connection, Connections, Entered};
use crate::ports::context::PortContext;

/// How long a client may take to send [`GREETING_BYTES`].
const SILENCE: Duration = Duration::from_secs(10);
/// Number of bytes that a client must send at first. Every HTTP/2 connection and every HTTP/1 request begins
/// with more bytes.
const GREETING_BYTES: usize = 16;
/// Pause after the system failed to accept a connection.
const PAUSE: Duration = Duration::from_millis(100);

/// The protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// HTTP/2, for clients. Received bytes may only be answers to pings, so the code that handles calls
    /// reports which connections are in use.
    Grpc,
    /// HTTP/1, for tools. Every received byte shows that the connection is in use.
    Http,
}

/// A port that accepts connections.
pub(crate) struct PortListener {
    listener: TcpListener,
    connections: Arc<Connections>,
    protocol: Protocol,
    context: Arc<PortContext>,
}

impl PortListener {
    pub(crate) fn new(listener: TcpListener, protocol: Protocol, context: Arc<PortContext>) -> PortListener {
        let connections = match protocol {
            Protocol::Grpc => context.connections.clone(),
            Protocol::Http => Arc::new(context.connections.as_many()),
        };
        PortListener { listener, connections, protocol, context }
    }

    /// Returns the next connection. If all connections are in use, a client gets a connection on which its
    /// calls are refused, and the connection of a tool is closed.
    pub(crate) async fn next(&self) -> LimitedConnection {
        loop {
            let stream = match self.listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(target: "server::ports::listener", %error, "accept");
                    sleep(PAUSE).await;
                    continue;
                }
            };
            let entered = self.connections.enter();
            if entered.as_ref().is_none_or(|entered| entered.connection.over().is_some()) {
                self.context.closed.refused.fetch_add(1, Ordering::Relaxed);
            }
            let Some(Entered { connection, made_room }) = entered else { continue };
            let place = ConnectionSlot { connection, among: self.connections.clone() };
            if self.protocol == Protocol::Http && place.connection.over().is_some() {
                continue;
            }
            self.context.closed.idle.fetch_add(u64::from(made_room), Ordering::Relaxed);
            // If the connection is gone already, reading it will fail.
            let _gone = stream.set_nodelay(true);
            return LimitedConnection::new(stream, place, self.protocol, self.context.clone());
        }
    }
}

/// The place of a connection among those of its port. It is released when this is dropped.
struct ConnectionSlot {
    connection: Arc<Connection>,
    among: Arc<Connections>,
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.among.leave(&self.connection);
    }
}

/// A connection that enforces the limits.
pub(crate) struct LimitedConnection {
    stream: TcpStream,
    place: ConnectionSlot,
    protocol: Protocol,
    context: Arc<PortContext>,
    /// Timer for the greeting; `None` once the greeting has arrived.
    silence: Option<Pin<Box<Sleep>>>,
    received_bytes: usize,
    /// Repairs the authority of calls; `None` once it is known that the client needs no repair.
    authority: Option<AuthorityFilter>,
    closing: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl LimitedConnection {
    fn new(
        stream: TcpStream,
        place: ConnectionSlot,
        protocol: Protocol,
        context: Arc<PortContext>,
    ) -> LimitedConnection {
        let watched = context.clone();
        let connection = place.connection.clone();
        let closing = Box::pin(async move {
            tokio::select! {
                biased;
                () = watched.lifecycle.reached(Phase::Aborted) => {}
                () = connection.closed() => {}
            }
        });
        LimitedConnection {
            stream,
            place,
            protocol,
            context,
            silence: Some(Box::pin(sleep(SILENCE))),
            received_bytes: 0,
            authority: (protocol == Protocol::Grpc).then(AuthorityFilter::new),
            closing,
        }
    }

    /// Performs the TLS handshake, if there is one. The time limit for the greeting covers it.
    pub(crate) async fn open(mut self) -> io::Result<Served<Arc<Connection>>> {
        let security = self.context.security.clone();
        let connection = self.place.connection.clone();
        let port = match self.protocol {
            Protocol::Grpc => Port::Client,
            Protocol::Http => Port::Http,
        };
        let is_tls = match handshake::expects_tls(&security, port) {
            Some(is_tls) => is_tls,
            None => poll_fn(|cx| self.poll_first_byte(cx)).await? == handshake::FIRST_BYTE,
        };
        self.authority.take_if(|_| is_tls);
        let address = self.stream.peer_addr()?.to_string();
        let stream = handshake::accept(&security, port, Box::new(self), &address, is_tls).await?;
        connection.link.get_or_init(|| stream.link.clone());
        Ok(Served(stream, connection))
    }

    /// Returns the first byte without consuming it.
    fn poll_first_byte(&mut self, cx: &mut TaskContext<'_>) -> Poll<io::Result<u8>> {
        let mut byte = [0];
        match self.stream.poll_peek(cx, &mut ReadBuf::new(&mut byte)) {
            Poll::Ready(result) => Poll::Ready(result.map(|_| byte[0])),
            Poll::Pending => self.poll_limits(cx).map(Err),
        }
    }

    /// Returns an error when a limit ends the connection.
    fn poll_limits(&mut self, cx: &mut TaskContext<'_>) -> Poll<io::Error> {
        if self.is_silent(cx) {
            return Poll::Ready(io::ErrorKind::TimedOut.into());
        }
        std::task::ready!(self.closing.as_mut().poll(cx));
        // Polling a future after its end would panic.
        self.closing = Box::pin(poll_fn(|_| Poll::Ready(())));
        Poll::Ready(io::ErrorKind::ConnectionAborted.into())
    }

    /// Whether the time for the greeting is over.
    fn is_silent(&mut self, cx: &mut TaskContext<'_>) -> bool {
        let over = self.silence.as_mut().is_some_and(|silence| silence.as_mut().poll(cx).is_ready());
        if over {
            self.context.closed.silent.fetch_add(1, Ordering::Relaxed);
        }
        over
    }

    /// Records the use of an HTTP/1 connection.
    fn use_it(&self, bytes: usize) {
        if self.protocol == Protocol::Http && bytes > 0 {
            self.place.connection.used();
        }
    }

    fn on_received(&mut self, bytes: usize) {
        self.use_it(bytes);
        // The TLS handshake isn't a greeting. An HTTP/1 request may arrive with it, but has a time limit of its own.
        let counts = || self.protocol == Protocol::Http || self.place.connection.link.get().is_some();
        if self.silence.is_some() && counts() {
            self.received_bytes += bytes;
            if self.received_bytes >= GREETING_BYTES {
                self.silence = None;
            }
        }
    }
}

impl AsyncRead for LimitedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        match Pin::new(&mut self.stream).poll_read(cx, buffer) {
            Poll::Ready(result) => {
                let bytes = buffer.filled().len() - before;
                self.on_received(bytes);
                if let Some(authority) = &mut self.authority {
                    authority.pass(&mut buffer.filled_mut()[before..]);
                    self.authority.take_if(|authority| authority.is_done());
                }
                Poll::Ready(result)
            }
            Poll::Pending => self.poll_limits(cx).map(Err),
        }
    }
}

impl AsyncWrite for LimitedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        if let Poll::Ready(Ok(bytes)) = &written {
            self.use_it(*bytes);
        }
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        if let Poll::Ready(Ok(bytes)) = &written {
            self.use_it(*bytes);
        }
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::ports::connections::UnderWay;

    async fn port(connections: usize) -> (PortListener, SocketAddr, Arc<PortContext>) {
        let context = Arc::new(PortContext::new(Arc::default(), Arc::default(), connections, 1 << 20));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (PortListener::new(listener, Protocol::Http, context.clone()), address, context)
    }

    #[tokio::test]
    async fn a_connection_over_the_limit_is_closed_and_its_place_comes_back() {
        let (port, address, context) = port(1).await;
        let mut first = TcpStream::connect(address).await.unwrap();
        let guarded = port.next().await;
        // Without a call, the connection would become idle after a second, and make room.
        let _call = UnderWay::new(guarded.place.connection.clone());
        let mut second = TcpStream::connect(address).await.unwrap();
        let over = tokio::time::timeout(Duration::from_millis(100), port.next()).await;
        assert!(over.is_err(), "no second place");
        assert_eq!(second.read(&mut [0; 1]).await.unwrap_or(0), 0, "closed");
        assert_eq!(context.closed.refused.load(Ordering::Relaxed), 1);
        drop(guarded);
        let _third = TcpStream::connect(address).await.unwrap();
        let mut third = port.next().await;
        drop(first.shutdown().await);
        drop(third.shutdown().await);
    }

    #[tokio::test]
    async fn the_end_of_the_process_cuts_a_connection_that_waits() {
        let (port, address, context) = port(1).await;
        let _client = TcpStream::connect(address).await.unwrap();
        let mut guarded = port.next().await;
        let end = async {
            tokio::task::yield_now().await;
            context.lifecycle.enter(Phase::Aborted);
        };
        let mut byte = [0; 1];
        let (read, ()) = tokio::join!(guarded.read(&mut byte), end);
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
    }
}
