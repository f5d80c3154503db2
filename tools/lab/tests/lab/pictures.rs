//! The picture of the consensus world shows what happened.

use lab::script::WorldName;
use lab::view::{CellState, Status, View};

/// n1 has told its client that x is chosen, and is down. n3 has never heard of x.
const X_IS_CHOSEN: &str = "cluster nodes=3; campaign n1; stabilize; quiet propose n1 x; drop n1->n3 Accept; stabilize; \
                           crash n1; expire n2 LeaderSilent; expire n3 LeaderSilent";

fn after_x(commands: &str) -> View {
    crate::play(WorldName::Consensus, &format!("{X_IS_CHOSEN}; {commands}"))
}

fn captions(view: &View) -> Vec<String> {
    let named = view.diagram.marks.iter().filter(|mark| !mark.caption.text.is_empty());
    named.map(|mark| format!("{} {}", view.rows[mark.row].name, mark.caption.text)).collect()
}

#[test]
fn a_promise_shows_its_votes_and_a_dead_node_its_disk() {
    let view = after_x("campaign n3; deliver; deliver; deliver");
    assert_eq!(view.summary, "No node leads, and n3 is a candidate. Chosen: x in slot 1.");
    let promise = &view.rows[2].pending[0];
    assert_eq!(
        (&*promise.title, &*promise.detail),
        ("Promise from n2", "b2.3, voted for x in slot 1 at b1.1")
    );
    assert_eq!(promise.moves[0].line, "deliver n2->n3 Promise");
    let first = |row: usize| (view.rows[row].cells[0].state, view.rows[row].cells[0].note.as_str());
    assert_eq!(
        [0, 1, 2].map(first),
        [(CellState::Chosen, "b1.1"), (CellState::Voted, "b1.1"), (CellState::Empty, "")]
    );
    assert_eq!(view.rows[0].status, Status::Down);
}

#[test]
fn the_diagram_captions_include_quiet_steps() {
    let view = after_x("campaign n3; stabilize");
    let captions = captions(&view);
    let mut told = captions.iter();
    let story = [
        "n1 leads",
        "n1 proposes x",
        "n2 votes for x",
        "n1 x chosen",
        "n1 crashes",
        "n3 campaigns",
        "n2 promises, reports x",
        "n3 leads, proposes x",
        "n3 x chosen",
    ];
    assert!(story.iter().all(|line| told.any(|caption| caption == line)), "{captions:#?}");
    let dropped = view.diagram.arrows.iter().find(|arrow| arrow.lost).unwrap();
    let proposal = view.diagram.marks.iter().find(|mark| mark.caption.text == "proposes x").unwrap();
    assert_eq!((dropped.from, dropped.to.1), ((proposal.x, 0), 2));
    assert_eq!((view.diagram.outages[0].row, view.diagram.outages[0].to), (0, view.diagram.width + 1));
}

#[test]
fn a_bug_breaks_one_light_and_marks_the_slots_that_contradict() {
    let moves = "campaign n3; stabilize; propose n3 y; stabilize";
    let conflicts = |view: &View| view.rows.iter().map(|row| row.cells[0].conflict).collect::<Vec<_>>();
    let view = after_x(&format!("bug votes-not-adopted; {moves}; status"));
    let broken: Vec<&str> =
        view.properties.iter().filter(|property| property.broken).map(|p| p.name).collect();
    assert_eq!((broken, conflicts(&view)), (vec!["Agreement"], vec![false, true, true]));
    assert_eq!(view.output, ["not run"]);
    let view = after_x(&format!("bug votes-not-adopted; bug off; {moves}"));
    assert_eq!((conflicts(&view), view.violation), (vec![false; 3], None));
}

#[test]
fn equal_messages_are_selected_by_their_place_and_share_their_origin() {
    let start = "cluster nodes=3; campaign n1; duplicate n1->n3 PreVote";
    let view = crate::play(WorldName::Consensus, start);
    let lines: Vec<&str> =
        view.rows[2].pending[..2].iter().map(|pending| pending.moves[0].line.as_str()).collect();
    assert_eq!(lines, ["deliver #2", "deliver #3"]);
    let view = crate::play(WorldName::Consensus, &format!("{start}; deliver #3; deliver #2"));
    let arrows: Vec<_> = view.diagram.arrows.iter().map(|arrow| (arrow.from, arrow.to)).collect();
    assert_eq!(arrows, [((0, 0), (1, 2)), ((0, 0), (2, 2))]);
}

