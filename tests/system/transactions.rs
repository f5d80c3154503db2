//! Transactions over groups of real processes, with kills, moves, crashes at each step, and cuts between
//! leaders.
//!
//! `BANK_SECONDS`, `SWAP_SECONDS`, `CRASH_ROUNDS` and `CUT_SECONDS` set the length of the tests. The defaults
//! are short.

use std::time::{Duration, Instant};

use client::{Access, ErrorKind, Transaction, Txn, TxnReply, TxnResult};
use history::{History, Outcome};
use rand::RngExt as _;
use testcluster::{Error, TXN_STEPS, TestCluster};
use tests::nodes::TIMEOUT;
use tests::work::{Running, Seen, Worker, connect, env_or};
use tests::{key_of_group, on_processes};
use tokio::time::sleep;
use wire::v1::TransferLeaderRequest;

const SHARDS: u32 = 16;
/// Initial balance of each account.
const BALANCE: i64 = 100;
/// After the last fault, all transactions must end and release their locks within this time.
const RESOLVED: Duration = Duration::from_secs(10);

async fn cluster(groups: u16) -> TestCluster {
    on_processes().groups(groups).start().await.unwrap()
}

// ------------------------------------------------------------------------------------------------ a bank

/// Accounts with a constant total.
#[derive(Clone)]
struct Bank {
    accounts: Vec<Vec<u8>>,
}

impl Bank {
    /// Creates these accounts.
    async fn open(cluster: &TestCluster, accounts: Vec<String>) -> Bank {
        let balance = BALANCE.to_string();
        let pairs: Vec<_> = accounts.iter().map(|account| (account, &balance)).collect();
        connect(cluster.endpoints()).await.multi_put(&pairs).await.unwrap();
        Bank { accounts: accounts.into_iter().map(String::into_bytes).collect() }
    }

    /// Creates four accounts in group 1 and four in group 2, in this order.
    async fn of_two_groups(cluster: &TestCluster) -> Bank {
        let routing = cluster.client().await.unwrap().routing().await;
        let of = |group| (0..4).map(|number| key_of_group(&routing, group, number)).collect::<Vec<_>>();
        Bank::open(cluster, [of(1), of(2)].concat()).await
    }

    /// A transfer between two random accounts.
    fn transfer(&self, worker: &mut Worker) -> Txn {
        let from = worker.random.random_range(0..self.accounts.len());
        let to = (from + worker.random.random_range(1..self.accounts.len())) % self.accounts.len();
        transfer(&self.accounts[from], &self.accounts[to], worker.random.random_range(1..=5))
    }

    fn read_all(&self) -> Txn {
        self.accounts.iter().fold(Transaction::new(), Transaction::get).into()
    }

    /// Starts clients that run the transactions that `draw` returns.
    fn work(
        &self,
        cluster: &TestCluster,
        clients: u64,
        timeout: Duration,
        draw: impl Fn(&Bank, &mut Worker) -> Txn + Clone + Send + Sync + 'static,
    ) -> Running {
        let bank = self.clone();
        Running::start(cluster.endpoints(), timeout, clients, self.accounts.clone(), move |mut worker| {
            let (bank, draw) = (bank.clone(), draw.clone());
            async move {
                while worker.goes_on() {
                    let txn = draw(&bank, &mut worker);
                    let _recorded = worker.client.transact(txn).await;
                    sleep(Duration::from_millis(15)).await;
                }
            }
        })
    }

    /// Starts six clients. One reads all accounts, the others transfer from the first half of the accounts to
    /// the second.
    fn transfer_between_groups(&self, cluster: &TestCluster, timeout: Duration) -> Running {
        self.work(cluster, 6, timeout, |bank, worker| {
            let half = bank.accounts.len() / 2;
            let (from, to) =
                (worker.random.random_range(0..half), worker.random.random_range(0..half) + half);
            match worker.who {
                0 => bank.read_all(),
                _ => transfer(&bank.accounts[from], &bank.accounts[to], 1),
            }
        })
    }

