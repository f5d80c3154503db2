//! The price list: a currency, and the hourly price of each node.

use std::collections::BTreeMap;

use serde::Deserialize;
use toml::{Spanned, Value};

use crate::table::printable;
use crate::toml_file::{self, FileError};

/// Maximum price of an hour.
const HOURLY_MAX: f64 = 1e9;
/// Maximum number of characters in a currency.
const CURRENCY_CHARS_MAX: usize = 16;

/// A price list.
#[derive(Clone, Debug, PartialEq)]
pub struct Prices {
    pub(crate) currency: String,
    hourly: Option<f64>,
    pub(crate) nodes: BTreeMap<u32, f64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    currency: Spanned<String>,
    hourly: Option<Spanned<Value>>,
    #[serde(default)]
    nodes: BTreeMap<String, Spanned<Value>>,
}

impl Prices {
    /// Parses a price list.
    ///
    /// # Errors
    /// Its first mistake.
    pub fn parse(text: &str) -> Result<Prices, FileError> {
        let file: File = toml_file::parse(text)?;
        let currency = file.currency.get_ref().trim();
        if !(1..=CURRENCY_CHARS_MAX).contains(&currency.chars().count()) {
            let message = format!("a currency has 1 to {CURRENCY_CHARS_MAX} characters, such as \"EUR\"");
            return Err(FileError::at(text, file.currency.span().start, &message));
        }
        let hourly = file.hourly.map(|value| price(text, &value)).transpose()?;
        let mut nodes = BTreeMap::new();
        for (name, value) in &file.nodes {
            let wrong = |why: &str| FileError::at(text, value.span().start, &format!("{name:?} {why}"));
            let id = name
                .strip_prefix('n')
                .unwrap_or(name)
                .parse()
                .map_err(|_| wrong("isn't a node, such as n1"))?;
            if nodes.insert(id, price(text, value)?).is_some() {
                return Err(wrong("has two prices"));
            }
        }
        if hourly.is_none() && nodes.is_empty() {
            return Err(FileError::at(
                text,
                text.len(),
                "the price of a node is missing, such as `hourly = 0.25`",
            ));
        }
        Ok(Prices { currency: printable(currency.as_bytes()), hourly, nodes })
    }

    pub(crate) fn hourly(&self, node: u32) -> Option<f64> {
        self.nodes.get(&node).copied().or(self.hourly)
    }
}

fn price(text: &str, value: &Spanned<Value>) -> Result<f64, FileError> {
    let number = value
        .get_ref()
        .as_str()
        .map_or_else(|| value.get_ref().to_string(), |quoted| quoted.trim().to_owned());
    let wrong = || {
        FileError::at(
            text,
            value.span().start,
            &format!("a price is a number from 0 to {HOURLY_MAX}, such as 0.25, not {number:?}"),
        )
    };
    number.parse().ok().filter(|price| (0.0..=HOURLY_MAX).contains(price)).ok_or_else(wrong)
}
