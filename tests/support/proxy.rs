//! A TCP proxy for the links between nodes, and between clients and nodes. A test can delay, block and reset
//! its connections.
//!
//! A link has a direction: it carries all data from one node to another, over all connections. To find out
//! which node opened a connection, the proxy looks in `/proc` for the process that owns the other end. If
//! that isn't a known node, it is a client, [`CLIENT`]. This takes milliseconds, and starting nodes try to
//! connect hundreds of times per second, so the proxy does it only while the links differ.
//!
//! TCP hides packet loss: a lost packet is retransmitted, and all later data waits for it. So the proxy
//! simulates a loss as a delay of one retransmission timeout. A cut link holds the data back until it heals,
//! or until the connection is reset.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use scripted::prng::Prng;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// Stands for all clients in place of a node id.
pub const CLIENT: u32 = 0;
/// How long a lost packet delays the data behind it: the minimum retransmission timeout of Linux.
const RETRANSMISSION: Duration = Duration::from_millis(200);
/// Maximum number of pieces of a stream in transit.
const PIECES: usize = 64;
const PIECE_BYTES: usize = 16 << 10;

/// The faults of a link in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// Whether all data is held back.
    pub cut: bool,
    /// Minimum delay.
    pub delay: Duration,
    /// Maximum random delay in addition to `delay`.
    pub jitter: Duration,
    /// Percentage of pieces that are lost and retransmitted once.
    pub loss_percent: u32,
}

/// The faults of all links, and the number of resets.
#[derive(Clone, Debug, Default)]
struct Links {
    /// The faults of each link that has none of its own.
    common: Link,
    /// The links with faults of their own, by sender and receiver.
    worse: BTreeMap<(u32, u32), Link>,
    resets: u64,
}

impl Links {
    fn link(&self, from: u32, to: u32) -> Link {
        self.worse.get(&(from, to)).copied().unwrap_or(self.common)
    }
}

/// The two ends of a connection.
struct Ends {
    shared: Arc<Shared>,
    /// The address that opened the connection, and the address that it was opened to. `to` is the node at the
    /// second one.
    addresses: [SocketAddr; 2],
    to: u32,
    from: OnceLock<u32>,
}

impl Ends {
    /// Returns the link for one direction of the connection: to the node that it was opened to if `forth` is
    /// true, otherwise back.
    fn link(&self, links: &Links, forth: bool) -> Link {
        if links.worse.is_empty() {
            return links.common;
        }
        // Other connections go on meanwhile. Otherwise nodes that reconnect on a busy machine would all time out.
        let find = || tokio::task::block_in_place(|| self.shared.owner(self.addresses));
        let from = *self.from.get_or_init(find);
        if forth { links.link(from, self.to) } else { links.link(self.to, from) }
    }
}

struct Shared {
    links: watch::Sender<Links>,
    /// Nodes by process id.
    processes: parking_lot::Mutex<BTreeMap<u32, u32>>,
    owners: parking_lot::Mutex<Owners>,
    /// Nodes whose process has ended.
    down: parking_lot::Mutex<BTreeSet<u32>>,
    /// Number of forwarded pieces.
    pieces: AtomicU64,
    /// Draws delays and losses.
    rng: parking_lot::Mutex<Prng>,
}

/// A running proxy. Dropping it closes all connections.
pub struct Proxy {
    shared: Arc<Shared>,
    runtime: tokio::runtime::Runtime,
}

impl Proxy {
    /// Starts a proxy without nodes and without faults.
    ///
    /// # Panics
    /// If its thread can't be started.
    pub fn start() -> Proxy {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let shared = Shared {
            links: watch::channel(Links::default()).0,
            processes: parking_lot::Mutex::default(),
            owners: parking_lot::Mutex::default(),
            down: parking_lot::Mutex::default(),
            pieces: AtomicU64::new(0),
            rng: parking_lot::Mutex::new(Prng::new(1)),
        };
        Proxy { shared: Arc::new(shared), runtime: runtime.expect("a runtime can be made") }
    }

