//! Commands on single keys: get, put, append, del, cas, incr and locate.

use std::time::Duration;

use bulk::throttled::patiently;
use client::{TxnOp, TxnResult, Written};
use connections::context::Context;
use connections::tally::Work;
use serde_json::{Value as Json, json};

use crate::commands::scan::{self, ScanFlags};
use crate::commands::values::{Key, KeyForm, Value};
use crate::commands::{expiry, prefix, wildcard};
use crate::confirm;
use crate::failure::{Exit, Failure};
use crate::output::{self, Format, json_bytes, plural, quoted};

/// Arguments of `get`.
#[derive(clap::Args, Debug)]
pub(crate) struct GetArgs {
    /// Key to read
    #[arg(allow_negative_numbers = true)]
    key: Key,
    /// Read all keys that begin with KEY, like `scan`
    #[arg(long)]
    prefix: bool,
    #[command(flatten)]
    form: KeyForm,
    #[command(flatten, next_help_heading = "With --prefix")]
    pub(crate) scan: ScanFlags,
}

impl GetArgs {
    /// Returns the key, unless it is a prefix or is invalid.
    pub(crate) fn decoded_key(&self) -> Option<Vec<u8>> {
        self.form.read(&self.key).ok().filter(|_| !self.prefix)
    }
}

/// The key and the value of `put` and `append`.
#[derive(clap::Args, Debug)]
pub(crate) struct WriteArgs {
    /// Key to write
    #[arg(allow_negative_numbers = true)]
    key: Key,
    /// Value to write; - reads stdin, @FILE reads a file (use stdin for a value that begins with @)
    #[arg(allow_negative_numbers = true)]
    value: Value,
}

/// Arguments of `put`.
#[derive(clap::Args, Debug)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    pub(crate) write: WriteArgs,
    /// Time until the key expires, such as 30s, 1h30m or 7d [default: never]
    #[arg(long, value_name = "TIME", value_parser = expiry::ttl)]
    ttl: Option<Duration>,
}

/// Arguments of `append`.
#[derive(clap::Args, Debug)]
pub(crate) struct AppendArgs {
    #[command(flatten)]
    write: WriteArgs,
    /// Time until the key expires, such as 1h; a key that already has a TTL keeps it
    #[arg(long, value_name = "TIME", value_parser = expiry::ttl)]
    ttl: Option<Duration>,
}

/// Arguments of `del`.
#[derive(clap::Args, Debug)]
pub(crate) struct DelArgs {
    /// Keys to delete
    #[arg(required_unless_present = "all", value_name = "KEY", allow_negative_numbers = true)]
    keys: Vec<Key>,
    /// Delete all keys that begin with KEY
    #[arg(long)]
    prefix: bool,
    /// Delete every key in the cluster, even the keys of held locks; on a terminal, kvctl asks first
    #[arg(long, conflicts_with_all = ["keys", "prefix"])]
    all: bool,
    /// Don't ask before deleting every key
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    form: KeyForm,
}

/// Arguments of `cas`.
#[derive(clap::Args, Debug)]
pub(crate) struct CasArgs {
    /// Expect the key to be absent
    #[arg(long)]
    absent: bool,
    /// Key to write
    #[arg(allow_negative_numbers = true)]
    key: Key,
    /// Expected value, or the new value with --absent; - and @FILE work as in `put`
    #[arg(value_name = "OLD", allow_negative_numbers = true)]
    first: Value,
    /// New value
    #[arg(
        value_name = "NEW",
        allow_negative_numbers = true,
        required_unless_present = "absent",
        conflicts_with = "absent"
    )]
    second: Option<Value>,
    /// Time until the key expires if it is written, such as 30s [default: never]
    #[arg(long, value_name = "TIME", value_parser = expiry::ttl)]
    ttl: Option<Duration>,
}

/// Arguments of `incr`.
#[derive(clap::Args, Debug)]
pub(crate) struct IncrArgs {
    /// Key of the number
    #[arg(allow_negative_numbers = true)]
    key: Key,
    /// Number to add; may be negative
    #[arg(value_name = "N", default_value_t = 1, allow_negative_numbers = true, value_parser = integer)]
    by: i64,
    /// Time until the key expires, such as 1m; a key that already has a TTL keeps it
    #[arg(long, value_name = "TIME", value_parser = expiry::ttl)]
    ttl: Option<Duration>,
}

/// Arguments of `locate`.
#[derive(clap::Args, Debug)]
pub(crate) struct LocateArgs {
    /// Keys to locate
    #[arg(required = true, value_name = "KEY", allow_negative_numbers = true)]
    keys: Vec<Key>,
}

