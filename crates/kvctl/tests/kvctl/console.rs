//! The console: who may use it, what it serves, when it asks the nodes, and recordings.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use fakecluster::Fake;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use test_helpers::process::Process;

use crate::{TIMEOUT, kvctl, kvctl_at, result_of, run, until};

/// A running console. It is killed when this is dropped.
struct Console {
    process: Process,
    host: String,
    key: String,
}

/// A response that is complete or still arrives.
struct Response {
    status: u16,
    headers: String,
    body: BufReader<TcpStream>,
}

impl Response {
    /// Reads the next part of a stream. Returns `None` at its end.
    fn part(&mut self) -> Option<String> {
        let mut size = String::new();
        self.body.read_line(&mut size).unwrap();
        let size = usize::from_str_radix(size.trim(), 16).unwrap();
        let mut part = vec![0; size + 2];
        self.body.read_exact(&mut part).unwrap();
        part.truncate(size);
        (size > 0).then(|| String::from_utf8(part).unwrap())
    }

    fn text(mut self) -> String {
        if self.headers.contains("transfer-encoding: chunked") {
            return std::iter::from_fn(|| self.part()).collect();
        }
        let mut text = String::new();
        self.body.read_to_string(&mut text).unwrap();
        text
    }

    fn json(self) -> Value {
        assert!(self.headers.contains("content-type: application/json"), "{}", self.headers);
        serde_json::from_str(&self.text()).unwrap()
    }
}

impl Console {
    fn start(cluster: &Fake, args: &[&str]) -> Console {
        Console::of(kvctl(cluster, &[&["-o", "json", "console", "--port", "0"], args].concat()))
    }

    fn of(mut command: Command) -> Console {
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let announced: Value = serde_json::from_str(&line).unwrap();
        let address = announced["address"].as_str().unwrap().strip_prefix("http://").unwrap();
        let (host, key) = address.split_once("/#k=").unwrap();
        Console { process: Process(child), host: host.to_owned(), key: key.to_owned() }
    }

    /// Sends a request with these headers besides `Host`.
    fn send(&self, method: &str, path: &str, headers: &[String], body: &str) -> Response {
        let mut stream = TcpStream::connect(&self.host).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\n{headers}Content-Length: {length}\r\nConnection: close\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut body = BufReader::new(stream);
        let mut headers = String::new();
        while !headers.ends_with("\r\n\r\n") {
            assert!(body.read_line(&mut headers).unwrap() > 0, "{headers}");
        }
        let status = headers[9..12].parse().unwrap();
        Response { status, headers: headers.to_ascii_lowercase(), body }
    }

    fn host_header(&self) -> String {
        format!("Host: {}", self.host)
    }

    fn key_header(&self) -> String {
        format!("Authorization: Bearer {}", self.key)
    }

    fn get(&self, path: &str) -> Response {
        self.send("GET", path, &[self.host_header(), self.key_header()], "")
    }

    fn post(&self, path: &str, body: &str) -> Response {
        let origin = format!("Origin: http://{}", self.host);
        let headers =
            [self.host_header(), self.key_header(), origin, "Content-Type: application/json".to_owned()];
        self.send("POST", path, &headers, body)
    }
}