    /// Accepts connections at `here` and forwards them to the node `to`, which listens at `there`.
    ///
    /// # Panics
    /// If it can't listen.
    pub fn stand_before(&self, to: u32, here: SocketAddr, there: SocketAddr) {
        let listener = self.runtime.block_on(TcpListener::bind(here));
        let listener = listener.unwrap_or_else(|error| panic!("{here}: {error}"));
        let shared = self.shared.clone();
        self.runtime.spawn(async move {
            loop {
                // An error of a single connection doesn't stop the proxy.
                let Ok((stream, peer)) = listener.accept().await else { continue };
                // Everybody keeps reconnecting to a dead node. Looking up all their processes would stall the proxy.
                if shared.down.lock().contains(&to) {
                    continue;
                }
                let ends =
                    Ends { shared: shared.clone(), addresses: [peer, here], to, from: OnceLock::new() };
                tokio::spawn(forward(ends, stream, there));
            }
        });
    }

    /// Registers a process as a node. Its connections count as those of the node.
    pub fn belongs_to(&self, pid: u32, node: u32) {
        self.shared.processes.lock().insert(pid, node);
        self.shared.down.lock().remove(&node);
    }

    /// Forgets a process that has ended. Connections to its node are closed at once.
    pub fn forget(&self, pid: u32) {
        let node = self.shared.processes.lock().remove(&pid);
        self.shared.down.lock().extend(node);
    }

    /// Sets the faults of one direction.
    pub fn set(&self, from: u32, to: u32, link: Link) {
        self.shared.links.send_modify(|links| {
            links.worse.insert((from, to), link);
        });
    }

    /// Cuts one direction and keeps its other faults.
    pub fn cut(&self, from: u32, to: u32) {
        let link = self.shared.links.borrow().link(from, to);
        self.set(from, to, Link { cut: true, ..link });
    }

    /// Gives all links the same faults, including those of clients.
    pub fn set_all(&self, link: Link) {
        self.shared.links.send_modify(|links| {
            links.common = link;
            links.worse.clear();
        });
    }

    /// Partitions the nodes. Two nodes can communicate only if one of the sides contains both. Clients can
    /// reach all nodes.
    pub fn partition(&self, nodes: &[u32], sides: &[Vec<u32>]) {
        for from in nodes {
            for to in nodes.iter().filter(|to| *to != from) {
                let together = sides.iter().any(|side| side.contains(from) && side.contains(to));
                self.set(*from, *to, Link { cut: !together, ..Link::default() });
            }
        }
    }

    /// Removes all faults. Data that was held back arrives.
    pub fn heal(&self) {
        self.set_all(Link::default());
    }

    /// Closes all connections.
    pub fn reset(&self) {
        self.shared.links.send_modify(|links| links.resets += 1);
    }

    /// Returns the number of forwarded pieces. Tests use it to check that a faulty link carried any data.
    pub fn pieces(&self) -> u64 {
        self.shared.pieces.load(Ordering::Relaxed)
    }
}

impl Shared {
    /// Returns the node whose process opened the connection from the first address to the second.
    fn owner(&self, addresses: [SocketAddr; 2]) -> u32 {
        let asked = Instant::now();
        // One search serves all who wait for it. With a search for each, many clients would overload the machine.
        let mut owners = self.owners.lock();
        if owners.searched.is_none_or(|searched| searched <= asked) {
            let processes = self.processes.lock().clone();
            *owners = Owners::search(&processes);
        }
        owners.by_connection.get(&connection_name(addresses)).copied().unwrap_or(CLIENT)
    }
}

/// The connections of the registered processes.
#[derive(Default)]
struct Owners {
    /// When the search for them began.
    searched: Option<Instant>,
    by_connection: BTreeMap<String, u32>,
}

impl Owners {
    fn search(processes: &BTreeMap<u32, u32>) -> Owners {
        let searched = Some(Instant::now());
        let mut by_file = BTreeMap::new();
        for (pid, node) in processes {
            let files = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
            let names = files.filter_map(|file| std::fs::read_link(file.path()).ok());
            by_file.extend(names.map(|name| (name.to_string_lossy().into_owned(), *node)));
        }
        let owned = |(name, inode)| Some((name, *by_file.get(&format!("socket:[{inode}]"))?));
        Owners { searched, by_connection: inodes().into_iter().filter_map(owned).collect() }
    }
}

