//! The state that the ports of a server share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use security::Security;

use crate::lifecycle::Lifecycle;
use crate::ports::connections::{Connections, room_for};

/// The state that the ports of a server share.
pub struct PortContext {
    /// The phase of the server.
    pub lifecycle: Arc<Lifecycle>,
    /// The certificates and users.
    pub security: Arc<Security>,
    /// The connections of the client port.
    pub connections: Arc<Connections>,
    pub(crate) closed: ClosedConnections,
}

/// Number of connections that the server has closed on both ports, by reason.
#[derive(Default)]
pub(crate) struct ClosedConnections {
    /// The port had reached its limit.
    pub(crate) refused: AtomicU64,
    /// The client sent nothing.
    pub(crate) silent: AtomicU64,
    /// A new connection needed its place.
    pub(crate) idle: AtomicU64,
}

impl PortContext {
    /// Allows `connections_max` connections per port, each with up to `answer_bytes` of large answers.
    pub fn new(
        lifecycle: Arc<Lifecycle>,
        security: Arc<Security>,
        connections_max: usize,
        answer_bytes: usize,
    ) -> PortContext {
        let connections = Arc::new(Connections::new(room_for(connections_max), answer_bytes));
        PortContext { lifecycle, security, connections, closed: ClosedConnections::default() }
    }
}
