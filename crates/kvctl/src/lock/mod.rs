//! `lock` and `elect`: run a command while this process is the only holder of a claim.

mod guard;
mod job;

use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use client::{Claim, ClaimOptions, Client, Consistency, ErrorKind};
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use crate::context::Context;
use crate::expiry;
use crate::failure::{Exit, Failure};
use crate::output::{message, progress_is_seen, quoted};
use crate::process::exit_code;
use crate::shutdown::ShutdownSignals;
use crate::values::Key;
pub(crate) use guard::run_if_launcher;
use job::Job;

/// Minimum time to live of a lock in the client library.
const TTL_MIN: Duration = Duration::from_secs(9);
/// How long a command has to end by itself after a signal.
const GRACE: Duration = Duration::from_secs(10);
/// How long `kvctl` waits for the cluster when it has been interrupted or has lost its claim.
const SETTLE: Duration = Duration::from_secs(1);

pub(crate) const LOCK_HELP: &str = "\
Examples:
  kvctl lock nightly -- ./backup.sh
  kvctl lock deploy --wait=10m -- sh -c 'make && make deploy'

COMMAND gets SIGTERM when the lock can't be renewed for half of its time to live, and is killed before another
client can get the lock. SYNOD_TOKEN is a number that grows with each holder. A write that checks it has no effect
if the lock is lost:
  kvctl txn -c \"version nightly = $SYNOD_TOKEN; put report done\"

The exit code is that of COMMAND, 4 if another client has the lock, or 1 if the lock was lost.";

pub(crate) const ELECT_HELP: &str = "\
Examples:
  kvctl elect scheduler 10.0.0.7:8080 -- ./scheduler
  kvctl get scheduler                        the value of the leader

COMMAND runs while this process leads. If it no longer leads, COMMAND is ended as by `kvctl lock`, and runs again after
the next victory. SYNOD_TOKEN is a number that grows with each leader. The exit code is that of COMMAND.";

/// Arguments of `lock`.
#[derive(clap::Args, Debug)]
pub(crate) struct LockArgs {
    /// Name of the lock, which is a key
    #[arg(allow_negative_numbers = true)]
    name: Key,
    /// Wait until the lock is free, but not longer than TIME, such as 30s or 10m
    #[arg(
        long,
        value_name = "TIME",
        num_args = 0..=1,
        require_equals = true,
        value_parser = crate::settings::duration
    )]
    wait: Option<Option<Duration>>,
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
    /// How long others wait if this process vanishes, at least 9s
    #[arg(long, value_name = "TIME", default_value = "12s", value_parser = ttl)]
    ttl: Duration,
    /// Program to run, and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Parses a time to live.
fn ttl(text: &str) -> Result<Duration, String> {
    match expiry::ttl(text)? {
        ttl if ttl < TTL_MIN => Err("a lock needs 9s at least, since clocks may be wrong".to_owned()),
        ttl => Ok(ttl),
    }
}

/// The result of a command.
enum Ended {
    /// It ended by itself, or because a signal ended `kvctl`.
    WithCode(u8),
    /// It was ended because the claim was lost.
    Lost,
}

pub(crate) async fn lock(args: &LockArgs, context: &Context) -> Result<(), Failure> {
    let mut holder = Holder::new(&args.name, own_name(), &args.work, context).await?;
    let claim = holder.claim_first(args.wait.map(|wait| wait.unwrap_or(Duration::MAX))).await?;
    match holder.work(claim).await? {
        Ended::WithCode(code) => Failure::of_command(code),
        Ended::Lost => {
            let what = format!("the lock {} was lost before the command had ended", quoted(holder.name));
            Err(Failure::new(Exit::Failed, "LOCK_LOST", what))
        }
    }
}

pub(crate) async fn elect(args: &ElectArgs, context: &Context) -> Result<(), Failure> {
    let mut holder = Holder::new(&args.name, args.value.as_bytes().to_vec(), &args.work, context).await?;
    let mut claim = holder.claim_first(Some(Duration::MAX)).await?;
    loop {
        holder.tell(format!("elected as {}, token {}", quoted(holder.name), claim.token()));
        if let Ended::WithCode(code) = holder.work(claim).await? {
            return Failure::of_command(code);
        }
        holder.tell(format!("no longer {}; standing for election again", quoted(holder.name)));
        claim = loop {
            if let Some(claim) = holder.claim(Duration::MAX).await? {
                break claim;
            }
        };
    }
}

/// Describes this process, for those who wait for its lock.
fn own_name() -> Vec<u8> {
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("process {} on {}", std::process::id(), host.trim()).into_bytes()
}

/// Gets a claim, and runs a command while it holds.
struct Holder<'a> {
    name: &'a [u8],
    value: Vec<u8>,
    work: &'a WorkArgs,
    context: &'a Context,
    client: Client,
    stops: ShutdownSignals,
}

