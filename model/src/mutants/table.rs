//! The table in `model/mutants.md`, which names the layer that catches each bug.

use anyhow::{Context, Result};
use paxos::mutants::Mutant;

/// The page with the table. It is read at run time, so that a change needs no new build.
pub const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/mutants.md");

/// Formats the table of all bugs.
pub fn format<'a>(layer_of: impl Fn(Mutant) -> &'a str) -> String {
    let mut table = "| # | name | what goes wrong | caught by |\n|---|---|---|---|\n".to_string();
    for &mutant in Mutant::ALL {
        let number = if mutant.number() == 0 { "-".to_string() } else { mutant.number().to_string() };
        table += &format!("| {number} | `{mutant}` | {} | `{}` |\n", mutant.bug(), layer_of(mutant));
    }
    table
}

/// Returns the name of the layer in the bug's row. A new bug has no row yet.
pub(super) fn recorded_layer(mutant: Mutant) -> Result<Option<String>> {
    let page = std::fs::read_to_string(PATH).context(PATH)?;
    let cell = format!(" | `{mutant}` | ");
    let row = page.lines().find(|line| line.contains(&cell));
    Ok(row.and_then(|row| row.rsplit('`').nth(1)).map(str::to_string))
}
