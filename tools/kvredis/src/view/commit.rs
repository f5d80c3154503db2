//! Turns a view into one transaction, which compares exactly the facts that the commands have observed.
//!
//! With `--split-large-writes`, the strings that don't fit into it follow in further transactions.

use client::{Condition, ErrorKind, KeyExpiry, Transaction, TxnError};

use super::changes::{Change, Expiry, Value};
use super::fetch::Source;
use super::placement::Placed;
use super::{Fetched, Stamp, View};
use crate::abort::Abort;
use crate::layout;
use crate::limits::{BATCH_BYTES_MAX, TXN_KEYS_MAX};
use crate::reader::Reader;
use crate::seeded::{self, Bug};

/// The changes of a view, ready for their transaction.
pub(crate) struct Commit<'a> {
    view: &'a View,
    placed: Placed,
}

impl Commit<'_> {
    pub(super) async fn prepare(view: &View) -> Result<Commit<'_>, Abort> {
        Ok(Commit { view, placed: Placed::of(view).await? })
    }

    /// Installs the changes if all observations still hold. Merged commands must fit into a usual transaction, because each
    /// of them may need no more.
    pub(crate) async fn send(self, is_merged: bool) -> Result<(), Abort> {
        let Commit { view, mut placed } = self;
        if !view.has_changes() && is_one_moment(view).await? {
            return Ok(());
        }
        match Draft::of(view, &placed, false).send(view, !is_merged).await {
            Err(abort)
                if abort == Abort::commit_too_large()
                    && view.user.gateway.splits_large_writes
                    && !is_merged =>
            {
                Box::pin(send_split(view, &placed)).await?;
            }
            result => result?,
        }
        view.teach_commit(&placed.heads);
        let has_replaced_pages = placed.stages.drain(..).any(|(_, garbage)| !garbage.is_empty());
        if has_replaced_pages || placed.leaves_garbage || !placed.trash.is_empty() {
            view.user.demand.wake();
        }
        if placed.new_pages > 0 {
            view.user.demand.on_new_pages(placed.new_pages);
        }
        for (key, page) in &placed.pages {
            view.pager.lock().remember(key, page);
        }
        for (key, change) in &view.changes.by_key {
            if let Change::Put(Value::Collection(collection), _) = change {
                view.user.waiters.wake(key, collection.kind, collection.len());
            }
        }
        Ok(())
    }
}

/// Whether a change replaces a value with a string, whatever the key was before.
fn is_overwrite(view: &View, key: &[u8], change: &Change) -> bool {
    matches!(change, Change::Put(Value::Stored(_), Expiry::Never | Expiry::In(_)))
        && view.fetched.get(key).is_none_or(|fetched| !fetched.observed.presence)
}

/// Commits all other changes first, and then the overwrites in several steps.
async fn send_split(view: &View, placed: &Placed) -> Result<(), Abort> {
    let overwrites = view.changes.by_key.iter().filter(|(key, change)| is_overwrite(view, key, change));
    let mut overwrites = Vec::from_iter(overwrites).into_iter().peekable();
    let mut has_begun = false;
    let mut draft = Draft::of(view, placed, true);
    loop {
        let mut bytes = 0;
        for (key, change) in overwrites.by_ref().take(TXN_KEYS_MAX) {
            draft = draft.write(key, change);
            bytes += key.len() + change.size();
            if bytes >= BATCH_BYTES_MAX {
                break;
            }
        }
        match std::mem::take(&mut draft).send(view, true).await {
            // The commands have taken effect in part, so nobody may run them again.
            Err(abort) if has_begun => {
                return Err(Abort::Unknown(format!(
                    "only a part of a split write is done: {}",
                    abort.text()
                )));
            }
            result => result?,
        }
        if overwrites.peek().is_none() {
            return Ok(());
        }
        has_begun = true;
    }
}