fn integer(text: &str) -> Result<i64, &'static str> {
    text.parse().map_err(|_| "not a 64-bit integer")
}

impl GetArgs {
    /// Returns the key as it was typed, or `None` with `--prefix`.
    pub(crate) fn single_key(&self) -> Option<&[u8]> {
        (!self.prefix).then_some(&self.key.0)
    }
}

impl WriteArgs {
    pub(crate) fn key(&self) -> &[u8] {
        &self.key.0
    }

    /// Whether the command reads neither a file nor stdin.
    pub(crate) fn is_inline(&self) -> bool {
        self.value.is_inline()
    }
}

impl AppendArgs {
    pub(crate) fn key(&self) -> &[u8] {
        self.write.key()
    }

    /// Whether the command reads neither a file nor stdin.
    pub(crate) fn is_inline(&self) -> bool {
        self.write.is_inline()
    }
}

impl CasArgs {
    pub(crate) fn key(&self) -> &[u8] {
        &self.key.0
    }

    /// Whether the command reads neither a file nor stdin.
    pub(crate) fn is_inline(&self) -> bool {
        self.first.is_inline() && self.second.as_ref().is_none_or(Value::is_inline)
    }
}

impl IncrArgs {
    pub(crate) fn key(&self) -> &[u8] {
        &self.key.0
    }
}

pub(crate) async fn get(args: &GetArgs, context: &Context) -> Result<(), Failure> {
    let key = &args.form.read(&args.key)?;
    if args.prefix {
        return scan::with_prefix(key, &args.scan, context).await;
    }
    if args.scan.is_any_set() {
        return Err(Failure::usage("--limit, --keys-only, --count and --snapshot need --prefix"));
    }
    let found = context.client().await?.with_consistency(context.consistency()).get(key).await?;
    let Some(found) = found else {
        if context.is_json() {
            output::object(json!({ "key": json_bytes(key), "found": false }))?;
        }
        let absent = Failure::new(Exit::NotFound, "NOT_FOUND", format!("{} is absent", quoted(key)));
        return Err(wildcard::warning(key).into_iter().fold(absent, Failure::hint));
    };
    match context.settings.output {
        Format::Raw => output::data(&found.value),
        Format::Text => {
            let mut line = found.value;
            line.push(b'\n');
            output::text(&line)
        }
        Format::Json => output::object(json!({
            "key": json_bytes(key),
            "found": true,
            "value": json_bytes(&found.value),
            "version": found.version,
        })),
    }
}

pub(crate) async fn put(args: &PutArgs, context: &Context) -> Result<(), Failure> {
    let PutArgs { write: WriteArgs { key: Key(key), value }, ttl } = args;
    let value = value.read(context).await?;
    if key.is_empty() {
        output::message("warning: the key is empty; is a shell variable unset?");
    }
    let client = context.client().await?;
    let put = match ttl {
        Some(ttl) => client.put_for(key, &value, *ttl).await?,
        None => client.put(key, &value).await?,
    };
    written(put, context)
}

pub(crate) async fn append(args: &AppendArgs, context: &Context) -> Result<(), Failure> {
    let value = args.write.value.read(context).await?;
    let client = context.client().await?;
    let Some(ttl) = args.ttl else { return written(client.append(args.key(), &value).await?, context) };
    match expiry::update(&client, TxnOp::Append { key: args.key().to_vec(), value }, ttl).await? {
        TxnResult::Written { length } => written_in_transaction(length, context),
        _ => Err(expiry::unexpected_result()),
    }
}

pub(crate) async fn cas(args: &CasArgs, context: &Context) -> Result<(), Failure> {
    let first = args.first.read(context).await?;
    let (expected, value) = match &args.second {
        Some(second) => (Some(first), second.read(context).await?),
        None => (None, first),
    };
    let client = context.client().await?;
    let Some(ttl) = args.ttl else {
        return written(client.cas(args.key(), expected.as_deref(), &value).await?, context);
    };
    expiry::cas(&client, args.key(), expected.as_deref(), &value, ttl).await?;
    written_in_transaction(value.len() as u64, context)
}

/// Prints the result of a write without its version, which a transaction doesn't report.
fn written_in_transaction(length: u64, context: &Context) -> Result<(), Failure> {
    match context.settings.output {
        Format::Json => output::object(json!({ "length": length, "version": null })),
        Format::Text | Format::Raw => output::line(plural(length, "byte")),
    }
}

fn written(written: Written, context: &Context) -> Result<(), Failure> {
    let Written { length, version } = written;
    match context.settings.output {
        Format::Json => output::object(json!({ "length": length, "version": version })),
        Format::Text | Format::Raw => output::line(format!("{}, version {version}", plural(length, "byte"))),
    }
}

