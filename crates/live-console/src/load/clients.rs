//! The clients: what each of them sends, and how it is measured.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::{Attempt, Client, ClientOptions, Error, Outcome, Transaction};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::sync::{RwLock, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};
use views::event::{self, What};

use super::expected::{Accounts, Faults, List};
use super::pace::{LANES, Pace};
use crate::live::Live;

/// Interval between measurements.
const MEASURE_EVERY: Duration = Duration::from_millis(500);
/// Interval between attempts to connect, and to write the first values.
const RETRY_EVERY: Duration = Duration::from_millis(200);
/// The list and the accounts are checked after this number of writes.
const CHECK_EVERY: usize = 10;
/// Maximum number of writes to a list before a new one begins, so that it stays small.
const LIST_MAX: usize = 1000;

/// Number of keys that c1 writes.
const KEYS: usize = 9;
const LIST: &[u8] = b"demo/list";
/// Names for the two accounts.
const ACCOUNTS: [&str; 8] =
    ["demo/ann", "demo/max", "demo/eva", "demo/tom", "demo/ida", "demo/leo", "demo/mia", "demo/jan"];
/// The first balance of the account that pays.
const BALANCE: i64 = 1_000_000;
/// Maximum number of keys that c5 tries in order to find one in a group.
const ORDERED_KEYS_MAX: usize = 4096;

/// An order for c5 to write to a group.
pub(super) struct Order {
    pub(super) group: u32,
    pub(super) until: Until,
    pub(super) reply: oneshot::Sender<()>,
}

/// The moment at which c5 replies to an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Until {
    /// It has sent the write for the first time.
    Sent,
    /// The write has succeeded.
    Answered,
}

/// Runs all clients until the load ends, and removes their keys.
pub(super) async fn run(
    options: ClientOptions,
    live: Arc<Live>,
    mut pace: Pace,
    reads: Arc<RwLock<()>>,
    orders: mpsc::Receiver<Order>,
) {
    // The first writes are shown with all their messages.
    tokio::select! {
        () = live.is_traced() => {}
        () = pace.is_over() => return,
    }
    let Some(clients) = connect(&options, &mut pace).await else { return };
    let [c1, more, c2, c3, c4, c5] = clients;
    let ids = [&c1, &more, &c3, &c4, &c5].map(|client| format!("{:032x}", client.session().0.0));
    let shared = Arc::new(Shared {
        live,
        clients: ids.to_vec(),
        measured: Mutex::default(),
        keys: Default::default(),
        next: AtomicU64::new(0),
        reads,
        ordered_keys: Mutex::default(),
    });
    let mut tasks = JoinSet::new();
    let caller = |name, client: &Client, pace: Pace| Caller::new(name, client, &shared, pace);
    tasks.spawn(caller("c1", &c1, pace.of_lane(0)).write_keys());
    for lane in 1..LANES {
        tasks.spawn(caller("", &more, pace.of_lane(lane)).write_keys());
    }
    for lane in 0..LANES {
        tasks.spawn(caller("", &c2, pace.of_lane(lane)).read_keys());
    }
    tasks.spawn(caller("c3", &c3, pace.clone()).append());
    let accounts = accounts(&c4).await;
    tasks.spawn(caller("c4", &c4, pace.clone()).pay(accounts));
    tasks.spawn(caller("c5", &c5, pace.clone()).write_on_order(orders));
    let measure = async {
        let mut ticks = interval(MEASURE_EVERY);
        loop {
            ticks.tick().await;
            shared.report_measurements();
        }
    };
    tokio::select! {
        () = measure => {}
        () = async { while tasks.join_next().await.is_some() {} } => {}
    }
    let keys = (0..KEYS).map(key).chain([LIST.to_vec()]).chain(accounts.map(|account| account.into()));
    let ordered_keys = shared.ordered_keys.lock().clone();
    let keys = keys.chain(ordered_keys.into_iter().map(String::into_bytes));
    let removal = keys.fold(Transaction::new(), |txn, key| txn.delete(key));
    while c1.transact(removal.clone()).await.is_err() {
        sleep(RETRY_EVERY).await;
    }
}

