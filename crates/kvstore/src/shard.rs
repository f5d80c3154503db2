//! One shard: its keys and values, its session table, its transactions, and its revision.
//!
//! The revision grows by one with each write and becomes the version of the value. So a version is never used
//! twice, not even after a delete or a move. Every change updates the digest (P5).
//!
//! Deadlines of keys are in *shard time*, which goes on when the shard moves to a group with another led time.

use paxos::codec;
use paxos::ids::ClientId;
use paxos::mutants::{self, Mutant};
use shardmaster::ids::ShardId;

use crate::btree::{Entry, Pairs, Value};
use crate::command::{Op, Reply, Request, number};
use crate::digest::{StateDigest, Table, halves, hash_numbers, hash_pair, pair_bytes};
use crate::extensions::types::{Change, ChangeKind, Changelog, Previous, Recorded};
use crate::handoff::Item;
use crate::removals::Removals;
use crate::session::{Context, Head, Row, SWEEP_STEPS, Sessions, Sweep};
use crate::txn::{Expiry, Txns};

/// A copy of a shard. Clones share its tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Shard {
    id: ShardId,
    data: Data,
    sessions: Sessions,
    txns: Txns,
    digest: StateDigest,
    /// Shard time minus the group's led time, in ms. Not in the digest, because source and destination of a
    /// move have different ones.
    offset_ms: i64,
}

/// Maximum value of a shard's counters. No counter gets this far by counting, so a copy with a higher one
/// must be forged. Counting on from it could reach the top bit of a version, which marks a deadline.
pub(crate) const COUNT_MAX: u64 = u64::MAX / 4;

/// Keys and values, with the revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Data {
    pub(crate) pairs: Pairs,
    pub(crate) revision: u64,
    /// The recent changes, while somebody watches the shard. They aren't part of what a move compares, because
    /// each group drops the oldest ones when it needs the memory.
    pub(crate) changelog: Option<Box<Changelog>>,
    pub(crate) removals: Removals,
}

/// The items that a request changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changed {
    /// Clients whose rows the sweep dropped.
    pub(crate) swept: [Option<ClientId>; SWEEP_STEPS],
    /// Whether the row of the request's client changed.
    pub(crate) row: bool,
    /// Whether the request's key changed.
    pub(crate) key: bool,
}

/// Maximum number of items that one request changes.
pub(crate) const CHANGES_MAX: u64 = SWEEP_STEPS as u64 + 2;

impl Shard {
    /// An empty shard.
    pub(crate) fn new(id: ShardId) -> Shard {
        Shard::from_parts(id, Data::default(), Sessions::default(), Txns::default())
    }

    /// A shard with these tables. Computes the digest from scratch.
    pub(crate) fn from_parts(id: ShardId, data: Data, sessions: Sessions, txns: Txns) -> Shard {
        let mut digest = StateDigest::default();
        for (key, value) in data.pairs.iter() {
            digest.add_pair(hash_pair(id, key, value), pair_bytes(key, value));
        }
        for (client, row) in &sessions.rows {
            row.add_to(id, *client, &mut digest);
        }
        txns.add_to(id, &mut digest);
        digest.add(scalars_hash(id, &data, &sessions, txns.tickets()), 0);
        Shard { id, data, sessions, txns, digest, offset_ms: 0 }
    }

    pub(crate) fn offset_ms(&self) -> i64 {
        self.offset_ms
    }

    pub(crate) fn set_offset_ms(&mut self, offset_ms: i64) {
        self.offset_ms = offset_ms;
    }

    /// The shard time that belongs to a led time of the group, in ms.
    pub(crate) fn time_ms(&self, led_ms: u64) -> u64 {
        led_ms.saturating_add_signed(self.offset_ms)
    }

    /// The led time at which the next key expires, in ms.
    pub(crate) fn expires_at(&self) -> Option<u64> {
        let deadline = self.data.pairs.deadline()?;
        Some(deadline.saturating_add_signed(self.offset_ms.saturating_neg()))
    }

    /// Executes a request at most once (P9).
    pub(crate) fn apply(&mut self, request: &Request<&[u8]>, head: &Head, context: &Context<'_>) -> Reply {
        self.apply_tracked(request, head, context).0
    }

