//! Sessions for unary calls whose clients have none of their own.
//!
//! A call without a session uses one of the node's own [`Sessions`]. A short-lived program borrows a session
//! from the [`Lender`].

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kvstore::command::{Op, Request, ShardId};
use kvstore::limits::SESSION_WINDOW;
use parking_lot::Mutex;
use paxos::ids::{ClientId, LogTime, Sequence};
use rand::{Rng, RngExt};
use tokio::time::Instant;

/// How long a client may use a borrowed session.
pub(crate) const LENT_FOR: Duration = Duration::from_secs(60);
/// Additional time before a session that wasn't returned is lent again.
const MARGIN: Duration = Duration::from_secs(5);
/// Maximum number of sessions that are lent at the same time. A shard remembers as many sessions.
const LENT_MAX: usize = 100_000;
/// How long a free session waits for another borrower. Shards remember a session for 63 minutes. If it were dropped
/// earlier, its replacement would take a second entry in their tables.
const FREE_FOR: Duration = Duration::from_secs(65 * 60);
/// Number of sequence numbers that each borrower may use.
const SEQUENCES: u64 = 1 << 32;

/// Sessions of the node for calls without one: one per shard, so that a slow shard doesn't delay calls to
/// others. Clients can't repeat requests in these sessions, since every call gets a new sequence number (P9).
pub(crate) struct Sessions {
    shards: Vec<Arc<Mutex<Session>>>,
}

/// The session for one shard.
struct Session {
    client: ClientId,
    last: u64,
    unanswered: BTreeSet<u64>,
}

/// A request in progress. It counts as unanswered until this is dropped.
pub(crate) struct PendingRequest {
    session: Arc<Mutex<Session>>,
    sequence: u64,
    ack_through: u64,
    client: ClientId,
}

impl Sessions {
    /// Creates one session per shard, each with a random client id.
    pub(crate) fn new(shards: u16, mut rng: impl Rng) -> Sessions {
        let session = |_| {
            let client = ClientId(rng.random());
            Arc::new(Mutex::new(Session { client, last: 0, unanswered: BTreeSet::new() }))
        };
        Sessions { shards: (0..shards).map(session).collect() }
    }

    /// Returns the next sequence number of the session for `shard`; `None` if there is no such shard, or the
    /// session's window is full.
    pub(crate) fn next(&self, shard: ShardId) -> Option<PendingRequest> {
        let session = self.shards.get(usize::from(shard.0))?;
        let mut held = session.lock();
        let sequence = held.last + 1;
        let ack_through = held.unanswered.first().map_or(held.last, |lowest| lowest - 1);
        if sequence - ack_through > SESSION_WINDOW {
            return None;
        }
        held.last = sequence;
        held.unanswered.insert(sequence);
        let client = held.client;
        drop(held);
        Some(PendingRequest { session: session.clone(), sequence, ack_through, client })
    }
}

impl PendingRequest {
    /// Creates the request with the operation `op`. `sent_at` is the log time when it is first sent.
    pub(crate) fn request(&self, shard: ShardId, sent_at: u64, op: Op) -> Request {
        Request {
            client: self.client,
            sequence: Sequence(self.sequence),
            ack_through: Sequence(self.ack_through),
            sent_at: LogTime(sent_at),
            shard,
            op,
        }
    }
}

impl Drop for PendingRequest {
    /// The request was answered, or its caller gave up. In both cases it isn't sent again.
    fn drop(&mut self) {
        self.session.lock().unanswered.remove(&self.sequence);
    }
}

/// A session that may be used from this sequence number on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lent {
    pub(crate) client: ClientId,
    pub(crate) from: Sequence,
}

#[derive(Default)]
struct Pool {
    /// Sessions that aren't in use, by the user who had them, each with the time when it was taken back.
    free: HashMap<String, Vec<(Lent, Instant)>>,
    /// Sessions in use, each with the time from which on it is free and its user, ordered by that time.
    lent: VecDeque<(Instant, Lent, String)>,
}

/// Lends sessions to short-lived clients, one client after another.
///
/// A shard remembers every session that wrote to it for an hour, since delayed copies of its requests may
/// still arrive. If each run of a program had a session of its own, the session table of a shard would fill
/// up. A session that is lent again continues with higher sequence numbers and acknowledges all lower ones.
/// So a late copy of an earlier client's request is refused, or executed once (P9). This holds even if an
/// earlier client still uses the session: it may get the error that its request was already acknowledged, but
/// nothing is executed twice. The lending time only keeps clients apart; correctness doesn't depend on
/// clocks.
///
/// A session stays with one user. A former borrower knows its id, and could acknowledge later writes in advance.
#[derive(Default)]
pub(crate) struct Lender(Mutex<Pool>);