#[test]
fn only_the_page_with_the_key_is_answered() {
    let cluster = Fake::start(1);
    let console = Console::start(&cluster, &[]);
    let host = console.host_header();
    let key = console.key_header();
    let status = |headers: &[&String], path: &str| {
        let headers: Vec<String> = headers.iter().copied().cloned().collect();
        let response = console.send("GET", path, &headers, "");
        assert!(
            response.headers.contains("content-security-policy: default-src 'none'; "),
            "{}",
            response.headers
        );
        response.status
    };
    assert_eq!(status(&[&host], "/"), 200, "the page itself has no secrets");
    assert_eq!(status(&[&host, &key], "/v1/info"), 200);
    let wrong_key = format!("Authorization: Bearer {}", "0".repeat(32));
    let origin = |port: &str| format!("Origin: http://{}{port}", console.host);
    assert_eq!(status(&[&host, &key, &origin("")], "/v1/info"), 200);
    for (headers, path, expected) in [
        (&[&host][..], "/v1/info", 401),
        (&[&host, &wrong_key], "/v1/info", 401),
        (&[&"Host: evil.example".to_owned(), &key], "/v1/info", 421),
        (&[&"Host: evil.example".to_owned()], "/", 421),
        (&[&host, &key, &origin("0")], "/v1/info", 403),
        (&[&host, &key, &"Origin: null".to_owned()], "/v1/info", 403),
        (&[&host, &key], "/nothing", 404),
        (&[&host, &key], "/../Cargo.toml", 404),
    ] {
        assert_eq!(status(headers, path), expected, "{path} {headers:?}");
    }
    let form = [host, key, origin(""), "Content-Type: text/plain".to_owned()];
    assert_eq!(console.send("POST", "/v1/live/command", &form, r#"{"line":"get a"}"#).status, 415);
}

#[test]
fn no_request_is_answered_without_key_host_and_origin() {
    let cluster = Fake::start(1);
    let console = Console::start(&cluster, &[]);
    let host = console.host_header();
    let key = console.key_header();
    let wrong_key = format!("Authorization: Bearer {}", "0".repeat(32));
    let origin = format!("Origin: http://{}", console.host);
    let evil_host = "Host: evil.example".to_owned();
    let evil_origin = "Origin: http://evil.example".to_owned();
    let json = "Content-Type: application/json".to_owned();
    let refuses = |method: &str, path: &str, headers: &[&String], expected: u16| {
        let headers: Vec<String> = headers.iter().copied().cloned().collect();
        let response = console.send(method, path, &headers, r#"{"line":"get a","rate":20}"#);
        assert_eq!(response.status, expected, "{method} {path} {headers:?}");
        let answer = response.json();
        assert!(answer["error"].is_string() && answer.as_object().unwrap().len() == 1, "{answer}");
    };
    for path in [
        "/v1/info",
        "/v1/live/pictures",
        "/v1/live/events",
        "/v1/live/recording",
        "/v1/live/slot/1/1",
        "/v1/live/locate?key=a",
        "/v1/worlds",
        "/v1/f1/picture",
        "/v1/f1/events",
    ] {
        refuses("GET", path, &[&host], 401);
        refuses("GET", path, &[&host, &wrong_key], 401);
        refuses("GET", path, &[&evil_host, &key], 421);
        refuses("GET", path, &[&host, &key, &evil_origin], 403);
    }
    for path in ["/v1/live/command", "/v1/live/load", "/v1/worlds"] {
        refuses("POST", path, &[&host, &origin, &json], 401);
        refuses("POST", path, &[&host, &origin, &json, &wrong_key], 401);
        refuses("POST", path, &[&evil_host, &origin, &json, &key], 421);
        refuses("POST", path, &[&host, &evil_origin, &json, &key], 403);
        // A page always names itself when it changes something.
        refuses("POST", path, &[&host, &json, &key], 403);
        refuses("POST", path, &[&host, &origin, &key], 415);
    }
}

#[test]
fn a_cluster_that_is_no_demo_is_only_watched() {
    let cluster = Fake::start(1);
    let console = Console::start(&cluster, &[]);
    let info = console.get("/v1/info").json();
    assert_eq!(
        (&info["v"], &info["demo"], &info["load"], &info["worlds"]),
        (&json!(1), &json!(false), &json!(0), &json!(["live"]))
    );
    for (path, body) in [("/v1/live/command", r#"{"line":"put a b"}"#), ("/v1/live/load", r#"{"rate":20}"#)] {
        let refused = console.post(path, body);
        assert_eq!(refused.status, 403, "{path}");
        assert_eq!(refused.json()["error"], "the console is read-only, because this isn't a demo cluster");
    }
    assert_eq!(console.post("/v1/live/command", &"x".repeat(70_000)).status, 413);
    assert!(cluster.writes().is_empty());
}

#[test]
fn no_node_is_asked_before_a_page_is_open() {
    let node = TcpListener::bind("127.0.0.1:0").unwrap();
    node.set_nonblocking(true).unwrap();
    let address = node.local_addr().unwrap().to_string();
    let console = Console::of(kvctl_at(&address, &["-o", "json", "console", "--port", "0"]));
    assert_eq!(console.get("/").status, 200);
    assert_eq!(console.get("/v1/info").status, 200);
    // No event shows that a call will never come. This is longer than the interval between two calls.
    std::thread::sleep(Duration::from_millis(1500));
    assert!(node.accept().is_err(), "nobody watches");

    let _page = console.get("/v1/live/pictures");
    until("the node is asked", || node.accept().is_ok());
}

#[test]
fn a_page_gets_pictures_and_events() {
    let cluster = Fake::start(2);
    let console = Console::start(&cluster, &[]);
    let mut pictures = console.get("/v1/live/pictures?group=2");
    assert!(pictures.headers.contains("content-type: application/x-ndjson"), "{}", pictures.headers);
    let began = Instant::now();
    let picture = loop {
        assert!(began.elapsed() < TIMEOUT, "the nodes aren't shown");
        let picture: Value = serde_json::from_str(&pictures.part().unwrap()).unwrap();
        if picture["nodes"].as_array().unwrap().iter().filter(|node| node["up"] == true).count() == 3 {
            break picture;
        }
    };
    assert_eq!(picture["v"], 1);

    let events = console.get("/v1/live/events").part().unwrap();
    let first: Value = serde_json::from_str(events.lines().next().unwrap()).unwrap();
    assert_eq!(first["n"], 1, "{events}");
    assert!(events.contains(r#""k":"node","up":true"#), "{events}");
    assert_eq!(console.get("/v1/live/events?after=99999999").status, 410);
    let recording = console.get("/v1/live/recording");
    assert!(recording.headers.contains("content-disposition: attachment"), "{}", recording.headers);
    assert!(recording.text().starts_with(r#"{"v":1,"run":""#));

    // What somebody writes into a key is text, whatever it looks like.
    let located = console.get("/v1/live/locate?key=%3Cimg%20src%3Dx%20onerror%3Dalert(1)%3E");
    assert!(located.headers.contains("x-content-type-options: nosniff"));
    let located = located.json();
    assert_eq!(located["key"], "<img src=x onerror=alert(1)>");
    assert!(located["shard"].is_u64() && located["group"].is_u64(), "{located}");
}

#[test]
fn the_number_of_streams_is_limited() {
    let cluster = Fake::start(1);
    let console = Console::start(&cluster, &[]);
    let mut pages: Vec<Response> = (0..8).map(|_| console.get("/v1/live/pictures")).collect();
    assert!(pages.iter_mut().all(|page| page.part().is_some()));
    assert_eq!(console.get("/v1/live/pictures").status, 503);
    pages.pop();
    let began = Instant::now();
    while console.get("/v1/live/pictures").status == 503 {
        assert!(began.elapsed() < TIMEOUT, "a closed page still has its place");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_recording_is_written_and_opened() {
    let cluster = Fake::start(2);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("incident.jsonl");
    let path = file.to_str().unwrap();
    let recording = kvctl(&cluster, &["-o", "json", "console", "--record", path]).spawn().unwrap();
    let began = Instant::now();
    while !std::fs::read_to_string(&file).unwrap_or_default().contains(r#""k":"map""#) {
        assert!(began.elapsed() < TIMEOUT, "nothing is recorded");
        std::thread::sleep(Duration::from_millis(20));
    }
    kill_process(Pid::from_child(&recording), Signal::INT).unwrap();
    let (code, stdout, stderr) = result_of(&recording.wait_with_output().unwrap());
    assert_eq!(code, 0, "{stderr}");
    let done: Value = serde_json::from_str(&stdout).unwrap();
    let lines = std::fs::read_to_string(&file).unwrap();
    assert_eq!(done["events"], lines.lines().count() - 1);
    assert_eq!(done["bytes"], lines.len());

    let console = Console::start(&cluster, &[path]);
    assert_eq!(console.get("/v1/info").json()["worlds"], json!(["f1"]));
    assert_eq!(console.get("/v1/live/pictures").status, 404);
    let again = console.post("/v1/worlds", &lines).json();
    assert_eq!((&again["world"], &again["events"]), (&json!("f2"), &done["events"]));
    let picture = console.get("/v1/f2/picture").json();
    assert_eq!(picture["n"], done["events"]);
    assert_eq!(picture, console.get(&format!("/v1/f1/picture?at={}", done["events"])).json());
    assert_eq!(console.get("/v1/f1/picture?at=1").json()["n"], 1);
    assert_eq!(console.get("/v1/f1/events?after=1").text().lines().count(), lines.lines().count() - 2);
    assert_eq!(console.get("/v1/f3/events").status, 404);
    let wrong = console.post("/v1/worlds", "{\"v\":1}\nnonsense\n");
    assert_eq!(wrong.status, 400);

    let (code, _, stderr) = run(&cluster, &["console", "--record", path]);
    assert!(code == 2 && stderr.contains("already exists"), "{code} {stderr}");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), lines, "it isn't overwritten");
}

#[test]
fn unusable_inputs_are_reported() {
    let cluster = Fake::start(1);
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name).to_string_lossy().into_owned();
    std::fs::write(at("table.tsv"), "a\tb\n").unwrap();
    std::fs::File::create(at("large")).unwrap().set_len(65 << 20).unwrap();
    for (name, exit, part) in
        [("nothing", 2, "No such file"), ("table.tsv", 2, "no recording"), ("large", 8, "64")]
    {
        let (code, stdout, stderr) = run(&cluster, &["console", &at(name)]);
        assert!(code == exit && stdout.is_empty() && stderr.contains(part), "{name}: {code} {stderr}");
        assert!(stderr.contains(name), "{stderr}");
    }
    let nobody = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let (code, _, stderr) =
        result_of(&kvctl_at(&nobody, &["console", "--record", &at("new")]).output().unwrap());
    assert!(code == 5 && stderr.contains("no node answers"), "{code} {stderr}");
    assert!(!directory.path().join("new").exists());
}

#[test]
fn a_console_ends_on_request() {
    let cluster = Fake::start(1);
    for signal in [Signal::INT, Signal::TERM] {
        let mut console = Console::start(&cluster, &[]);
        let _page = console.get("/v1/live/pictures");
        console.process.signal(signal);
        assert_eq!(console.process.0.wait().unwrap().code(), Some(0));
    }
    let console = Console::start(&cluster, &[]);
    let port = console.host.rsplit(':').next().unwrap();
    let (code, _, stderr) = run(&cluster, &["console", "--port", port]);
    assert!(
        code == 1 && stderr.contains("error[PORT_TAKEN]") && stderr.contains("--port 0"),
        "{code} {stderr}"
    );

    let mut command = kvctl(&cluster, &["-o", "json", "console", "--port", "0", "--exit-with-stdin"]);
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert!(line.contains("#k="), "{line}");
    drop(child.stdin.take());
    assert_eq!(child.wait().unwrap().code(), Some(0));
}
