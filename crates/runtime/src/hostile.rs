//! Fuzz tests of the decoders for a node's own files and for messages of peers: identity, log records,
//! Genesis, peer frames.

use std::path::Path;
use std::sync::Arc;

use ::fuzz::run::{Target, Verdict};
use bytes::Bytes;
use paxos::codec;
use paxos::ids::{Ballot, Generation, GroupId, Incarnation, NodeId, Slot};
use paxos::io::Write;
use paxos::limits::Limits;
use paxos::message::{Entry, Message, Payload};
use paxos::quorum::{Membership, Voters};
use paxos::rsm::formats::Formats;
use wire::v1;

use crate::env::Env;
use crate::fs::Fs;
use crate::fs::sim::SimFs;
use crate::genesis::Genesis;
use crate::identity::Identity;
use crate::peers::memory::{Memory, Start};
use crate::peers::{LocalNode, Network, inbound};
use crate::record::{Departure, Joining, LogRecord, Replayed};
use crate::upgrade::{Hold, Upgrade};

const NODE: NodeId = NodeId(3);

fn dir() -> &'static Path {
    Path::new("/data")
}

/// The identity file of a directory that was started once.
fn identity() -> (SimFs, Vec<u8>) {
    let fs = SimFs::new(1);
    fs.create_dir(dir()).unwrap();
    let mut first = Identity::open_on(Arc::new(fs.clone()), dir(), NODE, Incarnation(9)).unwrap();
    first.set_cluster(77).unwrap();
    drop(first);
    let bytes = fs.contents(&dir().join("identity"));
    (fs, bytes)
}

fn opened(fs: &SimFs, bytes: &[u8]) -> Result<(Option<u128>, Incarnation, u64), String> {
    let fs = fs.fork(0);
    fs.put(&dir().join("identity"), Some(bytes.to_vec()));
    let identity = Identity::open_on(Arc::new(fs), dir(), NODE, Incarnation(5)).map_err(|e| e.to_string())?;
    Ok((identity.cluster(), identity.incarnation(), identity.boot()))
}

#[test]
fn fuzz_a_damaged_identity() {
    let (fs, bytes) = identity();
    Target::new("identity_file", vec![bytes]).memory(|_| 1 << 20).run(|bytes| {
        let found = opened(&fs, bytes);
        if let Ok(found) = &found {
            assert_eq!(*found, (Some(77), Incarnation(9), 2), "the directory is who it was");
        }
        Verdict::of(&found)
    });
}

/// Like the test above, but with a valid checksum.
#[test]
fn fuzz_a_forged_identity() {
    let (fs, bytes) = identity();
    Target::new("identity_forged", vec![bytes]).run(|bytes| {
        let mut bytes = bytes.to_vec();
        if let Some((sealed, crc)) = bytes.split_last_chunk_mut::<4>() {
            *crc = crc32c::crc32c(sealed).to_le_bytes();
        }
        Verdict::of(&opened(&fs, &bytes))
    });
}

fn genesis() -> Genesis {
    let voters = [1, 2, 3].map(|node| (NodeId(node), Incarnation(u64::from(node) * 100))).to_vec();
    Genesis::new(voters, vec![GroupId(0), GroupId(1)], b"configuration".to_vec())
}

#[test]
fn fuzz_genesis() {
    Target::new("node_genesis", vec![genesis().encode()]).run(|bytes| {
        let decoded = Genesis::decode(bytes);
        if let Ok(genesis) = &decoded {
            assert_eq!(Genesis::decode(&genesis.encode()).as_ref(), Ok(genesis));
        }
        Verdict::of(&decoded)
    });
}

/// A sequence of log records, replayed as at a start.
#[test]
fn fuzz_log_records() {
    let ballot = Ballot { round: 300, node: NODE };
    let batch = || Entry::Batch(Payload(Bytes::from_static(b"batch")));
    let records = [
        LogRecord::Genesis(genesis()),
        LogRecord::Hosted { voters: vec![NodeId(1), NodeId(2), NODE] },
        LogRecord::Write(Write::Promised(ballot)),
        LogRecord::Write(Write::Accepted { slot: Slot(7), ballot, entry: batch() }),
        LogRecord::Write(Write::Chosen { slot: Slot(6), entry: Entry::Noop }),
        LogRecord::Write(Write::ChosenEnd(Slot(8))),
        LogRecord::State { promised: ballot, chosen_end: Slot(9), trimmed_end: Slot(3) },
        LogRecord::Write(Write::Installed(Slot(12))),
        LogRecord::Dropped,
        LogRecord::Joined(Joining {
            membership: Arc::new(Membership::first(Voters::new([NODE]))),
            before: Departure { promised: ballot, ..Departure::default() },
        }),
        LogRecord::Left(Departure { since: Slot(9), promised: ballot, voted_end: Slot(8) }),
    ];
    let lives = (0..).map(|n| (n % 2, n % 3));
    let log: Vec<_> = lives.zip(records).map(|(life, record)| (life, codec::encode(&record))).collect();
    let seeds = vec![codec::encode(&log), codec::encode(&log[3..5].to_vec())];
    Target::new("log_record", seeds).run(|bytes| {
        type Log = Vec<((u32, u64), Vec<u8>)>;
        let Ok(log) = codec::decode::<Log>(bytes) else { return Verdict::Refused("no log".into()) };
        let mut replayed = Replayed::default();
        let replay = log.iter().try_for_each(|((group, generation), bytes)| {
            if let Ok(record) = codec::decode::<LogRecord>(bytes) {
                assert_eq!(codec::decode::<LogRecord>(&codec::encode(&record)), Ok(record));
            }
            replayed.replay((GroupId(*group), Generation(*generation)), bytes)
        });
        Verdict::of(&replay)
    });
}

