//! Tests of outages and faults: how they are noticed, and when they are over.

use super::*;

const MS: u64 = 1000;

/// Applies events, each at a time in ms.
fn nodes(events: &[(u64, &str, What)]) -> (Nodes, Vec<String>) {
    let mut nodes = Nodes::default();
    let mut faults = Vec::new();
    for (n, (ms, at, what)) in (1..).zip(events) {
        let event = Event { n, t: ms * MS, at: (*at).into(), g: Some(1), what: what.clone(), cause: None };
        faults.extend(nodes.apply(&event).map(|fault| format!("{} at {}", fault.text, fault.t / MS)));
    }
    (nodes, faults)
}

fn ran(line: &str) -> What {
    What::Command { line: line.into(), output: String::new(), exit: 0 }
}

fn answers(up: bool) -> What {
    What::Node { up, text: if up { "ok".into() } else { "no answer".into() } }
}

fn timer(name: &str) -> What {
    What::Timer { name: name.into() }
}

fn links(text: &str) -> What {
    What::Fault { text: text.into() }
}

#[test]
fn a_killed_node_is_down_until_it_responds() {
    let (nodes, faults) = nodes(&[
        (0, "n1", answers(true)),
        (100, "cluster", ran("fault kill --node 1")),
        (600, "n1", answers(false)),
    ]);
    assert_eq!(faults, ["n1 down at 100"], "the silence is no second fault");
    let shown = nodes.picture(1100 * MS).remove(0);
    assert_eq!(
        shown,
        Node { id: 1, up: false, silent_ms: 1000, problem: "no answer".into(), ..Node::default() }
    );
    assert_eq!(nodes.outage(1).unwrap().cause.as_str(), "killed");

    let (nodes, _) = self::nodes(&[
        (100, "cluster", ran("fault kill --node 1")),
        (600, "n1", answers(false)),
        (2000, "n1", answers(true)),
    ]);
    assert!(nodes.runs_now(1));
    assert!(nodes.picture(0)[0].problem.is_empty());
    assert_eq!(nodes.changed(), 2000 * MS);
}

#[test]
fn only_ids_in_a_command_are_taken_for_nodes() {
    let faults = |line| nodes(&[(100, "cluster", ran(line))]).1;
    assert_eq!(faults("fault kill n1 --group g2"), ["n1 down at 100"]);
    assert_eq!(faults("fault loss 20%"), ["20 % lost at 100"]);
    assert!(faults("fault kill leader --group g2").is_empty());
    assert!(faults("fault slow n1 n2 0ms").is_empty());
}

#[test]
fn the_reason_of_an_outage_is_known_if_the_console_sees_the_process() {
    let silent = |text: &str| What::Node { up: false, text: text.into() };
    let ended = (90, "n1", silent("its process has ended"));
    let word = |events: &[(u64, &str, What)]| nodes(events).0.outage(1).unwrap().cause.as_str();
    assert_eq!(word(std::slice::from_ref(&ended)), "stopped");
    assert_eq!(word(&[(90, "n1", silent("its process is paused"))]), "paused");
    assert_eq!(word(&[(90, "n1", silent("no answer in 900 ms"))]), "silent");
    let kill = (100, "cluster", ran("fault kill --node 1"));
    assert_eq!(word(&[ended.clone(), kill.clone()]), "killed", "the command ends a little later");
    assert_eq!(nodes(&[ended, kill]).1, ["n1 down at 90"]);
}

#[test]
fn a_node_that_stopped_unseen_was_down_before_the_others_noticed() {
    // Its last event was long ago, because nobody wrote anything.
    let (nodes, faults) = nodes(&[
        (0, "n1", timer("CatchUp")),
        (9000, "n3", timer("LeaderSilent")),
        (9002, "n3", timer("Election")),
        (9500, "n1", answers(false)),
    ]);
    assert_eq!(faults, ["n1 silent at 9000"]);
    assert_eq!(nodes.outage(1).unwrap().from, Moment { n: 1, t: 9000 * MS });
    // It was busy until it stopped.
    let (nodes, _) = self::nodes(&[
        (8000, "n1", timer("CatchUp")),
        (8300, "n3", timer("Election")),
        (8900, "n1", answers(false)),
    ]);
    assert_eq!(nodes.outage(1).unwrap().from, Moment { n: 1, t: 8000 * MS });
}

#[test]
fn a_paused_node_resumes_with_its_next_event() {
    let pause = (100, "cluster", ran("fault pause 1"));
    let (nodes, _) = nodes(&[pause.clone(), (101, "n1", timer("Election"))]);
    assert!(!nodes.runs_now(1), "this event was on its way");
    let (nodes, _) = self::nodes(&[pause.clone(), (900, "n1", timer("Election"))]);
    assert!(nodes.runs_now(1));
    let (nodes, faults) = self::nodes(&[pause, (200, "cluster", ran("fault resume --node 1"))]);
    assert!(nodes.runs_now(1));
    assert_eq!(faults, ["n1 paused at 100", "resume n1 at 200"]);
}

