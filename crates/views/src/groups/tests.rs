//! Tests of leaders and slots: what counts if reports and traces differ.

use super::*;
use crate::event::{Entry, Event, GroupMembers, What};

const S: u64 = 1_000_000;

fn numbers(role: &str, b: &str, applied: u64, slots: &str) -> Replica {
    let from = applied.saturating_sub(slots.trim_end_matches(['v', '.']).len() as u64);
    let role = role.into();
    let b = b.into();
    let slots = slots.into();
    Replica { generation: 1, role, b, chosen: applied, applied, from, slots, ..Replica::default() }
}

fn accepted(slot: u64, b: &str) -> Detail {
    Detail {
        kind: "Accepted".into(),
        b: Some(b.into()),
        s: Some(slot),
        text: format!("put {slot}"),
        ..Detail::default()
    }
}

/// An assignment with these groups and generations, each on three nodes.
fn map(groups: &[(u32, u64)]) -> Map {
    let members = |(id, generation): &(u32, u64)| GroupMembers {
        id: *id,
        generation: *generation,
        nodes: vec![1, 2, 3],
    };
    Map { config: 1, owners: vec![(256, 1)], groups: groups.iter().map(members).collect(), ..Map::default() }
}

/// Nodes that have reported this.
fn nodes(events: &[(&str, What)]) -> Nodes {
    let mut nodes = Nodes::default();
    for (n, (at, what)) in (1..).zip(events) {
        let event = Event { n, t: S + n, at: (*at).into(), g: None, what: what.clone(), cause: None };
        nodes.apply(&event);
    }
    nodes
}

/// Three replicas at slot 20, led by n1.
fn groups() -> Groups {
    let mut groups = Groups::default();
    groups.map(&map(&[(1, 1)]));
    for node in 1..=3 {
        let role = if node == 1 { "leader" } else { "follower" };
        assert_eq!(groups.reported(S, node, 1, &numbers(role, "b1.1", 20, "aaaa")), None, "the first leader");
    }
    groups
}

fn leader(groups: &Groups) -> Option<u32> {
    groups.picture(&Nodes::default(), 10 * S)[0].leader
}

#[test]
fn the_highest_ballot_leads_despite_late_reports() {
    let mut groups = groups();
    let change = groups.role(2 * S, 3, 1, &Role::Leader, (2, 3));
    assert_eq!(change, Some(LeaderChange { t: 2 * S, group: 1, node: 3, before: 1, surplus: None }));
    // These reports are older than the trace.
    assert_eq!(groups.reported(2 * S, 1, 1, &numbers("leader", "b1.1", 20, "")), None);
    groups.reported(2 * S, 3, 1, &numbers("candidate", "b2.3", 20, ""));
    assert_eq!(leader(&groups), Some(3));
    // It learns of a higher ballot.
    groups.role(3 * S, 3, 1, &Role::Follower, (3, 2));
    assert_eq!((leader(&groups), groups.settled_since(&Nodes::default())), (None, None));
    assert_eq!(groups.without_leader(&Nodes::default(), 0), Some(1));
    assert_eq!(groups.role(4 * S, 2, 1, &Role::Leader, (3, 2)).map(|change| change.before), Some(3));
    assert_eq!(groups.settled_since(&Nodes::default()), Some(4 * S));
    // Group 1 is the one that n3 led at that time.
    assert_eq!(groups.of_node(3, 4 * S), Some(1));
}

