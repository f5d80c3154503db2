//! Tests of the checker: each violation that can be seen from outside, and what must not be called one.

use super::*;
use crate::event::Entry;

const S: u64 = 1_000_000;

fn numbers(b: &str, applied: u64, hash: &str) -> Replica {
    Replica {
        role: "follower".into(),
        b: b.into(),
        chosen: applied,
        applied,
        hash: hash.into(),
        ..Replica::default()
    }
}

/// A replica with one slot in this state.
fn slot(letter: char, b: &str, hash: &str) -> Replica {
    let entry = Entry { s: 7, b: b.into(), text: "put".into(), hash: hash.into(), ..Entry::default() };
    Replica { from: 7, slots: letter.into(), entries: vec![entry], ..numbers("b3.1", 7, "") }
}

/// The broken properties, with their reasons.
fn broken(lights: &Lights) -> Vec<(&'static str, String)> {
    let all = lights.picture(S, Waits::default());
    assert_eq!(all.len(), 11);
    all.into_iter()
        .filter(|light| light.state == LightState::Broken)
        .map(|light| (light.id, light.text))
        .collect()
}

/// Checks two reports of group 1. Returns the broken property.
fn violation(first: (u32, Replica), second: (u32, Replica)) -> Option<(&'static str, String)> {
    let mut lights = Lights::default();
    lights.replica(first.0, 1, &first.1);
    lights.replica(second.0, 1, &second.1);
    let mut found = broken(&lights);
    lights.replica(9, 1, &numbers("b9.1", 1000, ""));
    assert_eq!(broken(&lights), found, "it stays broken");
    assert!(found.len() <= 1, "{found:?}");
    found.pop()
}

#[test]
fn violations_are_noticed_and_explained() {
    let found = violation((1, numbers("b2.3", 5, "x")), (1, numbers("b2.2", 6, "y")));
    let text = "A promise is never taken back. Group 1: n1 had promised b2.3, now it reports b2.2.";
    assert_eq!(found, Some(("P1", text.into())));
    let found = violation((1, slot('v', "b2.3", "x")), (2, slot('v', "b2.3", "y")));
    let text = "Group 1: n1 and n2 have different entries in slot 7 at ballot b2.3.";
    assert_eq!(found, Some(("P3", format!("A ballot has one entry per slot. {text}"))));
    let found = violation((1, slot('a', "b2.3", "x")), (2, slot('c', "b1.1", "y")));
    assert!(found.is_some_and(|(id, text)| id == "P4" && text.contains("in the chosen slot 7")));
    let found = violation((1, numbers("b1.1", 5, "x")), (3, numbers("b1.1", 5, "y")));
    assert!(found.is_some_and(|(id, text)| id == "P5" && text.ends_with("different states after slot 4.")));
}

#[test]
fn different_moments_are_no_violation() {
    // Replicas are at different slots, and the same replica goes on.
    assert_eq!(violation((1, numbers("b1.1", 5, "x")), (2, numbers("b2.2", 6, "y"))), None);
    assert_eq!(violation((2, numbers("b2.2", 6, "y")), (1, numbers("b1.1", 5, "x"))), None);
    // Other ballots may have other entries, until one is chosen.
    assert_eq!(violation((1, slot('v', "b1.1", "x")), (2, slot('v', "b2.2", "y"))), None);
    assert_eq!(violation((1, slot('v', "b1.1", "x")), (2, slot('a', "b2.2", "y"))), None);
    // A replica that voted for one entry, and learned that another one was chosen, still reports its vote's ballot.
    assert_eq!(violation((1, slot('v', "b1.1", "x")), (2, slot('a', "b1.1", "y"))), None);
    // A stopped replica reports nothing of value.
    let stopped = Replica { role: "stopped".into(), ..numbers("b0.0", 0, "z") };
    assert_eq!(violation((1, numbers("b1.1", 5, "x")), (1, stopped)), None);
}

#[test]
fn a_group_that_is_created_again_begins_anew() {
    let mut lights = Lights::default();
    let of = |generation, numbers| Replica { generation, ..numbers };
    lights.replica(1, 3, &of(1, numbers("b5.1", 900, "x")));
    lights.replica(1, 3, &of(2, numbers("b1.1", 2, "y")));
    // A slow node still has its old replica.
    lights.replica(2, 3, &of(1, numbers("b5.1", 900, "z")));
    lights.replica(2, 3, &of(2, numbers("b1.1", 2, "y")));
    assert_eq!(broken(&lights), []);
    lights.replica(3, 3, &of(2, numbers("b1.1", 2, "z")));
    assert_eq!(broken(&lights)[0].0, "P5");
}

