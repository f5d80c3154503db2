//! Finds the property that a failed check stands for, and the requests that show it.

use kvstore::command::{Op, Reply, Request};
use kvstore::handoff::{CopyStatus, Item};
use kvstore::key::shard_of;
use kvstore::query::Pair;
use kvstore::store::Store;
use kvstore::txn::{Attempt, Decision, TxnCommand, TxnState};
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::{GroupRef, ShardId};

use super::ShardChecker;
use super::history::{Executed, asked, key, reply, value};
use crate::shard::language;
use crate::shard::moments::Values;
use crate::shard::text::{client, group};
use crate::violation::{Statement, Violation, listed};

/// The numbers of two tables in the page keys of a snapshot.
const SESSIONS_TABLE: u8 = 2;
const LOCKS_TABLE: u8 = 5;

impl ShardChecker {
    fn last(&self, is_it: impl Fn(&Executed) -> bool) -> Option<&Executed> {
        self.executed.values().filter(|it| is_it(it)).max_by_key(|it| it.number)
    }

    fn writer(&self, key: &[u8]) -> Option<&Executed> {
        self.last(|it| it.written().contains(&key))
    }

    pub(super) fn last_write(&self, key: &[u8]) -> Option<Statement> {
        self.writer(key).map(Executed::statement)
    }

    pub(super) fn expired_early(&self, at: GroupRef, name: &[u8], expires_at: u64) -> Violation {
        let keeps_deadline = |it: &Executed| matches!(it.request.op, Op::Append { .. } | Op::Incr { .. });
        let request = self.last(|it| !keeps_deadline(it) && it.written().contains(&name));
        let early_ms = expires_at - self.reference.now_ms;
        let harm = "If the key were a lock, its holder would lose it without knowing.";
        let text =
            format!("But {} has removed the key {}, {early_ms} ms too early. {harm}", group(at), key(name));
        Violation::new("P12", text)
            .at(group(at), format!("removes {} too early", key(name)))
            .after(request.map(Executed::statement))
    }

    pub(super) fn last_write_in(&self, shard: ShardId, shards: u16) -> Option<Statement> {
        self.last(|it| it.written().iter().any(|key| shard_of(key, shards) == shard)).map(Executed::statement)
    }

    /// Describes the request that has written a version.
    pub(in crate::shard) fn write_of(&self, shard: ShardId, version: u64) -> Option<Statement> {
        self.last(|it| it.request.shard == shard && it.version() == Some(version)).map(Executed::statement)
    }

    fn transaction(&self, attempt: &Attempt) -> Option<Statement> {
        self.executed.get(&(attempt.age.client, attempt.age.sequence)).map(Executed::statement)
    }

    /// Returns the request with which a client last took this key as a lock.
    fn claim(&self, key: &[u8]) -> Option<&Executed> {
        self.last(|it| matches!(it.request.op, Op::Claim { .. }) && it.written() == [key])
    }

    pub(super) fn repeated(first: &Executed, second: &Reply) -> Violation {
        let effect = match (&first.reply, second) {
            (Reply::Written { length: old, .. }, Reply::Written { length, .. }) if old != length => {
                format!("the value now has {length} characters, and had {old} after the first time")
            }
            (_, Reply::Written { .. }) => "the key was written again".to_string(),
            _ => format!("the new reply says {}", reply(&first.request.op, second)),
        };
        let text = format!(
            "{} sent the same request again, and it ran a second time: {effect}. A retry must get the first reply, \
             and change nothing.",
            client(first.request.client)
        );
        Violation::new("P9", text).after([first.statement()])
    }

    /// `existed` says whether the request's first key existed before it.
    pub(super) fn wrong_reply(&self, request: &Request, answer: &Reply, existed: bool) -> Violation {
        let keys: Vec<&[u8]> = match &request.op {
            Op::Txn(txn) if txn.compares.is_empty() => txn.then.iter().map(|op| op.key()).collect(),
            Op::Txn(txn) => txn.compares.iter().map(|compare| &compare.key[..]).collect(),
            op => op.key().into_iter().collect(),
        };
        let earlier = self.last(|it| it.written().iter().any(|key| keys.contains(key)));
        let claim = keys.iter().find_map(|key| self.claim(key));
        // The lock is still held if it existed before this request, and was at most renewed.
        let is_held = existed
            && earlier.is_some_and(|it| matches!(it.request.op, Op::Claim { .. } | Op::Expire { .. }));
        let holder =
            claim.filter(|_| is_held).and_then(|it| Some((client(it.request.client), it.version()?)));
        let has_passed = matches!((&request.op, answer), (Op::Txn(txn), Reply::Txn(it)) if it.held && !txn.compares.is_empty());
        let (property, reason) = match (&request.op, answer, holder) {
            (_, Reply::Expires { exists: false }, _) => (
                "P12",
                "But the key was still there when the request arrived, so it should have been kept."
                    .to_string(),
            ),
            (.., Some((holder, token))) if has_passed => {
                let harm = format!("{holder} can't rely on its lock.");
                ("P13", format!("But its version was {token}, so this should have failed. {harm}"))
            }
            _ if has_passed && claim.is_some() => ("P13", "But that token was no longer valid.".to_string()),
            (Op::Claim { .. }, Reply::Written { .. }, Some((holder, _))) => {
                ("P13", format!("But {holder} still held the lock when the request arrived."))
            }
            _ => (
                "P7",
                format!("The reply, `{}`, doesn't fit the requests before it.", language::reply(answer)),
            ),
        };
        let text = format!("{}, and was told {}. {reason}", asked(request), reply(&request.op, answer));
        Violation::new(property, text).after(earlier.map(Executed::statement))
    }

