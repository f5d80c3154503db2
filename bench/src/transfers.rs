//! Loads of transactions on two accounts. If Synod has two groups, the accounts are in different ones. Their order is
//! random.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::try_join_all;
use rand::RngExt as _;
use rand::rngs::SmallRng;

use crate::load::{Measured, Measurement, Operation, key};
use crate::store::{Caller, Cluster, KEY_BYTES, Transacts, Via};

/// Number of accounts in a load with contention.
pub(crate) const HOT: usize = 16;
/// Number of all accounts.
pub(crate) const ALL: usize = 10_000;

type Key = [u8; KEY_BYTES];

/// The work of one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transfer {
    /// Overwrites both accounts.
    Puts,
    /// Moves 1 with two `incr`. Only Synod has them.
    Increments,
    /// Reads both accounts, and moves 1 if their versions are still the same. Otherwise it begins again.
    Optimistic,
}

/// The keys of the accounts, in two halves. With two groups, each half is in one of them.
#[derive(Clone)]
pub(crate) struct Accounts(Arc<[Vec<Key>; 2]>);

impl Accounts {
    /// Chooses the keys, and sets all accounts to 0.
    pub(crate) async fn open(cluster: &Cluster) -> Result<Accounts> {
        let caller = cluster.callers(1, 1, Via::Best).await?.pop().context("no caller")?;
        let routing = if let Caller::Synod(client) = &caller { Some(client.routing().await) } else { None };
        let routing = routing.filter(|routing| routing.groups.len() > 1);
        let half_of = |number: u64| match &routing {
            Some(routing) => routing.locate(&key(number)).map(|place| u64::from(place.group.0) % 2),
            None => Some(number % 2),
        };
        let halves: [Vec<Key>; 2] = [0, 1].map(|half| {
            (0..2 * ALL as u64)
                .filter(|number| half_of(*number) == Some(half))
                .take(ALL / 2)
                .map(key)
                .collect()
        });
        ensure!(halves.iter().all(|half| half.len() == ALL / 2), "the shards aren't spread over two groups");
        let zero = "0".into();
        for keys in halves.concat().chunks(500) {
            try_join_all(keys.iter().map(|key| caller.put(*key, &zero))).await?;
        }
        Ok(Accounts(Arc::new(halves)))
    }

    /// Returns this number of accounts, equally many of each half.
    pub(crate) fn first(&self, count: usize) -> Accounts {
        Accounts(Arc::new(self.0.each_ref().map(|half| half[..count / 2].to_vec())))
    }

    /// Measures a load. On hot accounts, it also checks that transfers keep the sum.
    pub(crate) async fn measure(
        &self,
        cluster: &Cluster,
        callers: Vec<Caller>,
        transfer: Transfer,
        (warm_up, time): (Duration, Duration),
    ) -> Result<Measured> {
        let is_audited = transfer != Transfer::Puts && 2 * self.0[0].len() <= HOT;
        let auditor = callers.first().filter(|_| is_audited).cloned();
        let sum = async || match &auditor {
            Some(Caller::Synod(caller)) => self.sum(caller).await,
            Some(Caller::Etcd(caller)) => self.sum(caller).await,
            _ => Ok(0),
        };
        let before = sum().await?;
        let mut measurement = Measurement::begin(warm_up, time)?;
        for caller in callers {
            let accounts = self.clone();
            match caller {
                Caller::Synod(caller) => measurement.repeat(Teller { caller, accounts, transfer }),
                Caller::Etcd(caller) => measurement.repeat(Teller { caller, accounts, transfer }),
                Caller::SynodUnary(_) | Caller::ZooKeeper(_) => bail!("this caller has no transactions"),
            }
        }
        let measured = measurement.finish(cluster).await?;
        // A failed transfer may still take effect between two reads.
        ensure!(
            measured.errors > 0 || sum().await? == before,
            "the transfers changed the sum of the accounts"
        );
        Ok(measured)
    }

    async fn sum(&self, caller: &impl Transacts) -> Result<i64> {
        let balances = try_join_all(self.0.iter().flatten().map(|key| caller.read(*key))).await?;
        Ok(balances.iter().map(|(balance, _)| balance).sum())
    }

    fn pick(&self, random: &mut SmallRng) -> [Key; 2] {
        let first = random.random_range(0..2_usize);
        [&self.0[first], &self.0[1 - first]].map(|half| half[random.random_range(0..half.len())])
    }
}

/// A caller that makes transfers.
struct Teller<C> {
    caller: C,
    accounts: Accounts,
    transfer: Transfer,
}

impl<C: Transacts> Operation for Teller<C> {
    async fn once(&self, random: &mut SmallRng) -> Result<()> {
        let [from, to] = self.accounts.pick(random);
        match self.transfer {
            Transfer::Puts => self.caller.write_if(&[], [(from, -1), (to, 1)]).await.map(drop),
            Transfer::Increments => self.caller.add([(from, -1), (to, 1)]).await,
            Transfer::Optimistic => loop {
                let (source, target) = tokio::try_join!(self.caller.read(from), self.caller.read(to))?;
                let versions = [(from, source.1), (to, target.1)];
                if self.caller.write_if(&versions, [(from, source.0 - 1), (to, target.0 + 1)]).await? {
                    return Ok(());
                }
            },
        }
    }
}