    /// Checks that all reads of all accounts have the right total, and that the history is linearizable.
    /// Returns the number of these reads.
    fn judge(&self, seen: &mut Seen) -> usize {
        let initial = self.accounts.iter().map(|account| (account.clone(), BALANCE.to_string().into_bytes()));
        seen.history.initial = initial.collect();
        let sums = sums(&seen.history, self.accounts.len());
        let right = BALANCE * self.accounts.len() as i64;
        let wrong: Vec<_> = sums.iter().filter(|sum| **sum != right).collect();
        assert!(wrong.is_empty(), "P8, P9: {} of {} sums aren't {right}: {wrong:?}", wrong.len(), sums.len());
        seen.assert_ordered();
        sums.len()
    }
}

fn transfer(from: &[u8], to: &[u8], amount: i64) -> Txn {
    Transaction::new().when_present(from).when_present(to).incr(from, -amount).incr(to, amount).into()
}

/// Returns the total of each read of all accounts.
fn sums(history: &History, accounts: usize) -> Vec<i64> {
    let readings = history.operations.iter().filter_map(|op| match &op.outcome {
        Outcome::Replied(reply) if op.txn.is_read_only() && reply.results.len() == accounts => Some(reply),
        _ => None,
    });
    readings.map(|reply| reply.results.iter().map(balance).sum()).collect()
}

fn balance(result: &TxnResult) -> i64 {
    match result {
        TxnResult::Value(Some((value, _))) => std::str::from_utf8(value).unwrap().parse().unwrap(),
        other => panic!("an account is gone: {other:?}"),
    }
}

/// Requests a move. Returns 1 if it was accepted, or 0.
async fn move_shard(cluster: &TestCluster, shard: u32, to: u32) -> u32 {
    match cluster.move_shards(&[shard], to).await {
        Ok(()) => 1,
        Err(Error::Client(error))
            if error.kind == ErrorKind::Precondition || error.outcome == client::Outcome::Unknown =>
        {
            0
        }
        Err(error) => panic!("{error}"),
    }
}

/// Waits until no transaction is in progress and all locks are released. Returns how long that took.
async fn await_nothing_left(cluster: &TestCluster) -> Duration {
    let began = Instant::now();
    cluster.wait().timeout(RESOLVED).quiescent().await.unwrap();
    began.elapsed()
}

#[tokio::test]
#[ignore = "slow: kills leaders under load"]
async fn a_bank_keeps_its_sum_through_kills_and_moves() {
    const GROUPS: u32 = 4;
    const TRANSFERRING: u64 = 20;
    let cluster = cluster(4).await;
    let bank = Bank::open(&cluster, (0..64).map(|n| format!("account-{n:02}")).collect()).await;
    let running = bank.work(&cluster, TRANSFERRING + 3, TIMEOUT, |bank, worker| {
        if worker.who < TRANSFERRING { bank.transfer(worker) } else { bank.read_all() }
    });
    let (mut kills, mut moves, mut down) = (0, 0, None);
    for second in 1..=env_or("BANK_SECONDS", 12) as u32 {
        let next = Instant::now() + Duration::from_secs(1);
        match second % 5 {
            0 => {
                let leader = cluster.wait().leader(kills % GROUPS + 1).await.unwrap();
                down = Some(cluster.crash(leader).await.unwrap());
                kills += 1;
            }
            1 => down = None,
            _ => {}
        }
        if second % 2 == 0 {
            moves += move_shard(&cluster, second / 2 * 5 % SHARDS, second / 2 % GROUPS + 1).await;
        }
        tokio::time::sleep_until(next.into()).await;
    }
    drop(down);
    cluster.heal().await.unwrap();
    cluster.wait().timeout(RESOLVED).settled().await.unwrap();
    let mut seen = running.finish();
    let resolved = await_nothing_left(&cluster).await;
    let readings = bank.judge(&mut seen);
    println!(
        "{kills} kills, {moves} moves, resolved after {resolved:?}; {readings} sums; {}",
        seen.summary()
    );
    assert!(kills > 0 && moves > 0 && readings > 10, "a fault that never fired proves nothing");
    seen.assert_no_errors();
}

