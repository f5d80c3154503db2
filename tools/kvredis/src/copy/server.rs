//! A connection to a server of Redis' protocol. It outlasts outages, and tells the errors of one key from those of the run.

use std::collections::BTreeMap;
use std::fmt;
use std::thread::sleep;
use std::time::{Duration, Instant};

use cmdline::failure::{Exit, Failure};
use cmdline::output;
use redis::{Client, Cmd, Connection, FromRedisValue, RedisError, Value};

use super::interrupt;

/// Maximum time to connect and log in. A server that expects TLS may never answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before a retry. An election takes a few of them.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Builds a command from its name and arguments. A list adds each of its items.
macro_rules! command {
    ($name:expr $(, $arg:expr)+) => {{
        let mut command = redis::cmd($name);
        $(command.arg($arg);)+
        command
    }};
}
pub(super) use command;

#[derive(Clone)]
pub(super) enum Error {
    /// A retry may succeed. A write may have been executed.
    Temporary(String),
    /// It concerns only this command, so the run goes on with other keys.
    Refused(String),
    /// The key was changed or deleted while it was read or written.
    Changed,
    /// It ends the run, with this exit code and error code.
    Fatal(Exit, &'static str, String),
}

impl Error {
    pub(super) fn into_failure(self) -> Failure {
        match self {
            Error::Temporary(reason) => Failure::new(Exit::Unavailable, "UNAVAILABLE", reason),
            Error::Refused(reason) => Failure::new(Exit::Failed, "REFUSED", reason),
            Error::Changed => Failure::new(Exit::Failed, "CONFLICT", "a key keeps changing"),
            Error::Fatal(exit, code, reason) => Failure::new(exit, code, reason),
        }
    }
}

/// Fails after the first signal.
pub(super) fn check_interrupt() -> Result<(), Error> {
    if interrupt::has_happened() {
        return Err(Error::Fatal(Exit::Interrupted, "INTERRUPTED", "the copy was interrupted".to_owned()));
    }
    Ok(())
}

pub(super) type Reply = Result<Value, Error>;

pub(super) fn parse<T: FromRedisValue>(value: Value) -> Result<T, Error> {
    T::from_redis_value(value).map_err(|_| Error::Refused("a reply has an unexpected form".to_owned()))
}

#[derive(Clone)]
pub(super) struct Login {
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
}

/// The parts of a server's `INFO` that matter here.
#[derive(Clone, Default)]
pub(super) struct Facts {
    /// Whether the server refuses `INFO`.
    are_hidden: bool,
    pub(super) is_gateway: bool,
    pub(super) is_cluster: bool,
    /// Whether it is known to have `PEXPIRETIME`.
    pub(super) has_deadlines: bool,
    /// Whether it is older than Redis 7, whose streams count their entries.
    pub(super) lacks_stream_counters: bool,
    pub(super) has_expiring_fields: bool,
    /// The approximate number of keys in each database that has any.
    pub(super) keys: BTreeMap<u32, u64>,
    evicted_keys: u64,
    run_id: String,
}

impl Facts {
    fn parse(info: &str) -> Facts {
        let mut facts = Facts { are_hidden: info.is_empty(), ..Facts::default() };
        for (name, value) in info.lines().filter_map(|line| line.split_once(':')) {
            let number =
                |field: &str| value.split(',').find_map(|pair| pair.strip_prefix(field)?.parse::<u64>().ok());
            match name {
                "server_name" => facts.is_gateway = value == "kvredis",
                "cluster_enabled" => facts.is_cluster = value == "1",
                "redis_version" => {
                    facts.lacks_stream_counters = matches!(value.as_bytes(), [b'0'..=b'6', b'.', ..]);
                    facts.has_deadlines = !facts.lacks_stream_counters;
                }
                "evicted_keys" => facts.evicted_keys = value.parse().unwrap_or(0),
                "run_id" => value.clone_into(&mut facts.run_id),
                _ if let Some(Ok(database)) = name.strip_prefix("db").map(str::parse) => {
                    facts.keys.insert(database, number("keys=").unwrap_or(0));
                    facts.has_expiring_fields |=
                        number("subexpiry=").or(number("keys_with_volatile_items=")) > Some(0);
                }
                _ => {}
            }
        }
        facts
    }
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
    client: Client,
    login: Login,
    pub(super) database: Option<u32>,
    pub(super) facts: Facts,
    /// `None` if the server refuses `TIME`.
    pub(super) clock: Option<Clock>,
    /// The longest outage that a call outlasts.
    patience: Duration,
}

impl Endpoint {
    /// It doesn't retry, so a wrong address is reported at once.
    pub(super) fn connect(
        client: Client,
        login: Login,
        database: Option<u32>,
        patience: Duration,
    ) -> Result<Endpoint, Error> {
        let endpoint = Endpoint { client, login, database, facts: Facts::default(), clock: None, patience };
        let (_, mut facts) = endpoint.open()?;
        if facts.are_hidden {
            output::message(format!(
                "warning: {endpoint} refuses INFO, so evictions, databases above 15 and other nodes of a cluster go unnoticed"
            ));
            let probe = Server::new(&endpoint).call(command!("HPTTL", "", "FIELDS", 1, ""));
            facts.has_expiring_fields =
                !matches!(probe, Err(Error::Refused(text)) if text.contains("unknown command"));
        }
        let time = Server::new(&endpoint).call(redis::cmd("TIME")).and_then(parse::<(u32, u32)>);
        let clock = time.ok().map(|(seconds, micros)| Clock {
            since_1970: Duration::from_secs(seconds.into()) + Duration::from_micros(micros.into()),
            local: Instant::now(),
        });
        Ok(Endpoint { facts, clock, ..endpoint })
    }

