//! Tests the program `lab` as a browser and a user see it: its routes, its guards and its errors.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};

const HOST: &str = "Host: localhost:9000";
const ORIGIN: &str = "Origin: http://localhost:9000";
const JSON: &str = "Content-Type: application/json; charset=utf-8";
const CATALOG: &str = r#"{"op":"catalog"}"#;

/// A running server.
struct Lab {
    process: Child,
    /// The parts of the printed address.
    host: String,
    path: String,
}

impl Lab {
    fn start(args: &[&str]) -> Lab {
        let process = command(&["--port", "0"]).args(args).stdout(Stdio::piped()).spawn().expect("it starts");
        let mut lab = Lab { process, host: String::new(), path: String::new() };
        let mut line = String::new();
        BufReader::new(lab.process.stdout.as_mut().expect("piped")).read_line(&mut line).expect("it prints");
        let (_, address) = line.trim().split_once("http://").expect("an address");
        let (host, path) = address.split_at(address.find('/').expect("a path"));
        lab.host = host.to_owned();
        lab.path = path.to_owned();
        lab
    }

    /// Sends a request, and doesn't wait.
    fn begin(&self, request: &str, headers: &[&str], body: &str) -> TcpStream {
        let mut stream = TcpStream::connect(&self.host).expect("it listens");
        stream.set_read_timeout(Some(Duration::from_secs(120))).expect("a timeout");
        let length =
            if body.is_empty() { String::new() } else { format!("Content-Length: {}\r\n", body.len()) };
        let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
        let request = format!("{request} HTTP/1.1\r\nConnection: close\r\n{length}{headers}\r\n{body}");
        stream.write_all(request.as_bytes()).expect("it reads");
        stream
    }

    /// Returns the whole response.
    fn send(&self, request: &str, headers: &[&str], body: &str) -> String {
        let mut response = Vec::new();
        self.begin(request, headers, body).read_to_end(&mut response).expect("it responds");
        String::from_utf8_lossy(&response).into_owned()
    }

    fn get(&self, path: &str) -> String {
        self.send(&format!("GET {path}"), &[HOST], "")
    }

