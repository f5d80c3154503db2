//! A call from the caller's side: waits for room, encodes the request, and waits for the answer. A dropped
//! call is removed from the engine.

mod any_node;

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use base::codec;
use base::ids::GroupId;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use types::command::{Op, Reply, ShardId};
use types::query::{Answer, Query, Ttl};
use types::txn::Txn;

pub(crate) use self::any_node::AnyNode;
use crate::access::probe::Observer;
use crate::engine::{Engine, Event, Key, Kind, LockCall, RequestStamp, Response, Signal, Target};
use crate::error::{Error, ErrorKind, Outcome};
use crate::link_channels::LinkChannels;
use crate::options::Consistency;
use crate::{extra_time, trace};

/// Maximum size of an encoded request without its key and value, in bytes.
const OVERHEAD_BYTES: usize = 96;
/// Maximum size of a condition or an operation of a transaction without its keys and values, in bytes.
const PART_BYTES: usize = 32;
/// How long acknowledging may delay the closing of a client, or a transaction with a large reply.
const ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_millis(500);

/// The engine with its lock. All clones of a client and its tasks share it.
///
/// Code that holds the lock does no I/O and never awaits. Wakers are called after the lock is released.
pub(crate) struct Shared {
    engine: Mutex<Engine>,
    observer: Option<Box<dyn Observer>>,
    pub(crate) link_channels: LinkChannels,
    /// The node that makes and reads the snapshots of scans.
    pub(crate) scan_node: AnyNode,
}

impl Shared {
    pub(crate) fn new(engine: Engine, observer: Option<Box<dyn Observer>>) -> Shared {
        Shared {
            engine: Mutex::new(engine),
            observer,
            link_channels: LinkChannels::default(),
            scan_node: AnyNode::default(),
        }
    }

    /// The observer of the calls, in a test cluster.
    pub(crate) fn observer(&self) -> Option<&dyn Observer> {
        self.observer.as_deref()
    }

    /// Announces a read to the observer, and returns its start. A stale read may return any old value, so it is left out.
    pub(crate) fn observe_read(&self, consistency: Consistency) -> Option<(&dyn Observer, u64)> {
        let observer = self.observer().filter(|_| consistency != Consistency::Stale)?;
        Some((observer, observer.on_read()))
    }

    /// Announces to the observer that the program gets the addresses of nodes.
    pub(crate) fn observe_addresses(&self) {
        if let Some(observer) = self.observer() {
            observer.on_addresses_read();
        }
    }

    /// Calls `update` under the lock, then wakes the tasks that can continue.
    pub(crate) fn with<T>(&self, update: impl FnOnce(&mut Engine) -> T) -> T {
        let mut engine = self.engine.lock();
        let result = update(&mut engine);
        let wakers = engine.take_wakers();
        drop(engine);
        wakers.for_each(Waker::wake);
        result
    }

    /// Replaces the refusal of a secondary by that of another endpoint, which may be the primary. A node that rejects
    /// the credentials doesn't name its role.
    pub(crate) fn with_refusal_of_primary(&self, error: Error) -> Error {
        if !error.is_not_primary() {
            return error;
        }
        self.with(|engine| match (engine.cluster.rejection(), engine.cluster.why_turned_away()) {
            (Some(why), _) => {
                let message = format!("{why}; only the secondary of a mirror accepts this client");
                Error::new(ErrorKind::NotAuthenticated, error.outcome, message)
            }
            (None, Some(why)) => Error { message: format!("{}; {why}", error.message), ..error },
            (None, None) => error,
        })
    }

    /// Returns the next address for a call that any node accepts, if possible one that responds now. Nodes may have come or
    /// fallen silent since the last attempt. Returns `None` at the end of a round: when no untried node responds.
    pub(crate) async fn next_address(&self, tried: &[String], deadline: Instant) -> Option<String> {
        let mut left = self.with(|engine| engine.cluster.gather_addresses());
        left.retain(|address| !tried.contains(address));
        let has_choice = left.len() + tried.len() > 1;
        let may_respond = !has_choice || self.link_channels.put_responsive_first(&mut left, deadline).await;
        left.into_iter().next().filter(|_| may_respond || tried.is_empty())
    }

