//! The names of the properties, for their lights, and their violations.

use serde::Serialize;

/// The id of each property in `ARCHITECTURE.md`, a short name, and its statement.
const PROPERTIES: [(&str, &str, &str); 15] = [
    ("P0", "Disk first", "A message that confirms a write leaves only when the write is durable."),
    ("P1", "Promises kept", "A promise is never taken back."),
    ("P2", "No stale votes", "Nothing is accepted below the promise."),
    ("P3", "Unique ballots", "A ballot has one proposer, and one entry per slot."),
    ("P4", "Agreement", "At most one entry is chosen per slot."),
    ("P5", "Same state", "All replicas apply the same entries in the same order, and reach the same state."),
    ("P6", "Durability", "An acknowledged write survives crashes."),
    ("P7", "Linearizability", "Each operation takes effect at one moment between its request and its reply."),
    ("P8", "One owner", "At most one group serves a shard at a time."),
    ("P9", "Exactly once", "A request takes effect at most once, however often it is sent."),
    ("P10", "Progress", "When faults end, every request is answered."),
    (
        "P11",
        "Complete watches",
        "A watch reports each change once and in order, or says that some are missing.",
    ),
    ("P12", "Timely expiry", "A key that expires is removed when its time is over, and not before."),
    ("P13", "One lock holder", "A lock has one holder at a time, and each holder gets a higher token."),
    (
        "P14",
        "Consistent snapshots",
        "A snapshot of the cluster is one moment of the history that clients saw.",
    ),
];

/// The light of a property.
#[derive(Clone, Debug, Serialize)]
pub struct Property {
    /// Such as `P4`.
    pub id: &'static str,
    /// A short name.
    pub name: &'static str,
    /// Its statement.
    pub text: &'static str,
    /// Whether the script has violated it.
    pub broken: bool,
}

/// A violated property.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Violation {
    /// The index of the step.
    pub step: usize,
    /// The id of the property, such as `P4`.
    pub property: String,
    /// The checker's description.
    pub text: String,
}

impl Violation {
    /// Whether it violates this property. Some checks stand for several.
    pub fn concerns(&self, id: &str) -> bool {
        self.property.split(", ").any(|property| property == id)
    }
}

/// Returns the lights of the properties that a world checks, and of any other that is violated.
pub(crate) fn lights(checked: &[&str], violation: Option<&Violation>) -> Vec<Property> {
    let is_broken = |id: &str| violation.is_some_and(|violation| violation.concerns(id));
    let all =
        PROPERTIES.into_iter().map(|(id, name, text)| Property { id, name, text, broken: is_broken(id) });
    all.filter(|property| property.broken || checked.contains(&property.id)).collect()
}