    fn post(&self, headers: &[&str], body: &str) -> String {
        self.send("POST /lab/answer", headers, body)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn command(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_lab"));
    command.arg("--no-open").args(args);
    command
}

#[track_caller]
fn expect(response: &str, status: u16, text: &str) {
    assert!(response.starts_with(&format!("HTTP/1.1 {status} ")) && response.contains(text), "{response}");
    assert!(response.contains("content-security-policy: default-src 'none';"), "{response}");
}

#[track_caller]
fn expect_error(args: &[&str], code: i32, text: &str) {
    let output = command(args).output().expect("it starts");
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && message.contains(text), "{output:?}");
}

#[test]
fn it_serves_the_page_the_engine_and_the_manual_and_no_other_file() {
    let lab = Lab::start(&[]);
    assert!(lab.host.starts_with("127.0.0.1:"));
    expect(&lab.get(&lab.path), 200, "text/html");
    expect(&lab.get("/lab"), 303, "location: /lab/");
    expect(&lab.get("/exercises/index.html"), 303, "location: /guide/exercises/index.html");
    expect(&lab.get("/guide/exercises/index.html"), 200, "cargo exercise");
    expect(&lab.get("/lab/engine.js"), 200, "text/javascript");
    expect(&lab.get("/lab/console/app.css"), 200, "text/css");
    expect(&lab.get("/guide/05-one-decision.html"), 200, "<h2 id=\"");
    expect(&lab.get("/guide/pictures/lease.svg"), 200, "style-src 'unsafe-inline'");
    expect(&lab.post(&[HOST, ORIGIN, JSON], CATALOG), 200, "\"lessons\"");
    expect(&lab.post(&[HOST, ORIGIN, JSON], "{"), 200, "\"error\"");
    for path in ["/../Cargo.toml", "/lab/../../Cargo.toml", "/repository/Cargo.lock.html", "/file/0"] {
        expect(&lab.get(path), 404, "no such page");
    }
}

#[test]
fn requests_of_other_pages_are_refused() {
    let lab = Lab::start(&[]);
    for host in ["other.example:9000", "localhost.other.example", "127.0.0.11:9000", "localhost:9000.example"]
    {
        expect(&lab.send("GET /lab/", &[&format!("Host: {host}")], ""), 421, "Open the address");
    }
    expect(&lab.send("GET /lab/", &[], ""), 421, "");
    expect(&lab.send("GET /lab/", &[HOST, "Host: other.example"], ""), 421, "");
    expect(&lab.get("http://other.example/lab/"), 421, "");
    for origin in ["null", "http://other.example:9000", "https://localhost:9000", "http://localhost:9001"] {
        let origin = format!("Origin: {origin}");
        expect(&lab.send("GET /lab/", &[HOST, &origin], ""), 403, "own page");
        expect(&lab.post(&[HOST, &origin, JSON], ""), 403, "own page");
    }
    expect(&lab.post(&[HOST, JSON], ""), 403, "");
    expect(&lab.post(&[HOST, ORIGIN], ""), 415, "");
    for body in ["text/plain", "application/x-www-form-urlencoded", "application/jsonp"] {
        expect(&lab.post(&[HOST, ORIGIN, &format!("Content-Type: {body}")], ""), 415, "application/json");
    }
    expect(&lab.send("PUT /lab/", &[HOST, ORIGIN, JSON], ""), 405, "");
    for length in [lab::REQUEST_BYTES_MAX + 1, 1 << 60] {
        expect(&lab.post(&[HOST, ORIGIN, JSON, &format!("Content-Length: {length}")], ""), 413, "at most");
    }
    let largest = CATALOG.to_owned() + &" ".repeat(lab::REQUEST_BYTES_MAX - CATALOG.len());
    expect(&lab.post(&[HOST, ORIGIN, JSON], &largest), 200, "\"lessons\"");
}

#[test]
fn a_file_in_utf16_opens() {
    let text = "# Größe\r\ncluster nodes=3\r\n";
    let file = tempfile::NamedTempFile::new().unwrap();
    let bytes: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(&file, bytes).unwrap();
    let lab = Lab::start(&[file.path().to_str().unwrap()]);
    expect(&lab.get(&lab.path), 200, &format!("url=/lab/#text={}\"", BASE64_URL_SAFE_NO_PAD.encode(text)));
}

#[test]
fn only_the_key_reaches_an_attached_program_and_it_ends_with_the_server() {
    let folder = tempfile::tempdir().unwrap();
    let [script, pipe] = ["script", "pipe"].map(|name| folder.path().join(name).display().to_string());
    std::fs::write(&script, "exercise paxos\n").unwrap();
    let program = r#"if [ -p "$0" ]; then sleep 600 >"$0" & wait; else echo "it ran" >&2; fi"#;
    let lab = Lab::start(&[&script, "--", "sh", "-c", program, &pipe]);
    let key = format!("Lab-Key: {}", &lab.get(&lab.path).split_once("?key=").unwrap().1[..32]);
    let view = r#"{"op":"view","script":{"world":"exercise","steps":[{"line":"exercise paxos"}]}}"#;
    expect(&lab.post(&[HOST, ORIGIN, JSON, &key], view), 200, "it ran");
    expect(&lab.post(&[HOST, ORIGIN, JSON], view), 200, "\"violation\":null");
    for wrong in ["Lab-Key:", &key[..40], &format!("{}x", &key[..40])] {
        expect(&lab.post(&[HOST, ORIGIN, JSON, wrong], ""), 403, "key isn't valid");
    }

    // Now the program hangs, and its child keeps the pipe open for as long as it lives.
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let _pending = lab.begin("POST /lab/answer", &[HOST, ORIGIN, JSON, &key], view);
    let mut pipe = std::fs::File::open(pipe).unwrap();
    drop(lab);
    let (sender, closed) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(pipe.read_to_end(&mut Vec::new()).is_ok()));
    assert_eq!(closed.recv_timeout(Duration::from_secs(120)), Ok(true));
}

#[test]
fn errors_name_their_cause() {
    let busy = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = busy.local_addr().unwrap().port().to_string();
    expect_error(&["--port", &port], 1, &format!("port {port} is in use"));
    expect_error(&["--port", "70000"], 2, "--port takes a number");
    expect_error(&["a", "b"], 2, "cargo lab [FILE]");
    expect_error(&["--", "node", "a.mjs"], 2, "needs a FILE");

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("script");
    // With the busy port, a server that accepts the file ends, too.
    let args = [file.to_str().unwrap(), "--port", &port];
    expect_error(&args, 1, "script: No such file");
    for (bytes, text) in
        [(&b"# Z\xfcrich\n"[..], "isn't UTF-8 in line 1"), (&[b'#'; 600 << 10], "it has 600 KiB")]
    {
        std::fs::write(&file, bytes).unwrap();
        expect_error(&args, 1, text);
    }
    std::fs::write(&file, "cluster nodes=3\n").unwrap();
    expect_error(&[&args[..], &["--", "true"]].concat(), 1, "isn't the script of an exercise");
}