#[test]
fn faults_of_links_are_reported_once() {
    let (nodes, faults) = nodes(&[
        (0, "cluster", ran("fault partition '1|2,3'")),
        (800, "cluster", links("links cut")),
        (2000, "cluster", ran("fault heal")),
        (2700, "cluster", links("links healed")),
        (4000, "cluster", links("n1 cut off, 20 % lost")),
    ]);
    assert_eq!(faults, ["split 1|2,3 at 0", "heal at 2000", "n1 cut off, 20 % lost at 4000"]);
    assert_eq!(nodes.links(4000 * MS), Some("n1 cut off, 20 % lost"));
    assert_eq!(nodes.fault().unwrap().node, Some(1));
    assert!(nodes.picture(0).iter().all(|node| node.up), "a node that is cut off still runs");
}

#[test]
fn a_slow_node_does_not_hide_a_kill() {
    let (nodes, faults) = nodes(&[(100, "cluster", ran("fault kill --node 1")), (900, "n2", answers(false))]);
    assert_eq!((nodes.fault().unwrap().node, faults.len()), (Some(1), 2));
    let kill = (950, "cluster", ran("fault kill --node 1"));
    let (nodes, _) = self::nodes(&[(100, "n2", answers(false)), (900, "n1", answers(false)), kill]);
    assert_eq!(nodes.fault().unwrap().text, "n1 down", "it was silent before the command had ended");
}

#[test]
fn nodes_that_are_cut_off_are_marked() {
    let marked = |what: What| {
        let all = ["n1", "n2", "n3"].map(|node| (0, node, answers(true)));
        let shown = nodes(&[&all[..], &[(1, "cluster", what)]].concat()).0.picture(MS);
        shown.iter().filter(|node| node.cut_off).map(|node| node.id).collect::<Vec<_>>()
    };
    assert_eq!(marked(ran("fault isolate 2")), [2]);
    assert_eq!(marked(links("n1, n3 cut off, 20 % lost")), [1, 3]);
    assert!(marked(links("20 % lost")).is_empty());
}

#[test]
fn an_outage_begins_after_the_last_event_of_its_node_and_before_the_election() {
    let began = |events: &[(u64, &str, What)]| nodes(events).0.outage(1).unwrap().from.t / MS;
    let busy = (2000, "n1", timer("CatchUp"));
    let missed = |ms| (ms, "n3", timer("Election"));
    assert_eq!(
        began(&[missed(500), busy.clone(), (2100, "n1", answers(false))]),
        2000,
        "an earlier election"
    );
    let late = (2400, "cluster", ran("fault kill --node 1"));
    assert_eq!(began(&[missed(500), busy, missed(2300), late]), 2000, "a slow command");
}

#[test]
fn a_command_on_links_that_changed_nothing_is_forgotten() {
    let (nodes, _) = nodes(&[(0, "cluster", ran("fault isolate 1"))]);
    assert_eq!((nodes.links(1000 * MS), nodes.links(6000 * MS)), (Some("n1 cut off"), None));
    let (nodes, faults) =
        self::nodes(&[(0, "cluster", ran("fault loss 0")), (1, "cluster", ran("fault slow 1 2 0"))]);
    assert_eq!((nodes.links(2 * MS), faults.len()), (None, 0));
}

#[test]
fn only_commands_that_succeeded_are_faults() {
    let failed = What::Command { line: "fault kill --node 1".into(), output: String::new(), exit: 1 };
    let (nodes, faults) = nodes(&[
        (0, "n1", answers(true)),
        (1, "cluster", failed),
        (2, "cluster", ran("put fault kill")),
        (3, "cluster", ran("fault list")),
    ]);
    assert!(nodes.runs_now(1));
    assert!(faults.is_empty());
}

#[test]
fn outages_and_nodes_are_bounded() {
    let mut events = Vec::new();
    let names: Vec<String> = (0..3000).map(|node| format!("n{node}")).collect();
    for (index, name) in names.iter().enumerate() {
        events.push((index as u64 * 10, name.as_str(), answers(false)));
    }
    let (nodes, _) = nodes(&events);
    assert_eq!((nodes.known.len(), nodes.outages.len()), (NODES_MAX, NODES_MAX), "all are still down");
    let mut events = Vec::new();
    for index in 0..1000 {
        events.push((index * 10, "n1", answers(index % 2 == 0)));
    }
    assert_eq!(self::nodes(&events).0.outages.len(), OUTAGES_MAX);
}