/// Connects the clients. Returns `None` if the load ends before.
async fn connect(options: &ClientOptions, pace: &mut Pace) -> Option<[Client; 6]> {
    loop {
        let connected = async {
            let one = || Client::connect(options.clone());
            Ok::<_, Error>([
                one().await?,
                one().await?,
                one().await?,
                one().await?,
                one().await?,
                one().await?,
            ])
        };
        tokio::select! {
            connected = connected => match connected {
                Ok(clients) => return Some(clients),
                Err(_) => sleep(RETRY_EVERY).await,
            },
            () = pace.is_over() => return None,
        }
    }
}

/// Returns two accounts, in different groups if possible.
async fn accounts(client: &Client) -> [&'static str; 2] {
    let routing = client.routing().await;
    let group = |account: &str| routing.locate(account.as_bytes()).map(|place| place.group);
    let [from, others @ ..] = ACCOUNTS;
    [from, others.into_iter().find(|to| group(to) != group(from)).unwrap_or(others[0])]
}

fn key(index: usize) -> Vec<u8> {
    format!("demo/k{}", index + 1).into_bytes()
}

/// The state that all clients share.
struct Shared {
    live: Arc<Live>,
    /// The ids of the clients that write.
    clients: Vec<String>,
    measured: Mutex<Measured>,
    keys: [Written; KEYS],
    /// Number of writes to these keys so far.
    next: AtomicU64,
    /// Held for reading during each read.
    reads: Arc<RwLock<()>>,
    /// The keys that c5 has written.
    ordered_keys: Mutex<BTreeSet<String>>,
}

/// A key whose values are growing numbers.
#[derive(Default)]
struct Written {
    /// The last number that was written. Held during a write, so that there is only one at a time.
    last: tokio::sync::Mutex<u64>,
    /// The last number whose write was acknowledged.
    acknowledged: AtomicU64,
}

/// Measurements since the last event.
struct Measured {
    since: Instant,
    writes: u64,
    reads: u64,
    errors: u64,
    faults: Faults,
    /// The latencies of writes.
    latencies_us: Option<Histogram<u64>>,
}

impl Default for Measured {
    fn default() -> Measured {
        let writes = 0;
        let reads = 0;
        let errors = 0;
        let faults = Faults::default();
        // Three significant digits are always possible.
        Measured {
            since: Instant::now(),
            writes,
            reads,
            errors,
            faults,
            latencies_us: Histogram::new(3).ok(),
        }
    }
}

impl Shared {
    /// Runs a read when no command of the page is reading.
    async fn read<T>(&self, read: impl Future<Output = T>) -> T {
        let _turn = self.reads.read().await;
        read.await
    }

    fn measure<T>(&self, began: Instant, result: &Result<T, Error>, is_write: bool) {
        let mut measured = self.measured.lock();
        match result {
            Ok(_) if is_write => measured.writes += 1,
            Ok(_) => measured.reads += 1,
            Err(_) => measured.errors += 1,
        }
        if let Some(latencies) = measured.latencies_us.as_mut().filter(|_| is_write) {
            latencies.saturating_record(micros(began.elapsed()));
        }
    }

    fn found(&self, faults: Faults) {
        let mut measured = self.measured.lock();
        measured.faults.missing += faults.missing;
        measured.faults.twice += faults.twice;
    }

