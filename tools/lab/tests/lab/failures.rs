//! Each violation lights the right property, and is explained in plain words. `cargo x record lab` records the banners
//! again, for review.

use lab::catalog;
use lab::diagram::Colour;
use lab::script::{Script, WorldName};
use lab::view::View;
use scripted::prng::Prng;

const RECORD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/banners.txt");
/// The words of the checkers and the code, which the page doesn't explain.
const JARGON: &str =
    "attempt cut digest duties duty epoch fence hash quorum revision seal session staged standby";

fn assert_plain(view: &View) {
    let violation = view.violation.as_ref().unwrap();
    assert!(view.properties.iter().any(|light| light.broken), "{violation:?}");
    assert!(violation.evidence.is_sorted_by_key(|statement| statement.step), "{violation:?}");
    assert_eq!(violation.steps.last(), Some(&violation.step));
    let prose: String = violation.text.split('`').step_by(2).collect();
    assert!(prose.ends_with('.') && !prose.contains(['{', '[', '_', '"', '#']), "{prose}");
    for word in prose.split(|c: char| !c.is_alphanumeric()).filter(|word| word.len() > 1) {
        let is_code = word.starts_with(['s', 'e', 'v']) && word[1..].parse::<u64>().is_ok();
        let is_type = word[1..].contains(char::is_uppercase) || ["Some", "None"].contains(&word);
        assert!(!is_code && !is_type && !JARGON.split(' ').any(|it| it == word), "{word} in: {prose}");
    }
}

fn banner(script: &Script, view: &View) -> String {
    let lights: Vec<&str> = view.properties.iter().filter(|it| it.broken).map(|it| it.name).collect();
    let evidence = view.violation.iter().flat_map(|it| &it.evidence);
    let lines: String =
        evidence.map(|it| format!("  [{}] {}\n", script.steps[it.step].line, it.text)).collect();
    let mark = view.diagram.marks.last().unwrap();
    format!("{}; marked: {} {}\n{lines}", lights.join(", "), view.rows[mark.row].name, mark.caption.text)
}

#[test]
fn each_lesson_and_puzzle_ends_with_its_reviewed_light_and_banner() {
    let catalog = catalog::catalog().unwrap();
    let mut fresh = String::new();
    for entry in catalog.lessons.iter().chain(&catalog.puzzles) {
        for script in catalog::lesson(&entry.name).unwrap().tasks().flat_map(|task| &task.solution) {
            let view = lab::view(script).unwrap();
            if view.violation.is_some() {
                assert_plain(&view);
                let mark = view.diagram.marks.last().unwrap();
                assert_eq!(
                    (mark.n + 1, mark.caption.colour),
                    (script.steps.len(), Colour::Bad),
                    "{}",
                    entry.name
                );
                fresh += &format!("{}: {}", entry.name, banner(script, &view));
            }
        }
    }
    if std::env::var_os("UPDATE_EXPECTED").is_some() {
        std::fs::write(RECORD, &fresh).unwrap();
    }
    let difference = scripted::golden::difference(&std::fs::read_to_string(RECORD).unwrap(), &fresh);
    assert!(difference.is_none(), "{}", difference.unwrap());
}

/// Learners find other ways than the solution. With `--nocapture`, this prints their banners.
#[test]
fn detours_through_a_puzzle_end_in_plain_words_too() {
    let mut violations = 0;
    let puzzles = catalog::catalog().unwrap().puzzles;
    // Each replay of this one writes a thousand keys.
    for entry in puzzles.iter().filter(|entry| entry.name != "puzzles/expires-by-leaves") {
        let puzzle = catalog::lesson(&entry.name).unwrap();
        let solution = puzzle.sections[0].solution.as_ref().unwrap();
        for seed in 0..crate::seeds() {
            // A seeded bug may fail an assertion of the shipped code.
            let Ok((script, view)) = std::panic::catch_unwind(|| {
                let mut prng = Prng::new(seed);
                let mut script = solution.clone();
                let end = prng.between(puzzle.begin.steps.len() as u64, script.steps.len() as u64 - 1);
                let rest = script.steps.split_off(end as usize);
                for _ in 0..3 {
                    script.push(&crate::any_button(&lab::view(&script).unwrap(), &mut prng));
                }
                script.steps.extend(rest);
                let view = lab::view(&script).unwrap();
                (script, view)
            }) else {
                continue;
            };
            if view.violation.is_some() {
                print!("{}: {}", entry.name, banner(&script, &view));
                assert_plain(&view);
                violations += 1;
            }
        }
    }
    assert!(violations >= puzzles.len(), "{violations}");
}

#[test]
fn each_listed_puzzle_has_a_rating_and_every_puzzle_shows_the_code_of_its_bug() {
    let catalog = catalog::catalog().unwrap();
    let listed = include_str!("../../../../docs/guide/puzzles/README.md").matches("\n- [").count();
    for puzzle in &catalog.puzzles[..listed] {
        let rating = puzzle.rating.as_ref().expect(&puzzle.name);
        assert!(["easy", "medium", "hard"].contains(&rating.grade) && rating.moves > 0, "{puzzle:?}");
    }
    for bug in &catalog.bugs {
        let mutant = paxos::mutants::Mutant::named(bug.name).unwrap();
        let excerpt = bug.code.iter().find(|it| it.file == mutant.place()).expect(bug.name);
        assert!(excerpt.lines[excerpt.marked - excerpt.first].contains(&format!("{mutant:?}")));
    }
}

#[test]
fn the_evidence_invents_no_reply_and_no_holder() {
    let text = |world, commands| crate::play(world, commands).violation.unwrap().text;
    let adopted = text(
        WorldName::Consensus,
        "cluster nodes=3 pre_vote=false; campaign n1; stabilize; propose n1 x; deliver n1->n2 Accept; isolate n1; \
         campaign n2; stabilize; bug minority-quorum; read n1",
    );
    assert!(
        adopted.starts_with("The leader executed `x` in slot 1, so clients may have seen it."),
        "{adopted}"
    );
    let expired = text(
        WorldName::Shard,
        "cluster ttl=1000000; claim c1 0/lock c1 for 1000; tick 1000; claim c2 0/lock c2 for 1000; tick 1000; \
         bug unlock-without-token; txn c1: if 0/lock = v1 then delete 0/lock",
    );
    assert!(expired.ends_with("But that token was no longer valid."), "{expired}");
}