impl Pool {
    fn take_back_overdue(&mut self, now: Instant) {
        while let Some((_, lent, user)) = self.lent.pop_front_if(|(free_from, ..)| *free_from <= now) {
            self.take_back(lent, user, now);
        }
    }

    fn take_back(&mut self, Lent { client, from }: Lent, user: String, now: Instant) {
        // A session without enough sequence numbers for another client is dropped.
        let next = from.0.checked_add(SEQUENCES).filter(|next| next.checked_add(SEQUENCES).is_some());
        let free = next.map(|next| (Lent { client, from: Sequence(next) }, now));
        self.free.entry(user).or_default().extend(free);
    }
}

impl Lender {
    /// Lends a session that no other client uses now; `None` if too many are lent. The session that became
    /// free last is lent first, so that shards can forget the others.
    pub(crate) fn lend(&self, user: &str, now: Instant, draw: impl FnOnce() -> ClientId) -> Option<Lent> {
        let mut sessions = self.0.lock();
        sessions.take_back_overdue(now);
        if sessions.lent.len() >= LENT_MAX {
            return None;
        }
        let free = sessions.free.get_mut(user).and_then(Vec::pop).map(|(lent, _)| lent);
        let lent = free.unwrap_or_else(|| Lent { client: draw(), from: Sequence(1) });
        sessions.lent.push_back((now + LENT_FOR + MARGIN, lent, user.to_owned()));
        Some(lent)
    }

    /// Takes back the session of a client that has ended. Returns whether the client still had it. If the
    /// lending time is over, another client may have it, with higher sequence numbers.
    pub(crate) fn take_back(&self, ended: Lent) -> bool {
        let mut sessions = self.0.lock();
        // The session was most likely lent recently, so the search begins at the end.
        let at = sessions.lent.iter().rposition(|(_, lent, _)| *lent == ended);
        let lent = at.and_then(|at| sessions.lent.remove(at));
        lent.map(|(_, lent, user)| sessions.take_back(lent, user, Instant::now())).is_some()
    }

    /// Takes back the sessions whose lending time is over, and drops those that have been free for [`FREE_FOR`].
    ///
    /// This keeps P9, as a restart of the node does. A dropped id is never lent again, because new ids are random.
    /// Only the shards recognise repeated requests, and they remember the session independently of the lender.
    pub(crate) fn expire(&self, now: Instant) {
        let mut sessions = self.0.lock();
        sessions.take_back_overdue(now);
        sessions.lent.shrink_to_fit();
        sessions.free.retain(|_, free| {
            free.retain(|(_, since)| now < *since + FREE_FOR);
            free.shrink_to_fit();
            !free.is_empty()
        });
        sessions.free.shrink_to_fit();
    }
}

/// Returns a random client id. 0 means no client.
pub(crate) fn random_client(mut rng: impl Rng) -> ClientId {
    ClientId(rng.random::<u128>().max(1))
}

#[cfg(test)]
mod tests {
    use kvstore::command::{Refusal, Reply};
    use kvstore::limits::Limits;
    use kvstore::store::Store;
    use paxos::codec;
    use paxos::ids::Slot;
    use paxos::rsm::batch::BatchBuilder;
    use paxos::rsm::concerns::Description;
    use paxos::rsm::state_machine::StateMachine;

    use super::*;

    #[test]
    fn acks_stop_below_the_first_unanswered_request() {
        let sessions = Sessions::new(1, rand::rng());
        let next = || sessions.next(ShardId(0)).unwrap();
        let first = next();
        let second = next();
        assert_eq!((first.sequence, first.ack_through), (1, 0));
        assert_eq!((second.sequence, second.ack_through), (2, 0));
        drop(first);
        let third = next();
        assert_eq!((third.sequence, third.ack_through), (3, 1));
        drop(third);
        drop(second);
        assert_eq!(next().ack_through, 3);
    }

    #[test]
    fn the_window_is_never_left() {
        let sessions = Sessions::new(2, rand::rng());
        let pending: Vec<_> = (0..SESSION_WINDOW).map(|_| sessions.next(ShardId(1)).unwrap()).collect();
        assert!(sessions.next(ShardId(1)).is_none());
        assert!(sessions.next(ShardId(0)).is_some(), "another shard isn't held up");
        assert!(sessions.next(ShardId(2)).is_none(), "no such shard");
        drop(pending);
        assert!(sessions.next(ShardId(1)).is_some());
    }

    #[test]
    fn every_shard_is_another_client() {
        let sessions = Sessions::new(2, rand::rng());
        let client = |shard| sessions.next(ShardId(shard)).unwrap().client;
        assert_ne!(client(0), client(1));
    }

    const NOBODY_NEW: fn() -> ClientId = || panic!("another session");