    /// Like [`Shard::apply`], but also returns the changed items, at most [`CHANGES_MAX`].
    pub(crate) fn apply_tracked(
        &mut self,
        request: &Request<&[u8]>,
        head: &Head,
        context: &Context<'_>,
    ) -> (Reply, Changed) {
        let shard_ms = self.time_ms(context.led_ms);
        let Shard { id, data, sessions, txns, digest, .. } = self;
        let before = scalars_hash(*id, data, sessions, txns.tickets());
        let revision = data.revision;
        let swept = sessions.sweep(*id, context, digest);
        let value_bytes_max = context.limits.value_bytes_max;
        let recorded = request.op.is_recorded();
        let (reply, executed) = sessions.once(*id, head, recorded, context, digest, |digest| {
            data.execute(*id, &request.op, value_bytes_max, shard_ms, digest)
        });
        digest.remove(before, 0);
        digest.add(scalars_hash(*id, data, sessions, txns.tickets()), 0);
        let key = data.revision != revision || reply == Reply::Expires { exists: true };
        (reply, Changed { swept, row: executed, key })
    }

    /// Checks the next row of the session table. Returns its client if it has expired, and was dropped.
    pub(crate) fn sweep_session(&mut self, context: &Context<'_>) -> Option<ClientId> {
        let Shard { id, data, sessions, txns, digest, .. } = self;
        digest.remove(scalars_hash(*id, data, sessions, txns.tickets()), 0);
        let dropped = sessions.sweep_one(*id, context, digest);
        digest.add(scalars_hash(*id, data, sessions, txns.tickets()), 0);
        dropped
    }

    /// Installs an item in a staged copy, replacing the previous one.
    pub(crate) fn install(&mut self, item: Item) {
        let Shard { id, data, sessions, txns, digest, .. } = self;
        match item {
            Item::Key { key, value: Some((version, bytes)) } => {
                data.change(*id, &key, digest, |entry| entry.set(version, &bytes));
            }
            Item::Key { key, value: None } => {
                data.remove(*id, &key, digest);
            }
            Item::Row { client, row } => sessions.replace(*id, client, row.map(Row::from), digest),
            Item::Record { number, record } => {
                // The record was validated before.
                let record = record.and_then(|bytes| codec::decode(&bytes).ok());
                txns.set_record(*id, number, record, digest);
            }
            Item::Change(Change { key, version, kind, previous }) => {
                let begin = || Box::new(Changelog::new(*id, version.saturating_sub(1)));
                data.changelog.get_or_insert_with(begin).push(version, &key, kind, previous);
            }
            // The copy as a whole takes them.
            Item::ShardTime(_) | Item::Changelog { .. } | Item::Mirror(_) => {}
        }
    }

    /// Sets a key in a copy that is being restored from a backup.
    pub(crate) fn install_pair(&mut self, key: &[u8], version: u64, deadline: Option<u64>, value: &[u8]) {
        self.data.change(self.id, key, &mut self.digest, |entry| entry.set_until(version, deadline, value));
    }

    /// Records changes until a led time, and previous values if they are wanted.
    pub(crate) fn watch(&mut self, until_ms: u64, previous: bool) {
        let revision = self.data.revision;
        let changelog =
            self.data.changelog.get_or_insert_with(|| Box::new(Changelog::new(self.id, revision)));
        changelog.keep(until_ms, previous);
    }

    /// Puts older changes before those of the changelog, unless some are missing in between.
    pub(crate) fn prepend_changelog(&mut self, older: Option<Box<Changelog>>) {
        let Some(mut all) = older else { return };
        for (version, change) in self.data.changelog.iter().flat_map(|newer| newer.changes()) {
            all.record(version, &change);
        }
        self.data.changelog = Some(all);
    }

    /// Completes the changelog of a copy that begins to serve. It goes on if the source has one, which begins
    /// after the version `floor`.
    pub(crate) fn finish_changelog(&mut self, source: Option<(u64, Option<u64>)>, until_ms: u64) {
        let revision = self.data.revision;
        let staged = self.data.changelog.take();
        let Some((floor, previous_after)) = source else { return };
        let mut changelog = staged.unwrap_or_else(|| Box::new(Changelog::new(self.id, revision)));
        changelog.forget(floor.min(revision), 0);
        if changelog.end() != revision {
            // Changes are missing, so nobody can go on from an earlier version.
            changelog = Box::new(Changelog::new(self.id, revision));
        }
        changelog.set_scalars(until_ms, previous_after);
        self.data.changelog = Some(changelog);
    }

