//! `lock` and `elect`: run a command while this process is the only holder of a claim.

mod candidate;
mod list;

use std::convert::Infallible;
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::time::Duration;

use client::Claim;
use connections::context::Context;
use connections::shutdown::{self, ShutdownSignals};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::commands::expiry;
use crate::commands::lock::candidate::Candidate;
use crate::commands::values::Key;
use crate::failure::{Exit, Failure};
use crate::output::{self, json_bytes, message, message_in_background, quoted};
use crate::supervisor::{self, Ended, Job};

/// Minimum time to live of a lock in the client library.
const TTL_MIN: Duration = Duration::from_secs(9);
/// How long `kvctl` tries to release a claim that it holds.
const RELEASE_WITHIN: Duration = Duration::from_secs(10);
/// How long `kvctl` waits for the cluster when it has been interrupted or has lost its claim.
const SETTLE: Duration = Duration::from_secs(1);
/// Pause between two looks at the errors of a claim.
const REPORT_EVERY: Duration = Duration::from_millis(200);

pub(crate) const LOCK_HELP: &str = "\
Examples:
  kvctl lock nightly -- ./backup.sh
  kvctl lock deploy --wait=10m -- sh -c 'make && make deploy'
  kvctl lock maintenance                     holds the lock until Ctrl-C
  kvctl lock list                            shows the locks that are held

If kvctl can't renew the lock for half of the TTL (6s by default), it sends
SIGTERM to COMMAND. It kills COMMAND before another client can get the lock.
SYNOD_TOKEN is a number that grows with each holder. A write that checks this
number fails with LOCK_LOST, and has no effect, once the lock is lost:
  kvctl txn -c \"lock nightly = $SYNOD_TOKEN; put report done\"

kvctl exits with COMMAND's exit code. It exits with 4 if another client has the
lock, with 1 if the lock was lost, and with 126 if COMMAND can't be executed.";

pub(crate) const ELECT_HELP: &str = "\
Examples:
  kvctl elect scheduler 10.0.0.7:8080 -- ./scheduler
  kvctl get scheduler                        the value of the leader

COMMAND runs while this process leads. If the process loses the leadership, it
ends COMMAND as `kvctl lock` does, and starts it again when it wins again.
SYNOD_TOKEN is a number that grows with each leader. kvctl exits with COMMAND's
exit code.";

/// Arguments of `lock`.
#[derive(clap::Args, Debug)]
pub(crate) struct LockArgs {
    /// Name of the lock, which is a key; `list` or `ls` without a command shows the locks that are held
    #[arg(allow_negative_numbers = true)]
    name: Key,
    /// Wait until the lock is free and the cluster available, but not longer than TIME, such as 30s or 10m
    #[arg(
        long,
        value_name = "TIME",
        num_args = 0..=1,
        require_equals = true,
        value_parser = crate::settings::duration
    )]
    wait: Option<Option<Duration>>,
    /// For `lock list`: show only the locks whose names begin with PREFIX
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["wait", "command"])]
    prefix: Option<Key>,
    #[command(flatten)]
    work: WorkArgs,
}

/// Arguments of `elect`.
#[derive(clap::Args, Debug)]
pub(crate) struct ElectArgs {
    /// Name of the election, which is a key
    #[arg(allow_negative_numbers = true)]
    name: Key,
    /// Value of the key while this process leads, such as its address
    #[arg(allow_negative_numbers = true)]
    value: OsString,
    #[command(flatten)]
    work: WorkArgs,
}