#[test]
fn a_wrong_sum_is_noticed() {
    use history::Operation;
    let found = |n: i64| TxnResult::Value(Some((n.to_string().into_bytes(), 1)));
    let outcome = Outcome::Replied(TxnReply { held: true, results: vec![found(7), found(-3)] });
    let txn = Transaction::new().get("a").get("b").into();
    let reading = Operation { client: 0, invoked: 0, returned: 1, txn, outcome };
    assert_eq!(sums(&History { operations: vec![reading], ..History::default() }, 2), [4]);
}

/// Transfers the leadership of a group to this node.
async fn lead(cluster: &TestCluster, group: u32, node: u32) {
    let end = Instant::now() + Duration::from_secs(20);
    loop {
        let leader = cluster.wait().leader(group).await.unwrap();
        if leader == node {
            return;
        }
        let address = &cluster.endpoints()[leader as usize - 1];
        let mut admin = client::admin(address, RESOLVED, &Access::default()).await.unwrap();
        let _refused = admin.transfer_leader(TransferLeaderRequest { group, to: node }).await;
        assert!(Instant::now() < end, "node {node} doesn't come to lead group {group}");
        sleep(Duration::from_millis(100)).await;
    }
}

// ------------------------------------------------------------------------------------------------ opposing swaps

/// Returns the number of commits in each second.
fn commits_by_second(history: &History, seconds: u64) -> Vec<usize> {
    let mut commits = vec![0; usize::try_from(seconds).unwrap()];
    for op in &history.operations {
        let second = usize::try_from(op.returned / 1_000_000).unwrap_or(usize::MAX);
        if let (Some(commits), Outcome::Replied(_)) = (commits.get_mut(second), &op.outcome) {
            *commits += 1;
        }
    }
    commits
}

#[tokio::test]
async fn opposing_swaps_go_on() {
    let cluster = cluster(2).await;
    let client = cluster.client().await.unwrap();
    let routing = client.routing().await;
    let [a, b] = [1, 2].map(|group| key_of_group(&routing, group, 0));
    client.multi_put(&[(&a, "left"), (&b, "right")]).await.unwrap();
    let shards = [&a, &b].map(|key| u32::from(routing.locate(key.as_bytes()).unwrap().shard.0));
    let both = [a.clone().into_bytes(), b.clone().into_bytes()];
    let initial = [(both[0].clone(), b"left".to_vec()), (both[1].clone(), b"right".to_vec())];
    let running = Running::start(cluster.endpoints(), TIMEOUT, 20, both.to_vec(), move |worker| {
        let (a, b) = if worker.who % 2 == 0 { (a.clone(), b.clone()) } else { (b.clone(), a.clone()) };
        async move {
            while worker.goes_on() {
                let swap = Transaction::new().get(&a).get(&b).copy(&a, &b).copy(&b, &a);
                let _recorded = worker.client.transact(swap).await;
            }
        }
    });
    let (seconds, mut moves) = (env_or("SWAP_SECONDS", 6), 0);
    for turn in 1..=seconds {
        sleep(Duration::from_secs(1)).await;
        // The shards of the two keys swap their groups.
        if turn % 3 == 0 {
            let (to_a, to_b) = if turn % 2 == 1 { (2, 1) } else { (1, 2) };
            moves +=
                move_shard(&cluster, shards[0], to_a).await + move_shard(&cluster, shards[1], to_b).await;
        }
    }
    let mut seen = running.finish();
    let commits = commits_by_second(&seen.history, seconds);
    println!("{commits:?} commits by second, {moves} moves; {}", seen.summary());
    assert!(commits.iter().all(|commits| *commits > 0), "P10: a second without a commit: {commits:?}");
    seen.history.initial.extend(initial);
    seen.assert_right();
    await_nothing_left(&cluster).await;
}

