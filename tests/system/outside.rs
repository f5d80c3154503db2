//! Uses Synod from outside of this workspace. Installs the programs with the commands in
//! `docs/how-to/install.md`, and runs a demo with them. Builds a crate from the examples in `docs/how-to/embed.md`: its
//! tests must pass, and deliberate bugs must be found, with seeds that reproduce them. The crate is built as a user's is: by
//! git URL, with the newest dependencies, and with Cargo's default profile. So is the README's program, also against the
//! packages that would be published.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

/// A cache with a bug: it never refreshes a value that it has read.
const PLANTED: &str = r#"
use std::collections::HashMap;

use synod::raw::TxnOp;
use synod::testing::TestCluster;
use synod::testing::history::{Outcome, alone};
use synod::{Client, TxnReply, TxnResult};

struct Cache {
    client: Client,
    known: HashMap<Vec<u8>, Option<Vec<u8>>>,
}

impl Cache {
    async fn get(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        if !self.known.contains_key(key) {
            let found = self.client.get(key).await.unwrap();
            self.known.insert(key.to_vec(), found.map(|found| found.value));
        }
        self.known[key].clone()
    }
}

#[tokio::test]
async fn a_cache_in_front_of_the_store() {
    let cluster = TestCluster::builder().groups(1).replicas(1).start().await.unwrap();
    let writer = cluster.client().await.unwrap();
    let recorder = cluster.recorder();
    let mut cache = Cache { client: cluster.client().await.unwrap(), known: HashMap::new() };
    let reader = recorder.new_client();
    let mut rng = cluster.rng("keys");
    for round in 0..20 {
        let key = format!("key-{}", rng.below(3)).into_bytes();
        writer.put(&key, format!("value {round}").as_bytes()).await.unwrap();
        let get = alone(TxnOp::Get { key: key.clone() });
        let outcome = |found: &Option<Vec<u8>>| {
            let found = TxnResult::Value(found.clone().map(|value| (value, 0)));
            Outcome::Replied(TxnReply { held: true, results: vec![found] })
        };
        recorder.record(reader, get, cache.get(&key), outcome).await;
    }
    if let Err(wrong) = cluster.check().all().await {
        panic!("{wrong}");
    }
}
"#;

/// Prints what a run of one seed did. Sixteen further tests start live clusters at once.
const RUNS: &str = r#"
use synod::testing::{Mode, TestCluster, TestResult};

#[tokio::test]
async fn one_seed() -> TestResult {
    let cluster = TestCluster::builder().mode(Mode::Sim).seed(5).start().await?;
    let _fault = cluster.any_fault(&mut cluster.rng("faults")).await?;
    cluster.workload().operations(10).run().await?;
    let world = cluster.world().unwrap();
    println!("RUN {:?} {} {:?}", world.elapsed(), world.bytes_sent(), cluster.recorder().history());
    Ok(())
}

static ALL_STARTED: std::sync::Barrier = std::sync::Barrier::new(16);

macro_rules! live_tests {
    ($($name:ident)*) => { $(
        #[tokio::test]
        async fn $name() -> TestResult {
            let cluster = TestCluster::builder().timeout(std::time::Duration::from_secs(300)).start().await;
            ALL_STARTED.wait();
            cluster?.client().await?.put(b"k", b"v").await?;
            Ok(())
        }
    )* };
}
live_tests!(live_0 live_1 live_2 live_3 live_4 live_5 live_6 live_7);
live_tests!(live_8 live_9 live_a live_b live_c live_d live_e live_f);
"#;

/// Packages for terminals and for whole processes, which a test of a user mustn't compile.
const UNWANTED: [&str; 7] =
    ["clap", "synod-cmdline", "comfy-table", "crossterm", "indicatif", "mimalloc", "tracing-subscriber"];

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_path_buf()
}

fn page(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

/// Returns the code blocks in this language.
fn blocks<'a>(text: &'a str, language: &str) -> Vec<&'a str> {
    let start = format!("```{language}\n");
    text.split(&start).skip(1).map(|rest| rest.split_once("```").expect("it ends").0).collect()
}

