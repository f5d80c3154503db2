//! Decides what each command of a connection does, and keeps the connection's user, `MULTI`, `WATCH` and subscriptions.

use std::sync::Arc;
use std::{io, slice};

use bytes::Bytes;
use tokio::time::Instant;

use super::blocking::{Blocked, Interruption};
use super::link::Link;
use super::multi::Multi;
use super::pipeline::Pipeline;
use super::subscriptions::{self, Subscriptions};
use crate::abort::Abort;
use crate::bus::Scope;
use crate::commands::args::{SYNTAX, keyword, quote};
use crate::commands::waiting::Wait;
use crate::commands::{self, Command, Control, Outcome, Run, scans};
use crate::engine::{Engine, Unit};
use crate::gateway::REDIS_VERSION;
use crate::limits::{GUEST_TIMEOUT, KEYS_MAX};
use crate::logins::Logins;
use crate::peer::{Peer, PeerState, parse_label};
use crate::receipts::Receipt;
use crate::resp::{Protocol, Reply};
use crate::view::{Stamp, View};

const DEFAULT_NAME: &[u8] = b"default";

pub(super) struct Session {
    pub(super) link: Link,
    pub(super) pipeline: Pipeline,
    /// The time by which a guest must have logged in.
    pub(super) guest_deadline: Instant,
    pub(super) has_quit: bool,
    logins: Arc<Logins>,
    login: Option<Login>,
    /// The refusal of a login without a token. It is kept, because each attempt connects to the nodes.
    refusal: Option<Abort>,
    multi: Option<Multi>,
    watched_bytes: usize,
    subscriptions: Option<Subscriptions>,
    /// The next command confirms it.
    receipt: Option<Receipt>,
    /// Their next commands were sent before their replies, and confirm nothing.
    pipelined_receipts: Vec<Receipt>,
}

impl Session {
    pub(super) fn new(link: Link, logins: Arc<Logins>) -> Session {
        Session {
            link,
            pipeline: Pipeline::default(),
            guest_deadline: Instant::now() + GUEST_TIMEOUT,
            has_quit: false,
            logins,
            login: None,
            refusal: None,
            multi: None,
            watched_bytes: 0,
            subscriptions: None,
            receipt: None,
            pipelined_receipts: Vec::new(),
        }
    }

    pub(super) fn is_guest(&self) -> bool {
        self.login.is_none()
    }

    /// Whether the client needs a new connection to go on.
    pub(super) fn is_stale(&self) -> bool {
        self.pipeline.has_lost_commit()
            || self.login.as_ref().is_some_and(|login| login.engine.user.is_retired())
    }

