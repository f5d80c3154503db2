//! Turns the pages of a cluster snapshot into the parts of a backup.

use crate::backup::{Part, Position};
use crate::cluster_snapshot::{ClusterSnapshotAnswer, ClusterSnapshotQuery, Entry, Manifest, Reader};
use crate::ids::GroupRef;
use crate::query::SCAN_BYTES_MAX;
use crate::session::SessionRow;

/// Maximum size of a session row in a backup, in bytes. A part must fit into one log entry.
const ROW_BYTES_MAX: usize = 15 << 20;

/// Reads a cluster snapshot shard by shard: first the keys, then the session rows.
#[derive(Clone, Debug)]
pub struct Export {
    position: Position,
    /// The scan of the current shard.
    keys: Reader,
}

impl Export {
    /// Begins at a position, which is the default one unless an interrupted backup continues.
    pub fn new(manifest: &Manifest, position: Position) -> Export {
        Export { keys: Reader::of_shard(manifest, position.shard, position.key.clone()), position }
    }

    /// The next page to read. `None` at the end.
    pub fn request(&self, manifest: &Manifest) -> Option<(GroupRef, ClusterSnapshotQuery)> {
        let Position { shard, client, .. } = self.position;
        let (group, _) = manifest.copies().get(usize::from(shard.0))?;
        self.keys.request().or(Some((*group, ClusterSnapshotQuery::Sessions { shard, after: client })))
    }

    /// Returns the parts for the requested page. Returns `None` if the answer isn't such a page.
    pub fn take(&mut self, manifest: &Manifest, answer: ClusterSnapshotAnswer) -> Option<Vec<Part>> {
        match (self.keys.request(), answer) {
            (Some((group, _)), ClusterSnapshotAnswer::Entries(entries, end))
                if end || !entries.is_empty() =>
            {
                self.keys.add(group, entries, end);
                let runs = split(self.keys.take(manifest)?).into_iter();
                Some(runs.map(|entries| self.place(Part { entries, ..Part::default() })).collect())
            }
            (None, ClusterSnapshotAnswer::Sessions(mut sessions, last)) => {
                for (_, row) in &mut sessions {
                    row.drop_late_outcomes();
                    shrink(row);
                }
                let part = self.place(Part { sessions, last, ..Part::default() });
                if last {
                    self.keys = Reader::of_shard(manifest, self.position.shard, None);
                }
                Some(vec![part])
            }
            _ => None,
        }
    }

    /// Makes a part the next one.
    fn place(&mut self, part: Part) -> Part {
        let part = Part { shard: self.position.shard, offset: self.position.offset, ..part };
        self.position.advance(&part);
        part
    }
}

/// Treats the oldest replies of a huge row as acknowledged. Retries of their requests are then refused, so they still
/// don't run twice.
fn shrink(row: &mut SessionRow) {
    while row.bytes() > ROW_BYTES_MAX {
        row.ack_through = row.outcomes.remove(0).sequence;
    }
}

/// Splits a page that the writes of transactions have made too large for a log entry.
fn split(entries: Vec<Entry>) -> Vec<Vec<Entry>> {
    let mut runs: Vec<Vec<Entry>> = Vec::new();
    let mut bytes: usize = 0;
    for entry in entries {
        bytes += entry.bytes();
        match runs.last_mut() {
            Some(run) if bytes <= SCAN_BYTES_MAX => run.push(entry),
            Some(_) | None => {
                bytes = entry.bytes();
                runs.push(vec![entry]);
            }
        }
    }
    runs
}