    /// Waits until a signal of the engine is raised.
    pub(crate) async fn raised(&self, signal: impl Fn(&mut Engine) -> &mut Signal) {
        poll_fn(|context| self.with(|engine| signal(engine).poll(context))).await;
    }
}

/// A hand-written future for one call, without nested futures, to keep it small: thousands may be pending.
/// Dropping it cancels the call in the engine.
struct Calling<'a, E> {
    shared: &'a Shared,
    key: Option<Key>,
    encode: E,
}

impl<'a, E: FnMut(Option<RequestStamp>) -> Bytes> Calling<'a, E> {
    /// Lets the call fail at this time, instead of after the client's timeout.
    fn until(self, deadline: Option<Instant>) -> Self {
        if let Some((key, deadline)) = self.key.zip(deadline) {
            self.shared.with(|engine| engine.set_deadline(key, deadline));
        }
        self
    }

    /// Starts a call. `prepare` runs before it can be sent. `encode` produces the request once there is room for it.
    fn begin(
        shared: &'a Shared,
        target: Target,
        kind: Kind,
        cost: usize,
        lock: Option<Box<LockCall>>,
        prepare: impl FnOnce(&mut Engine, Key),
        encode: E,
    ) -> Result<Calling<'a, E>, Error> {
        let now = Instant::now();
        let (key, event) = shared.with(|engine| {
            let key = engine.begin(target, kind, cost, lock, now)?;
            if let Some(parent) = trace::current() {
                engine.trace(key, parent);
            }
            prepare(engine, key);
            Ok((key, engine.take_event(key)))
        })?;
        let mut calling = Calling { shared, key: Some(key), encode };
        // Usually there is room at once, and the call is sent before its first poll. Otherwise `poll` sends it.
        if let Some(Event::Granted(stamp)) = event {
            calling.submit(key, stamp, now);
        }
        Ok(calling)
    }

    fn submit(&mut self, key: Key, stamp: Option<RequestStamp>, now: Instant) {
        // Encoding copies the value, so it happens outside the engine's lock.
        let body = (self.encode)(stamp);
        self.shared.with(|engine| engine.submit(key, body, now));
    }
}

impl<E: FnMut(Option<RequestStamp>) -> Bytes + Unpin> Future for Calling<'_, E> {
    type Output = Result<Response, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        while let Some(key) = self.key {
            match ready!(self.shared.with(|engine| engine.poll_call(key, context))) {
                Event::Granted(stamp) => self.submit(key, stamp, Instant::now()),
                Event::Done(result) => {
                    self.key = None;
                    return Poll::Ready(result.map_err(|error| self.shared.with_refusal_of_primary(error)));
                }
            }
        }
        Poll::Pending
    }
}

impl<E> Drop for Calling<'_, E> {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            self.shared.with(|engine| engine.cancel(key));
        }
    }
}

/// Executes a write. Refusals become errors, so the reply is never one.
pub(crate) fn write(
    shared: &Shared,
    shard: ShardId,
    op: &Op<&[u8]>,
) -> impl Future<Output = Result<Reply, Error>> {
    write_for(None, shared, shard, op)
}

/// Like [`write()`], optionally for a lock.
pub(crate) fn write_for(
    lock: Option<Box<LockCall>>,
    shared: &Shared,
    shard: ShardId,
    op: &Op<&[u8]>,
) -> impl Future<Output = Result<Reply, Error>> {
    write_until(lock, shared, shard, op, || None)
}

