//! Repeats a whole operation of the program, beyond the timeout of one call.

use std::time::Duration;

use tokio::time::sleep;

use crate::error::Error;

/// Pause between two tries. Each try has spent its own timeout, unless it was refused at once.
const PAUSE: Duration = Duration::from_millis(100);

/// Repeats an operation for as long as it fails with a [temporary](Error::is_temporary) error. Use `tokio::time::timeout` to
/// limit that.
///
/// **The operation must be safe to repeat**, because a try whose outcome is unknown may have written. A read is safe, and so is a
/// [`Client::run`](crate::Client::run) that checks and stores an id. A plain `incr` isn't. With
/// [`Client::lead`](crate::Client::lead), the program stands for election again after each loss.
///
/// # Errors
/// The first one that isn't temporary.
pub async fn retry<T, F: Future<Output = Result<T, Error>>>(
    mut operation: impl FnMut() -> F,
) -> Result<T, Error> {
    loop {
        match operation().await {
            Err(error) if error.is_temporary() => tracing::debug!(%error, "the operation is repeated"),
            result => return result,
        }
        sleep(PAUSE).await;
    }
}
