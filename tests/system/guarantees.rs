//! The table in `docs/explanation/guarantees.md`. Each test is one of its columns, and checks all its rows.
//! Each runs on one node, and on separate groups.

use std::net::Ipv4Addr;
use std::time::Duration;

use client::{
    Claim, ClaimOptions, Client, ClientId, Error, Sequence, Ttl, WatchCursor, WatchFrom, WatchKind,
    WatchOptions, WatchedKeys,
};
use tests::kvctl;
use tests::mirror::Mirror;
use tests::nodes::{Nodes, Plan, TIMEOUT, addresses, until};
use tests::work::{connect, runtime};
use tokio::runtime::Runtime;

const HOUR: Duration = Duration::from_secs(3600);
const LOCK: ClaimOptions = ClaimOptions { ttl: HOUR, wait: Duration::ZERO };

#[derive(Clone, Copy)]
enum Layout {
    OneNode,
    /// The shardmaster and two groups have a node each. Clients know only a fourth node.
    Separate,
}

/// A cluster whose tenant `shop` may have two keys. It begins without keys.
struct Cluster {
    nodes: Nodes,
}

impl Cluster {
    fn start(layout: Layout, plan: Plan) -> Cluster {
        Cluster::start_at(layout, plan, &addresses(1))
    }

    fn start_at(layout: Layout, plan: Plan, addresses: &[Ipv4Addr]) -> Cluster {
        let mut nodes = Nodes::at(plan, addresses.to_vec());
        nodes.start_all();
        let first = nodes.endpoint(1);
        let succeed = |line: &str| {
            let arguments = Vec::from_iter(["-e", &first].into_iter().chain(line.split(' ')));
            until(line, TIMEOUT, || tests::kvctl_alone(&arguments).status.success().then_some(()));
        };
        succeed("tenant set shop --prefix shop/ --keys 2");
        if matches!(layout, Layout::Separate) {
            for _ in 0..3 {
                nodes.add_registered_node();
            }
            succeed("member replace --group 1 1 --with 2 --wait");
            succeed("member replace --group 2 1 --with 3 --wait");
        }
        Cluster { nodes }
    }

    fn endpoints(&self) -> Vec<String> {
        self.nodes.endpoints().pop().into_iter().collect()
    }
}

/// A program that relies on every guarantee. The methods check one row each.
struct Program {
    runtime: Runtime,
    client: Client,
    cursor: WatchCursor,
    claim: Claim,
}

impl Program {
    fn begin(endpoints: &[String]) -> Program {
        let runtime = runtime();
        let (client, cursor, claim) = runtime.block_on(async {
            let client = connect(endpoints.to_vec()).await;
            let watch = client.watch(watched(), WatchOptions::default()).await.unwrap();
            let cursor = watch.cursor().unwrap();
            client.multi_put(&[("app/a", "1"), ("app/b", "1")]).await.unwrap();
            client.put_for(b"app/lease", b"", HOUR).await.unwrap();
            client.put(b"shop/1", b"").await.unwrap();
            client.put(b"shop/2", b"").await.unwrap();
            assert_eq!(increment(endpoints).await, Ok(1));
            let claim = client.lock(b"app/lock", LOCK).await.unwrap();
            (client, cursor, claim)
        });
        Program { runtime, client, cursor, claim }
    }

    /// Makes changes that a failover or a restore will lose. Returns the token of a lock.
    fn write_more(&self) -> u64 {
        self.runtime.block_on(async {
            self.client.multi_put(&[("app/a", "2"), ("app/b", "2")]).await.unwrap();
            let claim = self.client.lock(b"app/later", LOCK).await.unwrap();
            let token = claim.token();
            claim.abandon();
            token
        })
    }

    /// The old client and its lock end, and a new client takes their place.
    fn restart(&mut self, endpoints: &[String]) {
        until("the old client and its lock end", TIMEOUT, || {
            let both = async { tokio::join!(self.client.get(b"app/a"), self.claim.confirm()) };
            let (read, is_held) = self.runtime.block_on(both);
            (read.is_err_and(|error| error.is_another_cluster()) && is_held == Ok(false)).then_some(())
        });
        self.client = self.runtime.block_on(connect(endpoints.to_vec()));
    }

    fn reads_the_whole_transaction(&self) {
        let found = self.runtime.block_on(self.client.multi_get(&["app/a", "app/b"])).unwrap();
        assert_eq!(found.into_iter().map(|it| it.unwrap().value).collect::<Vec<_>>(), [b"1", b"1"]);
    }