/// Tries to prove without a log entry that all observations held at one moment: at that of a second read, or just before it.
async fn is_one_moment(view: &View) -> Result<bool, Abort> {
    let count = view.observed().count();
    if count == 0 || (!view.is_outdated && (view.is_atomic || count == 1)) {
        return Ok(true);
    }
    let keys = Vec::from_iter(view.observed().map(|(key, _)| key));
    let mut earlier = view.observed().map(|(_, fetched)| fetched);
    let mut reader = Reader::new(&view.user, &keys);
    reader.wants_values = false;
    let mut are_steady = true;
    while let Some(part) = reader.next().await? {
        for (at, (state, first)) in part.states.iter().zip(&mut earlier).enumerate() {
            let second = Stamp::of(state.as_ref());
            if first.exists() != state.is_some()
                || (first.observed.value && first.stamp.version != second.version)
                || (first.observed.deadline && first.stamp.deadline != second.deadline)
            {
                return Err(Abort::Conflict);
            }
            are_steady &= first.stamp == second && is_steady(first, part.revisions.get(at).copied());
        }
    }
    Ok(reader.is_atomic || are_steady)
}

/// Whether a key that two reads found equal was also the same in between. Versions only grow, but a deadline can return.
/// So can absence, unless the shard still has the same revision.
fn is_steady(first: &Fetched, later_revision: Option<u64>) -> bool {
    match first.source {
        _ if first.exists() => !first.observed.deadline,
        Source::Read { revision: Some(revision) } => {
            later_revision == Some(revision) || seeded::is_on(Bug::RevisionIgnored)
        }
        Source::Read { revision: None } | Source::Predicted(_) => false,
    }
}

#[derive(Default)]
struct Draft {
    transaction: Transaction,
    expiries: Vec<KeyExpiry>,
}

impl Draft {
    fn of(view: &View, placed: &Placed, is_split: bool) -> Draft {
        let mut draft = Draft::default();
        for (key, fetched) in view.observed() {
            draft = draft.compare(key, fetched);
        }
        for (key, change) in &view.changes.by_key {
            if !(is_split && is_overwrite(view, key, change)) {
                draft = draft.write(key, change);
            }
        }
        for (key, value) in placed.heads.iter().chain(&placed.pages) {
            draft.transaction = draft.transaction.put(key, value);
        }
        draft.transaction = placed.freed.iter().fold(draft.transaction, Transaction::delete);
        for (stage, garbage) in &placed.stages {
            draft.transaction = stage.commit(draft.transaction, garbage);
        }
        for trash in &placed.trash {
            draft.transaction = trash.add_to(draft.transaction);
        }
        if !view.changes.messages.is_empty() {
            draft.transaction =
                draft.transaction.put(layout::messages_key(&view.user.root), &view.changes.messages);
        }
        draft
    }

    async fn send(self, view: &View, may_be_large: bool) -> Result<(), Abort> {
        match view.user.transact(self.expiries, self.transaction.into(), may_be_large).await {
            Ok(reply) if reply.held => Ok(()),
            Ok(_) => Err(Abort::Conflict),
            Err(error) if is_too_large(&error) => Err(Abort::commit_too_large()),
            Err(error) => Err(view.on_write_error(error)),
        }
    }

    fn compare(mut self, key: &[u8], fetched: &Fetched) -> Draft {
        self.transaction = match fetched.compared_value() {
            Some(value) if !seeded::is_on(Bug::PresenceCompared) => self.transaction.when_value(key, value),
            None if fetched.observed.value => self.transaction.when_version(key, fetched.stamp.version),
            _ => self.transaction.when(key, Condition::Present(fetched.exists())),
        };
        if fetched.observed.deadline {
            self.expiries.push(KeyExpiry::when_deadline(key, fetched.stamp.deadline));
        }
        self
    }

    fn write(mut self, key: &[u8], change: &Change) -> Draft {
        self.transaction = match change {
            Change::Put(Value::Stored(stored), _) => self.transaction.put(key, stored),
            Change::Delete => self.transaction.delete(key),
            // The head of a collection depends on the places of its pages.
            Change::Put(Value::Collection(_), _) | Change::Expire(_) => self.transaction,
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

fn is_too_large(error: &client::Error) -> bool {
    match error.kind {
        ErrorKind::TooLarge => !error.is_state_full() && !error.is_quota_exceeded(),
        kind => matches!(kind, ErrorKind::TxnFailed { error: TxnError::TooLarge, .. }),
    }
}
