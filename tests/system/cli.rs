//! Tests `kvctl` as users and scripts call it: data commands, every exit code, and invalid input on every
//! port.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Output, Stdio};
use std::time::Duration;

use tests::nodes::{TIMEOUT, until};
use tests::{Demo, Process, kvctl_alone, page, stderr};

fn code(output: &Output) -> i32 {
    output.status.code().unwrap_or(-1)
}

#[test]
fn data_verbs_and_their_exit_codes() {
    let demo = Demo::start(&["--groups", "2"]);
    demo.ok(&["put", "name", "synod"]);
    assert_eq!(demo.ok(&["-o", "raw", "get", "name"]), "synod");
    demo.ok(&["append", "name", "!"]);
    assert_eq!(demo.ok(&["-o", "raw", "get", "name"]), "synod!");
    for consistency in ["linearizable", "lease"] {
        assert_eq!(demo.ok(&["--consistency", consistency, "-o", "raw", "get", "name"]), "synod!");
    }
    demo.ok(&["cas", "name", "synod!", "paxos"]);
    let mismatch = demo.kvctl(&["cas", "name", "synod!", "raft"]);
    assert_eq!(code(&mismatch), 4, "{}", stderr(&mismatch));
    assert!(stderr(&mismatch).starts_with("error["), "{}", stderr(&mismatch));
    demo.ok(&["incr", "visits"]);
    assert_eq!(demo.ok(&["incr", "visits", "41"]).split_whitespace().next(), Some("42"));
    let no_number = demo.kvctl(&["incr", "name"]);
    assert!(matches!(code(&no_number), 1 | 4), "{}", stderr(&no_number));
    demo.ok(&["del", "name"]);
    let absent = demo.kvctl(&["get", "name"]);
    assert_eq!(code(&absent), 3, "{}", stderr(&absent));
    let keys: Vec<String> = (0..50).map(|i| format!("k{i:03}")).collect();
    let pairs: Vec<String> = keys.iter().map(|key| format!("{key}={key}")).collect();
    demo.ok(&["mput"].into_iter().chain(pairs.iter().map(String::as_str)).collect::<Vec<_>>());
    let scanned = demo.ok(&["scan", "k", "--keys-only"]);
    assert_eq!(scanned.lines().collect::<Vec<_>>(), keys.iter().map(String::as_str).collect::<Vec<_>>());
    let first = demo.ok(&["scan", "k", "--keys-only", "--limit", "3"]);
    assert_eq!(first.lines().count(), 3);
    let bounded = ["scan", "k", "--start", "k010", "--end", "k013"];
    for mode in [&[][..], &["--paged"]] {
        let scan = |flags: &[&str]| demo.ok(&[&bounded, flags, mode].concat());
        assert_eq!(scan(&["--keys-only", "--reverse"]), "k012\nk011\nk010\n");
        assert_eq!(scan(&["--count"]), "3\n");
    }
    let outside = demo.kvctl(&["scan", "k", "--start", "010", "--end", "013"]);
    assert!(stderr(&outside).contains("no key can lie within these bounds"), "{}", stderr(&outside));
}

#[test]
#[ignore = "slow: waits for elections"]
fn health_tolerates_a_detour_with_tls_and_fails_for_a_node_without_a_path() {
    let demo = Demo::start(&["--groups", "2", "--shards", "4", "--tls"]);
    demo.ok(&["fault", "partition", "1|2"]);
    until("a detour is the only problem", TIMEOUT, || {
        let health = demo.kvctl(&["health"]);
        let says = String::from_utf8_lossy(&health.stdout);
        (code(&health) == 0 && says.contains("directly, so its calls go through n3")).then_some(())
    });
    demo.ok(&["fault", "isolate", "1"]);
    until("the isolated node is named", TIMEOUT, || {
        let health = demo.kvctl(&["health"]);
        (code(&health) == 5 && stderr(&health).contains("n1 can't reach n")).then_some(())
    });
    demo.ok(&["fault", "heal"]);
    demo.ok(&["health", "--wait", "2m"]);
}