/// Like [`write_for`], optionally with an earlier deadline. That is a function, so it takes no room in other writes.
pub(crate) async fn write_until(
    lock: Option<Box<LockCall>>,
    shared: &Shared,
    shard: ShardId,
    op: &Op<&[u8]>,
    deadline: impl FnOnce() -> Option<Instant>,
) -> Result<Reply, Error> {
    let cost = OVERHEAD_BYTES + op_bytes(op);
    let mut acknowledged = None;
    let encode = move |stamp: Option<RequestStamp>| match stamp {
        Some(stamp) => {
            // A second stamp acknowledges no more than the first. A write that has failed since may be sent again by a
            // program that continues the session.
            let ack_through = *acknowledged.get_or_insert(stamp.ack_through);
            encode_request(&RequestStamp { ack_through, ..stamp }, shard, op, cost).into()
        }
        None => Bytes::new(),
    };
    // The observer must know the write before another thread can send it.
    let number = shared.observer().and_then(|observer| observer.on_write(op));
    let loses_reply =
        shared.observer().is_some_and(|it| lock.is_none() && op.is_recorded() && it.loses_reply());
    let prepare = move |engine: &mut Engine, key| {
        if let Some(extra) = extra_time::allowed() {
            engine.allow_extra_time(key, extra);
        }
        if loses_reply {
            engine.lose_reply(key);
        }
    };
    let response =
        match Calling::begin(shared, Target::Shard(shard), Kind::Write, cost, lock, prepare, encode) {
            Ok(calling) => calling.until(deadline()).await,
            Err(error) => Err(error),
        };
    let result = response.and_then(reply_in);
    if let Some((observer, number)) = shared.observer().zip(number) {
        observer.on_write_end(number, &result);
    }
    result
}

fn reply_in(response: Response) -> Result<Reply, Error> {
    match response {
        Response::Reply(reply) => Ok(reply),
        Response::Found(_) | Response::Refused(_) | Response::Elsewhere | Response::Malformed => {
            Err(Error { outcome: Outcome::Unknown, ..unexpected() })
        }
    }
}

fn encode_request(stamp: &RequestStamp, shard: ShardId, op: &Op<&[u8]>, cost: usize) -> Vec<u8> {
    let RequestStamp { client, sequence, ack_through, sent_at } = *stamp;
    let mut bytes = Vec::with_capacity(cost);
    // Encodes the fields of a `Request` one by one, which avoids a copy of the value.
    codec::encode_into(&(client, sequence, ack_through, sent_at, shard, op), &mut bytes);
    bytes
}

/// Starts a read.
fn ask<'a>(
    shared: &'a Shared,
    target: Target,
    query: &Query,
    consistency: Consistency,
    lock: Option<Box<LockCall>>,
) -> Result<Calling<'a, impl FnMut(Option<RequestStamp>) -> Bytes + Unpin + use<>>, Error> {
    let mut body = Bytes::from(codec::encode(query));
    let cost = body.len();
    Calling::begin(
        shared,
        target,
        Kind::Read(consistency),
        cost,
        lock,
        |_, _| (),
        move |_| std::mem::take(&mut body),
    )
}

/// Sends a query to a group, and retries it until `deadline`.
pub(crate) async fn ask_until(
    shared: &Shared,
    group: GroupId,
    query: &Query,
    consistency: Consistency,
    deadline: Instant,
) -> Result<Response, Error> {
    ask(shared, Target::Group(group), query, consistency, None)?.until(Some(deadline)).await
}

/// Reads a key. Returns its value and version, or `None` if it is absent.
pub(crate) async fn get(
    shared: &Shared,
    shard: ShardId,
    key: &[u8],
    consistency: Consistency,
    lock: Option<Box<LockCall>>,
) -> Result<Option<(Vec<u8>, u64)>, Error> {
    // A holder's check of its lock gets no value, so it is no read of the key.
    let observed = if lock.is_some() { None } else { shared.observe_read(consistency) };
    let asked =
        ask(shared, Target::Shard(shard), &Query::Get { shard, key: key.to_vec() }, consistency, lock)?;
    match asked.await? {
        Response::Found(Answer::Value(found)) => {
            if let Some((observer, began)) = observed {
                observer.on_read_end(began, &[(key, found.as_ref().map(|(value, _)| &value[..]))]);
            }
            Ok(found)
        }
        other => Err(misfit(&other)),
    }
}

/// Reads when a key expires.
pub(crate) async fn ttl(
    shared: &Shared,
    shard: ShardId,
    key: &[u8],
    consistency: Consistency,
) -> Result<Ttl, Error> {
    let asked =
        ask(shared, Target::Shard(shard), &Query::Ttl { shard, key: key.to_vec() }, consistency, None)?;
    match asked.await? {
        Response::Found(Answer::Ttl(found)) => Ok(found),
        other => Err(misfit(&other)),
    }
}

/// The error for an answer to a read that doesn't fit the query.
pub(crate) fn misfit(response: &Response) -> Error {
    match response {
        Response::Found(Answer::Invalid) => {
            Error::not_executed(ErrorKind::Invalid, "the node rejected the query as invalid")
        }
        _ => unexpected(),
    }
}

