//! Accepts connections until the gateway stops.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cmdline::failure::Failure;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::cli::Cli;
use crate::connection::{self, Socket};
use crate::evictor::{self, moves};
use crate::faults::Faults;
use crate::gateway::Gateway;
use crate::limits::GUEST_TIMEOUT;
use crate::logins::{LOGIN_IDLE_MAX, Logins, Upstream};
use crate::peer::Peer;
use crate::sweeper::Sweeper;
use crate::tls::Certificate;
use crate::{health, metrics};

/// Maximum number of connections that wait to be accepted.
const BACKLOG: u32 = 4096;
/// Pause after a failure to accept, which is usually a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(500);
/// A worker whose machine has vanished stays in line for a job until TCP notices.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(30)).with_interval(Duration::from_secs(5));

pub(crate) struct Server<'a> {
    pub(crate) address: SocketAddr,
    pub(crate) metrics_address: Option<SocketAddr>,
    cli: &'a Cli,
    gateway: Arc<Gateway>,
    listener: TcpListener,
    certificate: Option<Certificate>,
    hangup: Signal,
}

impl Server<'_> {
    pub(crate) fn bind(cli: &Cli) -> Result<Server<'_>, Failure> {
        let paths = cli.tls_cert.clone().zip(cli.tls_key.clone());
        let certificate = paths.map(|(cert, key)| Certificate::load(cert, key)).transpose()?;
        cli.check_ports()?;
        let maximum = getrlimit(Resource::Nofile).maximum;
        let _unchanged = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
        let gateway = Arc::new(cli.gateway());
        let listener = listen(cli.listen, "--listen")?;
        let mut metrics_address = None;
        if let Some(address) = cli.metrics {
            let listener = listen(address, "--metrics")?;
            metrics_address = Some(listener.local_addr()?);
            metrics::serve(listener, gateway.clone());
        }
        let hangup = signal(SignalKind::hangup())?;
        Ok(Server {
            address: listener.local_addr()?,
            metrics_address,
            cli,
            gateway,
            listener,
            certificate,
            hangup,
        })
    }

    /// Serves until `stop` ends. Running commands then still get their replies.
    pub(crate) async fn run<T>(self, upstream: Upstream, stop: impl Future<Output = T>) -> T {
        let Server { cli, gateway, listener, certificate, hangup, .. } = self;
        let faults = upstream.faults.clone();
        let logins = Arc::new(Logins::new(gateway.clone(), upstream));
        let sweeper = |root| Sweeper::new(logins.clone(), root, cli.sweep_interval).run();
        let mut background: JoinSet<()> = logins.roots().into_iter().map(sweeper).collect();
        for root in logins.roots().into_iter().filter(|_| !gateway.evictable.is_empty()) {
            background.spawn(evictor::run(logins.clone(), root));
        }
        if !gateway.evictable.is_empty() {
            background.spawn(moves::make_room(logins.clone()));
        }
        background.spawn(health::watch(logins.clone()));
        background.spawn(logins.clone().expire(LOGIN_IDLE_MAX));
        if !gateway.admits_strangers {
            background.spawn(logins.clone().watch_access_control());
        }
        if let Some(faults) = &faults {
            background.spawn(faults.clone().poll());
        }
        let tls = certificate.as_ref().map(Certificate::acceptor);
        if let Some(certificate) = certificate {
            background.spawn(certificate.renew(hangup));
        }
        let shutdown = watch::Sender::new(());
        let mut connections = JoinSet::new();
        let mut stop = pin!(stop);
        let result = loop {
            gateway.stats.lock().connections = connections.len();
            let accepted = tokio::select! {
                biased;
                result = &mut stop => break result,
                Some(_) = connections.join_next() => continue,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, _)) if connections.len() >= gateway.connections_max => reject(&gateway, stream),
                Ok((stream, address)) => {
                    let mut peer = admit(&gateway, address);
                    peer.faults = faults.as_ref().map(Faults::connect);
                    let tls = tls.as_ref().map(|newest| newest.borrow().clone());
                    connections.spawn(serve(stream, tls, peer, logins.clone(), shutdown.subscribe()));
                }
                Err(error) => {
                    tracing::warn!("cannot accept a connection: {error}");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        };
        drop(listener);
        drop(shutdown);
        let finish = async { while connections.join_next().await.is_some() {} };
        let _late = timeout(4 * gateway.reply_timeout, finish).await;
        result
    }
}

fn admit(gateway: &Gateway, address: SocketAddr) -> Peer {
    let mut stats = gateway.stats.lock();
    stats.accepted += 1;
    Peer::new(stats.accepted, address)
}

fn reject(gateway: &Gateway, stream: TcpStream) {
    gateway.stats.lock().rejected += 1;
    let _gone =
        stream.into_std().and_then(|mut stream| stream.write_all(b"-ERR max number of clients reached\r\n"));
}

fn listen(address: SocketAddr, flag: &str) -> Result<TcpListener, Failure> {
    let open = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    let hint = format!("choose another address with {flag}");
    open().map_err(|error| Failure::local(format!("cannot listen on {address}"), &error).hint(hint))
}

async fn serve(
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
    peer: Peer,
    logins: Arc<Logins>,
    shutdown: watch::Receiver<()>,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
    let breaker = match &peer.faults {
        Some(faults) => Some((faults.clone(), SockRef::from(&stream).try_clone()?)),
        None => None,
    };
    let socket: Box<dyn Socket> = match tls {
        Some(tls) => Box::new(timeout(GUEST_TIMEOUT, tls.accept(stream)).await??),
        None => Box::new(stream),
    };
    let mut serving = pin!(connection::serve(socket, peer, logins, shutdown));
    if let Some((faults, socket)) = breaker {
        tokio::select! {
            biased;
            () = faults.break_on_disconnect(&socket) => {}
            result = &mut serving => return result,
        }
    }
    serving.await
}
