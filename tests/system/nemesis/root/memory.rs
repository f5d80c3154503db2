//! Tests that nodes that have filled a small cgroup can restart within the same memory limit.

use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::root::Cgroup;

use crate::nemesis::memory::{assert_is_full, fill, key, make_room};

const MIB: u64 = 1 << 20;

#[test]
#[ignore = "root: needs cgroups"]
fn a_full_node_starts_again_in_its_memory() {
    // A cgroup can be removed only after its node.
    let mut cgroups = Vec::new();
    let mut nodes = Nodes::plan(Plan::new(3));
    for id in nodes.ids() {
        let cgroup = Cgroup::with_memory(200 * MIB).unwrap();
        nodes.node_mut(id).within = cgroup.command_prefix();
        cgroups.push(cgroup);
    }
    nodes.start_all();
    nodes.await_serving(TIMEOUT);
    let runtime = crate::nemesis::runtime();
    let client = runtime.block_on(crate::nemesis::connect(&nodes));
    let (written, error) = runtime.block_on(fill(&client));
    println!("{written} MB in nodes of 200 MiB, then: {error}");
    assert!(written >= 70, "{written} MB are too few for 200 MiB");
    assert_is_full(&mut nodes, 1, &error);
    for _ in 0..2 {
        nodes.kill(&nodes.ids());
        nodes.start_all();
        // Two leaders may have exceeded the limit together, and then even small writes are refused.
        for n in 0..written {
            let read = || runtime.block_on(client.get(&key(n))).ok();
            assert!(until("a read", TIMEOUT, read).is_some(), "value {n} is lost");
        }
    }
    runtime.block_on(make_room(&client, written));
    nodes.await_agreement(&nodes.ids());
    for id in nodes.ids() {
        assert_eq!(nodes.ended(id), None, "node {id} was killed for its memory");
    }
}
