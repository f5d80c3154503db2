//! The channels and patterns of one connection.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::timeout;

use super::blocking::Interruption;
use super::link::Link;
use super::pipeline::RETRY_PAUSE;
use crate::abort::Abort;
use crate::bus::{Bus, Mailbox, Scope};
use crate::commands::args::channel;
use crate::commands::{Command, Control, Run};
use crate::resp::Reply;
use crate::user::User;

/// Approximate memory of a subscription besides its name, in bytes.
const SUBSCRIPTION_BYTES: usize = 400;

/// Checks the limits, and waits until no message can be missed.
pub(super) async fn prepare(
    user: &Arc<User>,
    scope: Scope,
    names: &[Bytes],
    link: &mut Link,
) -> Result<(), Interruption> {
    for name in names {
        channel(name).map_err(Abort::refused)?;
    }
    // Libraries subscribe again by themselves after a reconnect, and stay deaf if that gets an error. So this outlasts any
    // outage, unless the client leaves.
    while let Err(abort) = open(user).await {
        if !matches!(abort, Abort::TryAgain(_)) || user.is_retired() {
            return Err(abort.into());
        }
        user.diagnose();
        if timeout(RETRY_PAUSE, link.until_closed()).await.is_ok() {
            return Err(Interruption::Closed);
        }
    }
    if scope == Scope::Pattern && !user.bus.has_room_for(names) {
        return Err(Abort::refused("ERR the patterns of a token have at most 256 KiB together").into());
    }
    Ok(())
}

async fn open(user: &User) -> Result<(), Abort> {
    let opened = timeout(user.timeout, user.bus.open()).await.map_err(|_| Abort::timeout())?;
    opened.map_err(|error| user.on_error(error))
}

/// Answers the commands of a subscriber with RESP2, which couldn't tell their usual replies from messages.
pub(super) fn intercept(command: &Command) -> Option<Reply> {
    match (command.spec.run, command.spec.name) {
        (
            Run::Control(Control::Subscribe(_) | Control::Unsubscribe(_) | Control::Quit | Control::Reset),
            _,
        ) => None,
        (_, "ping") => Some(Reply::Array(vec![
            Reply::bulk("pong"),
            Reply::Bulk(command.args.first().cloned().unwrap_or_default()),
        ])),
        (_, name) => {
            Some(Reply::error(format!("ERR Can't execute '{name}': a subscriber needs RESP3 for it")))
        }
    }
}

pub(super) struct Subscriptions {
    bus: Arc<Bus>,
    pub(super) mailbox: Arc<Mailbox>,
    /// The names, with the numbers of their subscriptions.
    channels: BTreeMap<Bytes, u64>,
    patterns: BTreeMap<Bytes, u64>,
    sharded: BTreeMap<Bytes, u64>,
    pub(super) memory: usize,
}

impl Subscriptions {
    pub(super) fn new(user: &User) -> Subscriptions {
        Subscriptions {
            bus: user.bus.clone(),
            mailbox: Arc::new(Mailbox::new(user.gateway.budget.reserve())),
            channels: BTreeMap::new(),
            patterns: BTreeMap::new(),
            sharded: BTreeMap::new(),
            memory: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.channels.len() + self.patterns.len() + self.sharded.len()
    }

    pub(super) fn add(&mut self, scope: Scope, names: &[Bytes], link: &mut Link) {
        for name in names {
            if !self.names(scope).contains_key(name) {
                let number = self.bus.subscribe(scope, name, self.mailbox.clone());
                self.names(scope).insert(name.clone(), number);
                self.memory += SUBSCRIPTION_BYTES + name.len();
            }
            self.confirm(scope, "subscribe", Some(name.clone()), link);
        }
    }

    /// Without names, it removes all.
    pub(super) fn remove(&mut self, scope: Scope, names: &[Bytes], link: &mut Link) {
        link.forward_messages();
        let names =
            if names.is_empty() { self.names(scope).keys().cloned().collect() } else { names.to_vec() };
        if names.is_empty() {
            self.confirm(scope, "unsubscribe", None, link);
        }
        for name in names {
            if let Some(number) = self.names(scope).remove(&name) {
                self.bus.unsubscribe(scope, &name, number);
                self.memory -= SUBSCRIPTION_BYTES + name.len();
            }
            self.confirm(scope, "unsubscribe", Some(name), link);
        }
    }

    fn names(&mut self, scope: Scope) -> &mut BTreeMap<Bytes, u64> {
        match scope {
            Scope::Channel => &mut self.channels,
            Scope::Pattern => &mut self.patterns,
            Scope::Sharded => &mut self.sharded,
        }
    }

    fn confirm(&self, scope: Scope, verb: &str, name: Option<Bytes>, link: &mut Link) {
        let count =
            if scope == Scope::Sharded { self.sharded.len() } else { self.len() - self.sharded.len() };
        link.send(&Reply::Push(vec![scope.word(verb), Reply::optional(name), Reply::count(count)]));
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        for (scope, names) in [
            (Scope::Channel, &self.channels),
            (Scope::Pattern, &self.patterns),
            (Scope::Sharded, &self.sharded),
        ] {
            for (name, number) in names {
                self.bus.unsubscribe(scope, name, *number);
            }
        }
    }
}
