//! Turns a view into one transaction, which compares exactly the facts that the commands have observed.

use std::time::Duration;

use bytes::Bytes;
use client::{Condition, KeyExpiry, Transaction};

use super::changes::{Change, Expiry, Value};
use super::{Fetched, Stamp, View};
use crate::abort::Abort;
use crate::layout;
use crate::limits::KEYS_MAX;

/// Time for which the last messages stay in their key. Subscribers get them from its changelog.
const MESSAGES_TTL: Duration = Duration::from_secs(5);

pub(super) async fn commit(view: &View) -> Result<(), Abort> {
    if !view.has_changes() && is_one_moment(view).await? {
        return Ok(());
    }
    let Draft { transaction, expiries, pages } = Draft::of(view);
    if view.changes.by_key.len() + pages.len() > KEYS_MAX {
        return Err(Abort::too_many_keys());
    }
    let reply = view.user.client.transact_with([], expiries, transaction).await;
    if !reply.map_err(|error| view.user.on_error(error))?.held {
        return Err(Abort::Conflict);
    }
    for (key, page) in &pages {
        view.pager.lock().remember(key, page);
    }
    for (key, change) in &view.changes.by_key {
        if let Change::Put(Value::Collection(collection), _) = change {
            view.user.waiters.wake(key, collection.kind, collection.len());
        }
    }
    Ok(())
}

/// Tries to prove without a log entry that all observations held at one moment. Two equal reads don't always prove
/// it: versions only grow, but a key can become absent or permanent again in between.
async fn is_one_moment(view: &View) -> Result<bool, Abort> {
    let count = view.observed().count();
    if count == 0 || (!view.is_outdated && (view.is_atomic || count == 1)) {
        return Ok(true);
    }
    let (keys, first): (Vec<&Vec<u8>>, Vec<&Fetched>) = view.observed().unzip();
    let second = view.user.read_keys(&keys).await?;
    let is_same =
        first.iter().zip(&second.states).all(|(first, second)| first.stamp == Stamp::of(second.as_ref()));
    let cannot_recur = first.iter().all(|first| first.value.is_some() && !first.observed.deadline);
    Ok(is_same && (second.is_atomic || cannot_recur))
}

struct Draft {
    transaction: Transaction,
    expiries: Vec<KeyExpiry>,
    pages: Vec<(Vec<u8>, Bytes)>,
}

impl Draft {
    fn of(view: &View) -> Draft {
        let mut draft = Draft { transaction: Transaction::new(), expiries: Vec::new(), pages: Vec::new() };
        for (key, fetched) in view.observed() {
            draft = draft.compare(key, fetched);
        }
        for (key, change) in &view.changes.by_key {
            draft = draft.write(key, change);
        }
        for (key, page) in &draft.pages {
            draft.transaction = draft.transaction.put(key, page);
        }
        if !view.changes.messages.is_empty() {
            let key = layout::messages_key(&view.user.root);
            draft.transaction = draft.transaction.put(&key, &view.changes.messages);
            draft.expiries.push(KeyExpiry::new(&key, Some(MESSAGES_TTL)));
        }
        draft
    }

    fn compare(mut self, key: &[u8], fetched: &Fetched) -> Draft {
        self.transaction = if fetched.observed.value {
            self.transaction.when_version(key, fetched.stamp.version)
        } else {
            self.transaction.when(key, Condition::Present(fetched.value.is_some()))
        };
        if fetched.observed.deadline {
            self.expiries.push(KeyExpiry::when_deadline(key, fetched.stamp.deadline));
        }
        self
    }

    fn write(mut self, key: &[u8], change: &Change) -> Draft {
        self.transaction = match change {
            Change::Put(Value::Stored(stored), _) => self.transaction.put(key, stored),
            Change::Put(Value::Collection(collection), _) => {
                let (head, pages) = collection.encode();
                self.pages.extend(pages);
                self.transaction.put(key, head)
            }
            Change::Delete => self.transaction.delete(key),
            Change::Expire(_) => self.transaction,
        };
        match change {
            Change::Delete | Change::Put(_, Expiry::Never) => {}
            Change::Put(_, Expiry::Keep) => self.expiries.push(KeyExpiry::keep(key)),
            Change::Put(_, expiry) | Change::Expire(expiry) => {
                self.expiries.push(KeyExpiry::new(key, expiry.duration()))
            }
        }
        self
    }
}
