//! Starts nodes whose data directories are damaged, truncated, swapped or outdated. The nodes must notice
//! this and report it, and no data may be lost as long as a majority is intact.
//!
//! A damaged node starts while the others are down, so they receive nothing from it before its state is
//! checked. `CUTS` sets the number of lengths to which the last frame is truncated, `FLIPS` how often each
//! kind of file is damaged in each way.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use client::{Client, ClientOptions};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::work::{connect, env_or};
use wire::v1::ReplicaStatus;

const SECTOR: usize = 512;

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

fn replace(from: &Path, to: &Path) {
    fs::remove_dir_all(to).unwrap();
    copy(from, to);
}

/// Returns the paths of all files below a directory.
fn files(below: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(below).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_dir() {
            found.extend(files(&entry.path()));
        } else {
            found.push(entry.path());
        }
    }
    found.sort();
    found
}

/// Returns the recovered state of a node, as the node reports it: promises, end of the log, state hashes, and
/// the newest votes. The checkpoint is left out, because a node may write one as soon as it has started.
fn memory(nodes: &Nodes, id: u32) -> Option<Vec<String>> {
    let describe = |replica: ReplicaStatus| {
        let slots = nodes.slots(id, replica.group)?;
        let slots = slots.iter().filter(|slot| slot.state != "EMPTY");
        let slots = slots.map(|slot| format!("{} {} {}", slot.slot, slot.state, slot.entry));
        Some(format!(
            "g{} b{}.n{} applied {} {} {:?}",
            replica.group,
            replica.promised_round,
            replica.promised_node,
            replica.applied_end,
            replica.state_hash,
            slots.collect::<Vec<_>>()
        ))
    };
    nodes.status(id)?.replicas.into_iter().map(describe).collect()
}

/// Starts a node while the others are down. Returns its recovered state, or its error message.
fn alone(nodes: &mut Nodes, id: u32) -> Result<Vec<String>, String> {
    let before = nodes.node(id).log().len();
    nodes.start_node(id);
    let result = until("it starts or ends", TIMEOUT, || {
        let problem = nodes.status(id).map(|status| status.condition).filter(|condition| condition != "ok");
        if let Some(memory) =
            problem.map_or_else(|| memory(nodes, id).map(Ok), |condition| Some(Err(condition)))
        {
            return Some(memory);
        }
        let status = nodes.ended(id)?;
        let log = nodes.node(id).log()[before..].to_string();
        assert!(!status.success(), "node {id} ended in good order:\n{log}");
        Some(Err(log.lines().rev().find(|line| line.starts_with("error")).unwrap_or(&log).to_string()))
    });
    nodes.kill(&[id]);
    result
}

/// Returns the segment with the last data frame of a log, the offset of the frame, and its length in bytes.
fn last_frame(log: &Path) -> (PathBuf, usize, usize) {
    let mut last = BTreeMap::new();
    for segment in files(log) {
        let bytes = fs::read(&segment).unwrap();
        for at in (SECTOR..bytes.len()).step_by(SECTOR) {
            let is_data = bytes[at..].starts_with(b"SynF") && bytes[at + 4] == 1;
            if is_data {
                // A recycled segment also contains older frames, which have lower numbers.
                let number = u64::from_le_bytes(bytes[at + 8..at + 16].try_into().unwrap());
                let payload = u32::from_le_bytes(bytes[at + 24..at + 28].try_into().unwrap());
                let sectors = (28 + payload as usize).div_ceil(SECTOR - 4);
                last.insert(number, (segment.clone(), at, sectors * SECTOR));
            }
        }
    }
    last.into_values().next_back().unwrap()
}