#[test]
#[ignore = "slow: waits for an outage"]
fn health_reports_a_degraded_cluster_and_waiting_commands_outlast_an_outage() {
    let demo = Demo::start(&["--groups", "2"]);
    let killed = demo.ok(&["fault", "kill", "leader", "--group", "g2"]);
    let first = format!("n{}", killed.split(' ').nth(1).unwrap());
    let health = demo.ok(&["health", "--wait", "2m"]);
    assert!(health.contains("degraded"), "{health}");
    assert!(health.contains(&format!("{first} is down")), "{health}");

    let killed = demo.ok(&["fault", "kill", "leader", "--group", "shardmaster"]);
    let second = format!("n{}", killed.split(' ').nth(1).unwrap());
    assert_eq!(code(&demo.kvctl(&["health", "--wait", "200ms"])), 5);
    let lines = ["health --wait 2m", "shard move s7 --to g2 --wait"];
    let waiting = lines.map(|line| {
        let mut command = demo.command(&line.split(' ').collect::<Vec<_>>());
        command.args(["--timeout", "1s"]).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().unwrap()
    });
    let waiting = waiting.map(|mut child| {
        let mut notice = [0; 8];
        child.stderr.as_mut().unwrap().read_exact(&mut notice).unwrap();
        assert_eq!(&notice, b"waiting:");
        child
    });
    demo.ok(&["fault", "start", &second]);
    for (line, child) in lines.into_iter().zip(waiting) {
        let output = child.wait_with_output().unwrap();
        assert_eq!(code(&output), 0, "{line}: {}", stderr(&output));
    }
}

#[test]
#[ignore = "slow: waits for elections"]
fn the_former_leader_is_resumed_and_started_by_its_role() {
    let demo = Demo::start(&["--groups", "1"]);
    let changed = |verb, node| {
        let text = demo.ok(&["--timeout", "1m", "-o", "json", "fault", verb, node]);
        serde_json::from_str::<serde_json::Value>(&text).unwrap()["nodes"].clone()
    };
    let paused = changed("pause", "leader");
    assert_eq!(changed("resume", "leader"), paused);
    let killed = changed("kill", "leader");
    assert_eq!(changed("start", "leader"), killed);
    let killed = changed("kill", "n1,n3");
    assert_eq!(changed("start", "all"), killed);
}

#[test]
#[ignore = "slow: waits for a timeout"]
fn a_longer_timeout_gives_a_node_more_time_to_start() {
    let demo = Demo::start(&["--nodes", "5", "--groups", "1"]);
    demo.ok(&["fault", "partition", "n1,n2,n3|n4,n5"]);
    demo.ok(&["fault", "kill", "n4,n5"]);
    let mut patient = Process(demo.command(&["--timeout", "10m", "fault", "start", "n4"]).spawn().unwrap());
    until("the process of n4", TIMEOUT, || {
        let list: serde_json::Value =
            serde_json::from_str(&demo.ok(&["-o", "json", "fault", "list"])).unwrap();
        (list["nodes"][3]["process"] == "runs").then_some(())
    });
    // The second command begins later, and gives up first.
    let output = demo.kvctl(&["--timeout", "12s", "fault", "start", "n5"]);
    assert!(stderr(&output).contains("node 5 is running but isn't ready"), "{}", stderr(&output));
    demo.ok(&["fault", "heal"]);
    assert!(patient.succeeds());
}

#[test]
fn the_help_of_kvserver_wraps_below_the_names_of_its_settings() {
    let mut command = std::process::Command::new(tests::binaries().join("kvserver"));
    let output = command.arg("--help").env("COLUMNS", "80").output().unwrap();
    let help = String::from_utf8(output.stdout).unwrap();
    assert!(help.lines().all(|line| line.chars().count() <= 80), "{help}");
    let (_, settings) = help.split_once("Settings, ").unwrap();
    assert!(
        settings.lines().skip(1).all(|line| line.starts_with("  --") || line.starts_with("    ")),
        "{help}"
    );
}

