//! The reasons why a step doesn't succeed.

/// A promise to clients, or the rules of the judge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Property {
    /// All clients are told the same value, and one of them proposed it.
    Agreement,
    /// Each operation takes effect at one moment between its request and its reply.
    Linearizability,
    /// No request takes effect twice.
    ExactlyOnce,
    /// A transfer changes both accounts once and at one moment, or neither.
    Atomicity,
    /// When faults end, every request is answered.
    Progress,
    /// The program answers each event validly, in time, and always in the same way.
    Program,
}

impl Property {
    /// Returns its name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Property::Agreement => "Agreement",
            Property::Linearizability => "Linearizability",
            Property::ExactlyOnce => "Exactly once",
            Property::Atomicity => "Atomicity",
            Property::Progress => "Progress",
            Property::Program => "Valid program",
        }
    }
}

/// A violated property.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The property.
    pub property: Property,
    /// Sentences, each with the index of the step that it describes. Values stand between backticks.
    pub evidence: Vec<(usize, String)>,
}

/// The reason why a step didn't succeed.
#[derive(Clone, Debug)]
pub enum Stop {
    /// The step isn't possible now. The solution isn't at fault.
    Refused(String),
    /// The solution is wrong.
    Broken(Violation),
}

impl Stop {
    pub(crate) fn broken(property: Property, step: usize, text: String) -> Stop {
        Stop::Broken(Violation { property, evidence: vec![(step, text)] })
    }
}

impl From<&str> for Stop {
    fn from(reason: &str) -> Stop {
        Stop::Refused(reason.to_string())
    }
}

/// Returns whether a step was possible, or its violation.
pub(crate) fn was_possible(outcome: Result<(), Stop>) -> Result<bool, Violation> {
    match outcome {
        Ok(()) => Ok(true),
        Err(Stop::Refused(_)) => Ok(false),
        Err(Stop::Broken(violation)) => Err(violation),
    }
}