pub(crate) async fn del(args: &DelArgs, context: &Context) -> Result<(), Failure> {
    if args.all {
        if !args.yes {
            confirm::ask(&format!("Delete every key of the cluster at {}?", context.endpoints()?.join(",")))
                .await?;
        }
        return prefix::remove(b"", context).await;
    }
    let keys = args.keys.iter().map(|key| args.form.read(key)).collect::<Result<Vec<_>, _>>()?;
    if args.prefix {
        if keys.iter().any(Vec::is_empty) {
            return Err(Failure::usage("an empty prefix means all keys")
                .hint("is a shell variable unset? Only `kvctl del --all` deletes every key"));
        }
        for prefix in &keys {
            prefix::remove(prefix, context).await?;
        }
        return Ok(());
    }
    let client = context.client().await?;
    let mut entries: Vec<Json> = Vec::new();
    let is_bulk = keys.len() > 1;
    if is_bulk {
        context.tally.begin(Work::Removing);
    }
    for key in &keys {
        // Each deleted key is printed immediately. If a later one fails, the output shows which keys are
        // deleted.
        let delete = async || Ok(client.delete(key).await?);
        let existed = if is_bulk { patiently(delete).await } else { delete().await };
        let existed = existed.map_err(|failure| failure.at(quoted(key)))?;
        context.tally.add(existed.into());
        if !existed {
            wildcard::warn(key);
        }
        if context.is_json() {
            entries.push(json!({ "key": json_bytes(key), "existed": existed }));
        } else {
            output::line(format!("{} {}", quoted(key), if existed { "removed" } else { "was absent" }))?;
        }
    }
    if context.is_json() { output::object(json!({ "keys": entries })) } else { Ok(()) }
}

pub(crate) async fn incr(args: &IncrArgs, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let (value, version) = match args.ttl {
        None => client.incr(args.key(), args.by).await.map(|number| (number.value, Some(number.version)))?,
        Some(ttl) => {
            let incr = TxnOp::Incr { key: args.key().to_vec(), by: args.by };
            let TxnResult::Number { value } = expiry::update(&client, incr, ttl).await? else {
                return Err(expiry::unexpected_result());
            };
            (value, None)
        }
    };
    match context.settings.output {
        Format::Json => output::object(json!({ "value": value, "version": version })),
        Format::Text | Format::Raw => output::line(value.to_string()),
    }
}

/// Returns the routing table, if possible with the leaders of these keys.
async fn routing_with_leaders(keys: &[Key], context: &Context) -> Result<client::Routing, Failure> {
    let client = context.client().await?;
    let find = async {
        for Key(key) in keys {
            // A node knows only the leaders of its own groups. A read finds any leader.
            if client.routing().await.locate(key).is_some_and(|place| place.leader.is_none()) {
                let _value = client.get(key).await;
            }
        }
    };
    let _found = tokio::time::timeout(context.settings.node_timeout, find).await;
    Ok(client.routing().await)
}

pub(crate) async fn locate(args: &LocateArgs, context: &Context) -> Result<(), Failure> {
    let routing = routing_with_leaders(&args.keys, context).await?;
    let mut table = output::table(["key", "shard", "group", "leader", "address", "epoch", "config"]);
    let mut entries: Vec<Json> = Vec::new();
    for Key(key) in &args.keys {
        let Some(place) = routing.locate(key) else {
            let message = format!("{}: no group serves its shard", quoted(key));
            return Err(Failure::new(Exit::Unavailable, "NO_GROUP", message));
        };
        let leader = place.leader.as_ref();
        // A node that doesn't report the number of the ShardMap reports 0. Then only the version of its
        // routing table is known.
        let config = if place.config.0 == 0 { place.version } else { place.config.0 };
        entries.push(json!({
            "key": json_bytes(key),
            "shard": place.shard.0,
            "group": place.group.0,
            "leader": leader.map(|member| member.node.0),
            "address": leader.map(|member| &member.address),
            "config": config,
            "generation": place.generation.0,
            "epoch": place.epoch.0,
            "version": place.version,
        }));
        table.add_row([
            quoted(key),
            place.shard.0.to_string(),
            place.group.to_string(),
            leader.map_or_else(|| "unknown".to_owned(), |member| member.node.to_string()),
            leader.map_or_else(String::new, |member| member.address.clone()),
            place.epoch.0.to_string(),
            config.to_string(),
        ]);
    }
    if context.is_json() {
        output::object(json!({ "keys": entries }))
    } else {
        output::line(table.to_string())
    }
}
