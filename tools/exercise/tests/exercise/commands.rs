//! The command line, and the files that it writes.

use std::fs;

use crate::{assert_says, exercise, judge};

#[test]
fn wrong_arguments_name_the_remedy() {
    let folder = tempfile::tempdir().unwrap();
    let run = |line: &str| exercise(folder.path(), &line.split(' ').collect::<Vec<_>>());
    assert_says(&run("list"), 0, &["paxos   One decision         two to three hours"]);
    assert_says(&run("raft -- true"), 2, &["choose from once, backup, paxos, store, move, commit"]);
    assert_says(&run("paxos python3 paxos.py"), 2, &["put your program after `--`"]);
    assert_says(&run("paxos --timeout 0s -- true"), 2, &["such as 30s"]);
    assert_says(&run("paxos --nodes 4 -- true"), 2, &["3 or 5"]);
    assert_says(&run("move --nodes 5 -- true"), 2, &["only `paxos` and `store`"]);
    assert_says(&run("paxos --step reads -- true"), 2, &["only `store` has steps"]);
    assert_says(&run("store --step 1 -- true"), 2, &["election, replication, restarts and reads"]);
    assert_says(&run("new paxos --language go mine"), 2, &["python, javascript and rust"]);
    assert_says(&run("paxos -- ./missing --help"), 1, &["`./missing` didn't start"]);
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[test]
fn new_overwrites_nothing_and_quotes_its_paths() {
    let folder = tempfile::tempdir().unwrap();
    assert_says(&exercise(folder.path(), &["new", "paxos", "it's ä"]), 0, &[r"python3 'it'\''s ä/paxos.py'"]);
    let file = folder.path().join("it's ä/paxos.py");
    fs::write(&file, "mine").unwrap();
    assert_says(&exercise(folder.path(), &["new", "paxos", "--broken", "it's ä"]), 1, &["already exists"]);
    assert_eq!(fs::read_to_string(file).unwrap(), "mine");
}

#[test]
fn an_earlier_counterexample_is_tried_first_and_does_not_blame_a_repair() {
    let folder = tempfile::tempdir().unwrap();
    exercise(folder.path(), &["new", "once", "--broken", "broken"]);
    exercise(folder.path(), &["new", "once", "--reference", "repaired"]);
    let run = |file| judge(folder.path(), "once", &["--runs", "200", "--", "python3", file]);
    assert_says(&run("broken/once.py"), 9, &["random runs", "counterexamples/once-1.txt"]);
    assert_says(&run("broken/once.py"), 9, &["an earlier counterexample", "counterexamples/once-1.txt"]);

    let saved = folder.path().join("counterexamples/once-1.txt");
    let edited = format!("\u{feff}{}", fs::read_to_string(&saved).unwrap().replace('\n', "\r\n"));
    fs::write(saved, edited.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    assert_says(&run("broken/once.py"), 9, &["an earlier counterexample"]);
    assert_says(&run("repaired/once.py"), 0, &["PASSED"]);
}

#[test]
fn a_counterexample_of_five_nodes_does_not_blame_a_solution_for_three() {
    let folder = tempfile::tempdir().unwrap();
    exercise(folder.path(), &["new", "paxos", "--reference", "."]);
    let file = folder.path().join("paxos.py");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(file, text.replace(r#"len(state["nodes"]) // 2 + 1"#, "2")).unwrap();
    let run = |nodes| {
        judge(folder.path(), "paxos", &["--nodes", nodes, "--runs", "50", "--", "python3", "paxos.py"])
    };
    assert_says(&run("5"), 9, &["exercise paxos nodes=5", "random runs"]);
    assert_says(&run("5"), 9, &["an earlier counterexample"]);
    assert_says(&run("3"), 0, &["PASSED", "--nodes 5"]);
}

#[test]
fn a_folder_that_cannot_be_written_does_not_hide_the_verdict() {
    let folder = tempfile::tempdir().unwrap();
    exercise(folder.path(), &["new", "paxos", "."]);
    let verdict =
        judge(folder.path(), "paxos", &["--json", "--save", "paxos.py", "--", "python3", "paxos.py"]);
    assert_says(&verdict, 9, &[r#""property":"Agreement""#, "warning: cannot save"]);
}
