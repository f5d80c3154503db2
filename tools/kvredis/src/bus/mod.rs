//! Pub/sub. A round puts its messages into one key of the root, and each gateway with subscribers watches that key.
//!
//! So messages commit with their `MULTI` or script, and all subscribers get them in one order. If the watch has a gap, the
//! gateway disconnects its subscribers, because Redis' protocol has no other way to report a loss.

mod mailbox;
mod presence;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use client::{Client, ErrorKind, Watch, WatchKind, WatchOptions, WatchedKeys};
use parking_lot::Mutex;
use redis_layout::keys::MARKER;
use redis_layout::messages::FORMAT;
use tokio::time::sleep;

use crate::limits::PATTERNS_BYTES_MAX;
use crate::resp::Reply;
use crate::{glob, layout};
pub(crate) use mailbox::Mailbox;
pub(crate) use presence::Counts;
use presence::Presence;
use redis_layout::encoding::{put_bytes, take_bytes};

/// Maximum time for which the watch outlasts its subscribers.
const LINGER: Duration = Duration::from_secs(60);
/// Pause after the watch has found no leader.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Channel,
    Pattern,
    /// A sharded channel. It is stored as a channel whose name begins with the reserved bytes, and no pattern matches it.
    Sharded,
}

impl Scope {
    pub(crate) fn stored_name(self, name: &Bytes) -> Bytes {
        if self == Scope::Sharded { [MARKER, name].concat().into() } else { name.clone() }
    }

    /// Returns the scope of a stored channel, and its name for clients.
    pub(crate) fn of_channel(stored: &Bytes) -> (Scope, Bytes) {
        if stored.starts_with(MARKER) {
            (Scope::Sharded, stored.slice(MARKER.len()..))
        } else {
            (Scope::Channel, stored.clone())
        }
    }

    /// Adds the letter of the scope to a word of the protocol, such as "message".
    pub(crate) fn word(self, word: &str) -> Reply {
        let letter = match self {
            Scope::Channel => "",
            Scope::Pattern => "p",
            Scope::Sharded => "s",
        };
        Reply::bulk([letter, word].concat())
    }
}

fn matches(pattern: &[u8], stored_channel: &[u8]) -> bool {
    !stored_channel.starts_with(MARKER) && glob::matches(pattern, stored_channel)
}

/// For each channel or pattern, the subscribers by the numbers of their subscriptions.
type Subscribers = BTreeMap<Bytes, BTreeMap<u64, Arc<Mailbox>>>;

pub(crate) struct Bus {
    client: Client,
    key: Vec<u8>,
    /// Concurrent subscribers share one watch.
    opening: tokio::sync::Mutex<()>,
    state: Mutex<State>,
    pub(crate) presence: Presence,
}

#[derive(Default)]
struct State {
    channels: Subscribers,
    patterns: Subscribers,
    last_subscription: u64,
    is_watching: bool,
}

impl State {
    fn subscribers(&mut self, scope: Scope) -> &mut Subscribers {
        if scope == Scope::Pattern { &mut self.patterns } else { &mut self.channels }
    }

    fn counts(&self) -> Counts {
        let count = |all: &Subscribers| all.iter().map(|(name, some)| (name.clone(), some.len())).collect();
        Counts { channels: count(&self.channels), patterns: count(&self.patterns) }
    }

    /// The subscribers of a channel, with their pattern.
    fn receivers(
        &self,
        channel: &[u8],
    ) -> impl Iterator<Item = (Option<&Bytes>, &BTreeMap<u64, Arc<Mailbox>>)> {
        let matching = self.patterns.iter().filter(move |(pattern, _)| matches(pattern, channel));
        let direct = self.channels.get(channel).map(|subscribers| (None, subscribers));
        direct.into_iter().chain(matching.map(|(pattern, subscribers)| (Some(pattern), subscribers)))
    }
}

impl Bus {
    pub(crate) fn new(client: Client, root: &str) -> Bus {
        let presence = Presence::new(client.clone(), layout::subscribers_prefix(root));
        Bus {
            client,
            key: layout::messages_key(root),
            presence,
            opening: Default::default(),
            state: Mutex::default(),
        }
    }

    /// Appends a message to the next value of the key. Returns the number of its local subscribers.
    pub(crate) fn encode(&self, channel: &[u8], text: &[u8], out: &mut Vec<u8>) -> usize {
        let state = self.state.lock();
        if out.is_empty() {
            out.put_u8(FORMAT);
        }
        put_bytes(out, channel);
        put_bytes(out, text);
        state.receivers(channel).map(|(_, subscribers)| subscribers.len()).sum()
    }

