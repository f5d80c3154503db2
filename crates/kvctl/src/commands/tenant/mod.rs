//! `tenant`: lists and changes the tenants and their limits.

mod change;
mod file;
mod limits;

use std::path::{Path, PathBuf};

use cmdline::durable;
use connections::context::Context;
use serde_json::json;
use shardmaster::tenants::DEFAULT;
use tokio::io::AsyncReadExt as _;
use usage::table::{percent, printable};
use wire::v1::{Tenant, TenantStorage};

use crate::commands::values::{Key, KeyForm};
use crate::failure::{Exit, Failure};
use crate::{files, output};
use change::ChangeArgs;
use limits::{KINDS, Limit};

const APPLY_HELP: &str = r#"Examples:
  kvctl tenant apply tenants.toml --dry-run
  kvctl tenant list --toml | kvctl -e other:7101 tenant apply -

The file has a section for each tenant. Only the prefix is required:
  [tenants.shop]
  prefix = "shop/"
  keys = 1_000_000
  size = "2GiB"
  read_rate = 20_000
  write_rate = 5_000"#;

/// Subcommands of `tenant`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum TenantCommand {
    /// Add a tenant, or change the named settings of one; `none` removes a limit
    #[command(
        after_help = "Examples:\n  kvctl tenant set shop --prefix shop/ --keys 1000000 --size 2GiB\n  \
        kvctl tenant set shop --write-rate 5000 --keys none\n\nEach operation costs one unit per 4 KiB, rounded up."
    )]
    Set(SetArgs),
    /// List the tenants with their usage and limits
    #[command(after_help = "Examples:\n  kvctl tenant list\n  kvctl tenant list --toml > tenants.toml")]
    List {
        /// Print the file that `tenant apply` reads; backups and mirrors carry no tenants
        #[arg(long)]
        toml: bool,
    },
    /// Remove a tenant and its limits; its keys stay
    #[command(after_help = "Example:\n  kvctl tenant remove shop")]
    Remove {
        /// Name of the tenant
        name: String,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Replace all tenants with those in a file
    #[command(after_help = APPLY_HELP)]
    Apply {
        /// TOML file, or - for stdin
        file: PathBuf,
        /// Remove the tenants that the file lacks; without this flag, such a file is refused
        #[arg(long)]
        prune: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

/// Arguments of `tenant set`.
#[derive(clap::Args, Debug)]
pub(crate) struct SetArgs {
    /// Name of the tenant
    name: String,
    /// The tenant owns all keys that begin with KEY; required for a new tenant
    #[arg(long, value_name = "KEY")]
    prefix: Option<Key>,
    /// Maximum number of keys
    #[arg(long, value_name = "N", value_parser = limits::count)]
    keys: Option<Limit>,
    /// Maximum size of keys and values, such as 2GiB
    #[arg(long, value_name = "SIZE", value_parser = size)]
    size: Option<(Limit, Option<String>)>,
    /// Maximum read units per second
    #[arg(long, value_name = "N", value_parser = limits::count)]
    read_rate: Option<Limit>,
    /// Maximum write units per second
    #[arg(long, value_name = "N", value_parser = limits::count)]
    write_rate: Option<Limit>,
    #[command(flatten)]
    form: KeyForm,
    #[command(flatten)]
    change: ChangeArgs,
}

/// Parses a size. Also returns the warning about it, if there is one.
fn size(text: &str) -> Result<(Limit, Option<String>), String> {
    Ok((limits::size(text)?, limits::missing_unit(text)))
}

pub(crate) async fn run(command: &TenantCommand, context: &Context) -> Result<(), Failure> {
    match command {
        TenantCommand::Set(args) => {
            let unchanged = format!("tenant {:?} has these settings", args.name);
            let warnings = args.size.iter().filter_map(|(_, warning)| warning.clone()).collect();
            change::make(|table| set(table, args), &unchanged, warnings, &args.change, context).await
        }
        TenantCommand::List { toml: false } => list(context).await,
        TenantCommand::List { toml: true } => {
            output::data(file::write(&change::read(context, false).await?.tenants).as_bytes())?;
            Ok(durable::sync_stdout()?)
        }
        TenantCommand::Remove { name, change } => {
            let remove =
                |table: Vec<Tenant>| Ok(table.into_iter().filter(|tenant| tenant.name != *name).collect());
            change::make(remove, &format!("the table has no tenant {name:?}"), Vec::new(), change, context)
                .await
        }
        TenantCommand::Apply { file, prune, change } => {
            let (new, warnings) = read_file(file, context).await?;
            change::make(
                |old| replace(&old, &new, *prune),
                "the tenants are those of the file",
                warnings,
                change,
                context,
            )
            .await
        }
    }
}

fn set(mut table: Vec<Tenant>, args: &SetArgs) -> Result<Vec<Tenant>, Failure> {
    let old = table.iter().position(|tenant| tenant.name == args.name).map(|index| table.remove(index));
    if old.is_none() && args.prefix.is_none() && args.name != DEFAULT {
        return Err(Failure::new(Exit::NotFound, "NOT_FOUND", format!("there is no tenant {:?}", args.name))
            .hint("a new tenant needs --prefix"));
    }
    let old = old.unwrap_or_default();
    let prefix = args.prefix.as_ref().map(|prefix| args.form.read(prefix)).transpose()?;
    table.push(Tenant {
        name: args.name.clone(),
        prefix: prefix.map_or(old.prefix, Into::into),
        max_keys: args.keys.map_or(old.max_keys, |limit| limit.0),
        max_bytes: args.size.as_ref().map_or(old.max_bytes, |(limit, _)| limit.0),
        read_rate: args.read_rate.map_or(old.read_rate, |limit| limit.0),
        write_rate: args.write_rate.map_or(old.write_rate, |limit| limit.0),
    });
    Ok(table)
}

/// A file that is cut off between two sections is valid, so a removal needs the user's consent.
fn replace(old: &[Tenant], new: &[Tenant], prune: bool) -> Result<Vec<Tenant>, Failure> {
    let lacking: Vec<&str> =
        old.iter().map(|it| it.name.as_str()).filter(|name| new.iter().all(|it| it.name != *name)).collect();
    if prune || lacking.is_empty() {
        return Ok(new.to_vec());
    }
    let message = format!("the file lacks these tenants of the cluster: {}", lacking.join(", "));
    Err(Failure::new(Exit::Precondition, "PRECONDITION", message)
        .hint("if the file is complete, --prune removes them")
        .not_executed())
}

/// Returns the tenants of a file, and the warnings about it.
async fn read_file(path: &Path, context: &Context) -> Result<(Vec<Tenant>, Vec<String>), Failure> {
    let (name, text) = if path != "-" {
        (files::shown(path), files::text(path)?)
    } else if context.stdin_is_free {
        // Input that reaches this bound is too long for the parser in any encoding.
        let mut stdin = tokio::io::stdin().take(textfile::FILE_BYTES_MAX);
        let mut bytes = Vec::new();
        stdin.read_to_end(&mut bytes).await.map_err(|e| Failure::local("cannot read stdin", &e))?;
        ("stdin".to_owned(), textfile::text(bytes).map_err(|why| Failure::usage(format!("stdin {why}")))?)
    } else {
        return Err(Failure::usage("the shell is reading stdin").hint("name a file"));
    };
    file::parse(&text).map(|table| (table, file::warnings(&text))).map_err(|error| {
        Failure::usage(error.to_string()).at(name).hint("`kvctl tenant apply --help` shows the format")
    })
}

async fn list(context: &Context) -> Result<(), Failure> {
    let mut table = match change::read(context, true).await {
        // The node may wait longer for a silent group than this client does.
        Err(failure) if failure.is_timeout() => change::read(context, false).await?,
        table => table?,
    };
    table.tenants.sort_by(|a, b| a.name.cmp(&b.name));
    table.tenants.push(Tenant { name: DEFAULT.to_owned(), ..Tenant::default() });
    let rows =
        table.tenants.iter().map(|tenant| (tenant, table.storage.iter().find(|it| it.tenant == tenant.name)));
    if context.is_json() {
        let tenants = rows.map(|(tenant, stored)| {
            let mut row = limits::json(tenant);
            row["keys"] = json!(stored.map(|it| it.keys));
            row["bytes"] = json!(stored.map(|it| it.bytes));
            row
        });
        return output::object(
            json!({ "version": table.version, "waiting": table.waiting, "tenants": Vec::from_iter(tenants) }),
        );
    }
    let mut text = output::table(["TENANT", "PREFIX", "KEYS", "SIZE", "READ RATE", "WRITE RATE"]);
    output::line(text.add_rows(rows.map(|(tenant, stored)| row(tenant, stored))).trim_fmt())?;
    if table.storage.is_empty() {
        output::message("warning: the usage is unknown, because a group doesn't answer or shards are moving");
    }
    if !table.waiting.is_empty() {
        output::message(format!("warning: this table {}", change::not_enforced(&table.waiting)));
    }
    Ok(())
}

fn row(tenant: &Tenant, stored: Option<&TenantStorage>) -> Vec<String> {
    let used = [stored.map(|it| it.keys), stored.map(|it| it.bytes)];
    let mut row = vec![tenant.name.clone(), printable(&tenant.prefix)];
    for (index, ((_, show), limit)) in KINDS.into_iter().zip(limits::of(tenant)).enumerate() {
        row.push(match (used.get(index).copied(), limit) {
            (None, rate) => rate.map_or("-".into(), show),
            (Some(Some(used)), Some(limit @ 1..)) => {
                format!("{} of {} ({})", show(used), show(limit), percent(used as f64 / limit as f64))
            }
            (Some(used), Some(limit)) => format!("{} of {}", used.map_or("?".into(), show), show(limit)),
            (Some(used), None) => used.map_or("?".into(), show),
        });
    }
    row
}