/// The error for an answer that doesn't fit the request.
pub(crate) fn unexpected() -> Error {
    Error::not_executed(ErrorKind::Protocol, "a node sent an unexpected response")
}

/// Acknowledges all received replies to the shards that still keep them. Best effort, with a short timeout.
pub(crate) async fn acknowledge(shared: &Shared) {
    let homes: Vec<ShardId> = shared.with(|engine| engine.session.idle_homes().collect());
    all(homes.into_iter().map(|home| acknowledge_to(shared, home))).await;
}

/// Like [`acknowledge`], for one shard.
pub(crate) async fn acknowledge_to(shared: &Shared, home: ShardId) {
    if let Ok(Ok(_)) = tokio::time::timeout(ACKNOWLEDGE_TIMEOUT, write(shared, home, &Op::Ack)).await {
        shared.with(|engine| engine.session.on_acknowledged(home));
    }
}

/// Runs futures concurrently and returns their results in order.
pub(crate) async fn all<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut running: Vec<_> = futures.into_iter().map(|future| (Box::pin(future), None)).collect();
    let mut together = pin!(poll_fn(|context| {
        let mut pending = false;
        for (future, result) in running.iter_mut().filter(|(_, result)| result.is_none()) {
            match future.as_mut().poll(context) {
                Poll::Ready(output) => *result = Some(output),
                Poll::Pending => pending = true,
            }
        }
        if pending { Poll::Pending } else { Poll::Ready(()) }
    }));
    together.as_mut().await;
    running.into_iter().filter_map(|(_, result)| result).collect()
}

fn op_bytes(op: &Op<&[u8]>) -> usize {
    let value = match op {
        Op::Put { value, .. } | Op::Append { value, .. } => value.len(),
        Op::PutFor { value, .. } | Op::Claim { value, .. } => value.len(),
        Op::Cas { expected, value, .. } => value.len() + expected.map_or(0, <[u8]>::len),
        Op::Delete { .. } | Op::Incr { .. } | Op::Expire { .. } | Op::Ack => 0,
        Op::Txn(txn) | Op::TxnSince(_, txn) => txn_bytes(txn),
    };
    value + op.key().map_or(0, <[u8]>::len)
}

fn txn_bytes(txn: &Txn) -> usize {
    let parts = txn.compares.len() + txn.then.len() + txn.otherwise.len();
    usize::try_from(txn.bytes()).unwrap_or(usize::MAX).saturating_add(parts * PART_BYTES)
}

#[cfg(test)]
mod tests {
    use base::ids::{ClientId, LogTime, Sequence};
    use types::command::Request;
    use types::txn::{FirstCondition as Condition, Relation};

    use super::*;
    use crate::transaction::Transaction;

    #[test]
    fn a_request_is_encoded_as_the_log_reads_it() {
        let key = b"key".as_slice();
        let value = [3; 300].as_slice();
        let most = vec![3; 1 << 17];
        let txn = Transaction::new()
            .when(&most, Condition::Value(Relation::Less, most.clone()))
            .when_version(key, u64::MAX)
            .cas(&most, Some(&most), &most)
            .otherwise()
            .incr(&most, i64::MIN)
            .copy(&most, &most);
        let ops = [
            Op::Put { key, value },
            Op::Append { key, value },
            Op::Delete { key },
            Op::Cas { key, expected: Some(value), value },
            Op::Incr { key, by: i64::MIN },
            Op::Ack,
            Op::Txn(Box::new(txn.build().unwrap().0)),
        ];
        for op in ops {
            let client = ClientId(u128::MAX - 5);
            let sequence = Sequence(u64::MAX - 7);
            let ack_through = Sequence(300);
            let sent_at = LogTime(1 << 40);
            let shard = ShardId(1000);
            let stamp = RequestStamp { client, sequence, ack_through, sent_at };
            let cost = OVERHEAD_BYTES + op_bytes(&op);
            let bytes = encode_request(&stamp, shard, &op, cost);
            assert!(bytes.len() <= cost, "one allocation");
            let request = Request { client, sequence, ack_through, sent_at, shard, op };
            assert_eq!(bytes, codec::encode(&request));
        }
    }
}