#[test]
fn the_last_frame_cut_at_any_byte_is_dropped_and_no_more() {
    let mut plan = Plan::new(3).with("--limits.segment=1MiB").proxied();
    plan.groups = 1;
    let mut nodes = Nodes::start(plan);
    let runtime = super::runtime();
    let client = runtime.block_on(super::connect(&nodes));
    let put = |n: u32| runtime.block_on(client.put(b"cut", n.to_string().as_bytes())).unwrap();
    put(1);
    nodes.await_agreement(&nodes.ids());
    // From now on, no other node receives the votes of this one. So none of its later votes can have led to
    // an acknowledgement.
    let mute = super::a_follower(&nodes);
    for id in nodes.ids().into_iter().filter(|id| *id != mute) {
        nodes.links().cut(mute, id);
    }
    put(2);
    nodes.await_agreement(&nodes.ids());
    nodes.kill(&nodes.ids());

    let data = nodes.node(mute).data();
    let base = nodes.dir().join("base");
    copy(&data, &base);
    let whole = alone(&mut nodes, mute).unwrap();
    let (segment, at, length) = last_frame(&base.join("log"));
    let segment = data.join(segment.strip_prefix(&base).unwrap());
    let cuts = usize::try_from(env_or("CUTS", 8)).unwrap().min(length);
    let mut remembered = BTreeMap::new();
    for cut in (0..cuts).map(|n| n * (length - 1) / (cuts - 1).max(1)) {
        replace(&base, &data);
        fs::File::options().write(true).open(&segment).unwrap().set_len((at + cut) as u64).unwrap();
        let memory = alone(&mut nodes, mute).unwrap_or_else(|why| panic!("cut at {cut} of {length}: {why}"));
        assert_ne!(memory, whole, "cut at {cut} of {length}: the frame is still there");
        *remembered.entry(memory).or_insert(0) += 1;
    }
    println!("{cuts} of {length} lengths of the last frame");
    assert_eq!(remembered.len(), 1, "what is left depends on where it was cut: {remembered:#?}");
    nodes.links().heal();
    nodes.start_all();
    let found = runtime.block_on(client.get(b"cut")).unwrap();
    assert_eq!(found.unwrap().value, b"2", "P6: what was acknowledged is lost");
    nodes.await_agreement(&nodes.ids());
}

/// Returns a stopped cluster with a checkpoint on each node. `base` contains copies of the data directories.
fn at_rest(settings: &[&str]) -> (Nodes, PathBuf) {
    let plan = Plan::new(3).with("--limits.segment=1MiB").with("--limits.checkpoint_log=1MiB");
    let mut nodes = Nodes::start(settings.iter().fold(plan, |plan, setting| plan.with(setting)));
    let runtime = super::runtime();
    runtime.block_on(async {
        let client = super::connect(&nodes).await;
        // Writes each key several times, because a checkpoint is due only when the log is larger than the
        // state.
        for n in (0..48).cycle().take(4 * 48) {
            client.put(format!("kept-{n}").as_bytes(), &vec![n; 40_000]).await.unwrap();
        }
    });
    let has_checkpoint = |id: &u32| nodes.node(*id).data().join("CURRENT").exists();
    // Checkpoints have low priority, so they may take a while.
    until("checkpoints", 3 * TIMEOUT, || nodes.ids().iter().all(has_checkpoint).then_some(()));
    nodes.await_agreement(&nodes.ids());
    nodes.kill(&nodes.ids());
    let base = nodes.dir().join("base");
    for id in nodes.ids() {
        copy(&nodes.node(id).data(), &base.join(id.to_string()));
    }
    (nodes, base)
}

/// Checks that all acknowledged values exist.
fn assert_kept(endpoints: Vec<String>) {
    let runtime = super::runtime();
    runtime.block_on(async {
        let client = connect(endpoints).await;
        for n in 0..48 {
            let found = client.get(format!("kept-{n}").as_bytes()).await.unwrap();
            assert!(found.is_some_and(|found| found.value == vec![n; 40_000]), "P6: kept-{n} is lost");
        }
    });
}

