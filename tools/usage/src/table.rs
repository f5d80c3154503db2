//! Tables whose cells have a form for people and one for programs, so that all outputs show the same figures.

use cmdline::output::{human_bytes, json_bytes};
use serde_json::{Value, json};

use crate::money::Money;

/// A table.
#[derive(Debug, Default)]
pub struct Table {
    /// The name of each column in JSON and CSV, and its title for people. They don't see columns without a title.
    pub columns: Vec<(&'static str, &'static str)>,
    /// The rows, with a cell for each column.
    pub rows: Vec<Vec<Cell>>,
}

/// The name and title of a column, and a cell in it.
pub(crate) type Field = (&'static str, &'static str, Cell);

/// A value in a table.
#[derive(Clone, Debug, PartialEq)]
pub enum Cell {
    /// Unknown, or not applicable.
    Empty,
    /// A word of the report itself, which needs no escapes.
    Label(&'static str),
    /// Any bytes.
    Text(Vec<u8>),
    /// A node, group or shard, with its letter.
    Id(char, u32),
    /// A number of things.
    Count(u64),
    /// A size.
    Bytes(u64),
    /// Events per second.
    Rate(f64),
    /// A part of 1.
    Share(f64),
    /// A cost.
    Money(Money),
}

impl Table {
    /// The first row decides the columns. Later rows may leave some out.
    pub(crate) fn of(rows: impl Iterator<Item = Vec<Field>>) -> Table {
        let mut table = Table::default();
        for row in rows {
            if table.columns.is_empty() {
                table.columns = row.iter().map(|(name, title, _)| (*name, *title)).collect();
            }
            let cell =
                |name| row.iter().find(|field| field.0 == name).map_or(Cell::Empty, |field| field.2.clone());
            table.rows.push(table.columns.iter().map(|(name, _)| cell(*name)).collect());
        }
        table
    }

    /// The columns for people: the index, the title, and whether it has numbers. Empty ones are left out.
    pub fn shown(&self) -> Vec<(usize, &'static str, bool)> {
        let titled = self.columns.iter().enumerate().filter(|(_, (_, title))| !title.is_empty());
        let first = |index: usize| self.rows.iter().map(|row| &row[index]).find(|cell| **cell != Cell::Empty);
        titled
            .filter_map(|(index, (_, title))| {
                Some((index, *title, !matches!(first(index)?, Cell::Label(_) | Cell::Text(_) | Cell::Id(..))))
            })
            .collect()
    }

    pub(crate) fn json(&self) -> Value {
        let object = |row: &Vec<Cell>| {
            Value::from_iter(self.columns.iter().zip(row).map(|((name, _), cell)| (*name, cell.json())))
        };
        self.rows.iter().map(object).collect()
    }
}

impl Cell {
    pub(crate) fn text(text: impl AsRef<[u8]>) -> Cell {
        Cell::Text(text.as_ref().to_vec())
    }

    /// The form for people. It has no control characters.
    pub fn readable(&self) -> String {
        match self {
            Cell::Empty => String::new(),
            Cell::Label(label) => (*label).to_owned(),
            Cell::Text(bytes) => printable(bytes),
            Cell::Id(letter, id) => format!("{letter}{id}"),
            Cell::Count(count) => grouped(*count),
            Cell::Bytes(bytes) => human_bytes(*bytes),
            Cell::Rate(rate) if *rate == 0.0 || *rate >= 10.0 => grouped(rate.round() as u64),
            Cell::Rate(rate) if *rate < 0.05 => "<0.1".to_owned(),
            Cell::Rate(rate) => format!("{rate:.1}"),
            Cell::Share(share) => percent(*share),
            Cell::Money(money) => money.to_string(),
        }
    }

    /// The form for CSV: numbers have no units or separators.
    pub fn plain(&self) -> String {
        match self {
            Cell::Empty | Cell::Label(_) | Cell::Text(_) | Cell::Money(_) => self.readable(),
            Cell::Id(..) | Cell::Count(_) | Cell::Bytes(_) | Cell::Rate(_) | Cell::Share(_) => {
                self.json().to_string()
            }
        }
    }

    /// Money is a string, because binary fractions don't add up.
    pub(crate) fn json(&self) -> Value {
        match self {
            Cell::Empty => Value::Null,
            Cell::Label(label) => json!(label),
            Cell::Text(bytes) => json_bytes(bytes),
            Cell::Id(_, id) => json!(id),
            Cell::Count(number) | Cell::Bytes(number) => json!(number),
            Cell::Rate(number) | Cell::Share(number) => json!((number * 1e4).round() / 1e4),
            Cell::Money(money) => json!(money.to_string()),
        }
    }
}

/// Escapes control characters, changes of the writing direction, and bytes that aren't UTF-8.
pub fn printable(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
                text += &c.to_string().as_bytes().escape_ascii().to_string();
            } else {
                text.push(c);
            }
        }
        text += &chunk.invalid().escape_ascii().to_string();
    }
    text
}

/// Formats a number as `1,000,000`.
pub fn grouped(number: u64) -> String {
    if number < 1000 {
        number.to_string()
    } else {
        format!("{},{:03}", grouped(number / 1000), number % 1000)
    }
}

/// Formats a share. Only nothing is 0 %, and less than the whole is never 100 %.
pub fn percent(share: f64) -> String {
    if share > 0.0 && share < 0.01 {
        "<1 %".to_owned()
    } else {
        format!("{} %", (share * 100.0 + 1e-9).floor())
    }
}
