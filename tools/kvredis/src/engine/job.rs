//! A job: the commands of one connection that have arrived together. They commit together, which keeps their order.

use std::collections::BTreeMap;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::abort::Abort;
use crate::commands::stake::Stake;
use crate::commands::{Command, Run};
use crate::extra_time::{self, ExtraTime};
use crate::layout;
use crate::peer::Peer;
use crate::pressure::{Limit, Need, Shortage};
use crate::resp::Reply;
use crate::user::User;
use crate::view::{Attempt, Growth, Stamp};
use crate::volume::Volume;

/// Maximum time for which the gateway retries a commit whose reply may be the only copy of removed data. It ends only so
/// that a lost cluster doesn't keep the connections of departed clients forever.
const REMOVAL_RETRY_MAX: Duration = Duration::from_secs(600);

/// A request with one reply.
#[derive(Clone)]
pub(crate) enum Unit {
    /// Its reply is known, such as `QUEUED`, and only waits for its turn.
    Answered(Reply),
    Single(Command),
    Exec(Arc<[Command]>),
}

impl Unit {
    pub(crate) fn commands(&self) -> &[Command] {
        match self {
            Unit::Answered(_) => &[],
            Unit::Single(command) => slice::from_ref(command),
            Unit::Exec(commands) => commands,
        }
    }
}

/// The keys of `WATCH`.
#[derive(Default)]
pub(crate) struct Watched {
    pub(crate) stamps: BTreeMap<Vec<u8>, Stamp>,
    /// Whether the connection has seen a change. The stamp of a key that was created and deleted doesn't show one.
    pub(crate) is_broken: bool,
}

pub(crate) struct Job {
    pub(crate) units: Vec<Unit>,
    pub(crate) peer: Arc<Peer>,
    pub(crate) database: u8,
    pub(crate) watched: Option<Arc<Mutex<Watched>>>,
    /// Whether it needs a round of its own, because a merged one was refused.
    pub(crate) runs_alone: bool,
    /// Number of times that the user had killed scripts when the job began.
    pub(crate) kills_before: u64,
    pub(crate) attempt: Attempt,
    pub(crate) progress: Mutex<Progress>,
}

/// Decides between `TRYAGAIN` and `UNKNOWN` when a job takes too long.
#[derive(Default)]
pub(crate) struct Progress {
    /// The start of the commit in flight.
    committing_since: Option<Instant>,
    is_abandoned: bool,
    /// Whether a round has found that it can't hold the pages of the job.
    pub(super) has_many_pages: bool,
    /// Whether a round has found no room for its removals or deliveries, so that the next ones are frugal.
    pub(super) is_frugal: bool,
    /// The limit that has refused the last round, and the pages that this round had staged.
    pub(super) shortage: Option<(Shortage, Volume)>,
    /// That of the first refused round.
    pub(super) growth: Option<Growth>,
    /// That of the present round, and the most of any earlier one.
    extra_time: Option<ExtraTime>,
    earlier_extra_time: Duration,
    /// The time of the rounds that have only found out what the job needs, of the first large ones that have lost a
    /// conflict, and that for an eviction.
    delay: Duration,
}

impl Progress {
    fn extra_time_of_rounds(&self) -> Duration {
        self.extra_time.as_ref().map(ExtraTime::get).unwrap_or_default().max(self.earlier_extra_time)
    }
}

#[derive(Clone)]
pub(crate) enum Verdict {
    /// The replies of the first units, and the selected database after them. The other units haven't run.
    Done(Vec<Reply>, u8),
    /// Nothing has run, because the round was refused. Each unit must run alone, or one would fail its neighbors.
    Split,
    Failed(Abort),
}

impl Job {
    /// A job that belongs to no connection.
    pub(crate) fn of_gateway(command: Command, database: u8) -> Job {
        Job {
            units: vec![Unit::Single(command)],
            peer: Arc::new(Peer::new(0, ([0; 4], 0).into())),
            database,
            watched: None,
            runs_alone: true,
            kills_before: 0,
            attempt: Attempt::default(),
            progress: Mutex::default(),
        }
    }

    /// The same commands, for another attempt.
    pub(crate) fn again(&self) -> Job {
        Job {
            units: self.units.clone(),
            peer: self.peer.clone(),
            watched: self.watched.clone(),
            progress: Mutex::default(),
            ..*self
        }
    }

    /// Whether a client on the same machine has sent the first commands. After `WATCH`, clients start over instead.
    pub(super) fn begins_with(&self, other: &Job) -> bool {
        let is_same = |(a, b): (&Unit, &Unit)| match (a, b) {
            (Unit::Answered(a), Unit::Answered(b)) => a == b,
            (Unit::Single(a), Unit::Single(b)) => a == b,
            (Unit::Exec(a), Unit::Exec(b)) => a == b,
            (Unit::Answered(_) | Unit::Single(_) | Unit::Exec(_), _) => false,
        };
        self.peer.address.ip() == other.peer.address.ip()
            && self.database == other.database
            && self.watched.is_none()
            && other.watched.is_none()
            && self.units.len() >= other.units.len()
            && self.units.iter().zip(&other.units).all(is_same)
    }