    /// Like [`Changelog::forget`], if there is a changelog.
    pub(crate) fn forget_changes(&mut self, through: u64, free_bytes: u64) {
        if let Some(changelog) = &mut self.data.changelog {
            changelog.forget(through, free_bytes);
        }
    }

    /// Ends the changelog. Returns it, because freeing it may take long.
    pub(crate) fn take_changelog(&mut self) -> Option<Box<Changelog>> {
        self.data.changelog.take()
    }

    /// Sets a key for a committed transaction, or removes it. Returns whether anything changed.
    pub(crate) fn install_write(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        expiry: Expiry,
        led_ms: u64,
    ) -> bool {
        let deadline = self.deadline(key, expiry, led_ms);
        let Shard { id, data, sessions, txns, digest, .. } = self;
        let before = scalars_hash(*id, data, sessions, txns.tickets());
        let revision = data.revision;
        match value {
            Some(value) => {
                data.write(*id, key, deadline, value, digest);
            }
            None => {
                data.delete(*id, key, ChangeKind::Deleted, digest);
            }
        }
        digest.remove(before, 0);
        digest.add(scalars_hash(*id, data, sessions, txns.tickets()), 0);
        data.revision != revision
    }

    /// Removes a key that has expired.
    pub(crate) fn remove_expired(&mut self, key: &[u8]) {
        let Shard { id, data, sessions, txns, digest, .. } = self;
        digest.remove(scalars_hash(*id, data, sessions, txns.tickets()), 0);
        data.delete(*id, key, ChangeKind::Expired, digest);
        digest.add(scalars_hash(*id, data, sessions, txns.tickets()), 0);
    }

    /// Changes when a key expires, for a committed transaction. Returns whether the key exists.
    pub(crate) fn expire(&mut self, key: &[u8], expiry: Expiry, led_ms: u64) -> bool {
        let deadline = self.deadline(key, expiry, led_ms);
        self.data.expire(self.id, key, deadline, &mut self.digest)
    }

    /// The deadline that a key gets, in ms of shard time.
    fn deadline(&self, key: &[u8], expiry: Expiry, led_ms: u64) -> Option<u64> {
        match expiry {
            Expiry::Never => None,
            Expiry::Unchanged => self.data.deadline(key),
            Expiry::In(ttl_ms) => Some(self.time_ms(led_ms).saturating_add(ttl_ms)),
        }
    }

    /// Records the reply to a transaction. Without a reply, it only updates the floor and the newest stamp of
    /// the client's row.
    pub(crate) fn record(&mut self, head: &Head, context: &Context<'_>, reply: Option<&Reply>) {
        let Shard { id, data, sessions, txns, digest, .. } = self;
        let before = scalars_hash(*id, data, sessions, txns.tickets());
        sessions.record(*id, head, context, reply, digest);
        digest.remove(before, 0);
        digest.add(scalars_hash(*id, data, sessions, txns.tickets()), 0);
    }

    /// Changes the shard's transaction table.
    pub(crate) fn change_txns<T>(
        &mut self,
        change: impl FnOnce(ShardId, &mut Txns, &mut StateDigest) -> T,
    ) -> T {
        let Shard { id, data, sessions, txns, digest, .. } = self;
        let tickets = txns.tickets();
        let result = change(*id, txns, digest);
        if txns.tickets() != tickets {
            digest.remove(scalars_hash(*id, data, sessions, tickets), 0);
            digest.add(scalars_hash(*id, data, sessions, txns.tickets()), 0);
        }
        result
    }

    pub(crate) fn txns(&self) -> &Txns {
        &self.txns
    }

    /// Sets the counters of a staged copy, which aren't sent as items.
    pub(crate) fn set_scalars(&mut self, revision: u64, sweep: Sweep, tickets: u64) {
        let Shard { id, data, sessions, txns, digest, .. } = self;
        digest.remove(scalars_hash(*id, data, sessions, txns.tickets()), 0);
        data.revision = revision;
        data.removals = Removals::unknown_through(revision);
        sessions.sweep = sweep;
        txns.set_tickets(tickets);
        digest.add(scalars_hash(*id, data, sessions, txns.tickets()), 0);
    }

