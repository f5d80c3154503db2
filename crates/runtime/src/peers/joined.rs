//! The nodes that joined the cluster after its first start. A node keeps them in the file `joined`, because its
//! configuration may name only nodes that are gone by the next start.
//!
//! Without the file, a node finds the others through its configuration and its replica of the shardmaster.

use std::path::Path;

use bincode::{Decode, Encode};
use paxos::codec;
use paxos::ids::{Incarnation, NodeId};

use crate::file_format::FileFormat;
use crate::fs::Fs;
use crate::hosting::Peer;

const SEAL: FileFormat = FileFormat { name: "joined", magic: *b"synod-jn", version: 1 };

/// A node, its data directory, and the address of its peer port.
type Entry = (NodeId, Incarnation, String);

#[derive(Encode, Decode)]
struct Record(Vec<Entry>);

/// Reads the file. Returns no nodes if there is none, or if it is damaged.
pub(crate) fn load(fs: &dyn Fs, dir: &Path) -> Vec<Peer> {
    let record = SEAL.load::<Record>(fs, dir).unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to read the list of nodes that joined later; they will be discovered again");
        None
    });
    let entries = record.map_or_else(Vec::new, |Record(entries)| entries).into_iter();
    entries.map(|(node, incarnation, address)| Peer { node, incarnation, address }).collect()
}

/// Replaces the file.
pub(crate) fn write(fs: &dyn Fs, dir: &Path, peers: &[Peer]) {
    let entry = |peer: &Peer| (peer.node, peer.incarnation, peer.address.clone());
    let record = Record(peers.iter().map(entry).collect());
    if let Err(error) = SEAL.replace(fs, dir, &codec::encode(&record)) {
        tracing::warn!(%error, "failed to save the list of nodes that joined later");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::sim::{Loss, SimFs};

    #[test]
    fn joined_peers_survive_a_restart() {
        let fs = SimFs::new(1);
        let dir = Path::new("/data");
        fs.create_dir(dir).unwrap();
        assert_eq!(load(&fs, dir), []);
        let peer = Peer { node: NodeId(4), incarnation: Incarnation(44), address: "d:1".to_string() };
        write(&fs, dir, std::slice::from_ref(&peer));
        let fs = fs.crash(Loss::All);
        assert_eq!(load(&fs, dir), [peer]);
        fs.remove(&dir.join(SEAL.name)).unwrap();
        fs.create(&dir.join(SEAL.name)).unwrap().write_at(b"something else", 0).unwrap();
        assert_eq!(load(&fs, dir), [], "a damaged file is no reason not to start");
    }
}