/// Commands that users of etcdctl, redis-cli and consul type out of habit: the command, its exit code, and a
/// part of its output.
const TYPED: &[(&str, i32, &str)] = &[
    ("put visits 7", 0, "1 byte,"),
    ("decr visits", 2, "kvctl incr KEY -1"),
    ("incr visits -1", 0, "6"),
    ("set user/a 1", 0, "version"),
    ("set user/b 2", 0, "version"),
    ("ls", 2, "kvctl scan --keys-only"),
    ("keys", 2, "kvctl scan --keys-only"),
    ("exists visits", 2, "kvctl get KEY"),
    ("mset a 1 b 2", 2, "kvctl mput KEY=VALUE"),
    ("get --prefix user/", 0, "user/a\t1\nuser/b\t2"),
    ("rm user/b", 0, "removed"),
    ("del --prefix user/", 0, "1 key with prefix"),
    ("get user/a", 3, "absent"),
    ("member list", 0, "as desired"),
    ("endpoint health", 2, "kvctl health"),
    ("snapshot save backup.db", 2, "kvctl export"),
    ("subscribe visits", 2, "kvctl watch"),
    ("lock visits", 4, "is held by"),
    ("unlock visits", 2, "kvctl lock NAME -- COMMAND"),
    ("setnx visits 1", 2, "kvctl cas --absent"),
    ("ttl visits", 0, "never expires"),
    ("put visits", 2, "kvctl put KEY -"),
    ("-e HOST get visits", 2, "isn't host:port"),
    ("--timeout 0s get visits", 2, "must be greater than zero"),
    ("bench --value-bytes 99999999999", 2, "is not in 0..=8388608"),
    ("cas visits 5 8", 4, "nothing was written"),
    ("cas nokey 5 6", 4, "the key is absent"),
    ("fault isolate --node 1", 0, "node 1 is cut off"),
    ("fault heal", 0, "all links restored"),
    ("fault isolate 1", 0, "node 1 is cut off"),
    ("fault heal", 0, "all links restored"),
    ("fault pause 1", 0, "node 1"),
    ("fault resume --node 1", 0, "node 1"),
    ("member transfer-leader --group 77", 5, "there is no group 77"),
    ("log show --group 77", 3, "group 77"),
    ("trace --group g77", 3, "there is no group 77"),
    ("log show --group shardmaster --slot s0 --node leader", 0, "shardmaster on n"),
    ("explain visits", 0, "incr \"visits\" -1"),
    ("explain --shard s0", 0, "it has never moved"),
    ("explain --shard 9999", 3, "there is no shard 9999"),
    ("explain visits --shard 0", 2, "--shard"),
    ("trace --last 10000 --group shardmaster", 0, " role leader b"),
    ("trace --last 5 --group g77", 3, "there is no group 77"),
    ("trace --last 0", 2, "is not in 1..=10000"),
    ("config history", 0, "genesis"),
    ("health", 0, "healthy"),
    ("bench --seconds 1 --keys 50 --clients 4", 0, "ops/s"),
];

#[test]
fn commands_as_people_type_them() {
    let demo = Demo::start(&["--groups", "2"]);
    for (line, exit, part) in TYPED {
        let output = demo.kvctl(&line.split(' ').collect::<Vec<_>>());
        let text = [&output.stdout[..], &output.stderr].concat();
        let text = String::from_utf8(text).unwrap();
        assert_eq!(code(&output), *exit, "{line}: {} {text}", code(&output));
        assert!(text.contains(part), "{line}: {} {text}", code(&output));
    }
    assert_eq!(demo.ok(&["scan", "--keys-only"]), "visits\n", "what bench wrote is gone");
    let url = format!("http://{}", demo.port(1, "client"));
    assert_eq!(demo.ok(&["-e", &url, "get", "visits"]), "6\n");
    let mut shell = demo.command(&["shell"]);
    let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    shell.stdin.take().unwrap().write_all(b"kvctl get visits\n").unwrap();
    assert_eq!(String::from_utf8(shell.wait_with_output().unwrap().stdout).unwrap(), "6\n");
    let status = demo.ok(&["status"]);
    assert!(status.lines().all(|line| line.trim_end().chars().count() <= 80), "{status}");
    demo.ok(&["fault", "isolate", "2"]);
    until("the cut in the status", TIMEOUT, || {
        demo.ok(&["status"]).contains("n2 is cut off from the leader").then_some(())
    });
}

/// The trace of one write contains the changes on each replica, in chronological order, and no heartbeats.
#[test]
fn a_trace_shows_writes_but_no_heartbeats() {
    let demo = Demo::start(&["--groups", "1"]);
    let file = demo.dir().join("trace");
    let output = std::fs::File::create(&file).unwrap();
    let mut trace = demo.command(&["trace"]).stdout(output).stderr(Stdio::null()).spawn().unwrap();
    let traced = || std::fs::read_to_string(&file).unwrap();
    let is_chosen_everywhere = |key: &str| {
        let text = traced();
        let on = |node| {
            text.lines().any(|line| line.contains(&format!(" g1 n{node} chosen s")) && line.contains(key))
        };
        (1..=3).all(on).then_some(())
    };
    // `kvctl trace` prints nothing when it has connected to a node.
    until("a trace of all nodes", TIMEOUT, || {
        demo.ok(&["put", "warm", "up"]);
        is_chosen_everywhere("\"warm\"")
    });
    demo.ok(&["put", "greeting", "hello"]);
    until("the write on all nodes", TIMEOUT, || is_chosen_everywhere("\"greeting\""));
    rustix::process::kill_process(rustix::process::Pid::from_child(&trace), rustix::process::Signal::INT)
        .unwrap();
    trace.wait().unwrap();

    let traced = traced();
    let lines: Vec<&str> = traced.lines().filter(|line| line.ends_with("put \"greeting\" (5 B)")).collect();
    let count = |part: &str| lines.iter().filter(|line| line.contains(part)).count();
    assert!(count(" propose ") > 0, "{traced}");
    assert!(count(" write Accepted ") >= 2, "{traced}");
    assert_eq!(count(" chosen s"), 3, "{traced}");
    // Only the lines of one node are in order however late they arrive.
    let proposal = lines.iter().find(|line| line.contains(" propose ")).unwrap();
    let leader = proposal.split(' ').nth(2);
    assert_eq!(lines.iter().find(|line| line.split(' ').nth(2) == leader), Some(proposal), "{traced}");
    assert!(traced.lines().all(|line| !line.contains("Heartbeat") && line.as_bytes()[2] == b':'), "{traced}");
}