/// The bytes of a file in which a bit is flipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Damage {
    OneBit,
    /// One of this number of bytes, but at least one byte in total.
    OneIn(usize),
}

fn damage(file: &Path, how: Damage, random: &mut SmallRng) {
    let mut bytes = fs::read(file).unwrap();
    let count = match how {
        Damage::OneBit => 1,
        Damage::OneIn(bytes_each) => bytes.len().div_ceil(bytes_each),
    };
    for _ in 0..count {
        let at = random.random_range(0..bytes.len());
        bytes[at] ^= 1 << random.random_range(0..8);
    }
    fs::write(file, bytes).unwrap();
}

/// Returns the kind of a file in a data directory, or `None` if its content isn't needed.
fn kind_of(file: &Path) -> Option<&'static str> {
    let name = file.file_name()?.to_str()?;
    let folder = file.parent()?.file_name()?.to_str()?;
    let is_empty = fs::metadata(file).ok()?.len() == 0;
    match (folder, name) {
        _ if is_empty => None,
        // This file contains the node's knowledge of other nodes. Without it, the node collects it again.
        (_, "peers") => None,
        ("log", _) => Some("log"),
        (_, "CURRENT") => Some("CURRENT"),
        (_, "identity") => Some("identity"),
        // Each start writes the prepared marks again.
        (_, name) if name == "lock" || name.starts_with("identity.marked") => None,
        // Left over from a kill before the file was renamed. It is never read.
        (_, name) if name.ends_with(".tmp") => None,
        _ => Some("checkpoint"),
    }
}

#[test]
#[ignore = "slow: restarts a node for each file"]
fn flipped_bits_in_any_file_of_a_minority_are_noticed() {
    let (mut nodes, base) = at_rest(&[]);
    let hurt = 3;
    let data = nodes.node(3).data();
    let whole = alone(&mut nodes, hurt).unwrap();
    let base = base.join("3");
    // Removes unfinished checkpoints, which the next start deletes. The number of the current checkpoint
    // follows the magic number and the version. Here it is below 251 and takes one byte.
    let current = format!("checkpoint-{}", fs::read(base.join("CURRENT")).unwrap()[10]);
    for entry in fs::read_dir(&base).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if name.starts_with("checkpoint-") && name != current {
            fs::remove_dir_all(base.join(name)).unwrap();
        }
    }
    let mut random = SmallRng::seed_from_u64(env_or("FLIP_SEED", 1));
    let mut kinds: BTreeMap<&str, Vec<PathBuf>> = BTreeMap::new();
    for file in files(&base) {
        if let Some(kind) = kind_of(&file) {
            kinds.entry(kind).or_default().push(file.strip_prefix(&base).unwrap().to_path_buf());
        }
    }
    assert_eq!(kinds.len(), 4, "{kinds:?}");
    let mut seen: BTreeMap<_, (u32, u32)> = BTreeMap::new();
    for (kind, files) in &kinds {
        for how in [Damage::OneBit, Damage::OneIn(100_000), Damage::OneIn(10_000), Damage::OneIn(1_000)] {
            for _ in 0..env_or("FLIPS", 1) {
                replace(&base, &data);
                let file = &files[random.random_range(0..files.len())];
                damage(&data.join(file), how, &mut random);
                let counts = seen.entry((*kind, how)).or_default();
                match alone(&mut nodes, hurt) {
                    // The damage hit unused data: a spare segment, a segment that isn't needed, or the end of
                    // one.
                    Ok(memory) => {
                        assert_eq!(memory, whole, "{how:?} in {} went unnoticed", file.display());
                        assert_eq!(*kind, "log", "{how:?} in {} went unnoticed", file.display());
                        counts.1 += 1;
                    }
                    Err(why) => {
                        let is_named =
                            ["log", "checkpoint", "identity"].iter().any(|word| why.contains(word));
                        assert!(why.starts_with("error: "), "{how:?} in {}: {why}", file.display());
                        assert!(is_named, "{how:?} in {}: {why}", file.display());
                        counts.0 += 1;
                    }
                }
            }
        }
    }
    println!("refused, or as if nothing had happened: {seen:#?}");
    assert!(
        seen.values().map(|(refused, _)| refused).sum::<u32>() > 8,
        "nearly nothing was noticed: {seen:?}"
    );
    // With the last damage still in place, this node ends and the others serve.
    replace(&base, &data);
    damage(&data.join("identity"), Damage::OneBit, &mut random);
    nodes.start_all();
    nodes.await_serving(TIMEOUT);
    until("the damaged node ends", TIMEOUT, || nodes.ended(hurt));
    assert_kept(nodes.endpoints());
}

