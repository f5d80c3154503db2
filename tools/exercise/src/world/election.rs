//! The check of the milestone `election`, in which clients only read the empty store.
//!
//! A node may answer only after messages from a majority have reached it, directly or through other nodes. Every
//! correct store keeps this rule, because the other nodes could have completed a write. A reply may also name the term
//! that its sender leads, and then no other node may name the same one.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::json::printable;
use crate::message::Message;
use crate::setting::Name;
use crate::violation::{Property, Stop, Violation};

/// The evidence of who was elected.
#[derive(Clone)]
pub(crate) struct Election {
    /// For each node, the nodes whose messages may have influenced it. Too many never blame a correct solution.
    contacts: BTreeMap<Name, BTreeSet<Name>>,
    /// For each term, its leader and the step of that leader's first reply.
    leaders: BTreeMap<String, (Name, usize)>,
}

impl Election {
    pub(super) fn new(nodes: &[Name]) -> Election {
        let contacts = nodes.iter().map(|node| (*node, BTreeSet::from([*node]))).collect();
        Election { contacts, leaders: BTreeMap::new() }
    }

    /// Notes a message that a node receives.
    pub(super) fn on_message(&mut self, message: &Message) {
        let indirect = self.contacts.get(message.from).cloned().unwrap_or_default();
        self.contacts.entry(message.to).or_default().extend(indirect);
    }

    /// Checks a result that a client receives.
    pub(super) fn on_result(&mut self, node: Name, reply: &Value, step: usize) -> Result<(), Stop> {
        if self.contacts[node].len() * 2 <= self.contacts.len() {
            let text = format!("{node} answered a client, although no majority can have elected it.");
            return Err(Stop::broken(Property::Agreement, step, text));
        }
        let Some(term) = reply.get("leader_term") else { return Ok(()) };
        let (first, first_step) = *self.leaders.entry(term.to_string()).or_insert((node, step));
        if first == node {
            return Ok(());
        }
        let claim = format!("answered as the leader of term `{}`.", printable(&term.to_string()));
        let evidence = vec![
            (first_step, format!("{first} {claim}")),
            (step, format!("{node} also {claim} A term must have at most one leader.")),
        ];
        Err(Stop::Broken(Violation { property: Property::Agreement, evidence }))
    }

    /// Whether a reply has named a term.
    pub(crate) fn has_terms(&self) -> bool {
        !self.leaders.is_empty()
    }
}