// ------------------------------------------------------------------------------------------------ crashes and cuts

#[tokio::test]
#[ignore = "slow: crashes a node at eight steps"]
async fn a_crash_at_any_step_is_resolved() {
    let cluster = cluster(2).await;
    for (number, step) in
        TXN_STEPS.into_iter().enumerate().cycle().take(8 * env_or("CRASH_ROUNDS", 1) as usize)
    {
        let bank = Bank::of_two_groups(&cluster).await;
        // The groups have different leaders, so that only the coordinator or the participant dies.
        lead(&cluster, 1, 1).await;
        lead(&cluster, 2, 2).await;
        // The first four steps are those of the coordinator.
        let node = if number < 4 { 1 } else { 2 };
        let running = bank.transfer_between_groups(&cluster, TIMEOUT);
        let ends = cluster.crash_at(node, step).await.unwrap();
        cluster.wait().timeout(RESOLVED).down(node).await.unwrap();
        sleep(Duration::from_millis(300)).await;
        ends.heal().await.unwrap();
        let restarted = Instant::now();
        let mut seen = running.finish();
        let left = await_nothing_left(&cluster).await;
        let resolved = restarted.elapsed();
        let readings = bank.judge(&mut seen);
        println!(
            "{step}: resolved {resolved:?} after the restart ({left:?}); {readings} sums; {}",
            seen.summary()
        );
        assert!(resolved < RESOLVED, "P10: {step}: it took {resolved:?}");
        seen.assert_no_errors();
    }
}

#[tokio::test]
#[ignore = "slow: waits for timeouts"]
async fn leaders_cut_from_each_other_give_clear_answers() {
    const PATIENCE: Duration = Duration::from_secs(5);
    let cluster = cluster(2).await;
    let bank = Bank::of_two_groups(&cluster).await;
    // Both leaders keep a majority with node 3, but can't reach each other.
    lead(&cluster, 1, 1).await;
    lead(&cluster, 2, 2).await;
    let across = bank.transfer_between_groups(&cluster, PATIENCE);
    let names = bank.accounts[..4].iter().map(|key| format!("{{{}}}-local", String::from_utf8_lossy(key)));
    let local = Bank::open(&cluster, names.collect()).await;
    let within = local.work(&cluster, 2, TIMEOUT, Bank::transfer);
    sleep(Duration::from_secs(1)).await;
    let cut = cluster.partition(&[1], &[2]).await.unwrap();
    let cut_at = across.now();
    sleep(Duration::from_secs(env_or("CUT_SECONDS", 12))).await;
    let healed_at = across.now();
    cut.heal().await.unwrap();
    sleep(Duration::from_secs(2)).await;
    let mut across = across.finish();
    let mut within = within.finish();
    let left = await_nothing_left(&cluster).await;
    println!("cut: across {}\nwithin {}", across.summary(), within.summary());
    println!("nothing left after {left:?}; errors: {:#?}", across.errors);
    let committed = |from: u64, to: u64| {
        let within = across.history.operations.iter().filter(|op| op.invoked > from && op.returned < to);
        within.filter(|op| matches!(op.outcome, Outcome::Replied(_))).count()
    };
    assert_eq!(committed(cut_at, healed_at), 0, "a fault that didn't fire proves nothing");
    assert!(committed(healed_at, u64::MAX) > 10, "P10: it doesn't go on after the heal");
    assert!(across.longest < PATIENCE + Duration::from_secs(1), "an answer took {:?}", across.longest);
    bank.judge(&mut across);
    local.judge(&mut within);
    within.assert_no_errors();
    assert!(within.longest < Duration::from_secs(2), "in one group an operation took {:?}", within.longest);
}