#[test]
fn slots_follow_the_trace_between_reports() {
    let mut groups = groups();
    let rows = |groups: &Groups| {
        let focus = groups.focus(1, &Nodes::default(), 2 * S);
        let rows = focus.replicas.into_iter().map(|row| row.slots).collect::<Vec<_>>();
        (focus.from, focus.ballots, rows)
    };
    groups.wrote(2 * S, 1, 1, &accepted(20, "b1.1"));
    groups.wrote(2 * S, 2, 1, &accepted(20, "b1.1"));
    let expected = ["aaaaaaaaaaav", "aaaaaaaaaaav", "aaaaaaaaaaa."];
    assert_eq!(rows(&groups), (9, vec![(20, "b1.1".into())], expected.map(str::to_owned).to_vec()));
    groups.applied(2 * S, 1, 1, 20, "put 20");
    groups.wrote(2 * S, 2, 1, &Detail { kind: "ChosenEnd".into(), text: "s21".into(), ..Detail::default() });
    // The report was on its way when the slot was applied.
    groups.reported(2 * S, 1, 1, &numbers("leader", "b1.1", 20, "aaav"));
    let expected = ["aaaaaaaaaaaa", "aaaaaaaaaaac", "aaaaaaaaaaa."];
    assert_eq!(rows(&groups).2, expected);
    // Later, reports count: the replica has lost what it hadn't written.
    groups.reported(9 * S, 1, 1, &numbers("follower", "b1.1", 19, "aaa"));
    assert_eq!(rows(&groups).2[0], "aaaaaaaaaa..");
}

#[test]
fn a_report_marks_a_retry_that_the_trace_has_shown_first() {
    let mut groups = groups();
    let entries = |groups: &Groups| groups.focus(1, &Nodes::default(), 2 * S).entries;
    groups.wrote(2 * S, 1, 1, &accepted(20, "b1.1"));
    let retry = "retry of slot 18".into();
    let entry = Entry { s: 20, b: "b1.1".into(), text: "put 20".into(), retry, ..Entry::default() };
    groups.reported(2 * S, 1, 1, &Replica { entries: vec![entry], ..numbers("leader", "b1.1", 21, "aaaa") });
    assert_eq!(entries(&groups), [(20, "put 20 (retry of slot 18)".to_owned())]);
}

#[test]
fn a_replica_is_behind_only_if_it_lacks_old_slots() {
    let mut groups = groups();
    for half in 2..20 {
        let t = half * S / 2;
        groups.reported(t, 1, 1, &numbers("leader", "b1.1", 100 * half, ""));
        // n2 is read a little earlier each time, and n3 stands still.
        groups.reported(t, 2, 1, &numbers("follower", "b1.1", 100 * half - 90, ""));
    }
    let shown = groups.picture(&Nodes::default(), 10 * S).remove(0);
    let marks: Vec<&str> = shown.members.iter().map(|member| member.mark.as_str()).collect();
    assert_eq!(marks, ["leader", "follower", "behind"]);
    assert!((1000..1900).contains(&shown.behind), "{}", shown.behind);
    assert!((150.0..=210.0).contains(&shown.rate), "{}", shown.rate);
    assert_eq!(groups.picture(&Nodes::default(), 60 * S)[0].rate, 0.0);
}

#[test]
fn a_replica_that_is_cut_off_keeps_a_vote_that_its_reports_no_longer_list() {
    let mut groups = groups();
    groups.wrote(2 * S, 3, 1, &accepted(20, "b1.1"));
    groups.reported(4 * S, 1, 1, &numbers("leader", "b2.1", 900, ""));
    groups.reported(4 * S, 3, 1, &Replica { from: 888, ..numbers("follower", "b1.1", 20, "............") });
    assert_eq!(groups.focus(1, &Nodes::default(), 4 * S).replicas[2].earlier, [(20, 'a'), (21, 'v')]);
}

#[test]
fn a_node_that_is_down_shows_only_the_slots_that_it_had() {
    let mut groups = groups();
    let down = nodes(&[("n3", What::Node { up: false, text: String::new() })]);
    let row = |groups: &Groups| {
        let focus = groups.focus(1, &down, 9 * S);
        (focus.from, focus.replicas[2].earlier.clone(), focus.replicas[2].slots.clone())
    };
    groups.reported(2 * S, 1, 1, &numbers("leader", "b1.1", 22, ""));
    assert_eq!(row(&groups), (10, vec![(10, 'a')], "aaaaaaaaaa..".into()), "it lacks two slots");
    groups.wrote(2 * S, 3, 1, &accepted(21, "b1.1"));
    groups.reported(4 * S, 1, 1, &numbers("leader", "b1.1", 900, ""));
    assert_eq!(row(&groups), (888, vec![(20, 'a'), (21, '.'), (22, 'v')], "............".into()));
    // A replica that is up shows what it lacks.
    assert_eq!(groups.focus(1, &down, 9 * S).replicas[1].slots, "............");
    // Nothing is known about a replica that has never answered.
    groups.map(&map(&[(1, 1), (2, 1)]));
    groups.reported(5 * S, 1, 2, &numbers("leader", "b1.1", 5, ""));
    let unknown = groups.focus(2, &down, 9 * S).replicas.remove(2);
    assert_eq!((unknown.role.as_str(), unknown.slots.as_str()), ("unknown", ""));
}