    fn retry_is_not_executed_again(&self, endpoints: &[String]) {
        // The retry of another process has another timestamp, so it only learns that the number is used.
        let retry = self.runtime.block_on(increment(endpoints)).map_err(|error| error.kind);
        assert!([Ok(1), Err(client::ErrorKind::SequenceReused)].contains(&retry), "{retry:?}");
        assert_eq!(self.runtime.block_on(self.client.get(b"app/n")).unwrap().unwrap().value, b"1");
    }

    /// The first event after the cursor.
    fn resumed_watch(&self) -> WatchKind {
        let options = WatchOptions { from: WatchFrom::Cursor(self.cursor.clone()), previous: false };
        self.runtime
            .block_on(async { self.client.watch(watched(), options).await?.next().await })
            .unwrap()
            .kind
    }

    fn key_keeps_its_time_and_expires(&self) {
        let ttl = || self.runtime.block_on(self.client.ttl(b"app/lease")).unwrap();
        assert!(matches!(ttl(), Ttl::In(left) if left <= HOUR && left > HOUR / 2), "{:?}", ttl());
        assert_eq!(
            self.runtime.block_on(self.client.expire(b"app/lease", Duration::from_millis(1))),
            Ok(true)
        );
        until("the key expires", TIMEOUT, || (ttl() == Ttl::Absent).then_some(()));
    }

    fn lock_is_taken(&self) {
        let refusal = self.runtime.block_on(self.client.lock(b"app/lock", LOCK)).unwrap_err();
        assert_eq!(refusal.kind, client::ErrorKind::Mismatch { version: self.claim.token() });
    }

    fn lock_is_held(&self) {
        assert_eq!(self.runtime.block_on(self.claim.confirm()), Ok(true));
        self.lock_is_taken();
    }

    fn lost_lock_is_granted_again_with_a_higher_token(&self, lost: u64) {
        self.lock_is_taken();
        assert!(self.runtime.block_on(self.client.lock(b"app/later", LOCK)).unwrap().token() > lost);
    }

    fn tenant_is_full(&self) {
        let refusal = self.runtime.block_on(self.client.put(b"shop/3", b"")).unwrap_err();
        assert!(refusal.is_quota_exceeded(), "{refusal}");
    }
}

fn watched() -> WatchedKeys {
    WatchedKeys::Key("app/a".into())
}

/// Sends the same write each time, from a new client.
async fn increment(endpoints: &[String]) -> Result<i64, Error> {
    let client = connect(endpoints.to_vec()).await;
    client.set_session(ClientId(77), Sequence(1))?;
    Ok(client.incr(b"app/n", 1).await?.value)
}

/// Two clusters after their first round, without a process that takes further ones.
fn pair(layout: Layout) -> ([Cluster; 2], Mirror) {
    let clusters = [(); 2].map(|()| Cluster::start(layout, Plan::new(1)));
    let mirror = Mirror::new(&clusters[0].endpoints(), &clusters[1].endpoints());
    drop(mirror.start());
    (clusters, mirror)
}

fn check_switchover(layout: Layout) {
    let (_clusters, mirror) = pair(layout);
    let program = Program::begin(&mirror.endpoints);
    mirror.switch_to("target");
    program.tenant_is_full();
    program.reads_the_whole_transaction();
    program.retry_is_not_executed_again(&mirror.endpoints);
    assert_eq!(program.resumed_watch(), WatchKind::Put);
    program.key_keeps_its_time_and_expires();
    program.lock_is_held();
}

fn check_failover(layout: Layout) {
    let (_clusters, mirror) = pair(layout);
    let mut program = Program::begin(&mirror.endpoints);
    mirror.ok("verify");
    let lost = program.write_more();
    mirror.ok("failover --to target --accept-loss");
    program.restart(&mirror.endpoints);
    program.tenant_is_full();
    program.reads_the_whole_transaction();
    program.retry_is_not_executed_again(&mirror.endpoints);
    assert_eq!(program.resumed_watch(), WatchKind::Resync);
    program.lost_lock_is_granted_again_with_a_higher_token(lost);
    mirror.ok("rejoin --lost lost.jsonl");
    let saved = mirror.read("lost.jsonl");
    assert!(["app/a", "app/b", "app/later"].iter().all(|key| saved.contains(&format!("{key:?}"))), "{saved}");
    program.key_keeps_its_time_and_expires();
}

