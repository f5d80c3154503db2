//! The chart of a learner's program points at the harmful step, and the recorded lessons match the Raft solution.
//! `cargo x record lab` records their runs again. Needs `node`.

use exercise::Exercise;
use exercise::sources::{Language, Variant, mistakes, source};
use lab::catalog;
use lab::chart::{Change, Chart, LineKind};
use lab::script::{Script, WorldName};
use serde_json::Value;

use crate::exercises::{attached, process};

/// The recorded lessons, each with the title of its mistake in `exercises/mistakes.txt`.
const RECORDED: [(&str, &str); 2] = [
    ("26-forgotten-vote", "a restart forgets the vote"),
    ("27-figure-8", "a leader commits entries of older terms by counting copies"),
];

fn whole_run(lesson: &str) -> Script {
    catalog::lesson(lesson).unwrap().tasks().last().unwrap().solution.clone().unwrap()
}

/// Returns the chart of these commands, for a step function with this body.
fn chart(body: &str, commands: &str) -> Chart {
    let given = include_str!("../../../../exercises/javascript/node.mjs").replace("export ", "");
    let program = process(Language::JavaScript, &format!("{given}run((node, src, body) => {{ {body} }});"));
    let script = Script::parse(WorldName::Exercise, &commands.replace(';', "\n")).unwrap();
    let saved = attached("save", &script, program);
    let view = lab::view(&lab::open(saved["text"].as_str().unwrap(), None).unwrap()).unwrap();
    assert_eq!(view.errors, []);
    view.chart.unwrap()
}

#[test]
fn a_recorded_run_breaks_raft_only_with_its_mistake() {
    for (lesson, title) in RECORDED {
        let script = whole_run(lesson);
        let run = |op, text: &str| attached(op, &script, process(Language::JavaScript, text));
        let mistakes = mistakes(Exercise::Store, Language::JavaScript);
        let wrong = mistakes.iter().find(|mistake| mistake.title == title).unwrap().source.text();
        let right = source(Exercise::Store, Language::JavaScript, Variant::Reference).unwrap().text();
        let view = run("view", &wrong);
        assert_eq!(view["violation"]["property"], "P7", "{lesson}: {}", view["errors"]);
        assert_eq!(run("view", &right)["violation"], Value::Null, "{lesson}");
        if std::env::var_os("UPDATE_EXPECTED").is_some() {
            let saved = run("save", &wrong);
            let lines = saved["text"].as_str().unwrap().split_inclusive('\n');
            let records: String = lines.filter(|line| line.starts_with('#')).collect();
            std::fs::write(format!("{}/recordings/{lesson}.txt", env!("CARGO_MANIFEST_DIR")), records)
                .unwrap();
        }
    }
}

#[test]
fn figure_8_has_a_warning_where_the_committed_entry_is_replaced() {
    let chart = lab::view(&whole_run("27-figure-8")).unwrap().chart.unwrap();
    let line = chart.lines.iter().find(|line| line.warnings == ["deletes an entry"]).unwrap();
    assert_eq!(line.at, "n2");
    assert_eq!(line.term.as_deref(), Some("4"));
    let cells: Vec<_> =
        line.changes[0].items.iter().map(|it| (it.change, &it.tag[..], &it.text[..])).collect();
    assert_eq!(cells, [(Change::Removed, "1", "c1 x+=a"), (Change::Added, "2", "c2 x+=b")]);
}

#[test]
fn silent_ticks_share_a_line_and_a_restart_shows_lost_state() {
    let ticks = "timer n1 t; timer n2 t;".repeat(10);
    let body = "node.state.age = (node.state.age ?? -1) + 1; node.setTimer('t');";
    let chart = chart(body, &format!("exercise store; {ticks} crash n1; restart n1"));
    let lines: Vec<_> = chart.lines.iter().map(|line| (line.kind, line.repeats)).collect();
    assert_eq!(
        lines,
        [(LineKind::Timer, 9), (LineKind::Timer, 9), (LineKind::Crash, 0), (LineKind::Start, 0)]
    );
    let values =
        |line: usize| chart.lines[line].changes[0].items.iter().map(|it| &it.text).collect::<Vec<_>>();
    assert_eq!(values(0), ["0", "10"]);
    assert_eq!(values(3), ["10", "0"]);
}

#[test]
fn late_and_repeated_messages_have_warnings_and_lost_ones_have_no_line() {
    let body = "node.setTimer('t'); node.state.n = (node.state.n ?? -1) + 1; \
                if (body.type === 'timer') node.send('n2', { type: 'm', era: node.state.n });";
    let commands = "exercise store; timer n1 t; timer n1 t; duplicate n1->n2 m 2; deliver n1->n2 m 2; \
                    deliver all; timer n1 t; crash n2; deliver all";
    let chart = chart(body, commands);
    let arrivals = chart.lines.iter().filter(|line| line.kind == LineKind::Message);
    let arrivals: Vec<_> =
        arrivals.map(|line| format!("{:?} {}", line.sent_in, line.warnings.concat())).collect();
    assert_eq!(arrivals, ["Some(2) ", "Some(1) acts on era 1 after 2", "Some(2) acts on a repeated message"]);
}

#[test]
fn a_timeout_on_the_fifth_node_shows_the_state_after_its_last_tick() {
    let body = "node.state.age = (node.state.age ?? -1) + 1; node.setTimer('t'); \
                if (node.state.age === 7) node.send('n4', { type: 'm' });";
    let chart = chart(body, "exercise store nodes=5; timeout n5 t");
    assert_eq!(chart.states.len(), 5);
    assert_eq!(chart.lines[0].changes[0].items[1].text, "7");
}
