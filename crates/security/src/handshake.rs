//! Opens connections with or without TLS, as the modes say. A failed handshake never falls back to plain text.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::{CommonState, server};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};

use crate::certificate::Certificates;
use crate::current::Security;
use crate::link::{Io, Link, Side, Stream};
use crate::settings::{Mode, Port};

/// Maximum duration of a handshake.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// The first byte of every TLS connection. No HTTP request begins with it.
pub const FIRST_BYTE: u8 = 22;
/// Pause between two handshakes of a port. They compute on the thread that also sends heartbeats.
const PAUSE: Duration = Duration::from_millis(1);
/// Maximum time and number of bytes that a refused client is still read, so that no reset overtakes the alert.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_BYTES: u64 = 1 << 20;

/// Whether the next connection on a port uses TLS; `None` if its first byte decides.
pub fn expects_tls(security: &Security, port: Port) -> Option<bool> {
    match security.loaded().mode(port) {
        Mode::Off => Some(false),
        Mode::Require if port != Port::Http => Some(true),
        Mode::Accept | Mode::Dial | Mode::Require => None,
    }
}

/// Accepts a connection from `address`.
///
/// # Errors
/// If it breaks, takes too long, or is refused. The audit log has the refusals.
pub async fn accept(
    security: &Security,
    port: Port,
    io: Box<dyn Io>,
    address: &str,
    is_tls: bool,
) -> io::Result<Stream> {
    let handshake = async {
        if !is_tls {
            return admit(security, io, Side::Accepted { port, was_asked: false }, address, None);
        }
        let hello = LazyConfigAcceptor::new(server::Acceptor::default(), io).await?;
        let turn = security.turns[port as usize].lock().await;
        sleep(PAUSE).await;
        drop(turn);
        let loaded = security.loaded();
        let acceptor = loaded.acceptor(port).map_err(refused)?;
        match hello.into_stream(acceptor.config.clone()).into_fallible().await {
            Ok(tls) => {
                let side = Side::Accepted { port, was_asked: acceptor.asks() };
                let chain = chain_of(tls.get_ref().1);
                admit(security, Box::new(tls), side, address, Some(chain))
            }
            Err((error, io)) => {
                let _best_effort = timeout(LINGER, linger(io)).await;
                Err(error)
            }
        }
    };
    let operation = || format!("handshake ({})", port.key());
    timeout(TIMEOUT, handshake).await?.inspect_err(|error| record(security, address, &operation(), error))
}

/// Opens a connection to `node`. Its certificate must name that node, whatever its address is.
///
/// # Errors
/// The same as for [`accept`].
pub async fn dial(security: &Security, node: u32, io: Box<dyn Io>, address: &str) -> io::Result<Stream> {
    let loaded = security.loaded();
    let handshake = async {
        let side = Side::Dialed { node, own: loaded.dials_with().cloned() };
        let Some(dialer) = loaded.dials_with().and(loaded.dialer()) else {
            return admit(security, io, side, address, None);
        };
        let tls = TlsConnector::from(dialer.config.clone()).connect(dialer.name_of(node), io).await?;
        let chain = chain_of(tls.get_ref().1);
        admit(security, Box::new(tls), side, address, Some(chain))
    };
    let operation = || format!("handshake with n{node}");
    timeout(TIMEOUT, handshake).await?.inspect_err(|error| record(security, address, &operation(), error))
}

fn admit(
    security: &Security,
    io: Box<dyn Io>,
    side: Side,
    address: &str,
    chain: Option<Certificates>,
) -> io::Result<Stream> {
    let link = Link::new(side, address, chain);
    let node = security.loaded().node_of(&link);
    security.admit(&link, UnixTime::now().as_secs()).map_err(refused)?;
    Ok(Stream { io, link, node })
}

fn chain_of(connection: &CommonState) -> Certificates {
    Certificates(connection.peer_certificates().unwrap_or_default().to_vec())
}

async fn linger(mut io: Box<dyn Io>) -> io::Result<u64> {
    io.shutdown().await?;
    tokio::io::copy(&mut io.take(LINGER_BYTES), &mut tokio::io::sink()).await
}

/// The TLS library gives its refusals the same kind.
fn refused(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Logs a refusal. A connection that just ends, such as that of a TCP probe, isn't one.
fn record(security: &Security, address: &str, operation: &str, error: &io::Error) {
    use tokio_rustls::rustls::{Error, InvalidMessage};
    let reason = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "the other side doesn't use TLS".to_owned()
        }
        Some(cause) => crate::refusal::explain(cause),
        None if error.kind() == io::ErrorKind::InvalidData => error.to_string(),
        None => return,
    };
    security.audit.refusal(None, address, operation, &reason);
}