    pub(crate) fn stake(&self) -> Stake {
        match Stake::of(self.commands()) {
            // A second run would find its watched keys changed.
            Stake::Repetition if self.watched_by_exec().is_some() => Stake::Reply,
            stake => stake,
        }
    }

    /// The time beyond `--timeout` for which its commit is retried while the outcome is unknown.
    pub(super) fn retry_time(&self, user: &User) -> Duration {
        let total = if self.stake() == Stake::Removal { REMOVAL_RETRY_MAX } else { user.gateway.patience };
        total.saturating_sub(user.timeout)
    }

    pub(super) fn commands(&self) -> impl Iterator<Item = &Command> {
        self.units.iter().flat_map(Unit::commands)
    }

    /// Number of the units that have to run.
    pub(super) fn requests(&self) -> usize {
        self.units.iter().filter(|unit| !matches!(unit, Unit::Answered(_))).count()
    }

    /// The keys of `WATCH`, if the job has an `EXEC` that depends on them.
    pub(super) fn watched_by_exec(&self) -> Option<&Mutex<Watched>> {
        self.watched.as_deref().filter(|_| self.units.iter().any(|unit| matches!(unit, Unit::Exec(_))))
    }

    /// Whether it has a `RENAME` or `COPY` outside of `MULTI`.
    pub(super) fn copies_key(&self) -> bool {
        let copies = |command: &Command| matches!(command.spec.name, "rename" | "renamenx" | "copy");
        self.units.iter().any(|unit| matches!(unit, Unit::Single(command) if copies(command)))
    }

    /// Whether it trims a list or a stream outside of a script.
    pub(super) fn trims(&self) -> bool {
        self.commands().any(|command| matches!(command.spec.name, "ltrim" | "xtrim"))
    }

    pub(super) fn may_write(&self) -> bool {
        self.commands().any(|command| command.spec.may_write())
    }

    /// An estimate of the data that it adds.
    pub(super) fn written(&self) -> Volume {
        let writes = || self.commands().filter(|command| command.spec.may_write());
        Volume { keys: writes().flat_map(Command::names).count(), bytes: writes().map(Command::bytes).sum() }
    }

    /// The request for room after a refusal. `None` unless eviction is on, and might help.
    pub(super) fn take_need(&self) -> Option<(Limit, Need)> {
        let mut progress = self.progress.lock();
        let (shortage, staged) = progress.shortage.take()?;
        let Growth { volume, groups } = progress.growth.clone()?;
        let need = Need {
            bytes: volume.bytes,
            least: shortage.counted(volume),
            staged: shortage.counted(staged),
            groups,
        };
        Some((shortage.limit, need))
    }

    /// The hashes of the named and watched keys. A script without keys probably conflicts with itself, so it counts as one.
    pub(super) fn key_hashes(&self, root: &str) -> Vec<u64> {
        let is_keyless_script =
            |command: &&Command| matches!(command.spec.run, Run::Eval { .. }) && command.args[1] == "0";
        let scripts = self.commands().filter(is_keyless_script).map(|command| &command.args[0]);
        let names = self.commands().flat_map(Command::names).chain(scripts);
        let mut hashes: Vec<_> = names.map(|name| xxh3_64_with_seed(name, self.database.into())).collect();
        if let Some(watched) = self.watched_by_exec() {
            let watched = watched.lock();
            let keys = watched.stamps.keys().filter_map(|key| layout::parse_key(root, key));
            hashes.extend(keys.map(|(database, name)| xxh3_64_with_seed(name, database.into())));
        }
        hashes.sort_unstable();
        hashes.dedup();
        hashes
    }

    /// The time that the job may take beyond `--reply-timeout`, because it or its round is large.
    pub(crate) fn extra_time(&self) -> Duration {
        let progress = self.progress.lock();
        progress.extra_time_of_rounds() + progress.delay
    }

    pub(super) fn add_delay(&self, time: Duration) {
        self.progress.lock().delay += time;
    }

    /// Allows the time for data of this size, without a round.
    pub(super) fn allow_extra_time(&self, bytes: usize) {
        let mut progress = self.progress.lock();
        progress.earlier_extra_time = progress.earlier_extra_time.max(extra_time::for_bytes(bytes));
    }

    pub(super) fn share_extra_time(&self, of_round: &ExtraTime) {
        let mut progress = self.progress.lock();
        progress.earlier_extra_time = progress.extra_time_of_rounds();
        progress.extra_time = Some(of_round.clone());
    }

    /// Forbids further attempts. Returns whether a commit is in flight, so that the outcome is unknown.
    pub(crate) fn abandon(&self) -> bool {
        let mut progress = self.progress.lock();
        progress.is_abandoned = true;
        progress.committing_since.is_some()
    }

    /// Whether its commit may have taken effect before this time.
    pub(super) fn may_precede(&self, time: Instant) -> bool {
        self.progress.lock().committing_since.is_some_and(|since| since < time)
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.progress.lock().is_abandoned
    }

    /// Returns whether the job may still be committed.
    pub(super) fn begin_commit(&self) -> bool {
        let mut progress = self.progress.lock();
        progress.committing_since = (!progress.is_abandoned && self.may_write()).then(Instant::now);
        !progress.is_abandoned
    }

    /// Records that the commit had no effect.
    pub(super) fn undo_commit(&self) {
        self.progress.lock().committing_since = None;
    }
}
