//! The cursors and options of `SCAN`, `HSCAN`, `SSCAN` and `ZSCAN`.

use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::args::{SYNTAX, integer, keyword, pattern, quote};
use crate::abort::Abort;
use crate::glob;
use crate::layout::{self, Kind};
use crate::limits::MATCH_STEPS_MAX;
use crate::resp::Reply;
use crate::user::User;
use crate::view::Stop;

/// Maximum number of keys or members that one call visits.
pub(super) const COUNT_MAX: u32 = 1000;
/// Number of them without `COUNT`. Each call costs a write for its cursor.
const COUNT_DEFAULT: u32 = 100;
/// Time for which the cluster keeps a cursor.
const CURSOR_TTL: Duration = Duration::from_secs(3600);

pub(super) struct Options<'a> {
    pub(super) cursor: u64,
    pub(super) pattern: &'a [u8],
    pub(super) count: u32,
    /// The option `TYPE`.
    pub(super) kind: Option<Kind>,
    pub(super) with_values: bool,
}

impl Options<'_> {
    /// The arguments begin with the cursor. `scanned` is `None` for a scan of keys.
    pub(super) fn parse(args: &[Bytes], scanned: Option<Kind>) -> Result<Options<'_>, Stop> {
        let cursor =
            str::from_utf8(&args[0]).ok().and_then(|text| text.parse().ok()).ok_or("ERR invalid cursor")?;
        let with_values = matches!(scanned, Some(Kind::Hash | Kind::SortedSet));
        let mut options = Options { cursor, pattern: b"*", count: COUNT_DEFAULT, kind: None, with_values };
        let mut args = args[1..].iter();
        while let Some(option) = args.next() {
            let mut value = || args.next().ok_or(SYNTAX);
            match (keyword(option).as_str(), scanned) {
                ("match", _) => options.pattern = pattern(value()?)?,
                ("count", _) => {
                    let count = u32::try_from(integer(value()?)?.min(COUNT_MAX.into()));
                    options.count = count.ok().filter(|count| *count > 0).ok_or(SYNTAX)?;
                }
                ("type", None) => {
                    let name = value()?;
                    let kind = Kind::ALL.into_iter().find(|kind| kind.name() == keyword(name));
                    options.kind =
                        Some(kind.ok_or_else(|| format!("ERR unknown type name '{}'", quote(name)))?);
                }
                ("novalues", Some(Kind::Hash)) | ("noscores", Some(Kind::SortedSet)) => {
                    options.with_values = false
                }
                _ => return Err(SYNTAX.into()),
            }
        }
        Ok(options)
    }
}

pub(super) fn reply(cursor: u64, found: Vec<Reply>) -> Reply {
    Reply::Array(vec![Reply::bulk(cursor.to_string()), Reply::Array(found)])
}

/// Lets other connections run, because a long pattern can take milliseconds for a long text.
pub(super) async fn matches(pattern: &[u8], text: &[u8]) -> Result<bool, &'static str> {
    let steps = pattern.len() * text.len();
    if steps > MATCH_STEPS_MAX {
        return Err("ERR the pattern is too long for a member of this size");
    }
    if steps > 1 << 14 {
        tokio::task::yield_now().await;
    }
    Ok(glob::matches(pattern, text))
}

/// Clients parse cursors as numbers, some as floats. So a cursor is a hash below 2^53, under which the position is stored.
pub(super) async fn save(user: &User, position: Vec<u8>) -> Result<u64, Abort> {
    let cursor = number_of(&position);
    let key = layout::cursor_key(&user.root, cursor);
    // A reader or a full tenant can still scan, but only through this gateway.
    let _refused = user.read(user.client.put_for(&key, &position, CURSOR_TTL)).await;
    user.cursors.lock().insert(cursor, position.into())?;
    Ok(cursor)
}

fn number_of(position: &[u8]) -> u64 {
    (xxh3_64(position) >> 11).max(1)
}

pub(super) async fn load(user: &User, cursor: u64) -> Result<Option<Vec<u8>>, Stop> {
    let cached = user.cursors.lock().get(&cursor);
    if cursor == 0 || cached.is_some() {
        return Ok(cached.map(Vec::from));
    }
    let stored = user
        .read(user.client.with_consistency(user.consistency).get(&layout::cursor_key(&user.root, cursor)))
        .await?;
    let stored = stored.filter(|stored| number_of(&stored.value) == cursor);
    // Starting again without an error could make the client loop forever.
    Ok(Some(stored.ok_or("ERR invalid cursor: it is unknown, or older than an hour")?.value))
}
