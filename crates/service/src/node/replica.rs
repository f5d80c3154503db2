//! Validates calls, and submits them to the replica on this node.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use paxos::ids::GroupId;
use runtime::api::{
    self, CallResult, Grace, Handle, ReadConsistency, Refused, RefusedReason, Sink, WriteFlags,
};
use tokio::sync::mpsc;
use wire::service::{Call, Kind};

use crate::app::{CommandFlags, Definition, JSON_BYTES_MAX, JsonResult, check_size, from_json};
use crate::error::{Error, ErrorKind, NO_LEADER, Outcome};
use crate::panics::guarded;
use crate::state::entry::Entry;
use crate::state::roster::MemberChange;
use crate::state::{Control, Machine, Query};

/// The only group of a service.
pub(super) const GROUP: GroupId = GroupId(1);
/// The message for a full memory.
pub(super) const STATE_FULL: &str =
    "the state and the replies of the last 20 minutes fill limits.state; commands that free space still work";
/// The message for replicas that differ.
const DISPUTED: &str = "the service refuses calls, because its replicas differ and no state has a majority: start all \
    members, or remove the wrong one";
/// Maximum size of the results in one response, in bytes. The callers of further ones retry.
const RESULTS_BYTES_MAX: usize = 4 * JSON_BYTES_MAX;

/// The replica on this node.
pub(super) struct Replica {
    pub(super) definition: Definition,
    pub(super) handle: Handle<Machine>,
}

impl Replica {
    /// Returns the results in order, and the replicated time.
    pub(super) async fn submit(&self, calls: &[Call]) -> (Vec<JsonResult>, u64) {
        self.ask(calls.iter().map(|call| self.admit(call)).collect()).await
    }

    /// Reads the local state, which may be stale. Returns `None` if the node has none.
    pub(super) async fn inspect<T: Send + 'static>(&self, read: fn(&Machine) -> T) -> Option<T> {
        let (sender, mut value) = mpsc::channel(1);
        let query = Query::Inspect(Box::new(move |machine| drop(sender.try_send(read(machine)))));
        self.ask(vec![Ok(api::Call::Read { query, consistency: ReadConsistency::Stale })]).await;
        value.try_recv().ok()
    }

    /// Refuses every command that the state couldn't read, because it would stop all nodes.
    fn admit(&self, call: &Call) -> Result<api::Call<Machine>, Error> {
        let json = &call.json;
        check_size("request", json)?;
        let flags = match Kind::try_from(call.kind) {
            Ok(Kind::Query) => {
                return Ok(api::Call::Read {
                    query: Query::App(json.clone()),
                    consistency: ReadConsistency::Quorum,
                });
            }
            Ok(Kind::Command) => guarded("validation", json, || (self.definition.inspect)(json)).flatten(),
            Ok(Kind::Members) => from_json::<MemberChange>(json).map(|_| CommandFlags::default()),
            Ok(Kind::Control) => from_json::<Control>(json).map(|_| CommandFlags::default()),
            Ok(Kind::Acknowledge) => from_json(json).map(|()| CommandFlags::default()),
            Err(unknown) => Err(unknown.to_string()),
        };
        let CommandFlags { version, grows } =
            flags.map_err(|reason| Error::new(ErrorKind::Invalid, format!("invalid command: {reason}")))?;
        let sheddable = call.kind() == Kind::Command;
        let entry = Entry::of(call, version);
        let flags = WriteFlags { grows, sheddable, ..WriteFlags::default() };
        Ok(api::Call::Write { id: entry.id, request: entry.encode(), sent_at: 0, flags })
    }

    async fn ask(&self, calls: Vec<Result<api::Call<Machine>, Error>>) -> (Vec<JsonResult>, u64) {
        let mut results: Vec<_> = calls.iter().map(|call| call.as_ref().err().cloned().map(Err)).collect();
        let (sender, mut answers) = mpsc::unbounded_channel();
        let sink: Arc<dyn Sink<Machine>> =
            Arc::new(Answers { sender, bytes: AtomicUsize::new(0), grace: Grace::default() });
        self.handle.call_many(
            calls.into_iter().zip(0..).filter_map(|(call, number)| Some((GROUP, call.ok()?, number))),
            &sink,
        );
        drop(sink);
        let mut time_ms = 0;
        while let Some((number, result, time)) = answers.recv().await {
            results[number] = Some(result);
            time_ms = time_ms.max(time);
        }
        let stopped = || Err(Error::unanswered("the node has stopped"));
        (results.into_iter().map(|result| result.unwrap_or_else(stopped)).collect(), time_ms)
    }
}

/// Receives the answers to the calls of one message. The channel closes after the last one.
struct Answers {
    sender: mpsc::UnboundedSender<(usize, JsonResult, u64)>,
    bytes: AtomicUsize,
    grace: Grace,
}

impl Sink<Machine> for Answers {
    fn has_expired(&self, _call: u64) -> bool {
        self.sender.is_closed() && self.grace.is_over()
    }

    fn answer(&self, call: u64, result: CallResult<Machine>, log_time: u64) {
        let mut result = match result {
            CallResult::Reply(result) | CallResult::Found(result) => result,
            CallResult::Refused(refused) => Err(error_of(refused)),
        };
        if result.as_ref().is_ok_and(|json| {
            self.bytes.fetch_add(json.len(), Ordering::Relaxed) + json.len() > RESULTS_BYTES_MAX
        }) {
            result =
                Err(Error::new(ErrorKind::Busy, "too many large results").with_outcome(Outcome::Unknown));
        }
        // The caller may have given up.
        let _gone = self.sender.send((call as usize, result, log_time));
    }
}

fn error_of(refused: Refused) -> Error {
    let (kind, message) = match refused.reason {
        RefusedReason::NotLeader | RefusedReason::UnknownGroup | RefusedReason::Unreachable(_) => {
            (ErrorKind::Unavailable, NO_LEADER)
        }
        RefusedReason::Disputed(_) => (ErrorKind::Unavailable, DISPUTED),
        RefusedReason::Stopping => (ErrorKind::Unavailable, "the node is stopping, or doesn't vote"),
        RefusedReason::Busy => (ErrorKind::Busy, "a queue of the leader is full or too slow"),
        RefusedReason::DiskFull => {
            (ErrorKind::Full, "the disk is full; only commands that free space are accepted")
        }
        RefusedReason::StateFull => (ErrorKind::Full, STATE_FULL),
        RefusedReason::TooLarge => (ErrorKind::TooLarge, "the command is too large for the log"),
        RefusedReason::OldRelease(_) => (ErrorKind::Precondition, "a node runs an older release of Synod"),
    };
    Error::new(kind, message).with_outcome(if refused.outcome_unknown {
        Outcome::Unknown
    } else {
        Outcome::NotExecuted
    })
}