    fn report_measurements(&self) {
        let Measured { since, writes, reads, errors, faults, latencies_us } =
            std::mem::take(&mut *self.measured.lock());
        let load = event::Load {
            period_us: micros(since.elapsed()),
            clients: self.clients.clone(),
            writes,
            reads,
            p99_us: latencies_us.as_ref().map_or(0, |latencies| latencies.value_at_quantile(0.99)),
            longest_us: latencies_us.as_ref().map_or(0, Histogram::max),
            errors,
            missing: faults.missing,
            twice: faults.twice,
        };
        self.live.saw("cluster", None, What::Load(load));
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// A client that sends one request at a time.
struct Caller {
    /// Name in the events. The requests of a client without a name are only measured.
    name: &'static str,
    client: Client,
    attempts: Option<mpsc::Receiver<Attempt>>,
    shared: Arc<Shared>,
    pace: Pace,
}

impl Caller {
    fn new(name: &'static str, client: &Client, shared: &Arc<Shared>, pace: Pace) -> Caller {
        let attempts = (!name.is_empty()).then(|| client.attempts());
        Caller { name, client: client.clone(), attempts, shared: Arc::clone(shared), pace }
    }

    /// Writes growing numbers to all keys, one after the other.
    async fn write_keys(mut self) {
        while self.pace.next().await {
            let index = self.shared.next.fetch_add(1, Ordering::Relaxed) as usize % KEYS;
            let shared = Arc::clone(&self.shared);
            let written = &shared.keys[index];
            let mut last = written.last.lock().await;
            loop {
                *last += 1;
                let key = key(index);
                let value = last.to_string().into_bytes();
                let text = format!("put {:?} ({} B)", String::from_utf8_lossy(&key), value.len());
                let client = self.client.clone();
                let result = self.send(&key, text, client.put(&key, &value)).await;
                if result.is_ok() {
                    written.acknowledged.store(*last, Ordering::Relaxed);
                }
                // A write without an answer may be executed until this client writes to the shard again.
                let is_open = result.is_err_and(|error| error.outcome == Outcome::Unknown);
                if !is_open || !self.pace.next().await {
                    break;
                }
            }
        }
    }

    /// Reads all keys, one after the other. None may have an older number than the one that was acknowledged
    /// before.
    async fn read_keys(mut self) {
        let mut index = 0;
        while self.pace.next().await {
            index = (index + 1) % KEYS;
            let acknowledged = self.shared.keys[index].acknowledged.load(Ordering::Relaxed);
            let began = Instant::now();
            let read = self.shared.read(self.client.get(&key(index))).await;
            self.shared.measure(began, &read, false);
            if let Ok(found) = read
                && number(found.as_ref().map(|found| &found.value[..])) < i128::from(acknowledged)
            {
                self.shared.found(Faults { missing: 1, twice: 0 });
            }
        }
    }

    /// Appends 1, 2, 3 … to a list.
    async fn append(mut self) {
        // A console that was killed may have left a list.
        if !self.begin_list().await {
            return;
        }
        let mut list = List::default();
        for number in 1.. {
            if !self.pace.next().await {
                return;
            }
            let text = format!("{number} ");
            let described = format!("append \"demo/list\" ({} B)", text.len());
            let client = self.client.clone();
            let appended = self.send(LIST, described, client.append(LIST, text.as_bytes())).await;
            match &appended {
                Ok(_) => list.add(number, true),
                Err(error) if error.outcome == Outcome::Unknown => list.add(number, false),
                Err(_) => {}
            }
            // An earlier append without an answer can't be executed any more after one with an answer.
            if appended.is_ok()
                && list.len() % CHECK_EVERY == 0
                && let Ok(found) = self.shared.read(self.client.get(LIST)).await
            {
                self.shared.found(list.check(&found.map(|found| found.value).unwrap_or_default()));
            }
            if list.len() >= LIST_MAX {
                if !self.begin_list().await {
                    return;
                }
                list = List::default();
            }
        }
    }

    /// Pays from one account to another.
    async fn pay(mut self, [from, to]: [&'static str; 2]) {
        let deposit = Transaction::new().put(from, BALANCE.to_string()).put(to, "0");
        let described = format!("txn: put {from:?}, put {to:?}");
        let pay_in = |client: Client| {
            let deposit = deposit.clone();
            async move { client.transact(deposit).await }
        };
        if !self.repeat(from.as_bytes(), &described, pay_in).await {
            return;
        }
        let mut accounts = Accounts::new((BALANCE, 0));
        let payment = Transaction::new().incr(from, -1).incr(to, 1);
        let mut payments = 0;
        while self.pace.next().await {
            let described = format!("txn: incr {from:?} -1, incr {to:?} 1");
            let client = self.client.clone();
            let paid = self.send(from.as_bytes(), described, client.transact(payment.clone())).await;
            match &paid {
                Ok(_) => accounts.pay(true),
                Err(error) if error.outcome == Outcome::Unknown => accounts.pay(false),
                Err(_) => {}
            }
            payments += 1;
            if paid.is_ok()
                && payments % CHECK_EVERY == 0
                && let Ok(found) = self.shared.read(self.client.multi_get(&[from, to])).await
            {
                let balance = |at: usize| number(found[at].as_ref().map(|found| &found.value[..])) as i64;
                self.shared.found(accounts.check((balance(0), balance(1))));
            }
        }
    }

    /// Writes a key for each order.
    async fn write_on_order(mut self, mut orders: mpsc::Receiver<Order>) {
        loop {
            let order = tokio::select! {
                order = orders.recv() => order,
                () = self.pace.is_over() => None,
            };
            let Some(Order { group, until, reply }) = order else { return };
            let client = self.client.clone();
            let routing = client.routing().await;
            let is_there =
                |key: &String| routing.locate(key.as_bytes()).is_some_and(|it| it.group.0 == group);
            let mut keys = (1..=ORDERED_KEYS_MAX).map(|n| format!("demo/x{n}")).filter(is_there);
            // A new leader may adopt the answered write. With the same key, it would look like the lost one.
            let Some(key) = keys.nth(usize::from(until == Until::Sent)) else {
                continue;
            };
            self.shared.ordered_keys.lock().insert(key.clone());
            let mut attempts = client.attempts();
            let write =
                self.send(key.as_bytes(), format!("put {key:?} (1 B)"), client.put(key.as_bytes(), b"1"));
            let mut write = pin!(write);
            tokio::select! {
                Some(_) = attempts.recv(), if until == Until::Sent => {
                    let _gone = reply.send(());
                    let _measured = write.await;
                }
                result = &mut write => if result.is_ok() {
                    let _gone = reply.send(());
                },
            }
        }
    }

    /// Removes the list. Returns `false` if the load ends before.
    async fn begin_list(&mut self) -> bool {
        let remove = |client: Client| async move { client.delete(LIST).await };
        self.repeat(LIST, "delete \"demo/list\"", remove).await
    }

    /// Repeats a write until it succeeds. Returns `false` if the load ends before.
    async fn repeat<T, W: Future<Output = Result<T, Error>>>(
        &mut self,
        key: &[u8],
        text: &str,
        write: impl Fn(Client) -> W,
    ) -> bool {
        while self.pace.next().await {
            let client = self.client.clone();
            if self.send(key, text.to_owned(), write(client)).await.is_ok() {
                return true;
            }
        }
        false
    }

    /// Sends a write, measures it, and reports each attempt and the answer.
    async fn send<T>(
        &mut self,
        key: &[u8],
        text: String,
        write: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let began = Instant::now();
        let Some(attempts) = &mut self.attempts else {
            let result = write.await;
            self.shared.measure(began, &result, true);
            return result;
        };
        let group = self.client.routing().await.locate(key).map(|place| place.group.0);
        // The write takes the next number, since nobody else uses this client. Acknowledgements of the client
        // have numbers of their own.
        let (id, sequence) = self.client.session();
        let client = format!("{:032x}", id.0);
        let mut number = 0;
        let mut asked = |attempt: Attempt| {
            if attempt.sequence != sequence {
                return;
            }
            number = attempt.number;
            let asked = What::Asked {
                node: attempt.node.map(|node| node.to_string()).unwrap_or_default(),
                client: client.clone(),
                sequence: sequence.0,
                attempt: number,
                key: Some(String::from_utf8_lossy(key).into_owned()),
                text: text.clone(),
            };
            self.shared.live.saw_at(attempt.at, self.name, group, asked);
        };
        let mut write = pin!(write);
        let result = loop {
            tokio::select! {
                biased;
                Some(attempt) = attempts.recv() => asked(attempt),
                result = &mut write => break result,
            }
        };
        while let Ok(attempt) = attempts.try_recv() {
            asked(attempt);
        }
        self.shared.measure(began, &result, true);
        let (outcome, text) = match &result {
            Ok(_) => (event::Outcome::Done, text),
            Err(error) if error.outcome == Outcome::Unknown => {
                (event::Outcome::Unknown, error.message.clone())
            }
            Err(error) => (event::Outcome::Failed, error.message.clone()),
        };
        let sequence = sequence.0;
        let attempts = number;
        let took_us = micros(began.elapsed());
        let answered = What::Answered { client, sequence, attempts, took_us, outcome, text };
        self.shared.live.saw(self.name, group, answered);
        result
    }
}

/// Reads a number. An absent value counts as 0.
fn number(value: Option<&[u8]>) -> i128 {
    value.and_then(|value| std::str::from_utf8(value).ok()?.parse().ok()).unwrap_or(0)
}
