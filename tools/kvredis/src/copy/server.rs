//! The connections to a server of Redis' protocol. They outlast outages, but all lead to the same process with the same data.

use std::fmt;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use cmdline::failure::Exit;
use cmdline::output;
use redis::{Cmd, RedisError, Value};

use super::connection::{Address, Connection};
use super::error::{Error, Reply, check_interrupt, parse};
use super::facts::{Facts, SILENCE_MAX};
use super::lifeline::Lifeline;
use super::{Side, tls};

/// Maximum time to connect and log in. A server that expects TLS may never answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before a retry. An election takes a few of them.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The replies to `SELECT` that deny the existence of a database.
const NO_DATABASE: [&str; 3] =
    ["DB index is out of range", "invalid DB index", "SELECT is not allowed in cluster mode"];

/// Builds a command from its name and arguments. A list adds each of its items.
macro_rules! command {
    ($name:expr $(, $arg:expr)+) => {{
        let mut command = redis::cmd($name);
        $(command.arg($arg);)+
        command
    }};
}
pub(super) use command;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Login {
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
}

/// The result of selecting a database.
pub(super) enum Access {
    Open,
    Absent,
    /// The database may exist.
    Refused(String),
}

/// One moment on the clocks of a server and of this machine.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    pub(super) since_1970: Duration,
    pub(super) local: Instant,
}

/// A server, and perhaps one of its databases. Its `Display` has no password.
#[derive(Clone)]
pub(super) struct Endpoint {
    side: Side,
    address: Address,
    login: Login,
    pub(super) database: Option<u32>,
    /// The facts at the start of the run.
    pub(super) facts: Facts,
    /// A substitute for the `run_id` of a server that shows none.
    lifeline: Option<Arc<Lifeline>>,
    /// `None` if the server refuses `TIME`.
    pub(super) clock: Option<Clock>,
    /// The longest outage that a call outlasts.
    patience: Duration,
}

impl Endpoint {
    /// Connects without retries, so a wrong address is reported at once.
    pub(super) fn connect(
        side: Side,
        address: Address,
        login: Login,
        database: Option<u32>,
        patience: Duration,
    ) -> Result<Endpoint, Error> {
        let facts = Facts::default();
        let mut endpoint =
            Endpoint { side, address, login, database, facts, lifeline: None, clock: None, patience };
        let (connection, facts) = endpoint.log_in()?;
        endpoint.facts = facts.clone();
        endpoint.verify(&facts)?;
        if facts.run_id.is_empty() && !facts.is_gateway {
            let lifeline = Lifeline::start(connection, patience);
            endpoint.lifeline =
                Some(lifeline.map_err(|error| Error::fatal(Exit::Failed, "IO", error.to_string()))?);
        }
        if facts.are_hidden {
            output::message(format!("warning: {endpoint} refuses INFO, so evictions go unnoticed"));
            let probe = Server::new(&endpoint).call(command!("HPTTL", "", "FIELDS", 1, ""));
            endpoint.facts.has_expiring_fields =
                !matches!(probe, Err(Error::Refused(text)) if text.contains("unknown command"));
        }
        let time = Server::new(&endpoint).call(redis::cmd("TIME")).and_then(parse::<(u32, u32)>);
        let clock = time.ok().map(|(seconds, micros)| Clock {
            since_1970: Duration::from_secs(seconds.into()) + Duration::from_micros(micros.into()),
            local: Instant::now(),
        });
        Ok(Endpoint { clock, ..endpoint })
    }

    /// Fails if the server has evicted keys since `connect`, because they may be copied ones.
    pub(super) fn check_evictions(&self) -> Result<(), Error> {
        let (_, now) = self.retry(|| self.open())?;
        match now.evicted_keys.saturating_sub(self.facts.evicted_keys) {
            0 => Ok(()),
            count => {
                let reason =
                    format!("it is full, and has evicted {count} keys; --compare lists what is missing");
                Err(Error::fatal(Exit::Limit, "FULL", self.describe(&reason)))
            }
        }
    }

    /// Whether both are known to lead to the same keys. A server may have other keys for each login.
    pub(super) fn has_keys_of(&self, other: &Endpoint) -> bool {
        self.facts.is_same_keyspace(&other.facts)
            || self.facts.replicates(&other.facts)
            || other.facts.replicates(&self.facts)
            || self.facts.is_same_process(&other.facts) && self.login == other.login
    }

    /// Fails unless a replica applies a new message of its primary. It then has the writes from before that message.
    pub(super) fn await_primary(&self) -> Result<(), Error> {
        let mut server = Server::new(self);
        let deadline = Instant::now() + SILENCE_MAX.min(self.patience);
        while server.verified_facts()?.applied_bytes == self.facts.applied_bytes {
            if Instant::now() > deadline {
                return Err(outdated(self.describe("it is a replica that applies nothing from its primary")));
            }
            sleep(RETRY_PAUSE);
        }
        Ok(())
    }

