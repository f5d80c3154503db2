//! The executed requests of clients, and their description for the evidence of a violation.

use kvstore::command::{Op, Reply, Request};
use kvstore::txn::{Compare, Condition, Relation, TxnOp, TxnResult};
use paxos::rsm::state_machine::RequestId;

use crate::shard::{language, text};
use crate::violation::{Statement, Step, listed};

/// A request that has run.
#[derive(Clone, Debug)]
pub(super) struct Executed {
    pub(super) request: Request,
    pub(super) reply: Reply,
    /// Its place in the order of execution.
    pub(super) number: usize,
    /// The step in which its client got the reply. Until then, the one in which it ran.
    pub(super) step: Step,
    pub(super) is_answered: bool,
}

impl Executed {
    pub(super) fn id(&self) -> RequestId {
        RequestId { client: self.request.client, sequence: self.request.sequence }
    }

    /// The keys whose value or time to live it has changed.
    pub(super) fn written(&self) -> Vec<&[u8]> {
        match (&self.request.op, &self.reply) {
            (Op::Txn(txn), Reply::Txn(reply)) => {
                let ops = if reply.held { &txn.then } else { &txn.otherwise };
                ops.iter().filter(|op| !matches!(op, TxnOp::Get { .. })).map(TxnOp::key).collect()
            }
            (op, Reply::Written { .. } | Reply::Number { .. } | Reply::Deleted { .. })
            | (op, Reply::Expires { exists: true }) => op.key().into_iter().collect(),
            _ => Vec::new(),
        }
    }

    /// The version of the value that it has written, if the reply names one.
    pub(super) fn version(&self) -> Option<u64> {
        match self.reply {
            Reply::Written { version, .. } | Reply::Number { version, .. } => Some(version),
            _ => None,
        }
    }

    pub(super) fn statement(&self) -> Statement {
        let asked = asked(&self.request);
        let reply = reply(&self.request.op, &self.reply);
        let text = if self.is_answered {
            format!("{asked}, and was told {reply}.")
        } else {
            format!("{asked}. The request ran, but its reply didn't arrive.")
        };
        Statement { text, step: self.step }
    }
}

pub(super) fn key(key: &[u8]) -> String {
    format!("`{}`", text::name(key))
}

pub(super) fn value(value: Option<&Vec<u8>>) -> String {
    value.map_or("absent".to_string(), |value| format!("`{}`", text::lossy(value)))
}

/// ``c1 asked to append `x` to `a` ``.
pub(super) fn asked(request: &Request) -> String {
    let single = || language::single(&request.op).map_or("confirm its replies".into(), |op| operation(&op));
    let action = match &request.op {
        Op::Txn(txn) if txn.compares.is_empty() => {
            format!("{} in one transaction", listed(txn.then.iter().map(operation)))
        }
        Op::Txn(txn) => {
            let conditions = listed(txn.compares.iter().map(condition));
            let [then, otherwise] = [&txn.then, &txn.otherwise].map(|ops| listed(ops.iter().map(operation)));
            let otherwise =
                if txn.otherwise.is_empty() { String::new() } else { format!(", or else to {otherwise}") };
            format!("{then} only if {conditions}{otherwise}")
        }
        Op::PutFor { ttl_ms, .. } => format!("{} for {ttl_ms} ms", single()),
        Op::Claim { key: lock, ttl_ms, .. } => format!("hold {} for {ttl_ms} ms", key(lock)),
        Op::Expire { key: it, ttl_ms: Some(ttl_ms) } => format!("keep {} for another {ttl_ms} ms", key(it)),
        Op::Expire { key: it, ttl_ms: None } => format!("keep {} forever", key(it)),
        _ => single(),
    };
    format!("{} asked to {action}", text::client(request.client))
}

fn operation(op: &TxnOp) -> String {
    let target = key(op.key());
    match op {
        TxnOp::Get { .. } => format!("read {target}"),
        TxnOp::Cas { expected, value: new, .. } => {
            format!("change {target} from {} to {}", value(expected.as_ref()), value(Some(new)))
        }
        TxnOp::Put { value: new, .. } => {
            format!("set {target} to {}", value(Some(new)))
        }
        TxnOp::Append { value: tail, .. } => format!("append {} to {target}", value(Some(tail))),
        TxnOp::Delete { .. } => format!("delete {target}"),
        TxnOp::Incr { by: by @ ..0, .. } => format!("subtract {} from {target}", by.unsigned_abs()),
        TxnOp::Incr { by, .. } => format!("add {by} to {target}"),
        TxnOp::Copy { from, .. } => format!("copy {} to {target}", key(from)),
    }
}

fn condition(Compare { key: it, condition }: &Compare) -> String {
    match condition {
        Condition::Version(Relation::Equal, version) => format!("{} still has version {version}", key(it)),
        _ => format!("a condition on {} holds", key(it)),
    }
}

/// The words after "was told".
pub(super) fn reply(op: &Op, reply: &Reply) -> String {
    match (op, reply) {
        (Op::Claim { .. }, Reply::Written { version, .. }) => {
            format!("that it is the holder, with token {version}")
        }
        (_, Reply::Number { value, .. }) => format!("that the result is {value}"),
        (_, Reply::Expires { exists: false } | Reply::Deleted { existed: false }) => "that it is gone".into(),
        (_, Reply::Written { .. } | Reply::Deleted { .. } | Reply::Expires { .. } | Reply::Acked) => {
            "that this is done".into()
        }
        (_, Reply::Txn(reply)) if reply.held => {
            let read = reply.results.iter().filter_map(|result| match result {
                TxnResult::Value(found) => Some(value(found.as_ref().map(|(value, _)| value))),
                _ => None,
            });
            let read: Vec<String> = read.collect();
            if read.is_empty() {
                "that this is done".into()
            } else {
                format!("that it read {}", listed(read))
            }
        }
        (_, Reply::Txn(_) | Reply::Mismatch { .. }) => "that the condition doesn't hold".into(),
        _ => "that this failed".into(),
    }
}
