//! Tests the Rust client with `tests/fixtures/situations.txt`, the table that also tests the Python client.

use std::fs;
use std::time::Duration;

use client::{Claim, ClaimOptions, Client, ClientOptions, Consistency, Error, ErrorKind, Transaction};
use client::{Watch, WatchKind, WatchOptions, WatchedKeys};
use tests::Demo;
use tests::Process;
use tests::mirror::Mirror;
use tests::nodes::{TIMEOUT, until};
use tests::work::runtime;
use tokio::runtime::Runtime;
use tokio::time::timeout;

const TABLE: &str = include_str!("../fixtures/situations.txt");
const SUCCEEDS: &str = "succeeds";
/// No lock needs a renewal during the test.
const WAITING: ClaimOptions = ClaimOptions { ttl: Duration::from_secs(3600), wait: Duration::MAX };
const ONCE: ClaimOptions = ClaimOptions { wait: Duration::ZERO, ..WAITING };
/// Timeout of the clients. No action may take as long.
const LONG: Duration = Duration::from_secs(1800);
/// An action that hasn't ended after this time counts as waiting.
const PATIENCE: Duration = Duration::from_millis(500);
/// Number of increments of an action that counts.
const COUNT: i64 = 8;

/// The situations that also run on separate groups. The others concern the first node, or whole clusters.
const OF_GROUPS: [&str; 6] = [
    "a node is down",
    "a node is cut off",
    "a group has no majority",
    "the tenant is full",
    "the tenant is throttled",
    "the lock is overwritten",
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    /// As few nodes as the situation needs.
    Small,
    /// Two groups on three nodes each. The clients know only a seventh node, which has no replica.
    Separate,
}

/// The clusters of one situation.
struct World {
    /// The nodes without which group 2 has no majority.
    majority: &'static [u32],
    _mirroring: Option<Process>,
    mirror: Option<Mirror>,
    _secondary: Option<Demo>,
    demo: Demo,
    endpoints: Vec<String>,
    /// Hash tags for the keys of the users, and for those of the group without a majority.
    tag: String,
    stuck_tag: String,
    runtime: Runtime,
}

impl World {
    fn start(situation: &str, layout: Layout) -> World {
        let start = |nodes| Demo::start(&["--nodes", nodes, "--groups", "1", "--shards", "4"]);
        let has_three_nodes = situation.starts_with("a node") || situation.starts_with("a group");
        let demo = match layout {
            Layout::Small => start(if has_three_nodes { "3" } else { "1" }),
            Layout::Separate => Demo::start(&["--nodes", "7", "--replicas", "3", "--shards", "4"]),
        };
        let secondary = situation.starts_with("the mirror").then(|| start("1"));
        let mirror =
            secondary.as_ref().map(|secondary| Mirror::new(&demo.endpoints(), &secondary.endpoints()));
        let mut endpoints =
            mirror.as_ref().map_or_else(|| demo.endpoints(), |mirror| mirror.endpoints.clone());
        if layout == Layout::Separate {
            endpoints.drain(..6);
        }
        let mirroring = mirror.as_ref().map(Mirror::start);
        let mut world = World {
            majority: if layout == Layout::Separate { &[4, 5] } else { &[3] },
            _mirroring: mirroring,
            mirror,
            _secondary: secondary,
            demo,
            endpoints,
            tag: String::new(),
            stuck_tag: String::new(),
            runtime: runtime(),
        };
        if situation == "a group has no majority" {
            if layout == Layout::Small {
                world.kvctl("group join g2 n3 --wait");
            }
            world.tag = world.find_tag(1);
            world.stuck_tag = world.find_tag(2);
        }
        if situation == "the tenant is throttled" && layout == Layout::Separate {
            // Each group counts its own debt.
            world.tag = world.find_tag(2);
        }
        world
    }

    fn find_tag(&self, group: u64) -> String {
        let is_in_group = |tag: &String| {
            let places = self.demo.ok(&["--timeout", "60s", "-o", "json", "locate", tag]);
            serde_json::from_str::<serde_json::Value>(&places).unwrap()["keys"][0]["group"] == group
        };
        (0..32).map(|number| format!("{{{number}}}")).find(is_in_group).unwrap()
    }

    fn begin(&self, situation: &str, users: &[User]) {
        match situation {
            "a node rejects the client" => {
                self.kvctl("node drain n1 --wait");
                self.restrict_first_node("admin", "NOT_AUTHENTICATED");
            }
            "all nodes reject the client" => self.restrict_first_node("admin", "NOT_AUTHENTICATED"),
            "the user has no role" => self.restrict_first_node("anonymous", "NOT_ALLOWED"),
            "a node is down" | "all nodes are down" => self.kvctl("fault kill 1"),
            "a node is cut off" => self.kvctl("fault isolate n1"),
            "a group has no majority" => self.on_majority("pause"),
            "the tenant is full" => self.kvctl("tenant set shop --prefix shop/ --keys 0"),
            "the tenant is throttled" => self.throttle(),
            "the mirror has switched over" => drop(self.mirror.as_ref().unwrap().switch_to("target")),
            "the mirror has failed over" => {
                drop(self.mirror.as_ref().unwrap().ok("failover --to target --accept-loss"))
            }
            "the lock is overwritten" => {
                for user in users {
                    self.kvctl(&format!("put {}held other", user.prefix));
                }
            }
            _ => panic!("unknown situation: {situation}"),
        }
    }