#[test]
fn bad_usage_and_limits() {
    // A single node stays the leader however long it needs for a large value.
    let demo = Demo::start(&["--groups", "1", "--nodes", "1"]);
    for wrong in
        [&["put", "k"][..], &["--no-such-flag"], &["frobnicate"], &["get", "k", "--consistency", "sloppy"]]
    {
        let output = demo.kvctl(wrong);
        assert_eq!(code(&output), 2, "{wrong:?}: {}", stderr(&output));
    }
    let long_key = "k".repeat((16 << 10) + 1);
    let output = demo.kvctl(&["put", &long_key, "v"]);
    assert_eq!(code(&output), 8, "{}", stderr(&output));
    demo.ok(&["put", &"k".repeat(16 << 10), "v"]);
    let file = demo.dir().join("value");
    let at_file = format!("@{}", file.display());
    std::fs::write(&file, vec![b'v'; 8 << 20]).unwrap();
    demo.ok(&["--timeout", "60s", "put", "large", &at_file]);
    assert_eq!(demo.ok(&["--timeout", "60s", "-o", "raw", "get", "large"]).len(), 8 << 20);
    std::fs::write(&file, vec![b'v'; (8 << 20) + 1]).unwrap();
    let output = demo.kvctl(&["put", "large", &at_file]);
    assert_eq!(code(&output), 8, "{}", stderr(&output));
    assert!(stderr(&output).contains("outcome: not executed"), "{}", stderr(&output));
    let output = demo.kvctl(&["--timeout", "60s", "append", "large", "!"]);
    assert_eq!(code(&output), 8, "an append past the limit: {}", stderr(&output));
    let output = demo.kvctl(&["import", "/no/such/file"]);
    assert!(matches!(code(&output), 1 | 2), "{}", stderr(&output));
    let malformed = demo.dir().join("malformed.jsonl");
    std::fs::write(&malformed, "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\n").unwrap();
    let output = demo.kvctl(&["import", &malformed.display().to_string()]);
    assert_eq!(code(&output), 2, "{}", stderr(&output));
    assert!(stderr(&output).contains("line 2:"), "names the line: {}", stderr(&output));
}

#[test]
fn faults_are_refused_outside_demo_clusters() {
    let output = kvctl_alone(&["fault", "kill", "--node", "1"]);
    assert_eq!(code(&output), 2, "{}", stderr(&output));
}

#[test]
#[ignore = "slow: waits for timeouts"]
fn unavailable_unknown_and_interrupted() {
    let output = kvctl_alone(&["-e", "127.0.0.1:1", "--timeout", "300ms", "put", "k", "v"]);
    assert_eq!(code(&output), 5, "{}", stderr(&output));
    assert!(stderr(&output).contains("outcome: not executed"), "{}", stderr(&output));

    let demo = Demo::start(&["--groups", "1"]);
    demo.ok(&["put", "k", "v"]);
    let mut trace = demo.command(&["trace", "--all"]);
    let mut trace = trace.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut first = [0; 1];
    trace.stdout.as_mut().unwrap().read_exact(&mut first).unwrap();
    rustix::process::kill_process(rustix::process::Pid::from_child(&trace), rustix::process::Signal::INT)
        .unwrap();
    assert_eq!(crate::exit_code(trace.wait().unwrap()), Some(130));

    // With both followers paused, the leader's proposal can't be chosen, so the outcome of the write is
    // unknown.
    let leader = demo.leader(1);
    let followers: Vec<String> = (1..=3).filter(|n| *n != leader).map(|n| n.to_string()).collect();
    for follower in &followers {
        demo.ok(&["fault", "pause", "--node", follower]);
    }
    let mut waiting = demo.command(&["--timeout", "60s", "--node-timeout", "60s", "-o", "json", "status"]);
    let waiting = waiting.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let output = demo.kvctl(&["--timeout", "2s", "append", "k", "!"]);
    assert!(matches!(code(&output), 5 | 6), "{}", stderr(&output));
    let partial = demo.command(&["-o", "json", "status"]).env_remove(tests::NODE_TIMEOUT.0).output().unwrap();
    assert!(!partial.stdout.is_empty(), "{}", stderr(&partial));
    for follower in &followers {
        demo.ok(&["fault", "resume", "--node", follower]);
    }
    // With a longer node timeout, `status` waits until the paused nodes answer.
    let complete = String::from_utf8(waiting.wait_with_output().unwrap().stdout).unwrap();
    assert!(String::from_utf8_lossy(&partial.stdout).contains("no answer in 900 ms"), "{partial:?}");
    assert_eq!(complete.matches("\"up\":true").count(), 3, "{complete}");
    demo.ok(&["--timeout", "20s", "put", "after", "all"]);
    let value = demo.ok(&["-o", "raw", "get", "k"]);
    if code(&output) == 5 {
        assert_eq!(value, "v", "not executed means not executed");
    } else {
        assert!(value == "v" || value == "v!", "{value}");
    }
}

