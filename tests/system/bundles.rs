//! Transactions share bundles, but not their fates. The clusters are simulated, so that the time limits don't depend on
//! the machine.

use std::time::Duration;

use client::{Client, Error, Transaction, TxnError, TxnReply, TxnResult, WatchOptions, WatchedKeys};
use kvstore::limits::{BUNDLE_WAIT_MS, TXN_BYTES_MAX};
use testcluster::{Builder, TestCluster};
use tests::cluster::{assert_virtual_time, connect, simulated};
use tests::key_of_group;
use tests::nodes::TIMEOUT;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use wire::v1::Tenant;

/// The default of `timing.prepare`.
const PREPARE: Duration = Duration::from_secs(2);
/// More than a few bundles take, and far less than any timeout.
const PROMPT: Duration = Duration::from_millis(150);

/// The result of a transaction, and its duration.
type Timed = JoinHandle<(Result<TxnReply, Error>, Duration)>;

/// A cluster whose groups have turned bundles on.
struct Bank {
    cluster: TestCluster,
    client: Client,
    /// Some keys of group 1, which coordinates all transactions.
    home: [String; 2],
    /// Some keys of group 2.
    other: [String; 2],
}

impl Bank {
    async fn open(builder: Builder) -> Bank {
        let cluster = builder.start().await.unwrap();
        let client = connect(&cluster, TIMEOUT).await;
        let routing = client.routing().await;
        let [home, other] = [1, 2].map(|group| [0, 1].map(|number| key_of_group(&routing, group, number)));
        // The first transaction after all nodes have connected causes the switch.
        sleep(PREPARE).await;
        assert!(client.transact(Transaction::new().get(&home[0]).get(&other[0])).await.unwrap().held);
        sleep(PROMPT).await;
        Bank { cluster, client, home, other }
    }

    /// Begins a transaction. Those that begin at the same moment arrive in one batch.
    fn begin(&self, txn: Transaction) -> Timed {
        let client = self.client.clone();
        let began = Instant::now();
        tokio::spawn(async move { (client.transact(txn).await, began.elapsed()) })
    }

    /// Runs 64 transfers between the same two keys at once, which must all succeed in time. Without bundles they would
    /// take far longer than [`PROMPT`].
    async fn transfer(&self, what: &str, limit: Duration) {
        let transfer = |_| self.begin(Transaction::new().incr(&self.home[0], -1).incr(&self.other[0], 1));
        let running = [(); 64].map(transfer);
        let mut longest = Duration::ZERO;
        for transfer in running {
            let (result, took) = transfer.await.unwrap();
            assert!(result.unwrap().held);
            longest = longest.max(took);
        }
        assert_virtual_time(&self.cluster, what, longest, limit);
    }

    async fn value(&self, key: &str) -> Option<String> {
        let found = self.client.get(key.as_bytes()).await.unwrap();
        found.map(|found| String::from_utf8(found.value).unwrap())
    }
}

#[tokio::test]
async fn a_stuck_group_fails_no_unrelated_transaction_and_delays_it_by_one_timeout_at_most() {
    let bank = Bank::open(simulated().groups(3).spares(1)).await;
    bank.client.shardmaster().change_members(3, &[4], &[1, 2, 3], false).await.unwrap();
    sleep(5 * PREPARE).await;
    assert_eq!(bank.cluster.wait().leader(3).await.unwrap(), 4);
    let far = key_of_group(&bank.client.routing().await, 3, 0);
    let stuck = || bank.begin(Transaction::new().incr(&bank.home[1], -1).incr(&far, 1));

    let paused = bank.cluster.pause(4).await.unwrap();
    let first = stuck();
    sleep(Duration::from_millis(10)).await;
    bank.transfer("behind a stuck bundle", Duration::from_millis(BUNDLE_WAIT_MS) + PROMPT).await;
    assert!(!first.is_finished());
    paused.heal().await.unwrap();
    assert!(first.await.unwrap().0.unwrap().held);
    bank.cluster.wait().quiescent().await.unwrap();

    let paused = bank.cluster.pause(4).await.unwrap();
    let mut waiting = vec![stuck()];
    bank.transfer("in a stuck bundle", PREPARE + 2 * PROMPT).await;
    for _ in 0..8 {
        sleep(PREPARE / 2).await;
        waiting.push(stuck());
        bank.transfer("while the group is known to be down", PROMPT).await;
    }
    assert!(!waiting.iter().any(JoinHandle::is_finished));
    paused.heal().await.unwrap();
    for transfer in waiting {
        assert!(transfer.await.unwrap().0.unwrap().held);
    }
    assert_eq!(bank.value(&far).await.unwrap(), "10");
    assert_eq!(bank.value(&bank.other[0]).await.unwrap(), "640");
}

