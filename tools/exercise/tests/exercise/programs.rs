//! Programs that break the rules get a message with the cause and the step, and leave no process behind.

use std::io::Read as _;
use std::os::unix::net::UnixListener;
use std::process::Stdio;

use crate::{assert_says, command, exercise, judge};

/// Returns a program for `paxos` that runs a statement at each proposal, and then prints `answer`.
fn program(statement: &str) -> String {
    format!(
        r#"
import json, os, random, socket, sys, time
count = 0
for line in sys.stdin:
    request = json.loads(line)
    body = request["event"]["body"]
    answer = {{"send": []}}
    if body["type"] == "propose":
        body.update(type="propose_ok", in_reply_to=body["msg_id"])
        message = {{"dest": request["event"]["src"], "body": body}}
        answer["send"].append(message)
        {statement}
    print(json.dumps(answer), flush=True)
"#
    )
}

fn verdict(statement: &str) -> (i32, String) {
    judge(tempfile::tempdir().unwrap().path(), "paxos", &["--", "python3", "-c", &program(statement)])
}

#[test]
fn each_fault_is_reported_with_its_cause_and_step() {
    let faults = [
        ("body['ballot']", "KeyError: 'ballot'"),
        ("sys.exit(0)", "ended before it answered (exit status: 0)"),
        ("os.kill(os.getpid(), 9)", "SIGKILL"),
        ("sys.exit(3) if os.fork() else time.sleep(3600)", "(exit status: 3)"),
        ("print('got here')", "print debugging output to stderr. The line was:\n    got here"),
        ("print(body)", "invalid JSON"),
        ("print(json.dumps(body))", "JSON that isn't an answer: unknown field"),
        ("print({})", "JSON without `state`"),
        ("os.write(1, b'\\xff\\n')", "isn't UTF-8"),
        ("answer['state'] = float('nan')", "JSON has no NaN"),
        ("answer['state'] = 'x' * 3000000", "larger than the limit of 256 KiB"),
        ("while True: print('x' * 1000, end='')", "larger than the limit of 256 KiB"),
        ("answer['send'] *= 201", "limit of 200 messages"),
        ("answer['timers'] = ['']", "timer whose name"),
        ("message['dest'] = None", "to `null`, but `dest` must be one of c1, c2, c3, n1, n2, n3"),
        ("del body['type']", "without a `type`"),
        ("answer['disk'] = {'wait': random.random()}", "isn't deterministic"),
        ("count += 1; answer['state'] = {'n': count}", "First: answer.state.n = 1"),
    ];
    for (statement, cause) in faults {
        assert_says(&verdict(statement), 9, &["FAILED: Valid program", "Step 3: n1 received", cause]);
    }
}

#[test]
fn a_malformed_reply_names_the_rule() {
    assert_says(&verdict("del body['in_reply_to']"), 9, &["Step 4: n1 sent", "needs `in_reply_to`"]);
    assert_says(&verdict("body['type'] = 'ok'"), 9, &["must have the type `propose_ok`"]);
    assert_says(&verdict("del body['value']"), 9, &["needs the field `value`"]);
    assert_says(&verdict("body['value'] = 7"), 9, &["No client has proposed that value"]);
}

#[test]
fn unusual_but_valid_output_reaches_the_same_verdict() {
    let statements = [
        "print('\\ufeff' + json.dumps(answer), end='\\r\\n', flush=True); continue",
        "print('noise' * 200000, file=sys.stderr)",
        "body['in_reply_to'] *= 1.0",
        "answer['disk'] = 'x' * 200000",
        "answer['disk'] = json.loads('[' * 300 + ']' * 300)",
        "answer['disk'] = dict.fromkeys(random.sample('stuvw', 5))",
        "answer['disk'] = 10 ** 30 + 1; assert request['disk'] in (None, answer['disk'])",
    ];
    for statement in statements {
        assert_says(&verdict(statement), 9, &["FAILED: Agreement"]);
    }
}

#[test]
fn debugging_output_appears_at_its_step_and_cannot_control_the_terminal() {
    let verdict = verdict("print('seen \\x1b[2J', file=sys.stderr); answer['state'] = {'\\x1b': '\\x9b'}");
    assert_says(&verdict, 9, &["value=\"tea\"\n       printed: seen \u{fffd}[2J"]);
    assert!(!verdict.1.contains(['\x1b', '\u{9b}']));
}

#[test]
fn a_fixed_decision_fails() {
    assert_says(&verdict("body['value'] = 'a'"), 9, &["No client has proposed that value"]);
}

#[test]
fn a_number_that_is_used_as_a_key_gets_a_warning() {
    assert_says(&verdict("answer['disk'] = {'1': 'old', 1: 'new'}"), 9, &["use string keys"]);
}

#[test]
fn a_flood_of_messages_ends_in_a_verdict() {
    let flood = "answer['send'] = [{'dest': 'n2', 'body': {'type': 'propose', 'msg_id': 1}}] * 200";
    assert_says(&verdict(flood), 9, &["FAILED: Progress"]);
}

#[test]
fn a_program_that_hangs_is_stopped() {
    for script in ["sleep 3600", "while :; do echo again >&2; done", "exec >&- 2>&-; sleep 3600"] {
        let args = ["paxos", "--timeout", "20ms", "--", "sh", "-c", script];
        let verdict = exercise(tempfile::tempdir().unwrap().path(), &args);
        assert_says(&verdict, 9, &["Step 1: n1 received", "didn't answer within", "flush"]);
    }
}

#[test]
fn the_program_and_its_children_end_with_the_judge() {
    for is_killed in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(folder.path().join("alive")).unwrap();
        let end = if is_killed { "" } else { "print('oops', flush=True);" };
        let connect =
            "alive = socket.socket(socket.AF_UNIX); alive.connect('alive'); os.fork(); alive.send(b'1')";
        let program = program(&format!("{connect}; {end} time.sleep(600); alive.send(b'left behind')"));
        let args = ["paxos", "--timeout", "20m", "--", "python3", "-c", &program];
        let mut judge = command(folder.path()).args(args).stdout(Stdio::null()).spawn().unwrap();
        let (mut alive, _) = listener.accept().unwrap();
        alive.read_exact(&mut [0]).unwrap();
        if is_killed {
            judge.kill().unwrap();
        }
        judge.wait().unwrap();
        // The socket closes when both processes have ended.
        assert!(!std::io::read_to_string(alive).unwrap().contains("left behind"));
    }
}
