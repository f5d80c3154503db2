//! P10: after the last fault, every request is answered and the cluster comes to rest within a limited
//! simulated time. No node stops voting, unless it was started from an older copy of its disk.

use std::collections::BTreeSet;

use paxos::ids::NodeId;
use paxos::invariants::Violation;

use super::{Checker, violation};
use crate::observation::{CallRecord, Ending, Observation};

/// Maximum time for which a client sheds load after a missed deadline, in µs: three stages of a second, and its timer ticks.
const SHEDDING_US_MAX: u64 = 3_500_000;
/// A client that sheds load lets a call wait for this fraction (1/n) of its timeout.
const SHEDDING_WAIT_SHARE: u64 = 10;

/// The checker of P10.
#[derive(Default)]
pub struct P10 {
    /// The nodes that were started from a copy of their disk.
    copied: BTreeSet<NodeId>,
}

/// Returns the violation of a call. There was no fault after `healed_us`.
fn check_call(call: &CallRecord, ending: &Ending) -> Option<String> {
    let CallRecord { what, invoked_us, timeout_us, returned_us, failed, .. } = call;
    let Some(returned_us) = returned_us else { return Some(format!("{what} has no answer")) };
    let took_us = returned_us.saturating_sub(*invoked_us.max(&ending.healed_us));
    if took_us > ending.bound_us {
        return Some(format!("{what} was answered {} ms after the faults were over", took_us / 1_000));
    }
    // A call with a short timeout may fail because other calls came first. The client gives up a little
    // before the timeout.
    let has_long_timeout = *timeout_us >= ending.bound_us;
    let had_time = 2 * (returned_us - invoked_us) < *timeout_us;
    // An overload may begin at any time if timeouts are short. Otherwise it begins with a fault, and must end after it.
    let may_be_overloaded = !has_long_timeout || *invoked_us <= ending.healed_us + ending.bound_us;
    match failed {
        Some(_) if may_be_overloaded && is_shed(call, *returned_us) => None,
        Some(why) if *invoked_us >= ending.healed_us && (has_long_timeout || had_time) => {
            Some(format!("{what} failed without a fault: {why}"))
        }
        Some(_) | None => None,
    }
}

/// Whether a call ended as the client's load shedding allows. Only a missed deadline begins it, not a shed call.
fn is_shed(call: &CallRecord, returned_us: u64) -> bool {
    let follows_miss = call.last_miss_us.is_some_and(|us| call.invoked_us <= us + SHEDDING_US_MAX);
    let has_waited = returned_us - call.invoked_us >= call.timeout_us / SHEDDING_WAIT_SHARE;
    call.is_busy && follows_miss && has_waited
}

fn check_ending(ending: &Ending) -> Result<(), Violation> {
    if let Some(detail) = ending.calls.iter().find_map(|call| check_call(call, ending)) {
        return violation("P10", detail);
    }
    match &ending.rest {
        Err(what) => violation("P10", format!("no rest: {what}")),
        Ok(rest_us) if rest_us.saturating_sub(ending.idle_us) > ending.bound_us => {
            let after = (rest_us - ending.idle_us) / 1_000;
            violation("P10", format!("rest only {after} ms after the last client had done its work"))
        }
        Ok(_) => Ok(()),
    }
}

impl Checker for P10 {
    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match *seen {
            Observation::Replaced { node } => {
                self.copied.insert(node);
                Ok(())
            }
            Observation::StoppedVoting { node, reason } if !self.copied.contains(&node) => {
                violation("P10", format!("{node} stops voting: {reason}"))
            }
            Observation::Ended(ending) => check_ending(ending),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::{ending, property};

    fn call(invoked_us: u64, returned_us: Option<u64>, failed: Option<&str>) -> CallRecord {
        let what = "client 1: get a".into();
        let failed = failed.map(str::to_string);
        CallRecord {
            what,
            invoked_us,
            timeout_us: 200,
            returned_us,
            failed,
            is_busy: false,
            last_miss_us: None,
        }
    }

    /// The last fault ended at 1,000 µs, and the limit is 100 µs.
    fn ended(calls: Vec<CallRecord>, rest: Result<u64, String>) -> Option<&'static str> {
        let ending = Ending { calls, rest, healed_us: 1_000, idle_us: 1_000, bound_us: 100, ..ending() };
        property(&P10::default().observe(&Observation::Ended(&ending)))
    }

    #[test]
    fn answers_in_time_pass() {
        let calls = vec![
            call(0, Some(10), Some("lost")),
            call(900, Some(1_050), None),
            call(1_200, Some(1_250), None),
        ];
        assert_eq!(ended(calls, Ok(1_100)), None);
    }

    #[test]
    fn missing_late_and_unexplained_failed_calls_are_detected() {
        assert_eq!(ended(vec![call(0, None, None)], Ok(1_000)), Some("P10"));
        assert_eq!(ended(vec![call(900, Some(1_101), None)], Ok(1_000)), Some("P10"));
        assert_eq!(ended(vec![call(1_000, Some(1_001), Some("refused"))], Ok(1_000)), Some("P10"));
        let hurried =
            |returned_us| CallRecord { timeout_us: 50, ..call(1_060, Some(returned_us), Some("x")) };
        assert_eq!(ended(vec![hurried(1_110)], Ok(1_000)), None);
        assert_eq!(ended(vec![hurried(1_070)], Ok(1_000)), Some("P10"), "it had time");
    }

    /// An early `BUSY` just after the faults, which follows a missed deadline of the same client.
    fn shed() -> CallRecord {
        CallRecord { is_busy: true, last_miss_us: Some(990), ..call(1_010, Some(1_030), Some("BUSY")) }
    }

    #[test]
    fn a_client_may_shed_load_after_a_missed_deadline() {
        assert_eq!(ended(vec![shed()], Ok(1_000)), None);
    }

    #[test]
    fn an_early_failure_that_shedding_does_not_explain_is_noticed() {
        let verdict = |call| ended(vec![call], Ok(1_000));
        let at = |invoked_us| CallRecord { invoked_us, returned_us: Some(invoked_us + 20), ..shed() };
        assert_eq!(verdict(CallRecord { is_busy: false, ..shed() }), Some("P10"), "another error");
        assert_eq!(verdict(CallRecord { last_miss_us: None, ..shed() }), Some("P10"), "no missed deadline");
        assert_eq!(verdict(CallRecord { returned_us: Some(1_029), ..shed() }), Some("P10"), "no wait");
        assert_eq!(verdict(at(1_101)), Some("P10"), "the overload outlasts the faults");
        let hurried = |invoked_us| CallRecord { timeout_us: 50, ..at(invoked_us) };
        assert_eq!(verdict(hurried(990 + SHEDDING_US_MAX)), None);
        assert_eq!(verdict(hurried(991 + SHEDDING_US_MAX)), Some("P10"), "the miss is long ago");
    }

    #[test]
    fn only_a_node_with_a_copied_disk_may_stop_voting() {
        let mut p10 = P10::default();
        let node = NodeId(1);
        let stopped = Observation::StoppedVoting { node, reason: "older copy" };
        assert_eq!(property(&p10.observe(&stopped)), Some("P10"));
        p10.observe(&Observation::Replaced { node }).unwrap();
        assert_eq!(property(&p10.observe(&stopped)), None);
    }

    #[test]
    fn a_cluster_that_finds_no_rest_is_noticed() {
        assert_eq!(ended(Vec::new(), Ok(1_101)), Some("P10"));
        assert_eq!(ended(Vec::new(), Err("a lock is left".into())), Some("P10"));
    }
}
