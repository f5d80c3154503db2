//! The hooks through which `testcluster` records the calls of a client, and injects faults between it and the nodes.
//!
//! They aren't part of the stable interface. A probe is carried by [`Access::dialer`], because programs write
//! [`crate::ClientOptions`] and [`Access`] as literals, so neither may get a new field.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use tonic::codegen::{BoxFuture, StdError};
use types::command::{Op, Reply};
use types::range::KeyRange;
use wire::channel::{Channel, Dial, Timeouts};

use super::{Access, Dialer};
use crate::error::Error;

/// The start of the addresses of simulated nodes. This is the multicast range for documentation (RFC 5771), so no
/// program can open a TCP connection to them.
pub const SIMULATED_NETWORK: &str = "233.252.0.";

/// Stands between the nodes and one client, or all clients that connect with the same options.
pub trait Probe: Any + Send + Sync {
    /// Returns the probe of a new client that connects with these options.
    fn for_client(&self) -> Arc<dyn Probe>;

    /// Returns the seed of a new client, if runs must be repeatable.
    fn seed(&self) -> Option<u64>;

    /// Returns the observer of a new client.
    fn observer(&self) -> Box<dyn Observer>;

    /// Wraps a new connection. `timeout` limits the wait for the start of each response.
    fn wrap(&self, channel: Channel, timeout: Option<Duration>) -> Channel;
}

/// Sees the writes and the consistent reads of one client, including the writes for its locks.
pub trait Observer: Send + Sync {
    /// A write begins. Returns its number for [`Observer::on_write_end`], if its result is wanted.
    fn on_write(&self, op: &Op<&[u8]>) -> Option<usize>;

    /// A write has ended. This isn't called if its caller has stopped waiting.
    fn on_write_end(&self, number: usize, result: &Result<Reply, Error>);

    /// A read begins. Returns the time for [`Observer::on_read_end`].
    fn on_read(&self) -> u64;

    /// A read has found these values at one moment since `began`.
    fn on_read_end(&self, began: u64, found: &[(&[u8], Option<&[u8]>)]);

    /// A scan has found exactly these keys in a range, at one moment since `began`. Each has its value, if that was read.
    fn on_scan_end(&self, began: u64, range: &KeyRange, found: &[(&[u8], Option<&[u8]>)]);

    /// A function has read this value, and will compare its version.
    fn on_version(&self, key: &[u8], version: u64, value: &[u8]);

    /// The program has chosen the session, so a write may get the reply of an earlier one.
    fn on_session_chosen(&self);

    /// The program has read the addresses of nodes, so it may connect clients that nobody observes.
    fn on_addresses_read(&self);

    /// Whether the client must ignore the replies to its writes.
    fn drops_replies(&self) -> bool;

    /// Whether the client must ignore all replies to the write that begins now. It is asked only for those of the program
    /// that may change data.
    fn loses_reply(&self) -> bool;
}

/// The dialer that carries a probe.
pub(super) struct Probed {
    pub(super) probe: Arc<dyn Probe>,
    /// The dialer that makes the connections. `None` stands for TCP.
    pub(super) inner: Option<Dialer>,
}

impl Dial for Probed {
    /// [`Access`] doesn't call this, because it also needs its TLS settings. A program's own dialer may.
    fn dial(&self, address: &str, timeouts: Timeouts) -> BoxFuture<Channel, StdError> {
        let access = Access { dialer: self.inner.clone(), ..Access::default() };
        let probe = self.probe.clone();
        let address = address.to_owned();
        Box::pin(async move {
            let channel = access.channel(&address, timeouts.call.unwrap_or(Duration::MAX)).await?;
            Ok(probe.wrap(channel, timeouts.call))
        })
    }

    fn as_any(&self) -> Option<&dyn Any> {
        Some(self)
    }
}

impl Dialer {
    pub(super) fn probed(&self) -> Option<&Probed> {
        self.0.as_any()?.downcast_ref()
    }
}

/// Adds a probe to the connections of `access`, in place of an earlier one.
pub fn attach(access: &mut Access, probe: Arc<dyn Probe>) {
    let inner = access.dialer.take();
    let inner = match inner.as_ref().and_then(Dialer::probed) {
        Some(earlier) => earlier.inner.clone(),
        None => inner,
    };
    access.dialer = Some(Dialer(Arc::new(Probed { probe, inner })));
}

/// Returns the probe of these connections.
pub fn attached(access: &Access) -> Option<Arc<dyn Probe>> {
    Some(access.dialer.as_ref()?.probed()?.probe.clone())
}