#[tokio::test]
async fn a_member_that_reads_too_much_fails_alone() {
    let bank = Bank::open(simulated().groups(2)).await;
    // They are in the shard of the transfers.
    let large = [1, 2].map(|number| format!("{{{}}}{number}", bank.other[0]));
    for key in &large {
        bank.client.put(key.as_bytes(), &vec![b'x'; TXN_BYTES_MAX as usize / 2 + 1]).await.unwrap();
    }
    let read = |keys: &[String]| {
        let compares =
            keys.iter().fold(Transaction::new().when_absent(&bank.home[1]), Transaction::when_present);
        // Without a write, it would join no bundle.
        bank.begin(compares.delete(&bank.home[1]))
    };
    let both = read(&large);
    let one = read(&large[..1]);
    bank.transfer("beside a huge member", PREPARE).await;
    assert_eq!(both.await.unwrap().0.unwrap_err().failed_step(), Some((0, TxnError::TooLarge)));
    assert!(one.await.unwrap().0.unwrap().held);
    bank.transfer("after a huge member", PROMPT).await;
    assert_eq!(bank.value(&bank.other[0]).await.unwrap(), "128");
}

#[tokio::test]
async fn a_full_tenant_fails_only_its_own_members() {
    let bank = Bank::open(simulated().groups(2)).await;
    let tenant =
        Tenant { name: "full".into(), prefix: "full/".into(), max_keys: Some(1), ..Tenant::default() };
    bank.client.put(b"full/first", b"1").await.unwrap();
    bank.client.shardmaster().set_tenants(0, &[tenant], false).await.unwrap();
    sleep(2 * PREPARE).await;
    let write = |key, by: i64| {
        bank.begin(Transaction::new().incr(&bank.home[0], -by).incr(&bank.other[0], by).put(key, "2"))
    };
    let adds = write("full/second", 1000);
    let overwrites = write("full/first", 100);
    bank.transfer("beside a full tenant", PROMPT).await;
    assert!(adds.await.unwrap().0.unwrap_err().is_quota_exceeded());
    assert!(overwrites.await.unwrap().0.unwrap().held);
    assert_eq!(bank.value(&bank.other[0]).await.unwrap(), "164");
    assert_eq!(bank.value("full/second").await, None);
}

#[tokio::test]
async fn watchers_get_the_changes_of_all_members_in_order() {
    let bank = Bank::open(simulated().groups(2)).await;
    let watch = async |key: &String| {
        bank.client.watch(WatchedKeys::Prefix(key.clone().into()), WatchOptions::default()).await.unwrap()
    };
    let watches = [(watch(&bank.home[0]).await, -1), (watch(&bank.other[0]).await, 1)];
    for _ in 0..2 {
        bank.transfer("with watchers", PROMPT).await;
    }
    let last = bank.client.transact(Transaction::new().get(&bank.home[0]).get(&bank.other[0])).await.unwrap();
    for ((mut watch, sign), last) in watches.into_iter().zip(last.results) {
        let mut seen = (Vec::new(), 0);
        for count in 1..=128 {
            let event = tokio::time::timeout(TIMEOUT, watch.next()).await.unwrap().unwrap();
            assert_eq!(event.value, (sign * count).to_string().as_bytes());
            assert!(event.version > seen.1);
            seen = (event.value, event.version);
        }
        assert_eq!(last, TxnResult::Value(Some(seen)));
    }
}