#[test]
fn slots_that_a_sample_lacks_do_not_look_empty() {
    let mut groups = groups();
    let sampled = nodes(&[("n1", What::Sample { every: 8 }), ("n2", What::Sample { every: 8 })]);
    for (node, slots) in [(1, [24, 32, 40]), (2, [24, 32, 32])] {
        slots.into_iter().for_each(|slot| groups.wrote(2 * S, node, 1, &accepted(slot, "b1.1")));
        groups.applied(2 * S, node, 1, 24, "put 24");
    }
    let focus = groups.focus(1, &sampled, 2 * S);
    let rows: Vec<&str> = focus.replicas.iter().map(|row| row.slots.as_str()).collect();
    assert_eq!((focus.from, rows), (21, vec!["aaaavvvvvvvv", "aaaavvvvvvvv", "............"]));
}

#[test]
fn a_group_that_was_created_again_has_nothing_of_the_old_one() {
    let mut groups = groups();
    groups.role(2 * S, 3, 1, &Role::Leader, (5, 3));
    // The new replicas are reported before the new assignment.
    let of = |generation, numbers: Replica| Replica { generation, ..numbers };
    groups.reported(3 * S, 2, 1, &of(2, numbers("leader", "b1.2", 4, "aaa")));
    groups.map(&map(&[(1, 2)]));
    groups.reported(3 * S, 3, 1, &of(1, numbers("leader", "b5.3", 900, "")));
    assert_eq!(leader(&groups), Some(2));
    let focus = groups.focus(1, &Nodes::default(), 3 * S);
    assert_eq!((focus.from, focus.replicas[1].slots.as_str()), (1, "aaa........."));
}

#[test]
fn a_removed_group_does_not_come_back_with_a_late_report() {
    let mut groups = groups();
    groups.map(&map(&[(1, 1), (3, 1)]));
    assert!(groups.exists(3));
    groups.map(&map(&[(1, 1)]));
    groups.reported(3 * S, 2, 3, &numbers("leader", "b1.2", 4, "aaa"));
    assert!(!groups.exists(3));
    assert_eq!(groups.picture(&Nodes::default(), 3 * S).len(), 1);
    assert!(groups.settled_since(&Nodes::default()).is_some());
    groups.map(&map(&[(1, 1), (3, 1)]));
    assert_eq!(
        groups.focus(3, &Nodes::default(), 3 * S).replicas[1].role,
        Role::Leader,
        "it was just created"
    );
}

#[test]
fn a_replica_that_has_stopped_has_no_vote() {
    let mut groups = groups();
    for node in [1, 2] {
        groups.reported(9 * S, node, 1, &numbers("stopped", "b1.1", 20, ""));
    }
    let shown = groups.picture(&Nodes::default(), 9 * S).remove(0);
    let marks: Vec<&str> = shown.members.iter().map(|member| member.mark.as_str()).collect();
    assert_eq!((shown.leader, shown.serves, marks), (None, false, vec!["down", "down", "follower"]));
    assert_eq!(groups.stopped(&Nodes::default()), BTreeSet::from([1, 2]));
}

#[test]
fn removed_groups_disappear_and_memory_is_bounded() {
    let mut groups = groups();
    for id in 2..5000 {
        groups.reported(S, 1, id, &numbers("leader", "b1.1", 1, ""));
    }
    assert_eq!(groups.groups.len(), GROUPS_MAX);
    for slot in 0..10_000 {
        groups.wrote(S, 1, 1, &accepted(slot, "b1.1"));
    }
    let group = &groups.groups[&1];
    assert!(group.entries.len() <= SLOTS_MAX);
    assert!(group.replicas[&1].above.len() <= SLOTS_MAX);
    groups.map(&Map { config: 2, ..Map::default() });
    assert!(groups.groups.is_empty());
}