    pub(super) fn select(&self, database: u32) -> Endpoint {
        Endpoint { database: Some(database), ..self.clone() }
    }

    /// The number of the database.
    pub(super) fn number(&self) -> u32 {
        self.database.unwrap_or(0)
    }

    pub(super) fn access(&self) -> Result<Access, Error> {
        match self.retry(|| self.open()) {
            Ok(_) => Ok(Access::Open),
            Err(Error::NoDatabase(_)) => Ok(Access::Absent),
            Err(Error::Refused(reason)) => Ok(Access::Refused(reason)),
            Err(error) => Err(error),
        }
    }

    /// Repeats an attempt after temporary errors.
    pub(super) fn retry<T>(&self, mut attempt: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        let mut failing_since = None;
        loop {
            match attempt() {
                Err(Error::Temporary(reason))
                    if failing_since.get_or_insert_with(Instant::now).elapsed() > self.patience =>
                {
                    return Err(Error::fatal(Exit::Unknown, "UNAVAILABLE", reason));
                }
                Err(Error::Temporary(_)) => {
                    check_interrupt()?;
                    sleep(RETRY_PAUSE);
                }
                result => return result,
            }
        }
    }

    fn open(&self) -> Result<(Connection, Facts), Error> {
        let (connection, facts) = self.log_in()?;
        self.verify(&facts)?;
        Ok((connection, facts))
    }

    fn log_in(&self) -> Result<(Connection, Facts), Error> {
        let opened = Connection::open(&self.address, CONNECT_TIMEOUT);
        let mut connection = opened.map_err(|error| match tls::explain(&error, self.side) {
            Some((reason, hint)) => Error::Temporary(self.describe(&reason)).or_hint(hint),
            None => self.broken(&error.into()),
        })?;
        let mut call = |command| self.exchange(&mut connection, &[command], CONNECT_TIMEOUT)?.remove(0);
        if let Some(password) = &self.login.password {
            match call(command!("AUTH", &self.login.user, password)) {
                // Redis quotes the arguments of a command that it doesn't know.
                Err(Error::Refused(_)) => {
                    let reason =
                        self.describe("it refuses AUTH; it may need no password, or know no user names");
                    return Err(Error::fatal(Exit::Failed, "REFUSED", reason));
                }
                reply => reply?,
            };
        }
        if let Some(database @ 1..) = self.database {
            call(command!("SELECT", database))?;
        }
        let facts = Facts::read(&mut call)?;
        if facts.is_cluster && facts.is_replica && self.side == Side::Source {
            // Otherwise it would answer `MOVED` for its own keys, too.
            call(redis::cmd("READONLY"))?;
        }
        Ok((connection, facts))
    }

    /// Fails unless the server is the one from the start of the run, and a source is up to date.
    fn verify(&self, now: &Facts) -> Result<(), Error> {
        let mut reason = now.break_since(&self.facts);
        if self.lifeline.as_ref().is_some_and(|lifeline| !lifeline.ping()) {
            reason = Some("a connection has ended, and it shows no run_id, so it may have restarted");
        }
        if let Some(reason) = reason {
            let hint = match self.side {
                Side::Source => {
                    "it may have lost keys; check it with --compare before you use --replace or --prune"
                }
                Side::Target => "it may have lost keys; the same command copies them again",
            };
            return Err(Error::fatal(Exit::Failed, "SERVER_CHANGED", self.describe(reason)).or_hint(hint));
        }
        match now.staleness() {
            Some(reason) if self.side == Side::Source => Err(outdated(self.describe(reason))),
            _ => Ok(()),
        }
    }

    fn exchange(
        &self,
        connection: &mut Connection,
        commands: &[Cmd],
        timeout: Duration,
    ) -> Result<Vec<Reply>, Error> {
        let values = connection.exchange(commands, timeout).map_err(|error| self.broken(&error))?;
        Ok(values.into_iter().map(|value| self.classify(value)).collect())
    }

    fn classify(&self, value: Value) -> Reply {
        let Value::ServerError(error) = value else { return Ok(value) };
        let details = error.details().unwrap_or_default();
        let reason = self.describe(&format!("{} {details}", error.code()));
        Err(match error.code() {
            "LOADING" | "MASTERDOWN" if self.side == Side::Source => outdated(reason),
            "TRYAGAIN" | "UNKNOWN" | "LOADING" | "BUSY" | "MASTERDOWN" | "NOREPLICAS" => {
                Error::Temporary(reason)
            }
            // Redis has no codes for these.
            "ERR" if details.contains("max number of clients") => Error::Temporary(reason),
            "ERR" if NO_DATABASE.contains(&details) => Error::NoDatabase(reason),
            "MOVED" => Error::Moved(reason),
            "WRONGTYPE" | "NOGROUP" => Error::Changed,
            "NOAUTH" | "WRONGPASS" | "DENIED" => Error::fatal(Exit::NotAllowed, "NOT_AUTHENTICATED", reason),
            "OOM" => Error::fatal(Exit::Limit, "FULL", reason),
            "READONLY" | "MISCONF" => Error::fatal(Exit::Failed, "REFUSED", reason),
            _ => Error::Refused(reason),
        })
    }

