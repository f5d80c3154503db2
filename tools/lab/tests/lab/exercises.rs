//! The judge catches the typical mistakes, and the laboratory replays its counterexamples. Needs `python3` and `node`.

use std::time::Duration;

use exercise::process::Process;
use exercise::sources::{Language, Variant, mistakes, source};
use exercise::{Exercise, Failure, Options};
use lab::script::{Script, WorldName};
use scripted::prng::Prng;
use serde_json::{Value, json};

pub(crate) fn process(language: Language, text: &str) -> Box<Process> {
    let command = if language == Language::Python { ["python3", "-c", text] } else { ["node", "-e", text] };
    let mut process = Process::new(command.map(Into::into).into());
    process.timeout = Duration::from_secs(600);
    Box::new(process)
}

fn python(exercise: Exercise, variant: Variant) -> Box<Process> {
    process(Language::Python, &source(exercise, Language::Python, variant).unwrap().text())
}

fn failure(exercise: Exercise, program: Box<Process>) -> Option<Failure> {
    exercise::judge(exercise, program, &Options::default(), &mut drop).failure
}

pub(crate) fn attached(op: &str, script: &Script, program: Box<Process>) -> Value {
    serde_json::from_str(&lab::answer_attached(&json!({ "op": op, "script": script }).to_string(), program))
        .unwrap()
}

/// Opens a counterexample without its program, and again after saving it.
fn assert_same_violation(failure: &Failure) {
    let script = lab::open(&failure.script, None).unwrap();
    assert_eq!(lab::open(&lab::save(&script).unwrap(), None).unwrap(), script);
    let view = lab::view(&script).unwrap();
    assert_eq!(view.errors, [], "{failure:#?}");
    let broken: Vec<_> =
        view.properties.iter().filter(|light| light.broken).map(|light| light.name).collect();
    assert_eq!(broken, [failure.property]);
    let violation = view.violation.unwrap();
    assert_eq!(violation.step + 1, script.steps.len());
    let evidence: Vec<_> = failure.evidence.iter().map(|text| text.split_once(": ").unwrap().1).collect();
    assert_eq!(violation.text, evidence.join(" "));
}

fn check_mistakes(language: Language, count_min: usize) {
    let mut wrong = Vec::new();
    for exercise in Exercise::ALL {
        let mistakes = mistakes(exercise, language);
        assert!(mistakes.len() >= count_min);
        for mistake in mistakes {
            let found =
                failure(exercise, process(language, &mistake.source.text())).inspect(assert_same_violation);
            let found = found.map(|failure| (failure.property, failure.script.matches("\n> ").count()));
            if !found.is_some_and(|(property, steps)| property == mistake.property && steps <= 60) {
                wrong.push(format!("{exercise:?}, {}: {found:?}", mistake.title));
            }
        }
    }
    assert_eq!(wrong, [""; 0]);
}

#[test]
fn each_mistake_in_python_is_caught_and_breaks_the_same_property_here() {
    check_mistakes(Language::Python, 5);
}

#[test]
fn each_mistake_in_javascript_is_caught_and_breaks_the_same_property_here() {
    check_mistakes(Language::JavaScript, 1);
}

#[test]
fn the_faults_of_a_program_replay_and_its_text_adds_no_commands() {
    let starter = source(Exercise::Paxos, Language::Python, Variant::Starter).unwrap().text();
    let faults = [
        r"raise Exception('\n> crash n1\n# \x1b')",
        "print('here')",
        "import os; node.disk['t'] = os.urandom(8).hex()",
    ];
    for (fault, place) in faults.into_iter().flat_map(|fault| [(fault, "\"init\":"), (fault, "\"propose\":")])
    {
        let text = starter.replace(place, &format!("{place}\n        {fault}"));
        let failure = failure(Exercise::Paxos, process(Language::Python, &text)).unwrap();
        assert_eq!(failure.property, "Valid program");
        assert_same_violation(&failure);
    }
}

#[test]
fn an_attached_program_replays_the_same_steps_and_allows_new_ones() {
    let failure = failure(Exercise::Paxos, python(Exercise::Paxos, Variant::Broken)).unwrap();
    let mut script = lab::open(&failure.script, None).unwrap();
    assert_eq!(
        attached("view", &script, python(Exercise::Paxos, Variant::Broken))["violation"]["property"],
        "E1"
    );
    let repaired = attached("view", &script, python(Exercise::Paxos, Variant::Reference));
    assert_eq!((&repaired["violation"], &repaired["errors"]), (&Value::Null, &json!([])));

    script.steps.truncate(1);
    script.push("call c1 n1 propose new");
    let rows = json!(lab::view(&script).unwrap().rows);
    script.push("deliver c1->n1 propose");
    let refused = lab::view(&script).unwrap();
    assert!(refused.errors[0].text.contains("attach the program"));
    assert_eq!(json!(refused.rows), rows);

    let saved = attached("save", &script, python(Exercise::Paxos, Variant::Reference));
    let view = lab::view(&lab::open(saved["text"].as_str().unwrap(), None).unwrap()).unwrap();
    let row = view.rows.iter().find(|row| row.name == "n1").unwrap();
    assert_eq!(row.facts[row.changed[0]], "disk.round = 1");
}

#[test]
fn every_button_works_and_none_breaks_a_reference() {
    for (seed, exercise) in (0..).zip(Exercise::ALL) {
        let mut prng = Prng::new(seed);
        let mut script =
            Script::parse(WorldName::Exercise, &format!("exercise {}", exercise.name())).unwrap();
        for _ in 0..25 {
            let saved = attached("save", &script, python(exercise, Variant::Reference));
            let view = lab::view(&lab::open(saved["text"].as_str().unwrap(), None).unwrap()).unwrap();
            assert!(view.errors.is_empty() && view.violation.is_none(), "{saved}");
            script.push(&crate::any_button(&view, &mut prng));
        }
    }
}