    pub(crate) fn id(&self) -> ShardId {
        self.id
    }

    pub(crate) fn data(&self) -> &Data {
        &self.data
    }

    pub(crate) fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    pub(crate) fn digest(&self) -> StateDigest {
        self.digest
    }

    /// The hash of the pairs, the session rows and the revision. Only transactions in progress cost time.
    pub(crate) fn records_hash(&self) -> u128 {
        let mut others = StateDigest::default();
        self.txns.add_to(self.id, &mut others);
        others.add(scalars_hash(self.id, &self.data, &self.sessions, self.txns.tickets()), 0);
        let revision = hash_numbers(Table::Shard, self.id, [self.data.revision]);
        self.digest.hash.wrapping_sub(others.hash).wrapping_add(revision)
    }

    /// The digest with that of the changelog.
    pub(crate) fn digest_with_changelog(&self) -> StateDigest {
        let mut digest = self.digest;
        if let Some(changelog) = &self.data.changelog {
            digest.replace(StateDigest::default(), changelog.digest());
        }
        digest
    }
}

fn scalars_hash(id: ShardId, data: &Data, sessions: &Sessions, tickets: u64) -> u128 {
    let sweep = &sessions.sweep;
    let [high, low] = halves(sweep.after.map_or(0, |ClientId(client)| client));
    let swept = u64::from(sweep.after.is_some());
    let numbers = [data.revision, swept, high, low, sweep.lowest.0, sweep.oldest.0, tickets];
    hash_numbers(Table::Shard, id, numbers)
}

impl Data {
    fn execute(
        &mut self,
        id: ShardId,
        op: &Op<&[u8]>,
        value_bytes_max: u64,
        shard_ms: u64,
        digest: &mut StateDigest,
    ) -> Reply {
        let fits = |length: usize| length as u64 <= value_bytes_max;
        match *op {
            Op::Put { value, .. } if !fits(value.len()) => Reply::ValueTooLarge,
            Op::Put { key, value } => self.write(id, key, None, value, digest),
            Op::Append { key, value } => match self.pairs.get(key) {
                None if !fits(value.len()) => Reply::ValueTooLarge,
                None => self.write(id, key, None, value, digest),
                Some(head) if !fits(head.as_bytes().len().saturating_add(value.len())) => {
                    Reply::ValueTooLarge
                }
                Some(_) => self.append(id, key, value, digest),
            },
            Op::Delete { key } => self.delete(id, key, ChangeKind::Deleted, digest),
            Op::Cas { key, expected, value } => {
                let present = self.pairs.get(key);
                if present.map(Value::as_bytes) != expected {
                    Reply::Mismatch { version: present.map_or(0, Value::version) }
                } else if !fits(value.len()) {
                    Reply::ValueTooLarge
                } else {
                    self.write(id, key, None, value, digest)
                }
            }
            Op::Incr { key, by } => {
                let present = self.pairs.get(key).map_or(Some(0), |value| number(value.as_bytes()));
                match present.and_then(|number| number.checked_add(by)) {
                    None => Reply::NotANumber,
                    Some(value) => {
                        let deadline = self.deadline(key);
                        self.write(id, key, deadline, value.to_string().as_bytes(), digest);
                        Reply::Number { value, version: self.revision }
                    }
                }
            }
            Op::PutFor { value, .. } if !fits(value.len()) => Reply::ValueTooLarge,
            Op::PutFor { key, value, ttl_ms } => {
                self.write(id, key, Some(shard_ms.saturating_add(ttl_ms)), value, digest)
            }
            Op::Claim { key, value, ttl_ms } => match self.pairs.get(key) {
                Some(present) => Reply::Mismatch { version: present.version() },
                None if !fits(value.len()) => Reply::ValueTooLarge,
                None => self.write(id, key, Some(shard_ms.saturating_add(ttl_ms)), value, digest),
            },
            Op::Expire { key, ttl_ms } => {
                let deadline = ttl_ms.map(|ttl_ms| shard_ms.saturating_add(ttl_ms));
                Reply::Expires { exists: self.expire(id, key, deadline, digest) }
            }
            // Transactions are executed elsewhere.
            Op::Ack | Op::Txn(_) | Op::TxnSince(..) => Reply::Acked,
        }
    }

