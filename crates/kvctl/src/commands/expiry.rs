//! Commands on the time until a key expires: `expire`, `persist`, `ttl`, and the transactions behind `--ttl`.

use std::time::Duration;

use client::{Client, ErrorKind, KeyExpiry, KeyParts, Outcome, Transaction, Ttl, TxnOp, TxnResult};
use connections::context::Context;
use kvstore::limits::TTL_MS_MAX;
use serde_json::json;

use crate::commands::values::Key;
use crate::failure::{Exit, Failure};
use crate::output::{self, Format, json_bytes, quoted};
use crate::settings;

/// Arguments of `expire`.
#[derive(clap::Args, Debug)]
pub(crate) struct ExpireArgs {
    /// Key to expire
    #[arg(allow_negative_numbers = true)]
    key: Key,
    /// Time until the key expires, such as 30s, 1h30m or 7d
    #[arg(value_name = "TIME", value_parser = ttl)]
    ttl: Duration,
}

/// Arguments of `persist`.
#[derive(clap::Args, Debug)]
pub(crate) struct KeyArgs {
    /// Name of the key
    #[arg(allow_negative_numbers = true)]
    key: Key,
}

/// Arguments of `ttl`.
#[derive(clap::Args, Debug)]
pub(crate) struct TtlArgs {
    /// Name of the key
    #[arg(allow_negative_numbers = true)]
    key: Key,
    /// Print the deadline instead, as `kvctl txn` compares it: a number, or none
    #[arg(long)]
    deadline: bool,
}

/// Parses the time until a key expires.
pub(crate) fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = settings::duration(text)?;
    match ttl.as_millis() {
        0 => Err("the time to live must be at least 1ms".to_owned()),
        ms if ms > u128::from(TTL_MS_MAX) => Err("the time to live must be at most 10 years".to_owned()),
        _ => Ok(ttl),
    }
}

pub(crate) async fn expire(args: &ExpireArgs, context: &Context) -> Result<(), Failure> {
    let exists = context.client().await?.expire(&args.key.0, args.ttl).await?;
    print_result(&args.key.0, exists, Some(args.ttl), context)
}

pub(crate) async fn persist(args: &KeyArgs, context: &Context) -> Result<(), Failure> {
    let exists = context.client().await?.persist(&args.key.0).await?;
    print_result(&args.key.0, exists, None, context)
}

pub(crate) async fn show(args: &TtlArgs, context: &Context) -> Result<(), Failure> {
    let key = &args.key.0;
    if args.deadline {
        return show_deadline(key, context).await;
    }
    match context.client().await?.with_consistency(context.consistency()).ttl(key).await? {
        Ttl::Absent => print_result(key, false, None, context),
        Ttl::Never => print_result(key, true, None, context),
        Ttl::In(ttl) => print_result(key, true, Some(ttl), context),
    }
}

async fn show_deadline(key: &[u8], context: &Context) -> Result<(), Failure> {
    let mut read = context
        .client()
        .await?
        .with_consistency(context.consistency())
        .read_keys(&[key], KeyParts::Values)
        .await?;
    let Some(state) = read.states.pop().flatten() else { return print_result(key, false, None, context) };
    let deadline = state.deadline.map(u64::from);
    if context.is_json() {
        return output::object(json!({ "key": json_bytes(key), "found": true, "deadline": deadline }));
    }
    output::line(deadline.map_or("none".to_owned(), |deadline| deadline.to_string()))
}

/// Writes a key that expires after `ttl` if its value is as expected, atomically.
pub(crate) async fn cas(
    client: &Client,
    key: &[u8],
    expected: Option<&[u8]>,
    value: &[u8],
    ttl: Duration,
) -> Result<(), Failure> {
    let compare = match expected {
        Some(expected) => Transaction::new().when_value(key, expected),
        None => Transaction::new().when_absent(key),
    };
    let txn = compare.put(key, value).otherwise().get(key);
    let reply = client.transact(txn.with_expiries([KeyExpiry::new(key, Some(ttl))])).await?;
    let (version, message) = match reply.results.first() {
        _ if reply.held => return Ok(()),
        Some(TxnResult::Value(Some((_, version)))) => {
            (*version, format!("the value differs (version {version})"))
        }
        _ => (0, "the key is absent".to_owned()),
    };
    Err(client::Error::new(ErrorKind::Mismatch { version }, Outcome::Executed, message).into())
}

/// Runs an increment or an append. Its key then expires after `ttl`, unless it already had a time to live: a counter
/// whose time began anew with each increment would never be reset under steady traffic.
pub(crate) async fn update(client: &Client, op: TxnOp, ttl: Duration) -> Result<TxnResult, Failure> {
    let key = op.key().to_vec();
    let expiries = [KeyExpiry::when_deadline(&key, None), KeyExpiry::new(&key, Some(ttl))];
    let txn = Transaction::new().run(op.clone()).otherwise().run(op);
    let mut reply = client.transact(txn.with_expiries(expiries)).await?;
    reply.results.pop().ok_or_else(unexpected_result)
}

/// Returns the failure for a reply that doesn't fit its transaction.
pub(crate) fn unexpected_result() -> Failure {
    Failure::new(Exit::Failed, "PROTOCOL", "the node sent an unexpected result").executed()
}

/// Prints when a key expires, or reports that it is absent.
fn print_result(key: &[u8], exists: bool, ttl: Option<Duration>, context: &Context) -> Result<(), Failure> {
    let ttl_ms = ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
    if context.is_json() {
        output::object(json!({ "key": json_bytes(key), "found": exists, "ttl_ms": ttl_ms }))?;
    }
    if !exists {
        return Err(Failure::new(Exit::NotFound, "NOT_FOUND", format!("{} is absent", quoted(key))));
    }
    match (context.settings.output, ttl) {
        (Format::Json, _) => Ok(()),
        (Format::Text | Format::Raw, None) => output::line("never expires"),
        (Format::Text | Format::Raw, Some(ttl)) => output::line(format!("expires in {}", shown(ttl))),
    }
}

/// A time with the units that [`settings::duration`] reads, such as `90s` or `1.5s`.
fn shown(time: Duration) -> String {
    let ms = time.as_millis();
    match ms {
        0..1_000 => format!("{ms}ms"),
        _ => format!("{}s", ms as f64 / 1e3),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_shown_as_they_are_read() {
        for text in ["1ms", "999ms", "1s", "1.5s", "86400s"] {
            assert_eq!(ttl(text).map(shown), Ok(text.to_owned()));
        }
        for wrong in ["0s", "5", "0.1ms", "87601h", "soon"] {
            assert!(ttl(wrong).is_err(), "{wrong}");
        }
    }
}
