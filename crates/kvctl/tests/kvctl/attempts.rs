//! The shell's message about a write that took several attempts.

use fakecluster::{Act, Fake};

use crate::{run, run_with};

/// Returns the message about the last write that the cluster has received several times.
fn expected_message(cluster: &Fake) -> String {
    let writes = cluster.writes();
    let retried = writes.windows(2).rfind(|pair| pair[0].bytes == pair[1].bytes).unwrap();
    // A busy machine may need more attempts than the script causes.
    let attempts = writes.iter().filter(|write| write.bytes == retried[0].bytes);
    let nodes: Vec<String> = attempts.map(|write| format!("n{}", write.node)).collect();
    format!("{} attempts: {}\n", nodes.len(), nodes.join(", "))
}

#[test]
fn the_shell_lists_the_attempts_of_a_write_on_stderr() {
    let cluster = Fake::start(1);
    cluster.script(1, &[Act::ExecuteAndBreak]);
    let (code, stdout, stderr) = run_with(&cluster, &["shell"], b"incr n\nget n\n");
    assert_eq!((code, stdout.as_str()), (0, "1\n1\n"));
    assert!(stderr.contains(" attempts: n1, "), "{stderr}");
    assert_eq!(stderr, expected_message(&cluster));
}

#[test]
fn a_later_write_of_a_later_command_is_reported() {
    let cluster = Fake::start(1);
    cluster.script(1, &[Act::Serve, Act::Serve, Act::ExecuteAndBreak]);
    let (_, _, stderr) = run_with(&cluster, &["shell"], b"put a 1; del a b");
    assert!(stderr.ends_with(&expected_message(&cluster)), "{stderr}");
}

#[test]
fn json_and_single_commands_have_no_such_message() {
    let cluster = Fake::start(1);
    cluster.script(1, &[Act::ExecuteAndBreak]);
    assert_eq!(run_with(&cluster, &["-o", "json", "shell"], b"incr n").2, "");
    cluster.script(1, &[Act::ExecuteAndBreak]);
    assert_eq!(run(&cluster, &["incr", "n"]).2, "");
}

#[test]
fn the_acknowledgement_of_a_large_reply_is_not_reported() {
    let cluster = Fake::start(1);
    run(&cluster, &["put", "large", &"x".repeat(20_000)]);
    let before = cluster.writes().len();
    cluster.script(1, &[Act::Serve, Act::ExecuteAndBreak]);
    let (code, _, stderr) = run_with(&cluster, &["shell"], b"txn -c 'get large; put a 1'");
    assert_eq!(code, 0, "{stderr}");
    let writes = cluster.writes().split_off(before);
    let attempts = writes.iter().filter(|write| write.bytes == writes[0].bytes).count();
    assert_eq!(stderr.contains("attempts"), attempts > 1, "{stderr}");
}