#[test]
#[ignore = "slow: fills two clusters"]
fn stale_swapped_and_foreign_directories_are_refused_by_name() {
    let (mut nodes, base) = at_rest(&[]);
    let of = |id: u32| base.join(id.to_string());
    // Two nodes have each other's directory.
    for (id, other) in [(2, 3), (3, 2)] {
        replace(&of(other), &nodes.node(id).data());
        let why = alone(&mut nodes, id).unwrap_err();
        assert!(why.contains(&format!("belongs to node n{other}, not to node n{id}")), "{why}");
        replace(&of(id), &nodes.node(id).data());
    }
    // Two processes use the same directory at the same time.
    nodes.start_all();
    nodes.await_serving(TIMEOUT);
    let twice = std::process::Command::new(tests::binaries().join("kvserver"))
        .arg("--config")
        .arg(nodes.node(2).data().with_file_name("node.toml"))
        .args(["--listen.client=127.0.0.1:0", "--listen.peer=127.0.0.1:0", "--listen.http=127.0.0.1:0"])
        .output()
        .unwrap();
    let log = String::from_utf8_lossy(&twice.stderr);
    assert!(!twice.status.success(), "{log}");
    assert!(log.contains("is in use"), "{log}");
    // An outdated copy: other nodes know of later starts and votes of this node.
    nodes.kill(&[3]);
    nodes.start_node(3);
    nodes.await_condition(3, "ok");
    nodes.await_agreement(&nodes.ids());
    nodes.kill(&[3]);
    replace(&of(3), &nodes.node(3).data());
    nodes.start_node(3);
    let condition = nodes.await_condition(3, "heard").condition;
    println!("stale: {condition}");
    nodes.await_serving(TIMEOUT);
    assert_kept(nodes.endpoints());
    // The directory of the same node in another cluster.
    nodes.kill(&[3]);
    let (other, theirs) = at_rest(&[]);
    replace(&theirs.join("3"), &nodes.node(3).data());
    drop(other);
    nodes.start_node(3);
    let refused = until("it is refused", TIMEOUT, || {
        let log = nodes.node(3).log();
        log.lines().find(|line| line.contains("of another cluster answers there")).map(str::to_string)
    });
    println!("foreign: {refused}");
    // A new client can't know which of the two clusters is meant. The other nodes serve reads and writes.
    let runtime = super::runtime();
    until("a client refuses the endpoints", TIMEOUT, || {
        let options = ClientOptions { endpoints: nodes.endpoints(), ..ClientOptions::default() };
        runtime.block_on(Client::connect(options)).err().filter(client::Error::is_another_cluster)
    });
    let own = vec![nodes.endpoint(1), nodes.endpoint(2)];
    runtime.block_on(async {
        let client = connect(own.clone()).await;
        for n in 0..48 {
            client.put(format!("later-{n}").as_bytes(), b"").await.unwrap();
        }
    });
    assert_kept(own);
    // The node has groups of its own cluster, but no quorum, because no other node here votes for it.
    let role = nodes.replica(3, 1).map(|replica| replica.role);
    assert_ne!(role.as_deref(), Some("leader"), "a stranger leads");
}
