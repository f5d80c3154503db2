//! `check`: clients run operations on shared keys of the live cluster and record the results. The recorded
//! history is then checked.
//!
//! `rounds` chooses the keys, `work` runs the operations of a client, `faults` and `moves` disturb the
//! cluster, `checker` checks the history during the run, and `verdict` reports the result. However a run ends,
//! the cluster is restored.

mod checker;
mod faults;
mod moves;
mod ranges;
mod rounds;
mod verdict;
mod work;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use client::{Client, Consistency, Routing};
use connections::context::Context;
use connections::shutdown::ShutdownSignals;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tokio::task::JoinSet;

use crate::commands::prefix;
use crate::failure::{Exit, Failure};
use crate::output::{self, message};
use checker::Checker;
use faults::{FaultInjector, Faults};
use moves::Mover;
use rounds::{Rounds, TEAM};
use verdict::Report;
use work::{Caller, Shared};

pub(crate) const HELP: &str = "\
Examples:
  kvctl check linearizable
  kvctl check linearizable --faults all --seconds 30     only on demo clusters
  kvctl -o json --consistency lease check linearizable

The exit code is 9 for a violation, and 10 if the run is inconclusive: the
checker gave up on a history, or a requested fault was never injected.";

/// Maximum time for deleting the remaining keys at the end. After that, a message says that keys are left.
const CLEAN_WITHIN: Duration = Duration::from_secs(10);

/// The property to check.
#[derive(clap::Subcommand, Clone, Debug)]
pub(crate) enum CheckCommand {
    /// Check that the results of concurrent operations are linearizable
    ///
    /// A history is linearizable if a single order of all operations explains every result, with each
    /// operation placed between its call and its response.
    ///
    /// Clients read, write, append, compare and set, add, delete, and run transactions on a few keys at a
    /// time. The keys have a new prefix and are deleted afterwards. With `--consistency lease`, reads rely on
    /// leader leases.
    #[command(after_help = HELP)]
    Linearizable(LinearizableArgs),
}

/// Arguments of `check linearizable`.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct LinearizableArgs {
    /// Duration, in seconds or with a unit such as 2m; the run takes longer if a requested fault hasn't occurred yet
    #[arg(long, value_name = "S", default_value = "10", value_parser = crate::settings::run_length::<86_400>)]
    seconds: Duration,
    /// Number of clients; each has its own session and one operation in flight
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=64))]
    clients: u32,
    /// Faults to inject: none, kill, partition, pause or all; only for demo clusters
    #[arg(long, value_enum, default_value = "none", hide_possible_values = true)]
    faults: Faults,
    /// Whether to move shards between groups during the run, and back at the end [default: yes for a demo
    /// cluster with several groups, else no]
    #[arg(long, value_enum, hide_possible_values = true, value_name = "yes|no")]
    moves: Option<Moves>,
    /// Seed for the order of the faults and the operations of the clients [default: random; it is printed]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
}

/// Whether to move shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Moves {
    /// Move shards
    Yes,
    /// Don't move shards
    No,
}

pub(crate) async fn run(command: &CheckCommand, context: &Context) -> Result<(), Failure> {
    let CheckCommand::Linearizable(args) = command;
    if context.consistency() == Consistency::Stale {
        return Err(Failure::usage("stale reads aren't linearizable: there is nothing to check")
            .hint("use --consistency linearizable or lease"));
    }
    let mut stops = ShutdownSignals::new().map_err(|e| Failure::local("cannot listen for signals", &e))?;
    let began = tokio::select! {
        began = Run::begin(args, context) => began,
        () = stops.any() => Err(Failure::silent(Exit::Interrupted)),
    };
    let mut run = began?;
    let ended = tokio::select! {
        ended = run.drive() => ended,
        () = stops.any() => {
            message("interrupted; healing the injected faults first");
            Err(Failure::silent(Exit::Interrupted))
        }
    };
    let mended = run.end().await;
    let report = match (ended, mended) {
        (Ok(report), Ok(())) => report,
        (Err(failure), Ok(())) | (Ok(_), Err(failure)) => return Err(failure),
        (Err(failure), Err(also)) => {
            message(also.report().trim_end());
            return Err(failure);
        }
    };
    let (text, end) = report.render(context.is_json());
    output::data(text.as_bytes())?;
    end
}

/// A run, with everything that must be undone at its end.
struct Run<'a> {
    args: &'a LinearizableArgs,
    context: &'a Context,
    seed: u64,
    /// The prefix of all keys.
    prefix: String,
    routing: Routing,
    groups: Vec<u32>,
    trouble: FaultInjector<'a>,
    mover: Option<Mover>,
}

