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
use crate::{health, metrics, tls};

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
    tls: Option<TlsAcceptor>,
    hangup: Signal,
}

impl Server<'_> {
    pub(crate) fn bind(cli: &Cli) -> Result<Server<'_>, Failure> {
        let tls = load_tls(cli)?;
        if tls.is_none() && !cli.allow_plaintext && !cli.listen.ip().is_loopback() {
            let failure = Failure::usage(format!("{} isn't a loopback address, so it needs TLS", cli.listen));
            return Err(
                failure.hint("add --tls-cert and --tls-key, or --allow-plaintext in a trusted network")
            );
        }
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
        Ok(Server { address: listener.local_addr()?, metrics_address, cli, gateway, listener, tls, hangup })
    }

    /// Serves until `stop` ends. Running commands then still get their replies.
    pub(crate) async fn run<T>(mut self, upstream: Upstream, stop: impl Future<Output = T>) -> T {
        let faults = upstream.faults.clone();
        let logins = Arc::new(Logins::new(self.gateway.clone(), upstream));
        let sweeper = |root| Sweeper::new(logins.clone(), root, self.cli.sweep_interval).run();
        let mut background: JoinSet<()> = logins.roots().into_iter().map(sweeper).collect();
        for root in logins.roots().into_iter().filter(|_| !self.gateway.evictable.is_empty()) {
            background.spawn(evictor::run(logins.clone(), root));
        }
        if !self.gateway.evictable.is_empty() {
            background.spawn(moves::make_room(logins.clone()));
        }
        background.spawn(health::watch(logins.clone()));
        background.spawn(logins.clone().expire(LOGIN_IDLE_MAX));
        if let Some(faults) = &faults {
            background.spawn(faults.clone().poll());
        }
        let shutdown = watch::Sender::new(());
        let mut connections = JoinSet::new();
        let mut stop = pin!(stop);
        let result = loop {
            self.gateway.stats.lock().connections = connections.len();
            tokio::select! {
                           biased;
                           result = &mut stop => break result,
                           _ = self.hangup.recv() => self.reload(),
                           Some(_) = connections.join_next() => {}
                           accepted = self.listener.accept() => match accepted {
                               Ok((stream, _)) if connections.len() >= self.gateway.connections_max => self.reject(stream),
                               Ok((stream, address)) => {
                                   let mut peer = self.admit(address);
            peer.faults = faults.as_ref().map(Faults::connect);
                                   connections.spawn(serve(stream, self.tls.clone(), peer, logins.clone(), shutdown.subscribe()));
                               }
                               Err(error) => {
                                   tracing::warn!("cannot accept a connection: {error}");
                                   tokio::time::sleep(ACCEPT_PAUSE).await;
                               }
                           },
                       }
        };
        drop(self.listener);
        drop(shutdown);
        let finish = async { while connections.join_next().await.is_some() {} };
        let _late = timeout(4 * self.gateway.reply_timeout, finish).await;
        result
    }

    fn admit(&self, address: SocketAddr) -> Peer {
        let mut stats = self.gateway.stats.lock();
        stats.accepted += 1;
        Peer::new(stats.accepted, address)
    }

    fn reject(&self, stream: TcpStream) {
        self.gateway.stats.lock().rejected += 1;
        let _gone = stream
            .into_std()
            .and_then(|mut stream| stream.write_all(b"-ERR max number of clients reached\r\n"));
    }

    fn reload(&mut self) {
        match load_tls(self.cli) {
            Ok(tls) => self.tls = tls,
            Err(failure) => tracing::warn!("keeping the old certificate: {}", failure.message()),
        }
    }
}

fn load_tls(cli: &Cli) -> Result<Option<TlsAcceptor>, Failure> {
    cli.tls_cert.as_deref().zip(cli.tls_key.as_deref()).map(|(cert, key)| tls::load(cert, key)).transpose()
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
