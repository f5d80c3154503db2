//! Runs your own scripts: `script FILE` prints the file with the output of every command. If the path
//! contains the word `shard`, the file is a script about shards; if it contains `replication`, it is one
//! about the two small replication protocols. `--mutant NAME` enables a seeded bug.

use std::process::ExitCode;

use scripted::{golden, mutants, replication, script, shard};

fn main() -> ExitCode {
    let mut arguments: Vec<String> = std::env::args().skip(1).collect();
    let mut mutant = None;
    if arguments.first().is_some_and(|first| first == "--mutant") && arguments.len() > 1 {
        match mutants::named(&arguments[1]) {
            Ok(named) => mutant = Some(named),
            Err(error) => {
                eprintln!("script: {error}");
                return ExitCode::from(2);
            }
        }
        arguments.drain(..2);
    }
    if mutant.is_some() && cfg!(not(feature = "mutants")) {
        return mutants::instead("scripted", "example", "script", "dev")
            .map_or(ExitCode::FAILURE, ExitCode::from);
    }
    #[cfg(feature = "mutants")]
    let _on = mutant.map(paxos::mutants::switch_on);
    let mut same = true;
    for path in &arguments {
        match std::fs::read_to_string(path) {
            Ok(recorded) => {
                let replay = if path.contains("shard") {
                    golden::replay::<shard::script::Script>
                } else if path.contains("replication") {
                    golden::replay::<replication::Script>
                } else {
                    golden::replay::<script::Script>
                };
                let fresh = replay(&recorded);
                same &= fresh == recorded;
                print!("{fresh}");
            }
            Err(error) => {
                eprintln!("{path}: {error}");
                return ExitCode::from(2);
            }
        }
    }
    if same { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
