//! Turns a view into one transaction, which compares exactly the facts that the commands have observed.
//!
//! With `--split-large-writes`, the strings that don't fit into it follow in further transactions.

use client::{Condition, ErrorKind, KeyExpiry, NumberCompare, Transaction, TxnError};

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
        let mut result = Draft::of(view, &placed, Form::Whole).send(view, !is_merged).await;
        if !is_merged && result.as_ref().is_err_and(|abort| may_succeed_without_dates(view, abort)) {
            result = Box::pin(Draft::of(view, &placed, Form::WithoutDates).send(view, true)).await;
        }
        match result {
            Err(abort) if abort.exceeds_commit() && view.user.gateway.splits_large_writes && !is_merged => {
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

/// Date records must not lower the limits of a command, or keep a client from freeing a full store with `EXPIRE`.
fn may_succeed_without_dates(view: &View, abort: &Abort) -> bool {
    let changes = || view.changes.by_key.values();
    let puts_date = changes().any(|change| matches!(change, Change::Put(_, Expiry::In(_))));
    let adds_date = changes().any(|change| matches!(change, Change::Expire(Expiry::In(_))));
    if abort.exceeds_commit() || abort.needs_upgrade() {
        return puts_date || adds_date || view.fetched.values().any(|fetched| fetched.date.is_some());
    }
    abort.is_store_full() && if puts_date { view.is_frugal() } else { adds_date }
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
    let mut draft = Draft::of(view, placed, Form::Split);
    loop {
        let mut bytes = 0;
        for (key, change) in overwrites.by_ref().take(TXN_KEYS_MAX) {
            draft = draft.write(key, change).write_date(view, key, change);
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
            if (first.exists() || first.is_overdue()) != state.is_some()
                || (first.is_overdue() && first.stamp != second)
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

/// The writes that a transaction has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Whole,
    /// Its keys then expire only by their times to live.
    WithoutDates,
    /// It lacks the overwrites.
    Split,
}

#[derive(Default)]
struct Draft {
    guards: Vec<NumberCompare>,
    transaction: Transaction,
    expiries: Vec<KeyExpiry>,
}

impl Draft {
    fn of(view: &View, placed: &Placed, form: Form) -> Draft {
        let mut draft = Draft::default();
        for (key, fetched) in view.observed() {
            draft = draft.compare(key, fetched);
            if fetched.is_predicted() && fetched.exists() {
                draft.guards.push(view.user.dates.guard(key));
            }
        }
        for (key, change) in &view.changes.by_key {
            draft = match form {
                Form::Split if is_overwrite(view, key, change) => draft,
                Form::Whole | Form::Split => draft.write(key, change).write_date(view, key, change),
                Form::WithoutDates => draft.write(key, change),
            };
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
        let has_guards = !self.guards.is_empty();
        match view.user.transact(self.guards, self.expiries, self.transaction, may_be_large).await {
            Ok(reply) if reply.held => Ok(()),
            Ok(_) => Err(Abort::Conflict),
            // The next round predicts nothing, so it may use a large transaction.
            Err(error) if is_too_large(&error) && has_guards => Err(Abort::Conflict),
            Err(error) if is_too_large(&error) => Err(Abort::commit_too_large()),
            Err(error) => Err(view.on_write_error(error)),
        }
    }

    fn compare(mut self, key: &[u8], fetched: &Fetched) -> Draft {
        self.transaction = match fetched.compared_value() {
            Some(value) if !seeded::is_on(Bug::PresenceCompared) => self.transaction.when_value(key, value),
            None if fetched.observed.value || fetched.is_overdue() => {
                self.transaction.when_version(key, fetched.stamp.version)
            }
            _ => self.transaction.when(key, Condition::Present(fetched.exists())),
        };
        if fetched.observed.deadline || fetched.is_overdue() {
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

    /// A record that the view doesn't know is cancelled by the change, and left to the sweeper.
    fn write_date(mut self, view: &View, key: &[u8], change: &Change) -> Draft {
        let dates = &view.user.dates;
        let expiry = match change {
            Change::Put(_, expiry) | Change::Expire(expiry) => *expiry,
            Change::Delete => Expiry::Never,
        };
        if let Some(ttl) = expiry.duration() {
            let (put, expiry) = dates.write(key, view.now_ms(), ttl);
            self.transaction = self.transaction.run(put);
            self.expiries.push(expiry);
        } else if expiry == Expiry::Never && view.fetched.get(key).is_some_and(|it| it.date.is_some()) {
            self.transaction = self.transaction.delete(dates.record_key(key));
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
