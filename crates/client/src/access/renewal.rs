//! Credentials that are read again for each new connection, so that a program outlives its first certificate or token.

use std::any::Any;
use std::sync::Arc;

use parking_lot::Mutex;
use tonic::codegen::{BoxFuture, StdError};
use wire::channel::{Channel, Dial, Timeouts};

use super::{Access, Dialer, probe};

/// A dialer that connects over TCP with the newest credentials.
pub(super) struct Renewal {
    read: Box<dyn Fn() -> Option<Access> + Send + Sync>,
    /// The last credentials that could be read.
    last: Mutex<Access>,
}

impl Access {
    /// Calls `read` whenever a client needs its credentials again, such as for a new connection. If it returns `None`,
    /// as it should for a half-written file, the previous credentials stay. They also stay if the new ones would end TLS. Open connections keep theirs until a node
    /// closes them, which it does when they expire or are revoked.
    ///
    /// `read` runs on the client's tasks, so it must be quick. The result has its own [`Access::dialer`]; don't
    /// replace it.
    #[must_use]
    pub fn renewed_by(self, read: impl Fn() -> Option<Access> + Send + Sync + 'static) -> Access {
        let Some(probe) = probe::attached(&self) else { return self.with_renewal(read) };
        // A test cluster must keep its probe and its simulated network, of which the program's credentials know nothing.
        let transport = self.transport().cloned();
        let network = self.network();
        let read = move || read().map(|newer| Access { dialer: newer.dialer.or(network.clone()), ..newer });
        let mut access = Access { dialer: transport, ..self }.with_renewal(read);
        probe::attach(&mut access, probe);
        access
    }

    fn with_renewal(self, read: impl Fn() -> Option<Access> + Send + Sync + 'static) -> Access {
        let renewal = Renewal { read: Box::new(read), last: Mutex::new(self.clone()) };
        Access { dialer: Some(Dialer(Arc::new(renewal))), ..self }
    }

    /// The newest credentials, if they can be renewed.
    pub(super) fn renewed(&self) -> Option<Access> {
        Some(self.transport()?.renewal()?.current())
    }
}

impl Dialer {
    pub(super) fn renewal(&self) -> Option<&Renewal> {
        self.0.as_any()?.downcast_ref()
    }
}

impl Renewal {
    fn current(&self) -> Access {
        let newer = (self.read)();
        let mut last = self.last.lock();
        let keeps_tls = |newer: &Access| newer.tls.is_some() || last.tls.is_none();
        if let Some(newer) =
            newer.filter(|newer| *newer != *last && keeps_tls(newer) && newer.check().is_ok())
        {
            *last = newer;
        }
        last.clone()
    }
}

impl Dial for Renewal {
    fn dial(&self, address: &str, timeouts: Timeouts) -> BoxFuture<Channel, StdError> {
        let access = self.current();
        let address = address.to_owned();
        let timeout = timeouts.call.unwrap_or(std::time::Duration::MAX);
        Box::pin(async move { Ok(access.channel(&address, timeout).await?) })
    }

    fn as_any(&self) -> Option<&dyn Any> {
        Some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Tls, Token};

    #[test]
    fn a_renewal_never_ends_tls() {
        let secure = Access { tls: Some(Tls { ca: Vec::new(), identity: None }), ..Access::default() };
        assert!(secure.renewed_by(|| Some(Access::default())).renewed().unwrap().tls.is_some());
    }

    #[test]
    fn the_last_usable_credentials_count() {
        let with_token = |text| Access { token: Token::new(text).ok(), ..Access::default() };
        let source = Arc::new(Mutex::new(None));
        let read = source.clone();
        let access = with_token("first").renewed_by(move || read.lock().clone());
        let damaged = Access { tls: Some(Tls { ca: Vec::new(), identity: None }), ..with_token("third") };
        for (found, used) in [
            (None, "first"),
            (Some(with_token("second")), "second"),
            (None, "second"),
            (Some(damaged), "second"),
        ] {
            *source.lock() = found;
            assert_eq!(access.bearer().0, with_token(used).token);
        }
        assert_eq!(
            access,
            with_token("first").renewed_by(|| None),
            "programs compare them to keep their clients"
        );
    }
}
