//! Scripts generated from a seed. The same seed always gives the same script and the same output.

use crate::golden::Language;
use crate::prng::Prng;
use crate::shard::script::Script;

pub mod moves;
pub mod transactions;

/// Number of random commands in a script.
const STEPS: u64 = 150;

/// The settings of a cluster of four shards that both kinds of scripts vary.
fn cluster(prng: &mut Prng) -> String {
    let chunk = *prng.pick(&[1, 60, 65_536]);
    let lag = *prng.pick(&[0, 1, 2, 100]);
    format!("cluster shards=4 chunk={chunk} lag={lag} rounds={}", prng.between(1, 3))
}

/// The commands that end all faults.
fn calm() -> impl Iterator<Item = String> {
    let groups = (1..5).flat_map(|id| [format!("up g{id}"), format!("resume g{id}")]);
    groups.chain(["up m", "resume moves"].map(String::from))
}

/// Runs the commands of a seed, of which the last must print `end`. Returns all output.
fn run(seed: u64, commands: &[String], end: &str) -> Result<Vec<String>, String> {
    let mut script = Script::default();
    let mut lines = Vec::new();
    for (number, command) in commands.iter().enumerate() {
        let output = script.run(command);
        if let Some(line) = output.iter().find(|line| line.starts_with("violated ")) {
            return Err(format!("seed {seed}: {line}, after\n> {}", commands[..=number].join("\n> ")));
        }
        lines.extend(output);
    }
    match lines.last() {
        Some(line) if line == end => Ok(lines),
        line => Err(format!("seed {seed}: P10: ends with {line:?}, after\n> {}", commands.join("\n> "))),
    }
}