    #[test]
    fn a_session_is_lent_to_one_client_at_a_time_and_goes_on_where_no_other_can_have_been() {
        let lender = Lender::default();
        let now = Instant::now();
        let lend = |at, draw: fn() -> ClientId| lender.lend("shop", at, draw).unwrap();
        let first = lend(now, || ClientId(1));
        let second = lend(now, || ClientId(2));
        assert_eq!((first.client, first.from, second.client), (ClientId(1), Sequence(1), ClientId(2)));
        assert!(lender.take_back(first));
        assert!(!lender.take_back(first));
        let third = lend(now, NOBODY_NEW);
        assert!(!lender.take_back(first), "another client has it now");
        assert_eq!((third.client, third.from), (ClientId(1), Sequence(1 + SEQUENCES)));
        let later = now + LENT_FOR;
        assert_eq!(lend(later, || ClientId(3)).client, ClientId(3), "the others may still be in use");
        assert_eq!(lend(later + MARGIN, NOBODY_NEW).from, Sequence(1 + 2 * SEQUENCES));
    }

    #[test]
    fn the_number_of_lent_sessions_is_limited() {
        let lender = Lender::default();
        let now = Instant::now();
        let mut ids = (1..).map(ClientId);
        let lent = std::iter::from_fn(|| lender.lend("shop", now, || ids.next().unwrap()));
        assert_eq!(lent.count(), LENT_MAX);
        assert!(lender.lend("shop", now + LENT_FOR + MARGIN, NOBODY_NEW).is_some());
    }

    #[test]
    fn sessions_expire_without_another_borrower() {
        let lender = Lender::default();
        let now = Instant::now();
        lender.lend("shop", now, || ClientId(1)).unwrap();
        lender.expire(now + LENT_FOR);
        assert_eq!(lender.0.lock().lent.len(), 1, "its client may still use it");
        let overdue = now + LENT_FOR + MARGIN;
        lender.expire(overdue);
        assert_eq!(lender.0.lock().lent.capacity(), 0);
        lender.expire(overdue + FREE_FOR / 2);
        assert_eq!(lender.0.lock().free["shop"].len(), 1, "shards still remember it");
        lender.expire(overdue + FREE_FOR);
        assert!(lender.0.lock().free.is_empty());
        let next = lender.lend("shop", overdue + FREE_FOR, || ClientId(2));
        assert_eq!(next, Some(Lent { client: ClientId(2), from: Sequence(1) }), "P9: a new id");
    }

    fn incr(lent: Lent, sequence: u64) -> Vec<u8> {
        codec::encode(&Request {
            client: lent.client,
            sequence: Sequence(sequence),
            ack_through: Sequence(sequence - 1),
            sent_at: LogTime(0),
            shard: ShardId(0),
            op: Op::Incr { key: b"count".to_vec(), by: 1 },
        })
    }

    fn apply(store: &mut Store, requests: &[Vec<u8>]) -> Vec<Reply> {
        let mut batch = BatchBuilder::default();
        for request in requests.iter() {
            batch.push(request);
        }
        let mut replies = Vec::new();
        store.apply(Slot(1), &batch.finish(LogTime(0)), &mut replies);
        replies.into_iter().map(|(_, reply)| reply).collect()
    }

    /// Twice as many clients as a shard remembers, in a cluster whose log time doesn't advance.
    #[test]
    fn short_lived_clients_without_end_write_to_one_shard() {
        const CLIENTS: u64 = 200_000;
        const AT_ONCE: u64 = 100;
        let limits = Limits::default();
        assert!(CLIENTS > limits.sessions_per_shard);
        let mut store = Store::new(limits, 1, &[ShardId(0)]);
        let lender = Lender::default();
        let now = Instant::now();
        let mut ids = 1..;
        let mut late = Vec::new();
        for round in 1..=CLIENTS / AT_ONCE {
            let lent: Vec<Lent> = (0..AT_ONCE)
                .map(|_| lender.lend("shop", now, || ClientId(ids.next().unwrap())).unwrap())
                .collect();
            let requests: Vec<_> = lent.iter().map(|lent| incr(*lent, lent.from.0)).collect();
            let replies = apply(&mut store, &requests);
            let number = |reply: &Reply| matches!(reply, Reply::Number { value, .. } if *value > 0);
            assert_eq!(replies.len() as u64, AT_ONCE, "round {round}: {replies:?}");
            assert!(replies.iter().all(number), "round {round}: {replies:?}");
            assert!(lent.iter().all(|lent| lender.take_back(*lent)));
            if round == 1 {
                late = requests;
            }
        }
        assert_eq!(store.counts().sessions, AT_ONCE);
        assert!(store.state_bytes() < 100_000, "{} bytes", store.state_bytes());
        let refused = Reply::Refused(Refusal::AlreadyAcknowledged);
        assert!(
            apply(&mut store, &late).iter().all(|reply| *reply == refused),
            "P9: a late copy was executed"
        );
    }
}
