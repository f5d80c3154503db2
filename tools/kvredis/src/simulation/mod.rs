//! Runs gateways and their sweepers on a simulated cluster, in virtual time.
//!
//! A seed fixes the faults and the commands. It doesn't replay a run exactly, because scripts run on real threads.

mod costs;
mod dates;
mod faults;
mod full;
mod listings;
mod pauses;
mod shortcuts;
mod strangers;
mod timing;
mod tokens;

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use clap::Parser;
use client::{ClientOptions, Consistency};
use testcluster::{Mode, TestCluster};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{advance, sleep};

use crate::cli::Cli;
use crate::connection;
use crate::evictor::{self, moves};
use crate::logins::{Logins, Upstream};
use crate::peer::Peer;
use crate::resp::{Protocol, Reply};
use crate::sweeper::Sweeper;

const ROOT: &str = "r";
const MS: Duration = Duration::from_millis(1);

async fn start_cluster(seed: u64) -> TestCluster {
    cluster_builder(seed).start().await.unwrap()
}

fn cluster_builder(seed: u64) -> testcluster::Builder {
    TestCluster::builder().mode(Mode::Sim).groups(2).replicas(3).shards(4).seed(seed).delay(MS, 3 * MS)
}

/// Dropping it kills its connections and its sweeper.
struct TestGateway {
    logins: Arc<Logins>,
    tasks: JoinSet<()>,
    shutdown: watch::Sender<()>,
}

impl TestGateway {
    fn start(cluster: &TestCluster, flags: &str) -> TestGateway {
        let access = cluster.access().clone();
        let options = ClientOptions { endpoints: cluster.endpoints(), access, ..ClientOptions::default() };
        TestGateway::start_with(options, flags)
    }

    fn start_with(options: ClientOptions, flags: &str) -> TestGateway {
        let cli = Cli::parse_from(format!("kvredis --script-threads 1 {flags}").split_whitespace());
        let upstream = Upstream {
            faults: None,
            options,
            renewal: None,
            consistency: Consistency::Linearizable,
            shares_credentials: flags.contains("--share-credentials"),
            root: ROOT.to_owned(),
            user_roots: vec![("app".to_owned(), ROOT.to_owned())],
        };
        let logins = Arc::new(Logins::new(Arc::new(cli.gateway()), upstream));
        // No health check runs here, so rounds also predict during the outage of one group.
        logins.gateway.health.lock().problem = None;
        let mut tasks = JoinSet::new();
        tasks.spawn(Sweeper::new(logins.clone(), ROOT.to_owned(), cli.sweep_interval).run());
        if !logins.gateway.evictable.is_empty() {
            tasks.spawn(evictor::run(logins.clone(), ROOT.to_owned()));
            tasks.spawn(moves::make_room(logins.clone()));
        }
        TestGateway { logins, tasks, shutdown: watch::Sender::new(()) }
    }

    fn connect(&mut self) -> Connection {
        let (near, far) = tokio::io::duplex(1 << 16);
        let peer = Peer::new(rand::random(), ([0; 4], 0).into());
        let serve = connection::serve(Box::new(far), peer, self.logins.clone(), self.shutdown.subscribe());
        self.tasks.spawn(async { drop(serve.await) });
        Connection(BufReader::new(near))
    }

    /// Tokio stops the clock while a script's thread runs, but the script may wait for the cluster.
    fn keep_time_moving_for_scripts(&self) {
        let gateway = Arc::downgrade(&self.logins.gateway);
        let runtime = tokio::runtime::Handle::current();
        std::thread::spawn(move || {
            while let Some(is_running) =
                gateway.upgrade().map(|gateway| gateway.script_threads.available_permits() == 0)
            {
                if is_running && runtime.block_on(runtime.spawn(advance(MS))).is_err() {
                    return;
                }
                // The virtual clock may be stopped, so this thread polls in real time.
                std::thread::sleep(MS);
            }
        });
    }
}

/// Its methods return `None` when the gateway has closed it.
struct Connection(BufReader<DuplexStream>);

impl Connection {
    /// Sends commands that are separated by semicolons, and returns the last reply.
    async fn call(&mut self, commands: &str) -> Option<Reply> {
        self.send(commands).await?;
        for _ in commands.matches(';') {
            self.read().await?;
        }
        self.read().await
    }

    async fn send(&mut self, commands: &str) -> Option<()> {
        let mut bytes = BytesMut::new();
        for command in commands.split(';') {
            let args = command.split_whitespace().map(|word| Reply::bulk(word.to_owned()));
            Reply::Array(args.collect()).encode(Protocol::Resp2, &mut bytes);
        }
        self.0.write_all(&bytes).await.ok()
    }

    async fn read(&mut self) -> Option<Reply> {
        let mut line = String::new();
        self.0.read_line(&mut line).await.ok()?;
        Some(match line.strip_suffix("\r\n")?.split_at(1) {
            ("+", text) => Reply::Status(text.to_owned().into()),
            ("-", text) => Reply::error(text.to_owned()),
            (":", number) => Reply::Integer(number.parse().unwrap()),
            (_, "-1") => Reply::Null,
            ("$", length) => {
                let mut bytes = vec![0; length.parse().unwrap()];
                self.0.read_exact(&mut bytes).await.ok()?;
                self.0.read_u16().await.ok()?;
                Reply::bulk(bytes)
            }
            (_, count) => {
                let mut items = Vec::new();
                for _ in 0..count.parse().unwrap() {
                    items.push(Box::pin(self.read()).await?);
                }
                Reply::Array(items)
            }
        })
    }

    /// Repeats commands for up to a minute, until they get this reply.
    async fn until(&mut self, commands: &str, expected: Reply) {
        for _ in 0..600 {
            if self.call(commands).await.as_ref() == Some(&expected) {
                return;
            }
            sleep(100 * MS).await;
        }
        assert_eq!(self.call(commands).await, Some(expected), "{commands}");
    }
}

fn is_error(reply: &Option<Reply>, code: &str) -> bool {
    matches!(reply, Some(Reply::Error(text)) if text.starts_with(code.as_bytes()))
}

/// All strings in a reply that are numbers.
fn numbers(reply: &Reply) -> Vec<u64> {
    match reply {
        Reply::Array(items) => items.iter().flat_map(numbers).collect(),
        Reply::Bulk(text) => String::from_utf8_lossy(text).parse().into_iter().collect(),
        _ => Vec::new(),
    }
}
