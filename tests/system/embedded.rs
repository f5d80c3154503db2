//! Runs `testcluster` with real processes. The same test runs in all modes, and no process is left, however a
//! test ends.

use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use testcluster::{Builder, Error, Mode, TestCluster};
use tests::cluster::on_processes;
use tests::nodes::{TIMEOUT, until};

/// Set in a child process of the last test. The child starts a cluster, prints its addresses, and aborts.
const ABORT: &str = "SYNOD_TEST_ABORT";

/// A test that runs in every mode.
async fn body(builder: Builder) {
    let cluster = builder.start().await.unwrap();
    let leader = cluster.wait().leader(1).await.unwrap();
    let meanwhile = async {
        let down = cluster.crash(leader).await?;
        cluster.wait().leaders().await?;
        down.heal().await?;
        let paused = cluster.pause(cluster.wait().leader(2).await?).await?;
        cluster.wait().leaders().await?;
        drop(paused);
        let _slow = cluster.slow(1, 2, Duration::from_millis(20)).await?;
        let _lossy = cluster.lossy(5).await?;
        cluster.move_shards(&[0, 2, 4], 2).await?;
        cluster.wait().settled().await
    };
    let ((), summary) = cluster.workload().operations(2_000).during(meanwhile).await.unwrap();
    assert!(summary.done > 0, "{summary:?}");
    cluster.heal().await.unwrap();
    let report = cluster.check().all().await.unwrap();
    assert_eq!((report.replicas, report.shards), (9, 16));
    assert_eq!(cluster.view().await.nodes[&leader].status.as_ref().unwrap().boot, 2);
}

#[tokio::test]
#[ignore = "slow: starts three clusters"]
async fn one_body_runs_in_every_mode() {
    body(TestCluster::builder().mode(Mode::Live).groups(2).seed(7)).await;
    body(on_processes().seed(7)).await;
    // This mode comes last, because it pauses the clock of the runtime.
    body(TestCluster::builder().mode(Mode::Sim).groups(2).seed(7)).await;
}

#[tokio::test]
async fn a_missing_or_wrong_binary_is_reported() {
    let missing = on_processes().binary("/nowhere/kvserver").start().await.err().unwrap();
    assert!(matches!(missing, Error::NoBinary { .. }), "{missing}");
    let wrong = on_processes().binary("/bin/false").start().await.err().unwrap();
    let text = wrong.to_string();
    assert!(matches!(wrong, Error::Node(..)), "{text}");
    assert!(text.contains("it said nothing"), "{text}");
}

#[test]
fn a_test_that_is_killed_leaves_no_process() {
    if std::env::var_os(ABORT).is_some() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        // The program is found through the environment.
        let cluster = runtime.block_on(TestCluster::builder().mode(Mode::Process).seed(1).start()).unwrap();
        println!("\nlistening {} {}", cluster.endpoints().join(" "), cluster.dir().display());
        std::process::abort();
    }
    let mut test = Command::new(std::env::current_exe().unwrap());
    test.args(["--exact", "--nocapture", "embedded::a_test_that_is_killed_leaves_no_process"]);
    test.env(ABORT, "1").env(testcluster::BINARY_VARIABLE, tests::binaries().join("kvserver"));
    let output = test.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let line = text.lines().find_map(|line| line.strip_prefix("listening ")).expect("it got so far");
    let (endpoints, dir) = line.rsplit_once(' ').unwrap();
    let is_listening = || endpoints.split(' ').any(|address| TcpStream::connect(address).is_ok());
    until("the end of the nodes", TIMEOUT, || (!is_listening()).then_some(()));
    // The child can't remove its directory. The nodes may write for a moment after their ports are closed.
    until("the removal of the directory", TIMEOUT, || std::fs::remove_dir_all(dir).ok());
}