    /// Fails if the server has evicted keys since `connect`, because they may be copied ones.
    pub(super) fn check_evictions(&self) -> Result<(), Error> {
        let (_, now) = self.retry(|| self.open())?;
        match now.evicted_keys.saturating_sub(self.facts.evicted_keys) {
            0 => Ok(()),
            count => {
                let reason =
                    format!("it is full, and has evicted {count} keys; --compare lists what is missing");
                Err(Error::Fatal(Exit::Limit, "FULL", self.describe(&reason)))
            }
        }
    }

    pub(super) fn select(&self, database: u32) -> Endpoint {
        Endpoint { database: Some(database), ..self.clone() }
    }

    /// Whether the server has the database.
    pub(super) fn exists(&self) -> Result<bool, Error> {
        match self.retry(|| self.open()) {
            Ok(_) => Ok(true),
            Err(Error::Refused(_)) => Ok(false),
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
                    return Err(Error::Fatal(Exit::Unknown, "UNAVAILABLE", reason));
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
        let mut connection =
            self.client.get_connection_with_timeout(CONNECT_TIMEOUT).map_err(|error| self.broken(&error))?;
        let mut call = |command| self.exchange(&mut connection, &[command], CONNECT_TIMEOUT)?.remove(0);
        if let Some(password) = &self.login.password {
            call(command!("AUTH", &self.login.user, password))?;
        }
        if let Some(database @ 1..) = self.database {
            call(command!("SELECT", database))?;
        }
        let info: String = match call(redis::cmd("INFO")) {
            // A restricted user can still copy.
            Err(Error::Refused(_)) => String::new(),
            reply => parse(reply?)?,
        };
        Ok((connection, Facts::parse(&info)))
    }

    fn exchange(
        &self,
        connection: &mut Connection,
        commands: &[Cmd],
        timeout: Duration,
    ) -> Result<Vec<Reply>, Error> {
        let mut packed = Vec::new();
        for command in commands {
            command.write_packed_command(&mut packed);
        }
        let mut exchange = || {
            connection.set_read_timeout(Some(timeout))?;
            connection.set_write_timeout(Some(timeout))?;
            connection.send_packed_command(&packed)?;
            commands
                .iter()
                .map(|_| connection.recv_response().map(|value| self.classify(value)))
                .collect::<Result<_, _>>()
        };
        exchange().map_err(|error| self.broken(&error))
    }

    fn classify(&self, value: Value) -> Reply {
        let Value::ServerError(error) = value else { return Ok(value) };
        let reason = self.describe(&format!("{} {}", error.code(), error.details().unwrap_or_default()));
        Err(match error.code() {
            "TRYAGAIN" | "UNKNOWN" | "LOADING" | "BUSY" | "MASTERDOWN" | "NOREPLICAS" => {
                Error::Temporary(reason)
            }
            // Redis has no code for this. As a refusal of `SELECT`, it would hide a database.
            "ERR" if reason.contains("max number of clients") => Error::Temporary(reason),
            "WRONGTYPE" | "NOGROUP" => Error::Changed,
            "NOAUTH" | "WRONGPASS" | "DENIED" => Error::Fatal(Exit::NotAllowed, "NOT_AUTHENTICATED", reason),
            "OOM" => Error::Fatal(Exit::Limit, "FULL", reason),
            "READONLY" | "MISCONF" => Error::Fatal(Exit::Failed, "REFUSED", reason),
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
        self.client.get_connection_info().addr().fmt(f)
    }
}

/// It connects when it is used, and again after a failure.
pub(super) struct Server<'a> {
    pub(super) endpoint: &'a Endpoint,
    connection: Option<Connection>,
    /// Identifies the process of Redis behind the last connection.
    pub(super) run_id: String,
    /// Maximum time without a reply.
    pub(super) timeout: Duration,
}

impl Server<'_> {
    pub(super) fn new(endpoint: &Endpoint) -> Server<'_> {
        Server { endpoint, connection: None, run_id: String::new(), timeout: endpoint.patience }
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
            None => {
                let (connection, facts) = self.endpoint.open()?;
                self.run_id = facts.run_id;
                connection
            }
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
