//! Provides earlier releases for tests of compatibility: the files that they wrote, which are in `tests/fixtures/releases/`,
//! and the programs of the previous one.

use std::fs::{self, File};
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use lzma_rust2::XzReader;
use tempfile::TempDir;

/// The environment variable that names a directory with the programs of [`PREVIOUS`].
const PROGRAMS_VARIABLE: &str = "SYNOD_RELEASED_PROGRAMS";

/// The file that is written last into the sources of a release.
const CHECKED_OUT: &str = ".complete";

/// An earlier release.
#[derive(Clone, Copy, Debug)]
pub struct Release {
    /// Its number in the changelog.
    pub version: &'static str,
    /// Its commit.
    pub commit: &'static str,
}

/// The first release.
pub const V0_1: Release = Release { version: "0.1.0", commit: "2e1952b" };
/// The release that added expiry, locks, watches, backups and changes of members.
pub const V0_2: Release = Release { version: "0.2.0", commit: "091a5f5" };
/// The release that added mirrors, tenants, roles, `kvmon`, the crate `service` and the Python package.
pub const V0_3: Release = Release { version: "0.3.0", commit: "653577e" };
/// The release that added bundles, batches, `kvredis` and the exercises.
pub const V0_4: Release = Release { version: "0.4.0", commit: "823103c" };
/// The release that added holds and marks, large transactions, `synod.v2` and the client for asyncio.
pub const V0_5: Release = Release { version: "0.5.0", commit: "050cc13" };
/// The release that added formats 12, queues of locks and saved routing tables.
pub const V0_6: Release = Release { version: "0.6.0", commit: "a01d0f0" };
/// All releases, oldest first.
pub const ALL: [Release; 6] = [V0_1, V0_2, V0_3, V0_4, V0_5, V0_6];
/// The release whose nodes can be in one cluster with those of this build.
pub const PREVIOUS: Release = V0_6;

/// The data directories of a cluster of three nodes after `kill -9`.
pub struct Data {
    /// Contains the directories of the nodes and, from 0.2.0 on, `all.backup`, `w.cursor` and `recording.jsonl`.
    /// From 0.3.0 on, it also has usage samples in `samples`, and a `mirror.toml` whose secondary is the node in `m1`.
    pub dir: TempDir,
    /// The directories of the nodes, in order. Each has a `node.toml` whose `data_dir` is relative, so start
    /// each node in its own directory.
    pub nodes: Vec<PathBuf>,
    /// The configurations, oldest first: their numbers, and the changes that created them, such as `2 join
    /// 3`.
    pub history: Vec<String>,
    /// SHA-256 of the output of `kvctl export --format tsv`, in hexadecimal.
    pub export_sha256: String,
}

impl Release {
    /// Returns the path of one of its files.
    pub fn file(self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/releases").join(self.version).join(name)
    }

    /// Unpacks its data directories. They have checkpoints, recycled log segments, a group that joined and one
    /// that left, a long value, and the empty key. From 0.2.0 on, they also have keys that expire, a watched
    /// prefix, a replaced node and a drained one, from 0.3.0 on a full tenant, and from 0.4.0 on bundles.
    /// The nodes of 0.5.0 have a hold that keeps the formats of 0.4.0, and those of 0.6.0 use formats 12.
    ///
    /// # Panics
    /// If the archive is damaged, or the temporary directory can't be written.
    pub fn data(self) -> Data {
        let text = fs::read_to_string(self.file("data.txt")).expect("the release is in the tree");
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        // The file contains a header, the configurations, the version of `kvctl`, and the hash.
        let lines: Vec<String> = text.lines().map(words).collect();
        let [_, history @ .., _, export_sha256] = &lines[..] else {
            panic!("the file of the release has other lines")
        };
        let dir = self.unpack("data.tar.xz");
        let nodes =
            (1..10).map(|id| dir.path().join(format!("n{id}"))).filter(|path| path.is_dir()).collect();
        Data { dir, nodes, history: history.to_vec(), export_sha256: export_sha256.clone() }
    }

    /// Unpacks one of its archives into a temporary directory.
    ///
    /// # Panics
    /// If the archive is damaged, or the directory can't be written.
    pub fn unpack(self, name: &str) -> TempDir {
        let packed = File::open(self.file(name)).expect("the release is in the tree");
        let dir = tempfile::tempdir().expect("a temporary directory");
        let archive = tar::Archive::new(XzReader::new(BufReader::new(packed), true)).unpack(dir.path());
        archive.expect("the archive of the release can be unpacked");
        dir
    }
}

/// Returns the directory with the `kvctl`, `kvserver` and, for tests, `kvmirror` of [`PREVIOUS`]. Builds them from its
/// commit with this profile, unless `SYNOD_RELEASED_PROGRAMS` names a directory.
///
/// # Panics
/// If the clone lacks the commit, or the build fails.
pub fn binaries(profile: Profile) -> &'static Path {
    static DIRS: [OnceLock<PathBuf>; 2] = [OnceLock::new(), OnceLock::new()];
    DIRS[profile as usize]
        .get_or_init(|| std::env::var_os(PROGRAMS_VARIABLE).map_or_else(|| build(profile), PathBuf::from))
}

/// A profile of Cargo.
#[derive(Clone, Copy, Debug)]
pub enum Profile {
    /// For tests.
    Dev,
    /// For measurements.
    Dist,
}

fn build(profile: Profile) -> PathBuf {
    let this = std::env::current_exe().expect("a test knows its own path");
    let target = this.ancestors().nth(3).expect("tests live in target/<profile>/deps");
    let home = target.join("released").join(PREVIOUS.commit);
    fs::create_dir_all(&home).expect("the target directory is writable");
    // Several test processes may need the programs at once.
    let lock = File::create(home.join("lock")).expect("the target directory is writable");
    lock.lock().expect("the target directory supports locks");
    let source = home.join("source");
    // A build cache may keep the folders without their files. Cargo would then build the enclosing workspace.
    if !source.join(CHECKED_OUT).exists() {
        check_out(&source);
    }
    let (selection, folder): (&[&str], _) = match profile {
        Profile::Dev => (&["--bin", "kvctl", "--bin", "kvserver", "--bin", "kvmirror"], "debug"),
        Profile::Dist => (&["--profile", "dist", "-p", "kvctl", "-p", "kvserver"], "dist"),
    };
    let mut build = crate::cargo();
    build.args(["build", "--quiet", "--locked"]).args(selection).arg("--target-dir").arg(&home);
    let built = build.env("CARGO_BUILD_BUILD_DIR", target).current_dir(source).status().expect("cargo runs");
    assert!(built.success(), "release {} can't be built", PREVIOUS.version);
    home.join(folder)
}

/// Writes the files of the previous release into a new directory.
fn check_out(source: &Path) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let Release { version, commit } = PREVIOUS;
    let archive = Command::new("git").args(["archive", commit]).current_dir(root).output().expect("git runs");
    assert!(
        archive.status.success(),
        "this clone lacks release {version} (commit {commit}): run `git fetch --unshallow`, or set {PROGRAMS_VARIABLE}\n{}",
        String::from_utf8_lossy(&archive.stderr)
    );
    let _may_be_absent = fs::remove_dir_all(source);
    tar::Archive::new(&archive.stdout[..]).unpack(source).expect("the target directory is writable");
    fs::write(source.join(CHECKED_OUT), "").expect("the target directory is writable");
}