/// Returns the inodes of the sockets in `/proc/net/tcp`, by the names of their connections.
fn inodes() -> BTreeMap<String, String> {
    const TIME_WAIT: &str = "06";
    let inode = |line: &str| {
        let mut columns = line.split_ascii_whitespace();
        let local = columns.nth(1)?;
        let remote = columns.next()?;
        columns.next().filter(|state| *state != TIME_WAIT)?;
        Some((format!("{local} {remote}"), columns.nth(5)?.to_string()))
    };
    std::fs::read_to_string("/proc/net/tcp").unwrap_or_default().lines().filter_map(inode).collect()
}

/// Names the connection from the first IPv4 address to the second, as `/proc/net/tcp` does. Both addresses are
/// needed, because one address may have several connections, even of different processes.
fn connection_name(addresses: [SocketAddr; 2]) -> String {
    let name = |address| match address {
        // The kernel prints the address as a number in the machine's byte order, although its bytes are in
        // network byte order.
        SocketAddr::V4(v4) => format!("{:08X}:{:04X}", u32::from_ne_bytes(v4.ip().octets()), v4.port()),
        SocketAddr::V6(_) => String::new(),
    };
    addresses.map(name).join(" ")
}

async fn forward(ends: Ends, near: TcpStream, there: SocketAddr) {
    let shared = ends.shared.clone();
    let mut links = shared.links.subscribe();
    let resets = links.borrow_and_update().resets;
    let through = async {
        // A TCP handshake needs both directions.
        let is_whole = |links: &Links| !ends.link(links, true).cut && !ends.link(links, false).cut;
        if shared.links.subscribe().wait_for(is_whole).await.is_err() {
            return;
        }
        let Ok(far) = TcpStream::connect(there).await else { return };
        let _slow = (near.set_nodelay(true), far.set_nodelay(true));
        let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
        // If one end closes the connection, the other one is closed, too. The nodes and clients never close
        // only one direction.
        tokio::select! {
            () = pump(&ends, true, near_in, far_out) => {}
            () = pump(&ends, false, far_in, near_out) => {}
        }
    };
    tokio::select! {
        () = through => {}
        _ = links.wait_for(|links| links.resets != resets) => {}
    }
}

/// Forwards one direction of a connection.
async fn pump(
    ends: &Ends,
    forth: bool,
    mut source: tokio::net::tcp::OwnedReadHalf,
    mut sink: tokio::net::tcp::OwnedWriteHalf,
) {
    let (pieces, mut under_way) = mpsc::channel::<(Instant, Vec<u8>)>(PIECES);
    let reading = async move {
        let mut due = Instant::now();
        loop {
            let mut piece = vec![0; PIECE_BYTES];
            match source.read(&mut piece).await {
                Ok(read) if read > 0 => piece.truncate(read),
                Ok(_) | Err(_) => return,
            }
            let link = ends.link(&ends.shared.links.borrow(), forth);
            // A piece never overtakes earlier ones.
            due = due.max(Instant::now() + delay(link, &mut ends.shared.rng.lock()));
            if pieces.send((due, piece)).await.is_err() {
                return;
            }
        }
    };
    let mut links = ends.shared.links.subscribe();
    let writing = async {
        while let Some((due, piece)) = under_way.recv().await {
            tokio::time::sleep_until(due).await;
            if links.wait_for(|links| !ends.link(links, forth).cut).await.is_err() {
                return;
            }
            // Counted before the write, because the receiver may check the counter immediately.
            ends.shared.pieces.fetch_add(1, Ordering::Relaxed);
            if sink.write_all(&piece).await.is_err() {
                return;
            }
        }
    };
    // Data that was read before the end is still written.
    tokio::select! {
        () = async { reading.await; std::future::pending().await } => {}
        () = writing => {}
    }
}

