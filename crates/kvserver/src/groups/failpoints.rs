//! Ends this process at a chosen step of a transaction, like `kill -9`, to test recovery. This only works if
//! faults may be injected.

use std::sync::atomic::{AtomicU8, Ordering};

use kvstore::txn::{TxnAnswer, TxnCommand};
use runtime::env::Env;

/// A step at which the process may end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Point {
    /// Coordinator: a Prepare is due, but hasn't been sent yet.
    Begun,
    /// Coordinator: a vote has arrived, but isn't logged yet.
    Prepared,
    /// Coordinator: a Decide is due, but hasn't been sent yet.
    Decided,
    /// Coordinator: a Decide was acknowledged, but the acknowledgement isn't logged yet.
    Acknowledged,
    /// Participant: a Prepare has arrived, but isn't logged yet.
    PrepareReceived,
    /// Participant: a Prepare is logged, but hasn't been answered yet.
    PrepareLogged,
    /// Participant: a Decide has arrived, but isn't logged yet.
    DecideReceived,
    /// Participant: a Decide is logged, but hasn't been answered yet.
    DecideLogged,
}

const POINTS: [Point; 8] = [
    Point::Begun,
    Point::Prepared,
    Point::Decided,
    Point::Acknowledged,
    Point::PrepareReceived,
    Point::PrepareLogged,
    Point::DecideReceived,
    Point::DecideLogged,
];

impl Point {
    /// The name of the step in commands.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Point::Begun => "begun",
            Point::Prepared => "prepared",
            Point::Decided => "decided",
            Point::Acknowledged => "told",
            Point::PrepareReceived => "prepare-received",
            Point::PrepareLogged => "prepare-logged",
            Point::DecideReceived => "decide-received",
            Point::DecideLogged => "decide-logged",
        }
    }

    pub(crate) fn named(name: &str) -> Option<Point> {
        POINTS.into_iter().find(|point| point.name() == name)
    }

    /// Returns the step of a group that is about to send this command.
    pub(crate) fn before_send(command: &TxnCommand) -> Option<Point> {
        match command {
            TxnCommand::Prepare { .. } => Some(Point::Begun),
            TxnCommand::Decide { .. } => Some(Point::Decided),
            _ => None,
        }
    }

    /// Returns the step of a group that has received this answer to a command.
    pub(crate) fn after_response(command: &TxnCommand, answer: &TxnAnswer) -> Option<Point> {
        match (command, answer) {
            (TxnCommand::Prepare { .. }, TxnAnswer::Granted(_)) => Some(Point::Prepared),
            (TxnCommand::Decide { .. }, TxnAnswer::Done) => Some(Point::Acknowledged),
            _ => None,
        }
    }

    /// Returns the step of a group that has received this command.
    pub(crate) fn received(command: &TxnCommand) -> Option<Point> {
        match command {
            TxnCommand::Prepare { .. } => Some(Point::PrepareReceived),
            TxnCommand::Decide { .. } => Some(Point::DecideReceived),
            _ => None,
        }
    }

    /// Returns the step of a group that has logged this command.
    pub(crate) fn logged(command: &TxnCommand) -> Option<Point> {
        match command {
            TxnCommand::Prepare { .. } => Some(Point::PrepareLogged),
            TxnCommand::Decide { .. } => Some(Point::DecideLogged),
            _ => None,
        }
    }
}

/// The step at which the process ends.
#[derive(Debug, Default)]
pub(crate) struct Crash {
    env: Env,
    /// Index in [`POINTS`], from 1; 0 if no step is chosen.
    at: AtomicU8,
}

impl Crash {
    pub(crate) fn new(env: Env) -> Crash {
        Crash { env, at: AtomicU8::new(0) }
    }

    pub(crate) fn set(&self, point: Option<Point>) {
        let at = (1..).zip(POINTS).find(|(_, known)| Some(*known) == point).map_or(0, |(at, _)| at);
        self.at.store(at, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> Option<Point> {
        let at = usize::from(self.at.load(Ordering::Relaxed));
        at.checked_sub(1).and_then(|at| POINTS.get(at).copied())
    }

    /// Ends the process if this step was chosen. On a simulated machine this returns, but the code that
    /// follows has no effect.
    pub(crate) fn reached(&self, point: Option<Point>) {
        if self.at.load(Ordering::Relaxed) != 0 && point.is_some() && point == self.get() {
            self.env.end("it was told to end at this step");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_point_has_a_name_of_its_own() {
        for point in POINTS {
            assert_eq!(Point::named(point.name()), Some(point));
        }
        assert_eq!(Point::named("elsewhere"), None);
    }

    #[test]
    fn the_process_ends_only_at_the_chosen_step() {
        let crash = Crash::default();
        assert_eq!(crash.get(), None);
        crash.reached(Some(Point::Begun));
        crash.set(Some(Point::DecideLogged));
        assert_eq!(crash.get(), Some(Point::DecideLogged));
        crash.reached(Some(Point::Begun));
        crash.reached(None);
        crash.set(None);
        crash.reached(Some(Point::DecideLogged));
    }
}
