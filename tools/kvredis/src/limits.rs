//! The fixed limits. `docs/reference/redis.md` explains them to users.

use std::time::Duration;

/// Number of databases.
pub(crate) const DATABASES: u8 = 16;
/// Maximum size of a key's name.
pub(crate) const NAME_BYTES_MAX: usize = 4 << 10;
/// Maximum size of a string, and of an argument.
pub(crate) const STRING_BYTES_MAX: usize = 8 << 20;
/// Maximum size of a command or a `MULTI`, and of the values besides pages that a round reads or writes.
pub(crate) const REQUEST_BYTES_MAX: usize = 64 << 20;
/// Maximum number of arguments of a command, or of all commands in a `MULTI`.
pub(crate) const ARGUMENTS_MAX: usize = 1 << 20;
/// Maximum number of keys in a round, and of the keys that a connection watches. The rest of a large transaction is for
/// pages.
pub(crate) const KEYS_MAX: usize = 130_000;
/// The store's limits for a usual transaction or query.
pub(crate) const TXN_KEYS_MAX: usize = 4096;
pub(crate) const TXN_BYTES_MAX: usize = 8 << 20;
/// The store's limits for a large transaction, and its charge for each comparison and operation.
pub(crate) const LARGE_TXN_KEYS_MAX: usize = 1 << 17;
pub(crate) const LARGE_TXN_BYTES_MAX: usize = 16 << 20;
pub(crate) const LARGE_TXN_ITEM_BYTES: usize = 16;
/// Maximum total size of the pages that a round reads.
pub(crate) const PAGE_READ_BYTES_MAX: usize = 64 << 20;
/// Maximum total size of the pages that a round writes.
pub(crate) const PAGE_WRITE_BYTES_MAX: usize = 64 << 20;
/// Maximum number of pages that a round reads.
pub(crate) const PAGE_READS_MAX: usize = 1 << 15;
/// Maximum number of elements that a command returns or combines.
pub(crate) const ELEMENTS_MAX: usize = 1 << 20;
/// Maximum size of a channel's name or pattern.
pub(crate) const CHANNEL_BYTES_MAX: usize = 1 << 10;
/// Maximum total size of the patterns to which a user subscribes.
pub(crate) const PATTERNS_BYTES_MAX: usize = 256 << 10;
/// Maximum product of the lengths of a pattern and the text that it is matched against without a pause.
pub(crate) const MATCH_STEPS_MAX: usize = 1 << 28;
/// Maximum size of the messages that a subscriber hasn't read when the next one arrives.
pub(crate) const UNREAD_MESSAGE_BYTES_MAX: usize = 8 << 20;
/// Maximum size of an inline command.
pub(crate) const LINE_BYTES_MAX: usize = 64 << 10;
/// Maximum size of a reply. A connection with more unread bytes runs no further commands.
pub(crate) const REPLY_BYTES_MAX: usize = 64 << 20;
/// Maximum time for which a connection waits for a client that reads nothing.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of arguments before `AUTH`.
pub(crate) const GUEST_ARGUMENTS_MAX: usize = 10;
/// Maximum size of a command, and of unread replies, before `AUTH`.
pub(crate) const GUEST_BYTES_MAX: usize = 16 << 10;
/// Maximum time for the TLS handshake, and then for `AUTH`.
pub(crate) const GUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of different tokens in use.
pub(crate) const USERS_MAX: usize = 256;

/// Maximum number of pipelined commands in a job. A `MULTI` counts as one.
pub(crate) const JOB_COMMANDS_MAX: usize = 128;
/// Size at which a job takes no further command, and a round no further job.
pub(crate) const BATCH_BYTES_MAX: usize = 1 << 20;

/// Maximum time to live: ten years. Longer ones are shortened.
pub(crate) const TTL_MS_MAX: i64 = 10 * 365 * 24 * 3_600_000;
/// Maximum size of a script's text.
pub(crate) const SCRIPT_BYTES_MAX: usize = 1 << 20;
/// Maximum memory of a running script.
pub(crate) const SCRIPT_MEMORY_MAX: usize = 64 << 20;
