//! Decides which pod to replace next. A pod that may be running is stopped only while all others are available.
//!
//! The exception is a cluster of two pods. One broken pod makes both unready, so neither could ever be replaced.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// It doesn't exist, or is being deleted.
    Absent,
    /// Its container has never started.
    Pending,
    /// It isn't ready, but may still vote in some groups.
    Unready,
    /// It has been ready for less than `minReadySeconds`.
    CatchingUp,
    Available,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pod {
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) state: State,
    /// Whether it was created from an earlier template.
    pub(super) is_outdated: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Replace(Pod),
    /// These pods must become available first.
    Await(Vec<Pod>),
    /// Kubernetes hasn't carried out the last change of the StatefulSet yet.
    AwaitController,
    Done,
}

pub(super) fn next_step(pods: &[Pod]) -> Step {
    let others_are_available =
        |pod: &Pod| pods.iter().all(|other| other.name == pod.name || other.state == State::Available);
    let is_stopped_pair = pods.len() == 2 && pods.iter().all(|pod| pod.state == State::Unready);
    let can_go = |pod: &&Pod| {
        pod.is_outdated && (pod.state == State::Pending || is_stopped_pair || others_are_available(pod))
    };
    if let Some(pod) = pods.iter().rev().find(can_go) {
        return Step::Replace(pod.clone());
    }
    if pods.iter().all(|pod| !pod.is_outdated && matches!(pod.state, State::CatchingUp | State::Available)) {
        return Step::Done;
    }
    Step::Await(pods.iter().filter(|pod| pod.state != State::Available).cloned().collect())
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Replace(pod) => write!(f, "replacing {}", pod.name),
            Step::Await(pods) => {
                let pods: Vec<_> = pods.iter().map(|pod| format!("{} ({})", pod.name, pod.state)).collect();
                write!(f, "waiting for {}", pods.join(", "))
            }
            Step::AwaitController => f.write_str("waiting for the controller of the StatefulSet"),
            Step::Done => f.write_str("all pods are up to date"),
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            State::Absent => "absent",
            State::Pending => "pending",
            State::Unready => "not ready",
            State::CatchingUp => "catching up",
            State::Available => "available",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::State::{Absent, Available, CatchingUp, Pending, Unready};
    use super::*;

    const OLD: bool = true;
    const NEW: bool = false;

    fn step<const N: usize>(pods: [(bool, State); N]) -> String {
        let pod = |(number, (is_outdated, state))| Pod {
            name: format!("p{number}"),
            uid: String::new(),
            state,
            is_outdated,
        };
        next_step(&(1..).zip(pods).map(pod).collect::<Vec<_>>()).to_string()
    }

    #[test]
    fn pods_are_replaced_from_the_last_and_get_time_to_catch_up() {
        assert_eq!(step([(OLD, Available); 3]), "replacing p3");
        for state in [Absent, Pending, Unready, CatchingUp] {
            assert_eq!(
                step([(OLD, Available), (OLD, Available), (NEW, state)]),
                format!("waiting for p3 ({state})")
            );
        }
        assert_eq!(step([(OLD, Available), (OLD, Available), (NEW, Available)]), "replacing p2");
        assert_eq!(step([(NEW, CatchingUp), (NEW, Available), (NEW, Available)]), "all pods are up to date");
    }

    #[test]
    fn a_pod_that_is_down_goes_first_and_blocks_the_others() {
        assert_eq!(step([(OLD, Unready), (OLD, Available), (OLD, Available)]), "replacing p1");
        assert_eq!(step([(NEW, Unready), (OLD, Available), (OLD, Available)]), "waiting for p1 (not ready)");
        let two_down = [(OLD, Unready), (OLD, Unready), (OLD, Available)];
        assert_eq!(step(two_down), "waiting for p1 (not ready), p2 (not ready)");
    }

    #[test]
    fn a_broken_pod_of_one_or_two_is_replaced() {
        assert_eq!(step([(OLD, Unready)]), "replacing p1");
        assert_eq!(step([(NEW, Unready), (OLD, Unready)]), "replacing p2");
        assert_eq!(step([(OLD, Unready), (NEW, Unready)]), "replacing p1");
        assert_eq!(step([(OLD, Unready), (NEW, Pending)]), "waiting for p1 (not ready), p2 (pending)");
        assert_eq!(step([(OLD, Available), (NEW, Unready)]), "waiting for p2 (not ready)");
    }

    #[test]
    fn pods_that_never_started_are_replaced_without_waiting() {
        assert_eq!(step([(OLD, Pending), (OLD, Pending), (NEW, Pending)]), "replacing p2");
    }
}
