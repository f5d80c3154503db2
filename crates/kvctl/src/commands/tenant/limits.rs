//! Parses, shows and checks the limits of tenants, for flags and files alike.

use serde_json::{Value, json};
use shardmaster::tenants::{self, TenantError};
use textfile::units;
use usage::table::grouped;
use wire::v1::Tenant;

use crate::output::{human_bytes, json_bytes};

/// A limit, or `none`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limit(pub(super) Option<u64>);

/// A kind of limit: its key in a file, and its form for people.
type Kind = (&'static str, fn(u64) -> String);

/// The kinds of limits, in the order of [`of`].
pub(super) const KINDS: [Kind; 4] =
    [("keys", grouped), ("size", human_bytes), ("read_rate", grouped), ("write_rate", grouped)];

pub(super) fn of(tenant: &Tenant) -> [Option<u64>; 4] {
    [tenant.max_keys, tenant.max_bytes, tenant.read_rate, tenant.write_rate]
}

/// Parses a number of keys or a rate.
pub(super) fn count(text: &str) -> Result<Limit, String> {
    if text.trim().eq_ignore_ascii_case("none") {
        return Ok(Limit(None));
    }
    let number = text
        .trim()
        .replace('_', "")
        .parse()
        .map_err(|_| "a limit is a whole number, such as 50000, or `none`")?;
    Ok(Limit(Some(number)))
}

/// Parses a size. A number without a unit counts bytes.
pub(super) fn size(text: &str) -> Result<Limit, String> {
    count(text)
        .or_else(|_| units::size(text).map(|bytes| Limit(Some(bytes))).map_err(|error| error.to_string()))
}

/// Returns the warning for a size that is a bare number.
pub(super) fn missing_unit(text: &str) -> Option<String> {
    let number = count(text).ok()?.0.filter(|number| *number > 0)?;
    Some(format!("the size {number} has no unit, so it counts bytes; write {number}B, or a unit such as MiB"))
}

/// Formats a size without rounding.
pub(super) fn exact_size(bytes: u64) -> String {
    let units = [
        ("TiB", 1 << 40),
        ("GiB", 1 << 30),
        ("GB", 1_000_000_000),
        ("MiB", 1 << 20),
        ("MB", 1_000_000),
        ("KiB", 1 << 10),
    ];
    let (name, unit) =
        units.into_iter().find(|(_, unit)| bytes > 0 && bytes.is_multiple_of(*unit)).unwrap_or(("B", 1));
    format!("{}{name}", bytes / unit)
}

/// Checks a table as the shardmaster does.
pub(super) fn check(table: &[Tenant]) -> Result<(), TenantError> {
    let convert = |it: &Tenant| tenants::Tenant {
        name: it.name.clone(),
        prefix: it.prefix.to_vec(),
        storage: [it.max_keys, it.max_bytes],
        rates: [it.read_rate, it.write_rate],
    };
    tenants::validated(table.iter().map(convert).collect()).map(drop)
}

pub(super) fn json(tenant: &Tenant) -> Value {
    json!({
        "tenant": tenant.name,
        "prefix": (!tenant.prefix.is_empty()).then(|| json_bytes(&tenant.prefix)),
        "max_keys": tenant.max_keys,
        "max_bytes": tenant.max_bytes,
        "read_rate": tenant.read_rate,
        "write_rate": tenant.write_rate,
    })
}
