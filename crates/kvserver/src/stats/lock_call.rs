//! The calls with which the holder of a lock keeps it (P13). No rate refuses them.
//!
//! The caller marks such a call with its token. The mark is no way around a rate: it counts only for the three calls
//! below, which neither return nor store a value.

use kvstore::command::{Op, Request};
use kvstore::machine::{self, Machine};
use kvstore::query::{Answer, Query};
use kvstore::txn::{Branch, Clause, Predicate, Relation, Txn, TxnOp};
use runtime::api::{Call, CallResult};

/// A call of the holder of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockCall {
    /// Asks whether the version of the key is still the token. It is free.
    Check { token: u64 },
    /// Renews or deletes the key if its version is the token. It has its usual cost, even if that leaves a debt.
    Write { token: u64 },
}

impl LockCall {
    /// Returns `None` if a call has no token, or does more than a holder needs.
    pub(crate) fn of(call: &Call<Machine>, token: u64) -> Option<LockCall> {
        match call {
            _ if token == 0 => None,
            Call::Read { query: machine::Query::SizeLimited(Query::Get { .. }), .. } => {
                Some(LockCall::Check { token })
            }
            Call::Read { .. } => None,
            Call::Write { request, .. } => {
                let Op::Txn(txn) = Request::read(request).ok()?.op else { return None };
                renews_or_releases(&txn, token).then_some(LockCall::Write { token })
            }
        }
    }

    pub(crate) fn token(self) -> u64 {
        let (LockCall::Check { token } | LockCall::Write { token }) = self;
        token
    }
}

fn renews_or_releases(txn: &Txn, token: u64) -> bool {
    // Both calls begin by comparing the version of the lock's key with the token.
    let mut clauses = txn.clauses();
    let Some((lock, guard)) = clauses.next() else { return false };
    if guard != Clause::Compare(Predicate::Version(Relation::Equal, token)) {
        return false;
    }
    // Then they do exactly one thing, to the same key.
    if txn.items() != 2 {
        return false;
    }
    match (clauses.next(), &txn.then[..]) {
        (Some((key, renewal @ Clause::Expiry(change))), []) => {
            key == lock && change.branch == Branch::Then && renewal.sets_ttl()
        }
        (None, [TxnOp::Delete { key }]) => key == lock,
        _ => false,
    }
}

/// Reduces the result of a check to whether the key has the version `token`. Returns `false` for any other result. That
/// includes a large value, whose version isn't known yet.
pub(crate) fn reduce_check(result: &mut CallResult<Machine>, token: u64) -> bool {
    let CallResult::Found(machine::Answer::Store(Answer::Value(found))) = result else { return false };
    *found = found.take().filter(|(_, version)| *version == token).map(|_| (Vec::new(), token));
    true
}

#[cfg(test)]
mod tests {
    use kvstore::key::shard_of;
    use kvstore::txn::{Compare, Condition};
    use paxos::codec;
    use paxos::ids::{ClientId, LogTime, Sequence};

    use super::*;
    use crate::clients::admission::admit_write;

    fn is_lock_call(compares: &[&Compare], then: &[&TxnOp], token: u64) -> bool {
        let txn = Txn {
            compares: compares.iter().copied().cloned().collect(),
            then: then.iter().copied().cloned().collect(),
            otherwise: Vec::new(),
        };
        let request: Request = Request {
            client: ClientId(1),
            sequence: Sequence(1),
            ack_through: Sequence(0),
            sent_at: LogTime(0),
            shard: shard_of(b"lock", 1),
            op: Op::Txn(Box::new(txn)),
        };
        LockCall::of(&admit_write(1, codec::encode(&request).into()).unwrap().call, token).is_some()
    }

    #[test]
    fn a_token_marks_only_the_renewal_and_the_release_of_its_key() {
        let compare = |condition| Compare { key: "lock".into(), condition };
        let held = compare(Condition::Version(Relation::Equal, 7));
        let any = compare(Condition::Version(Relation::NotEqual, 7));
        let renew = compare(Condition::ThenExpires { held: true, ttl_ms: Some(9_000) });
        let [release, delete] = ["lock", "other"].map(|key| TxnOp::Delete { key: key.into() });
        let put = TxnOp::Put { key: "lock".into(), value: "data".into() };
        let get = TxnOp::Get { key: "lock".into() };

        assert!(is_lock_call(&[&held, &renew], &[], 7));
        assert!(is_lock_call(&[&held], &[&release], 7));
        assert!(!is_lock_call(&[&held], &[&release], 0));
        assert!(!is_lock_call(&[&held], &[&release], 8));
        assert!(!is_lock_call(&[&any], &[&release], 7));
        assert!(!is_lock_call(&[], &[&release], 7));
        for then in [&[&delete][..], &[&put], &[&get], &[&release, &delete]] {
            assert!(!is_lock_call(&[&held], then, 7), "{then:?}");
            assert!(!is_lock_call(&[&held, &renew], then, 7), "{then:?}");
        }

        let of_other_key = Compare { key: "other".into(), ..renew.clone() };
        let of_other_branch = compare(Condition::ThenExpires { held: false, ttl_ms: Some(9_000) });
        let keep = compare(Condition::ThenKeepsDeadline { held: true });
        let large = compare(Condition::Large);
        for second in [&of_other_key, &of_other_branch, &keep, &large, &held] {
            assert!(!is_lock_call(&[&held, second], &[], 7), "{second:?}");
        }
        assert!(!is_lock_call(&[&renew, &held], &[], 7));
        assert!(!is_lock_call(&[&held, &renew, &large], &[], 7));
    }
}
