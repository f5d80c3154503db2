//! The requests of clients, their replies, and what a single server without faults would do with them.

use std::fmt;

use serde_json::{Value, json};

use crate::setting::{Exercise, KEYS};

/// The initial balance of each account.
pub(crate) const BALANCE: i64 = 100;
/// Maelstrom's error code for a `cas` that found another value.
const PRECONDITION_FAILED: u64 = 22;
/// Maelstrom's error code for a request that will never take effect.
const ABORTED: u64 = 14;

/// A request. Keys are indexes into [`KEYS`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Proposes a value, and returns the chosen one.
    Propose(String),
    /// Returns the value of a key.
    Read(usize),
    /// Appends to the value of a key, and returns the result.
    Append(usize, String),
    /// Replaces the value of a key.
    Write(usize, String),
    /// Replaces the value of a key by the second text if it equals the first.
    Cas(usize, String, String),
    /// Moves an amount from an account to the other one.
    Transfer(usize, u16),
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Value(Value),
    Done,
    /// A `cas` found another value.
    Mismatch,
    /// A transfer had no effect. That is always allowed.
    Aborted,
}

impl Operation {
    /// Reads the form that `Display` writes, if the exercise has this operation.
    pub(crate) fn parse(exercise: Exercise, words: &[&str]) -> Option<Operation> {
        use Exercise::{Backup, Commit, Move, Once, Paxos, Store};
        let index = |key: &str| KEYS.iter().position(|other| *other == key);
        let text = |word: &str| word.trim_matches('"').to_string();
        Some(match (exercise, words) {
            (Paxos, ["propose", value]) if !text(value).is_empty() => Self::Propose(text(value)),
            (Once | Backup | Store | Move | Commit, ["read", key]) => Self::Read(index(key)?),
            (Once | Backup | Store | Move, ["append", key, value]) => Self::Append(index(key)?, text(value)),
            (Store, ["write", key, value]) => Self::Write(index(key)?, text(value)),
            (Store, ["cas", key, from, to]) => Self::Cas(index(key)?, text(from), text(to)),
            (Commit, ["transfer", amount, "from", key]) => Self::Transfer(index(key)?, amount.parse().ok()?),
            _ => return None,
        })
    }

    pub(crate) fn key(&self) -> usize {
        match self {
            Self::Propose(_) => 0,
            Self::Read(key)
            | Self::Append(key, _)
            | Self::Write(key, _)
            | Self::Cas(key, ..)
            | Self::Transfer(key, _) => *key,
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Propose(_) => "propose",
            Self::Read(_) => "read",
            Self::Append(..) => "append",
            Self::Write(..) => "write",
            Self::Cas(..) => "cas",
            Self::Transfer(..) => "transfer",
        }
    }

    pub(crate) fn request(&self, id: u64) -> Value {
        let mut body = match self {
            Self::Propose(value) => json!({ "value": value }),
            Self::Read(key) => json!({ "key": KEYS[*key] }),
            Self::Append(key, value) | Self::Write(key, value) => {
                json!({ "key": KEYS[*key], "value": value })
            }
            Self::Cas(key, from, to) => json!({ "key": KEYS[*key], "from": from, "to": to }),
            Self::Transfer(key, amount) => {
                json!({ "from": KEYS[*key], "to": KEYS[1 - key], "amount": amount })
            }
        };
        body["type"] = self.kind().into();
        body["msg_id"] = id.into();
        body
    }

    /// Reads a reply. Returns `None` for an error after which the client retries.
    pub(crate) fn outcome(&self, reply: &Value) -> Result<Option<Outcome>, String> {
        if reply["type"] == "error" {
            return Ok(match (self, reply["code"].as_u64()) {
                (Self::Cas(..), Some(PRECONDITION_FAILED)) => Some(Outcome::Mismatch),
                (Self::Transfer(..), Some(ABORTED)) => Some(Outcome::Aborted),
                _ => None,
            });
        } else if reply["type"].as_str().and_then(|kind| kind.strip_suffix("_ok")) != Some(self.kind()) {
            return Err(format!("The reply to `{self}` must have the type `{}_ok` or `error`.", self.kind()));
        }
        match (self, reply.get("value")) {
            (Self::Write(..) | Self::Cas(..) | Self::Transfer(..), _) => Ok(Some(Outcome::Done)),
            (_, Some(value)) => Ok(Some(Outcome::Value(value.clone()))),
            (_, None) => Err(format!("The reply to `{self}` needs the field `value`.")),
        }
    }

    /// Runs the operation on the values of both keys. This is the specification of all exercises.
    pub(crate) fn execute(&self, values: &mut [Value; 2]) -> Outcome {
        let value = &mut values[self.key()];
        match self {
            Self::Propose(proposed) if value.is_null() => *value = proposed[..].into(),
            Self::Propose(_) | Self::Read(_) => {}
            Self::Append(_, suffix) => {
                *value = format!("{}{suffix}", value.as_str().unwrap_or_default()).into()
            }
            Self::Cas(_, expected, _) if value != expected => return Outcome::Mismatch,
            Self::Write(_, new) | Self::Cas(_, _, new) => {
                *value = new[..].into();
                return Outcome::Done;
            }
            Self::Transfer(key, amount) => {
                let left = value.as_i64().unwrap_or_default() - i64::from(*amount);
                if left < 0 {
                    return Outcome::Aborted;
                }
                *value = left.into();
                values[1 - key] = (2 * BALANCE - left).into();
                return Outcome::Done;
            }
        }
        Outcome::Value(value.clone())
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = KEYS[self.key()];
        match self {
            Self::Propose(value) => write!(f, "propose \"{value}\""),
            Self::Read(_) => write!(f, "read {key}"),
            Self::Append(_, value) | Self::Write(_, value) => write!(f, "{} {key} \"{value}\"", self.kind()),
            Self::Cas(_, from, to) => write!(f, "cas {key} \"{from}\" \"{to}\""),
            Self::Transfer(_, amount) => write!(f, "transfer {amount} from {key}"),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Value(value) => write!(f, "`{}`", crate::json::printable(&value.to_string())),
            Outcome::Done => f.write_str("`ok`"),
            Outcome::Mismatch => write!(f, "`error {PRECONDITION_FAILED}` (another value)"),
            Outcome::Aborted => write!(f, "`error {ABORTED}` (aborted)"),
        }
    }
}