    fn broken(&self, error: &RedisError) -> Error {
        Error::Temporary(self.describe(&if error.is_timeout() {
            "no answer in time".to_owned()
        } else {
            error.to_string()
        }))
    }

    /// The text may quote a key, and must not control the terminal.
    fn describe(&self, text: &str) -> String {
        format!("{self}: {}", text.replace(char::is_control, " "))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)
    }
}

/// The error for a source whose answers may be outdated.
fn outdated(reason: String) -> Error {
    let hint =
        "wait until it is up to date, or copy from its primary; if that is lost, run REPLICAOF NO ONE first";
    Error::Temporary(reason).or_hint(hint)
}

/// The client of an endpoint. It connects when it is used, and again after a failure.
pub(super) struct Server<'a> {
    pub(super) endpoint: &'a Endpoint,
    connection: Option<Connection>,
    /// Maximum time without a reply.
    pub(super) timeout: Duration,
}

impl Server<'_> {
    pub(super) fn new(endpoint: &Endpoint) -> Server<'_> {
        Server { endpoint, connection: None, timeout: endpoint.patience }
    }

    /// Repeats the checks of a new connection. A replica's link may break while its connections stay open.
    pub(super) fn verify(&mut self) -> Result<(), Error> {
        self.verified_facts().map(drop)
    }

    fn verified_facts(&mut self) -> Result<Facts, Error> {
        let facts = Facts::read(|command| self.call(command))?;
        self.endpoint.verify(&facts)?;
        Ok(facts)
    }

    /// Runs a command that may be repeated.
    pub(super) fn call(&mut self, command: Cmd) -> Reply {
        self.pipeline(&[command])?.remove(0)
    }

    /// Runs commands that may be repeated. The errors among the replies concern only their own commands.
    pub(super) fn pipeline(&mut self, commands: &[Cmd]) -> Result<Vec<Reply>, Error> {
        let mut replies = Vec::with_capacity(commands.len());
        while replies.len() < commands.len() {
            let done = replies.len();
            self.endpoint.retry(|| {
                for reply in self.attempt(&commands[done..])? {
                    match reply {
                        // A throttled client makes progress in parts.
                        Err(Error::Temporary(_)) if replies.len() > done => break,
                        Err(error @ (Error::Temporary(_) | Error::Fatal(..))) => return Err(error),
                        reply => replies.push(reply),
                    }
                }
                Ok(())
            })?;
        }
        Ok(replies)
    }

    /// Sends commands once.
    pub(super) fn attempt(&mut self, commands: &[Cmd]) -> Result<Vec<Reply>, Error> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.endpoint.open()?.0,
        };
        let replies = self.endpoint.exchange(&mut connection, commands, self.timeout)?;
        self.connection = Some(connection);
        Ok(replies)
    }

    /// Makes one attempt at a transaction, and returns its replies. It runs only if `check` returns `expected`, and the
    /// `watched` keys stay unchanged. So an earlier attempt with an unknown outcome can't take effect as well.
    pub(super) fn transact(
        &mut self,
        watched: &[&[u8]],
        (check, expected): (Cmd, usize),
        writes: &[Cmd],
    ) -> Result<Vec<Reply>, Error> {
        let mut transact = || {
            // The writes wait for the reply to `MULTI`. If that failed, they would run one by one.
            let begin = [command!("WATCH", watched), check.clone(), redis::cmd("MULTI")];
            let mut begun = self.attempt(&begin)?.into_iter().collect::<Result<Vec<_>, _>>()?;
            if parse::<Option<usize>>(begun.remove(1))?.unwrap_or(0) != expected {
                return Err(Error::Changed);
            }
            for queued in self.attempt(writes)? {
                queued?;
            }
            let replies: Option<Vec<Value>> =
                self.attempt(&[redis::cmd("EXEC")])?.remove(0).map(|reply| match reply {
                    Value::Array(replies) => Some(replies),
                    _ => None,
                })?;
            Ok(Vec::from_iter(
                replies.ok_or(Error::Changed)?.into_iter().map(|reply| self.endpoint.classify(reply)),
            ))
        };
        // A new connection has no open transaction.
        transact().inspect_err(|_| self.connection = None)
    }
}