impl<'a> Run<'a> {
    async fn begin(args: &'a LinearizableArgs, context: &'a Context) -> Result<Run<'a>, Failure> {
        // Refuse faults for other clusters before connecting.
        if args.faults != Faults::None {
            faults::refuse_elsewhere(context)?;
        }
        let client = context.client().await?;
        let routing = client.routing().await;
        let groups: BTreeSet<u32> = routing.owners.iter().map(|group| group.0).collect();
        let groups: Vec<u32> = groups.into_iter().collect();
        let moves = match args.moves {
            Some(moves) => moves == Moves::Yes,
            None => context.speaks_to_demo() && groups.len() > 1,
        };
        if moves && groups.len() < 2 {
            let message = "moving shards needs at least two groups";
            return Err(Failure::new(Exit::Precondition, "ONE_GROUP", message).hint("--moves no"));
        }
        // 32 bits, because many JSON readers round larger numbers.
        let seed = args.seed.unwrap_or_else(|| u64::from(rand::random::<u32>()));
        let mut led = groups.clone();
        led.extend(moves.then_some(shardmaster::ids::SHARDMASTER.0));
        let length = args.seconds;
        let trouble = FaultInjector::new(context, rng(seed, 0), args.faults, led, length).await?;
        let mover = if moves { Some(Mover::new(client, rng(seed, 1), groups.clone()).await?) } else { None };
        message(format!("seed {seed}"));
        // The prefix is new for each run, even with the same seed.
        let prefix = format!("check/{:08x}/", rand::random::<u32>());
        Ok(Run { args, context, seed, prefix, routing, groups, trouble, mover })
    }

    /// Runs the clients, the faults and the moves, and returns the checked result.
    async fn drive(&mut self) -> Result<Report, Failure> {
        let checker = Checker::start();
        let mut clients = Vec::new();
        for _ in 0..self.args.clients {
            clients.push(Client::connect(self.context.client_options()?).await?);
        }
        let shared = Arc::new(Shared {
            rounds: (0..u64::from(self.args.clients).div_ceil(TEAM))
                .map(|team| Rounds::new(format!("{}{team}/", self.prefix), self.routing.clone()))
                .collect(),
            consistency: self.context.consistency(),
            began: Instant::now(),
            stop: AtomicBool::new(false),
            unread: AtomicU64::new(0),
        });
        let mut callers = JoinSet::new();
        for (who, client) in (0..).zip(clients) {
            let caller = Caller::new(who, client, rng(self.seed, who + 2), shared.clone(), checker.sender());
            callers.spawn(caller.work());
        }
        let found = checker.found();
        tokio::select! {
            done = self.go_on(&shared) => done?,
            // After a violation there is no need to continue.
            () = found.notified() => {}
        }
        shared.stop.store(true, Ordering::Relaxed);
        self.trouble.heal().await?;
        let seconds = shared.began.elapsed().as_secs_f64();
        let mut last: Option<Caller> = None;
        while let Some(caller) = callers.join_next().await {
            last = Some(caller.map_err(|e| Failure::new(Exit::Failed, "FAILED", e.to_string()))?);
        }
        if let Some(mut last) = last {
            last.look_at_rest(shared.rounds.iter().flat_map(Rounds::rest).collect()).await;
        }
        Ok(Report {
            tally: checker.finish().await?,
            faults: self.trouble.fired(),
            moves: self.mover.as_ref().map(Mover::moves),
            unread: shared.unread.load(Ordering::Relaxed),
            clients: self.args.clients,
            groups: self.groups.len(),
            seconds,
            seed: self.seed,
        })
    }

    async fn go_on(&mut self, shared: &Arc<Shared>) -> Result<(), Failure> {
        let until = shared.began + self.args.seconds;
        let moving = async {
            match &mut self.mover {
                Some(mover) => mover.go_on(until, shared).await,
                None => Ok(()),
            }
        };
        tokio::try_join!(self.trouble.go_on(until), moving).map(|_| ())
    }

    /// Restores the cluster, whatever state the run ended in.
    async fn end(&mut self) -> Result<(), Failure> {
        let mended = self.trouble.heal().await;
        if let Some(mover) = &mut self.mover {
            mover.put_back().await;
        }
        let is_clean =
            tokio::time::timeout(CLEAN_WITHIN, prefix::remove_quietly(self.prefix.as_bytes(), self.context))
                .await;
        if !matches!(is_clean, Ok(Ok(_))) {
            message(format!("some keys with the prefix {} remain", self.prefix));
        }
        mended
    }
}

/// Returns an independent random number generator for each user of a seed.
fn rng(seed: u64, of: u64) -> SmallRng {
    SmallRng::seed_from_u64(seed.wrapping_mul(1_000_003).wrapping_add(of))
}