    fn end(&self, situation: &str) {
        match situation {
            "all nodes are down" => self.kvctl("fault start 1"),
            "a group has no majority" => self.on_majority("resume"),
            "the tenant is full" | "the tenant is throttled" => self.kvctl("tenant remove shop"),
            _ => panic!("unknown end of the situation: {situation}"),
        }
    }

    fn on_majority(&self, fault: &str) {
        for node in self.majority {
            self.kvctl(&format!("fault {fault} {node}"));
        }
    }

    fn kvctl(&self, line: &str) {
        self.demo.ok(&Vec::from_iter(["--timeout", "60s"].into_iter().chain(line.split(' '))));
    }

    /// Gives node 1 an access file with one user, who has no role. Waits until a read there fails with this code.
    fn restrict_first_node(&self, user: &str, code: &str) {
        let access = self.demo.dir().join("access.toml");
        let config = self.demo.dir().join("n1/node.toml");
        fs::write(&access, format!("[users.{user}]\nroles = []\n")).unwrap();
        fs::write(&config, format!("{}[auth]\nfile = {access:?}\n", fs::read_to_string(&config).unwrap()))
            .unwrap();
        self.demo.reload(1);
        self.await_error(code, &self.endpoints[..1], async |client| {
            client.with_consistency(Consistency::Stale).get(b"key").await.map(drop)
        });
    }

    /// Leaves the tenant a debt of several minutes for reads and for writes.
    fn throttle(&self) {
        let key = format!("shop/{}large", self.tag).into_bytes();
        let large = vec![0; 2 << 20];
        let put = async |client: Client| client.put(&key, &large).await.map(drop);
        self.runtime.block_on(async { put(connect(&self.endpoints, LONG).await?).await }).unwrap();
        self.kvctl("tenant set shop --prefix shop/ --read-rate 1 --write-rate 1");
        self.await_error("THROTTLED", &self.endpoints, put);
        self.await_error("THROTTLED", &self.endpoints, async |client| {
            client.with_consistency(Consistency::Lease).get(&key).await.map(drop)
        });
    }

    fn await_error(&self, code: &str, endpoints: &[String], call: impl AsyncFn(Client) -> Result<(), Error>) {
        until(code, TIMEOUT, || {
            self.runtime
                .block_on(with_short_timeout(endpoints, code, &call))
                .err()
                .filter(|error| error.code() == code)
        });
    }
}

async fn connect(endpoints: &[String], timeout: Duration) -> Result<Client, Error> {
    Client::connect(ClientOptions { endpoints: endpoints.to_vec(), timeout, ..ClientOptions::default() })
        .await
}

/// Makes a call with a new client. On a slow machine, it takes a longer timeout to get the expected error.
async fn with_short_timeout(
    endpoints: &[String],
    expected: &str,
    call: impl AsyncFn(Client) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut result = Ok(());
    for ms in [300, 3_000, 30_000] {
        result = async { call(connect(endpoints, Duration::from_millis(ms)).await?).await }.await;
        if result.as_ref().err().is_none_or(|error| describe(error).contains(expected)) {
            break;
        }
    }
    result
}

fn describe(error: &Error) -> String {
    match error.kind {
        ErrorKind::Mismatch { .. } => "finds the lock held".to_owned(),
        _ => format!("fails with {}, {}", error.code(), error.outcome),
    }
}

/// The client of one row.
struct User {
    endpoints: Vec<String>,
    prefix: String,
    stuck: Vec<u8>,
    client: Client,
    watch: Watch,
    lock: Claim,
}

impl User {
    async fn prepare(world: &World, row: usize) -> Result<User, Error> {
        let client = connect(&world.endpoints, LONG).await?;
        let prefix = format!("shop/{}{row}/", world.tag);
        let stuck = format!("{}{row}", world.stuck_tag).into_bytes();
        let key = format!("{prefix}key").into_bytes();
        client.put(&key, b"1").await?;
        let watch = client.watch(WatchedKeys::Key(key), WatchOptions::default()).await?;
        let lock = client.lock(format!("{prefix}held").as_bytes(), ONCE).await?;
        Ok(User { endpoints: world.endpoints.clone(), prefix, stuck, client, watch, lock })
    }

    /// Returns the reaction to an action.
    async fn react(self, action: &str, expected: &str) -> String {
        match timeout(2 * TIMEOUT, self.act(action, expected)).await {
            Ok(Ok(true)) => SUCCEEDS.to_owned(),
            Ok(Ok(false)) => "finds the lock lost".to_owned(),
            Ok(Err(error)) => describe(&error),
            Err(_) => "hangs".to_owned(),
        }
    }