/// Returns the target directory of this build.
fn target() -> PathBuf {
    std::env::current_exe().unwrap().ancestors().nth(3).unwrap().to_path_buf()
}

/// Returns the directory for what the tests of this file build. It stays the same, so that a second run has less to
/// build.
fn place() -> PathBuf {
    target().join("outside")
}

/// Runs a command, which must succeed, and returns its stdout.
fn run(command: &mut Command) -> String {
    let output = command.stdin(Stdio::null()).output().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(output.status.success(), "{command:?}: {}\n{stdout}\n{stderr}", output.status);
    stdout
}

/// Commits the files of this tree to a new repository, and returns its URL. The repository of the tree itself
/// lacks changes that aren't committed.
fn publish() -> &'static str {
    static URL: OnceLock<String> = OnceLock::new();
    URL.get_or_init(commit_tree)
}

fn commit_tree() -> String {
    let dir = place().join("synod");
    let _absent = fs::remove_dir_all(&dir);
    let git = |arguments: &[&str]| {
        let mut git = Command::new("git");
        // If a hook of git runs this test, these variables name another repository.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("GIT_")) {
            git.env_remove(name);
        }
        // The user's settings may ask for signatures or hooks.
        git.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_NOSYSTEM", "1");
        // The same files give the same commit, for which cargo needn't build anything again.
        let date = "2000-01-01T00:00:00Z";
        git.env("GIT_AUTHOR_DATE", date).env("GIT_COMMITTER_DATE", date);
        git.args(["-c", "user.name=tests", "-c", "user.email=tests@localhost"]);
        git.arg("-C").arg(root()).args(arguments);
        run(&mut git);
    };
    let path = dir.display();
    git(&["init", "--quiet", &path.to_string()]);
    let repository = [&format!("--git-dir={path}/.git"), "--work-tree=."];
    git(&[&repository[..], &["add", "--all"]].concat());
    git(&[&repository[..], &["commit", "--quiet", "--message=The tree under test"]].concat());
    format!("file://{path}")
}

/// Returns the directory of the installed programs.
fn installed() -> &'static Path {
    static BIN: OnceLock<PathBuf> = OnceLock::new();
    BIN.get_or_init(|| {
        let page = page("docs/how-to/install.md");
        let lines: Vec<&str> = page.lines().filter(|line| line.starts_with("cargo install ")).collect();
        assert_eq!(lines.len(), 2, "the page says how to install both programs");
        for line in lines {
            let mut cargo = tests::cargo();
            cargo.args(line.split(' ').skip(1)).args(["--offline", "--force", "--root"]).arg(place());
            cargo.arg("--target-dir").arg(place().join("target"));
            // An optimized build would take much longer.
            for (setting, value) in [("OPT_LEVEL", "0"), ("LTO", "off"), ("DEBUG", "false")] {
                cargo.env(format!("CARGO_PROFILE_DIST_{setting}"), value);
            }
            run(cargo.current_dir(root()));
        }
        place().join("bin")
    })
}

