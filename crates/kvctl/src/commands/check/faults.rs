//! Injects faults while the clients work, one at a time. A seed determines the kind of each fault and the
//! leader that it hits. Each fault is healed before the next one.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use connections::context::Context;
use connections::nodes;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::commands::fault::{Demo, LinkFault};
use crate::failure::{Exit, Failure};
use crate::output::message;

/// Minimum duration of a fault in ms. A group that lost its leader elects a new one in half of this time.
const HOLD_MIN_MS: u64 = 500;
/// Maximum time in ms by which a fault may exceed the minimum duration. Short runs use less.
const HOLD_MORE_MAX_MS: u64 = 2_000;
/// Time without a fault between two faults, in ms.
const WHOLE_MS: std::ops::Range<u64> = 150..500;
/// Percentage of the messages between nodes that a `loss` fault drops.
const LOSS_PERCENT: std::ops::Range<u32> = 10..40;
/// How long to wait when the chosen group has no leader.
const NO_LEADER: Duration = Duration::from_millis(50);
/// Maximum time that a run continues beyond its duration until each requested kind of fault, and a move, has
/// occurred.
pub(super) const LATE: Duration = Duration::from_secs(60);
/// How long healing is retried. On a busy machine, a restarted node isn't reachable at once.
const MEND_WITHIN: Duration = Duration::from_secs(60);
const MEND_PAUSE: Duration = Duration::from_millis(300);

/// The faults to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Faults {
    /// No faults
    None,
    /// Kill leaders (SIGKILL) and restart them
    Kill,
    /// Cut leaders off, drop messages in one direction, and drop messages at random
    Partition,
    /// Pause leaders (SIGSTOP) and resume them (SIGCONT)
    Pause,
    /// All of these
    All,
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Kill,
    Pause,
    Isolate,
    Oneway,
    Loss,
}

impl Faults {
    fn kinds(self) -> &'static [Kind] {
        match self {
            Faults::None => &[],
            Faults::Kill => &[Kind::Kill],
            Faults::Partition => &[Kind::Isolate, Kind::Oneway, Kind::Loss],
            Faults::Pause => &[Kind::Pause],
            Faults::All => &[Kind::Kill, Kind::Pause, Kind::Isolate, Kind::Oneway, Kind::Loss],
        }
    }
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Kill => "kill",
            Kind::Pause => "pause",
            Kind::Isolate => "isolate",
            Kind::Oneway => "oneway",
            Kind::Loss => "loss",
        }
    }
}

/// Injects and heals the faults of a run.
pub(super) struct FaultInjector<'a> {
    context: &'a Context,
    /// Determines the order of the kinds and nothing else, so that the order depends only on the seed, not on
    /// the state of the cluster.
    order: SmallRng,
    random: SmallRng,
    kinds: &'static [Kind],
    /// The remaining kinds of the current pass. Each pass has each kind once, in random order.
    deck: Vec<Kind>,
    groups: Vec<u32>,
    hold_more_ms: u64,
    fired: BTreeMap<Kind, u32>,
    is_broken: bool,
}