    /// Returns `false` if the action finds the lock lost.
    async fn act(self, action: &str, expected: &str) -> Result<bool, Error> {
        let User { endpoints, prefix, stuck, client, mut watch, lock } = self;
        let [key, new] = ["key", "new"].map(|name| format!("{prefix}{name}").into_bytes());
        let soon = Duration::from_millis(1);
        match action {
            "get" => assert_eq!(client.get(&key).await?.unwrap().value, b"1"),
            "put" => drop(client.put(&new, b"").await?),
            "put with a new client" => drop(connect(&endpoints, LONG).await?.put(&new, b"").await?),
            "put with a short timeout" => {
                let put = async move |client: Client| client.put(&new, b"").await.map(drop);
                with_short_timeout(&endpoints, expected, put).await?;
            }
            "increment" => assert_eq!(client.incr(&key, 1).await?.value, 2),
            "put in that group" => drop(client.put(&stuck, b"").await?),
            "count beside stuck calls" => {
                let keys = [&new, &stuck];
                let mut write = Box::pin(client.incr(&stuck, 1));
                let mut read = Box::pin(client.multi_get(&keys));
                for count in 1..=COUNT {
                    assert!(timeout(PATIENCE / 2, &mut write).await.is_err());
                    assert!(timeout(PATIENCE / 2, &mut read).await.is_err());
                    assert_eq!(client.incr(&key, 1).await?.value, 1 + count);
                }
            }
            "count after interrupted calls" => {
                for count in 1..=COUNT {
                    assert!(timeout(soon, client.incr(&stuck, 1)).await.is_err());
                    assert_eq!(client.incr(&key, 1).await?.value, 1 + count);
                }
            }
            "watch" => drop(client.watch(WatchedKeys::Key(new), WatchOptions::default()).await?),
            "await an expiry" => {
                client.expire(&key, soon).await?;
                assert_eq!(watch.next().await?.kind, WatchKind::Expired);
            }
            "lock" => drop(client.lock(&new, WAITING).await?),
            "try a free lock" => drop(client.lock(&new, ONCE).await?),
            "try a held lock" => drop(client.lock(lock.name(), ONCE).await?),
            "write under the lock" => {
                return match client.transact(lock.guard(Transaction::new().put(key, "2"))).await {
                    Err(error) if error.kind == client::ErrorKind::LockLost => Ok(false),
                    reply => reply.map(|_| true),
                };
            }
            "release" => return lock.release().await,
            "await the loss of the lock" => lock.lost().await,
            "await the loss of a removed lock" => {
                client.expire(lock.name(), soon).await?;
                lock.lost().await;
            }
            _ => panic!("unknown action: {action}"),
        }
        Ok(true)
    }
}

fn check(situation: &str, rows: &[[&'static str; 3]], layout: Layout) {
    let world = World::start(situation, layout);
    let prepare = |row| world.runtime.block_on(User::prepare(&world, row)).unwrap();
    let users: Vec<User> = (0..rows.len()).map(prepare).collect();
    world.begin(situation, &users);
    let mut waiting = Vec::new();
    for (user, &[_, action, expected]) in users.into_iter().zip(rows) {
        let mut reaction = Box::pin(user.react(action, expected));
        if expected == "waits" {
            let early = world.runtime.block_on(async { timeout(PATIENCE, &mut reaction).await });
            assert_eq!(early.ok(), None, "{situation}: {action}");
            waiting.push((action, reaction));
        } else {
            let reaction = world.runtime.block_on(reaction);
            let without_outcome = reaction.split(',').next().unwrap();
            assert!([&reaction, without_outcome].contains(&expected), "{situation}: {action}: {reaction}");
        }
    }
    if !waiting.is_empty() {
        world.end(situation);
    }
    for (action, reaction) in waiting {
        assert_eq!(world.runtime.block_on(reaction), SUCCEEDS, "after {situation}: {action}");
    }
}

fn check_table(layout: Layout) {
    let lines = TABLE.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut rows: Vec<[&str; 3]> =
        lines.map(|line| Vec::from_iter(line.split('|').map(str::trim)).try_into().unwrap()).collect();
    rows.retain(|row| layout == Layout::Small || OF_GROUPS.contains(&row[0]));
    assert!(!rows.is_empty());
    for rows in rows.chunk_by(|one, next| one[0] == next[0]) {
        check(rows[0][0], rows, layout);
    }
}

#[test]
#[ignore = "slow: starts a cluster for each situation"]
fn the_rust_client_reacts_as_the_table_says() {
    check_table(Layout::Small);
}

#[test]
#[ignore = "slow: starts a cluster for each situation"]
fn the_table_holds_on_separate_groups() {
    check_table(Layout::Separate);
}