/// Returns the delay of a piece on a link.
fn delay(link: Link, rng: &mut Prng) -> Duration {
    let jitter = link.jitter * rng.below(1_000) as u32 / 1_000;
    let is_lost = rng.below(100) < u64::from(link.loss_percent);
    link.delay + jitter + if is_lost { RETRANSMISSION } else { Duration::ZERO }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    /// Starts an echo server behind a proxy. Returns the proxy, and a connection through it.
    fn echo() -> (Proxy, std::net::TcpStream) {
        let proxy = Proxy::start();
        let behind = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let there = behind.local_addr().unwrap();
        std::thread::spawn(move || {
            for stream in behind.incoming() {
                let mut stream = stream.unwrap();
                std::thread::spawn(move || {
                    let mut piece = [0; 64];
                    while let Ok(read @ 1..) = stream.read(&mut piece) {
                        let _gone = stream.write_all(&piece[..read]);
                    }
                });
            }
        });
        let here = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        proxy.stand_before(1, here, there);
        let client = std::net::TcpStream::connect(here).unwrap();
        client.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        (proxy, client)
    }

    fn round_trip(client: &mut std::net::TcpStream) -> std::io::Result<Duration> {
        let began = std::time::Instant::now();
        let mut echoed = [0; 5];
        client.write_all(b"hello")?;
        client.read_exact(&mut echoed)?;
        assert_eq!(&echoed, b"hello");
        Ok(began.elapsed())
    }

    #[test]
    fn a_cut_direction_buffers_data_until_it_heals() {
        for (from, to) in [(CLIENT, 1), (1, CLIENT)] {
            let (proxy, mut client) = echo();
            round_trip(&mut client).unwrap();
            proxy.cut(from, to);
            client.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
            round_trip(&mut client).unwrap_err();
            client.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
            proxy.heal();
            let mut held = [0; 5];
            client.read_exact(&mut held).unwrap();
            round_trip(&mut client).unwrap();
        }
    }

    #[test]
    fn delay_counts_in_each_direction_and_a_loss_is_a_stall() {
        let (proxy, mut client) = echo();
        let link = Link { delay: Duration::from_millis(30), ..Link::default() };
        proxy.set_all(link);
        assert!(round_trip(&mut client).unwrap() >= 2 * link.delay);
        assert!(proxy.shared.owners.lock().searched.is_none(), "equal links need no search for the sender");
        proxy.set(CLIENT, 1, Link { loss_percent: 100, ..Link::default() });
        assert!(round_trip(&mut client).unwrap() >= RETRANSMISSION);
        proxy.heal();
        assert!(proxy.pieces() >= 4);
    }

    #[test]
    fn a_reset_ends_connections_and_new_ones_are_taken() {
        let (proxy, mut client) = echo();
        let here = client.peer_addr().unwrap();
        round_trip(&mut client).unwrap();
        proxy.reset();
        round_trip(&mut client).unwrap_err();
        round_trip(&mut std::net::TcpStream::connect(here).unwrap()).unwrap();
    }

    #[test]
    fn a_connection_is_attributed_to_its_process() {
        let (proxy, mut client) = echo();
        round_trip(&mut client).unwrap();
        proxy.belongs_to(std::process::id(), 7);
        let addresses = [client.local_addr().unwrap(), client.peer_addr().unwrap()];
        assert_eq!(proxy.shared.owner(addresses), 7);
        proxy.cut(CLIENT, 1);
        round_trip(&mut client).unwrap();
        proxy.cut(7, 1);
        client.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        round_trip(&mut client).unwrap_err();
    }

    #[test]
    fn connections_from_one_address_are_distinguished() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _inside = runtime.enter();
        let listeners = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let mut from = "127.0.0.1:0".parse().unwrap();
        let streams = listeners.each_ref().map(|listener| {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.set_reuseaddr(true).unwrap();
            socket.bind(from).unwrap();
            let stream = runtime.block_on(socket.connect(listener.local_addr().unwrap())).unwrap();
            from = stream.local_addr().unwrap();
            stream
        });
        let addresses = |stream: &TcpStream| [stream.local_addr().unwrap(), stream.peer_addr().unwrap()];
        let inodes =
            streams.each_ref().map(|stream| inodes().remove(&connection_name(addresses(stream))).unwrap());
        assert_eq!(addresses(&streams[0])[0], addresses(&streams[1])[0]);
        assert_ne!(inodes[0], inodes[1]);
    }
}