/// Writes the crate of the page, and the further tests.
fn write_crate(dir: &Path) {
    let page = page("docs/how-to/embed.md");
    // The page offers a git URL instead of its path. That also works without a clone beside the crate.
    let url = publish();
    let manifest =
        blocks(&page, "toml")[0].replace(r#"path = "../synod/crates/synod""#, &format!(r#"git = "{url}""#));
    assert!(manifest.contains(url), "the page says where the crate is");
    fs::create_dir(dir.join("src")).unwrap();
    fs::create_dir(dir.join("tests")).unwrap();
    let examples = blocks(&page, "rust");
    for (path, text) in [
        ("Cargo.toml", manifest.as_str()),
        ("src/lib.rs", ""),
        ("tests/shop.rs", examples[0]),
        ("tests/tickets.rs", examples[1]),
        ("tests/planted.rs", PLANTED),
        ("tests/runs.rs", RUNS),
    ] {
        fs::write(dir.join(path), text).unwrap();
    }
    fs::copy(root().join("rust-toolchain.toml"), dir.join("rust-toolchain.toml")).unwrap();
}

/// Runs a command line in the crate, and returns whether it succeeded, and its output.
fn shell(dir: &Path, line: &str) -> (bool, String) {
    let mut command = Command::new("sh");
    command.args(["-c", line]).current_dir(dir).stdin(Stdio::null());
    // Nothing of this test's own build may reach the user's.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_PROFILE_", "SYNOD_"]
            .iter()
            .any(|prefix| text.starts_with(prefix))
        {
            command.env_remove(name);
        }
    }
    command.env("CARGO_TARGET_DIR", place().join("crate")).env("RUST_BACKTRACE", "0");
    let output = command.output().unwrap();
    (output.status.success(), [&output.stdout[..], &output.stderr].map(String::from_utf8_lossy).concat())
}

fn passes(dir: &Path, line: &str) -> String {
    let (has_passed, words) = shell(dir, line);
    assert!(has_passed, "{line}: {words}");
    words
}

/// Runs a test that must fail with this message. The command that it prints must fail in the same way.
fn fails_and_replays(dir: &Path, line: &str, message: &str) {
    let replay_after = |line: &str| {
        let (has_passed, words) = shell(dir, line);
        assert!(!has_passed, "{line}: {words}");
        assert!(words.contains(message), "{line}: {words}");
        let (_, rest) = words.rsplit_once("replay with: ").expect(&words);
        rest.lines().next().unwrap().to_string()
    };
    let replay = replay_after(line);
    assert_eq!(replay_after(&replay), replay);
}

#[test]
#[ignore = "outside: builds both programs"]
fn installed_programs_run_a_demo_from_any_directory() {
    let elsewhere = tempfile::tempdir().unwrap();
    let mut kvctl = Command::new(installed().join("kvctl"));
    kvctl.args(["demo", "--base-port", "0", "--exec", "put a 1; get a"]).current_dir(elsewhere.path());
    assert_eq!(run(&mut kvctl), "1 byte, version 1\n1\n");
}

#[test]
#[ignore = "outside: builds a crate of its own"]
fn a_crate_of_ones_own_tests_with_it_and_finds_planted_bugs() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    write_crate(dir);
    let packages = passes(dir, "cargo tree --prefix none");
    for name in UNWANTED {
        assert!(!packages.lines().any(|line| line.split(' ').next() == Some(name)), "the crate needs {name}");
    }

    assert!(passes(dir, "cargo test --test shop").contains("2 passed"));
    // The crate has no `kvserver`. In mode Process it uses the installed one.
    let server = installed().join("kvserver").display().to_string();
    let in_processes =
        format!("SYNOD_MODE=process SYNOD_KVSERVER='{server}' cargo test --test shop an_order_survives");
    assert!(passes(dir, &in_processes).contains("1 passed"));
    assert!(
        passes(dir, "ulimit -Sn 1024; cargo test --test runs live_ -- --test-threads 16")
            .contains("16 passed")
    );

    let run = || {
        let words = passes(dir, "cargo test --test runs one_seed -- --nocapture");
        words.split_once("RUN ").expect(&words).1.lines().next().unwrap().to_string()
    };
    let first = run();
    for _ in 1..50 {
        assert_eq!(run(), first);
    }

    fails_and_replays(dir, "SYNOD_MODE=sim cargo test --test planted", "isn't linearizable");
    fails_and_replays(dir, "cargo test --test tickets", "both clients issued this number");
    assert!(shell(dir, "cargo test --test tickets").1.contains("FAULT a client is cut off (client 1)"));
    assert!(
        shell(dir, "SYNOD_MODE=sim cargo test --test planted")
            .1
            .contains("faults and calls until the violation:")
    );
    let tickets = dir.join("tests/tickets.rs");
    let repaired =
        fs::read_to_string(&tickets).unwrap().replace("transact(write)", "transact(claim.guard(write))");
    fs::write(tickets, repaired).unwrap();
    assert!(passes(dir, "cargo test --test tickets -- --nocapture").contains("100 seeds passed"));
}

