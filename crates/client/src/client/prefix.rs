//! Deletes all keys with a prefix, a page at a time.

use types::txn::TxnResult;

use super::Client;
use crate::error::{Error, ErrorKind, Outcome};
use crate::options::Consistency;
use crate::results::Entry;
use crate::transaction::Transaction;

/// Deletes the keys, and returns their number.
pub(super) async fn delete(client: &Client, prefix: &[u8]) -> Result<u64, Error> {
    if prefix.is_empty() {
        return Err(Error::not_executed(ErrorKind::Invalid, "the empty prefix would delete all keys"));
    }
    let mut scan = client.with_consistency(Consistency::Linearizable).scan(prefix).keys_only().paged();
    let mut deleted = 0;
    loop {
        let partly = |error| if deleted > 0 { Error { outcome: Outcome::Unknown, ..error } } else { error };
        let Some(pairs) = scan.next_page().await.map_err(partly)? else { return Ok(deleted) };
        deleted += delete_page(client, &pairs).await.map_err(partly)?;
    }
}

async fn delete_page(client: &Client, pairs: &[Entry]) -> Result<u64, Error> {
    let deletes = pairs.iter().fold(Transaction::new(), |txn, pair| txn.delete(&pair.key));
    // A large transaction doesn't read the values that it deletes, so their size doesn't matter.
    let reply = client.transact(deletes.large()).await?;
    Ok(reply.results.iter().filter(|result| **result == TxnResult::Deleted { existed: true }).count() as u64)
}
