//! Fails over while the old primary still takes writes, and rejoins it.
//!
//! One client runs numbered transactions in order. So every moment of the history is the state after some number, and
//! the lost writes are the difference between two such states. Another client makes keys live longer, which changes no
//! version, and tenants write into both clusters.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use client::{Client, Transaction, Ttl};
use kvmirror::Environment;
use kvmirror::lost::{LostKey, LostKeys};
use kvstore::mirror::Side;
use tokio::time::sleep;

use super::operator::Operator;
use super::{CHECK_TIMEOUT, Site, both, suffer_faults};
use crate::plan::Step;
use crate::run::tenants;

const PREFIX: &str = "f/";
/// The key with the number of the last transaction.
const LAST: &str = "f/last";
/// Number of transactions after which a key is deleted.
const KEPT: u64 = 3;
/// The times to live of a key before and after it is prolonged.
const SHORT_TTL: Duration = Duration::from_millis(1_500);
const LONG_TTL: Duration = Duration::from_secs(86_400);

type Values = BTreeMap<Vec<u8>, Vec<u8>>;

/// A file of lost keys, which a killed process doesn't complete.
#[derive(Default)]
struct File {
    unfinished: Vec<LostKey>,
    saved: Option<Vec<LostKey>>,
}

/// Returns a version of the new timeline.
pub(super) async fn check(sites: &mut [Site; 2], operator: &Operator, old: Side) -> Result<u64, String> {
    operator.observer.begin_failover();
    let plan = sites[0].plan.clone();
    let clusters = sites.each_ref().map(Site::cluster);
    let client = sites[old as usize]
        .cluster()
        .client_within(CHECK_TIMEOUT)
        .await
        .map_err(|error| error.to_string())?;
    client.get(LAST.as_bytes()).await.map_err(|error| error.to_string())?;
    let acknowledged = RefCell::default();
    let mut file = File::default();
    let prolonged = RefCell::default();
    let others = async {
        let expiry = async {
            if plan.has_step(|step| matches!(step, Step::Lend(..) | Step::Keep(..))) {
                prolong(&client, operator, &prolonged).await;
            }
        };
        let tenant = async |side: Side| {
            if plan.keys_max.is_some() {
                tenants::write_across_failovers(&clusters[side as usize], plan.seed ^ side as u64).await;
            }
        };
        tokio::join!(write(&client, operator, &acknowledged), expiry, tenant(old), tenant(old.other()));
    };
    let recover = async {
        tokio::select! {
            biased;
            () = sleep(operator.time(&[4_000])) => {}
            error = operator.keep_running() => return Err(error),
        }
        let remote = if operator.below(2) == 0 { operator.without(old) } else { operator.clone() };
        let failover = remote.repeat(async |process| process.fail_over(old.other()).await).await?;
        sleep(operator.time(&[1_000, 5_000])).await;
        operator.repeat(async |process| process.rejoin(&mut file).await).await?;
        Ok(failover.synced_ms.unwrap_or(0))
    };
    let synced_ms = tokio::select! {
        biased;
        (synced_ms, _) = async { tokio::join!(recover, suffer_faults(sites)) } => synced_ms?,
        () = others => unreachable!("the clients write until they are stopped"),
    };
    let acknowledged = acknowledged.take();
    let pair = both(sites);
    let failed = |error: client::Error| format!("a call fails after the failover: {error}");
    let mut values: Values = pair.scan(PREFIX).await.map_err(failed)?;
    check_moment(
        "the new primary",
        &values,
        acknowledged.iter().filter(|at_ms| **at_ms < synced_ms).count(),
    )?;
    let saved = file.saved.ok_or("no rejoin has saved a file")?;
    for LostKey { key, lost, .. } in saved.iter().filter(|lost| lost.key.starts_with(PREFIX.as_bytes())) {
        let value = lost.as_ref().map(|entry| entry.value.clone());
        if values.remove(key) == value {
            return Err(format!("{} is reported, but wasn't lost", key.escape_ascii()));
        }
        values.extend(value.map(|value| (key.clone(), value)));
    }
    check_moment("the new primary with the lost writes", &values, acknowledged.len())?;
    let newer = pair.client_within(CHECK_TIMEOUT).await.map_err(failed)?;
    for key in prolonged.take() {
        let is_kept = match newer.ttl(&key).await.map_err(failed)? {
            Ttl::Absent => false,
            Ttl::Never => true,
            Ttl::In(ttl) => ttl > SHORT_TTL,
        };
        if !is_kept && !saved.iter().any(|lost| lost.key == key && lost.lost.is_some()) {
            return Err(format!(
                "the longer time to live of {} is lost without a report",
                key.escape_ascii()
            ));
        }
    }
    let version = newer.put(b"version", b"").await.map_err(failed)?.version;
    if let Some(keys_max) = plan.keys_max {
        tenants::check_refill(&pair, keys_max).await;
    }
    operator.observer.count(|figures| {
        figures.failovers += 1;
        figures.lost_keys += saved.len() as u64;
    });
    operator.verify().await?;
    operator.switch_over(old).await?;
    match client.get(LAST.as_bytes()).await {
        Err(error) if error.is_another_cluster() => Ok(version),
        answer => Err(format!("a client of the old timeline gets {answer:?}")),
    }
}

