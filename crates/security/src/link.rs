//! An open connection: the certificates of its other end, and a stream that can be closed from outside.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use atomic_waker::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

use crate::certificate::Certificates;
use crate::settings::Port;

/// The facts about a connection.
#[derive(Debug)]
pub struct Link {
    pub(crate) side: Side,
    /// Address of the other end.
    pub(crate) address: String,
    /// The certificates of the other end, which may be none; `None` without TLS.
    pub(crate) chain: Option<Certificates>,
    pub(crate) names: Vec<String>,
    pub(crate) expiry_s: u64,
    /// Whether it has asked the HTTP port for keys or values.
    carries_data: AtomicBool,
    is_closed: AtomicBool,
    waker: AtomicWaker,
}

/// This node's end of a connection.
#[derive(Debug)]
pub(crate) enum Side {
    /// `was_asked`: whether the client was asked for a certificate.
    Accepted { port: Port, was_asked: bool },
    /// `own`: the certificates that this node showed.
    Dialed { node: u32, own: Option<Certificates> },
}

impl Link {
    pub(crate) fn new(side: Side, address: &str, chain: Option<Certificates>) -> Arc<Link> {
        Arc::new(Link {
            side,
            address: address.to_owned(),
            names: chain.as_ref().map(Certificates::names).unwrap_or_default(),
            expiry_s: chain.as_ref().and_then(Certificates::expiry_s).unwrap_or(u64::MAX),
            chain,
            carries_data: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        })
    }

    pub(crate) fn port(&self) -> Port {
        match self.side {
            Side::Accepted { port, .. } => port,
            Side::Dialed { .. } => Port::Peer,
        }
    }

    pub(crate) fn has_certificate(&self) -> bool {
        self.chain.as_ref().is_some_and(|chain| !chain.0.is_empty())
    }

    pub(crate) fn mark_as_carrying_data(&self) {
        self.carries_data.store(true, Ordering::SeqCst);
    }

    pub(crate) fn carries_data(&self) -> bool {
        self.carries_data.load(Ordering::SeqCst)
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.waker.wake();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }
}

/// A socket, or anything like it.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// The plain bytes of a connection. One task must both read and write them.
pub struct Stream {
    pub(crate) io: Box<dyn Io>,
    /// The connection.
    pub link: Arc<Link>,
    /// The node that the certificate of the other end names.
    pub node: Option<u32>,
}

/// A stream with a value that a gRPC server adds to the extensions of each request.
pub struct Served<I>(pub Stream, pub I);

impl Drop for Stream {
    fn drop(&mut self) {
        self.link.close();
    }
}

impl<I> Served<I> {
    fn open(&mut self, cx: &Context<'_>) -> io::Result<Pin<&mut dyn Io>> {
        let Stream { io, link, .. } = &mut self.0;
        link.waker.register(cx.waker());
        if link.is_closed() { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(Pin::new(&mut **io)) }
    }
}

impl<I: Clone + Send + Sync + 'static> Connected for Served<I> {
    type ConnectInfo = I;

    fn connect_info(&self) -> I {
        self.1.clone()
    }
}

impl<I: Unpin> AsyncRead for Served<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.open(cx)?.poll_read(cx, to)
    }
}

impl<I: Unpin> AsyncWrite for Served<I> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.open(cx)?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.open(cx)?.poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open(cx)?.poll_shutdown(cx)
    }
}
