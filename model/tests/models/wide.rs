//! Small wide models, and the check of their coverage. `model check all` applies that check to the full ones.

use model::bugs::Bug;
use model::catalog::wide::{four_nodes, with_faults};
use model::check::Options;
use model::coverage::{Coverage, Exemption, KINDS, Role};
use model::replicas::bounds::Bounds;
use model::wide;

/// The coverage of a model with one leader and one value.
fn coverage(timeouts: u8, delays: usize) -> Coverage {
    let replicas = Bounds { campaigns: [1, 0, 0], proposals: [1, 0, 0], ..four_nodes() };
    let (outcome, _) =
        wide::search(&wide::Bounds { timeouts, delays, ..with_faults(replicas) }, Options::new(2));
    assert!(outcome.exhausted, "{:?}", outcome.counterexample);
    outcome.coverage.expect("a wide model records it")
}

#[test]
fn only_a_delayed_answer_to_a_pre_vote_reaches_the_leader() {
    let late = (Role::Leader, "PreVoteResponse");
    assert!(!coverage(0, 0).0.contains(&late));
    assert!(coverage(0, 1).0.contains(&late));
}

#[test]
fn a_message_that_leaves_the_bounds_does_not_count() {
    // The successor has no ballot.
    assert!(coverage(1, 0).missing_kinds().contains(&"Transfer"));
}

#[test]
fn a_gap_needs_an_exemption_and_an_exemption_needs_a_gap() {
    let exemptions = [Exemption { role: Role::Leader, kinds: &["Accept"], reason: "a test" }];
    let mut coverage =
        Coverage(Role::ALL.into_iter().flat_map(|role| KINDS.map(|kind| (role, kind))).collect());
    assert_eq!(coverage.errors(&exemptions), ["Leader receives Accept, but has an exemption"]);
    coverage.0.remove(&(Role::Leader, "Accept"));
    assert_eq!(coverage.errors(&[]), ["Leader never receives Accept"]);
    assert!(coverage.errors(&exemptions).is_empty());
}

#[test]
fn a_counterexample_shows_single_messages() {
    let replicas = Bounds { bug: Some(Bug::PromisesForgetEntries), ..four_nodes() };
    let bounds = wide::Bounds { timeouts: 0, delays: 0, ..with_faults(replicas) };
    let (outcome, violation) = wide::search(&bounds, Options::new(1));
    assert!(violation.unwrap().1.end.facts.broken_promise);
    assert!(outcome.counterexample.unwrap().iter().any(|line| line.starts_with("n3 <- n1 Prepare")));
}