/// The command to run, and for how long the claim outlives it.
#[derive(clap::Args, Debug)]
struct WorkArgs {
    /// How long other clients must wait if this process dies; at least 9s
    #[arg(long, value_name = "TIME", default_value = "12s", value_parser = ttl)]
    ttl: Duration,
    /// Program to run, and its arguments
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Parses a time to live.
fn ttl(text: &str) -> Result<Duration, String> {
    match expiry::ttl(text)? {
        ttl if ttl < TTL_MIN => Err("a lock needs 9s at least, since clocks may be wrong".to_owned()),
        ttl => Ok(ttl),
    }
}

pub(crate) async fn lock(args: &LockArgs, context: &Context) -> Result<(), Failure> {
    let has_command = !args.work.command.is_empty();
    if !has_command && std::env::args_os().next_back().is_some_and(|last| last == "--") {
        return Err(Failure::usage("the command after -- is missing: is a variable unset?"));
    }
    if !has_command && list::NAMES.contains(&&args.name.0[..]) {
        return tokio::select! {
            listed = list::run(args.prefix.as_ref().map_or(&[], |prefix| &prefix.0), context) => listed,
            () = shutdown::interrupt() => Err(Failure::silent(Exit::Interrupted)),
        };
    }
    if args.prefix.is_some() {
        return Err(Failure::usage("--prefix belongs to `kvctl lock list`"));
    }
    if !has_command {
        list::explain_name(&args.name.0);
    }
    let mut holder = Holder::new(&args.name, list::own_name(), &args.work, context)?;
    let claim = holder.claim(args.wait.map(|wait| wait.unwrap_or(Duration::MAX))).await?;
    if !has_command {
        return holder.hold(claim).await;
    }
    let ended = holder.work(claim).await?;
    if ended.is_lost {
        let what = format!("the lock {} was lost before the command had ended", quoted(holder.name));
        return Err(Failure::new(Exit::Failed, "LOCK_LOST", what));
    }
    Failure::of_command(ended.code)
}

pub(crate) async fn elect(args: &ElectArgs, context: &Context) -> Result<(), Failure> {
    if args.work.command.is_empty() {
        return Err(Failure::usage("the command that the leader runs is missing")
            .hint("kvctl elect NAME VALUE -- COMMAND; `kvctl get NAME` shows who leads"));
    }
    let mut holder = Holder::new(&args.name, args.value.as_bytes().to_vec(), &args.work, context)?;
    loop {
        let claim = holder.claim(Some(Duration::MAX)).await?;
        holder.log(format!("elected as {}, token {}", quoted(holder.name), claim.token()));
        let ended = holder.work(claim).await?;
        if !ended.is_lost || ended.is_interrupted {
            return Failure::of_command(ended.code);
        }
        holder.log(format!("no longer {}; standing for election again", quoted(holder.name)));
    }
}

/// Gets a claim, and runs a command while it holds.
struct Holder<'a> {
    name: &'a [u8],
    value: Vec<u8>,
    work: &'a WorkArgs,
    context: &'a Context,
    stops: ShutdownSignals,
}