impl<'a> Holder<'a> {
    /// Checks the arguments, and connects.
    async fn new(
        Key(name): &'a Key,
        value: Vec<u8>,
        work: &'a WorkArgs,
        context: &'a Context,
    ) -> Result<Holder<'a>, Failure> {
        if name.is_empty() {
            return Err(Failure::usage("the name is empty: is a variable unset?"));
        }
        if let Some(program) = work.command.first().filter(|program| !is_program(program)) {
            return Err(Failure::usage(format!("there is no program {}", quoted(program.as_bytes())))
                .hint("a command for a shell is run by one: kvctl lock NAME -- sh -c 'cd /srv && make'"));
        }
        let stops = ShutdownSignals::new().map_err(|e| Failure::local("cannot listen for signals", &e))?;
        Ok(Holder { name, value, work, context, client: context.client().await?, stops })
    }

    /// Tries to get the claim. If another client has it, says who, and waits for as long as `wait`.
    async fn claim_first(&mut self, wait: Option<Duration>) -> Result<Claim, Failure> {
        if let Some(claim) = self.claim(Duration::ZERO).await? {
            return Ok(claim);
        }
        if let Some(wait) = wait {
            if progress_is_seen() {
                self.tell(format!("{}; waiting", self.held_by().await));
            }
            if let Some(claim) = self.claim(wait).await? {
                return Ok(claim);
            }
        }
        let held = Failure::new(Exit::Precondition, "LOCK_HELD", self.held_by().await);
        Err(if wait.is_none() { held.hint("--wait waits until it is free") } else { held })
    }

    /// Returns `None` if another client has the claim for as long as `wait`.
    async fn claim(&mut self, wait: Duration) -> Result<Option<Claim>, Failure> {
        let options = ClaimOptions { ttl: self.work.ttl, wait };
        let claimed = tokio::select! {
            claimed = self.client.campaign(self.name, &self.value, options) => claimed,
            _ = self.stops.next() => {
                // The client library releases a claim that still succeeds.
                let settled = async {
                    while self.client.in_flight() > 0 {
                        sleep(Duration::from_millis(5)).await;
                    }
                };
                let _late = timeout(SETTLE, settled).await;
                return Err(Failure::silent(Exit::Interrupted));
            }
        };
        match claimed {
            Ok(claim) => Ok(Some(claim)),
            Err(error) if matches!(error.kind, ErrorKind::Mismatch { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Says who has the claim.
    async fn held_by(&self) -> String {
        let name = quoted(self.name);
        match self.client.get(self.name, Consistency::Linearizable).await {
            Ok(Some(found)) => format!("{name} is held by {}", quoted(&found.value)),
            Ok(None) | Err(_) => format!("{name} was held by another client"),
        }
    }

    fn tell(&self, text: String) {
        if !self.context.is_json() {
            message(text);
        }
    }

    /// Runs the command until it ends, until `kvctl` is told to end, or until the claim is at risk. Then releases the
    /// claim.
    async fn work(&mut self, claim: Claim) -> Result<Ended, Failure> {
        let started = Job::start(&self.work.command, claim.token(), self.context);
        let mut job = match started {
            Ok(job) => job,
            Err(error) => {
                let _ends_itself = claim.release().await;
                return Err(Failure::local("cannot run the command", &error));
            }
        };
        let (status, was_at_risk) = tokio::select! {
            status = job.ended(&claim) => (status, false),
            () = claim.at_risk() => {
                self.tell(format!("{} can't be renewed; ending the command", quoted(self.name)));
                (job.end(Signal::TERM, self.patience(&claim)).await, true)
            }
            signal = self.stops.next() => (job.end(signal, self.patience(&claim)).await, false),
        };
        let was_held = claim.is_held() && !was_at_risk;
        job.finish().await;
        let status = status.map_err(|e| Failure::local("cannot wait for the command", &e))?;
        // If the cluster doesn't answer, the claim ends by itself.
        let released = timeout(if was_held { GRACE } else { SETTLE }, claim.release()).await;
        let was_gone = matches!(released, Ok(Ok(false)));
        Ok(if was_held && !was_gone { Ended::WithCode(exit_code(status)) } else { Ended::Lost })
    }

    /// Waits until a command that was told to end must be killed: after a while, before another client can get the
    /// claim, or after a second signal.
    async fn patience(&mut self, claim: &Claim) {
        tokio::select! {
            () = sleep(GRACE) => {}
            () = claim.lost() => {}
            _ = self.stops.next() => {}
        }
    }
}

/// Whether there is such a program, in PATH if the name has no slash.
fn is_program(name: &OsStr) -> bool {
    let is_executable = |path: &Path| {
        path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    };
    if name.as_bytes().contains(&b'/') {
        return is_executable(Path::new(name));
    }
    let path = std::env::var_os("PATH");
    path.is_none_or(|path| std::env::split_paths(&path).any(|directory| is_executable(&directory.join(name))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_outlives_errors_of_clocks() {
        assert_eq!(ttl("9s"), Ok(TTL_MIN));
        assert!(ttl("8.9s").is_err() && ttl("12").is_err());
    }

    #[test]
    fn programs_are_found_as_the_shell_finds_them() {
        for (name, is_one) in [
            ("sh", true),
            ("/bin/sh", true),
            ("no-such-program", false),
            ("/bin", false),
            ("/dev/null", false),
        ] {
            assert_eq!(is_program(OsStr::new(name)), is_one, "{name}");
        }
        assert!(!is_program(OsStr::new("")));
    }
}