impl<'a> FaultInjector<'a> {
    /// Fails if the cluster already has a fault.
    pub(super) async fn new(
        context: &'a Context,
        mut random: SmallRng,
        faults: Faults,
        groups: Vec<u32>,
        length: Duration,
    ) -> Result<FaultInjector<'a>, Failure> {
        let kinds = faults.kinds();
        if !kinds.is_empty() {
            refuse_if_broken(context, kinds).await?;
        }
        let tenth = u64::try_from(length.as_millis() / 10).unwrap_or(u64::MAX);
        Ok(FaultInjector {
            context,
            order: SmallRng::seed_from_u64(random.random()),
            random,
            kinds,
            deck: Vec::new(),
            groups,
            hold_more_ms: tenth.clamp(1, HOLD_MORE_MAX_MS),
            fired: BTreeMap::new(),
            is_broken: false,
        })
    }

    /// Returns how many times each requested kind was injected.
    pub(super) fn fired(&self) -> Vec<(&'static str, u32)> {
        let times = |kind: &Kind| self.fired.get(kind).copied().unwrap_or(0);
        self.kinds.iter().map(|kind| (kind.name(), times(kind))).collect()
    }

    /// Injects and heals faults until `until`, and then up to [`LATE`] longer until each kind was injected
    /// once.
    pub(super) async fn go_on(&mut self, until: Instant) -> Result<(), Failure> {
        if self.kinds.is_empty() {
            tokio::time::sleep_until(until.into()).await;
            return Ok(());
        }
        loop {
            let now = Instant::now();
            let is_missing = self.fired().iter().any(|(_, times)| *times == 0);
            if now >= until && !(is_missing && now < until + LATE) {
                return Ok(());
            }
            let whole_ms = self.random.random_range(WHOLE_MS);
            tokio::time::sleep(Duration::from_millis(whole_ms)).await;
            self.inject_next().await?;
        }
    }

    /// Injects one fault, waits, and heals it.
    async fn inject_next(&mut self) -> Result<(), Failure> {
        let kind = self.draw();
        let group = self.groups[self.random.random_range(0..self.groups.len())];
        let nodes = nodes::discover(self.context).await?;
        let statuses = nodes::statuses(&nodes, &nodes::reach(self.context)).await;
        let Some(leader) = nodes::leader_of(group, &statuses) else {
            self.deck.push(kind);
            tokio::time::sleep(NO_LEADER).await;
            return Ok(());
        };
        self.is_broken = true;
        match self.inject(kind, leader).await {
            Ok(()) => {
                *self.fired.entry(kind).or_default() += 1;
                let hold_ms = HOLD_MIN_MS + self.random.random_range(0..self.hold_more_ms);
                tokio::time::sleep(Duration::from_millis(hold_ms)).await;
            }
            // The fault isn't counted. The next one may succeed.
            Err(failure) => message(failure.at(kind.name()).report().trim_end()),
        }
        self.heal().await
    }

    fn draw(&mut self) -> Kind {
        if self.deck.is_empty() {
            self.deck = self.kinds.to_vec();
            self.deck.shuffle(&mut self.order);
        }
        self.deck.pop().unwrap_or(Kind::Kill)
    }

    async fn inject(&mut self, kind: Kind, leader: u32) -> Result<(), Failure> {
        let demo = Demo::open(self.context, true)?;
        match kind {
            Kind::Kill => demo.kill(&[leader]).await,
            Kind::Pause => demo.pause(&[leader]),
            Kind::Isolate => demo.cut(&LinkFault::Isolate(leader)).await,
            Kind::Oneway => {
                let others: Vec<u32> = demo.ids().into_iter().filter(|id| *id != leader).collect();
                let other = others[self.random.random_range(0..others.len())];
                let speaks = self.random.random_bool(0.5);
                let (from, to) = if speaks { (leader, other) } else { (other, leader) };
                demo.cut(&LinkFault::Oneway { from, to }).await
            }
            Kind::Loss => demo.cut(&LinkFault::Loss(self.random.random_range(LOSS_PERCENT))).await,
        }
    }

    /// Heals all faults, even if an injection was interrupted.
    pub(super) async fn heal(&mut self) -> Result<(), Failure> {
        let end = Instant::now() + MEND_WITHIN;
        while self.is_broken {
            match Demo::open(self.context, true)?.heal_all().await {
                Ok(()) => self.is_broken = false,
                Err(failure) if Instant::now() >= end => {
                    return Err(failure.at("some faults couldn't be healed").hint(
                        "`kvctl fault list` shows them; undo them with `fault resume`, `fault start` or `fault heal`",
                    ));
                }
                Err(_) => tokio::time::sleep(MEND_PAUSE).await,
            }
        }
        Ok(())
    }
}

/// Fails unless requests go to the demo cluster, because only that cluster gets the faults.
pub(super) fn refuse_elsewhere(context: &Context) -> Result<(), Failure> {
    Demo::open(context, true)?;
    if context.speaks_to_demo() {
        return Ok(());
    }
    Err(Failure::usage("faults work only on demo clusters, and --endpoints may name another one")
        .hint("omit --endpoints; KVCTL_DEMO selects the demo cluster"))
}

async fn refuse_if_broken(context: &Context, kinds: &[Kind]) -> Result<(), Failure> {
    let demo = Demo::open(context, true)?;
    if demo.ids().len() < 2 && kinds.iter().any(|kind| !matches!(kind, Kind::Kill | Kind::Pause)) {
        return Err(Failure::new(
            Exit::Precondition,
            "ONE_NODE",
            "a cluster of one node has no links to cut",
        ));
    }
    let broken = demo.broken().await?;
    if broken.is_empty() {
        return Ok(());
    }
    let what = broken.join(", ");
    Err(Failure::new(Exit::Precondition, "BROKEN", format!("the cluster already has faults: {what}"))
        .hint("undo them first with `kvctl fault resume`, `fault start` or `fault heal`"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use connections::context::Connected;

    use super::*;
    use crate::settings::{Flags, Settings};

    async fn trouble(context: &Context, seed: u64) -> FaultInjector<'_> {
        let random = SmallRng::seed_from_u64(seed);
        let none = FaultInjector::new(context, random, Faults::None, vec![1], Duration::from_secs(4)).await;
        FaultInjector { kinds: Faults::All.kinds(), ..none.unwrap() }
    }

    #[tokio::test]
    async fn every_kind_comes_before_one_comes_again_and_the_seed_says_when() {
        let settings = Settings::load(&Flags::default(), None).unwrap();
        let context = Context::new(settings, Connected::default(), None, true);
        let mut drawn = Vec::new();
        for seed in [7, 7, 8] {
            let mut trouble = trouble(&context, seed).await;
            drawn.push((0..20).map(|_| trouble.draw()).collect::<Vec<_>>());
        }
        assert_eq!(drawn[0], drawn[1]);
        assert_ne!(drawn[0], drawn[2]);
        for deck in drawn[0].chunks(5) {
            assert_eq!(deck.iter().collect::<BTreeSet<_>>().len(), 5);
        }
        let fired = trouble(&context, 7).await.fired();
        assert_eq!(fired, [("kill", 0), ("pause", 0), ("isolate", 0), ("oneway", 0), ("loss", 0)]);
    }
}