/// Runs the transactions, and records the wall-clock time at which each one is acknowledged.
async fn write(client: &Client, operator: &Operator, acknowledged: &RefCell<Vec<u64>>) {
    loop {
        let number = acknowledged.borrow().len() as u64 + 1;
        // An attempt with an unknown outcome is repeated, and must then change nothing.
        let txn = Transaction::new().cas(
            LAST,
            (number > 1).then(|| (number - 1).to_string()).as_deref().map(str::as_bytes),
            number.to_string(),
        );
        let txn = txn
            .put(format!("{PREFIX}{number}"), "x")
            .delete(format!("{PREFIX}{}", number.saturating_sub(KEPT)));
        if client.transact(txn).await.err().is_none_or(|error| error.failed_step().is_some()) {
            acknowledged.borrow_mut().push(operator.now_ms());
        }
        sleep(operator.time(&[10, 200])).await;
    }
}

/// Sets keys that expire soon, and makes them permanent or long-lived. Records the keys for which that is acknowledged.
async fn prolong(client: &Client, operator: &Operator, prolonged: &RefCell<Vec<Vec<u8>>>) {
    for number in 0_u64.. {
        let key = format!("t/{number}").into_bytes();
        let _may_fail = client.put_for(&key, b"x", SHORT_TTL).await;
        sleep(operator.time(&[1_000])).await;
        let exists = match operator.below(2) {
            0 => client.persist(&key).await,
            _ => client.expire(&key, LONG_TTL).await,
        };
        if exists == Ok(true) {
            prolonged.borrow_mut().push(key);
        }
    }
}

/// Checks that the values are the state after some transaction, and include this many.
fn check_moment(what: &str, values: &Values, at_least: usize) -> Result<(), String> {
    let last = values.get(LAST.as_bytes());
    let number: u64 = last.and_then(|text| String::from_utf8_lossy(text).parse().ok()).unwrap_or(0);
    let kept = (number.saturating_sub(KEPT) + 1..=number)
        .map(|number| (format!("{PREFIX}{number}").into(), b"x".into()));
    if *values == kept.chain(last.map(|text| (LAST.into(), text.clone()))).collect()
        && number >= at_least as u64
    {
        return Ok(());
    }
    let keys: Vec<_> = values.keys().map(|key| key.escape_ascii().to_string()).collect();
    Err(format!("{what} has {keys:?} after transaction {number}; it needs {at_least} transactions"))
}

impl LostKeys for File {
    fn begin(&mut self) -> io::Result<()> {
        self.unfinished.begin()
    }

    fn add(&mut self, key: LostKey) -> io::Result<()> {
        self.unfinished.add(key)
    }

    fn commit(&mut self) -> io::Result<()> {
        self.saved = Some(std::mem::take(&mut self.unfinished));
        Ok(())
    }
}
