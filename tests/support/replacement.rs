//! Helpers of the tests that replace nodes of real processes while clients work.

use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value as Json, json};

use crate::nodes::{Nodes, Plan, TIMEOUT, until};
use crate::work::{Load, env_or};
use crate::{Process, kvctl, kvctl_command};

/// Two recorded clients with few operations.
pub const LOAD: Load = Load { clients: 2, keys: 64, pause: Duration::from_millis(50), lost_percent: 0 };
/// The groups of these clusters, including the shardmaster's.
pub const GROUPS: [u32; 3] = [0, 1, 2];
/// Timeout for steps whose duration depends on the number of keys.
pub const LONG: Duration = Duration::from_secs(600);

/// Starts `kvctl` in the background, with these arguments against a cluster.
///
/// # Panics
/// If it can't be started.
pub fn start_kvctl(nodes: &Nodes, line: &str) -> Process {
    let mut command = kvctl_command(&["--timeout", "30s", "-e", &nodes.endpoints().join(",")]);
    Process(command.args(line.split(' ')).stdout(Stdio::piped()).spawn().expect("kvctl starts"))
}

/// Starts three nodes. Only the commands of the test change the members of their groups.
pub fn cluster() -> Nodes {
    Nodes::start(Plan::new(3).with("--spread-after=0s"))
}

/// Returns the random number generator of a test. `SYNOD_SEED` selects another seed.
pub fn random() -> SmallRng {
    let seed = env_or("SYNOD_SEED", 1);
    println!("SYNOD_SEED={seed}");
    SmallRng::seed_from_u64(seed)
}

fn ask(nodes: &Nodes, command: &[&str]) -> Json {
    serde_json::from_str(&kvctl(&nodes.endpoints(), &[&["-o", "json"], command].concat()))
        .expect("kvctl prints JSON")
}

/// Checks that exactly the nodes of the test are the voters of all groups.
///
/// # Panics
/// If they aren't.
pub fn assert_full_strength(nodes: &Nodes) {
    let listed = ask(nodes, &["member", "list"]);
    for group in GROUPS.map(|group| &listed["groups"][group as usize]) {
        assert_eq!((&group["voters"], &group["settled"]), (&json!(nodes.ids()), &json!(true)), "{listed}");
    }
}

/// Kills a node, starts it again, and waits until it answers.
pub fn crash(nodes: &mut Nodes, id: u32, random: &mut SmallRng) {
    nodes.kill(&[id]);
    sleep(Duration::from_millis(random.random_range(0..1000)));
    nodes.start_node(id);
    until("the node answers", TIMEOUT, || nodes.status(id));
}