impl<'a> Holder<'a> {
    /// Checks the arguments.
    fn new(
        Key(name): &'a Key,
        value: Vec<u8>,
        work: &'a WorkArgs,
        context: &'a Context,
    ) -> Result<Holder<'a>, Failure> {
        if name.is_empty() {
            return Err(Failure::usage("the name is empty: is a variable unset?"));
        }
        if let Some(program) = work.command.first() {
            supervisor::check(program, context.settings.output)?;
        }
        let stops = ShutdownSignals::new().map_err(|e| Failure::local("cannot listen for signals", &e))?;
        Ok(Holder { name, value, work, context, stops })
    }

    /// Gets the claim. Waits for as long as `wait` while another client has it, or while the cluster is unavailable.
    async fn claim(&mut self, wait: Option<Duration>) -> Result<Claim, Failure> {
        let Holder { name, value, work, context, stops } = self;
        let mut candidate = Candidate::new(name, context, wait);
        let client = tokio::select! {
            biased;
            () = stops.any() => return Err(Failure::silent(Exit::Interrupted)),
            client = candidate.connect() => client?,
        };
        tokio::select! {
            biased;
            () = stops.any() => {}
            claimed = candidate.campaign(&client, value, work.ttl) => return claimed,
        }
        // The client library releases a claim that still succeeds.
        let settled = async {
            while client.in_flight() > 0 {
                sleep(Duration::from_millis(5)).await;
            }
        };
        let _late = timeout(SETTLE, settled).await;
        Err(Failure::silent(Exit::Interrupted))
    }

    fn log(&self, text: String) {
        if !self.context.is_json() {
            message(text);
        }
    }

    /// Runs the command until it ends, until `kvctl` is told to end, or until the claim is at risk. Then releases the
    /// claim.
    async fn work(&mut self, claim: Claim) -> Result<Ended, Failure> {
        let context = self.context;
        let ended = tokio::select! {
            biased;
            ended = self.run_job(&claim) => ended,
            never = report_errors(&claim, context) => match never {},
        };
        let was_held = claim.is_held() && !ended.as_ref().is_ok_and(|ended| ended.is_lost);
        let was_gone = release(claim, was_held, context).await;
        let mut ended = ended?;
        ended.is_lost = !was_held || was_gone;
        ended.interrupt_caller();
        Ok(ended)
    }

    async fn run_job(&mut self, claim: &Claim) -> Result<Ended, Failure> {
        let stdin = self.stdin().map_err(|error| Failure::local("cannot pass stdin on", &error))?;
        // A variable can't contain a zero byte.
        let name = (!self.name.contains(&0)).then(|| OsString::from_vec(self.name.to_vec()));
        let job = Job {
            command: &self.work.command,
            environment: &[("SYNOD_LOCK", name), ("SYNOD_TOKEN", Some(claim.token().to_string().into()))],
            stdin: stdin.as_fd(),
            claim: Some(claim),
            format: self.context.settings.output,
        };
        supervisor::run(&job, &mut self.stops).await
    }

    /// Returns the stdin of the command. It must not consume the input of a shell that reads its commands from a file.
    fn stdin(&self) -> io::Result<OwnedFd> {
        if self.context.stdin_is_free || io::IsTerminal::is_terminal(&io::stdin()) {
            return io::stdin().as_fd().try_clone_to_owned();
        }
        std::fs::File::open("/dev/null").map(OwnedFd::from)
    }

    /// Prints the token, and holds the claim until a signal arrives.
    async fn hold(&mut self, claim: Claim) -> Result<(), Failure> {
        let name = quoted(self.name);
        let token = claim.token();
        let printed = if self.context.is_json() {
            output::object(json!({ "name": json_bytes(self.name), "token": token }))
        } else {
            output::line(format!("holding {name} until Ctrl-C, token {token}"))
        };
        let failure = match printed {
            Err(failure) => failure,
            Ok(()) => tokio::select! {
                biased;
                () = claim.lost() => Failure::new(Exit::Failed, "LOCK_LOST", format!("the lock {name} was lost")),
                () = self.stops.any() => Failure::silent(Exit::Interrupted),
                never = report_errors(&claim, self.context) => match never {},
            },
        };
        let is_held = claim.is_held();
        release(claim, is_held, self.context).await;
        Err(failure)
    }
}

/// Releases a claim, and returns whether it was already gone. If the cluster doesn't answer, the claim ends by itself.
async fn release(claim: Claim, is_held: bool, context: &Context) -> bool {
    let name = quoted(claim.name());
    let why = match timeout(if is_held { RELEASE_WITHIN } else { SETTLE }, claim.release()).await {
        Ok(Ok(was_held)) => return !was_held,
        Ok(Err(error)) => error.message,
        Err(_) => "the cluster didn't answer in time".to_owned(),
    };
    if is_held && !context.is_json() {
        message_in_background(format!(
            "{name} can't be released, so others may wait until it expires: {why}"
        ))
        .await;
    }
    false
}

/// Reports once for each outage that the claim can't be checked or renewed.
async fn report_errors(claim: &Claim, context: &Context) -> Infallible {
    let mut is_reported = false;
    loop {
        sleep(REPORT_EVERY).await;
        let error = claim.error();
        if let Some(error) = &error
            && !is_reported
            && !context.is_json()
        {
            message_in_background(format!(
                "{} can't be confirmed: {error}; trying again",
                quoted(claim.name())
            ))
            .await;
        }
        is_reported = error.is_some();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_outlives_errors_of_clocks() {
        assert_eq!(ttl("9s"), Ok(TTL_MIN));
        assert!(ttl("8.9s").is_err());
        assert!(ttl("12").is_err());
    }
}
