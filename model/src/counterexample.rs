//! Writes the counterexample of a model of consensus as a golden script, which the laboratory opens.
//!
//! Each action becomes one or a few commands of [`scripted::script`]. A script runs alongside: it records the
//! output, and shows which messages and writes are pending. The script ends at the first violation that its own
//! checker finds. If there is none, its replicas must end in the same states as those of the model.

mod lease;
mod recorder;
mod replicas;

use paxos::mutants::Mutant;

use crate::catalog::Named;
use crate::check::{self, Options, Outcome};
use crate::kind::Kind;
use crate::lease::Lease;
use crate::reduced::{self, Reductions};
use crate::replicas::Replicas;
use crate::replicas::properties::{P4, P6};
use crate::search::Run;
use crate::wide;
pub use recorder::Ending;
use recorder::Recorder;

/// A run of a model as a golden script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recording {
    /// The commands with their output, and the comments.
    pub text: String,
    /// The reason why the script ends.
    pub ending: Ending,
}

/// Whether the actions of a model can be written as a script.
pub fn is_supported(kind: &Kind) -> bool {
    matches!(kind, Kind::Replicas(_) | Kind::Reduced(_) | Kind::Wide(_) | Kind::Lease(_))
}

/// Searches all states of a model. Also returns the counterexample, if there is one and the model
/// [is supported](is_supported). `bug` is the seeded bug that the caller has switched on.
pub fn check(model: &Named, bug: Option<Mutant>, options: Options) -> (Outcome, Option<Recording>) {
    let (outcome, recording) = search_and_record(model, bug, options);
    let is_unnoticed = recording.as_ref().is_some_and(|it| it.ending == Ending::Unnoticed);
    if is_unnoticed && options.sought.is_none() && outcome.failed() == Some(P6) {
        // The model notices the first overwritten vote. A script notices the second chosen entry, a few steps later.
        let budget = options.budget.saturating_sub(outcome.time);
        if let (later, Some(recording)) =
            search_and_record(model, bug, Options { sought: Some(P4), budget, ..options })
        {
            return (later, Some(recording));
        }
    }
    (outcome, recording)
}

fn search_and_record(model: &Named, bug: Option<Mutant>, options: Options) -> (Outcome, Option<Recording>) {
    let (outcome, recording) = match &model.kind {
        Kind::Replicas(bounds) => {
            let (outcome, run) = check::search::<Replicas>(bounds, options);
            (outcome, run.map(|(property, run)| (property, of_replicas(bounds, bug, run))))
        }
        Kind::Reduced(bounds) => {
            let (outcome, run) = reduced::search(bounds, Reductions::ALL, options);
            (outcome, run.map(|(property, run)| (property, of_replicas(bounds, bug, run))))
        }
        Kind::Wide(bounds) => {
            let (outcome, run) = wide::search(bounds, options);
            (outcome, run.map(|(property, run)| (property, of_replicas(&bounds.replicas, bug, run))))
        }
        Kind::Lease(bounds) => {
            let (outcome, run) = check::search::<Lease>(bounds, options);
            (outcome, run.map(|(property, run)| (property, of_lease(bounds, bug, run))))
        }
        other => (other.check(options), None),
    };
    (outcome, recording.map(|(property, recording)| with_comments(model.name, property, recording)))
}

/// Translates any run of a model of replicas.
///
/// In these models, a node's messages to itself may be late, repeated or lost. A script is easier to read
/// if they arrive at once, so it queues them only if the run depends on that.
pub fn of_replicas(
    bounds: &crate::replicas::bounds::Bounds,
    bug: Option<Mutant>,
    run: Run<Replicas>,
) -> Recording {
    let record = |loopback| record(bug, |recorder| replicas::translate(recorder, bounds, &run, loopback));
    let plain = record(false);
    if matches!(plain.ending, Ending::Diverged(_)) { record(true) } else { plain }
}

/// Translates any run of a model of leases.
pub fn of_lease(bounds: &crate::lease::bounds::Bounds, bug: Option<Mutant>, run: Run<Lease>) -> Recording {
    record(bug, |recorder| lease::translate(recorder, bounds, &run))
}

fn record(bug: Option<Mutant>, translate: impl FnOnce(&mut Recorder) -> Result<(), Ending>) -> Recording {
    let mut recorder = Recorder::new(bug);
    let ending = translate(&mut recorder).err().unwrap_or(Ending::Unnoticed);
    Recording { text: recorder.into_text(), ending }
}

fn with_comments(model: &str, property: &str, Recording { text, ending }: Recording) -> Recording {
    let closing = match &ending {
        Ending::Violated => String::new(),
        Ending::Panicked(assertion) => format!("\n# The last command fails an assertion: {assertion}\n"),
        Ending::Unnoticed => "\n# The model finds its violation in this state. \
            The script reports none, because its checker has other checks.\n"
            .to_string(),
        Ending::Diverged(reason) => {
            format!("\n# The script reports no violation, and differs from the model: {reason}.\n")
        }
    };
    let opening = format!("# A counterexample of the model `{model}`.\n# It violates \"{property}\".\n\n");
    Recording { text: opening + &text + &closing, ending }
}