/// The shared network state of node 1 of three.
pub(crate) fn network() -> Network {
    let myself = LocalNode {
        joins: false,
        previous_formats: Formats::PREVIOUS,
        node: NodeId(1),
        incarnation: Incarnation(100),
        start: Start { boot: 3, number: 33 },
        address: "a:1".to_string(),
    };
    let upgrade = Upgrade { readable: Formats::NEWEST, in_use: Formats::PREVIOUS, hold: Hold::default() };
    let network =
        Network::new(Env::default(), myself, Limits::default(), Memory::default(), upgrade, Arc::new(|| {}));
    *network.genesis.lock() = Some(genesis());
    network
}

fn frames() -> Vec<v1::PeerFrame> {
    let mut hello = network().hello(Some(NodeId(2)));
    hello.node = 2;
    hello.incarnation = 200;
    hello.boot = 9;
    let holds = vec![v1::HeardPromise { group: 1, round: 300, node: 3, generation: 1, accepted: 7 }];
    hello.heard.clone_from(&holds);
    hello.to = 1;
    hello.heard_boot = 2;
    hello.heard_start = Some(22);
    let ballot = Ballot { round: 300, node: NODE };
    let message: Message<Payload> = Message::Accepted { ballot, slot: Slot(7) };
    let envelope = |message, digest| v1::PeerEnvelope { group: 1, generation: 1, message, digest };
    let digest = v1::StateDigest { applied_end: 7, hash: vec![7; 16].into() };
    let envelopes =
        vec![envelope(codec::encode(&message).into(), None), envelope(Bytes::new(), Some(digest))];
    vec![
        v1::PeerFrame {
            hello: Some(hello),
            holds: holds.clone(),
            room: Some(v1::PeerRoom {
                memory: Some(1 << 30),
                disk_full: true,
                headroom: Some(1),
                pre_voters: vec![3],
            }),
            catch_ups: vec![v1::CatchUp { group: 1, phase: 2, done_bytes: 7, ..v1::CatchUp::default() }],
            ..v1::PeerFrame::default()
        },
        v1::PeerFrame { envelopes, holds, ..v1::PeerFrame::default() },
    ]
}

/// The first frame of a connection and later ones. A node is admitted only if Genesis names it with the same
/// incarnation.
#[test]
fn fuzz_peer_frames() {
    use prost::Message as _;
    let network = Arc::new(network());
    let seeds = frames().iter().map(prost::Message::encode_to_vec).collect();
    Target::new("peer_frame", seeds).run(|bytes| {
        let frame = match v1::PeerFrame::decode(bytes) {
            Ok(frame) => frame,
            Err(error) => return Verdict::Refused(error.to_string()),
        };
        assert_eq!(v1::PeerFrame::decode(&frame.encode_to_vec()[..]).as_ref(), Ok(&frame));
        *network.memory.lock() = Memory::default();
        let admitted = frame.hello.as_ref().map(|hello| network.admit(hello, &Default::default()));
        if let (Some(Ok(node)), Some(hello)) = (&admitted, &frame.hello) {
            assert_ne!(*node, network.myself.node, "nobody else is this node");
            assert_eq!((u64::from(node.0) * 100, hello.protocol), (hello.incarnation, wire::PEER_PROTOCOL));
            assert_eq!(hello.cluster.as_ref(), genesis().cluster.to_be_bytes());
        }
        // An envelope with a digest counts only if it has a valid report.
        let messages = frame.envelopes.iter().filter(|envelope| envelope.digest.is_none()).count();
        let parts = messages + frame.holds.len() + frame.catch_ups.len() + frame.supplied_groups.len();
        let taken = inbound::take(&network, NodeId(2), frame);
        let mut arrived = network.arrivals.take();
        arrived.retain(|arrival| taken.is_err() || !matches!(arrival, inbound::Arrival::Hashes { .. }));
        assert_eq!(arrived.len(), if taken.is_ok() { parts } else { 0 }, "a frame is taken whole, or not");
        match (admitted, taken) {
            (Some(Err(refused)), _) => Verdict::Refused(refused.to_string()),
            (_, Err(reason)) => Verdict::Refused(reason),
            (_, Ok(())) => Verdict::Accepted,
        }
    });
}
