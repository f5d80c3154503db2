//! Seeded bugs, with which the simulation shows that it would notice a wrong shortcut. Only tests can switch one on.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A round without writes doesn't confirm its reads by lease.
    LeaseTrusted,
    /// A round without writes doesn't confirm its predictions.
    PredictionTrusted,
    /// A refusal leaves the gateway without a check of the values that have led to it.
    RefusalTrusted,
    /// A commit checks only whether a predicted key exists.
    PresenceCompared,
    /// A key that two reads find absent counts as absent in between.
    RevisionIgnored,
}

#[cfg(test)]
thread_local! {
    pub(crate) static ACTIVE: std::cell::Cell<Option<Bug>> = Default::default();
}

#[cfg(test)]
pub(crate) fn is_on(bug: Bug) -> bool {
    ACTIVE.get() == Some(bug)
}

#[cfg(not(test))]
pub(crate) fn is_on(_: Bug) -> bool {
    false
}
