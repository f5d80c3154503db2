//! Reads and writes the table of tenants as TOML.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use toml::{Spanned, Value};
use usage::table::printable;
use usage::toml_file::{self, FileError};
use wire::v1::Tenant;

use super::limits::{self, KINDS, Limit};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    tenants: BTreeMap<Spanned<String>, Entry>,
    /// An empty table must say so, because a failed command leaves an empty file, too.
    #[serde(default)]
    empty: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a section such as [tenants.shop]")]
struct Entry {
    prefix: Spanned<Value>,
    keys: Option<Spanned<Value>>,
    size: Option<Spanned<Value>>,
    #[serde(alias = "read-rate")]
    read_rate: Option<Spanned<Value>>,
    #[serde(alias = "write-rate")]
    write_rate: Option<Spanned<Value>>,
}

pub(super) fn parse(text: &str) -> Result<Vec<Tenant>, FileError> {
    let file: File = toml_file::parse(text)?;
    if file.tenants.is_empty() != file.empty {
        return Err(FileError::at(
            text,
            0,
            "the file needs either sections such as [tenants.shop], or `empty = true`",
        ));
    }
    let limit = |value: Option<Spanned<Value>>, parse: fn(&str) -> Result<Limit, String>| {
        let Some(value) = value else { return Ok(None) };
        let word = value.get_ref().as_str().map_or_else(|| value.get_ref().to_string(), str::to_owned);
        parse(&word).map(|limit| limit.0).map_err(|why| FileError::at(text, value.span().start, &why))
    };
    let mut entries = Vec::from_iter(file.tenants);
    entries.sort_by_key(|(name, _)| name.span().start);
    let mut table = Vec::new();
    for (name, entry) in entries {
        let no_prefix = || {
            FileError::at(
                text,
                entry.prefix.span().start,
                r#"a prefix is a string, or base64 such as { b64 = "/wA=" }"#,
            )
        };
        table.push(Tenant {
            name: name.get_ref().clone(),
            prefix: prefix(entry.prefix.get_ref()).ok_or_else(no_prefix)?.into(),
            max_keys: limit(entry.keys, limits::count)?,
            max_bytes: limit(entry.size, limits::size)?,
            read_rate: limit(entry.read_rate, limits::count)?,
            write_rate: limit(entry.write_rate, limits::count)?,
        });
        limits::check(&table).map_err(|error| FileError::at(text, name.span().start, &error.to_string()))?;
    }
    Ok(table)
}

/// Names the sizes without a unit in a valid file.
pub(super) fn warnings(text: &str) -> Vec<String> {
    let tenants = toml_file::parse::<File>(text).map(|file| file.tenants).unwrap_or_default();
    let warning = |(name, entry): (Spanned<String>, Entry)| {
        let size = entry.size?.into_inner();
        let warning = limits::missing_unit(&size.as_str().map_or_else(|| size.to_string(), str::to_owned))?;
        Some(format!("tenant {:?}: {warning}", name.get_ref()))
    };
    tenants.into_iter().filter_map(warning).collect()
}

fn prefix(value: &Value) -> Option<Vec<u8>> {
    let encoded = || value.as_table().filter(|table| table.len() == 1)?.get("b64")?.as_str();
    value.as_str().map(Vec::from).or_else(|| STANDARD.decode(encoded()?).ok())
}

/// The prefix ends each section, so that a file that is cut off within a section is invalid.
pub(super) fn write(table: &[Tenant]) -> String {
    let mut text = String::from("# The input of `kvctl tenant apply`.\n");
    if table.is_empty() {
        text += "empty = true\n";
    }
    for tenant in table {
        let quote = if tenant.name.contains('.') { "\"" } else { "" };
        text += &format!("\n[tenants.{quote}{}{quote}]\n", tenant.name);
        for ((key, _), limit) in KINDS.into_iter().zip(limits::of(tenant)) {
            text += &match limit {
                None => continue,
                Some(bytes) if key == "size" => format!("{key} = \"{}\"\n", limits::exact_size(bytes)),
                // The integers of TOML are signed.
                Some(huge) if i64::try_from(huge).is_err() => format!("{key} = \"{huge}\"\n"),
                Some(number) => format!("{key} = {number}\n"),
            };
        }
        let shown = printable(&tenant.prefix);
        text += &if tenant.prefix == shown.as_bytes() {
            format!("prefix = {}\n", Value::from(shown))
        } else {
            format!("prefix = {{ b64 = \"{}\" }}\n", STANDARD.encode(&tenant.prefix))
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_tenant_comes_back(
            name in "[a-c0-9][a-z._-]{0,5}",
            prefix in prop_oneof![prop::collection::vec(any::<u8>(), 1..9), ".{1,9}".prop_map(String::into_bytes)],
            max_keys: Option<u64>,
            max_bytes: Option<u64>,
        ) {
            let table = [Tenant { name, prefix: prefix.into(), max_keys, max_bytes, read_rate: Some(1), write_rate: None }];
            prop_assert_eq!(parse(&write(&table)).unwrap(), table);
        }
    }

    #[test]
    fn a_cut_off_file_has_only_whole_tenants_and_at_least_one() {
        let table =
            parse("[tenants]\na = { prefix = 'a', keys = 1000 }\nb = { prefix = 'b', size = '2 GiB' }")
                .unwrap();
        let text = write(&table);
        for read in (0..text.len()).filter_map(|end| parse(&text[..end]).ok()) {
            assert!(!read.is_empty(), "{read:?}");
            assert!(table.starts_with(&read), "{read:?}");
        }
        assert_eq!(parse(&write(&[])).unwrap(), []);
    }

    #[test]
    fn mistakes_name_their_line() {
        for (rest, message) in [
            ("keys = -1", "whole number"),
            ("keys = 1.000", "whole number"),
            ("keys = 1,000", "without commas"),
            ("size = '2G'", "unit"),
            ("size = “2GiB”", "plain quotes"),
            ("kyes = 1", "unknown field"),
            ("[tenants.a]\nprefix = 'shop/a'", "overlap"),
            ("[tenants.default]\nprefix = 'd'", "can't name"),
            ("[tenants.b]", "prefix"),
            ("[tenants.shop]", "duplicate"),
        ] {
            let error =
                parse(&format!("[tenants.shop]\nprefix = 'shop/'\n{rest}\n")).unwrap_err().to_string();
            assert!(error.starts_with("line 3: "), "{rest}: {error}");
            assert!(error.contains(message), "{rest}: {error}");
        }
    }
}