    /// A group that serves a key has another value or version than the plain map.
    pub(super) fn wrong_key(
        &self,
        at: GroupRef,
        store: &Store,
        name: &[u8],
        found: Option<&Pair>,
    ) -> Violation {
        let at = group(at);
        let shown = key(name);
        let writer = self.writer(name);
        let found = found.map(|pair| &pair.value);
        let due = self.reference.value(name);
        let differs = format!("But at {at}, {shown} is {} instead of {}", value(found), value(due));
        let lock = store.txns().into_iter().find(|txn| txn.keys.iter().any(|key| key == name));
        let caption = if found == due {
            format!("writes {shown} again")
        } else {
            format!("{shown} is {}", value(found))
        };
        let is_renewal = writer.is_some_and(|it| matches!(it.request.op, Op::Expire { .. }));
        let (property, text) = if found == due && is_renewal {
            let text = format!(
                "But {at} has also given {shown} a new version. The version is the token that proves who holds a \
                 lock, so the holder's own requests will now be refused."
            );
            let earlier = self.claim(name).into_iter().chain(writer).map(Executed::statement);
            return Violation::new("P13", text).at(at, "changes the token").after(earlier);
        } else if found == due {
            let harm = "If another client had changed it in between, that write would be lost.";
            ("P9", format!("{at} has now written {shown} a second time for this one request. {harm}"))
        } else if let Some(lock) = lock {
            let owner = client(lock.attempt.age.client);
            let harm = "The transaction would commit with a value that no longer exists.";
            (
                "P17",
                format!(
                    "A transaction of {owner} has locked {shown}, so it must not change. {differs}. {harm}"
                ),
            )
        } else if self.reference.is_installing(name) {
            ("P17", format!("{differs}. Only a part of the transaction took effect."))
        } else if writer.is_none() {
            ("P7", format!("At {at}, {shown} is {}, although no request has written it.", value(found)))
        } else {
            ("P6", format!("{differs}. The write is lost."))
        };
        Violation::new(property, text).at(at, caption).after(writer.map(Executed::statement))
    }

    /// The copy that has arrived at a group doesn't match the checksum of the frozen one in `source`.
    pub(super) fn wrong_copy(&self, to: GroupRef, copy: &CopyStatus, source: Option<&Store>) -> Violation {
        let shard = copy.shard;
        let to = group(to);
        let violation = |property, fault: &str, harm: &str| {
            let text = format!(
                "{to} has received {shard} {fault}. It notices a wrong checksum, and rejects the copy."
            );
            Violation::new(property, format!("{text} Otherwise {harm}.")).at(&to, "rejects the copy")
        };
        let unknown =
            violation("P6", "in another state than it was sent in", "clients would get wrong answers");
        let (Some(source), Some((staged, items))) = (source, &self.last_chunk) else { return unknown };
        if let Some(frozen) = self.frozen.get(&shard)
            && source.copies().iter().any(|copy| copy.shard == shard && copy.revision > frozen.revision)
        {
            let text = format!(
                "{} froze {shard} to hand it over, and must refuse all writes from then on.",
                group(frozen.at)
            );
            let late = format!(
                "That write came after the freeze. {to} may take over without it, and it would be lost."
            );
            let write = self.last_write_in(shard, source.shard_count());
            return Violation::new("P8", late).after(write).after([Statement { text, step: frozen.step }]);
        }
        let mut values: Values = staged.copy_pairs(shard).map(|(pair, _)| (pair.key, pair.value)).collect();
        let mut clients: Vec<_> = staged.copy_sessions(shard).map(|(client, _)| client).collect();
        for item in items {
            match item {
                Item::Key { key, value: Some((_, value)) } => values.extend([(key.clone(), value.clone())]),
                Item::Row { client, row: Some(_) } => clients.push(*client),
                _ => {}
            }
        }
        if let Some((pair, _)) =
            source.copy_pairs(shard).find(|(it, _)| values.get(&it.key) != Some(&it.value))
        {
            let fault = format!("without this write: {} is {}", key(&pair.key), value(values.get(&pair.key)));
            violation("P6", &fault, "the write would be lost").after(self.last_write(&pair.key))
        } else if let Some((id, _)) = source.copy_sessions(shard).find(|(id, _)| !clients.contains(id)) {
            let request = self.last(|it| it.request.client == id && it.request.shard == shard);
            let fault = format!("without the record of {}'s requests", client(id));
            violation("P9", &fault, "a retry would run a second time").after(request.map(Executed::statement))
        } else if let Some(Some(txn)) = self.decisions.get(&shard) {
            if txn.state == TxnState::Aborted {
                return violation(
                    "P10",
                    "without the decision to cancel a transaction",
                    "its keys would stay locked for longer",
                );
            }
            let fault =
                format!("without the decision to commit, which {} still needs", listed(&txn.waits_for));
            violation("P17", &fault, "only a part of the transaction would take effect")
                .after(self.transaction(&txn.attempt))
        } else {
            unknown
        }
    }

