//! Interrupts replacements of nodes of real processes while clients work.
//!
//! `SYNOD_INTERRUPTIONS` sets the number of interruptions, and `SYNOD_SEED` their times.

use std::thread::sleep;
use std::time::Duration;

use rand::RngExt as _;
use rustix::process::Signal;
use tests::nodes::{TIMEOUT, until};
use tests::replacement::{LOAD, assert_full_strength, cluster, crash, random, start_kvctl};
use tests::work::env_or;

#[test]
#[ignore = "slow: replaces several nodes"]
fn an_interrupted_replacement_ends_by_itself_or_by_the_same_command() {
    let mut nodes = cluster();
    let mut random = random();
    let running = LOAD.start(nodes.all_endpoints());
    let wanted = env_or("SYNOD_INTERRUPTIONS", 4);
    let mut interruptions = 0;
    let mut replacements = 0;
    // Follows the duration of a replacement on this machine, so that all its phases are interrupted.
    let mut window = Duration::from_secs(1);
    while interruptions < wanted {
        let old = nodes.ids()[0];
        let new = nodes.add_registered_node();
        if random.random_bool(0.5) {
            nodes.destroy(old);
        }
        let line = format!("node replace {old} --with {new} --wait --wait-timeout 2m");
        let mut command = start_kvctl(&nodes, &line);
        sleep(window.mul_f64(random.random()));
        if command.is_running() {
            println!("{line}: interruption {interruptions}");
            match interruptions % 4 {
                0 => command.signal(Signal::INT),
                1 => command.signal(Signal::KILL),
                2 => {
                    let leader = nodes.await_leader(0);
                    crash(&mut nodes, leader, &mut random);
                }
                _ => crash(&mut nodes, new, &mut random),
            }
            interruptions += 1;
            window = window.mul_f64(1.05);
            if !command.succeeds() {
                assert_ne!(command.0.wait().unwrap().code(), Some(1), "{line} got stuck");
                command = start_kvctl(&nodes, &line);
            }
        } else {
            window = window.mul_f64(0.7);
        }
        assert!(command.succeeds(), "{line}");
        if nodes.ids().contains(&old) {
            until("the old node drops its replicas", TIMEOUT, || {
                nodes.status(old)?.replicas.is_empty().then_some(())
            });
            nodes.destroy(old);
        }
        assert_full_strength(&nodes);
        replacements += 1;
    }
    let seen = running.finish();
    println!("{interruptions} interruptions in {replacements} replacements; {}", seen.summary());
    seen.assert_right();
    nodes.await_agreement(&nodes.ids());
}
