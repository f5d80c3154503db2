//! Finds the field of a program's messages that holds its term or ballot, whatever the program calls it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_json::{Value, json};

/// Names that win among fields that occur equally often.
pub(super) const USUAL_NAMES: [&str; 4] = ["term", "ballot", "epoch", "view"];

/// A number, with a node or a second number that breaks ties.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Term(i64, String);

impl Term {
    /// Reads values such as `3`, `"3.n1"`, `[3, "n1"]`, `[3, 1]` and `{"round": 3, "node": "n1"}`.
    pub(super) fn read(value: &Value) -> Option<Term> {
        let parts: Vec<&Value> = match value {
            Value::Array(items) => items.iter().collect(),
            Value::Object(fields) => fields.values().collect(),
            Value::String(text) => {
                let (round, node) = text.split_once(|c: char| c.is_ascii_punctuation())?;
                return Term::read(&json!([round.parse::<i64>().ok()?, node]));
            }
            other => return Some(Term(other.as_i64()?, String::new())),
        };
        let is_node = |name: &str| matches!(name.as_bytes(), [] | [b'n', b'0'..=b'9']);
        match parts[..] {
            [round, Value::String(node)] | [Value::String(node), round] if is_node(node) => {
                Some(Term(round.as_i64()?, node.clone()))
            }
            [round, Value::Number(node)] if value.is_array() => Some(Term(round.as_i64()?, node.to_string())),
            _ => None,
        }
    }

    /// Reads a field of a message in the form of the trace, such as `vote term=3`.
    pub(super) fn in_text(message: &str, name: &str) -> Option<Term> {
        let (_, rest) = message.split_once(&format!(" {name}="))?;
        Term::read(&serde_json::from_str(rest.split(' ').next()?).ok()?)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Term(round, node) = self;
        if node.is_empty() { write!(f, "{round}") } else { write!(f, "{round}.{node}") }
    }
}

/// Returns the field that holds a [`Term`] in the most types of messages, if at least half of the types have it.
pub(super) fn field_name<'a>(bodies: impl Iterator<Item = &'a Value>) -> Option<String> {
    let mut all_types = BTreeSet::new();
    let mut candidates: BTreeMap<&str, (BTreeSet<_>, Option<Term>)> = BTreeMap::new();
    for body in bodies.filter(|body| body.get("msg_id").or(body.get("in_reply_to")).is_none()) {
        all_types.insert(body["type"].as_str());
        for (name, value) in body.as_object().into_iter().flatten() {
            let Some(term) = Term::read(value) else { continue };
            let (types, highest) = candidates.entry(name).or_default();
            types.insert(body["type"].as_str());
            *highest = highest.take().max(Some(term));
        }
    }
    let ranked = candidates
        .into_iter()
        .map(|(name, (types, highest))| (types.len(), USUAL_NAMES.contains(&name), highest, name));
    let (count, .., name) = ranked.max()?;
    (count * 2 >= all_types.len()).then(|| name.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_field_that_most_messages_share_is_the_term() {
        let bodies =
            [json!({"type": "a", "era": [1, "n2"], "term": 7}), json!({"type": "b", "era": [1, "n2"]})];
        assert_eq!(field_name(bodies.iter()).unwrap(), "era");
        assert_eq!(field_name([json!({"type": "a", "txn": "c1/1"})].iter()), None);
    }

    #[test]
    fn terms_are_ordered_by_number() {
        assert_eq!(Term::read(&json!("007:n2")).unwrap().to_string(), "7.n2");
        assert!(Term::read(&json!([9, "n3"])).unwrap() < Term::read(&json!({"by": "n1", "n": 10})).unwrap());
    }
}
