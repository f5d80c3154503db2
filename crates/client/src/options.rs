//! Options of a client and of its reads.

use std::time::Duration;

use base::ids::{ClientId, Sequence};

use crate::access::Access;

/// Options of a [`crate::Client`]. Start from the default:
///
/// ```
/// # use client as synod;
/// use synod::ClientOptions;
/// let options = ClientOptions { endpoints: vec!["127.0.0.1:7101".into()], ..ClientOptions::default() };
/// ```
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// Addresses (`host:port`) of some nodes. One reachable node is enough: it names the others, and relays the
    /// calls for those that the client can't reach. The default is this machine's port 7001, and then 7101, the first
    /// port of the demo. `https://host:port` requires [`Access::tls`]. The nodes must belong to one cluster, or to the two
    /// clusters of a mirror.
    pub endpoints: Vec<String>,
    /// Maximum duration of an operation, including retries.
    pub timeout: Duration,
    /// Maximum number of operations in flight. Further callers wait. Once an operation has timed out, the client
    /// sends only as many as are answered promptly, until the overload ends. Others then wait for a tenth of their
    /// timeout, and fail with [`crate::ErrorKind::Busy`].
    pub in_flight_max: usize,
    /// Maximum total size of the operations in flight, in bytes. Further callers wait. A single operation may
    /// exceed it.
    pub in_flight_bytes_max: usize,
    /// The session to continue: its id and the next sequence number. All lower sequence numbers count as
    /// answered. `None` starts a new session. Two clients must never use a session at the same time.
    ///
    /// A write takes its sequence number when its future is first polled or, if the limits above make it
    /// wait, when the wait ends.
    ///
    /// Acknowledgements take sequence numbers too. [`crate::Client::close`] sends them, and so does a client
    /// that has been idle for two seconds, or whose writing transaction has read more than 12 KiB.
    ///
    /// A write that reuses an old sequence number is never executed a second time. Shards compare all bytes
    /// of a request, including the acknowledged sequence number and the log time that the client knew, so
    /// they refuse the new request with [`crate::ErrorKind::SequenceReused`] or
    /// [`crate::ErrorKind::AlreadyAcknowledged`].
    pub session: Option<(ClientId, Sequence)>,
    /// How long a node with calls in flight may be silent before the client looks for another leader and
    /// sends the calls there. Each MiB of unanswered requests adds 100 ms. If the node doesn't answer a ping either, the
    /// client also looks for another path to it.
    pub silence: Duration,
    /// How long the client waits for a reply before it retries the request. Each MB of the request adds 2 s.
    /// Doubles with each such retry.
    pub attempt_timeout: Duration,
    /// TLS and the token for all connections.
    pub access: Access,
    /// Seed of the random number generator, which also draws the session's id. `None` takes a seed from the
    /// operating system. Two clients of a cluster must not have the same seed.
    pub seed: Option<u64>,
}

impl Default for ClientOptions {
    fn default() -> Self {
        ClientOptions {
            endpoints: vec!["127.0.0.1:7001".to_string(), "127.0.0.1:7101".to_string()],
            timeout: Duration::from_secs(5),
            in_flight_max: 4096,
            in_flight_bytes_max: 64 << 20,
            session: None,
            silence: Duration::from_millis(500),
            attempt_timeout: Duration::from_secs(1),
            access: Access::default(),
            seed: None,
        }
    }
}

/// Consistency of a read, see [`crate::Client::with_consistency`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Consistency {
    /// Linearizable: the leader confirms with a quorum that it still leads.
    #[default]
    Linearizable,
    /// Linearizable, without a round of messages while the leader holds a lease; otherwise like
    /// `Linearizable`.
    Lease,
    /// The state that some member of the group has applied. It may be old, and a later read may return an
    /// older state.
    Stale,
}