/// Builds the README's program in a crate named `client`, which must not need the packages of a server.
fn build_client(dependency: &str) {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let package = "[package]\nname = \"client\"\nversion = \"0.1.0\"\nedition = \"2024\"";
    let tokio = r#"tokio = { version = "1", features = ["macros", "rt"] }"#;
    fs::write(dir.join("Cargo.toml"), format!("{package}\n[dependencies]\n{tokio}\n{dependency}")).unwrap();
    fs::create_dir(dir.join("src")).unwrap();
    fs::write(dir.join("src/main.rs"), page("examples/shop.rs")).unwrap();
    fs::copy(root().join("rust-toolchain.toml"), dir.join("rust-toolchain.toml")).unwrap();
    passes(dir, "cargo build");
    let packages = passes(dir, "cargo tree --prefix none");
    let names: BTreeSet<_> = packages.lines().filter_map(|line| line.split(' ').next()).collect();
    let own: Vec<_> = names.iter().filter(|name| name.starts_with("synod")).copied().collect();
    assert_eq!(own, ["synod", "synod-base", "synod-client", "synod-types", "synod-wire"]);
    assert!(!names.contains("axum"));
}

#[test]
#[ignore = "outside: builds a crate of its own"]
fn a_crate_named_client_builds_against_a_git_url() {
    build_client(&format!(r#"synod = {{ git = "{}" }}"#, publish()));
}

#[test]
#[ignore = "outside: packages the crates, and builds them"]
fn the_packages_are_complete_and_a_crate_named_client_builds_against_them() {
    let metadata =
        run(tests::cargo().args(["metadata", "--no-deps", "--format-version=1"]).current_dir(root()));
    let metadata: serde_json::Value = serde_json::from_str(&metadata).unwrap();
    let published =
        metadata["packages"].as_array().unwrap().iter().filter(|package| package["publish"].is_null());
    let names: Vec<&str> = published.map(|package| package["name"].as_str().unwrap()).collect();
    assert!(names.iter().all(|name| name.starts_with("synod")), "{names:?}");

    // Cargo's own verification would build the dependencies again for each package, because their features differ.
    let mut package = tests::cargo();
    package.args(["package", "--locked", "--allow-dirty", "--no-verify", "--target-dir"]).arg(place());
    run(package.args(names.iter().flat_map(|name| ["-p", name])).current_dir(root()));
    let unpacked = place().join("unpacked");
    let _absent = fs::remove_dir_all(&unpacked);
    fs::create_dir_all(&unpacked).unwrap();
    let version = env!("CARGO_PKG_VERSION");
    let mut patches = "[patch.crates-io]\n".to_string();
    for name in &names {
        let archive = place().join(format!("package/{name}-{version}.crate"));
        // With the dates of the archive, Cargo would keep what it has built from earlier files.
        run(Command::new("tar").arg("-xmf").arg(archive).current_dir(&unpacked));
        patches += &format!("{name} = {{ path = {:?} }}\n", unpacked.join(format!("{name}-{version}")));
    }
    build_client(&format!("synod = \"{version}\"\n{patches}"));

    let members: Vec<_> = names.iter().map(|name| format!("{name}-{version}")).collect();
    let workspace = format!("[workspace]\nresolver = \"3\"\nmembers = {members:?}\n{patches}");
    fs::write(unpacked.join("Cargo.toml"), workspace).unwrap();
    passes(&unpacked, "cargo check --workspace");
}

#[test]
fn blocks_are_taken_verbatim() {
    let page = "a\n```toml\nx = 1\n```\n```rust\nfn f() {}\n```\n```toml\ny = 2\n```\n";
    assert_eq!(blocks(page, "toml"), ["x = 1\n", "y = 2\n"]);
    assert_eq!(blocks(page, "rust"), ["fn f() {}\n"]);
}
