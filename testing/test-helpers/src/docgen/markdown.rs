//! Writes and reads tables in Markdown.

/// Returns a table. The cells are Markdown already, see [`text`] and [`code`].
pub fn table(header: &[&str], rows: impl IntoIterator<Item = impl AsRef<[String]>>) -> String {
    let mut table = format!("| {} |\n|{}\n", header.join(" | "), "---|".repeat(header.len()));
    for row in rows {
        table += &format!("| {} |\n", row.as_ref().join(" | "));
    }
    table
}

/// Returns the cells of a row.
pub(crate) fn cells(row: &str) -> Vec<String> {
    let inner = row.trim().trim_start_matches('|').trim_end_matches('|');
    // A bar inside a cell follows a backslash.
    inner.split(" |").map(|cell| cell.trim().to_owned()).collect()
}

/// Converts plain text, which may have code in backquotes, to one line of Markdown.
pub fn text(plain: &str) -> String {
    let mut line = String::new();
    let mut is_code = false;
    for c in plain.split_whitespace().collect::<Vec<_>>().join(" ").chars() {
        is_code ^= c == '`';
        if c == '|' || !is_code && "\\<*".contains(c) {
            line.push('\\');
        }
        line.push(c);
    }
    line
}

/// Formats text as code. Empty text stays empty.
pub fn code(plain: &str) -> String {
    if plain.is_empty() { String::new() } else { text(&format!("`{plain}`")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_escaped_and_stays_in_its_cell() {
        let row = [text("a <b>\n\\t `<c>`"), code("yes|no"), code("")];
        assert_eq!(row, ["a \\<b> \\\\t `<c>`", "`yes\\|no`", ""]);
        assert_eq!(cells(table(&["x", "y", "z"], [&row]).lines().last().unwrap()), row);
    }
}