#[test]
fn a_long_log_shows_only_its_end() {
    let writes: String = (1..=12).map(|n| format!("; propose n1 v{n}; stabilize")).collect();
    let view = crate::play(WorldName::Consensus, &format!("cluster nodes=3; campaign n1; stabilize{writes}"));
    assert_eq!(view.rows[0].facts[1], "state [… v5 v6 v7 v8 v9 v10 v11 v12]");
    assert_eq!((view.rows[0].cells.len(), view.rows[0].cells[0].label.as_str()), (8, "5"));
}

#[test]
fn a_message_is_in_transit_until_it_arrives() {
    let view = crate::play(WorldName::Consensus, "cluster nodes=3; campaign n1; deliver n1->n2");
    let ends: Vec<_> = view.diagram.in_transit.iter().map(|arrow| (arrow.from, arrow.to.1)).collect();
    assert_eq!(ends, [((0, 0), 2), ((1, 1), 0)]);
}

#[test]
fn a_partition_and_the_heartbeats_that_it_loses_are_drawn() {
    let start = "cluster nodes=3; campaign n2; stabilize; isolate n2; read n2; stabilize";
    let view = crate::play(WorldName::Consensus, &format!("{start}; heal; propose n2 x"));
    let lost = view.diagram.arrows.iter().filter(|arrow| arrow.lost && arrow.text.starts_with("Heartbeat"));
    assert_eq!(lost.count(), 2);
    let place = |text| view.diagram.marks.iter().find(|mark| mark.caption.text == text).unwrap().x;
    let spans: Vec<_> = view.diagram.partitions.iter().map(|span| (span.row, span.from, span.to)).collect();
    assert_eq!(spans, [(1, place("cut off from n1, n3"), place("reconnected"))]);
}

#[test]
fn a_reset_divides_the_diagram_and_restarts_no_node() {
    let commands = "naive before-copying; append c1 n1 x a; crash n1; naive after-copying";
    let view = crate::play(WorldName::Replication, commands);
    assert_eq!(view.diagram.resets, [view.diagram.outages[0].to]);
    assert!(view.diagram.in_transit.is_empty() && !captions(&view).contains(&"n1 starts empty".to_string()));
}

#[test]
fn locks_are_named_by_their_cell_or_by_the_summary() {
    let commands = "cluster shards=2 groups=2; txn c1: incr 0/ann -5, incr 1/bob 5; send g1; deliver";
    let view = crate::play(WorldName::Shard, commands);
    assert_eq!(view.rows.last().unwrap().cells[1].locked, ["bob"]);
    let view = crate::play(WorldName::Shard, "cluster shards=1 groups=1; claim c1 0/lock c1 for 1000");
    assert_eq!(view.summary, "c1 holds the lock, with token 1.");
}

#[test]
fn the_diagram_reaches_back_to_the_steps_of_a_violation() {
    let noise = "crash n3; restart n3; ".repeat(100);
    let view = after_x(&format!(
        "{noise}expire n3 RestartWait; bug votes-not-adopted; campaign n3; stabilize; propose n3 y; stabilize"
    ));
    let oldest = view.violation.unwrap().steps.into_iter().min().unwrap();
    assert!(oldest < 9 && view.diagram.marks[0].n == oldest, "{oldest}: {}", view.diagram.text);
}

#[test]
fn a_second_majority_at_a_lower_ballot_is_a_contradiction() {
    let puzzle = lab::catalog::lesson("puzzles/promise-left-behind").unwrap();
    let view = lab::view(puzzle.sections[0].solution.as_ref().unwrap()).unwrap();
    let red = view.rows.iter().filter(|row| row.cells.iter().any(|cell| cell.conflict));
    assert_eq!(red.map(|row| &row.name).collect::<Vec<_>>(), ["n1", "n3"]);
}
