//! Builds the frames that a stream sends: calls, and probes for leaders.

use base::codec;
use bytes::Bytes;
use types::query::Query;
use wire::v1;

use crate::engine::router::{GroupIndex, Router};
use crate::options::Consistency;

/// Maximum size of a frame, in bytes. The call that reaches it is still included, so a frame has at least one call.
/// A node handles no call of a frame before all of it has arrived, so this is far below [`wire::MESSAGE_BYTES_MAX`].
const FRAME_BYTES_MAX: usize = 256 << 10;
/// Maximum number of calls in a frame. A node handles this many before it lets other tasks run.
const FRAME_CALLS_MAX: usize = 4096;
/// Number of bytes that a call needs besides its request, mainly for its id and its group. An estimate is enough, since
/// no node enforces [`FRAME_BYTES_MAX`].
const CALL_OVERHEAD_BYTES: usize = 16;
/// Marks the ids of probes on the wire. The rest of the id is the index of the group.
const PROBE_BIT: u64 = 1 << 63;

/// A frame that is being filled.
pub(super) struct Frame {
    calls: Vec<v1::Call>,
    bytes: usize,
}

impl Frame {
    /// Creates an empty frame for a link at which `queued` items wait.
    pub(super) fn new(queued: usize) -> Frame {
        Frame { calls: Vec::with_capacity(queued.min(FRAME_CALLS_MAX)), bytes: 0 }
    }

    pub(super) fn has_room(&self) -> bool {
        self.bytes < FRAME_BYTES_MAX && self.calls.len() < FRAME_CALLS_MAX
    }

    pub(super) fn push(&mut self, call: v1::Call) {
        debug_assert!(self.has_room(), "only the last call may exceed the size of a frame");
        if let Some(v1::call::Kind::Write(body) | v1::call::Kind::Read(body)) = &call.kind {
            self.bytes += body.len() + CALL_OVERHEAD_BYTES;
        }
        self.calls.push(call);
    }

    pub(super) fn into_wire(self) -> v1::ClientFrame {
        v1::ClientFrame { calls: self.calls, traced: Vec::new() }
    }
}

/// Builds a call without its group.
pub(crate) fn encode_call(id: u64, consistency: Consistency, kind: v1::call::Kind) -> v1::Call {
    let consistency = match consistency {
        Consistency::Linearizable => v1::Consistency::Linearizable,
        Consistency::Lease => v1::Consistency::Lease,
        Consistency::Stale => v1::Consistency::Stale,
    };
    v1::Call { id, consistency: consistency.into(), kind: Some(kind), ..v1::Call::default() }
}

/// Builds a probe without its group. Returns `None` if the group serves no shard that could be read.
pub(super) fn encode_probe(router: &Router, group: GroupIndex) -> Option<v1::Call> {
    let query = Query::Get { shard: router.a_shard_of(group)?, key: vec![0] };
    let kind = v1::call::Kind::Read(Bytes::from(codec::encode(&query)));
    Some(encode_call(PROBE_BIT | group.0 as u64, Consistency::Linearizable, kind))
}

/// The group that a probe was for, from its id on the wire. `None` for other calls.
pub(crate) fn probed_group(id: u64) -> Option<GroupIndex> {
    if id & PROBE_BIT == 0 {
        return None;
    }
    usize::try_from(id & !PROBE_BIT).ok().map(GroupIndex)
}
