//! Log entries of a shard group that don't come from clients: requests from other groups, from the
//! shardmaster, and from the group's own leader.
//!
//! Such an entry begins with a zero byte. A client's request begins with the client's id, which is never 0,
//! so the two can't be confused.

use bincode::{Decode, Encode};
use paxos::codec::{self, CodecError};
use paxos::ids::{ClientId, Sequence};
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::RequestId;

use crate::command::MARK;
use crate::extensions::types::{ClusterSnapshotCommand, QuotaCommand};
use crate::handoff::{Chunk, CopyPosition, HandoffCommand, Item};
use crate::txn::{TxnCommand, has_series};

pub use types::entry::GroupCommand;

/// Minimum size of a request whose retries are worth extra work to recognize, in bytes.
pub(crate) const LARGE_REQUEST_BYTES: usize = 4 << 10;

/// A request between groups, as it is written to the log of a shard group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct GroupRequest {
    /// The id under which the sender waits for the reply. These requests aren't recorded in the session
    /// table, since applying one twice has the same effect as applying it once.
    pub client: ClientId,
    /// Sequence of the request under this id.
    pub sequence: Sequence,
    /// The command.
    pub command: GroupCommand,
}

impl GroupRequest {
    /// The request with which a leader begins the first batch of its group.
    pub(crate) fn first() -> GroupRequest {
        GroupRequest { client: ClientId(0), sequence: Sequence(0), command: GroupCommand::StartBundles }
    }

    /// Encodes the entry: a zero byte, then the request.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![MARK];
        codec::encode_into(self, &mut bytes);
        bytes
    }

    /// Like [`GroupRequest::encode`], but first gives a large request an id that depends only on its command. The leader
    /// then recognizes a repeated command, whichever node sends it.
    pub fn encode_for_retries(&mut self) -> Vec<u8> {
        let bytes = self.encode();
        if bytes.len() < LARGE_REQUEST_BYTES {
            return bytes;
        }
        let command = &bytes[codec::encode(&(MARK, self.client, self.sequence)).len()..];
        (self.client, self.sequence) = (ClientId(xxhash_rust::xxh3::xxh3_128(command)), Sequence(1));
        [&codec::encode(&(MARK, self.client, self.sequence)), command].concat()
    }

    /// Decodes an entry encoded by [`GroupRequest::encode`].
    ///
    /// # Errors
    /// [`CodecError`] for any other bytes.
    pub fn decode(bytes: &[u8]) -> Result<GroupRequest, CodecError> {
        match bytes.split_first() {
            Some((&MARK, rest)) => codec::decode(rest),
            Some(_) | None => Err(CodecError::Malformed("not a request between groups".into())),
        }
    }

    /// The formats that a release must support to read the request.
    pub fn formats(&self) -> Formats {
        match &self.command {
            GroupCommand::Handoff(HandoffCommand::Chunk(chunk)) => formats_of(chunk),
            GroupCommand::Handoff(
                HandoffCommand::Order(_) | HandoffCommand::Start { .. } | HandoffCommand::Freeze { .. },
            ) => Formats::BASE,
            GroupCommand::Txn(command) => command.formats(),
            GroupCommand::Watch { .. } => Formats::CHANGELOGS,
            GroupCommand::Mirror(_)
            | GroupCommand::ClusterSnapshot(ClusterSnapshotCommand::CloseForMirror { .. }) => {
                Formats::MIRRORS
            }
            GroupCommand::ClusterSnapshot(_) | GroupCommand::Restore(_) => Formats::SNAPSHOTS,
            GroupCommand::TrimChangelogs(_) => Formats::CHANGELOG_TRIMS,
            GroupCommand::Quota(QuotaCommand::GrantInRound(..)) => Formats::ROUND_GRANTS,
            GroupCommand::Quota(_) => Formats::TENANTS,
            GroupCommand::StartBundles => Formats::BUNDLES,
            GroupCommand::Pin(_) => Formats::RANGES,
            GroupCommand::Txns(commands) => {
                commands.iter().map(TxnCommand::formats).fold(Formats::BUNDLES, Formats::max)
            }
        }
    }

    /// The id that matches a reply to this request.
    pub fn id(&self) -> RequestId {
        RequestId { client: self.client, sequence: self.sequence }
    }
}

/// The formats that a release must support to read a chunk.
fn formats_of(chunk: &Chunk) -> Formats {
    if chunk.items.iter().any(|item| matches!(item, Item::Record { record: Some(it), .. } if has_series(it)))
    {
        return Formats::BUNDLES;
    }
    if chunk.items.iter().any(|item| matches!(item, Item::Mirror(_))) {
        return Formats::MIRRORS;
    }
    let of_changelog = |base: &CopyPosition| matches!(base, CopyPosition::Changelog(_));
    if of_changelog(&chunk.from.base) || of_changelog(&chunk.to.base) {
        return Formats::CHANGELOGS;
    }
    if chunk.shard_ms().is_some() { Formats::EXPIRY } else { Formats::BASE }
}

#[cfg(test)]
mod tests {
    use paxos::ids::LogTime;
    use shardmaster::ids::{Epoch, ShardId};

    use super::*;
    use crate::command::{Op, Request, is_group_request};

    #[test]
    fn the_first_byte_identifies_a_group_request() {
        let command = HandoffCommand::Freeze { shard: ShardId(3), epoch: Epoch(2), staged: 7 }.into();
        let request = GroupRequest { client: ClientId(9), sequence: Sequence(1), command };
        let bytes = request.encode();
        assert!(is_group_request(&bytes));
        assert_eq!(GroupRequest::decode(&bytes), Ok(request));
        for client in [1, 250, 251, 1 << 20, u128::MAX] {
            let request = Request {
                client: ClientId(client),
                sequence: Sequence(1),
                ack_through: Sequence(0),
                sent_at: LogTime(0),
                shard: ShardId(0),
                op: Op::<Vec<u8>>::Ack,
            };
            assert!(!is_group_request(&codec::encode(&request)), "client {client}");
        }
    }

    #[test]
    fn a_large_command_is_the_same_request_from_every_sender() {
        let encode = |client, shards| {
            let command = GroupCommand::Watch { shards: vec![ShardId(1); shards], previous: false };
            let mut request = GroupRequest { client: ClientId(client), sequence: Sequence(900), command };
            let bytes = request.encode_for_retries();
            assert_eq!(bytes, request.encode());
            request.id()
        };
        assert_eq!(encode(1, 5000), encode(u128::MAX, 5000));
        assert_ne!(encode(1, 5000), encode(1, 5001));
        assert_ne!(encode(1, 5), encode(2, 5));
    }

    #[test]
    fn other_bytes_are_no_group_request() {
        for bytes in [&[][..], &[0], &[1, 2, 3], &[0, 255, 255]] {
            assert!(GroupRequest::decode(bytes).is_err(), "{bytes:?}");
        }
    }
}
