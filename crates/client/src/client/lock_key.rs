//! The requests of a claim: take the key, check it, renew it and release it.
//!
//! Each one says that it is for a lock. The writes have a session of their own, and the holder's requests carry its
//! token, so that neither the client's other calls nor a tenant's rate delay them (P13).

use std::time::Duration;

use base::ids::{ClientId, Sequence};
use tokio::sync::Mutex;
use types::command::{Op, Reply, ShardId};
use types::limits::VALUE_BYTES_MAX;

use super::{Client, failed, written};
use crate::call;
use crate::engine::LockCall;
use crate::error::{Error, ErrorKind, Outcome};
use crate::expiry::millis;
use crate::options::Consistency;
use crate::transaction::Transaction;

/// The key of a lock or an election.
pub(super) struct LockKey {
    pub(super) client: Client,
    pub(super) name: Vec<u8>,
    pub(super) ttl: Duration,
    shard: ShardId,
    /// The id of the session and its next sequence number. It stays locked during a write.
    session: Mutex<(ClientId, Sequence)>,
}

impl LockKey {
    pub(super) fn new(client: Client, name: Vec<u8>, ttl: Duration) -> Result<LockKey, Error> {
        let shard = client.shard(&name, &[])?;
        let session = Mutex::new(client.shared().with(|engine| engine.session.borrow_for_lock(shard)));
        Ok(LockKey { client, name, ttl, shard, session })
    }

    /// Sets the key if it is absent. Returns the token.
    pub(super) async fn take(&self, value: &[u8]) -> Result<u64, Error> {
        Error::check_size(value, VALUE_BYTES_MAX, "the value")?;
        match self.write(None, Op::Claim { key: &self.name, value, ttl_ms: millis(self.ttl)? }).await? {
            Reply::Mismatch { version } => Err(taken(version)),
            reply => Ok(written(reply)?.version),
        }
    }

    /// Whether the key still has the version `token`. A cluster that has replaced this client's doesn't know the claim.
    pub(super) async fn check(&self, token: u64) -> Result<bool, Error> {
        let lock = Some(Box::new(LockCall { token: Some(token), write: None }));
        match call::get(self.client.shared(), self.shard, &self.name, Consistency::Linearizable, lock).await {
            Ok(found) => Ok(found.is_some_and(|(_, version)| version == token)),
            Err(error) if error.is_another_cluster() => Ok(false),
            // A node throttles the check of a large value, but never a renewal.
            Err(error) if error.is_throttled() => self.renew(token).await,
            Err(error) => Err(error),
        }
    }

    /// Lets the key live for its time to live from now on. Returns `false` if the claim is over.
    pub(super) async fn renew(&self, token: u64) -> Result<bool, Error> {
        self.transact(token, Transaction::new().expire(&self.name, self.ttl)).await
    }

    /// Deletes the key. Returns `false` if the claim was over before.
    pub(super) async fn release(&self, token: u64) -> Result<bool, Error> {
        self.transact(token, Transaction::new().delete(&self.name)).await
    }

    /// Runs the operations if the key has the version `token`.
    async fn transact(&self, token: u64, operations: Transaction) -> Result<bool, Error> {
        let (txn, _) = operations.when_version(&self.name, token).build()?;
        match self.write(Some(token), Op::Txn(Box::new(txn))).await? {
            Reply::Txn(reply) => Ok(reply.held),
            other => Err(failed(&other)),
        }
    }

    async fn write(&self, token: Option<u64>, op: Op<&[u8]>) -> Result<Reply, Error> {
        let mut session = self.session.lock().await;
        let lock = Box::new(LockCall { token, write: Some(*session) });
        let (_, next) = &mut *session;
        next.0 += 1;
        call::write_for(Some(lock), self.client.shared(), self.shard, &op).await
    }
}

/// The error of a claim that has found the key with this version.
pub(super) fn taken(version: u64) -> Error {
    let message = format!("another client holds the lock, version {version}");
    Error::new(ErrorKind::Mismatch { version }, Outcome::Executed, message)
}

impl Drop for LockKey {
    fn drop(&mut self) {
        let session = *self.session.get_mut();
        self.client.shared().with(|engine| engine.session.return_from_lock(self.shard, session));
    }
}
