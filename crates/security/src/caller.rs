//! Finds the user of a call, and checks its rights. They stay the same for the whole call: if a reload changes them,
//! the call ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::current::Security;
use crate::identity::{hash_of_token, user_in};
use crate::link::Link;
use crate::loaded::Loaded;
use crate::policy::{ANONYMOUS, Right, User};

/// Maximum number of bytes of a key that a refusal quotes.
const QUOTED_BYTES_MAX: usize = 100;

/// The reason why a call is refused or ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The credentials belong to no user.
    #[error("{0}")]
    NotAuthenticated(String),
    /// The user lacks a right.
    #[error("{0}")]
    NotAllowed(String),
    /// The user has other rights than at the start of the call.
    #[error("the user's roles have changed; call again")]
    RolesChanged,
}

/// The proof of a caller's identity.
pub enum Credentials {
    /// A client's connection, and the value of its header `authorization`.
    Direct(Arc<Link>, Option<Vec<u8>>),
    /// The name of a user whom another node has authenticated.
    Relayed(String),
}

/// The credential that decided the user of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The user is anonymous, or another node has authenticated it.
    None,
    /// A token.
    Token,
    /// A client certificate.
    Certificate,
}

/// The user of one call.
pub struct Caller {
    /// The user at the start of the call.
    pub user: Arc<User>,
    security: Arc<Security>,
    credentials: Credentials,
    /// Number of reloads at the last check of the credentials.
    checked_at: AtomicU64,
}

impl Caller {
    /// Authenticates a call of `operation`.
    ///
    /// # Errors
    /// [`Denied::NotAuthenticated`], which the audit log has too.
    pub fn new(
        security: &Arc<Security>,
        credentials: Credentials,
        operation: &str,
    ) -> Result<Caller, Denied> {
        let checked_at = AtomicU64::new(security.reloads());
        let user = credentials.user(&security.loaded()).map_err(|reason| {
            security.audit.refusal(None, credentials.address(), operation, &reason);
            Denied::NotAuthenticated(reason)
        })?;
        Ok(Caller { user, security: security.clone(), credentials, checked_at })
    }

    /// The credential that decided the user.
    pub fn proof(&self) -> Proof {
        match &self.credentials {
            Credentials::Direct(_, Some(_)) if self.security.loaded().controls_access() => Proof::Token,
            Credentials::Direct(..) if !self.user.is_anonymous() => Proof::Certificate,
            Credentials::Direct(..) | Credentials::Relayed(_) => Proof::None,
        }
    }

    /// The time at which the client's certificate expires, in seconds since 1970.
    pub fn certificate_expiry_s(&self) -> Option<u64> {
        let Credentials::Direct(link, _) = &self.credentials else { return None };
        link.chain.as_ref()?.expiry_s()
    }

    /// Checks a right that `operation` needs.
    ///
    /// # Errors
    /// [`Denied::NotAllowed`], which the audit log has too. It quotes only the request.
    pub fn require(&self, right: Right<'_>, operation: &str) -> Result<(), Denied> {
        if self.user.may(right) {
            return Ok(());
        }
        let name = &self.user.name;
        let quoted =
            |key: &[u8]| format!("{:?}", String::from_utf8_lossy(&key[..key.len().min(QUOTED_BYTES_MAX)]));
        let reason = match right {
            Right::Admin => format!("user {name} lacks the role admin"),
            Right::Monitor => format!("user {name} lacks the role monitor"),
            Right::SomeKeys => format!("user {name} may not use any keys"),
            Right::Read([]) => format!("user {name} may not read all keys"),
            Right::Read(key) => format!("user {name} may not read {}", quoted(key)),
            Right::Write(key) => format!("user {name} may not write {}", quoted(key)),
        };
        self.security.audit.refusal(Some(name), self.credentials.address(), operation, &reason);
        Err(Denied::NotAllowed(reason))
    }

    /// Checks that the credentials still have the same rights. This is cheap unless there was a reload.
    ///
    /// # Errors
    /// The reason to end the call.
    pub fn check_current(&self) -> Result<(), Denied> {
        let reloads = self.security.reloads();
        if self.checked_at.load(Ordering::Relaxed) != reloads {
            self.compare(&self.security.loaded())?;
            self.checked_at.store(reloads, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Waits for a reload that ends the call.
    pub async fn revoked(self: Arc<Caller>) -> Denied {
        let mut current = self.security.loaded.subscribe();
        loop {
            let loaded = current.borrow_and_update().clone();
            if let Err(denied) = self.compare(&loaded) {
                return denied;
            }
            drop(loaded);
            // The sender exists as long as this caller.
            let _always = current.changed().await;
        }
    }

    fn compare(&self, loaded: &Loaded) -> Result<(), Denied> {
        let user = self.credentials.user(loaded).map_err(|reason| {
            self.security.audit.refusal(
                Some(&self.user.name),
                self.credentials.address(),
                "open call",
                &reason,
            );
            Denied::NotAuthenticated(reason)
        })?;
        if user.roles == self.user.roles { Ok(()) } else { Err(Denied::RolesChanged) }
    }

    /// Writes an administrative call to the audit log; see [`crate::audit::Audit::call`].
    pub fn record(&self, operation: &str, result: &str, is_repetitive: bool) {
        self.security.audit.call(
            &self.user.name,
            self.credentials.address(),
            operation,
            result,
            is_repetitive,
        );
    }
}

impl Credentials {
    fn address(&self) -> &str {
        match self {
            Credentials::Direct(link, _) => &link.address,
            Credentials::Relayed(_) => "relayed",
        }
    }

    /// A token decides the user. Without one, the certificate does.
    fn user(&self, loaded: &Loaded) -> Result<Arc<User>, String> {
        let named = |name: &str| {
            let user = loaded.policy.users.get(name).cloned();
            user.ok_or_else(|| format!("user {name} isn't in this node's access file"))
        };
        let (link, header) = match self {
            Credentials::Direct(link, header) => (link, header),
            Credentials::Relayed(_) if loaded.sources.access.is_none() => {
                return Err("the node behind the relay has no access file".to_owned());
            }
            Credentials::Relayed(name) => return named(name),
        };
        loaded.check_required(link)?;
        if let Some(header) = header.as_ref().filter(|_| loaded.controls_access()) {
            let hash = hash_of_token(bearer(header).ok_or("authorization isn't Bearer TOKEN")?);
            return Ok(loaded
                .policy
                .by_token_hash
                .get(&hash)
                .ok_or("the token isn't one of this node's")?
                .clone());
        }
        if loaded.sources.access.is_none() {
            return named(ANONYMOUS).map_err(|_| "a token is needed: authorization: Bearer TOKEN".to_owned());
        }
        match user_in(&link.names, &loaded.sources.settings.cluster_name) {
            Some(name) => named(name),
            None => named(ANONYMOUS).map_err(|_| {
                "a token is needed, or a certificate with the DNS name USER.users.CLUSTER.synod.internal"
                    .to_owned()
            }),
        }
    }
}

fn bearer(header: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = header.split_at_checked("Bearer ".len())?;
    Some(token.trim_ascii()).filter(|token| scheme.eq_ignore_ascii_case(b"Bearer ") && !token.is_empty())
}
