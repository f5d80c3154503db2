//! The named scenarios in `scenarios.txt`, and the learner's earlier counterexamples.

use crate::action::Command;
use crate::setting::Exercise;

/// Maximum number of commands that are taken from an earlier counterexample.
const COMMANDS_MAX: usize = 1000;

/// Returns the name and the commands of each scenario.
pub(super) fn all(exercise: Exercise, earlier: &[String]) -> Vec<(&'static str, Vec<Command>)> {
    let parse = |line: &str| Command::parse(exercise, &line.split_whitespace().collect::<Vec<_>>());
    let mut scenarios = Vec::new();
    for block in include_str!("scenarios.txt").split("\n[").skip(1) {
        let (name, rest) = block.split_once("] ").expect("a scenario begins with its exercise");
        let (title, text) = rest.split_once('\n').expect("a scenario has commands");
        if name == exercise.name() {
            let commands =
                text.trim().split([';', '\n']).map(|line| parse(line).expect("scenarios are valid"));
            scenarios.push((title.trim(), commands.collect()));
        }
    }
    for script in earlier {
        let commands = script.lines().filter_map(|line| parse(line.strip_prefix("> ").unwrap_or(line)));
        // Only the scenario itself makes sure that the nodes had time to finish their work.
        let commands = commands.filter(|command| !matches!(command, Command::KeepOnly(_)));
        scenarios.push(("an earlier counterexample", commands.take(COMMANDS_MAX).collect()));
    }
    scenarios
}