#[test]
fn an_epoch_has_one_destination() {
    let mut lights = Lights::default();
    for text in [
        "start shard 82 e7 to g3.1",
        "start shard 82 e7 to g3.1",
        "start shard 82 e9 to g2.1",
        "start shard 82 e7 to g3.1",
        "start shard 83 e7 to g2.1",
        "order Greet",
    ] {
        lights.proposed(&Request { text: text.into(), ..Request::default() });
    }
    assert_eq!(broken(&lights), []);
    let step = Step { kind: StepKind::Start, name: "g4.1".into(), shard: 82, attempt: 9, ..Step::default() };
    lights.proposed(&Request { step: Some(step), ..Request::default() });
    assert_eq!(broken(&lights)[0].0, "P8");
}

#[test]
fn the_results_of_clients_count_unless_somebody_changed_their_keys() {
    let load = |missing, twice| Load { clients: vec!["c0de".into()], missing, twice, ..Load::default() };
    let request = |client: &str, text: &str| Request {
        client: client.into(),
        sequence: 1,
        text: text.into(),
        step: None,
    };
    let mut lights = Lights::default();
    lights.asked(Some("demo/list"));
    assert!(lights.load(S, &load(0, 0)));
    lights.command("get demo/list");
    lights.command("del --prefix other/");
    lights.proposed(&request("c0de", "append \"demo/list\" (2 B)"));
    lights.proposed(&request("feed", "delete \"list\""));
    let undisturbed = lights.clone();
    lights.load(3 * S, &load(1, 2));
    let ids: Vec<&str> = broken(&lights).into_iter().map(|(id, _)| id).collect();
    assert_eq!(ids, ["P6", "P9"]);

    let mut disturbances: Vec<Lights> = Vec::new();
    for line in ["del demo/list", "del --prefix demo", "del --prefix ''", "txn -c 'incr a; del \"demo/k1\"'"]
    {
        let mut lights = undisturbed.clone();
        lights.command(line);
        disturbances.push(lights);
    }
    let mut lights = undisturbed.clone();
    lights.proposed(&request("feed", "delete \"demo/list\""));
    disturbances.push(lights);
    for (index, mut lights) in disturbances.into_iter().enumerate() {
        assert!(!lights.load(3 * S, &load(1, 2)), "{index}");
        assert_eq!(broken(&lights), [], "{index}");
        let p9 = lights.picture(4 * S, Waits::default()).remove(9);
        assert_eq!((p9.id, p9.state.as_str()), ("P9", "elsewhere"));
        assert!(p9.text.ends_with(DISTURBED), "{}", p9.text);
    }
}

#[test]
fn only_a_wait_without_a_reason_breaks_the_last_property() {
    let mut lights = Lights::default();
    let state = |lights: &Lights, t, waited, calm_since| {
        let waits = Waits { longest: Some(("c1", waited)), calm_since };
        lights.picture(t, waits)[10].state.as_str()
    };
    lights.load(30 * S, &Load::default());
    assert_eq!(state(&lights, 30 * S, 11 * S, Some(0)), "broken");
    assert_eq!(state(&lights, 30 * S, 9 * S, Some(0)), "holds");
    assert_eq!(state(&lights, 30 * S, 11 * S, Some(25 * S)), "holds", "a fault ended 5 s ago");
    assert_eq!(state(&lights, 30 * S, 11 * S, None), "holds", "there is a fault");
    assert_eq!(state(&lights, 40 * S, 11 * S, Some(0)), "holds", "the clients have ended");
    // A client that gave up has waited long enough.
    lights.answered(40 * S, "c1", 10 * S, Outcome::Unknown, Some(35 * S));
    assert_eq!(state(&lights, 40 * S, 0, Some(0)), "holds");
    lights.answered(40 * S, "c1", 10 * S, Outcome::Unknown, Some(0));
    assert_eq!(state(&lights, 40 * S, 0, Some(0)), "broken");
    lights.answered(41 * S, "c1", 500, Outcome::Done, Some(0));
    assert_eq!(state(&lights, 41 * S, 0, Some(0)), "holds");
}

#[test]
fn without_hashes_or_clients_nothing_is_claimed() {
    let mut lights = Lights::default();
    lights.replica(1, 1, &slot('a', "b1.1", ""));
    let states: Vec<&str> =
        lights.picture(S, Waits::default()).iter().map(|light| light.state.as_str()).collect();
    assert_eq!((states[3], states[4], states[5]), ("elsewhere", "elsewhere", "holds"));
    assert_eq!((states[9], states[10]), ("elsewhere", "elsewhere"), "the page has no clients");
}
