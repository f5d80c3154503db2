//! Runs the attempts of a read: of a range, or of a transaction that only reads. The client and the node share this code, and
//! each brings its own way to reach the groups.

use std::time::Duration;

use base::ids::GroupId;

use super::{Failure, Found, Isolation, Reader, Request, Revisions};
use crate::limits::{TXN_BYTES_MAX, VALUE_BYTES_MAX};
use crate::query::{Answer, PageOptions, Query};
use crate::range::KeyRange;
use crate::txn::{AsClause as _, Bounds, Clause, Predicate, Txn, TxnOp, TxnReply, evaluate};

/// Number of attempts that meet a change or a lock, before a read needs locks of its own. The first one often meets only the
/// end of its caller's last transaction.
const ATTEMPTS: u32 = 2;
/// Pause before each repetition of a read whose caller waits for a pin.
const REPEAT_INTERVAL: Duration = Duration::from_millis(300);
/// Maximum number of these repetitions. A tenant pays for each, and must still be able to pay for the pin's page.
const REPEATS_MAX: u32 = 8;

/// The connection of one call to the groups of a cluster.
pub trait Groups: Sync {
    /// The error of the call.
    type Error: Send;

    /// The group of each shard, as far as it is known now.
    fn owners(&self) -> Vec<Option<GroupId>>;

    /// Sends the queries concurrently, and returns their answers in order. A group that is gone answers `WrongGroup`.
    fn ask(
        &self,
        queries: Vec<(GroupId, Query)>,
    ) -> impl Future<Output = Vec<Result<Answer, Self::Error>>> + Send;

    /// Waits before the attempt that follows a failure. Returns the error for that failure if the time of the call is over,
    /// or if it is [`Failure::Unexpected`].
    fn pause(&self, failure: Failure) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Runs a transaction through the log.
    fn run_logged(&self, txn: &Txn) -> impl Future<Output = Result<TxnReply, Self::Error>> + Send;

    /// Whether an error says that a leader of the previous release doesn't know a query.
    fn is_unknown_query(error: &Self::Error) -> bool;
}

/// The read of a page or a count. After an error it keeps the answers so far, because a tenant has paid for them.
#[derive(Clone, Debug)]
pub struct RangeRead {
    request: Request,
    reader: Option<Reader>,
    /// Whether only changes or locks have prevented the last run.
    is_contended: bool,
}

impl RangeRead {
    /// Reads a page of a range, or counts its keys if there are no `options`.
    pub fn new(range: KeyRange, options: Option<PageOptions>, isolation: Isolation) -> RangeRead {
        RangeRead::of(Request { ranges: vec![(range, options)], isolation, ..Request::default() })
    }

    fn of(request: Request) -> RangeRead {
        RangeRead { request, reader: None, is_contended: false }
    }

    /// Returns the result, which has one page. `None` if the read needs locks.
    ///
    /// # Errors
    /// Those of `groups`. The call may be repeated.
    pub async fn run<G: Groups>(&mut self, groups: &G) -> Result<Option<Found>, G::Error> {
        let mut attempts = 0;
        self.is_contended = false;
        loop {
            match self.attempt(groups).await? {
                Ok(found) => return Ok(Some(found)),
                Err(Failure::NeedsLocks) => return Ok(None),
                Err(Failure::Contended) if attempts + 1 == ATTEMPTS => {
                    self.is_contended = true;
                    return Ok(None);
                }
                Err(Failure::Contended) => attempts += 1,
                Err(failure @ (Failure::Moved | Failure::Unexpected)) => groups.pause(failure).await?,
            }
        }
    }

    /// Repeats a read that has met changes or locks, while its caller waits for a pin. That waits for every transaction and
    /// move in the range, so a quiet moment may come first. Returns `None` if it gives up, also after an error.
    pub async fn repeat<F: Future>(
        &mut self,
        groups: &impl Groups,
        sleep: fn(Duration) -> F,
    ) -> Option<Found> {
        for _ in 0..REPEATS_MAX {
            if !self.is_contended {
                break;
            }
            sleep(REPEAT_INTERVAL).await;
            if let Some(found) = self.run(groups).await.ok()? {
                return Some(found);
            }
        }
        None
    }

    async fn attempt<G: Groups>(&mut self, groups: &G) -> Result<Result<Found, Failure>, G::Error> {
        let reader = match &mut self.reader {
            Some(reader) => reader,
            None => match Reader::new(self.request.clone(), &groups.owners()) {
                Ok(reader) => self.reader.insert(reader),
                Err(failure) => return Ok(Err(failure)),
            },
        };
        let mut outcome = run_round(reader, groups).await?;
        if outcome.is_ok() {
            outcome = run_round(reader, groups).await?;
        }
        let found = self.reader.take().and_then(Reader::finish);
        Ok(outcome.and(found.ok_or(Failure::Unexpected)))
    }
}

