//! The network protocol of Synod: messages and services generated from `proto/synod.proto`.
//! `codegen/tests/generated.rs` generates them.
//!
//! Clients use the `Client` stream (fast) or the unary `Kv` service (for any language). Nodes use `Peer` and
//! `Groups` to talk to each other. Tools use `Admin` and `Shardmaster`. All connections go through a
//! [`channel::Channel`].

pub mod channel;
#[cfg(unix)]
pub mod client_faults;
pub mod codec;
pub mod fields;
pub mod hedge;
pub mod ordered_watch;
pub mod rate_limit;
pub mod relay;
pub mod traceparent;

/// Generated code of package `synod.v1`.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod v1 {
    include!("generated/synod.v1.rs");
}

/// Generated code of package `synod.v2`, which has the calls for upgrades and for queues of locks.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod v2 {
    include!("generated/synod.v2.rs");

    /// The compiled descriptors, for gRPC reflection.
    pub const DESCRIPTORS: &[u8] = include_bytes!("generated/synod.v2.bin");
}

/// Generated code of `proto/service.proto`, the protocol of the crate `service`.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod service {
    include!("generated/synod.service.v1.rs");

    /// The compiled descriptors, for gRPC reflection.
    pub const DESCRIPTORS: &[u8] = include_bytes!("generated/synod.service.v1.bin");
}

impl v1::Refusal {
    /// The outcome of the refused call. It is unknown if a newer node sends a value that this code doesn't
    /// know.
    pub fn outcome_or_unknown(&self) -> v1::Outcome {
        v1::Outcome::try_from(self.outcome).unwrap_or(v1::Outcome::Unknown)
    }
}

impl v1::SlotView {
    /// The entry in words, followed by its mark if it contains a retry.
    pub fn marked_entry(&self) -> String {
        if self.retry.is_empty() { self.entry.clone() } else { format!("{} ({})", self.entry, self.retry) }
    }
}

impl v1::ExplainResponse {
    /// The commands in words. Each retry is followed by its mark.
    pub fn marked_commands(&self) -> Vec<String> {
        let mut commands = self.commands.clone();
        for mark in &self.command_retries {
            if let Some(command) =
                usize::try_from(mark.command).ok().and_then(|index| commands.get_mut(index))
            {
                *command = format!("{command} ({})", mark.retry);
            }
        }
        commands
    }
}

/// The compiled descriptors of package `synod.v1`, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/synod.v1.bin");

/// Version of the peer protocol. Nodes refuse peers with another version.
pub const PEER_PROTOCOL: u32 = 1;

/// Maximum size of a gRPC message in either direction, in bytes. It leaves room for frames around the largest
/// value (8 MiB) and its key.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Metadata key of the timeline of a mirror, in requests and responses of the `Kv` service.
pub const TIMELINE_KEY: &str = "synod-timeline";

/// Metadata key with which the holder of a lock marks its calls of the `Kv` service.
pub const LOCK_TOKEN_KEY: &str = "synod-lock-token";

/// Metadata key that repeats `RemoveNodeRequest::removed_with`, with spaces between the ids. Nodes and clients of
/// release 0.6.0 know only this form. Without it, they would give replicas to nodes that are about to be removed.
pub const REMOVED_WITH_KEY: &str = "synod-removed-with";

/// Metadata key of calls that a test cluster spares from lost replies and delays. A gateway injects those itself.
pub const NO_CLIENT_FAULTS_KEY: &str = "synod-no-client-faults";

/// Maximum time for which a node tries to reach the leaders of `v2::StatusRequest::test_groups`. It allows for an election
/// and the search for a detour.
pub const REACH_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// The time that a timeout allows for the size of a request. It suffices to send the request to a leader, and from there
/// to the followers, over links of 1 MB/s.
pub fn transfer_time(bytes: usize) -> std::time::Duration {
    std::time::Duration::from_micros(2 * bytes as u64)
}
