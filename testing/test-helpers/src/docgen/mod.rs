//! Keeps the pages in docs/reference equal to the code. The tests of `kvctl` and `kvserver` use it.
//!
//! A page has generated blocks, each between `<!-- generated: NAME -->` and `<!-- end -->`. The text around them is
//! written by hand. A test fails if a block differs from the code, and `cargo x record pages` writes it instead.

pub mod commands;
pub mod markdown;
pub mod source;

use std::fs::{self, File};
use std::path::{Path, PathBuf};

const END: &str = "<!-- end -->";

/// A page in docs/reference, by its file name.
#[derive(Clone, Copy, Debug)]
pub struct Page(pub &'static str);

impl Page {
    /// Returns the text of the page.
    pub fn text(self) -> String {
        fs::read_to_string(self.path()).unwrap_or_else(|error| panic!("{}: {error}", self.0))
    }

    /// Checks that a block has this text.
    pub fn check(self, block: &str, text: &str) {
        self.check_with(block, |_| text.to_owned());
    }

    /// Checks that the table in a block has one row for each of these names, and no empty cell. The other columns
    /// are written in the page, because the code has no text for them. Returns the rows.
    pub fn check_rows(self, block: &str, names: impl IntoIterator<Item = impl ToString>) -> Vec<Vec<String>> {
        let names: Vec<String> = names.into_iter().map(|name| format!("`{}`", name.to_string())).collect();
        let table = self.check_with(block, |old| with_rows(old, &names));
        let rows: Vec<Vec<String>> = table.lines().skip(2).map(markdown::cells).collect();
        for row in &rows {
            assert!(!row.iter().any(String::is_empty), "docs/reference/{}: describe {}", self.0, row[0]);
        }
        rows
    }

    /// Compares a block with the text that `generate` makes of it, and returns that text.
    fn check_with(self, block: &str, generate: impl FnOnce(&str) -> String) -> String {
        let is_update = std::env::var_os("UPDATE_EXPECTED").is_some();
        // Several tests update one page.
        let _lock = is_update.then(|| {
            let file = File::open(self.path()).expect("the page exists");
            file.lock().expect("the page can be locked");
            file
        });
        let page = self.text();
        let begin = format!("<!-- generated: {block} -->\n");
        let parts = page.split_once(&begin).and_then(|(before, rest)| Some((before, rest.split_once(END)?)));
        let (before, (old, after)) = parts.unwrap_or_else(|| panic!("{} has no block {block}", self.0));
        let old = old.trim();
        let new = generate(old).trim().to_owned();
        if is_update {
            let text = format!("{before}{begin}\n{new}\n\n{END}{after}");
            fs::write(self.path(), text).expect("the page can be written");
        } else if let Some(difference) = difference(old, &new) {
            panic!(
                "docs/reference/{} differs from the code.\n{difference}\nTo write it: cargo x record pages",
                self.0
            );
        }
        new
    }

    fn path(self) -> PathBuf {
        root().join("docs/reference").join(self.0)
    }
}

/// Returns the root directory of the repository.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Describes the first line in which a page differs from the text that it should have.
fn difference(page: &str, code: &str) -> Option<String> {
    let same = page.lines().zip(code.lines()).take_while(|(a, b)| a == b).count();
    let line = |text: &str| text.lines().nth(same).unwrap_or("(nothing)").to_owned();
    (page != code).then(|| format!("page: {}\ncode: {}", line(page), line(code)))
}

/// Returns a table with exactly these rows. Known rows keep their cells, and new ones have empty cells.
fn with_rows(table: &str, names: &[String]) -> String {
    let old: Vec<Vec<String>> = table.lines().map(markdown::cells).collect();
    let header: Vec<&str> = old.first().expect("the table has a header").iter().map(String::as_str).collect();
    let rows = names.iter().map(|name| {
        let mut row = old.iter().find(|row| row[0] == *name).cloned().unwrap_or_else(|| vec![name.clone()]);
        row.resize(header.len(), String::new());
        row
    });
    markdown::table(&header, rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_follow_the_code_and_keep_their_descriptions() {
        let old = "| code | meaning |\n|---|---|\n| GONE | old |\n| KEPT | a \\| b |\n";
        let new = with_rows(old, &["KEPT".to_owned(), "NEW".to_owned()]);
        assert_eq!(new, "| code | meaning |\n|---|---|\n| KEPT | a \\| b |\n| NEW |  |\n");
    }

    #[test]
    fn a_missing_or_changed_line_is_noticed() {
        assert_eq!(difference("a\nb", "a\nb"), None);
        assert_eq!(difference("a\nb", "a\nc").unwrap(), "page: b\ncode: c");
        assert_eq!(difference("a", "a\nc").unwrap(), "page: (nothing)\ncode: c");
    }
}
