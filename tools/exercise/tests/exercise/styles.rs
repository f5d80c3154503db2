//! The judge is fair to solutions in other styles and on five nodes, and catches their mistakes.

use exercise::sources::{Language, mistakes_of, program};
use exercise::{Exercise, Rules};

use crate::{assert_says, judge_text};

const STYLES: [(&str, Language); 3] = [
    ("store_ticks", Language::Python),
    ("store_single", Language::JavaScript),
    ("store_lazy", Language::Python),
];

fn check_solution((stem, language): (&str, Language), options: &str) {
    let verdict = judge_text(stem, options, language, &program(stem, language).unwrap().text());
    assert_says(&verdict, 0, &["PASSED"]);
}

fn check_mistakes((stem, language): (&str, Language), nodes: &str, seed: u64) {
    let mut rules = Rules::default();
    rules.set(Exercise::Store, "nodes", nodes).unwrap();
    let mistakes = mistakes_of(stem, language, rules);
    assert!(mistakes.len() >= 3, "{stem}");
    for mistake in mistakes {
        println!("{stem}, {nodes} nodes, seed {seed}: {}", mistake.title);
        let verdict =
            judge_text(stem, &format!("--nodes {nodes} --seed {seed}"), language, &mistake.source.text());
        assert_says(&verdict, 9, &[&format!("FAILED: {}", mistake.property)]);
        if mistake.property != "Progress" && !mistake.title.contains("restart") {
            assert!(!verdict.1.contains(" crashes\n"), "{}", verdict.1);
        }
    }
}

#[test]
fn correct_solutions_pass_a_few_runs() {
    for style in STYLES {
        check_solution(style, "--runs 50");
        check_solution(style, "--runs 30 --nodes 5");
    }
    for stem in ["paxos", "store"] {
        check_solution((stem, Language::Python), "--runs 30 --nodes 5");
        check_solution((stem, Language::JavaScript), "--runs 30 --nodes 5");
    }
}

#[test]
fn mistakes_are_caught_in_each_style_without_unrelated_crashes() {
    for style in STYLES {
        check_mistakes(style, "3", 0);
    }
}

#[test]
fn five_nodes_show_further_mistakes() {
    check_mistakes(("paxos", Language::Python), "5", 0);
    check_mistakes(STYLES[1], "5", 0);
}

#[test]
#[ignore = "endurance: takes about ten minutes; run it after a change to the random runs"]
fn each_style_passes_and_each_mistake_is_caught_at_three_seeds() {
    for style in STYLES {
        for nodes in ["3", "5"] {
            check_solution(style, &format!("--nodes {nodes}"));
            for seed in 0..3 {
                check_mistakes(style, nodes, seed);
            }
        }
    }
}
