//! The expected contents and answers of groups: a plain map that executes one request after the other.

use std::collections::BTreeMap;

use kvstore::command::{Op, Reply, ShardId};
use kvstore::key::shard_of;
use kvstore::txn::{Condition, Relation, Txn, TxnError, TxnOp, TxnReply, TxnResult};

/// Value and version by key.
pub type Values = BTreeMap<Vec<u8>, (Vec<u8>, u64)>;

/// The values as text.
pub fn format_values(values: &Values) -> String {
    let text = String::from_utf8_lossy;
    let one = |(key, (value, version)): (&Vec<u8>, &(Vec<u8>, u64))| {
        format!("{}={} v{version}", text(key), text(value))
    };
    values.iter().map(one).collect::<Vec<_>>().join(", ")
}

/// All keys of all shards. It knows the operations that the models use.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Reference {
    shards: u16,
    /// The values of the keys.
    pub values: Values,
    /// The times to live that transactions have set, in ms. No time passes.
    pub ttls: BTreeMap<Vec<u8>, u64>,
    /// All values that each key has had, in order. `None` is a delete.
    pub changes: BTreeMap<Vec<u8>, Vec<Option<Vec<u8>>>>,
    revisions: BTreeMap<ShardId, u64>,
}

impl Reference {
    /// No key in this number of shards.
    pub fn new(shards: u16) -> Reference {
        let (values, ttls, changes, revisions) = Default::default();
        Reference { shards, values, ttls, changes, revisions }
    }

    fn write(&mut self, key: &[u8], value: Option<Vec<u8>>) {
        if value.is_some() || self.values.contains_key(key) {
            self.changes.entry(key.to_vec()).or_default().push(value.clone());
        }
        let revision = self.revisions.entry(shard_of(key, self.shards)).or_default();
        match value {
            Some(value) => {
                *revision += 1;
                self.values.insert(key.to_vec(), (value, *revision));
            }
            None => *revision += u64::from(self.values.remove(key).is_some()),
        }
    }

    fn value(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.values.get(key).map(|(value, _)| value.clone())
    }

    /// Executes a request. Returns the reply.
    pub fn execute(&mut self, op: &Op) -> Reply {
        match op {
            Op::Txn(txn) | Op::TxnSince(_, txn) => self.run(txn),
            Op::Append { key, value } => {
                let value = [self.value(key).unwrap_or_default(), value.clone()].concat();
                let length = value.len() as u64;
                self.write(key, Some(value));
                let version = self.values.get(key).map_or(0, |(_, version)| *version);
                Reply::Written { length, version }
            }
            Op::Delete { key } => {
                let existed = self.values.contains_key(key);
                self.write(key, None);
                Reply::Deleted { existed }
            }
            Op::Put { .. } | Op::Cas { .. } | Op::Incr { .. } | Op::Ack => Reply::Acked,
            Op::PutFor { .. } | Op::Expire { .. } | Op::Claim { .. } => Reply::Acked,
        }
    }

    fn run(&mut self, txn: &Txn) -> Reply {
        let mut writes: BTreeMap<&Vec<u8>, Option<Vec<u8>>> = BTreeMap::new();
        let mut results = Vec::new();
        let held = txn.compares.iter().all(|compare| match compare.condition {
            Condition::Version(Relation::Equal, given) => {
                given == self.values.get(&compare.key).map_or(0, |(_, version)| *version)
            }
            _ => true,
        });
        let branch = if held { &txn.then } else { &txn.otherwise };
        for (op, index) in branch.iter().zip(0..) {
            let now = writes.get(&op.key().to_vec()).cloned().unwrap_or_else(|| self.value(op.key()));
            results.push(match op {
                TxnOp::Get { key } => TxnResult::Value(match writes.get(key) {
                    Some(own) => own.clone().map(|value| (value, 0)),
                    None => self.values.get(key).cloned(),
                }),
                TxnOp::Append { key, value } => {
                    let value = [now.unwrap_or_default(), value.clone()].concat();
                    let length = value.len() as u64;
                    writes.insert(key, Some(value));
                    TxnResult::Written { length }
                }
                TxnOp::Cas { expected, .. } if *expected != now => {
                    return Reply::TxnFailed { op: index, error: TxnError::Mismatch };
                }
                TxnOp::Put { key, value } | TxnOp::Cas { key, value, .. } => {
                    writes.insert(key, Some(value.clone()));
                    TxnResult::Written { length: value.len() as u64 }
                }
                TxnOp::Delete { key } => {
                    writes.insert(key, None);
                    TxnResult::Deleted { existed: now.is_some() }
                }
                TxnOp::Incr { .. } | TxnOp::Copy { .. } => continue,
            });
        }
        for (key, value) in writes {
            self.write(key, value);
        }
        for op in branch.iter().filter(|op| !matches!(op, TxnOp::Get { .. } | TxnOp::Append { .. })) {
            self.ttls.remove(op.key());
        }
        for compare in txn.compares.iter().filter(|compare| self.values.contains_key(&compare.key)) {
            if let Condition::ThenExpires { held: branch, ttl_ms } = compare.condition
                && branch == held
            {
                self.ttls.remove(&compare.key);
                self.ttls.extend(ttl_ms.map(|ttl_ms| (compare.key.clone(), ttl_ms)));
            }
        }
        Reply::Txn(Box::new(TxnReply { held, results }))
    }
}
