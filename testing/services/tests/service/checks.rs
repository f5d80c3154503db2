//! Runs `ServiceCheck` on a correct service, and on services with typical mistakes.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::UNIX_EPOCH;

use job_queue::{Command, Queue};
use serde::{Deserialize, Serialize};
use testcluster::ServiceCheck;

fn queue_check() -> ServiceCheck<Queue> {
    ServiceCheck::new(
        |rng| if rng.chance(500) { Command::Push(rng.below(1000).to_string()) } else { Command::Pop },
    )
}

#[test]
#[ignore = "endurance: 2,000 simulations need an optimized build; SEEDS=A..B selects others"]
fn a_queue_survives_2000_seeds_with_changes_of_members() {
    let seeds = std::env::var("SEEDS").unwrap_or("0..2000".into());
    let (first, end) = seeds.split_once("..").unwrap();
    let report = queue_check().seeds(first.parse().unwrap()..end.parse().unwrap()).run().unwrap();
    println!("{report:?}");
    assert!(report.member_changes > 0);
}

#[test]
fn a_seed_repeats_its_simulation() {
    let [first, second] = [(); 2].map(|()| queue_check().seeds(5..6).run().unwrap());
    assert_eq!(first, second, "{first:?} {second:?}");
    assert!(first.member_changes > 0, "{first:?} {second:?}");
    assert!(first.commands > 100, "{first:?} {second:?}");
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Mistakes {
    map: HashMap<u64, u64>,
    shared: Arc<Mutex<u64>>,
    #[serde(skip)]
    unsaved: u64,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Mistake {
    None(u64),
    Clock,
    HashOrder,
    Unsaved,
    Shared,
    Panic,
    /// Only a cluster shows it.
    TaskId,
}

impl service::App for Mistakes {
    const NAME: &str = "mistakes";
    type Command = Mistake;
    type Reply = u64;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, mistake: Mistake) -> u64 {
        match mistake {
            Mistake::None(key) => *self.map.entry(key).or_default() += 1,
            Mistake::Clock => *self.map.entry(0).or_default() = UNIX_EPOCH.elapsed().unwrap().as_secs(),
            Mistake::HashOrder => return self.map.keys().fold(0, |hash: u64, key| hash.rotate_left(7) ^ key),
            Mistake::Unsaved => return std::mem::replace(&mut self.unsaved, 1),
            Mistake::Shared => *self.shared.lock().unwrap() += 1,
            Mistake::Panic => panic!("this panic is part of the test"),
            Mistake::TaskId => return tokio::task::try_id().map_or(0, |id| id.to_string().parse().unwrap()),
        }
        0
    }

    fn query(&self, (): ()) {}
}

fn violation(mistake: Mistake) -> String {
    let check =
        ServiceCheck::<Mistakes>::new(
            move |rng| if rng.chance(200) { mistake } else { Mistake::None(rng.below(9)) },
        );
    check.seeds(0..1).run().err().map(|violation| violation.to_string()).unwrap_or_default()
}

#[test]
fn the_check_names_the_command_that_isnt_deterministic() {
    for (mistake, parts) in [
        (Mistake::HashOrder, ["apply isn't deterministic", "\"HashOrder\" gave the replies"]),
        (Mistake::Unsaved, ["across a checkpoint", "\"Unsaved\""]),
        (Mistake::Shared, ["changed a clone", "\"Shared\""]),
        (Mistake::Panic, ["apply panicked on \"Panic\"", "SYNOD_SEED=0"]),
    ] {
        let message = violation(mistake);
        assert!(parts.iter().all(|part| message.contains(part)), "{parts:?} isn't in {message:?}");
    }
}

#[test]
#[ignore = "slow: simulates three clusters, and lets a second of real time pass"]
fn the_check_finds_clocks_and_differences_between_replicas() {
    assert!(violation(Mistake::Clock).contains("\"Clock\" gave the states"));
    assert!(violation(Mistake::TaskId).contains("on two replicas, \"TaskId\""));
    assert_eq!(violation(Mistake::None(0)), "", "a hash map is fine if nothing depends on its order");
}
