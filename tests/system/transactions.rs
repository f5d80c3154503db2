//! Transactions over several groups, with kills, moves, crashes at each step, and cuts between leaders. Scenarios with
//! time limits run on processes and simulated, see [`tests::cluster`].
//!
//! `BANK_ROUNDS`, `SWAP_ROUNDS`, `CRASH_ROUNDS` and `CUT_ROUNDS` set the length of the tests. The defaults are short.

use std::time::Duration;

use client::{ErrorKind, Transaction, Txn, TxnReply, TxnResult};
use history::{History, Operation, Outcome};
use testcluster::{Builder, Error, TXN_STEPS, TestCluster};
use tests::cluster::{assert_virtual_time, connect, lead, on_processes, simulated, until};
use tests::key_of_group;
use tests::nodes::TIMEOUT;
use tests::work::{Running, Seen, Worker, env_or};
use tokio::time::{Instant, sleep};

const SHARDS: u32 = 16;
/// Initial balance of each account.
const BALANCE: i64 = 100;
/// After the last fault, all transactions must end and release their locks within this time.
const RESOLVED: Duration = Duration::from_secs(10);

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
        connect(cluster, TIMEOUT).await.multi_put(&pairs).await.unwrap();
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
        let count = self.accounts.len() as u64;
        let from = worker.rng.below(count);
        let to = (from + worker.rng.between(1, count - 1)) % count;
        transfer(&self.accounts[from as usize], &self.accounts[to as usize], worker.rng.between(1, 5) as i64)
    }

    fn read_all(&self) -> Txn {
        self.accounts.iter().fold(Transaction::new(), Transaction::get).into_txn()
    }

    /// Starts clients that run the transactions that `draw` returns.
    async fn work(
        &self,
        cluster: &TestCluster,
        clients: usize,
        timeout: Duration,
        draw: fn(&Bank, &mut Worker) -> Txn,
    ) -> Running {
        let work = |mut worker: Worker| {
            let bank = self.clone();
            async move {
                while !worker.is_stopped() {
                    let txn = draw(&bank, &mut worker);
                    let _recorded = worker.client.transact(txn).await;
                    sleep(Duration::from_millis(15)).await;
                }
            }
        };
        Running::start(cluster, timeout, clients, self.accounts.clone(), work).await
    }

    /// Starts six clients. One reads all accounts, the others transfer from the first half of the accounts to
    /// the second.
    async fn transfer_between_groups(&self, cluster: &TestCluster, timeout: Duration) -> Running {
        let draw = |bank: &Bank, worker: &mut Worker| {
            if worker.index == 0 {
                return bank.read_all();
            }
            let (first, second) = bank.accounts.split_at(bank.accounts.len() / 2);
            let from = worker.rng.pick(first);
            let to = worker.rng.pick(second);
            transfer(from, to, 1)
        };
        self.work(cluster, 6, timeout, draw).await
    }

    /// Checks that all reads of all accounts have the right total, and that the history is linearizable.
    /// Returns the number of these reads.
    fn check(&self, seen: &mut Seen) -> usize {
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
    Transaction::new().when_present(from).when_present(to).incr(from, -amount).incr(to, amount).into_txn()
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

/// Waits until no transaction is in progress and all locks are released. `since` is the end of the last fault.
async fn await_resolved(cluster: &TestCluster, since: Instant) {
    cluster.wait().quiescent().await.unwrap();
    assert_virtual_time(cluster, "until all transactions ended", since.elapsed(), RESOLVED);
}

/// In each round, a leader is killed and shards move.
async fn bank_with_kills_and_moves(builder: Builder, rounds: u64) {
    const GROUPS: u32 = 4;
    const TRANSFERRING: usize = 20;
    let cluster = builder.groups(4).start().await.unwrap();
    let bank = Bank::open(&cluster, (0..64).map(|n| format!("account-{n:02}")).collect()).await;
    let draw = |bank: &Bank, worker: &mut Worker| {
        if worker.index < TRANSFERRING { bank.transfer(worker) } else { bank.read_all() }
    };
    let running = bank.work(&cluster, TRANSFERRING + 3, TIMEOUT, draw).await;
    let mut moves = 0;
    let mut healed = Instant::now();
    for round in 0..rounds as u32 {
        moves += move_shard(&cluster, round * 5 % SHARDS, (round + 1) % GROUPS + 1).await;
        running.await_answers(2).await;
        let leader = cluster.wait().leader(round % GROUPS + 1).await.unwrap();
        let down = cluster.crash(leader).await.unwrap();
        moves += move_shard(&cluster, (round * 5 + 7) % SHARDS, round % GROUPS + 1).await;
        running.await_answers(2).await;
        down.heal().await.unwrap();
        healed = Instant::now();
    }
    cluster.wait().settled().await.unwrap();
    let mut seen = running.finish(&cluster).await;
    await_resolved(&cluster, healed).await;
    let readings = bank.check(&mut seen);
    println!("{rounds} kills, {moves} moves, {readings} sums; {}", seen.summary());
    assert!(moves > 0, "a fault that never fired proves nothing");
    assert!(readings > 10, "a fault that never fired proves nothing");
    seen.assert_no_errors();
}

#[tokio::test]
#[ignore = "slow: kills leaders under load"]
async fn a_bank_keeps_its_sum_through_kills_and_moves() {
    bank_with_kills_and_moves(on_processes(), env_or("BANK_ROUNDS", 4)).await;
}

#[tokio::test]
#[ignore = "slow: simulates 23 clients"]
async fn a_bank_comes_to_rest_soon_after_kills_and_moves() {
    bank_with_kills_and_moves(simulated(), 1).await;
}

#[test]
fn a_wrong_sum_is_noticed() {
    let found = |n: i64| TxnResult::Value(Some((n.to_string().into_bytes(), 1)));
    let outcome = Outcome::Replied(TxnReply { held: true, results: vec![found(7), found(-3)] });
    let txn = Transaction::new().get("a").get("b").into_txn();
    let reading = Operation { client: 0, invoked: 0, returned: 1, txn, outcome };
    assert_eq!(sums(&History { operations: vec![reading], ..History::default() }, 2), [4]);
}

// ------------------------------------------------------------------------------------------------ opposing swaps

/// Twenty clients swap two keys in opposite orders. In each round, the shards of the keys swap their groups.
async fn opposing_swaps(builder: Builder, rounds: u64) {
    let cluster = builder.start().await.unwrap();
    let client = connect(&cluster, TIMEOUT).await;
    let routing = client.routing().await;
    let [a, b] = [1, 2].map(|group| key_of_group(&routing, group, 0));
    client.multi_put(&[(&a, "left"), (&b, "right")]).await.unwrap();
    let shards = [&a, &b].map(|key| u32::from(routing.locate(key.as_bytes()).unwrap().shard.0));
    let both = [a.clone().into_bytes(), b.clone().into_bytes()];
    let initial = [(both[0].clone(), b"left".to_vec()), (both[1].clone(), b"right".to_vec())];
    let work = |worker: Worker| {
        let (a, b) = if worker.index.is_multiple_of(2) { (&a, &b) } else { (&b, &a) };
        let swap: Txn = Transaction::new().get(a).get(b).copy(a, b).copy(b, a).into_txn();
        async move {
            while !worker.is_stopped() {
                let _recorded = worker.client.transact(swap.clone()).await;
            }
        }
    };
    let running = Running::start(&cluster, TIMEOUT, 20, both.to_vec(), work).await;
    let began = running.now();
    for round in 0..rounds {
        running.await_writes(40).await;
        let groups = if round % 2 == 0 { [2, 1] } else { [1, 2] };
        for (shard, group) in shards.into_iter().zip(groups) {
            move_shard(&cluster, shard, group).await;
        }
        cluster.wait().settled().await.unwrap();
    }
    running.await_writes(40).await;
    let period = began..running.now();
    let mut seen = running.finish(&cluster).await;
    println!("{}", seen.summary());
    assert_virtual_time(&cluster, "without a commit", seen.longest_gap(period), Duration::from_secs(1));
    seen.history.initial.extend(initial);
    seen.assert_right();
    await_resolved(&cluster, Instant::now()).await;
}

#[tokio::test]
#[ignore = "slow: 20 clients compete for the same keys"]
async fn opposing_swaps_go_on() {
    opposing_swaps(on_processes(), env_or("SWAP_ROUNDS", 2)).await;
}

#[tokio::test]
#[ignore = "slow: simulates 20 clients"]
async fn opposing_swaps_commit_in_every_second() {
    opposing_swaps(simulated(), 1).await;
}

// ------------------------------------------------------------------------------------------------ crashes and cuts

async fn crashes_at_each_step(builder: Builder) {
    let cluster = builder.start().await.unwrap();
    let crashes = TXN_STEPS.len() * env_or("CRASH_ROUNDS", 1) as usize;
    for (number, step) in TXN_STEPS.into_iter().enumerate().cycle().take(crashes) {
        let bank = Bank::of_two_groups(&cluster).await;
        // The groups have different leaders, so that only the coordinator or the participant dies.
        lead(&cluster, 1, 1).await;
        lead(&cluster, 2, 2).await;
        // The first four steps are those of the coordinator.
        let node = if number < 4 { 1 } else { 2 };
        let running = bank.transfer_between_groups(&cluster, TIMEOUT).await;
        let ends = cluster.crash_at(node, step).await.unwrap();
        cluster.wait().down(node).await.unwrap();
        // The node returns at about the time at which the others elect a leader.
        sleep(Duration::from_millis(300)).await;
        ends.heal().await.unwrap();
        let restarted = Instant::now();
        let mut seen = running.finish(&cluster).await;
        println!("{step}: {}", seen.summary());
        await_resolved(&cluster, restarted).await;
        bank.check(&mut seen);
        seen.assert_no_errors();
    }
}

#[tokio::test]
#[ignore = "slow: crashes a node at eight steps"]
async fn a_crash_at_any_step_is_resolved() {
    crashes_at_each_step(on_processes()).await;
}

#[tokio::test]
#[ignore = "slow: crashes a node at eight steps"]
async fn transactions_end_soon_after_a_crash_at_any_step() {
    crashes_at_each_step(simulated()).await;
}

/// In each round of the cut, each client that writes to both groups gets an error.
async fn cut_between_leaders(builder: Builder, rounds: u64) {
    const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
    let cluster = builder.replicas(1).nodes(2).start().await.unwrap();
    let bank = Bank::of_two_groups(&cluster).await;
    // The leaders keep their majorities, and there is no third node that could pass their calls on.
    lead(&cluster, 1, 1).await;
    lead(&cluster, 2, 2).await;
    let across = bank.transfer_between_groups(&cluster, CLIENT_TIMEOUT).await;
    let names = bank.accounts[..4].iter().map(|key| format!("{{{}}}-local", String::from_utf8_lossy(key)));
    let local = Bank::open(&cluster, names.collect()).await;
    let within = local.work(&cluster, 2, TIMEOUT, Bank::transfer).await;
    across.await_writes(10).await;

    let cut = cluster.partition(&[1], &[2]).await.unwrap();
    let cut_at = across.now();
    // A read needs no link between the leaders.
    let is_during_cut =
        |op: &Operation| !op.txn.is_read_only() && op.invoked > cut_at && op.returned != u64::MAX;
    for _ in 0..rounds {
        across.await_answers(1).await;
    }
    until("an operation that began during the cut", || across.count(is_during_cut) > 0).await;
    within.await_writes(10).await;
    let committed = across.count(|op| is_during_cut(op) && matches!(op.outcome, Outcome::Replied(_)));
    assert_eq!(committed, 0, "a fault that didn't fire proves nothing");
    cut.heal().await.unwrap();
    let healed = Instant::now();
    across.await_writes(10).await;
    assert_virtual_time(&cluster, "ten commits after the heal", healed.elapsed(), Duration::from_secs(2));

    let mut across = across.finish(&cluster).await;
    let mut within = within.finish(&cluster).await;
    await_resolved(&cluster, healed).await;
    println!("across: {}\nwithin: {}\nerrors: {:#?}", across.summary(), within.summary(), across.errors);
    bank.check(&mut across);
    local.check(&mut within);
    within.assert_no_errors();
    assert_virtual_time(&cluster, "an answer", across.longest, CLIENT_TIMEOUT + Duration::from_secs(1));
    assert_virtual_time(&cluster, "an operation in one group", within.longest, Duration::from_secs(2));
}

#[tokio::test]
#[ignore = "slow: waits for timeouts"]
async fn leaders_cut_from_each_other_give_clear_answers() {
    cut_between_leaders(on_processes(), env_or("CUT_ROUNDS", 1)).await;
}

#[tokio::test]
#[ignore = "slow: simulates timeouts under load"]
async fn a_cut_between_leaders_delays_no_answer_beyond_its_timeout() {
    cut_between_leaders(simulated(), 2).await;
}