#[test]
fn garbage_on_every_port_leaves_the_node_alive() {
    let demo = Demo::start(&["--groups", "1"]);
    for port in ["client", "peer", "http"] {
        for garbage in [
            &b"\0\xff\xfe\xfd"[..],
            b"GET / HTTP/9.9\r\n\r\n",
            &[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc],
            &[b'A'; 100_000],
        ] {
            let mut stream = TcpStream::connect(demo.port(1, port)).unwrap();
            stream.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
            let _reset = stream.write_all(garbage);
            let _closed = stream.read(&mut [0; 1024]);
        }
        // The HTTP/2 preface, followed by frames that declare the maximum length.
        let mut stream = TcpStream::connect(demo.port(1, port)).unwrap();
        let _reset =
            stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\xff\xff\xff\x00\x00\xff\xff\xff\xff");
    }
    demo.ok(&["put", "still", "here"]);
    let status = demo.ok(&["-o", "json", "status"]);
    assert!(status.contains("\"ok\""), "{status}");
    let http = |path| page(&demo.port(1, "http"), path, "");
    assert!(http("/livez").starts_with("HTTP/1.1 200"));
    assert!(http("/readyz").starts_with("HTTP/1.1 200"));
    assert!(http("/metrics").contains("_total"));
    assert!(http("/api/v1/state").contains("\"v\":1"));
    assert!(http("/no/such/page").starts_with("HTTP/1.1 404"));
}

#[test]
fn import_and_export_are_inverse_and_a_demo_comes_back_with_its_data() {
    let dir = tempfile::tempdir().unwrap();
    let mut demo = Demo::start_in(dir.path(), &["--groups", "2", "--shards", "16"]);
    let ports = demo.endpoints();
    let mut lines: Vec<String> =
        (0..2000).map(|i| format!("{{\"key\":\"key-{i:05}\",\"value\":\"value {i}\"}}\n")).collect();
    lines.push("{\"key\":{\"b64\":\"/wA=\"},\"value\":{\"b64\":\"gIGC\"}}\n".to_string());
    let input = dir.path().join("in.jsonl");
    std::fs::write(&input, lines.concat()).unwrap();
    demo.ok(&["import", &input.display().to_string()]);
    assert_eq!(demo.ok(&["export"]), lines.concat());
    assert!(demo.stop(), "a clean stop ends with 0");
    let demo = Demo::start_in(dir.path(), &[]);
    assert_eq!(demo.endpoints(), ports, "the same ports");
    assert_eq!(demo.ok(&["export"]), lines.concat());
    let located = demo.ok(&["-o", "json", "locate", "key-00001"]);
    assert!(located.contains("\"shard\""), "{located}");
    let log = demo.ok(&["log", "show", "--group", "1"]);
    assert!(log.contains("APPLIED"), "{log}");
}

#[test]
fn a_configuration_with_an_unknown_key_is_refused_with_a_suggestion() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    std::fs::write(&file, "nodes = []\nshardz = 3\n").unwrap();
    let mut check = std::process::Command::new(tests::binaries().join("kvserver"));
    let output = check.args(["config", "check"]).arg(&file).output().unwrap();
    assert_eq!(code(&output), 2, "{}", stderr(&output));
    assert!(stderr(&output).contains("shards"), "{}", stderr(&output));
}