fn check_restore(layout: Layout) {
    let addresses = addresses(1);
    let old = Cluster::start_at(layout, Plan::new(1), &addresses);
    let endpoints = old.endpoints();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup").display().to_string();
    let mut program = Program::begin(&endpoints);
    kvctl(&endpoints, &["backup", "create", &file]);
    let lost = program.write_more();
    let mut running =
        program.runtime.block_on(program.client.watch(watched(), WatchOptions::default())).unwrap();
    drop(old);
    let _new = Cluster::start_at(layout, Plan::new(1).with("--awaits_backup=true"), &addresses);
    kvctl(&endpoints, &["backup", "restore", &file]);
    program.restart(&endpoints);
    until("the running watch ends", TIMEOUT, || {
        program.runtime.block_on(running.next()).unwrap_err().is_another_cluster().then_some(())
    });
    program.tenant_is_full();
    program.reads_the_whole_transaction();
    program.retry_is_not_executed_again(&endpoints);
    assert_eq!(program.resumed_watch(), WatchKind::Resync);
    program.key_keeps_its_time_and_expires();
    program.lost_lock_is_granted_again_with_a_higher_token(lost);
}

fn check_full_store(layout: Layout) {
    let nodes = Cluster::start(layout, Plan::new(1).with("--limits.state=16MiB"));
    let endpoints = nodes.endpoints();
    let program = Program::begin(&nodes.endpoints());
    let put = |key: u8| program.runtime.block_on(program.client.put(&[0, key], &[0; 500_000]));
    let (last, refusal) = (0..=255).find_map(|key| Some((key, put(key).err()?))).unwrap();
    assert!(refusal.is_state_full(), "{refusal}");
    assert_eq!(refusal.outcome, client::Outcome::NotExecuted, "{refusal}");
    assert_eq!(program.runtime.block_on(program.client.get(&[0, last])), Ok(None));
    program.reads_the_whole_transaction();
    assert!([WatchKind::Put, WatchKind::Resync].contains(&program.resumed_watch()));
    program.key_keeps_its_time_and_expires();
    program.lock_is_held();
    for key in 0..last {
        program.runtime.block_on(program.client.delete(&[0, key])).unwrap();
    }
    until("the store has room", TIMEOUT, || put(0).ok());
    program.retry_is_not_executed_again(&endpoints);
    program.tenant_is_full();
}

fn check_throttling(layout: Layout) {
    let nodes = Cluster::start(layout, Plan::new(1));
    let endpoints = nodes.endpoints();
    for (name, prefix) in [("app", "app/"), ("shop", "shop/")] {
        kvctl(
            &endpoints,
            &["tenant", "set", name, "--prefix", prefix, "--read-rate", "2", "--write-rate", "2"],
        );
    }
    let program = Program::begin(&endpoints);
    until("a call is throttled", TIMEOUT, || {
        program.reads_the_whole_transaction();
        (program.client.contention().throttled > 0).then_some(())
    });
    program.retry_is_not_executed_again(&endpoints);
    assert_eq!(program.resumed_watch(), WatchKind::Put);
    program.key_keeps_its_time_and_expires();
    program.lock_is_held();
    program.tenant_is_full();
}

#[test]
fn in_a_switchover() {
    check_switchover(Layout::OneNode);
}

#[test]
#[ignore = "slow: starts four nodes for each cluster"]
fn in_a_switchover_on_separate_groups() {
    check_switchover(Layout::Separate);
}

#[test]
#[ignore = "slow: fails over and rejoins"]
fn in_a_failover() {
    check_failover(Layout::OneNode);
}

#[test]
#[ignore = "slow: starts four nodes for each cluster"]
fn in_a_failover_on_separate_groups() {
    check_failover(Layout::Separate);
}

#[test]
#[ignore = "slow: replaces a cluster"]
fn in_a_restore() {
    check_restore(Layout::OneNode);
}

#[test]
#[ignore = "slow: starts four nodes for each cluster"]
fn in_a_restore_on_separate_groups() {
    check_restore(Layout::Separate);
}

#[test]
#[ignore = "slow: fills a node"]
fn in_a_full_store() {
    check_full_store(Layout::OneNode);
}

#[test]
#[ignore = "slow: starts four nodes for each cluster"]
fn in_a_full_store_on_separate_groups() {
    check_full_store(Layout::Separate);
}

#[test]
#[ignore = "slow: waits for rates"]
fn under_throttling() {
    check_throttling(Layout::OneNode);
}

#[test]
#[ignore = "slow: starts four nodes for each cluster"]
fn under_throttling_on_separate_groups() {
    check_throttling(Layout::Separate);
}