/// Sends the open queries of a reader, if it has any.
async fn run_round<G: Groups>(reader: &mut Reader, groups: &G) -> Result<Result<(), Failure>, G::Error> {
    let (numbers, queries): (Vec<_>, Vec<_>) =
        reader.queries().into_iter().map(|(number, group, query)| (number, (group, query))).unzip();
    if queries.is_empty() {
        return Ok(Ok(()));
    }
    let mut error = None;
    for (number, answer) in numbers.into_iter().zip(groups.ask(queries).await) {
        match answer.map(|answer| reader.on_answer(number, answer)) {
            Ok(Ok(())) => {}
            Ok(Err(failure)) => return Ok(Err(failure)),
            Err(failed) => error = error.or(Some(failed)),
        }
    }
    error.map_or(Ok(Ok(())), Err)
}

/// Runs a transaction that only reads. It goes through the log only if it meets contention or a limit.
///
/// # Errors
/// Those of `groups`.
pub async fn transact<G: Groups>(groups: &G, txn: &Txn) -> Result<TxnReply, G::Error> {
    debug_assert!(txn.is_read_only(), "nothing would write its changes");
    let request = request_of(txn);
    match RangeRead::of(request.clone()).run(groups).await {
        Ok(Some(found)) if let Some(reply) = reply_of(txn, &request, &found) => return Ok(reply),
        Err(error) if txn.has_ranges() || !G::is_unknown_query(&error) => return Err(error),
        Ok(_) | Err(_) => {}
    }
    if !txn.has_ranges() {
        return groups.run_logged(txn).await;
    }
    loop {
        match Box::pin(between_counts(groups, txn, &request)).await? {
            Ok(reply) => return Ok(reply),
            Err(failure) => groups.pause(failure).await?,
        }
    }
}

/// Runs the keys of a transaction through the log, between the two rounds of a read of its counts. So only the keys are
/// locked, and no reader can stop the writes to a whole range.
async fn between_counts<G: Groups>(
    groups: &G,
    txn: &Txn,
    request: &Request,
) -> Result<Result<TxnReply, Failure>, G::Error> {
    let isolation = Isolation::Since(Revisions::new());
    let counts = Request { ranges: request.ranges.clone(), isolation, ..Request::default() };
    let mut reader = match Reader::new(counts, &groups.owners()) {
        Ok(reader) => reader,
        Err(failure) => return Ok(Err(failure)),
    };
    if let Err(failure) = run_round(&mut reader, groups).await? {
        return Ok(Err(failure));
    }
    let Some(found) = reader.found() else { return Ok(Err(Failure::Unexpected)) };
    let counts_hold = txn.ranges().zip(&found.pages).all(|((.., given), page)| given == Some(page.count));
    let mut keys = txn.clone();
    if counts_hold {
        keys.compares.retain(|compare| !matches!(compare.condition.as_clause(), Clause::Range { .. }));
    } else {
        keys = Txn { then: keys.otherwise, ..Txn::default() };
    }
    let has_keys = keys.first_key().is_some();
    let reply =
        if has_keys { groups.run_logged(&keys).await? } else { TxnReply { held: true, results: Vec::new() } };
    let confirmed = run_round(&mut reader, groups).await?;
    Ok(confirmed.map(|()| TxnReply { held: counts_hold && reply.held, ..reply }))
}

/// The keys and counts that a transaction depends on. Both the keys with values and the others are in ascending order.
fn request_of(txn: &Txn) -> Request {
    let needs_value = |predicate| matches!(predicate, Predicate::Value(..) | Predicate::Number(..));
    let compared = txn.predicates().filter(|(_, predicate)| needs_value(*predicate)).map(|(key, _)| key);
    let mut keys: Vec<&[u8]> =
        txn.then.iter().chain(&txn.otherwise).map(TxnOp::key).chain(compared).collect();
    keys.sort_unstable();
    keys.dedup();
    let values = keys.len();
    for (key, _) in txn.sorted_accesses() {
        if keys[..values].binary_search(&key).is_err() {
            keys.push(key);
        }
    }
    Request {
        keys: keys.into_iter().map(<[u8]>::to_vec).collect(),
        values,
        needs_deadlines: txn.uses().any(|(_, access)| access.reads_deadline),
        ranges: txn.ranges().map(|(locked, ..)| (locked.range, None)).collect(),
        isolation: Isolation::Whole,
    }
}

/// Evaluates a transaction on what was read. `None` if it fails, which only the log reports.
fn reply_of(txn: &Txn, request: &Request, found: &Found) -> Option<TxnReply> {
    let (with_values, others) = request.keys.split_at(request.values);
    let state = |key: &[u8]| {
        let among = |keys: &[Vec<u8>]| keys.binary_search_by(|other| other[..].cmp(key)).ok();
        found.states[among(with_values).or_else(|| Some(request.values + among(others)?))?].as_ref()
    };
    let counts: Vec<_> =
        txn.ranges().zip(&found.pages).map(|((_, encoded, _), page)| (encoded, page.count)).collect();
    let evaluated = evaluate(
        txn,
        &Bounds { value_bytes_max: VALUE_BYTES_MAX as u64, txn_bytes_max: TXN_BYTES_MAX },
        |key| state(key).map(|state| (&state.value[..], state.version)),
        |key| state(key)?.deadline,
        |range| counts.iter().find(|(encoded, _)| *encoded == range).map_or(0, |(_, count)| *count),
    );
    Some(evaluated.ok()?.reply)
}