    fn write(
        &mut self,
        id: ShardId,
        key: &[u8],
        deadline: Option<u64>,
        bytes: &[u8],
        digest: &mut StateDigest,
    ) -> Reply {
        self.revision += 1;
        let version = self.revision;
        let previous = self.previous(key);
        self.change(id, key, digest, |entry| entry.set_until(version, deadline, bytes));
        if let Some(changelog) = &mut self.changelog {
            changelog.record(version, &Recorded::put(key, bytes, previous.as_ref()));
        }
        Reply::Written { length: bytes.len() as u64, version }
    }

    /// The present value of a key, if the changelog records previous values.
    fn previous(&self, key: &[u8]) -> Option<Previous> {
        self.changelog.as_ref()?.previous_after()?;
        let value = self.pairs.get(key)?;
        Some((value.version(), value.as_bytes().into()))
    }

    /// Adds the change that made the present revision to the changelog, if there is one.
    fn record(&mut self, key: &[u8], previous: Option<Previous>, kind: impl FnOnce(&Pairs) -> ChangeKind) {
        if let Some(changelog) = &mut self.changelog {
            changelog.push(self.revision, key, kind(&self.pairs), previous);
        }
    }

    pub(crate) fn deadline(&self, key: &[u8]) -> Option<u64> {
        self.pairs.get(key)?.deadline()
    }

    /// Sets the deadline of a key. The value keeps its version, so that the holder of a lock can renew it and
    /// still be recognized by the version. Returns whether the key exists.
    fn expire(&mut self, id: ShardId, key: &[u8], deadline: Option<u64>, digest: &mut StateDigest) -> bool {
        let Some(value) = self.pairs.get(key) else { return false };
        let mut version = value.version();
        let bytes = value.as_bytes().to_vec();
        if mutants::is_on(Mutant::RenewalIsWrite) {
            self.revision += 1;
            version = self.revision;
        }
        self.change(id, key, digest, |entry| entry.set_until(version, deadline, &bytes));
        true
    }

    fn append(&mut self, id: ShardId, key: &[u8], tail: &[u8], digest: &mut StateDigest) -> Reply {
        self.revision += 1;
        let version = self.revision;
        let previous = self.previous(key);
        let mut length = 0;
        self.change(id, key, digest, |entry| {
            entry.append(version, tail);
            length = entry.value().map_or(0, |value| value.as_bytes().len());
        });
        self.record(key, previous, |pairs| {
            ChangeKind::Put(pairs.get(key).map_or_else(Default::default, |value| value.as_bytes().into()))
        });
        Reply::Written { length: length as u64, version }
    }

    /// Edits the pair at a key and updates the digest.
    fn change(
        &mut self,
        id: ShardId,
        key: &[u8],
        digest: &mut StateDigest,
        change: impl FnOnce(&mut Entry<'_>),
    ) {
        let mut count = |entry: &Entry<'_>, count: fn(&mut StateDigest, u128, usize)| {
            if let Some(value) = entry.value() {
                count(digest, hash_pair(id, key, value), pair_bytes(key, value));
            }
        };
        self.pairs.edit(key, |entry| {
            count(entry, StateDigest::remove_pair);
            change(entry);
            count(entry, StateDigest::add_pair);
        });
    }

    /// Removes a key as a write, which has a version even though no value has it.
    fn delete(&mut self, id: ShardId, key: &[u8], kind: ChangeKind, digest: &mut StateDigest) -> Reply {
        let previous = self.previous(key);
        let existed = self.remove(id, key, digest);
        if existed {
            self.revision += 1;
            self.removals.push(key, self.revision);
            self.record(key, previous, |_| kind);
        }
        Reply::Deleted { existed }
    }

    /// Removes a key. Returns whether it was present.
    fn remove(&mut self, id: ShardId, key: &[u8], digest: &mut StateDigest) -> bool {
        let present = self.pairs.get(key).is_some();
        if present {
            self.change(id, key, digest, |entry| entry.remove());
        }
        present
    }
}