    /// A group sends a message that its replicated state doesn't call for.
    pub(in crate::shard) fn unrecorded(&self, at: GroupRef, command: &TxnCommand) -> Violation {
        let at = group(at);
        if !matches!(command, TxnCommand::Decide { decision, .. } if *decision != Decision::Abort) {
            let text = format!(
                "{at} sends a message about a transaction without keeping a record of it. If the message is lost, \
                 nobody can repeat it, and clients wait for the locked keys."
            );
            return Violation::new("P10", text);
        }
        let text = format!(
            "But {at} sends its decision to commit without keeping a record of it. If the message is lost, nobody can \
             repeat it, and only a part of the transaction takes effect."
        );
        Violation::new("P17", text).at(at, "forgets its decision").after(self.transaction(&command.attempt()))
    }

    pub(in crate::shard) fn refusal_recorded(at: GroupRef, request: &Request) -> Violation {
        let text = format!(
            "{}, and was told to try again. But {} has stored that refusal as if it were a result. Every retry would \
             get the same refusal, so the request could never succeed.",
            asked(request),
            group(at)
        );
        Violation::new("P10", text).at(group(at), "stores the refusal")
    }

    /// The snapshot of a group's state doesn't restore it.
    pub(in crate::shard) fn incomplete_snapshot(&self, at: GroupRef, store: &Store) -> Violation {
        let lacks = |table: u8| store.pages().all(|page| page.key.get(3) != Some(&table));
        let lock = store.txns().into_iter().find(|txn| !txn.keys.is_empty() && lacks(LOCKS_TABLE));
        let (earlier, missing, harm) = if let Some(lock) = lock {
            let owner = client(lock.attempt.age.client);
            let keys = listed(lock.keys.iter().map(|it| key(it)));
            let missing = format!("the lock that a transaction of {owner} has on {keys}");
            (None, missing, "other clients could change a key in the middle of that transaction")
        } else if store.sessions() > 0 && lacks(SESSIONS_TABLE) {
            let request = self.last(|it| store.shards().any(|shard| shard == it.request.shard));
            (request, "the record of executed requests".to_string(), "a retry would run a second time")
        } else {
            let empty = Store::new(store.limits().clone(), store.shard_count(), &[]);
            let fault = match empty.restore(&mut store.pages()) {
                Ok(_) => {
                    "gets another state from its snapshot, so clients would get other answers".to_string()
                }
                Err(error) => format!("can't start from its snapshot: `{error}`"),
            };
            return Violation::new("P5", format!("A replica of {} {fault}.", group(at)));
        };
        let text = format!(
            "A replica of {} starts from a snapshot that lacks {missing}. It notices a wrong checksum, and rejects \
             the snapshot. Otherwise {harm}.",
            group(at)
        );
        Violation::new("P5", text)
            .at(group(at), "rejects the snapshot")
            .after(earlier.map(Executed::statement))
    }

    /// A cluster snapshot has values that were never current together.
    pub(in crate::shard) fn no_moment(&self, values: &Values) -> Violation {
        let writes: Vec<(&Executed, &[u8])> = self
            .executed
            .values()
            .flat_map(|it| it.written().into_iter().map(move |key| (it, key)))
            .collect();
        let newest =
            writes.iter().filter(|(it, key)| self.writer(key).is_some_and(|last| last.id() == it.id()));
        let (present, missing): (Vec<_>, Vec<_>) =
            newest.copied().partition(|(_, key)| values.get(*key) == self.reference.value(key));
        let harm = "No client could have seen that, but a backup would restore it.";
        let owner = |key: &[u8]| {
            let owner = self.master.as_ref().and_then(|it| it.owner(shard_of(key, it.shard_count())));
            owner.map(|owner| group(owner.group)).unwrap_or_default()
        };
        for (early, lacks) in missing {
            let needs_it =
                |late: &Executed| late.id() == early.id() || early.is_answered && early.step < late.step;
            let Some((late, has)) = present.iter().find(|(late, _)| needs_it(late)) else { continue };
            let later = (late.id() != early.id()).then(|| late.statement());
            let other = if later.is_some() { "the earlier one" } else { "the one" };
            let text = format!(
                "The snapshot of the cluster has the write to {}, but not {other} to {}. {harm}",
                key(has),
                key(lacks)
            );
            return Violation::new("P14", text)
                .at(owner(lacks), format!("snapshot misses {}", key(lacks)))
                .after(later)
                .after([early.statement()]);
        }
        let pairs = listed(values.iter().map(|(name, it)| format!("{} = {}", key(name), value(Some(it)))));
        Violation::new("P14", format!("The snapshot holds {pairs}. {harm}"))
    }
}
