//! Random runs of the models become scripts that end in the same states. `model/tests/mutants.rs` has the runs that
//! violate a property.

use std::process::Command;

use model::catalog;
use model::counterexample::{self, Ending};
use model::kind::Kind;
use model::search::{Run, World};
use model::wide::Wide;
use scripted::prng::Prng;

/// Number of runs of each model.
const RUNS: u64 = 5;
/// Maximum number of actions in a run.
const ACTIONS_MAX: u64 = 40;

fn random_run<W: World>(bounds: &W::Bounds, seed: u64) -> Run<W> {
    let world = W::new(bounds.clone());
    let mut rng = Prng::new(seed);
    let mut run = Run { steps: world.opening(), end: world.start() };
    for _ in 0..rng.between(1, ACTIONS_MAX) {
        let mut actions = Vec::new();
        world.actions(&run.end, &mut actions);
        while !actions.is_empty() {
            let action = actions.swap_remove(rng.below(actions.len() as u64) as usize);
            let next = world.after(&run.end, &action).expect("no step fails");
            if let Some(next) = next.filter(|next| *next != run.end) {
                run.steps.push((std::mem::replace(&mut run.end, next), action));
                break;
            }
        }
    }
    run
}

#[test]
fn a_script_ends_in_the_same_states_as_its_run() {
    for model in catalog::with_deep().iter().filter(|model| counterexample::is_supported(&model.kind)) {
        for seed in 0..RUNS {
            let recording = match &model.kind {
                Kind::Replicas(bounds) | Kind::Reduced(bounds) => {
                    counterexample::of_replicas(bounds, None, random_run(bounds, seed))
                }
                Kind::Wide(bounds) => {
                    let (_, run) = Wide::new(bounds.clone()).expand(&random_run(bounds, seed));
                    counterexample::of_replicas(&bounds.replicas, None, run)
                }
                Kind::Lease(bounds) => counterexample::of_lease(bounds, None, random_run(bounds, seed)),
                other => panic!("no translation of {other:?}"),
            };
            assert_eq!(
                recording.ending,
                Ending::Unnoticed,
                "{}, seed {seed}:\n{}",
                model.name,
                recording.text
            );
        }
    }
}

#[test]
fn other_models_refuse_to_write_a_script_before_they_search() {
    for name in ["handoff", "primary-and-backup", "all"] {
        let arguments = ["check", name, "--script", concat!(env!("CARGO_TARGET_TMPDIR"), "/refused.txt")];
        let output = Command::new(env!("CARGO_BIN_EXE_model")).args(arguments).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.code(), output.stdout.len()), (Some(2), 0), "{error}");
        assert!(error.contains(&format!("not {name}\nhint: one of consensus, ")), "{error}");
    }
}
