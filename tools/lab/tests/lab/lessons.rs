//! Every lesson and puzzle is true, and the checks notice one that isn't.

use lab::catalog::{self, PUZZLE};
use lab::lesson::Lesson;
use lab::script::{Script, Step, WorldName};
use paxos::mutants::Mutant;
use serde_json::json;

use crate::ask;

const SAMPLE: &str = "\
# A *title*

See [the chapter](../05-one-decision.md#roles), [a lesson](05-adoption.md) and [the index](../../README.md).

```begin consensus
cluster nodes=3
```

## Predict: who leads?

- [ ] nobody
  - No.
- [x] `n1`
  - Yes, **it** does.

## Do: elect n1

> Fire its timer.

```solve
campaign n2
back campaign n2
campaign n1
stabilize
```

```until
row n1 leader promised b1.1
not ran campaign n2
```

## Explain

Text.

## Interview: why?

Text.

## Read on

- Text.
";

#[test]
fn every_lesson_and_puzzle_passes_its_checks() {
    let catalog = catalog::catalog().unwrap();
    let check =
        |name: &str| catalog::lesson(name).unwrap().check().err().map(|error| format!("{name}: {error}"));
    let mistakes: Vec<String> =
        catalog.lessons.iter().chain(&catalog.puzzles).filter_map(|e| check(&e.name)).collect();
    assert!(mistakes.is_empty(), "{mistakes:#?}");
    assert_eq!(catalog.lessons.len(), 28);
    assert_eq!(catalog.bugs.len(), catalog.puzzles.len());
}

#[test]
fn every_bug_that_breaks_a_property_in_a_golden_script_has_a_puzzle() {
    let catalog = catalog::catalog().unwrap();
    let scripts = catalog.scripts.iter().filter(|script| script.world != WorldName::Replication);
    let scripts: Vec<Script> = scripts.map(|script| catalog::golden(&script.name).unwrap()).collect();
    // Scripts run none of the code of nodes, and have no mirrors or tenants. The bugs of bundles and of the deep models
    // have no puzzles.
    let is_scripted = |bug: &&Mutant| {
        !["P15", "P16"].iter().any(|property| bug.rule().starts_with(property))
            && !bug.name().contains("quota")
            && !(Mutant::AgePerShard.number()..=Mutant::BundlesBeforeSwitch.number()).contains(&bug.number())
            && !(Mutant::VotesOfOtherSlots..=Mutant::FirstVoteDecides).contains(bug)
            && !["crates/runtime", "crates/kvserver"].iter().any(|c| bug.place().starts_with(c))
    };
    for bug in Mutant::ALL.iter().filter(is_scripted).filter(|bug| **bug != Mutant::Canary) {
        if catalog.puzzles.iter().any(|puzzle| puzzle.name == format!("{PUZZLE}{bug}")) {
            continue;
        }
        for mut script in scripts.iter().cloned() {
            script.steps.insert(0, Step { line: format!("bug {bug}"), notes: Vec::new() });
            // A failed assertion is no violation that the page could show.
            let violation = std::panic::catch_unwind(|| lab::view(&script).unwrap().violation).ok().flatten();
            assert_eq!(violation, None, "{bug} has no puzzle");
        }
    }
}

#[test]
fn the_page_learns_which_tasks_are_done() {
    let lesson = ask(&json!({ "op": "lesson", "name": "05-adoption" }));
    let tasks = |script: &serde_json::Value| {
        ask(&json!({ "op": "view", "script": script, "lesson": "05-adoption" }))["tasks"].take()
    };
    let sections = lesson["sections"].as_array().unwrap();
    let solution = &sections.iter().find(|section| section["kind"] == "do").unwrap()["solution"];
    assert_eq!((tasks(&lesson["begin"])[0].take(), tasks(solution)[0].take()), (json!(false), json!(true)));
}

#[test]
fn markdown_becomes_blocks_with_links_that_are_relative_to_the_page() {
    for text in [SAMPLE.to_string(), format!("\u{feff}{}", SAMPLE.replace('\n', "\r\n"))] {
        let lesson = Lesson::parse("sample", &text).unwrap();
        assert_eq!(lesson.check(), Ok(()));
        let lesson = serde_json::to_value(lesson).unwrap();
        assert_eq!(lesson["title"], "A title");
        let runs = lesson["intro"][0]["text"].as_array().unwrap();
        let links: Vec<&str> = runs.iter().filter_map(|run| run["href"].as_str()).collect();
        assert_eq!(links, ["../guide/05-one-decision.html#roles", "#lesson=05-adoption", "../manual.html"]);
        let right = &lesson["sections"][0]["choices"][1];
        assert_eq!(
            (&right["right"], &right["text"]),
            (&json!(true), &json!([{ "kind": "code", "text": "n1" }]))
        );
        assert_eq!(right["reason"][1], json!({ "kind": "strong", "text": "it" }));
        let solution =
            json!([{ "line": "cluster nodes=3" }, { "line": "campaign n1" }, { "line": "stabilize" }]);
        assert_eq!(lesson["sections"][1]["solution"]["steps"], solution);
    }
}

#[test]
fn the_checks_notice_each_kind_of_mistake() {
    let mistakes = [
        ("row n1 leader promised b1.1", "row n1", "hold before"),
        ("row n1 leader promised b1.1", "row n1 promised leader", "doesn't hold"),
        ("row n1 leader promised b1.1", "role n1", "is no condition"),
        ("back campaign n2\n", "", "doesn't hold"),
        ("back campaign n2", "back campaign n3", "no such step"),
        ("stabilize", "run 5ms", "no button runs"),
        ("cluster nodes=3", "cluster nodes=3\ndrop", "no such message"),
        ("- [ ] nobody", "- [x] nobody", "one right choice"),
        ("  - No.\n", "", "needs a reason"),
        ("> Fire its timer.", "", "needs a hint"),
        ("## Interview: why?", "## See", "Interview is missing"),
        ("## Explain", "## Explanation", "no known word"),
    ];
    for (right, wrong, message) in mistakes {
        let error = Lesson::parse("sample", &SAMPLE.replace(right, wrong)).and_then(|lesson| lesson.check());
        assert!(error.as_ref().is_err_and(|error| error.contains(message)), "{wrong}: {error:?}");
    }
    let puzzle =
        Lesson::parse("puzzles/dedup-off", &SAMPLE.replace("nodes=3", "nodes=3\nbug dedup-off")).unwrap();
    assert_eq!(puzzle.check(), Err("the solution breaks no property".to_string()));
}