    pub(super) fn memory(&self) -> usize {
        self.pipeline.memory
            + self.watched_bytes
            + self.multi.as_ref().map_or(0, |multi| multi.memory)
            + self.subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.memory)
    }

    /// Returns the user's engine. A connection without `AUTH` logs in without a token, if the cluster allows that.
    pub(super) async fn engine(&mut self) -> Result<Arc<Engine>, Abort> {
        match (&self.login, &self.refusal) {
            (Some(login), _) => Ok(login.engine.clone()),
            (None, Some(refusal)) => Err(refusal.clone()),
            (None, None) => {
                self.log_in(DEFAULT_NAME, None).await.inspect_err(|abort| self.refusal = Some(abort.clone()))
            }
        }
    }

    pub(super) async fn handle(&mut self, args: Vec<Bytes>) -> io::Result<()> {
        if let Some(receipt) = self.receipt.take() {
            receipt.confirm();
        }
        match Command::parse(args) {
            Ok(command) => self.dispatch(command).await?,
            Err(invalid) => self.reject(Reply::error(invalid.message())),
        }
        if self.pipeline.is_full() { self.flush().await } else { Ok(()) }
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        let Some(login) = &self.login else { return Ok(()) };
        self.pipeline.flush(&login.engine, &mut self.link).await?;
        if self.pipeline.is_failing {
            login.engine.user.diagnose();
        }
        Ok(())
    }

    /// Whether the commands that wait for a flush may be the first part of a resend.
    pub(super) fn expects_more(&self) -> bool {
        self.login.as_ref().is_some_and(|login| self.pipeline.expects_more(&login.engine, &self.link))
    }

    pub(super) fn answer(&mut self, reply: Reply) {
        self.pipeline.push(Unit::Answered(reply), &mut self.link);
    }

    fn reject(&mut self, error: Reply) {
        if let Some(multi) = &mut self.multi {
            multi.fail();
        }
        self.answer(error);
    }

    async fn dispatch(&mut self, command: Command) -> io::Result<()> {
        *self.link.gateway.stats.lock().commands.entry(command.spec.name).or_default() += 1;
        self.link.peer.state.lock().command = command.spec.name;
        let run = command.spec.run;
        if self.is_guest()
            && !matches!(run, Run::Control(Control::Auth | Control::Hello | Control::Quit | Control::Reset))
            && let Err(abort) = self.engine().await
        {
            self.answer(abort.reply());
            return Ok(());
        }
        if self.subscriptions.is_some()
            && self.link.peer.state.lock().protocol == Protocol::Resp2
            && let Some(reply) = subscriptions::intercept(&command)
        {
            self.answer(reply);
            return Ok(());
        }
        match (run, &mut self.multi) {
            (Run::Control(Control::Exec), _) => self.exec().await?,
            (Run::Control(Control::Discard | Control::Quit | Control::Reset), _) => {
                self.run_alone(&command).await?
            }
            (Run::Control(Control::Multi), None) => {
                self.multi = Some(Multi::default());
                self.answer(Reply::ok());
            }
            (_, Some(multi)) => {
                let reply = multi.queue(command);
                self.answer(reply);
            }
            (Run::Control(Control::Subscribe(scope)), None) => {
                Box::pin(self.subscribe(scope, &command.args)).await?
            }
            (Run::Control(Control::Unsubscribe(scope)), None) => {
                Box::pin(self.unsubscribe(scope, &command.args)).await?
            }
            (_, None) if let Some(wait) = Wait::of(&command) => Box::pin(self.block(command, wait)).await?,
            (Run::Read(_) | Run::Write(_) | Run::ScanMembers(_) | Run::Eval { .. }, None) => {
                self.pipeline.push(Unit::Single(command), &mut self.link)
            }
            (Run::Local(_) | Run::Scan(_) | Run::Script | Run::Control(_), None) => {
                self.run_alone(&command).await?
            }
        }
        Ok(())
    }

    async fn subscribe(&mut self, scope: Scope, names: &[Bytes]) -> io::Result<()> {
        self.flush().await?;
        let user = &self.login_engine().user;
        match subscriptions::prepare(user, scope, names, &mut self.link).await {
            Ok(()) => {
                let subscriptions = self.subscriptions.get_or_insert_with(|| Subscriptions::new(user));
                self.link.mailbox = Some(subscriptions.mailbox.clone());
                subscriptions.add(scope, names, &mut self.link);
            }
            Err(Interruption::Abort(abort)) => self.answer(abort.reply()),
            Err(Interruption::Closed) => self.has_quit = true,
        }
        Ok(())
    }

    async fn unsubscribe(&mut self, scope: Scope, names: &[Bytes]) -> io::Result<()> {
        self.flush().await?;
        let user = &self.login_engine().user;
        let subscriptions = self.subscriptions.get_or_insert_with(|| Subscriptions::new(user));
        subscriptions.remove(scope, names, &mut self.link);
        if subscriptions.len() == 0 {
            self.end_subscriptions();
        }
        Ok(())
    }

    fn end_subscriptions(&mut self) {
        self.subscriptions = None;
        self.link.mailbox = None;
    }

    async fn block(&mut self, command: Command, wait: Wait) -> io::Result<()> {
        self.flush().await?;
        self.link.hold_back().await?;
        let engine = &self.login_engine();
        let blocked =
            Blocked { engine, link: &mut self.link, pipeline: &mut self.pipeline, began: Instant::now() };
        let result = blocked.run(command.clone(), wait).await;
        self.pipeline.mark_active();
        match result {
            Ok((reply, receipt)) => {
                let send = if command.spec.may_write() { Link::send_removed } else { Link::send };
                self.link.count_write(&[command], &reply);
                self.link.break_after_drop().await?;
                send(&mut self.link, &reply);
                self.keep(receipt);
                self.pipeline.is_failing |= self.link.has_left;
            }
            Err(Interruption::Abort(abort)) => {
                self.pipeline.on_abort(&abort);
                self.answer(abort.reply());
            }
            Err(Interruption::Closed) => self.has_quit = true,
        }
        Ok(())
    }

    fn keep(&mut self, receipt: Option<Receipt>) {
        if self.link.input.is_empty() {
            self.receipt = receipt;
        } else {
            self.pipelined_receipts.retain(|receipt| !receipt.has_expired());
            self.pipelined_receipts.extend(receipt);
        }
    }

    fn login_engine(&self) -> Arc<Engine> {
        self.login.as_ref().expect("`dispatch` has logged the connection in").engine.clone()
    }

    async fn exec(&mut self) -> io::Result<()> {
        let Some(multi) = self.multi.take() else {
            self.answer(Reply::error("ERR EXEC without MULTI"));
            return Ok(());
        };
        self.pipeline.push(multi.finish().map_or_else(Unit::Answered, Unit::Exec), &mut self.link);
        if self.pipeline.watched.is_some() {
            self.flush().await?;
            self.unwatch();
        }
        Ok(())
    }

    /// Runs a command outside of a round, after all earlier ones.
    async fn run_alone(&mut self, command: &Command) -> io::Result<()> {
        self.flush().await?;
        if matches!(command.spec.run, Run::Scan(_)) {
            self.link.hold_back().await?;
        }
        let reply = commands::finish(Box::pin(self.execute(command)).await).unwrap_or_else(|abort| {
            self.pipeline.on_abort(&abort);
            abort.reply()
        });
        if matches!(command.spec.run, Run::Scan(_) | Run::Control(Control::Watch)) {
            self.pipeline.mark_active();
        }
        self.link.count_write(slice::from_ref(command), &reply);
        self.answer(reply);
        self.link.break_after_drop().await
    }

    async fn execute(&mut self, command: &Command) -> Outcome {
        let Run::Control(verb) = command.spec.run else { return self.execute_in_view(command).await };
        match (verb, &command.args[..]) {
            (Control::Auth, [token]) => _ = self.log_in(DEFAULT_NAME, Some(token)).await?,
            (Control::Auth, [name, token]) => _ = self.log_in(name, Some(token)).await?,
            (Control::Auth, _) => return Err(SYNTAX.into()),
            (Control::Hello, args) => return self.hello(args).await,
            (Control::Quit, _) => self.has_quit = true,
            (Control::Reset, _) => return Ok(self.reset()),
            (Control::Watch, names) => self.watch(names).await?,
            (Control::Unwatch, _) => self.unwatch(),
            (Control::Discard, _) => {
                self.multi.take().ok_or("ERR DISCARD without MULTI")?;
                self.unwatch();
            }
            (Control::Multi | Control::Exec | Control::Subscribe(_) | Control::Unsubscribe(_), _) => {
                unreachable!("`dispatch` handles them")
            }
        }
        Ok(Reply::ok())
    }

    async fn execute_in_view(&mut self, command: &Command) -> Outcome {
        let engine = self.engine().await?;
        let mut view = View::new(&engine.user, &self.link.peer, self.link.peer.state.lock().database);
        let began = Instant::now();
        if let Run::Scan(kind) = command.spec.run {
            self.admit().await?;
            if let scans::Kind::Flush { all } = kind {
                return scans::flush(&view, &command.args, all).await;
            }
        }
        let reply = loop {
            match engine.scripts.run(command, &mut view, engine.scripts.kills()).await {
                Err(Abort::TryAgain(_))
                    if self.pipeline.may_retry(&engine.user, &mut self.link, began).await => {}
                result => break result?,
            }
        };
        self.link.peer.state.lock().database = view.database;
        Ok(reply)
    }

    async fn admit(&mut self) -> Result<(), Abort> {
        self.pipeline.admit_patiently(&self.login_engine().user, &mut self.link).await
    }

    async fn log_in(&mut self, name: &[u8], token: Option<&[u8]>) -> Result<Arc<Engine>, Abort> {
        let result = self.logins.log_in(name, token).await;
        // If the cluster came back, pipelined commands would run without their `AUTH`, `SELECT` or `MULTI`.
        self.has_quit |= matches!(result, Err(Abort::TryAgain(_)));
        let engine = result?;
        if let Some(old) = self.login.take()
            && !Arc::ptr_eq(&old.engine, &engine)
        {
            // The subscriptions belong to the old user, and must not end silently.
            self.has_quit |= self.subscriptions.is_some();
            if let Some(watched) = &self.pipeline.watched {
                watched.lock().is_broken = true;
            }
        }
        self.login = Some(Login::new(engine.clone(), &self.link.peer));
        Ok(engine)
    }

    async fn hello(&mut self, args: &[Bytes]) -> Outcome {
        let protocol = match args.first().map(|version| &version[..]) {
            None => self.link.peer.state.lock().protocol,
            Some(b"2") => Protocol::Resp2,
            Some(b"3") => Protocol::Resp3,
            Some(_) => return Err("NOPROTO unsupported protocol version".into()),
        };
        let mut label = self.link.peer.state.lock().name.clone();
        let mut credentials = None;
        let mut options = args.get(1..).unwrap_or_default();
        while let [option, values @ ..] = options {
            match (keyword(option).as_str(), values) {
                ("auth", [name, token, rest @ ..]) => {
                    credentials = Some((name, token));
                    options = rest;
                }
                ("setname", [name, rest @ ..]) => {
                    label = parse_label(name)?;
                    options = rest;
                }
                _ => return Err(format!("ERR Syntax error in HELLO option '{}'", quote(option)).into()),
            }
        }
        match credentials {
            Some((name, token)) => self.log_in(name, Some(token)).await?,
            None => self.engine().await?,
        };
        let mut state = self.link.peer.state.lock();
        state.protocol = protocol;
        state.name = label;
        Ok(Reply::map([
            ("server", Reply::bulk("redis")),
            ("version", Reply::bulk(REDIS_VERSION)),
            ("proto", Reply::Integer(protocol as i64)),
            ("id", Reply::Integer(self.link.peer.id.cast_signed())),
            ("mode", Reply::bulk("standalone")),
            ("role", Reply::bulk("master")),
            ("modules", Reply::Array(Vec::new())),
        ]))
    }

    fn reset(&mut self) -> Reply {
        self.unwatch();
        self.end_subscriptions();
        self.multi = None;
        if self.login.take().is_some() {
            self.guest_deadline = Instant::now() + GUEST_TIMEOUT;
        }
        *self.link.peer.state.lock() = PeerState::default();
        Reply::status("RESET")
    }

    async fn watch(&mut self, names: &[Bytes]) -> Result<(), Abort> {
        let read = self.read_stamps(names).await;
        let mut watched = self.pipeline.watched.get_or_insert_default().lock();
        // A client that misses the error must not get an unguarded `EXEC`.
        watched.is_broken |= read.is_err();
        for (key, stamp) in read? {
            if let Some(first) = watched.stamps.get(&key).copied() {
                watched.is_broken |= first != stamp;
            } else if watched.stamps.len() == KEYS_MAX {
                watched.is_broken = true;
                return Err(Abort::too_many_keys());
            } else {
                self.watched_bytes += key.len() + size_of::<(Vec<u8>, Stamp)>();
                watched.stamps.insert(key, stamp);
            }
        }
        Ok(())
    }

    async fn read_stamps(&mut self, names: &[Bytes]) -> Result<Vec<(Vec<u8>, Stamp)>, Abort> {
        let began = Instant::now();
        self.admit().await?;
        let user = &self.engine().await?.user;
        let database = self.link.peer.state.lock().database;
        if names.len() > KEYS_MAX {
            return Err(Abort::too_many_keys());
        }
        let keys: Vec<_> = names.iter().map(|name| user.key(database, name)).collect();
        let stamps = loop {
            match Stamp::read(user, &keys).await {
                Err(Abort::TryAgain(_)) if self.pipeline.may_retry(user, &mut self.link, began).await => {}
                result => break result?,
            }
        };
        Ok(keys.into_iter().zip(stamps).collect())
    }

    fn unwatch(&mut self) {
        self.pipeline.watched = None;
        self.watched_bytes = 0;
    }
}

/// The login of a connection. While it exists, the connection is in the `CLIENT LIST` of its user.
struct Login {
    engine: Arc<Engine>,
    id: u64,
}

impl Login {
    fn new(engine: Arc<Engine>, peer: &Arc<Peer>) -> Login {
        engine.user.peers.lock().insert(peer.id, peer.clone());
        Login { engine, id: peer.id }
    }
}

impl Drop for Login {
    fn drop(&mut self) {
        self.engine.user.peers.lock().remove(&self.id);
    }
}
