//! A violated property with its evidence: who was told what in which step, and why that can't be.

use std::fmt;

use paxos::invariants;

/// Maximum number of items that a sentence lists.
const LISTED_MAX: usize = 7;

/// The index of a command in its script. Random runs and simulations have none.
pub type Step = Option<usize>;

/// A violated property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The id of the property, or several ids as in `P6, P7`.
    pub property: &'static str,
    /// The earlier events, then the present one, then the harm to clients.
    pub evidence: Vec<Statement>,
    /// The node or group at fault and a short caption, if the trace has no event that shows the fault.
    pub mark: Option<(String, String)>,
}

/// A part of the evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    /// Whole sentences. Keys and values stand between backticks.
    pub text: String,
    /// The earlier step that they describe.
    pub step: Step,
}

impl Violation {
    /// Describes the present step, and its harm.
    pub fn new(property: &'static str, text: impl Into<String>) -> Violation {
        Violation { property, evidence: vec![Statement { text: text.into(), step: None }], mark: None }
    }

    /// Names the node or group at fault.
    pub(crate) fn at(self, party: impl ToString, caption: impl AsRef<str>) -> Violation {
        Violation { mark: Some((party.to_string(), caption.as_ref().replace('`', ""))), ..self }
    }

    /// Begins the evidence with these earlier events.
    pub(crate) fn after(mut self, earlier: impl IntoIterator<Item = Statement>) -> Violation {
        self.evidence.splice(..0, earlier);
        self
    }

    /// Returns all evidence as one text.
    pub fn text(&self) -> String {
        self.evidence.iter().map(|statement| &statement.text[..]).collect::<Vec<_>>().join(" ")
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.property, self.text())
    }
}

/// The core checks a replica and knows no clients, so the harm to them is added here.
impl From<invariants::Violation> for Violation {
    fn from(invariants::Violation { property, detail }: invariants::Violation) -> Violation {
        let harm = match property {
            "P0" => "A later leader could miss a vote, and lose a write that a client was told is stored.",
            "P1" | "P2" => "An old leader could overwrite a write that a client was told is stored.",
            "P3" => {
                "One ballot could thus get votes for two entries, and a later leader could keep the wrong one. A \
                 client's confirmed write would be lost."
            }
            "P10" => "Clients have to wait for an election that wasn't needed.",
            _ => "Clients could get different answers from different nodes.",
        };
        Violation::new(property, format!("{detail}. {harm}"))
    }
}

impl From<Violation> for invariants::Violation {
    fn from(violation: Violation) -> invariants::Violation {
        invariants::Violation { property: violation.property, detail: violation.text() }
    }
}

/// `n1, n2 and n3`.
pub(crate) fn listed(items: impl IntoIterator<Item = impl ToString>) -> String {
    let mut items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.len() > LISTED_MAX {
        let more = items.split_off(LISTED_MAX - 1).len();
        items.push(format!("{more} more"));
    }
    match items.split_last() {
        None => "nothing".to_string(),
        Some((only, [])) => only.clone(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
    }
}
