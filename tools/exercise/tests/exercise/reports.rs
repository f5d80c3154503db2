//! Each step of `store` asks only for its part, and a report shows the clearest failure.

use crate::{assert_says, judge_edited};

#[test]
fn the_election_needs_a_majority_and_one_leader_in_each_term() {
    let options = "--step election --runs 200";
    assert_says(&judge_edited("store_starter", options, &[]), 9, &["no majority can have elected it"]);
    let votes_twice = (r#"self.disk["vote"] in (None, src)"#, "True");
    assert_says(&judge_edited("store_ticks", options, &[votes_twice]), 9, &["at most one leader"]);
    assert_says(&judge_edited("store", options, &[]), 0, &["no reply had a `leader_term`"]);
}

#[test]
fn a_partial_solution_passes_its_step_and_fails_the_next() {
    let read = r#"if request["type"] == "read":"#;
    let no_writes = format!("if request['type'] != 'read': return\n        {read}");
    let local_reads = format!(
        "{read} return self.node.send(client, execute(self.state['data'], request))\n        if False:"
    );
    let no_disk = ("raft = Raft(node)", "node.disk = node.state and node.disk; raft = Raft(node)");
    for (step, next, edit) in [
        ("election", "replication", (read, &*no_writes)),
        ("replication", "restarts", no_disk),
        ("restarts", "reads", (read, &*local_reads)),
    ] {
        let run = |step| judge_edited("store_ticks", &format!("--step {step} --runs 60"), &[edit]);
        assert_says(&run(step), 0, &[&format!("--step {next}")]);
        assert_says(&run(next), 9, &["FAILED"]);
    }
}

#[test]
fn a_stall_has_numbered_events_and_final_states() {
    let verdict = judge_edited("commit", "", &[(r#"kind in ("init", "timer")"#, r#"kind == "timer""#)]);
    assert_says(
        &verdict,
        9,
        &["FAILED: Progress", ".10  ", "The final states", "has no timer\n       disk.balance"],
    );
}

#[test]
fn a_stall_names_a_missing_timer() {
    let verdict = judge_edited("once", "", &[("self.timers.append(name)", "pass")]);
    assert_says(&verdict, 9, &["a1 never gets a result. No timer is set"]);
}

#[test]
fn half_a_transfer_is_reported_although_its_client_never_gets_a_result() {
    let no_reply = ("node.send(client, reply", "(client, reply");
    let gives_up = (r#"node.send("coord", {"type": "ask", "txn": disk["lock"]})"#, r#"disk["lock"] = None"#);
    let verdict = judge_edited("commit", "", &[no_reply, gives_up]);
    assert_says(&verdict, 9, &["FAILED: Atomicity", "has no reply yet"]);
    assert!(!verdict.1.contains(" crashes"), "{}", verdict.1);
}

#[test]
fn ticks_are_one_step_of_a_trace() {
    let verdict = judge_edited("store_ticks", "", &[(r#"body["last"] < "#, "[] > ")]);
    assert_says(&verdict, 9, &["n1 timer tick ×10\n"]);
    assert!(!verdict.1.contains("state.elapsed = 5"), "{}", verdict.1);
}