    /// Returns when the watch has begun.
    pub(crate) async fn open(self: &Arc<Bus>) -> Result<(), client::Error> {
        let _opening = self.opening.lock().await;
        if !self.state.lock().is_watching {
            let watch =
                self.client.watch(WatchedKeys::Key(self.key.clone()), WatchOptions::default()).await?;
            self.state.lock().is_watching = true;
            tokio::spawn(self.clone().run(watch));
        }
        Ok(())
    }

    /// Each message is matched against all patterns, so their total size is limited.
    pub(crate) fn has_room_for(&self, patterns: &[Bytes]) -> bool {
        let known = &self.state.lock().patterns;
        let new = patterns.iter().filter(|pattern| !known.contains_key(*pattern));
        known.keys().chain(new).map(Bytes::len).sum::<usize>() <= PATTERNS_BYTES_MAX
    }

    /// Call [`Bus::open`] first. Returns the number of the subscription.
    pub(crate) fn subscribe(&self, scope: Scope, name: &Bytes, mailbox: Arc<Mailbox>) -> u64 {
        let mut state = self.state.lock();
        if !state.is_watching {
            mailbox.report_loss();
        }
        self.presence.changed.notify_one();
        state.last_subscription += 1;
        let number = state.last_subscription;
        state.subscribers(scope).entry(scope.stored_name(name)).or_default().insert(number, mailbox);
        number
    }

    pub(crate) fn unsubscribe(&self, scope: Scope, name: &Bytes, number: u64) {
        let name = &scope.stored_name(name);
        self.presence.changed.notify_one();
        let mut state = self.state.lock();
        let all = state.subscribers(scope);
        if let Some(subscribers) = all.get_mut(name) {
            subscribers.remove(&number);
            if subscribers.is_empty() {
                all.remove(name);
            }
        }
    }

    pub(crate) fn names(&self, scope: Scope) -> Vec<Bytes> {
        self.state.lock().subscribers(scope).keys().cloned().collect()
    }

    pub(crate) fn count(&self, channel: &[u8]) -> usize {
        self.state.lock().channels.get(channel).map_or(0, BTreeMap::len)
    }

    async fn run(self: Arc<Bus>, watch: Watch) {
        tokio::select! {
            reason = self.follow(watch) => tracing::warn!("disconnecting the subscribers: {reason}"),
            () = self.until_unused() => {}
            () = self.presence.announce(|| self.state.lock().counts()) => {}
        }
        let mut state = self.state.lock();
        state.is_watching = false;
        for mailbox in state.channels.values().chain(state.patterns.values()).flat_map(BTreeMap::values) {
            mailbox.report_loss();
        }
    }

    async fn until_unused(&self) {
        loop {
            sleep(LINGER).await;
            let state = self.state.lock();
            if state.channels.is_empty() && state.patterns.is_empty() {
                return;
            }
        }
    }

    /// Returns the reason why messages may be missing.
    async fn follow(&self, mut watch: Watch) -> String {
        loop {
            match watch.next().await {
                Ok(event) if event.kind == WatchKind::Resync => {
                    return "the watch of the messages has a gap".to_owned();
                }
                Ok(event) if event.kind == WatchKind::Put => {
                    if self.deliver(event.value.into()).await.is_none() {
                        return "a message has an unknown format".to_owned();
                    }
                }
                Ok(_) => {}
                Err(error) if error.kind == ErrorKind::Unavailable && !error.is_another_cluster() => {
                    sleep(RETRY_PAUSE).await;
                }
                Err(error) => return error.to_string(),
            }
        }
    }

    async fn deliver(&self, mut value: Bytes) -> Option<()> {
        value.try_get_u8().ok().filter(|format| *format == FORMAT)?;
        while !value.is_empty() {
            // A slice would keep all messages of the round in memory.
            let channel = Bytes::copy_from_slice(&take_bytes(&mut value)?);
            let text = Bytes::copy_from_slice(&take_bytes(&mut value)?);
            for (pattern, subscribers) in self.state.lock().receivers(&channel) {
                let (scope, name) = Scope::of_channel(&channel);
                let kind = pattern.map_or(scope, |_| Scope::Pattern).word("message");
                let parts = pattern.into_iter().chain([&name, &text]).cloned().map(Reply::Bulk);
                let message = Reply::Push([kind].into_iter().chain(parts).collect());
                for mailbox in subscribers.values() {
                    mailbox.push(message.clone());
                }
            }
            tokio::task::consume_budget().await;
        }
        Some(())
    }
}
