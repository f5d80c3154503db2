//! Atomic commands on several keys: mget, mput and swap. Each is one transaction or query.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::time::Duration;

use bulk::records::escape;
use client::{KeyExpiry, Transaction};
use connections::context::Context;
use serde_json::json;

use crate::commands::values::{Key, Value};
use crate::failure::{Exit, Failure};
use crate::output::{self, json_bytes, plural, quoted};

/// Arguments of `mget`.
#[derive(clap::Args, Debug)]
pub(crate) struct MgetArgs {
    /// Keys to read
    #[arg(required = true, value_name = "KEY", allow_negative_numbers = true)]
    keys: Vec<Key>,
}

/// Arguments of `mput`.
#[derive(clap::Args, Debug)]
pub(crate) struct MputArgs {
    /// Keys and values, each pair split at its first =; values may be - or @FILE as in `put`
    #[arg(required = true, value_name = "KEY=VALUE", allow_negative_numbers = true)]
    pairs: Vec<OsString>,
    /// Time until the keys expire, such as 30s, 1h30m or 7d [default: never]
    #[arg(long, value_name = "TIME", value_parser = crate::commands::expiry::ttl)]
    ttl: Option<Duration>,
}

/// Arguments of `swap`.
#[derive(clap::Args, Debug)]
pub(crate) struct SwapArgs {
    /// First key
    #[arg(allow_negative_numbers = true)]
    a: Key,
    /// Second key
    #[arg(allow_negative_numbers = true)]
    b: Key,
}

impl MputArgs {
    /// Whether the command reads neither a file nor stdin.
    pub(crate) fn is_inline(&self) -> bool {
        self.pairs.iter().all(|pair| split(pair.clone()).is_ok_and(|(_, value)| value.is_inline()))
    }
}

pub(crate) async fn mget(args: &MgetArgs, context: &Context) -> Result<(), Failure> {
    let keys: Vec<&[u8]> = args.keys.iter().map(|key| &key.0[..]).collect();
    let found = context.client().await?.multi_get(&keys).await?;
    let pairs = || keys.iter().zip(&found);
    if context.is_json() {
        let json = pairs().map(|(key, found)| match found {
            Some(found) => json!({
                "key": json_bytes(key),
                "found": true,
                "value": json_bytes(&found.value),
                "version": found.version,
            }),
            None => json!({ "key": json_bytes(key), "found": false }),
        });
        output::object(json!({ "keys": json.collect::<Vec<_>>() }))?;
    } else {
        let mut lines = Vec::new();
        for (key, found) in pairs() {
            let Some(found) = found else { continue };
            escape(key, &mut lines);
            lines.push(b'\t');
            escape(&found.value, &mut lines);
            lines.push(b'\n');
        }
        output::text(&lines)?;
    }
    let absent: Vec<String> =
        pairs().filter(|(_, found)| found.is_none()).map(|(key, _)| quoted(key)).collect();
    let verb = if absent.len() == 1 { "is" } else { "are" };
    if absent.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(Exit::NotFound, "NOT_FOUND", format!("{} {verb} absent", absent.join(", "))))
    }
}

pub(crate) async fn mput(args: &MputArgs, context: &Context) -> Result<(), Failure> {
    let parsed = args.pairs.iter().map(|pair| split(pair.clone())).collect::<Result<Vec<_>, _>>()?;
    if parsed.iter().filter(|(_, value)| *value == Value::Stdin).count() > 1 {
        return Err(Failure::usage("only one value can come from stdin"));
    }
    let mut pairs = Vec::with_capacity(parsed.len());
    for (key, value) in parsed {
        pairs.push((key, value.read(context).await?));
    }
    let txn = pairs.iter().fold(Transaction::new(), |txn, (key, value)| txn.put(key, value));
    let expiries = pairs.iter().filter_map(|(key, _)| Some(KeyExpiry::new(key, Some(args.ttl?))));
    let _unconditional = context.client().await?.transact(txn.with_expiries(expiries)).await?;
    if context.is_json() {
        let json = pairs.iter().map(|(key, value)| json!({ "key": json_bytes(key), "length": value.len() }));
        return output::object(json!({ "keys": json.collect::<Vec<_>>() }));
    }
    for (key, value) in &pairs {
        output::line(format!("{} {}", quoted(key), plural(value.len() as u64, "byte")))?;
    }
    Ok(())
}

/// Splits `KEY=VALUE` at the first `=`.
fn split(pair: OsString) -> Result<(Vec<u8>, Value), Failure> {
    let mut key = pair.into_vec();
    let Some(at) = key.iter().position(|byte| *byte == b'=') else {
        let message = format!("{} has no =", quoted(&key));
        return Err(Failure::usage(message).hint("write each pair as KEY=VALUE: `kvctl mput a=1 b=2`"));
    };
    let value = key.split_off(at + 1);
    key.truncate(at);
    Ok((key, Value::from(OsString::from_vec(value))))
}

pub(crate) async fn swap(args: &SwapArgs, context: &Context) -> Result<(), Failure> {
    let (Key(a), Key(b)) = (&args.a, &args.b);
    let (a_existed, b_existed) = context.client().await?.swap(a, b).await?;
    if context.is_json() {
        let json = |key, existed| json!({ "key": json_bytes(key), "existed": existed });
        output::object(json!({ "swapped": [json(a, a_existed), json(b, b_existed)] }))?;
    }
    let a = quoted(a);
    let b = quoted(b);
    let text = match (a_existed, b_existed) {
        (false, false) => {
            return Err(Failure::new(Exit::NotFound, "NOT_FOUND", format!("{a} and {b} are absent")));
        }
        (true, true) => format!("{a} and {b} swapped"),
        (true, false) => format!("{b} was absent, so {a} was moved to it"),
        (false, true) => format!("{a} was absent, so {b} was moved to it"),
    };
    if context.is_json() { Ok(()) } else { output::line(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_equals_sign_divides() {
        let split = |pair: &str| split(OsString::from(pair));
        assert_eq!(split("a=b=c").unwrap(), (b"a".to_vec(), Value::Inline(b"b=c".to_vec())));
        assert_eq!(split("=").unwrap(), (Vec::new(), Value::Inline(Vec::new())));
        assert_eq!(split("a=-").unwrap().1, Value::Stdin);
        assert_eq!(split("a=@f").unwrap().1, Value::File("f".into()));
        assert_eq!(split("a").unwrap_err().exit(), Exit::Usage);
    }
}
